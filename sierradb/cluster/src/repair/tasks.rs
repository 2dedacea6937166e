//! The state that the modules of this folder share, and the repairs that run for each replica.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use futures_util::future::join4;
use sierradb::replica::{LogStart, Standing};
use sierradb_io::{Mono, NodeId, site};

use super::divergence::VerificationStates;
use super::history_file::HistoryFile;
use crate::base::NodeContext;
use crate::base::limits::REPAIR_RETRY_DELAY;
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
        Arc::new(Self { cx, peers, replicas, leaders, verified, history, blockages })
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

    /// Sends a repair request, unless the node is down or its release does not support it.
    pub(super) fn send_request(&self, node: NodeId, call: RepairCall) -> Option<PendingReply> {
        (self.peers.protocol_of(node) >= 1)
            .then(|| self.peers.calls.request(node, Rpc::Repair(call)).ok())?
    }

    /// Uses other nodes' copies to repair any log corruption that was found at startup. Returns `None` if the replica
    /// must stay suspended.
    pub(crate) async fn repair_at_startup(
        &self,
        handle: &ReplicaHandle,
        mut start: LogStart,
    ) -> Option<LogStart> {
        let bucket = handle.log.bucket_id();
        while start.terms.is_empty() && handle.id != 0 {
            // The index at which a term starts is unknown because of a corrupt entry. Retry until the repair task has
            // fixed the entry.
            match handle.log.terms(&start).await {
                Ok(terms) => start.terms = terms,
                Err(error) => {
                    self.cx.io.mark(site!("replica.terms_hidden"));
                    tracing::warn!(bucket, %error, "failed to read the log; the replica is suspended until the corrupt entry is repaired from another node");
                    self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
                }
            }
        }
        match &start.standing {
            Standing::Sound => Some(start),
            Standing::Damaged { cause } => {
                tracing::warn!(bucket, %cause, "the end of the log is corrupt or missing; the replica is suspended while it is repaired from the leader");
                let refilled = self.repair_tail(handle, start).await;
                if let Err(cause) = &refilled {
                    tracing::error!(bucket, %cause, "failed to repair the replica; it stays suspended. Check the disk, then restart this node");
                }
                refilled.ok()
            }
            Standing::Forgotten => {
                tracing::error!(
                    bucket,
                    "the replica's `state` file (its Raft votes) is missing or unusable; the replica is suspended until the leader adds it again. This is automatic if the other voters form a quorum; otherwise see `sierradb recover`"
                );
                None
            }
        }
    }
}
