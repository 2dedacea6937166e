//! Transfers the leadership of a bucket, on an operator's request, at shutdown, or when this node is starved.

use sierradb_io::NodeId;

use crate::base::ids::node_of;
use crate::base::limits::{HANDOVER_TIMEOUT, LEADER_WAIT};
use crate::message::rpc::Content;
use crate::node::handle::Shared;

impl Shared {
    /// Asks the leader of a bucket to let another node lead.
    pub(crate) fn ask_to_hand_over(&self, bucket_id: u16, leader: NodeId, to: NodeId) {
        if leader == self.id() {
            self.hand_over(bucket_id, to);
        } else if let Err(error) =
            self.calls.ask(leader, Content::HandOver { bucket_id, to: to.0.into() })
        {
            tracing::debug!(%error, "failed to request a leadership transfer");
        }
    }

    /// Transfers the leadership of a bucket to the voter on node `to`, if this node leads it.
    pub(crate) fn hand_over(&self, bucket_id: u16, to: NodeId) {
        if let Some(handle) = self.replicas.handle(bucket_id).filter(|handle| handle.leads()) {
            let heir = handle.members().voters.into_iter().find(|id| node_of(*id) == to);
            heir.into_iter().for_each(|heir| self.transfer_to(bucket_id, heir));
        }
    }

    /// Returns the buckets that this node leads and could transfer, each with the best node to take it.
    pub(crate) fn heirs(&self) -> Vec<(u16, NodeId)> {
        let led = self.replicas.all().into_iter().filter(|handle| handle.leads());
        led.filter_map(|handle| {
            let voters = handle.members().voters;
            let others = handle.progress().into_iter().filter(|it| it.id != handle.id);
            let heirs = others.filter(|it| voters.contains(&it.id) && self.is_up(node_of(it.id)));
            // The voter with the longest log can take over soonest.
            Some((handle.log.bucket_id(), node_of(heirs.max_by_key(|it| it.matched)?.id)))
        })
        .collect()
    }

    /// Transfers all of this node's leaderships to voters that are up. Returns false if that takes longer than
    /// `HANDOVER_TIMEOUT`.
    pub(crate) async fn hand_over_all(&self) -> bool {
        let deadline = self.io.clock().now() + HANDOVER_TIMEOUT;
        loop {
            let heirs = self.heirs();
            heirs.iter().for_each(|(bucket_id, heir)| self.hand_over(*bucket_id, *heir));
            if heirs.is_empty() || self.io.clock().now() >= deadline {
                return heirs.is_empty();
            }
            self.io.sleep(LEADER_WAIT / 10).await;
        }
    }
}
