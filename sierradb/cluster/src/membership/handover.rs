//! Transfers the leadership of a bucket, on an operator's request or at shutdown.

use sierradb_io::{NodeId, site};

use super::ids::node_of;
use crate::limits::{CALL_TIMEOUT, HANDOVER_TIMEOUT, LEADER_WAIT};
use crate::message::rpc::Content;
use crate::node::Shared;

impl Shared {
    /// Returns the leader of a bucket, asking other nodes if there is no active local replica.
    pub(crate) async fn leader_for_sure(&self, bucket_id: u16) -> Option<NodeId> {
        if self.replicas.active(bucket_id).is_some() {
            return self.replicas.leader(bucket_id).map(|(leader, _)| leader);
        }
        self.ask_who_leads(bucket_id).await.map(|(leader, _)| leader)
    }

    /// Asks the other voters of a bucket for its leader, and returns the one with the highest term.
    pub(crate) async fn ask_who_leads(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        let mut latest: Option<(NodeId, u64)> = None;
        for node in self.replicas.others(bucket_id) {
            let Ok(asked) = self.calls.ask(node, Content::WhoLeads { bucket_id }) else { continue };
            let told = match self.io.timeout(CALL_TIMEOUT, asked).await {
                Some(Ok(Content::Leads { leader, term })) if leader != 0 => {
                    Some((node_of(leader), term))
                }
                _ => None,
            };
            let claim = told.filter(|(leader, _)| *leader == node).map(|(_, term)| term);
            self.replicas.record_claim(bucket_id, node, claim);
            latest = told.filter(|told| latest.is_none_or(|known| known.1 < told.1)).or(latest);
        }
        latest
    }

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

    /// Transfers all of this node's leaderships to voters that are up. Waits at most `HANDOVER_TIMEOUT`.
    pub(crate) async fn hand_over_all(&self) {
        let deadline = self.io.clock().now() + HANDOVER_TIMEOUT;
        loop {
            let mut is_leading = false;
            for handle in self.replicas.all().into_iter().filter(|handle| handle.leads()) {
                let voters = handle.members().voters;
                let is_up = |id| self.peers().get(&node_of(id)).is_some_and(|peer| peer.is_up);
                let others = handle.progress().into_iter().filter(|it| it.id != handle.id);
                // The voter with the longest log can take over soonest.
                let heirs = others.filter(|it| voters.contains(&it.id) && is_up(it.id));
                if let Some(heir) = heirs.max_by_key(|it| it.matched) {
                    is_leading = true;
                    self.hand_over(handle.log.bucket_id(), node_of(heir.id));
                }
            }
            if !is_leading {
                return;
            }
            if self.io.clock().now() >= deadline {
                self.io.mark(site!("cluster.stopped_while_leading"));
                return;
            }
            self.io.sleep(LEADER_WAIT / 10).await;
        }
    }
}
