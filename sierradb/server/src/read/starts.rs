//! Resolves the streams or partitions of a read or subscription, and their start positions. Positions are clamped to
//! `POSITION_MAX`.

use sierradb::{Source, Sources, Subject};
use sierradb_io::{Io, mutant};
use sierradb_protocol::command::{EPSub, ESub};
use sierradb_protocol::limits::POSITION_MAX;
use sierradb_protocol::{PartitionId, Refusal};
use uuid::Uuid;

use crate::base::errors;
use crate::data::store::Store;

/// Resolves the sources of an `ESUB`. A stream without a start position starts after its current last event.
pub(crate) async fn streams(io: &Io, database: &Store, command: &ESub) -> Result<Sources, Refusal> {
    let mut sources = Vec::with_capacity(command.sources.len());
    for (source, start) in command.starts() {
        let default = || database.key_rule().key_of(source.stream_id.as_bytes());
        let partition = database.partition_of_key(source.partition_key.unwrap_or_else(default));
        let stream_id = source.stream_id.detached();
        let next = match start {
            Some(version) if mutant!(io, resume_plus_one) => version + 1,
            Some(version) if mutant!(io, resume_minus_one) => version.saturating_sub(1),
            Some(version) => version,
            None => {
                let last = database.stream_version(partition, &stream_id).await;
                let last = last.map_err(errors::of_read)?;
                last.map_or(0, |version| version + 1)
            }
        };
        let subject = Subject::Stream(stream_id);
        sources.push(Source::new(partition, subject, next.min(POSITION_MAX)));
    }
    Ok(Sources::new(sources))
}

/// Resolves the sources of an `EPSUB`. A partition without a start position starts at its current watermark.
pub(crate) async fn partitions(database: &Store, command: &EPSub) -> Result<Sources, Refusal> {
    let mut sources = Vec::new();
    for (partition, start) in command.starts(database.partition_count())? {
        sources.push(partition_from(database, partition, start).await?);
    }
    Ok(Sources::new(sources))
}

/// Resolves a read by partition key to its only source: the partition that `key` belongs to.
pub(crate) async fn key(
    database: &Store,
    key: Uuid,
    start: Option<u64>,
) -> Result<Sources, Refusal> {
    let source = partition_from(database, database.partition_of_key(key), start).await?;
    Ok(Sources::new(vec![source]))
}

async fn partition_from(
    database: &Store,
    partition: PartitionId,
    start: Option<u64>,
) -> Result<Source, Refusal> {
    let next = match start {
        Some(start) => start,
        None => database.next_sequence(partition).await.map_err(errors::of_read)?,
    };
    Ok(Source::new(partition, Subject::Partition, next.min(POSITION_MAX)))
}
