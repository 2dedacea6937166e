//! Tells all nodes when a bucket cannot be copied because its leader cannot read a part of the log.
//!
//! This uses a separate message, because earlier releases could not decode a new move stage in a
//! [report](crate::message::report).

use super::Repairs;
use crate::base::limits::{REPORT_AGAIN, REPORT_STALE};
use crate::base::{index_of, lock};
use crate::message::{Content, RepairCall, Stage};
use crate::peers::CallId;
use crate::replication::ReplicaHandle;

impl Repairs {
    pub(crate) fn blockage(&self, bucket_id: u16, stage: Stage) -> Option<String> {
        let (at, reason) = lock(&self.blockages).get(&bucket_id).cloned()?;
        let is_fresh = self.cx.io.clock().now().since(at) < REPORT_STALE;
        (is_fresh && stage == Stage::Copying).then_some(reason)
    }

    pub(crate) fn note_blockage(&self, bucket_id: u16, reason: Option<String>) {
        let mut blockages = lock(&self.blockages);
        match reason {
            Some(reason) => blockages.insert(bucket_id, (self.cx.io.clock().now(), reason)),
            None => blockages.remove(&bucket_id),
        };
    }

    /// Notifies all nodes whenever this leader cannot read entries that another replica needs. Never returns.
    pub(super) async fn announce_blockages(&self, handle: &ReplicaHandle) {
        let (bucket_id, node) = (handle.log.bucket_id(), index_of(self.cx.id));
        loop {
            handle.until(|status| status.is_blocked).await;
            let place = handle.unreadable().filter(|_| handle.status().is_blocked);
            let remedy = match handle.members().voters.len() {
                1 => format!(
                    "If this persists, no other node has that entry: stop node {node} and run `sierradb repair <its data directory> --bucket {bucket_id}`"
                ),
                _ => "It will be repaired once a node with an intact copy is up".to_owned(),
            };
            self.announce(
                bucket_id,
                place.map(|place| format!("node {node} cannot read its log: {place}. {remedy}")),
            );
            let unblocked = handle.until(|status| !status.is_blocked);
            if self.cx.io.timeout(REPORT_AGAIN, unblocked).await.is_some() {
                self.announce(bucket_id, None);
            }
        }
    }

    fn announce(&self, bucket_id: u16, reason: Option<String>) {
        let peers = self.peers.connected();
        for peer in peers.into_iter().filter(|peer| self.peers.protocol_of(*peer) >= 1) {
            let call = RepairCall::Blocked { bucket_id, reason: reason.clone() };
            self.peers.calls.notify(CallId { peer, number: 0 }, Content::Repair(call));
        }
        self.note_blockage(bucket_id, reason);
    }
}
