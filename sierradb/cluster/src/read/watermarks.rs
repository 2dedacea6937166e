//! Learns the watermarks of buckets that are not served locally, to wake local subscribers and blocked reads.
//!
//! A node polls a bucket only while such a reader exists, so an append costs no message to the other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sierradb::PartitionId;
use sierradb_io::{NodeId, mutant, site};
use tokio::sync::Notify;

use super::ReadRouter;
use super::reader_count::{ReaderCount, ReaderGuard};
use crate::base::NodeContext;
use crate::base::limits::{LEADER_WAIT, WATCH_TIMEOUT};
use crate::message::Rpc;
use crate::peers::CallId;
use crate::replication::{ReplicaHandle, Status};

#[derive(Default)]
pub(crate) struct PollState {
    demand: Arc<ReaderCount>,
    /// Whether polling has been paused, and no poll has ended since.
    is_stale: AtomicBool,
    refreshed: Notify,
}

impl PollState {
    fn mark_current(&self) {
        if self.is_stale.swap(false, Ordering::AcqRel) {
            self.refreshed.notify_waiters();
        }
    }
}

/// Keeps the watermarks of some buckets current until it is dropped.
pub struct BucketWatch<'a>(Vec<(&'a PollState, ReaderGuard)>);

impl BucketWatch<'_> {
    /// Returns whether the first poll of each remote bucket has ended, with or without success.
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(|(watched, _)| !watched.is_stale.load(Ordering::Acquire))
    }

    /// Waits until [`Self::is_ready`] holds.
    pub async fn wait_until_ready(&self) {
        for (watched, _) in &self.0 {
            let refreshed = watched.refreshed.notified();
            if watched.is_stale.load(Ordering::Acquire) {
                refreshed.await;
            }
        }
    }
}

impl ReadRouter {
    pub(crate) fn watch_partitions(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> BucketWatch<'_> {
        let NodeContext { io, database, .. } = &*self.cx;
        let mut buckets: BTreeSet<u16> =
            partitions.map(|it| it.get() % database.bucket_count()).collect();
        if buckets.len() > 1 && mutant!(io, last_bucket_unwatched) {
            buckets.pop_last();
        }
        let buckets = buckets.into_iter().filter_map(|it| self.watched.get(usize::from(it)));
        BucketWatch(buckets.map(|it| (it, it.demand.add_reader())).collect())
    }

    /// Returns the partitions of a bucket, in ascending order. The last is the hidden one, whose pointers announce new streams.
    fn partitions(&self, bucket_id: u16) -> impl Iterator<Item = PartitionId> + use<> {
        let (count, step) = (self.cx.database.partition_count(), self.cx.database.bucket_count());
        let hidden = self.cx.database.hidden_partition(bucket_id);
        (bucket_id..count).step_by(step.into()).map(PartitionId::new).chain(hidden)
    }

    fn watermarks(&self, bucket_id: u16) -> Vec<u64> {
        let feed = self.cx.database.watch_all();
        self.partitions(bucket_id).map(|partition| feed.watermark(partition)).collect()
    }

    /// Polls the leader of a bucket while a reader wants that, until the future is dropped. If the leader is unknown or
    /// fails, the voters take turns.
    async fn poll_watermarks(&self, bucket_id: u16, watched: &PollState) {
        let mut has_failed = false;
        for turn in 0_usize.. {
            if !watched.demand.has_readers() {
                watched.is_stale.store(true, Ordering::Release);
                watched.demand.wait_for_reader().await;
            }
            let leader = self.replicas.reachable_leader(bucket_id, |node| self.peers.is_up(node));
            let leader = leader.map(|(node, _)| node).filter(|it| *it != self.cx.id && !has_failed);
            let voters = self.replicas.other_voters(bucket_id);
            let node = leader.or_else(|| voters.get(turn % voters.len().max(1)).copied());
            let term = self.replicas.leader(bucket_id).map_or(0, |(_, term)| term);
            let is_first = watched.is_stale.load(Ordering::Acquire);
            let marks = tokio::select! {
                biased; // prefer a reply that has already arrived
                marks = async { self.request_watermarks(node?, bucket_id, is_first).await } => marks,
                () = self.leaders.wait_for_new_leader(bucket_id, term) => continue,
            };
            has_failed = marks.is_none();
            for (partition, next_sequence) in
                self.partitions(bucket_id).zip(marks.unwrap_or_default())
            {
                self.cx.database.note_watermark(partition, next_sequence);
            }
            watched.mark_current();
            if has_failed {
                let pause = if voters.is_empty() { LEADER_WAIT } else { LEADER_WAIT / 10 };
                self.cx.io.sleep(pause).await;
            }
        }
    }

