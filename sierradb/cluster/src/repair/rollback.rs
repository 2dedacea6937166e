//! Lets a replica catch up after its disk was rolled back, for example by restoring a virtual machine from a snapshot.
//!
//! The current leader believes that the replica still has the lost entries, and never resends them. A new leader
//! determines each replica's progress from scratch, so the replica asks the leader to transfer leadership to another
//! voter.

use super::Repairer;
use crate::base::limits::REPAIR_RETRY_DELAY;
use crate::base::node_of;
use crate::replication::ReplicaHandle;

impl Repairer {
    /// Waits until the replica turns out to lack acknowledged entries, then requests leadership transfers until it
    /// receives entries again.
    pub(super) async fn catch_up_after_rollback(&self, handle: &ReplicaHandle) {
        handle.wait_until(|status| status.lacks_entries_of != 0).await;
        let (leader, last_index) = (handle.status().lacks_entries_of, handle.status().last_index);
        for attempt in 0.. {
            if handle.is_leader() || handle.status().last_index > last_index {
                return;
            }
            // If there is no third voter to transfer to, the leader loses its majority, which forces a new election
            // anyway.
            let mut heirs = handle.members().voters;
            heirs.retain(|id| ![handle.id, leader].contains(id));
            if let Some(heir) = heirs.get(attempt % heirs.len().max(1)) {
                let bucket_id = handle.log.bucket_id();
                self.leaders.request_transfer(bucket_id, node_of(leader), node_of(*heir));
            }
            self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
        }
    }
}
