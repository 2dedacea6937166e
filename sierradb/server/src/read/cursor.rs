//! Converts the start of `EALL` and `ESTREAMS` to a sequence in each partition, and rejects a cursor or position that is
//! not valid for this database.

use futures_util::TryStreamExt;
use sierradb::ReadError;
use sierradb::internal::{Source, Sources, Subject};
use sierradb_io::mutant;
use sierradb_protocol::command::AllStart;
use sierradb_protocol::{Cursor, CursorFault, PartitionId, Position, Refusal};

use super::concurrent::{read_each, run_lookups};
use super::past_end::{self, StartPastEnd};
use super::plan::ReadContext;
use crate::base::errors;
use crate::data::positions::{check_position, find_final_boundary};

/// Returns one read source per partition, each starting at the sequence that `cursor` stores for that partition.
pub(super) async fn sources_at_cursor(
    reader: &ReadContext,
    cursor: &Cursor,
) -> Result<Sources, Refusal> {
    let count = reader.database.partition_count();
    let next = match cursor.positions(reader.database.database_id(), count) {
        Err(CursorFault::Database) => Ok(pre_restore_positions(reader, cursor).await?),
        found => found,
    };
    let next = next.map_err(|fault| match fault {
        CursorFault::Partitions(cursor) => Refusal::OtherDatabase { cursor, count },
        CursorFault::Database => Refusal::ForeignCursor,
        CursorFault::Changed => Refusal::ChangedCursor,
    })?;
    let next = next.iter().copied().chain(std::iter::repeat(0));
    let all = (0..count).zip(next);
    let all = all.map(|(id, next)| Source::new(PartitionId::new(id), Subject::Partition, next));
    Ok(Sources::new(all.collect()).beginning_with(cursor.turn.into()))
}

pub(super) async fn sources_at_ends(reader: &ReadContext) -> Result<Sources, Refusal> {
    let store = &reader.database;
    let lookups = (0..store.partition_count()).map(PartitionId::new).map(|partition| async move {
        Ok(Source::new(partition, Subject::Partition, store.verified_end(partition).await?))
    });
    run_lookups(store, lookups).await.map(Sources::new).map_err(errors::read_refusal)
}

/// Returns one read source per partition, such that together they divide the order of all events at `start`.
pub(super) async fn ordered_sources(
    reader: &ReadContext,
    start: AllStart,
    is_reversed: bool,
) -> Result<Sources, Refusal> {
    let store = &reader.database;
    let horizon = &store.horizon().await?;
    let is_early = |it: Position| match start {
        AllStart::Latest => it.time_ns <= horizon.time_ns,
        AllStart::Position(position) if is_reversed => it < position,
        AllStart::Position(position) => it <= position,
    };
    let partitions = (0..store.partition_count()).map(PartitionId::new).map(|it| (it, ()));
    let sources = read_each(store, partitions.collect(), |(partition, ())| async move {
        let next = find_final_boundary(store, horizon, partition, is_early).await?;
        Ok::<_, ReadError>(Source::new(partition, Subject::Partition, next))
    });
    // Corruption can hide the newest events, so its error takes precedence over the refusal.
    let mut sources: Vec<Source> = sources.try_collect().await.map_err(errors::read_refusal)?;
    sources.sort_unstable_by_key(|it| it.partition);
    let sources = Sources::new(sources);
    let AllStart::Position(position) = start else { return Ok(sources) };
    check_position(store, horizon, position).await.map(|()| sources)
}

/// Returns the positions of a cursor that was issued before this database was restored, and so has the previous
/// database id. Fails if the cursor covers events that the restore discarded.
async fn pre_restore_positions<'a>(
    reader: &ReadContext,
    cursor: &'a Cursor,
) -> Result<&'a [u64], Refusal> {
    let fork = match (&reader.fork, reader.database.node()) {
        (None, Some(node)) => node.fork_point().await,
        (fork, _) => fork.clone(),
    };
    let fork = fork.ok_or(Refusal::ForeignCursor)?;
    let next = cursor.positions(fork.parent, reader.database.partition_count());
    let next = next.map_err(|_| Refusal::ForeignCursor)?;
    let common: Vec<u64> =
        next.iter().zip(&fork.next_sequences).map(|(next, end)| *next.min(end)).collect();
    if common == next || mutant!(reader.io, late_cursor_accepted) {
        return Ok(next);
    }
    let back = Cursor::sealed(0, common, reader.database.database_id());
    Err(Refusal::CursorUndone { back: back.to_string() })
}

/// Refuses a cursor that points beyond the end of a partition. Such a cursor predates a restore, or belongs to another
/// database and has the older format without a database id.
pub(super) async fn refuse_past_end(
    reader: &ReadContext,
    sources: &Sources,
) -> Result<(), Refusal> {
    match past_end::find(&reader.database, sources.iter()).await.into_iter().next() {
        Some(StartPastEnd { name, end, next }) => {
            let partition = String::from_utf8_lossy(&name).into_owned();
            Err(Refusal::CursorAhead { partition, next, end })
        }
        None => Ok(()),
    }
}
