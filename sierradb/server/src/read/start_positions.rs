//! Resolves the streams or partitions of a read or subscription, and their start positions. Positions are clamped to
//! `POSITION_MAX`.

use sierradb::ReadError;
use sierradb::internal::{Source, Sources, Subject};
use sierradb_io::{Io, mutant};
use sierradb_protocol::command::{FollowFrom, StreamSource};
use sierradb_protocol::limits::POSITION_MAX;
use sierradb_protocol::{PartitionSelector, PartitionSet, Refusal, StreamId};
use uuid::Uuid;

use super::concurrent::run_lookups;
use crate::base::errors;
use crate::data::store::Store;

/// Resolves a list of streams. A stream without a start position starts after its current last event.
pub(crate) async fn resolve_streams(
    io: &Io,
    database: &Store,
    sources: &[StreamSource],
    from: &FollowFrom<StreamId>,
) -> Result<Sources, Refusal> {
    let mut starts = Vec::with_capacity(sources.len());
    for (source, start) in from.stream_starts(sources) {
        let start = match start {
            Some(version) if mutant!(io, resume_plus_one) => Some(version + 1),

            start => start,
        };
        let id = source.stream_id.detached();
        let source = match source.partition_key {
            Some(key) => Source::new(database.partition_of_key(key), Subject::Stream(id), 0),
            None => Source::without_key(database.local(), id, 0),
        };
        starts.push((source, start));
    }
    resolve(database, starts).await
}

/// Resolves a set of partitions. A partition without a start position starts at its current watermark.
pub(crate) async fn resolve_partitions(
    database: &Store,
    partitions: &PartitionSet,
    from: &FollowFrom<PartitionSelector>,
) -> Result<Sources, Refusal> {
    let mut starts = Vec::new();
    for (partition, start) in from.partition_starts(partitions, database.partition_count())? {
        starts.push((Source::new(partition, Subject::Partition, 0), start));
    }
    resolve(database, starts).await
}

pub(crate) async fn resolve_key(
    database: &Store,
    key: Uuid,
    start: Option<u64>,
) -> Result<Sources, Refusal> {
    resolve(
        database,
        vec![(Source::new(database.partition_of_key(key), Subject::Partition, 0), start)],
    )
    .await
}

async fn resolve(database: &Store, starts: Vec<(Source, Option<u64>)>) -> Result<Sources, Refusal> {
    let lookups = starts.into_iter().map(|(mut source, start)| async move {
        let next = match start {
            Some(start) => start,
            None => Box::pin(find_end(database, &mut source)).await?,
        };
        Ok::<_, ReadError>(source.starting_at(next.min(POSITION_MAX)))
    });
    run_lookups(database, lookups).await.map(Sources::new).map_err(errors::read_refusal)
}

/// Returns the position that the next event of `source` will get.
pub(super) async fn find_end(database: &Store, source: &mut Source) -> Result<u64, ReadError> {
    if source.is_unplaced() {
        source.place(&database.ids(database.now()), &database.local().watch_all()).await?;
    }
    database.next_position(source.partition, &source.subject).await
}
