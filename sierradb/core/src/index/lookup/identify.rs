//! Determines which stream an entry of a sealed index belongs to.
//!
//! Entries are found by hash. One whose check word is that of the wanted stream and key is proven: among a billion
//! streams the chance that any two share both is 6 in 10^12. Else it may be the stream with another key, or from a file
//! without check words, and a frame must show the stream's id. Every frame of the entry shows it; the first one is asked
//! first, others only if that is damaged.

use sierradb_protocol::StreamId;
use uuid::Uuid;

use super::search::Part;
use super::{DataFile, SegmentSet};
use crate::base::error::ReadError;
use crate::base::hash::{check_word, second_hash, stream_hash};
use crate::base::limits::IDENTITY_PROBES;
use crate::index::file::entries::StreamEntry;

/// A stream that is looked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) partition: u16,
    pub(crate) id: &'a StreamId,
    /// The partition key that it is likely to have.
    pub(crate) key: Uuid,
    pub(crate) hash: u64,
    pub(crate) second_hash: u64,
    /// Its check word if it has that key.
    pub(crate) check: u32,
}

impl SegmentSet {
    /// A stream that is likely to have partition key `key`. A wrong guess costs a read.
    pub(crate) fn wanted<'a>(&self, partition: u16, id: &'a StreamId, key: Uuid) -> Wanted<'a> {
        let hash = stream_hash(self.hash_seed(), partition, id.as_bytes());
        let second_hash = second_hash(self.hash_seed(), partition, id.as_bytes());
        Wanted { partition, id, key, hash, second_hash, check: check_word(second_hash, Some(&key)) }
    }

    /// Whether an entry with the hash of `wanted` is of that stream and key by its check word.
    pub(crate) fn is_proven(&self, entry: &StreamEntry, wanted: &Wanted<'_>) -> bool {
        entry.check == wanted.check || self.bugs.ignores_check_word.is_on()
    }

    /// The key of the stream if `part` is of it. Who needs `version` of it is told why that one cannot be read.
    pub(crate) async fn identify(
        &self,
        part: &Part<'_>,
        stream: &Wanted<'_>,
        version: Option<u64>,
    ) -> Result<Option<Uuid>, ReadError> {
        if self.is_proven(&part.entry, stream) {
            return Ok(Some(stream.key));
        }
        Box::pin(self.identify_by_frame(part, stream, version)).await // keeps the futures of all reads small
    }

    /// The first frame tells, in good health; else the one of the wanted version, the last one, or some in between: what
    /// is healthy is not hidden by what is not.
    async fn identify_by_frame(
        &self,
        Part { segment, entry }: &Part<'_>,
        stream: &Wanted<'_>,
        version: Option<u64>,
    ) -> Result<Option<Uuid>, ReadError> {
        let first = self.key_in(&segment.file, entry.first_offset, stream).await;
        let Err(mut unread) = first else { return first };
        let wanted = version.and_then(|version| u32::try_from(version - entry.first_version).ok());
        let last = entry.count.saturating_sub(1);
        let spread = (1..IDENTITY_PROBES)
            .map(|nth| u64::from(last) * u64::from(nth) / u64::from(IDENTITY_PROBES));
        let spread = spread.filter_map(|nth| u32::try_from(nth).ok());
        let mut tried = entry.first_offset;
        for nth in wanted.into_iter().chain([last]).chain(spread) {
            let offsets = segment.index.stream_offsets(entry, nth, 1).await;
            let offsets = offsets.map_err(|error| self.index_error(&segment.file, &error))?;
            let Some(offset) = offsets.first().copied().filter(|offset| *offset != tried) else {
                continue;
            };
            tried = offset;
            match self.key_in(&segment.file, offset, stream).await {
                Ok(found) => return Ok(found),
                // The position that was asked for is the one to be told.
                Err(error) if wanted == Some(nth) => unread = error,
                Err(_) => {}
            }
        }
        Err(unread)
    }

    /// The key of the frame at `offset` if it has an event of the stream.
    async fn key_in(
        &self,
        file: &DataFile,
        offset: u64,
        stream: &Wanted<'_>,
    ) -> Result<Option<Uuid>, ReadError> {
        let frame = self.single_frame(file, offset).await?;
        let (partition_key, is_it) = frame
            .has_stream(stream.id.as_bytes())
            .map_err(|error| self.frame_error(file, offset, &error))?;
        Ok((is_it && frame.header.partition == stream.partition).then_some(partition_key))
    }
}
