//! Finds a bucket, among the buckets that this node leads, that may have a batch for a consumer, and waits if there is
//! none. The result is only a hint: it reserves nothing and does not confirm leadership, so the following read may find
//! no batch.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::Mono;
use sierradb_protocol::PartitionId;

use super::GroupService;
use super::cursor::Cursor;
use super::definitions::Definition;
use super::leader::LedBucket;
use super::message::{GroupError, PeekReply};

/// The wake-up conditions after which a batch may be available.
struct WakeConditions {
    /// Wake when any of these partitions gets an event at or after the paired sequence.
    ends: Vec<(PartitionId, u64)>,
    /// Wake at this time: the earliest lease expiry, end of a backoff, or request timeout.
    deadline: Mono,
}

/// Returns whether a new batch may be built for `cursor`: it has no lease and no read in progress.
pub(super) fn is_lane_free(cursor: &Cursor) -> bool {
    cursor.lease.is_none() && !cursor.is_busy
}

/// Returns whether the lane has a parked stream to retry, or unexamined events before the watermark `end` that may be due.
pub(super) fn has_work(
    service: &GroupService,
    group: &Definition,
    cursor: &Cursor,
    now: Mono,
    end: u64,
) -> bool {
    (cursor.position.next < end && !is_main_delayed(service, group, cursor, now))
        || cursor.retryable_stream(now).is_some()
}

/// Returns whether a backoff or `DELAY` holds back the main track.
pub(super) fn is_main_delayed(
    service: &GroupService,
    group: &Definition,
    cursor: &Cursor,
    now: Mono,
) -> bool {
    !cursor.backoff.has_elapsed(now) || delay_left(service, group, cursor).is_some()
}

/// Returns the latest append time of the events that are due, if the group has a `DELAY`.
pub(super) fn delay_cutoff_ns(service: &GroupService, group: &Definition) -> Option<u64> {
    let delay_ns = group.settings().delay_ms * 1_000_000;
    (delay_ns > 0).then(|| service.io.clock().wall_ns().saturating_sub(delay_ns))
}

/// Returns how much longer `DELAY` holds back the next event of the lane.
pub(super) fn delay_left(
    service: &GroupService,
    group: &Definition,
    cursor: &Cursor,
) -> Option<Duration> {
    let left_ns = cursor.delayed_ns?.saturating_sub(delay_cutoff_ns(service, group)?);
    (left_ns > 0).then(|| Duration::from_nanos(left_ns))
}

/// Finds a bucket led by this node that may have a batch for `consumer`, waiting up to `wait` if there is none.
pub(super) async fn peek_buckets(
    service: &GroupService,
    group: &Definition,
    consumer: &str,
    wait: Duration,
) -> PeekReply {
    let (clock, feed) = (service.io.clock(), service.database.local().watch_all());
    let deadline = clock.now() + wait;
    loop {
        let changed = group.changed.notified();
        let (mut peeked, mut awaited) =
            (PeekReply::default(), WakeConditions { ends: Vec::new(), deadline });
        let mut leads = service.led_buckets();
        let turn = service.turn.fetch_add(1, Ordering::Relaxed);
        let first = hashed_index(turn, leads.len());
        leads.rotate_left(first);
        for lead in leads {
            let looked = match lead.load_group(service, group).await {
                Ok(()) => peek_bucket(service, &lead, group, consumer, &mut peeked, &mut awaited),
                Err(fault) => Err(fault),
            };
            match looked {
                Ok(()) => peeked.buckets += 1,
                Err(GroupError::NotLeader) => {}
                Err(fault) => peeked.fault = Some(fault),
            }
        }
        if peeked.own.or(peeked.free).is_some() || peeked.fault.is_some() || clock.now() >= deadline
        {
            return peeked;
        }
        let WakeConditions { ends, deadline } = awaited;
        tokio::select! {
            biased; // the order does not matter: every branch repeats the search
            () = feed.until(|feed| ends.iter().any(|(it, next)| feed.watermark(*it) > *next)) => {}
            () = changed => {}
            () = clock.sleep_until(deadline) => {}
        }
    }
}

/// Picks an index below `count` by hashing the counter `turn`. A plain `turn % count` could always give the same index
/// if calls follow a periodic pattern.
pub(super) fn hashed_index(turn: usize, count: usize) -> usize {
    let hash = xxhash_rust::xxh3::xxh3_64(&(turn as u64).to_le_bytes());
    usize::try_from(hash % count.max(1) as u64).unwrap_or(0)
}

fn peek_bucket(
    service: &GroupService,
    lead: &LedBucket,
    group: &Definition,
    consumer: &str,
    peeked: &mut PeekReply,
    awaited: &mut WakeConditions,
) -> Result<(), GroupError> {
    let feed = service.database.local().watch_all();
    lead.with_group(service, group, |state, now| {
        if group.settings().is_paused {
            return;
        }
        if let Some(until) = state.blocked_until() {
            awaited.deadline = awaited.deadline.min(until);
            return;
        }
        for (partition, cursor) in lead.partitions(service, group).zip(&state.cursors) {
            if let Some(lease) = &cursor.lease {
                awaited.deadline = awaited.deadline.min(lease.deadline());
                peeked.own = peeked.own.or((lease.consumer == consumer).then_some(lead.bucket_id));
            } else if cursor.is_busy {
                // The end of the read wakes this request.
            } else if has_work(service, group, cursor, now, feed.watermark(partition)) {
                peeked.free.get_or_insert(lead.bucket_id);
            } else {
                let due = delay_left(service, group, cursor).map(|left| now + left);
                let ends = cursor.backoffs().filter_map(|it| it.until).filter(|it| *it > now);
                awaited.deadline = ends.chain(due).fold(awaited.deadline, Mono::min);
                if due.is_none() && cursor.backoff.has_elapsed(now) {
                    awaited.ends.push((partition, cursor.position.next));
                }
            }
        }
    })
}
