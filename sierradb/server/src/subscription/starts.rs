//! Resolves the streams or partitions of a subscription and their start positions. A position above the largest possible
//! one is clamped to it.

use sierradb::{Source, Sources, Subject};
use sierradb_io::{Io, mutant};
use sierradb_protocol::Refusal;
use sierradb_protocol::command::{EPSub, ESub};
use sierradb_protocol::limits::POSITION_MAX;

use crate::errors;
use crate::store::Store;

/// Sources of an ESUB. What starts at the latest event starts strictly behind the stream's last one now.
pub(crate) async fn streams(io: &Io, database: &Store, command: &ESub) -> Result<Sources, Refusal> {
    let mut sources = Vec::with_capacity(command.sources.len());
    for (source, start) in command.starts() {
        let partition = database.partition_of_key(source.key());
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

/// Sources of an EPSUB. What starts at the latest event starts at the watermark of now.
pub(crate) async fn partitions(database: &Store, command: &EPSub) -> Result<Sources, Refusal> {
    let mut sources = Vec::new();
    for (partition, start) in command.starts(database.partition_count())? {
        let next = match start {
            Some(start) => start,
            None => database.next_sequence(partition).await.map_err(errors::of_read)?,
        };
        sources.push(Source::new(partition, Subject::Partition, next.min(POSITION_MAX)));
    }
    Ok(Sources::new(sources))
}
