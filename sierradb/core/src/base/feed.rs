//! The watermark of each partition, and notifications when it rises.
//!
//! The watermark of a partition is the exclusive end of its visible sequences. It rises after the events are durable
//! **and** indexed, in log order, and never falls. Notifications carry no events: a woken subscriber reads the new
//! range itself, so there is no switch from catch-up to live delivery at which an event could be lost, duplicated or
//! reordered.
//!
//! In a cluster, other nodes may be ahead of this one. Subscribers wait for either the local or a remote watermark.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use sierradb_protocol::PartitionId;
use tokio::sync::Notify;

use super::features::{Feature, Features};
use super::note::count_with_hidden;
use super::order::OrderClock;
use super::pointer::IdResolver;

/// The watermarks of all partitions, and the other state that the buckets of a database share.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    partitions: Vec<PartitionState>,
    /// Wakes the tasks that watch all partitions.
    any: Notify,
    pub(crate) clock: Arc<OrderClock>,
    /// The bits of the [`Features`] that the manifest on disk requires.
    features: AtomicU32,
    /// The number of client-visible partitions. It excludes the hidden partitions that store internal log records.
    visible_count: u16,
    /// Notified when a feature is enabled, and when an internal log record that might erase or trim events is
    /// committed.
    pub(crate) noted: Notify,
    omits_salts: AtomicBool,
    /// Set by the server or the embedded API before the first append. Without it, stream ids are not checked.
    #[expect(clippy::disallowed_types, reason = "it belongs to one database, and ends with it")]
    pub(crate) id_resolver: std::sync::OnceLock<Box<dyn IdResolver>>,
}

#[derive(Debug, Default)]
struct PartitionState {
    next_sequence: AtomicU64,
    /// The highest watermark that another node has reported.
    remote: AtomicU64,
    raised: Notify,
}

impl Feed {
    pub(crate) fn new(partition_count: u16) -> Self {
        let partitions = (0..partition_count).map(|_| PartitionState::default()).collect();
        Self { partitions, visible_count: partition_count, ..Self::default() }
    }

    /// Creates a feed for `partition_count` partitions, plus one hidden partition per bucket for internal log records.
    /// The hidden partitions are omitted if the total would not fit in 16 bits.
    pub(crate) fn with_hidden(partition_count: u16, bucket_count: u16) -> Self {
        let all = count_with_hidden(partition_count, bucket_count).unwrap_or(partition_count);
        Self { visible_count: partition_count, ..Self::new(all) }
    }

    pub(crate) fn features(&self) -> Features {
        Features(self.features.load(Ordering::Acquire))
    }

    pub(crate) fn add_features(&self, features: Features) {
        self.features.fetch_or(features.0, Ordering::AcqRel);
        self.noted.notify_waiters();
    }

    /// The caller must hold the lock of the manifest.
    pub(crate) fn set_features(&self, features: Features) {
        self.features.store(features.0, Ordering::Release);
        self.noted.notify_waiters();
    }

    pub(crate) async fn wait_for_features(&self, is_enough: fn(Features) -> bool) {
        loop {
            let noted = self.noted.notified();
            if is_enough(self.features()) {
                return;
            }
            noted.await;
        }
    }

    /// Returns whether new transactions are stored with a random salt.
    pub(crate) fn is_salting(&self) -> bool {
        !self.omits_salts.load(Ordering::Relaxed) || self.features().contains(Feature::Notes)
    }

    pub(crate) fn set_salting(&self, is_on: bool) {
        self.omits_salts.store(!is_on, Ordering::Relaxed);
    }

    /// Returns this node's watermark for `partition`, or 0 if the partition does not exist.
    pub(crate) fn watermark(&self, partition: PartitionId) -> u64 {
        self.partition_state(partition).map_or(0, |cell| cell.next_sequence.load(Ordering::Acquire))
    }

    /// Returns the higher of the local watermark and the highest one reported by another node.
    pub(crate) fn known_watermark(&self, partition: PartitionId) -> u64 {
        let told =
            self.partition_state(partition).map_or(0, |cell| cell.remote.load(Ordering::Acquire));
        told.max(self.watermark(partition))
    }

    /// Records that another node's watermark is `next_sequence`, and wakes the partition's watchers.
    pub(crate) fn set_remote_watermark(&self, partition: PartitionId, next_sequence: u64) {
        let Some(cell) = self.partition_state(partition) else { return };
        if self.known_watermark(partition) < next_sequence {
            cell.remote.fetch_max(next_sequence, Ordering::AcqRel);
            self.wake_watchers(partition);
            self.wake_global_watchers();
        }
    }

