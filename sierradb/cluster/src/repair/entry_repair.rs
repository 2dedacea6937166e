//! Repairs corrupt committed entries from other nodes while the replica keeps serving.
//!
//! The node scans the segment, and rewrites each unreadable entry once the old header, or the link in the following
//! frame, proves that the copy is the same entry. If no running replica can read the entry, it asks by position as at
//! startup.
//!
//! If the node is killed between that write and its sync, before it has recorded the corruption, the repair is durable
//! only once the kernel writes it back. A power loss in between restores the corruption, which is then found again.

use std::sync::Arc;

use sierradb::internal::replica::{
    EntryPlace, EntrySource, MendError, ReplicaEntry, SegmentRepair,
};
use sierradb_io::{NodeId, Shutdown, TaskName, mutant};
use tokio::sync::oneshot;

use super::Repairer;
use super::hole_repair::PeerCopies;
use crate::base::limits::{REPAIR_ATTEMPTS, REPAIR_RETRY_DELAY};
use crate::base::node_of;
use crate::message::{EntryParts, Rpc};
use crate::replication::ReplicaHandle;

impl Repairer {
    /// Repairs the corrupt entries that reads detect, using copies from other nodes. Runs until the future is dropped.
    pub(crate) async fn repair_entries(self: Arc<Self>, handle: Arc<ReplicaHandle>) {
        loop {
            let segment_repair = handle.log.damaged().await;
            while self.other_replica_nodes(handle.log.bucket_id()).is_empty() {
                self.cx.io.sleep(REPAIR_RETRY_DELAY).await; // another node may join
            }
            if mutant!(self.cx.io, damage_left) {
                return;
            }
            let (tell, mut told) = oneshot::channel::<()>();
            let (this, bucket) = (Arc::clone(&self), handle.log.bucket_id());
            // Use a dedicated thread: the repair backs up the bytes that it replaces, and blocks on the disk.
            let name = TaskName { role: "repair", key: bucket.into() };
            let retired = handle.retired.clone();
            let body = async move {
                this.repair_segment(bucket, segment_repair, &retired).await;
                drop(tell);
            };
            self.cx.io.spawner().dedicated(name, Box::pin(body));
            (&mut told).await.unwrap_or_default(); // the channel closes when the repair ends
        }
    }

    async fn repair_segment(
        &self,
        bucket: u16,
        mut segment_repair: SegmentRepair,
        retired: &Shutdown,
    ) {
        let (segment, mut failures) = (segment_repair.segment(), 0);
        let (mut turn, mut has_salvaged) = (0, false);
        while !retired.is_cancelled() && failures < REPAIR_ATTEMPTS {
            let index = match segment_repair.next().await {
                Ok(Some(index)) => index,
                Ok(None) => return tracing::info!(bucket, segment, "segment is intact"),
                Err(error) => {
                    tracing::error!(%error, bucket, segment, "failed to scan a corrupt segment for repair; check the disk if this repeats");
                    failures += 1;
                    self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
                    continue;
                }
            };
            let place = EntryPlace { index, segment, offset: segment_repair.offset() };
            let written = if let Some(entry) = self.fetch_entry(bucket, index).await {
                segment_repair.write(&entry).await
            } else if let Some(entry) = self.salvage_entry(bucket, place, turn, retired).await {
                has_salvaged = true;
                segment_repair.write_unverified(&entry).await
            } else {
                self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
                continue;
            };
            if matches!(written, Err(MendError::Misfit { .. })) && std::mem::take(&mut has_salvaged)
            {
                turn += 1; // a node has sent an entry that was never committed
                self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
                continue;
            }
            if let Err(error) = written {
                return tracing::error!(bucket, segment, index, %error, "failed to repair a corrupt entry; the segment is still corrupt on this node. Check the disk");
            }
        }
    }

    /// Returns the other nodes with a replica of the bucket, including learners.
    pub(super) fn other_replica_nodes(&self, bucket_id: u16) -> Vec<NodeId> {
        let members = self.replicas.members(bucket_id);
        members.replicas().map(node_of).filter(|node| *node != self.cx.id).collect()
    }

    async fn fetch_entry(&self, bucket_id: u16, index: u64) -> Option<ReplicaEntry> {
        for node in self.other_replica_nodes(bucket_id) {
            let reply = self.peers.calls.call(node, Rpc::Entry { bucket_id, index }).await;
            if let Some(Rpc::EntryIs(Some((index, term, frame)))) = reply
                && let Ok(entry) = ReplicaEntry::from_frame((index, term), frame)
            {
                return Some(entry);
            }
        }
        None
    }

    /// Fetches an entry by its position, which also works if the other replicas are suspended or have corruption
    /// before it. `turn` selects the node that is asked first.
    async fn salvage_entry(
        &self,
        bucket_id: u16,
        place: EntryPlace,
        turn: usize,
        retired: &Shutdown,
    ) -> Option<ReplicaEntry> {
        let mut copies = PeerCopies::new(self, bucket_id, retired);
        let count = copies.copy_count();
        for copy in turn..turn + count {
            if let Some(entry) = copies.entries_at(copy % count, place).await.into_iter().next() {
                return Some(entry);
            }
        }
        None
    }

    /// Reads a committed entry for a node whose own copy is corrupt.
    pub(crate) async fn entry_for_peer(&self, bucket_id: u16, index: u64) -> Option<EntryParts> {
        let handle = self.replicas.handle(bucket_id);
        let handle = handle.filter(|it| it.is_running() && it.status().applied >= index)?;
        let entry = handle.log.fetch(index, index + 1, 1).await.ok()?.into_iter().next()?;
        Some((entry.index, entry.term, entry.into_frame()))
    }
}
