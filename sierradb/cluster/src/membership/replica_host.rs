//! Creates and starts the replicas that leaders assign to this node, and deletes those that are no longer needed.
//!
//! A leader invites one specific life of a node to become a learner, because another life might have held that id and
//! lost its votes. A removed replica is deleted after the leader has appended the new members again, and the files of a
//! learner whose creation has failed stay until it is removed. A deletion first renames `state` to `removed`, so that
//! the next startup can finish it.
//!
//! # Invariant
//!
//! A replica gets a driver only when its log is intact and its votes are known. Until then it neither votes nor
//! acknowledges entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sierradb::internal::replica::{LogStart, Membership, ReplicaLog, Standing};
use sierradb_io::{NodeId, TaskName, site};

use crate::base::limits::{HOST_RETRY_DELAY, MAX_COPIES};
use crate::base::{NodeContext, hosts_replica, is_removed, node_of};
use crate::peers::{Peers, ReportedLeader};
use crate::read::ReadRouter;
use crate::repair::Repairer;
use crate::replication::{Driver, NodeLoad, ReplicaHandle, Replicas, WritePermit};
use crate::topology::{NodeState, Placement};

/// Creates, starts and deletes the local replicas.
pub(crate) struct ReplicaHost {
    pub(super) cx: Arc<NodeContext>,
    peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    repairs: Arc<Repairer>,
    pub(super) reads: Arc<ReadRouter>,
    /// The nodes that held each bucket when the cluster was created.
    first_holders: Placement,
    /// The load that the local replicas share, by which leaders pace their rounds.
    load: Arc<NodeLoad>,
}

