//! Converts the cursor of `EALL` and `ESTREAMS` to partition positions, and rejects a cursor that is not valid for this
//! database.

use sierradb::{Source, Sources, Subject};
use sierradb_io::mutant;
use sierradb_protocol::{Cursor, CursorFault, PartitionId, Refusal};

use super::ahead::{self, Ahead};
use super::plan::Reader;

/// Returns one read source per partition, each starting at the sequence that `cursor` stores for that partition.
pub(super) async fn sources_at(reader: &Reader, cursor: &Cursor) -> Result<Sources, Refusal> {
    let count = reader.database.partition_count();
    let next = match cursor.positions(reader.database.identity(), count) {
        Err(CursorFault::Database) => Ok(inherited(reader, cursor).await?),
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

/// Returns the positions of a cursor that was issued before this database was restored, and so has the previous
/// database id. Fails if the cursor covers events that the restore discarded.
async fn inherited<'a>(reader: &Reader, cursor: &'a Cursor) -> Result<&'a [u64], Refusal> {
    let fork = match (&reader.fork, reader.database.node()) {
        (None, Some(node)) => node.fork().await,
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
    let back = Cursor::sealed(0, common, reader.database.identity());
    Err(Refusal::CursorUndone { back: back.to_string() })
}

/// Refuses a cursor that points beyond the end of a partition. Such a cursor predates a restore, or belongs to another
/// database and has the older format without a database id.
pub(super) async fn refuse_ahead(reader: &Reader, sources: &Sources) -> Result<(), Refusal> {
    match ahead::find(&reader.database, sources.iter()).await.into_iter().next() {
        Some(Ahead { name, end, next }) => {
            let partition = String::from_utf8_lossy(&name).into_owned();
            Err(Refusal::CursorAhead { partition, next, end })
        }
        None => Ok(()),
    }
}
