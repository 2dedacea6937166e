//! Connects the modules of this folder to a running node: their shared state, their task per replica, and their messages.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join4;
use sierradb_io::{Io, NodeId};

use super::blockage::Blockages;
use super::divergence::{self, Verified};
use super::history::{self, History};
use crate::message::rpc::{Content, RepairCall};
use crate::node::handle::Shared;
use crate::peers::calls::{CallId, Reply};
use crate::replication::handle::ReplicaHandle;

/// The node-wide state of the repair modules.
pub(crate) struct Repairs {
    pub(super) verified: Verified,
    pub(super) history: History,
    pub(super) blockages: Blockages,
}

impl Repairs {
    /// Creates the state for the node with the data directory `dir`.
    pub(crate) fn new(io: &Io, dir: PathBuf, bucket_count: u16) -> Self {
        Self {
            verified: Verified::new(io.clock().now(), bucket_count),
            history: History::new(dir),
            blockages: Blockages::default(),
        }
    }
}

impl Shared {
    /// Runs the repair tasks of a replica: repairing corrupt entries, checking for a diverged log, reporting corruption
    /// that blocks copying, and catching up after a disk rollback.
    pub(crate) async fn look_after(self: Arc<Self>, handle: Arc<ReplicaHandle>) {
        join4(
            Arc::clone(&self).mend(Arc::clone(&handle)),
            self.watch_for_divergence(&handle),
            self.announce_blockages(&handle),
            self.catch_up_after_rollback(&handle),
        )
        .await;
    }

    /// Sends a repair request, unless the node is down or its release does not support it.
    pub(super) fn ask_repair(&self, node: NodeId, call: RepairCall) -> Option<Reply> {
        (self.protocol_of(node) >= 1).then(|| self.calls.ask(node, Content::Repair(call)).ok())?
    }

    /// Dispatches a repair message from another node.
    pub(crate) fn take_repair_call(self: &Arc<Self>, id: CallId, call: RepairCall) {
        match call {
            RepairCall::Sample { bucket_id, authority, first, count } => {
                divergence::answer(self, id, bucket_id, authority, first, count);
            }
            RepairCall::History => history::answer(self, id),
            RepairCall::Blocked { bucket_id, reason } => self.note_blockage(bucket_id, reason),
            RepairCall::Sampled(_) | RepairCall::HistoryIs(_) => {
                self.calls.answered(id, Content::Repair(call));
            }
        }
    }
}
