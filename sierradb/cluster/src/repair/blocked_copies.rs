//! Tells all nodes when a bucket cannot be copied because its leader cannot read a part of the log.
//!
//! This uses a separate message, because the previous release could not decode a new move stage in a
//! [report](crate::message::report).

use super::Repairer;
use crate::base::limits::{REPORT_INTERVAL, REPORT_MAX_AGE};
use crate::base::{lock, node_index};
use crate::message::{MoveStage, RepairCall, Rpc};
use crate::peers::CallId;
use crate::replication::ReplicaHandle;

impl Repairer {
    pub(crate) fn blocked_move_reason(&self, bucket_id: u16, stage: MoveStage) -> Option<String> {
        let (at, reason) = lock(&self.blockages).get(&bucket_id).cloned()?;
        let is_fresh = self.cx.io.clock().now().since(at) < REPORT_MAX_AGE;
        (is_fresh && stage == MoveStage::Copying).then_some(reason)
    }

    pub(crate) fn record_blocked_copy(&self, bucket_id: u16, reason: Option<String>) {
        let mut blockages = lock(&self.blockages);
        match reason {
            Some(reason) => blockages.insert(bucket_id, (self.cx.io.clock().now(), reason)),
            None => blockages.remove(&bucket_id),
        };
    }

    /// Notifies all nodes whenever this leader cannot read entries that another replica needs. Never returns.
    pub(super) async fn report_blocked_copies(&self, handle: &ReplicaHandle) {
        let (bucket_id, node) = (handle.log.bucket_id(), node_index(self.cx.id));
        loop {
            handle.wait_until(|status| status.is_blocked).await;
            let place = handle.read_error().filter(|_| handle.status().is_blocked);
            let remedy = match handle.members().voters.len() {
                1 => format!(
                    "If this persists, no other node has that entry: stop node {node} and run `sierradb repair <its data directory> --bucket {bucket_id}`"
                ),
                _ => "It will be repaired once a node with an intact copy is up".to_owned(),
            };
            let reason =
                place.map(|place| format!("node {node} cannot read its log: {place}. {remedy}"));
            self.broadcast_blocked(bucket_id, reason);
            let unblocked = handle.wait_until(|status| !status.is_blocked);
            if self.cx.io.timeout(REPORT_INTERVAL, unblocked).await.is_some() {
                self.broadcast_blocked(bucket_id, None);
            }
        }
    }

    fn broadcast_blocked(&self, bucket_id: u16, reason: Option<String>) {
        for peer in self.peers.connected() {
            let call = RepairCall::Blocked { bucket_id, reason: reason.clone() };
            self.peers.calls.notify(CallId { peer, number: 0 }, Rpc::Repair(call));
        }
        self.record_blocked_copy(bucket_id, reason);
    }
}
