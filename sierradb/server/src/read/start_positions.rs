//! Resolves the streams or partitions of a read or subscription, and their start positions. Positions are clamped to
//! `POSITION_MAX`.

use sierradb::ReadError;
use sierradb::internal::{Source, Sources, Subject};
use sierradb_io::{Io, mutant};
use sierradb_protocol::command::{FollowFrom, StreamSource};
use sierradb_protocol::limits::POSITION_MAX;
use sierradb_protocol::{PartitionId, PartitionSelector, PartitionSet, Refusal, StreamId};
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
        let default = || database.key_rule().key_of(source.stream_id.as_bytes());
        let partition = database.partition_of_key(source.partition_key.unwrap_or_else(default));
        let start = match start {
            Some(version) if mutant!(io, resume_plus_one) => Some(version + 1),

            start => start,
        };
        starts.push((partition, Subject::Stream(source.stream_id.detached()), start));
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
        starts.push((partition, Subject::Partition, start));
    }
    resolve(database, starts).await
}

pub(crate) async fn resolve_key(
    database: &Store,
    key: Uuid,
    start: Option<u64>,
) -> Result<Sources, Refusal> {
    resolve(database, vec![(database.partition_of_key(key), Subject::Partition, start)]).await
}

async fn resolve(
    database: &Store,
    starts: Vec<(PartitionId, Subject, Option<u64>)>,
) -> Result<Sources, Refusal> {
    let lookups = starts.into_iter().map(|(partition, subject, start)| async move {
        let next = match start {
            Some(start) => start,
            None => Box::pin(database.next_position(partition, &subject)).await?,
        };
        Ok::<_, ReadError>(Source::new(partition, subject, next.min(POSITION_MAX)))
    });
    run_lookups(database, lookups).await.map(Sources::new).map_err(errors::read_refusal)
}
