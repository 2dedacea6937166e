//! Tells a consumer in which of this node's buckets it can get a batch, and waits for one. Nothing here changes a group or
//! asks a majority, so an offer may turn out to be empty.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::Mono;
use sierradb_protocol::PartitionId;

use super::Groups;
use super::cursor::Cursor;
use super::definitions::Definition;
use super::lead::Lead;
use super::message::{Fault, Peeked};

/// The wake-up conditions after which a batch may be available.
struct Awaited {
    /// An event in one of these partitions, at or after the sequence.
    ends: Vec<(PartitionId, u64)>,
    /// The end of a lease or of the wait.
    deadline: Mono,
}

/// Whether a batch may be built now.
pub(super) fn is_free(cursor: &Cursor, now: Mono) -> bool {
    cursor.lease.is_none() && !cursor.is_busy && cursor.not_before.is_none_or(|it| it <= now)
}

/// Whether a partition that ends at `end` has events left to examine.
pub(super) fn has_work(cursor: &Cursor, end: u64) -> bool {
    cursor.position.next < end || cursor.retrying().is_some()
}

/// Looks for a batch for up to `wait`.
pub(super) async fn peek(
    service: &Groups,
    group: &Definition,
    consumer: &str,
    wait: Duration,
) -> Peeked {
    let (clock, feed) = (service.io.clock(), service.database.local().watch_all());
    let deadline = clock.now() + wait;
    loop {
        let changed = group.changed.notified();
        let (mut peeked, mut awaited) = (Peeked::default(), Awaited { ends: Vec::new(), deadline });
        let mut leads = service.leads();
        let turn = service.turn.fetch_add(1, Ordering::Relaxed);
        let first = spread(turn, leads.len());
        leads.rotate_left(first);
        for lead in leads {
            let looked = match lead.load(service).await {
                Ok(()) => look(service, &lead, group, consumer, &mut peeked, &mut awaited),
                Err(fault) => Err(fault),
            };
            match looked {
                Ok(()) => peeked.buckets += 1,
                Err(Fault::NotLeader) => {}
                Err(fault) => peeked.fault = Some(fault),
            }
        }
        if peeked.own.or(peeked.free).is_some() || peeked.fault.is_some() || clock.now() >= deadline
        {
            return peeked;
        }
        let Awaited { ends, deadline } = awaited;
        tokio::select! {
            biased; // the order does not matter: every branch repeats the search
            () = feed.until(|feed| ends.iter().any(|(it, next)| feed.watermark(*it) > *next)) => {}
            () = changed => {}
            () = clock.sleep_until(deadline) => {}
        }
    }
}

/// Picks one of `count` choices by hashing `turn`. A plain modulo could always pick the same one if calls follow a
/// periodic pattern.
pub(super) fn spread(turn: usize, count: usize) -> usize {
    let hash = xxhash_rust::xxh3::xxh3_64(&(turn as u64).to_le_bytes());
    usize::try_from(hash % count.max(1) as u64).unwrap_or(0)
}

fn look(
    service: &Groups,
    lead: &Lead,
    group: &Definition,
    consumer: &str,
    peeked: &mut Peeked,
    awaited: &mut Awaited,
) -> Result<(), Fault> {
    let feed = service.database.local().watch_all();
    lead.with_group(service, group, |state, now| {
        if state.is_inherited {
            awaited.deadline = awaited.deadline.min(lead.since + group.lease());
            return;
        }
        for (partition, cursor) in
            service.database.partitions_of(lead.bucket_id).zip(&state.cursors)
        {
            if let Some(lease) = &cursor.lease {
                awaited.deadline = awaited.deadline.min(lease.deadline(group.lease()));
                peeked.own = peeked.own.or((lease.consumer == consumer).then_some(lead.bucket_id));
            } else if !is_free(cursor, now) {
                let again = cursor.not_before.filter(|it| *it > now);
                awaited.deadline = awaited.deadline.min(again.unwrap_or(awaited.deadline));
            } else if has_work(cursor, feed.watermark(partition)) {
                peeked.free.get_or_insert(lead.bucket_id);
            } else {
                awaited.ends.push((partition, cursor.position.next));
            }
        }
    })
}
