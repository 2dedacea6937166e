//! Converts between sequences and positions. Positions are not stored, but follow from the append times in the log.

use std::ops::Range;

use sierradb::internal::{Horizon, TimedEvent};
use sierradb::{ReadError, ReadRange};
use sierradb_protocol::{PartitionId, Position, Refusal};

use super::store::Store;
use crate::base::errors;
use crate::base::limits::SPAN_GROWTH;

/// The position that an ordered dump reports before any event exists.
pub(crate) const BEFORE_ALL: Position =
    Position { time_ns: 0, partition: PartitionId::new(0), sequence: 0 };

/// Returns the position of an event that was read with its append time.
pub(crate) fn position_of((time_ns, event): &TimedEvent) -> Position {
    let (partition, sequence) = (event.partition_id, event.partition_sequence);
    Position { time_ns: *time_ns, partition, sequence }
}

/// Returns the position of a committed event. It is `None` only if the event is trimmed and this node cannot read it
/// from a replica of its own.
pub(crate) async fn position_at(
    store: &Store,
    partition: PartitionId,
    sequence: u64,
) -> Result<Option<Position>, ReadError> {
    match first_position_in(store, partition, sequence..sequence + 1).await? {
        // The first attempt has made a lagging replica catch up.
        None => first_position_in(store, partition, sequence..sequence + 1).await,
        found => Ok(found),
    }
}

/// Like `find_boundary`, for the events up to `horizon`. No event can appear before that any more, so the result is final.
pub(crate) async fn find_final_boundary(
    store: &Store,
    horizon: &Horizon,
    partition: PartitionId,
    is_early: impl Fn(Position) -> bool,
) -> Result<u64, ReadError> {
    let end = match partition_end(horizon, partition) {
        u64::MAX => store.verified_end(partition).await?,
        end => end,
    };
    find_boundary(store, partition, end, is_early).await
}

/// Refuses a position that belongs to no event up to `horizon`.
pub(crate) async fn check_position(
    store: &Store,
    horizon: &Horizon,
    position: Position,
) -> Result<(), Refusal> {
    let Position { time_ns, partition, sequence } = position;
    if time_ns > horizon.time_ns || sequence >= partition_end(horizon, partition) {
        return Err(Refusal::PositionAhead { position });
    }
    // After a restore or an import, another event can have the same sequence.
    match position_at(store, partition, sequence).await.map_err(errors::read_refusal)? {
        Some(stored) if stored != position => Err(Refusal::PositionAhead { position }),
        Some(_) | None => Ok(()),
    }
}

fn partition_end(horizon: &Horizon, partition: PartitionId) -> u64 {
    horizon.ends.get(usize::from(partition.get())).copied().unwrap_or(0)
}

/// Returns the sequence that separates the events whose position `is_early` from the later ones. All events before `end`
/// must be committed. Trimmed events of unknown time next to that boundary count as later.
async fn find_boundary(
    store: &Store,
    partition: PartitionId,
    end: u64,
    is_early: impl Fn(Position) -> bool,
) -> Result<u64, ReadError> {
    let (mut low, mut high, mut step) = (0, end, 1_u64);
    while low < high {
        // Most positions are recent, so the probes move away from the end until bisection is faster.
        let probe = high - step.min((high - low).div_ceil(2));
        match first_position_in(store, partition, probe..high).await? {
            Some(found) if is_early(found) => low = found.sequence + 1,
            Some(_) | None => high = probe,
        }
        step = step.saturating_mul(SPAN_GROWTH);
    }
    Ok(low)
}

/// Returns the first known position in a range of committed events, which must not be empty. Only the local replica
/// tells the append times of trimmed events.
async fn first_position_in(
    store: &Store,
    partition: PartitionId,
    sequences: Range<u64>,
) -> Result<Option<Position>, ReadError> {
    let range = ReadRange { end: sequences.end - 1, ..ReadRange::from(sequences.start, 1) };
    if store.may_have_trims()
        && let Ok(events) = store.local().with_trimmed().read_timed(partition, range).await
        && let Some(first) = events.first()
    {
        match store.node() {
            Some(node) if !node.may_serve_locally(partition).await => {}
            Some(_) | None => return Ok(Some(position_of(first))),
        }
    }
    let first = store.read_timed(partition, range).await?.first().map(position_of);
    if first.is_none() && store.next_sequence(partition).await? < sequences.end {
        return Err(store.log_replaced_error(partition));
    }
    Ok(first)
}
