//! The task that creates the replicas that leaders assign to this node, and deletes those that are no longer needed.

use std::collections::BTreeSet;
use std::sync::Arc;

use sierradb::replica::Membership;
use sierradb_io::{mutant, site};

use crate::base::ids::{has_part, is_removed, node_of};
use crate::base::limits::{HOST_AGAIN, MAX_COPIES};
use crate::node::handle::Shared;
use crate::peers::gossip::Leader;
use crate::replication::handle::ReplicaHandle;
use crate::topology::table::NodeState;

impl Shared {
    /// Creates and deletes local replicas whenever a report arrives, until shutdown.
    pub(crate) async fn host(self: Arc<Self>) {
        // Buckets whose leftover files are still to be deleted.
        let mut litter = BTreeSet::new();
        loop {
            self.gossip.came.notified().await;
            if self.closing.is_cancelled() || self.dismissed.is_cancelled() {
                return;
            }
            self.set_diverged_replicas_aside().await;
            let handles = self.replicas.all().into_iter().filter(|it| self.is_needless(it));
            let needless: Vec<u16> = handles.map(|handle| handle.log.bucket_id()).collect();
            let mut has_failed = false;
            if let Some((bucket, id, members)) = self.invitation() {
                litter.remove(&bucket);
                has_failed = !self.take_replica(bucket, id, members).await;
                litter.extend(has_failed.then_some(bucket));
            } else {
                litter.extend(needless);
            }
            let is_kept =
                |bucket: &u16| self.is_wished(*bucket) && self.replicas.handle(*bucket).is_none();
            for bucket in litter.clone().into_iter().filter(|bucket| !is_kept(bucket)) {
                match self.delete_replica(bucket).await {
                    true => drop(litter.remove(&bucket)),
                    false => has_failed = true,
                }
            }
            if has_failed {
                self.io.sleep(HOST_AGAIN).await;
            }
        }
    }

    fn is_wished(&self, bucket_id: u16) -> bool {
        self.layout().wish(bucket_id).contains(&self.id())
    }

    /// Returns true if a local replica can be deleted: it was removed from its bucket's membership, and a majority has
    /// durably recorded the removal as committed. Returns false while the target placement includes this node, so that
    /// the node's next replica can reuse the log.
    fn is_needless(&self, handle: &ReplicaHandle) -> bool {
        let bucket_id = handle.log.bucket_id();
        let members = self.replicas.members(bucket_id);
        let is_awaited =
            members.changed_voter == handle.id && !mutant!(self.io, removed_goes_at_once);
        let is_out = match handle.id {
            0 => members.number > 0 && !has_part(self.id(), &members),
            id => is_removed(id, &members) && !is_awaited,
        };
        is_out && !self.is_wished(bucket_id)
    }

    /// Returns the bucket, replica id and membership of the next replica that a leader has asked this node to create.
    fn invitation(&self) -> Option<(u16, u64, Membership)> {
        let state = self.layout().table.row(self.id())?.state;
        let copies = self.replicas.all().iter().filter(|handle| self.is_copying(handle)).count();
        // Each copy needs disk space until it is compacted, so a nearly full disk gets one at a time.
        let most = if self.database.is_near_reserve() { 1 } else { MAX_COPIES };
        if copies >= most || matches!(state, NodeState::Draining | NodeState::Leaving) {
            return None;
        }
        let reports = self.gossip.fresh(self.io.clock().now());
        reports.leaders().into_iter().find_map(|(bucket_id, Leader { held, lead, .. })| {
            let is_own = |(id, life): &&(u64, u64)| node_of(*id) == self.id() && *life == self.life;
            let (id, _) = *lead.invitations.iter().find(is_own)?;
            let members = self.replicas.members(bucket_id);
            let here = self.replicas.handle(bucket_id).map(|handle| handle.id);
            let is_free = here.is_none_or(|here| here == 0 || is_removed(here, &members));
            let is_due = is_free && members.learners.contains(&id);
            is_due.then(|| (bucket_id, id, held.members.clone()))
        })
    }

    /// Returns true if a local learner is receiving entries and has not yet applied the membership change that added
    /// it.
    fn is_copying(&self, handle: &ReplicaHandle) -> bool {
        let (status, members) = (handle.status(), self.replicas.members(handle.log.bucket_id()));
        let is_fed = status.takes_part && !status.is_behind && !handle.is_forsaken();
        is_fed && members.learners.contains(&handle.id) && status.applied < handle.members().index
    }

    async fn take_replica(self: &Arc<Self>, bucket: u16, id: u64, members: Membership) -> bool {
        self.replicas.retire(bucket);
        self.io.chaos(site!("replica.retired")).await;
        match self.database.add_replica(bucket, id, members).await {
            Ok(log) => {
                self.io.mark(site!("replica.added"));
                tracing::info!(bucket, "added a replica on this node");
                self.run_replica(log);
                true
            }
            Err(error) => {
                tracing::error!(bucket, %error, "failed to create a replica on this node; retrying. Check the disk if this persists");
                false
            }
        }
    }

    async fn delete_replica(&self, bucket: u16) -> bool {
        self.replicas.retire(bucket);
        self.io.chaos(site!("replica.retired")).await;
        let removed = self.database.remove_replica(bucket).await;
        match &removed {
            Ok(()) => {
                self.io.mark(site!("replica.deleted"));
                tracing::info!(bucket, "deleted the local replica; other nodes hold this bucket");
            }
            Err(error) => {
                tracing::error!(bucket, %error, "failed to delete a replica that is no longer needed; retrying")
            }
        }
        removed.is_ok()
    }
}