    async fn request_watermarks(
        &self,
        node: NodeId,
        bucket_id: u16,
        is_first: bool,
    ) -> Option<Vec<u64>> {
        // A `Watch` without known watermarks is answered at once.
        let known = match is_first {
            true => Vec::new(),
            false => self.watermarks(bucket_id),
        };
        match self.peers.calls.call(node, Rpc::Watch { bucket_id, known }).await? {
            Rpc::Watermarks(marks) if !marks.is_empty() => Some(marks),
            _ => None,
        }
    }

    /// Polls other nodes for a bucket's watermarks whenever the local replica is missing, suspended or lagging. Never
    /// returns.
    pub(crate) async fn poll_when_needed(self: Arc<Self>, bucket_id: u16) {
        let Some(watched) = self.watched.get(usize::from(bucket_id)) else { return };
        loop {
            let handle = tokio::select! {
                biased; // do not poll other nodes if there is a local replica
                handle = self.replicas.wait_for_replica(bucket_id) => handle,
                () = self.poll_watermarks(bucket_id, watched) => continue,
            };
            handle.retired.run_until_cancelled(self.poll_while_behind(&handle, watched)).await;
            drop(handle);
            if self.cx.stop_replicas.is_cancelled() {
                return self.poll_watermarks(bucket_id, watched).await;
            }
        }
    }

    async fn poll_while_behind(&self, handle: &ReplicaHandle, watched: &PollState) {
        let keeps_up = |status: &Status| status.can_serve() && !status.is_behind;
        loop {
            watched.mark_current();
            handle.wait_until(|status| !keeps_up(status)).await;
            if handle.status().is_behind {
                self.cx.io.mark(site!("replica.behind"));
            }
            tokio::select! {
                biased; // stop polling as soon as the replica has caught up
                () = handle.wait_until(keeps_up) => {}
                () = self.poll_watermarks(handle.log.bucket_id(), watched) => {}
            }
        }
    }

    /// Handles a `Watch` request. Replies once a watermark exceeds `known`, after `WATCH_TIMEOUT`, or at once if
    /// `known` is empty.
    pub(crate) fn serve_watch(self: &Arc<Self>, id: CallId, bucket_id: u16, known: Vec<u64>) {
        let this = Arc::clone(self);
        let body = async move {
            let is_held = this.replicas.active(bucket_id).is_some();
            if !is_held || !this.repairs.may_serve_locally(PartitionId::new(bucket_id)).await {
                return this.peers.calls.reply(id, Rpc::Watermarks(Vec::new()));
            }
            let feed = this.cx.database.watch_all();
            let is_above =
                || this.watermarks(bucket_id).iter().zip(&known).any(|(now, it)| now > it);
            let above = feed.until(|_| known.is_empty() || is_above());
            if this.cx.io.timeout(WATCH_TIMEOUT, above).await.is_none() {
                tracing::trace!(bucket_id, "no new events for a watching node");
            }
            let marks = this.watermarks(bucket_id);
            this.peers.calls.reply(id, Rpc::Watermarks(marks));
        };
        self.cx.spawn_until_stop("watched", id.peer.0.into(), body);
    }
}
