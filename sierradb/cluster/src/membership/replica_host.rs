//! Creates and starts the replicas that leaders assign to this node, and deletes those that are no longer needed.
//!
//! # Invariant
//!
//! A replica gets a driver only when its log is intact and its votes are known. Until then it neither votes nor
//! acknowledges entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use sierradb::replica::{LogStart, Membership, ReplicaLog, Standing};
use sierradb_io::{NodeId, TaskName, mutant, site};

use crate::base::limits::{HOST_AGAIN, MAX_COPIES};
use crate::base::{NodeContext, has_part, is_removed, node_of};
use crate::peers::{Leader, Peers};
use crate::read::ReadRouter;
use crate::repair::Repairs;
use crate::replication::{Driver, NodeLoad, ReplicaHandle, Replicas, Turn};
use crate::topology::{Holders, NodeState};

/// Creates, starts and deletes the local replicas.
pub(crate) struct ReplicaHost {
    pub(super) cx: Arc<NodeContext>,
    peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    repairs: Arc<Repairs>,
    pub(super) reads: Arc<ReadRouter>,
    /// The nodes that held each bucket when the cluster was created.
    first_holders: Holders,
    /// The load that the local replicas share, by which leaders pace their rounds.
    load: Arc<NodeLoad>,
}

impl ReplicaHost {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        repairs: Arc<Repairs>,
        reads: Arc<ReadRouter>,
    ) -> Arc<Self> {
        let first_holders = peers.layout().table.charter.first_holders();
        Arc::new(Self { cx, peers, replicas, repairs, reads, first_holders, load: Arc::default() })
    }

    /// Creates and deletes local replicas whenever a report arrives, until shutdown.
    pub(crate) async fn host(self: Arc<Self>) {
        // Buckets whose leftover files are still to be deleted.
        let mut litter = BTreeSet::new();
        loop {
            self.peers.gossip.came.notified().await;
            if self.cx.closing.is_cancelled() || self.cx.dismissed.is_cancelled() {
                return;
            }
            self.repairs.set_diverged_replicas_aside().await;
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
                self.cx.io.sleep(HOST_AGAIN).await;
            }
        }
    }

    fn is_wished(&self, bucket_id: u16) -> bool {
        self.peers.layout().wish(bucket_id).contains(&self.cx.id)
    }

    /// Returns true if a local replica can be deleted: it was removed from its bucket's membership, and a majority has
    /// durably recorded the removal as committed. Returns false while the target placement includes this node, so that
    /// the node's next replica can reuse the log.
    fn is_needless(&self, handle: &ReplicaHandle) -> bool {
        let bucket_id = handle.log.bucket_id();
        let members = self.replicas.members(bucket_id);
        let is_awaited =
            members.changed_voter == handle.id && !mutant!(self.cx.io, removed_goes_at_once);
        let is_out = match handle.id {
            0 => members.number > 0 && !has_part(self.cx.id, &members),
            id => is_removed(id, &members) && !is_awaited,
        };
        is_out && !self.is_wished(bucket_id)
    }

    /// Returns the bucket, replica id and membership of the next replica that a leader has asked this node to create.
    fn invitation(&self) -> Option<(u16, u64, Membership)> {
        let state = self.peers.layout().table.row(self.cx.id)?.state;
        let copies = self.replicas.all().iter().filter(|handle| self.is_copying(handle)).count();
        // Each copy needs disk space until it is compacted, so a nearly full disk gets one at a time.
        let most = if self.cx.database.is_near_reserve() { 1 } else { MAX_COPIES };
        if copies >= most || matches!(state, NodeState::Draining | NodeState::Leaving) {
            return None;
        }
        let reports = self.peers.reports();
        reports.leaders().into_iter().find_map(|(bucket_id, Leader { held, lead, .. })| {
            let is_own =
                |(id, life): &&(u64, u64)| node_of(*id) == self.cx.id && *life == self.cx.life;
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
        self.cx.io.chaos(site!("replica.retired")).await;
        match self.cx.database.add_replica(bucket, id, members).await {
            Ok(log) => {
                self.cx.io.mark(site!("replica.added"));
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
    pub(crate) fn run_replica(self: &Arc<Self>, log: ReplicaLog) {
        let Some(mut start) = log.take_start() else { return };
        if mutant!(self.cx.io, vote_forgotten) {
            start.vote = 0;
        }
        if !self.may_hold(&log, start.replica) {
            start.standing = Standing::Forgotten;
        }
        let id = if start.standing == Standing::Forgotten { 0 } else { start.replica };
        let (key, retired) = (log.bucket_id().into(), self.cx.dismissed.child_token());
        let handle = ReplicaHandle::new(log, id, retired.clone());
        self.replicas.add(Arc::clone(&handle));
        self.cx.mind("fresh", key, Arc::clone(&self.reads).keep_fresh(Arc::clone(&handle)));
        let mend = Arc::clone(&self.repairs).look_after(Arc::clone(&handle));
        let mend = async move { retired.run_until_cancelled(mend).await.unwrap_or(()) };
        self.cx.mind("mend", key, mend);
        let body = Arc::clone(self).take_part(handle, start);
        self.cx.io.spawner().spawn(TaskName { role: "replica", key }, Box::pin(body));
    }

    /// Whether a replica's stored state can belong to this cluster. State that was written for a single server, for
    /// example by a repair, would make the replica elect itself as a second leader.
    fn may_hold(&self, log: &ReplicaLog, id: u64) -> bool {
        let (members, bucket) = (log.members_at_start(), usize::from(log.bucket_id()));
        let voters = members.voters.iter().copied().map(node_of);
        let is_first = |first: &Vec<NodeId>| voters.eq(first.iter().copied());
        node_of(id) == self.cx.id
            && (members.number > 0 || self.first_holders.get(bucket).is_some_and(is_first))
    }

    /// Repairs a replica if necessary, and then runs its driver.
    async fn take_part(self: Arc<Self>, handle: Arc<ReplicaHandle>, start: LogStart) {
        let retired = handle.retired.clone();
        let whole = retired.run_until_cancelled(self.repairs.make_whole(&handle, start)).await;
        let Some(start) = whole.flatten() else { return };
        let (io, link) = (self.cx.io.clone(), Arc::clone(&self.peers.link));
        let turn = Turn::new(Arc::clone(&self.load));
        let driver =
            Driver::new(io, handle, link, turn, &start, self.peers.layout().table.charter.seed());
        drop(self); // dropping the context stops the driver, so do not keep it alive
        driver.run(retired).await;
    }
}
