//! Determines which stream an entry of a sealed index belongs to.
//!
//! Entries are found by a 64-bit hash. Each also stores a *check word*: an independent 32-bit hash of the stream and
//! its partition key. If both match, the entry is confirmed: among a billion streams, the chance that any two share
//! both is 6 in 10^12. Otherwise the stream may have a different partition key than expected, or the file may have no
//! check words, so the stream id is read from the entry's first frame. Other frames are read only if the first is
//! corrupt.
//!
//! An append with a wrong partition key that maps to the right partition passes the check word once in 4 billion cases.

use sierradb_protocol::StreamId;
use uuid::Uuid;

use super::file_search::StreamPart;
use super::{DataFile, SegmentSet};
use crate::base::error::ReadError;
use crate::base::hash::{check_word, second_hash, stream_hash};
use crate::base::limits::IDENTITY_PROBES;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamQuery<'a> {
    pub(crate) partition: u16,
    pub(crate) id: &'a StreamId,
    /// The partition key that the stream is expected to have.
    pub(crate) key: Uuid,
    pub(crate) hash: u64,
    pub(crate) second_hash: u64,
    /// The 32-bit confirmation hash that the stream's index entries contain if its partition key is `key`.
    pub(crate) check: u32,
}

impl SegmentSet {
    /// Prepares the lookup of a stream that is expected to have partition key `key`. A wrong guess costs a frame read.
    pub(crate) fn stream_query<'a>(
        &self,
        partition: u16,
        id: &'a StreamId,
        key: Uuid,
    ) -> StreamQuery<'a> {
        let hash = stream_hash(self.hash_seed(), partition, id.as_bytes());
        let second_hash = second_hash(self.hash_seed(), partition, id.as_bytes());
        let check = check_word(second_hash, Some(&key));
        StreamQuery { partition, id, key, hash, second_hash, check }
    }

    /// Returns the stream's partition key if the index entry `part` belongs to `stream`, or `None` on a hash collision.
    /// If all frames that it tries are unreadable, it reports the error of the frame at `version`, if given.
    pub(crate) async fn identify_stream(
        &self,
        part: &StreamPart<'_>,
        stream: &StreamQuery<'_>,
        version: Option<u64>,
    ) -> Result<Option<Uuid>, ReadError> {
        if part.entry.check == stream.check {
            return Ok(Some(stream.key));
        }
        Box::pin(self.identify_by_frame(part, stream, version)).await // keeps the futures of all reads small
    }

    /// Identifies the stream from its first frame. If that is corrupt, tries the frame of `version`, the last frame and
    /// a sample in between, so that corrupt frames do not hide intact ones.
    async fn identify_by_frame(
        &self,
        StreamPart { segment, entry }: &StreamPart<'_>,
        stream: &StreamQuery<'_>,
        version: Option<u64>,
    ) -> Result<Option<Uuid>, ReadError> {
        let first = self.key_in_frame(&segment.file, entry.first_offset, stream).await;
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
            match self.key_in_frame(&segment.file, offset, stream).await {
                Ok(found) => return Ok(found),
                // Prefer to report the error for the requested version.
                Err(error) if wanted == Some(nth) => unread = error,
                Err(_) => {}
            }
        }
        Err(unread)
    }

    /// Returns the partition key of the frame at `offset`, if that frame contains an event of `stream`.
    async fn key_in_frame(
        &self,
        file: &DataFile,
        offset: u64,
        stream: &StreamQuery<'_>,
    ) -> Result<Option<Uuid>, ReadError> {
        let frame = self.single_frame(file, offset).await?;
        let (partition_key, is_it) = frame
            .has_stream(stream.id.as_bytes())
            .map_err(|error| self.frame_error(file, offset, &error))?;
        Ok((is_it && frame.header.partition == stream.partition).then_some(partition_key))
    }
}
