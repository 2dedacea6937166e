//! The cluster side of `EALL ... ORDERED`: finds the append time up to which all buckets can be read, and reads events
//! with their append times.
//!
//! A time is *closed* in a bucket once no further event can be committed at or before it. Only the bucket's leader can
//! close a time. This node first asks all leaders to close the newest append time that it knows, and their replies give
//! the time of each bucket's newest event. If any of those times is later, the node asks all leaders to close the
//! latest one. The read then includes everything that was acknowledged before it began.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::try_join_all;
use sierradb::internal::{ClosedBucket, Horizon, TimedEvent};
use sierradb::{PartitionId, ReadError, ReadRange};
use sierradb_io::{NodeId, site};

use super::router::{ReadRouter, all_failed_error};
use crate::base::limits::LEADER_WAIT;
use crate::message::{ReadReply, ReadRequest, Rpc};

impl ReadRouter {
    pub(crate) async fn ordered_horizon(&self) -> Result<Horizon, ReadError> {
        let close_all = |time_ns| {
            let buckets = 0..self.cx.database.bucket_count();
            try_join_all(buckets.map(move |bucket_id| self.close_time(bucket_id, time_ns)))
        };
        let known_ns =
            self.cx.database.newest_event_ns().max(self.remote_event_ns.load(Ordering::Relaxed));
        let buckets = close_all(known_ns).await?;
        let newest_ns = buckets.iter().map(|bucket| bucket.newest_ns).max().unwrap_or(0);
        if newest_ns <= known_ns {
            return Ok(Horizon::new(known_ns, &buckets));
        }
        self.remote_event_ns.fetch_max(newest_ns, Ordering::Relaxed);
        self.cx.io.mark(site!("order.second_round"));
        Ok(Horizon::new(newest_ns, &close_all(newest_ns).await?))
    }

    pub(crate) async fn read_timed(
        self: &Arc<Self>,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<Vec<TimedEvent>, ReadError> {
        // Visible events are committed, so a local result needs no quorum.
        if self.has_applied_removals(partition)
            && let Ok(events) = self.cx.database.read_timed(partition, range).await
            && !events.is_empty()
            && self.repairs.may_serve_locally(partition).await
        {
            return Ok(events);
        }
        let here = match self.await_read_index(partition, true).await {
            Ok(()) => self.cx.database.read_timed(partition, range).await,
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let question = ReadRequest::Timed { partition: partition.get(), range: range.into() };
        match self.forward_read(partition, question).await {
            Some(ReadReply::Timed(events)) => {
                Ok(events.into_iter().map(|(time_ns, event)| (time_ns, event.into())).collect())
            }
            Some(ReadReply::Failed(cause)) => Err(all_failed_error(error, cause)),
            Some(_) | None => Err(error),
        }
    }

    /// Asks the leader of a bucket to commit no further event with an append time at or before `time_ns`. Retries
    /// across leader changes.
    async fn close_time(&self, bucket_id: u16, time_ns: u64) -> Result<ClosedBucket, ReadError> {
        let attempts = async {
            loop {
                let closed = match self.leaders.active_leader(bucket_id) {
                    Some((node, _)) if node == self.cx.id => {
                        self.close_time_locally(bucket_id, time_ns).await
                    }
                    Some((node, term)) => tokio::select! {
                        biased; // prefer a reply that has already arrived
                        closed = self.close_time_on_peer(node, bucket_id, time_ns) => closed,
                        () = self.leaders.wait_for_new_leader(bucket_id, term) => None,
                    },
                    None => None,
                };
                if let Some(closed) = closed {
                    return closed;
                }
                self.cx.io.sleep(LEADER_WAIT / 10).await;
                self.leaders.discover_leader(bucket_id).await;
            }
        };
        let closed = self.cx.io.timeout(self.cx.append_timeout, attempts).await;
        closed.ok_or(ReadError::NoLeader { bucket_id })
    }

    async fn close_time_on_peer(
        &self,
        node: NodeId,
        bucket_id: u16,
        time_ns: u64,
    ) -> Option<ClosedBucket> {
        let reply = self.peers.calls.call(node, Rpc::Close { bucket_id, time_ns }).await?;
        let Rpc::Closed(Some((newest_ns, ends))) = reply else { return None };
        let partitions = self.cx.database.partition_count() / self.cx.database.bucket_count();
        (ends.len() == usize::from(partitions)).then_some(ClosedBucket { newest_ns, ends })
    }

    pub(crate) async fn close_time_locally(
        &self,
        bucket_id: u16,
        time_ns: u64,
    ) -> Option<ClosedBucket> {
        let handle = self.replicas.active(bucket_id)?;
        let term = handle.status().planning?;
        let closed = self.cx.database.close_time(bucket_id, time_ns, Some(term)).await.ok()?;
        // Confirm the leadership with a quorum, because a deposed leader may not know the newest events.
        (handle.catch_up().await && handle.status().planning == Some(term)).then_some(closed)
    }
}
