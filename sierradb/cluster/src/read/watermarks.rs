//! Polls other nodes for the watermarks of partitions that are not served locally, to wake local subscribers.

use std::sync::Arc;

use sierradb::PartitionId;
use sierradb_io::site;

use crate::limits::{CALL_TIMEOUT, LEADER_WAIT, WATCH_TIMEOUT};
use crate::message::rpc::Content;
use crate::node::Shared;
use crate::replication::handle::{ReplicaHandle, Status};
use crate::rpc::calls::CallId;

impl Shared {
    /// Returns the partitions of a bucket, in ascending order.
    fn partitions(&self, bucket_id: u16) -> impl Iterator<Item = PartitionId> + use<> {
        let (count, step) = (self.database.partition_count(), self.database.bucket_count());
        (bucket_id..count).step_by(step.into()).map(PartitionId::new)
    }

    fn watermarks(&self, bucket_id: u16) -> Vec<u64> {
        let feed = self.database.watch_all();
        self.partitions(bucket_id).map(|partition| feed.watermark(partition)).collect()
    }

    /// Polls the voters of a bucket for its watermarks until the future is dropped.
    async fn follow(&self, bucket_id: u16) {
        loop {
            if let Some(leader) = self.ask_who_leads(bucket_id).await {
                self.replicas.hint(bucket_id, leader);
            }
            for node in self.replicas.others(bucket_id) {
                let known = self.watermarks(bucket_id);
                let asked = self.calls.ask(node, Content::Watch { bucket_id, known });
                let Ok(told) = asked else { continue };
                let told = self.io.timeout(CALL_TIMEOUT, told).await;
                let Some(Ok(Content::Watermarks(marks))) = told else { continue };
                for (partition, next_sequence) in self.partitions(bucket_id).zip(marks) {
                    self.database.note_watermark(partition, next_sequence);
                }
                // Ask the next node too, since this one may be partitioned from the leader.
            }
            // Avoid a busy loop when no node can be asked.
            let is_alone = self.replicas.others(bucket_id).is_empty();
            self.io.sleep(if is_alone { LEADER_WAIT } else { LEADER_WAIT / 10 }).await;
        }
    }

    /// Polls other nodes for a bucket's watermarks whenever the local replica is missing, suspended or lagging. Never
    /// returns.
    pub(crate) async fn follow_when_needed(self: Arc<Self>, bucket_id: u16) {
        loop {
            let handle = tokio::select! {
                biased; // do not poll other nodes if there is a local replica
                handle = self.replicas.added(bucket_id) => handle,
                () = self.follow(bucket_id) => continue,
            };
            handle.retired.run_until_cancelled(self.follow_while_behind(&handle)).await;
            drop(handle);
            if self.dismissed.is_cancelled() {
                return self.follow(bucket_id).await;
            }
        }
    }

    async fn follow_while_behind(&self, handle: &ReplicaHandle) {
        let keeps_up = |status: &Status| status.serves() && !status.is_behind;
        loop {
            handle.until(|status| !keeps_up(status)).await;
            if handle.status().is_behind {
                self.io.mark(site!("replica.behind"));
            }
            tokio::select! {
                biased; // stop polling as soon as the replica has caught up
                () = handle.until(keeps_up) => {}
                () = self.follow(handle.log.bucket_id()) => {}
            }
        }
    }
}

/// Handles a `Watch` request. Replies once a watermark exceeds `known`, or after `WATCH_TIMEOUT`.
pub(crate) fn answer(shared: &Arc<Shared>, id: CallId, bucket_id: u16, known: Vec<u64>) {
    let node = Arc::clone(shared);
    let body = async move {
        let shared = &node;
        let is_held = shared.replicas.active(bucket_id).is_some();
        if !is_held || !shared.may_serve_locally(PartitionId::new(bucket_id)).await {
            return shared.calls.answer(id, Content::Watermarks(Vec::new()));
        }
        let feed = shared.database.watch_all();
        let is_above = || shared.watermarks(bucket_id).iter().zip(&known).any(|(now, it)| now > it);
        let above = feed.until(|_| is_above());
        if shared.io.timeout(WATCH_TIMEOUT, above).await.is_none() {
            tracing::trace!(bucket_id, "no new events for a watching node");
        }
        let marks = shared.watermarks(bucket_id);
        shared.calls.answer(id, Content::Watermarks(marks));
    };
    shared.mind("watched", id.peer.0.into(), body);
}