impl ReplicaHost {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        repairs: Arc<Repairer>,
        reads: Arc<ReadRouter>,
    ) -> Arc<Self> {
        let first_holders = peers.topology().table.charter.initial_placement();
        let load = Arc::new(NodeLoad::new(cx.io.spawner().worker_count()));
        Arc::new(Self { cx, peers, replicas, repairs, reads, first_holders, load })
    }

    /// Creates and deletes local replicas whenever a report arrives, until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        // Buckets whose leftover files are still to be deleted.
        let mut litter = BTreeSet::new();
        loop {
            self.peers.report_cache.received.notified().await;
            if self.cx.closing.is_cancelled() || self.cx.stop_replicas.is_cancelled() {
                return;
            }
            self.repairs.set_diverged_replicas_aside().await;
            let are_all_open = self.reopen_repaired().await;
            let handles = self.replicas.all().into_iter().filter(|it| self.can_delete(it));
            let needless: Vec<u16> = handles.map(|handle| handle.log.bucket_id()).collect();
            let mut has_failed = false;
            if let Some((bucket, id, members)) = self.next_replica_to_create() {
                litter.remove(&bucket);
                has_failed = !self.create_replica(bucket, id, members).await;
                litter.extend(has_failed.then_some(bucket));
            } else {
                litter.extend(needless);
            }
            for bucket in litter.clone().into_iter().filter(|bucket| !self.keeps_files(*bucket)) {
                match self.delete_replica(bucket).await {
                    true => drop(litter.remove(&bucket)),
                    false => has_failed = true,
                }
            }
            if has_failed || !are_all_open {
                self.cx.io.sleep(HOST_RETRY_DELAY).await;
            }
        }
    }

    /// Reopens and starts the replicas whose logs were repaired in place. Returns `false` if one must be retried.
    async fn reopen_repaired(self: &Arc<Self>) -> bool {
        let mut are_all_open = true;
        for bucket in 0..self.cx.database.bucket_count() {
            let is_due = |it: &Arc<ReplicaHandle>| it.needs_reopening.load(Ordering::Acquire);
            if let Some(id) = self.replicas.handle(bucket).filter(is_due).map(|it| it.id) {
                self.replicas.set_reopening(bucket, Some(id));
                self.replicas.retire(bucket);
            }
            if self.replicas.reopening(bucket).is_none() {
                continue;
            }
            match self.cx.database.reopen_replica(bucket).await {
                Ok(log) => {
                    self.cx.io.mark(site!("replica.reopened"));
                    self.start_replica(log);
                    self.replicas.set_reopening(bucket, None);
                }
                Err(error) => {
                    tracing::error!(bucket, %error, "failed to reopen a repaired replica; retrying. Check the disk if this persists");
                    are_all_open = false;
                }
            }
        }
        are_all_open
    }

    fn is_assigned_here(&self, bucket_id: u16) -> bool {
        self.peers.topology().target_nodes(bucket_id).contains(&self.cx.id)
    }

    /// Returns true if a bucket has no open replica, but a later attempt to create one may use its files. The placement
    /// alone does not show that, because the leader's node table can be older or newer than this node's. So a learner
    /// whose creation has failed stays until it is removed from the membership, like any other replica.
    fn keeps_files(&self, bucket_id: u16) -> bool {
        let is_wanted = self.is_assigned_here(bucket_id)
            || hosts_replica(self.cx.id, &self.replicas.members(bucket_id));
        is_wanted && self.replicas.handle(bucket_id).is_none()
    }

    /// Returns true if a local replica can be deleted: it was removed from its bucket's membership, and a majority has
    /// durably recorded the removal as committed. Returns false while the target placement includes this node, so that
    /// the node's next replica can reuse the log.
    fn can_delete(&self, handle: &ReplicaHandle) -> bool {
        let bucket_id = handle.log.bucket_id();
        let members = self.replicas.members(bucket_id);
        let is_awaited = members.changed_voter == handle.id;
        let is_out = match handle.id {
            0 => members.number > 0 && !hosts_replica(self.cx.id, &members),
            id => is_removed(id, &members) && !is_awaited,
        };
        is_out && !self.is_assigned_here(bucket_id)
    }

    /// Returns the bucket, replica id and membership of the next replica that a leader has asked this node to create.
    fn next_replica_to_create(&self) -> Option<(u16, u64, Membership)> {
        let state = self.peers.topology().table.row(self.cx.id)?.state;
        let copies = self.replicas.all().iter().filter(|handle| self.is_copying(handle)).count();
        // Each copy needs disk space until it is compacted, so a nearly full disk gets one at a time.
        let most = if self.cx.database.is_near_reserve() { 1 } else { MAX_COPIES };
        if copies >= most || matches!(state, NodeState::Draining | NodeState::Leaving) {
            return None;
        }
        let reports = self.peers.reports();
        reports.leaders().into_iter().find_map(|(bucket_id, ReportedLeader { held, lead, .. })| {
            let is_own =
                |(id, life): &&(u64, u64)| node_of(*id) == self.cx.id && *life == self.cx.boot_id;
            let (id, _) = *lead.invitations.iter().find(is_own)?;
            let members = self.replicas.members(bucket_id);
            let here = self.replicas.handle(bucket_id).map(|handle| handle.id);
            let here = here.or_else(|| self.replicas.reopening(bucket_id));
            let is_free = here.is_none_or(|here| here == 0 || is_removed(here, &members));
            let is_due = is_free && members.learners.contains(&id);
            is_due.then(|| (bucket_id, id, held.members.clone()))
        })
    }

    /// Returns true if a local learner is receiving entries and has not yet applied the membership change that added
    /// it.
    fn is_copying(&self, handle: &ReplicaHandle) -> bool {
        let (status, members) = (handle.status(), self.replicas.members(handle.log.bucket_id()));
        let is_fed = status.is_running && !status.is_behind && !handle.is_idle();
        is_fed && members.learners.contains(&handle.id) && status.applied < handle.members().index
    }

    async fn create_replica(self: &Arc<Self>, bucket: u16, id: u64, members: Membership) -> bool {
        self.replicas.set_reopening(bucket, None);
        self.replicas.retire(bucket);
        self.cx.io.chaos(site!("replica.retired")).await;
        match self.cx.database.add_replica(bucket, id, members).await {
            Ok(log) => {
                self.cx.io.mark(site!("replica.added"));
                tracing::info!(bucket, "added a replica on this node");
                self.start_replica(log);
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
        self.cx.io.chaos(site!("replica.retired")).await;
        let removed = self.cx.database.remove_replica(bucket).await;
        match &removed {
            Ok(()) => {
                self.cx.io.mark(site!("replica.deleted"));
                tracing::info!(bucket, "deleted the local replica; other nodes hold this bucket");
            }
            Err(error) => {
                tracing::error!(bucket, %error, "failed to delete a replica that is no longer needed; retrying")
            }
        }
        removed.is_ok()
    }

    /// Starts the tasks of a replica, which run until it is retired.
    pub(crate) fn start_replica(self: &Arc<Self>, log: ReplicaLog) {
        let Some(mut start) = log.take_start() else { return };
        if !self.belongs_to_cluster(&log, start.replica) {
            start.standing = Standing::Forgotten;
        }
        let id = if start.standing == Standing::Forgotten { 0 } else { start.replica };
        let (key, retired) = (log.bucket_id().into(), self.cx.stop_replicas.child_token());
        let handle = ReplicaHandle::new(log, id, retired.clone());
        self.replicas.add(Arc::clone(&handle));
        let renew = Arc::clone(&self.reads).renew_read_index(Arc::clone(&handle));
        self.cx.spawn_until_stop("freshness", key, renew);
        let tasks = Arc::clone(&self.repairs).run_replica_tasks(Arc::clone(&handle));
        let tasks = async move { retired.run_until_cancelled(tasks).await.unwrap_or(()) };
        self.cx.spawn_until_stop("repair", key, tasks);
        let body = Arc::clone(self).repair_and_drive(handle, start);
        self.cx.io.spawner().spawn(TaskName { role: "replica", key }, Box::pin(body));
    }

    /// Whether a replica's stored state can belong to this cluster. State that was written for a single server, for
    /// example by a repair, would make the replica elect itself as a second leader.
    fn belongs_to_cluster(&self, log: &ReplicaLog, id: u64) -> bool {
        let (members, bucket) = (log.members_at_start(), usize::from(log.bucket_id()));
        let voters = members.voters.iter().copied().map(node_of);
        let is_first = |first: &Vec<NodeId>| voters.eq(first.iter().copied());
        node_of(id) == self.cx.id
            && (members.number > 0 || self.first_holders.get(bucket).is_some_and(is_first))
    }

    /// Repairs a replica if necessary, and then runs its driver.
    async fn repair_and_drive(self: Arc<Self>, handle: Arc<ReplicaHandle>, start: LogStart) {
        let retired = handle.retired.clone();
        let whole =
            retired.run_until_cancelled(self.repairs.repair_at_startup(&handle, start)).await;
        let Some(start) = whole.flatten() else { return };
        let (io, link) = (self.cx.io.clone(), Arc::clone(&self.peers.link));
        let turn = WritePermit::new(Arc::clone(&self.load));
        let driver =
            Driver::new(io, handle, link, turn, &start, self.peers.topology().table.charter.seed());
        drop(self); // dropping the context stops the driver, so do not keep it alive
        driver.run(retired).await;
    }
}
