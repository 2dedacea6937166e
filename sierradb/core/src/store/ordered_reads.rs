//! Store operations for [ordered reads](crate::base::order): reading append times, and closing a time, which guarantees
//! that no new event appears at or before it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::site;
use sierradb_protocol::PartitionId;

use super::engine::Engine;
use crate::base::error::ReadError;
use crate::base::event::{EventRecord, EventRef, EventVisitor, ReadRange};
use crate::base::limits::ORDER_LEASE_NS;
use crate::base::note;
use crate::base::order::{ClosedBucket, Horizon};
use crate::base::transaction::Arrival;
use crate::bucket::state::Bucket;
use crate::segment::event_codec::append_time_of_body;

/// An event with the append time of its transaction, in nanoseconds since the Unix epoch.
pub type TimedEvent = (u64, EventRecord);

/// A visitor that collects events together with their append times. It reads each time from `EventRef::body`, which
/// must therefore be a whole frame body.
struct TimedCollector(Vec<TimedEvent>);

impl EventVisitor for TimedCollector {
    fn expect(&mut self, events: usize) {
        self.0.reserve(events);
    }

    fn event(&mut self, event: &EventRef<'_>) {
        let time_ns = append_time_of_body(event.body).expect("the frame was decoded");
        self.0.push((time_ns, event.to_record()));
    }
}

impl Engine {
    /// Returns the latest append time that this node has assigned or received from another node.
    pub fn order_clock_ns(&self) -> u64 {
        self.store.feed.clock.last()
    }

    /// Returns how far `order_clock_ns` is ahead of this node's wall clock.
    pub fn order_clock_ahead(&self) -> Duration {
        Duration::from_nanos(self.order_clock_ns().saturating_sub(self.store.io.clock().wall_ns()))
    }

    /// Makes all later append times of this node greater than `time_ns`.
    pub fn raise_order_clock(&self, time_ns: u64) {
        self.store.feed.clock.raise(time_ns);
    }

    /// Returns an upper bound on the append times of the events visible on this node.
    pub fn newest_event_ns(&self) -> u64 {
        let buckets = self.store.buckets();
        buckets.iter().map(|it| it.times.newest_event.load(Ordering::Acquire)).max().unwrap_or(0)
    }

    /// Ensures that no new event can appear at or before the newest event's append time, and returns that time with the
    /// end of each partition. For single-node databases only.
    ///
    /// # Errors
    /// [`ReadError::Unsettled`] if in-flight appends neither commit nor fail within the append timeout.
    pub async fn horizon(&self) -> Result<Horizon, ReadError> {
        // The newest event's time is stored in a log, so new appends get later times even after a restart.
        let time_ns = self.newest_event_ns();
        let mut buckets = Vec::new();
        for bucket_id in 0..self.bucket_count() {
            buckets.push(self.close_time(bucket_id, time_ns, None).await?);
        }
        Ok(Horizon::new(time_ns, &buckets))
    }

    /// Ensures that no further event with an append time at or before `time_ns` can appear in a bucket. In a cluster,
    /// this node must lead the bucket in `term`, and the caller must afterwards confirm that it still does.
    ///
    /// # Errors
    /// [`ReadError::NoLeader`] if this node does not lead the bucket, and otherwise as [`Engine::horizon`].
    pub async fn close_time(
        &self,
        bucket_id: u16,
        time_ns: u64,
        term: Option<u64>,
    ) -> Result<ClosedBucket, ReadError> {
        let store = &self.store;
        store.io.chaos(site!("step.close_time")).await;
        let bucket = store.bucket(PartitionId::new(bucket_id)).filter(|it| it.id == bucket_id);
        let bucket = Arc::clone(&*bucket.ok_or(ReadError::NoLeader { bucket_id })?);
        self.raise_order_clock(time_ns);
        let close = async {
            bucket.wait_for_in_flight(term).await?;
            match term {
                Some(term) => self.renew_lease(&bucket, time_ns, term).await,
                None => Ok(()),
            }
        };
        let closed = store.io.timeout(store.launcher.limits.timeout, close).await;
        let cause = || "timed out waiting for the commit".to_owned();
        closed.ok_or_else(|| ReadError::Unsettled { bucket_id, cause: cause() })??;
        store.io.chaos(site!("step.time_closed")).await;

        let segments = bucket.segment_set.read();
        let partitions = (bucket_id..self.partition_count()).step_by(self.bucket_count().into());
        let end = |partition| match segments.corruption {
            Some(_) => u64::MAX,
            None => store.feed.watermark(PartitionId::new(partition)),
        };
        let newest_ns = bucket.times.newest_event.load(Ordering::Acquire);
        Ok(ClosedBucket { newest_ns, ends: partitions.map(end).collect() })
    }

    /// Ensures that future leaders of the bucket assign append times after `time_ns`. A new leader starts
    /// `ORDER_LEASE_NS` after the log's newest timestamp, so if that is too early, this commits a tick (an internal log
    /// record with a new timestamp).
    async fn renew_lease(&self, bucket: &Bucket, time_ns: u64, term: u64) -> Result<(), ReadError> {
        let io = &self.store.io;
        let _turn = bucket.times.tick_turn.lock().await;
        let lease_end_ns = bucket.times.newest_entry.load(Ordering::Acquire) + ORDER_LEASE_NS;
        if time_ns <= lease_end_ns {
            return Ok(());
        }
        io.mark(site!("order.tick"));
        let tick = self.begin_append_in(term, note::tick(io, bucket.id), Arrival::now(io));
        let unsettled = |cause: String| ReadError::Unsettled { bucket_id: bucket.id, cause };
        tick.await.map(drop).map_err(|error| unsettled(error.to_string()))
    }

    /// Like [`Database::read_partition`](crate::Database::read_partition), but returns each event with its append time.
    ///
    /// # Errors
    /// As [`Database::read_stream`](crate::Database::read_stream).
    pub async fn read_timed(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<Vec<TimedEvent>, ReadError> {
        self.store.io.chaos(site!("step.read_timed")).await;
        let mut events = TimedCollector(Vec::new());
        self.visit_partition(partition, range, &mut events).await?;
        Ok(events.0)
    }
}
