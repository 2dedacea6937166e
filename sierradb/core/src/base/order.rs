//! The clock that gives all transactions of a database one order.
//!
//! The order is that of append times. Each node has one hybrid logical clock for all of its buckets: the next time is the
//! wall clock, or the last time plus one nanosecond if that is later. A startup, every commit, and messages from other
//! nodes raise the clock. So an append gets a later time than everything that its node has acknowledged or shown.
//!
//! An ordered read *closes* a time in every bucket, after which no transaction can appear at or before that time. In a
//! cluster this must also bind later leaders, which know only the log. Two rules ensure that:
//!
//! - A leader closes a time only if it is at most [`ORDER_LEASE_NS`] after a committed entry. Otherwise it first commits
//!   a tick, which is an empty [note](super::note).
//! - A new leader raises its clock to [`ORDER_LEASE_NS`] after the newest entry of its log.
//!
//! The messages that carry the sender's clock are greetings, forwarded appends and replies.
//!
//! [`ORDER_LEASE_NS`]: super::limits::ORDER_LEASE_NS

use std::sync::atomic::{AtomicU64, Ordering};

use super::limits::MAX_TIMESTAMP_NS;

#[derive(Debug, Default)]
pub(crate) struct OrderClock(AtomicU64);

impl OrderClock {
    pub(crate) fn last(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Makes all later append times greater than `time_ns`.
    pub(crate) fn raise(&self, time_ns: u64) {
        self.0.fetch_max(time_ns.min(MAX_TIMESTAMP_NS), Ordering::SeqCst);
    }

    pub(crate) fn next(&self, wall_ns: u64) -> u64 {
        let after = |last: u64| (last + 1).max(wall_ns).min(MAX_TIMESTAMP_NS);
        after(self.0.update(Ordering::SeqCst, Ordering::SeqCst, after))
    }
}

/// The result of *closing* an append time in a bucket, which guarantees that no more events can commit at or before
/// that time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosedBucket {
    /// An upper bound on the append times of the bucket's committed events.
    pub newest_ns: u64,
    /// For each partition of the bucket, in id order: an exclusive upper bound on the sequences of events appended up
    /// to the closed time. It is `u64::MAX` if the end of the log is unknown because of corruption.
    pub ends: Vec<u64>,
}

/// The boundary up to which the append-time order of a database's events is final.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Horizon {
    /// No bucket can commit further events with an append time at or before this time.
    pub time_ns: u64,
    /// For every partition, in id order: an exclusive upper bound on the sequences of events appended up to `time_ns`.
    /// See [`ClosedBucket::ends`].
    pub ends: Vec<u64>,
}

impl Horizon {
    /// Builds the horizon at `time_ns` by merging the end sequences of all `buckets` into partition id order.
    pub fn new(time_ns: u64, buckets: &[ClosedBucket]) -> Self {
        let slots = 0..buckets.first().map_or(0, |bucket| bucket.ends.len());
        let ends = slots.flat_map(|slot| buckets.iter().filter_map(move |it| it.ends.get(slot)));
        Self { time_ns, ends: ends.copied().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_times_follow_the_wall_clock_and_never_repeat() {
        let clock = OrderClock::default();
        assert_eq!([50, 50, 20, 70].map(|wall_ns| clock.next(wall_ns)), [50, 51, 52, 70]);
        clock.raise(100);
        clock.raise(90);
        assert_eq!(clock.next(80), 101);
        clock.raise(u64::MAX);
        assert_eq!(clock.next(0), MAX_TIMESTAMP_NS);
    }

    #[test]
    fn horizon_orders_the_end_sequences_of_all_buckets_by_partition_id() {
        let bucket = |ends: [u64; 3]| ClosedBucket { newest_ns: 0, ends: ends.to_vec() };
        let horizon = Horizon::new(7, &[bucket([0, 2, 4]), bucket([1, 3, 5])]);
        assert_eq!(horizon.ends, [0, 1, 2, 3, 4, 5]);
    }
}