    /// Called under the index's write lock, so a reader that sees new events also sees the new watermark.
    pub(crate) fn raise_watermark(&self, partition: PartitionId, next_sequence: u64) {
        if let Some(cell) = self.partition_state(partition) {
            let before = cell.next_sequence.swap(next_sequence, Ordering::AcqRel);
            assert!(
                before <= next_sequence,
                "watermark of {partition:?} fell from {before} to {next_sequence}"
            );
        }
    }

    /// Resets the local watermark after a partition has moved off this node. Watchers still see the old value.
    pub(crate) fn reset_watermark(&self, partition: PartitionId) {
        if let Some(cell) = self.partition_state(partition) {
            cell.remote.fetch_max(self.watermark(partition), Ordering::AcqRel);
            cell.next_sequence.store(0, Ordering::Release);
        }
    }

    /// Clears the watermark that `reset_watermark` or `set_remote_watermark` recorded for watchers. Used when this
    /// node's copy of the partition turns out to belong to a different database history.
    pub(crate) fn clear_remote_watermark(&self, partition: PartitionId) {
        if let Some(cell) = self.partition_state(partition) {
            cell.remote.store(0, Ordering::Release);
        }
    }

    /// Wakes the watchers of `partition`. Called after the index lock is released.
    pub(crate) fn wake_watchers(&self, partition: PartitionId) {
        if let Some(cell) = self.partition_state(partition) {
            cell.raised.notify_waiters();
        }
        if partition.get() >= self.visible_count && self.features().allow_removals() {
            self.noted.notify_waiters();
        }
    }

    /// Wakes the tasks that watch all partitions. Called once per batch.
    pub(crate) fn wake_global_watchers(&self) {
        self.any.notify_waiters();
    }

    /// Iterates over a bucket's partition ids in ascending order, ending with the hidden partition that stores its
    /// internal log records.
    pub(crate) fn partitions_of(
        &self,
        bucket_id: u16,
        bucket_count: u16,
    ) -> impl Iterator<Item = PartitionId> + use<> {
        let count = u16::try_from(self.partitions.len()).unwrap_or(u16::MAX);
        (bucket_id..count).step_by(usize::from(bucket_count).max(1)).map(PartitionId::new)
    }

    fn partition_state(&self, partition: PartitionId) -> Option<&PartitionState> {
        self.partitions.get(usize::from(partition.get()))
    }
}

/// Follows the watermark of one partition.
#[derive(Debug, Clone)]
pub struct Watch {
    feed: Arc<Feed>,
    partition: PartitionId,
}

impl Watch {
    pub(crate) fn new(feed: Arc<Feed>, partition: PartitionId) -> Self {
        Self { feed, partition }
    }

    /// Returns the watched partition.
    pub fn partition_id(&self) -> PartitionId {
        self.partition
    }

    /// Returns the exclusive end of the visible sequences. In a cluster, this is the highest known value on any node.
    pub fn watermark(&self) -> u64 {
        self.feed.known_watermark(self.partition)
    }

    /// Waits until the watermark exceeds `sequence`, and returns it. Cancel-safe.
    pub async fn past(&self, sequence: u64) -> u64 {
        loop {
            let Some(cell) = self.feed.partition_state(self.partition) else {
                return std::future::pending().await;
            };
            let raised = cell.raised.notified();
            tokio::pin!(raised);
            raised.as_mut().enable(); // register before checking, so no wakeup is lost
            let now = self.watermark();
            if now > sequence {
                return now;
            }
            raised.await;
        }
    }
}

/// Watches the watermarks of all partitions. It wakes once per committed batch, whichever partitions the batch changed.
#[derive(Debug, Clone)]
pub struct WatchAll {
    feed: Arc<Feed>,
}

impl WatchAll {
    pub(crate) fn new(feed: Arc<Feed>) -> Self {
        Self { feed }
    }

    /// Returns the watermark of `partition`. See [`Watch::watermark`].
    pub fn watermark(&self, partition: PartitionId) -> u64 {
        self.feed.known_watermark(partition)
    }

    /// Watches one partition, which may be a hidden one.
    pub(crate) fn only(&self, partition: PartitionId) -> Watch {
        Watch::new(Arc::clone(&self.feed), partition)
    }

    /// Waits until `ready` returns `true`. It is called immediately and after each batch of commits. Cancel-safe.
    pub async fn until(&self, mut ready: impl FnMut(&Self) -> bool) {
        loop {
            let raised = self.feed.any.notified();
            tokio::pin!(raised);
            raised.as_mut().enable(); // register before checking, so no wakeup is lost
            if ready(self) {
                return;
            }
            raised.await;
        }
    }
}
