//! The state that the modules of this folder share, and the repairs that run for each replica.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join4;
use sierradb_io::{Mono, NodeId};

use super::divergence::VerificationStates;
use super::history_file::HistoryFile;
use crate::base::NodeContext;
use crate::leadership::Leaders;
use crate::message::{RepairCall, Rpc};
use crate::peers::{Peers, PendingReply};
use crate::replication::{ReplicaHandle, Replicas};

/// Repairs the local replicas, and helps other nodes to repair theirs.
pub(crate) struct Repairer {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) verified: VerificationStates,
    pub(super) history: HistoryFile,
    /// The latest reason why each bucket cannot be copied, with the time when it was reported.
    pub(super) blockages: Mutex<BTreeMap<u16, (Mono, String)>>,
    /// For each bucket that was repaired in place and is not yet known to be sound, the delay of its next repair.
    pub(super) reopened: Mutex<BTreeMap<u16, Duration>>,
}

impl Repairer {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
        dir: PathBuf,
    ) -> Arc<Self> {
        let verified = VerificationStates::new(cx.io.clock().now(), cx.database.bucket_count());
        let (history, blockages) = (HistoryFile::new(dir), Mutex::default());
        Arc::new(Self {
            cx,
            peers,
            replicas,
            leaders,
            verified,
            history,
            blockages,
            reopened: Mutex::default(),
        })
    }

    /// Runs the repair tasks of a replica: repairing corrupt entries, checking for a diverged log, reporting corruption
    /// that blocks copying, and catching up after a disk rollback.
    pub(crate) async fn run_replica_tasks(self: Arc<Self>, handle: Arc<ReplicaHandle>) {
        join4(
            Arc::clone(&self).repair_entries(Arc::clone(&handle)),
            self.watch_for_divergence(&handle),
            self.report_blocked_copies(&handle),
            self.catch_up_after_rollback(&handle),
        )
        .await;
    }

    /// Sends a repair request, unless the node is down.
    pub(super) fn send_request(&self, node: NodeId, call: RepairCall) -> Option<PendingReply> {
        self.peers.is_up(node).then(|| self.peers.calls.request(node, Rpc::Repair(call)).ok())?
    }
}
