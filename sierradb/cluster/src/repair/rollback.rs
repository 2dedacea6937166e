//! Lets a replica catch up whose disk has gone back in time, such as a virtual machine that was restored from a snapshot.
//!
//! Its leader still counts the lost entries as stored there, and never sends them again. A new leader knows nothing of that, so
//! the replica asks its leader to hand the bucket to another voter.

use crate::limits::MEND_AGAIN;
use crate::membership::ids::node_of;
use crate::node::Shared;
use crate::replication::handle::ReplicaHandle;

impl Shared {
    /// Waits until the replica turns out to lack acknowledged entries, then requests leadership transfers until it
    /// receives entries again.
    pub(super) async fn catch_up_after_rollback(&self, handle: &ReplicaHandle) {
        handle.until(|status| status.lacks_entries_of != 0).await;
        let (leader, last_index) = (handle.status().lacks_entries_of, handle.status().last_index);
        for attempt in 0.. {
            if handle.leads() || handle.status().last_index > last_index {
                return;
            }
            // Without a third voter the leader loses its majority, and a new term begins anyway.
            let mut heirs = handle.members().voters;
            heirs.retain(|id| ![handle.id, leader].contains(id));
            if let Some(heir) = heirs.get(attempt % heirs.len().max(1)) {
                self.ask_to_hand_over(handle.log.bucket_id(), node_of(leader), node_of(*heir));
            }
            self.io.sleep(MEND_AGAIN).await;
        }
    }
}
