//! Repairs the corruption that startup found in place, with entries from any other replica, even a suspended one.
//!
//! The log verifies each entry against its own checksums, so this needs no leader. It therefore works while corruption
//! has suspended a majority of the voters.
//!
//! The repair reads the whole log after the corruption, which takes time in proportion to its size. Attempts are 250 ms
//! to 30 s apart, and start at once when a node connects.

use std::sync::Arc;

use sierradb::internal::replica::{EntryPlace, EntrySource, ReplicaEntry};
use sierradb_io::{Fut, NodeId, Shutdown, TaskName};
use tokio::sync::oneshot;

use super::Repairer;
use crate::base::limits::SALVAGE_ATTEMPTS;
use crate::message::{EntryParts, RepairCall, Rpc};
use crate::replication::ReplicaHandle;

/// The replicas of a bucket on other nodes.
pub(super) struct PeerCopies<'a> {
    repairs: &'a Repairer,
    bucket_id: u16,
    retired: &'a Shutdown,
    /// Each node, and the number of consecutive requests that it has not answered.
    nodes: Vec<(NodeId, u32)>,
}

impl<'a> PeerCopies<'a> {
    /// Lists the members, and other nodes that report a replica: the corruption may hide the change that added them.
    pub(super) fn new(repairs: &'a Repairer, bucket_id: u16, retired: &'a Shutdown) -> Self {
        let (mut nodes, reports) =
            (repairs.other_replica_nodes(bucket_id), repairs.peers.reports());
        for node in repairs.peers.connected() {
            let mut held = reports.get(node).into_iter().flat_map(|it| &it.replicas);
            let is_new = node != repairs.cx.id && !nodes.contains(&node);
            if is_new && held.any(|it| it.bucket_id == bucket_id) {
                nodes.push(node);
            }
        }
        Self { repairs, bucket_id, retired, nodes: nodes.into_iter().map(|it| (it, 0)).collect() }
    }

    async fn request(&mut self, copy: usize, place: EntryPlace) -> Option<Vec<EntryParts>> {
        let (peers, bucket_id) = (&self.repairs.peers, self.bucket_id);
        let EntryPlace { index, segment, offset } = place;
        let (node, failures) = self.nodes.get_mut(copy)?;
        while *failures < SALVAGE_ATTEMPTS && peers.is_up(*node) {
            let request = Rpc::Repair(RepairCall::Salvage { bucket_id, index, segment, offset });
            let reply = self.retired.run_until_cancelled(peers.calls.call(*node, request)).await?;
            let entries = match reply {
                Some(Rpc::Repair(RepairCall::Salvaged(entries))) => entries,
                _ => {
                    *failures += 1;
                    continue;
                }
            };
            *failures = 0;
            return Some(entries);
        }
        None
    }
}

impl EntrySource for PeerCopies<'_> {
    fn copy_count(&self) -> usize {
        self.nodes.len()
    }

    fn entries_at(&mut self, copy: usize, place: EntryPlace) -> Fut<'_, Vec<ReplicaEntry>> {
        Box::pin(async move {
            let entries = self.request(copy, place).await.unwrap_or_default();
            let decode = |(index, term, frame)| ReplicaEntry::from_frame((index, term), frame).ok();
            entries.into_iter().map_while(decode).collect()
        })
    }
}

impl Repairer {
    /// Makes one attempt, and returns whether the log was repaired and must be reopened.
    pub(super) async fn repair_holes(self: &Arc<Self>, handle: &ReplicaHandle) -> bool {
        let (this, log, retired) = (Arc::clone(self), handle.log.clone(), handle.retired.clone());
        let (bucket, (tell, told)) = (log.bucket_id(), oneshot::channel());
        // Use a dedicated thread: the repair blocks on the disk, and must not be dropped during a write.
        let body = async move {
            let mut copies = PeerCopies::new(&this, bucket, &retired);
            match log.repair_holes(&mut copies).await {
                Ok(is_repaired) => tell.send(is_repaired).unwrap_or_default(), // the replica may be retired
                Err(error) => {
                    tracing::error!(bucket, %error, "failed to repair the log in place; retrying. Check the disk if this repeats");
                }
            }
        };
        let name = TaskName { role: "repair", key: bucket.into() };
        self.cx.io.spawner().dedicated(name, Box::pin(body));
        told.await.unwrap_or(false)
    }

    /// Reads entries by their position for a node whose own copies are corrupt.
    pub(crate) async fn salvage_for_peer(
        &self,
        bucket_id: u16,
        place: EntryPlace,
    ) -> Vec<EntryParts> {
        if self.replicas.handle(bucket_id).is_none() && self.replicas.reopening(bucket_id).is_none()
        {
            return Vec::new();
        }
        let handle = self.replicas.wait_for_replica(bucket_id).await;
        let entries = handle.log.entries_at(place).await;
        entries.into_iter().map(|it| (it.index, it.term, it.into_frame())).collect()
    }
}
