//! The entries of an index file.

use std::ops::{Range, RangeInclusive};

use super::footer::Format;
use super::page::take;
use crate::base::hash::NO_CHECK_WORD;

/// The byte range, within a stream entry, of the check word (a 32-bit hash that confirms the stream's identity).
pub(crate) const CHECK_WORD_AT: Range<usize> = 28..32;

/// The index entry for a stream's events in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamEntry {
    pub(crate) first_version: u64,
    /// The number of the stream's events in this segment.
    pub(crate) count: u32,
    /// The position of the stream's offset list in the stream postings section.
    pub(crate) postings: u32,
    /// The byte offset of the frame with the stream's first event. The stream id can be read from that frame.
    pub(crate) first_offset: u64,
    /// A second, 32-bit hash of the stream and its partition key, which confirms a match of the stream hash.
    /// `NO_CHECK_WORD` if unknown.
    pub(crate) check: u32,
}

impl StreamEntry {
    pub(crate) fn versions(&self) -> Range<u64> {
        self.first_version..self.first_version.saturating_add(u64::from(self.count))
    }
}

impl PartitionEntry {
    pub(crate) fn sequences(&self) -> Range<u64> {
        self.first_sequence..self.first_sequence.saturating_add(u64::from(self.count))
    }
}

/// The index entry for a partition's events in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartitionEntry {
    pub(crate) partition: u16,
    /// The number of the partition's events in this segment.
    pub(crate) count: u32,
    pub(crate) first_sequence: u64,
    /// The position of the partition's offset list in the partition postings section.
    pub(crate) postings: u32,
    /// The byte offset of the frame with the partition's first event.
    pub(crate) first_offset: u64,
}

/// An entry of the log section, which locates a frame by its log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) index: u64,
    /// The frame's Raft term. All frames up to the next entry of the log section have the same term.
    pub(crate) term: u64,
    pub(crate) offset: u64,
}

/// Decodes a stream entry into its hash and its other fields.
pub(crate) fn decode_stream(mut rest: &[u8], format: Format) -> (u64, StreamEntry) {
    let hash = take(&mut rest).map_or(0, u64::from_le_bytes);
    let entry = StreamEntry {
        first_version: take(&mut rest).map_or(0, u64::from_le_bytes),
        count: take(&mut rest).map_or(0, u32::from_le_bytes),
        postings: take(&mut rest).map_or(0, u32::from_le_bytes),
        first_offset: u64::from(take(&mut rest).map_or(0, u32::from_le_bytes)) * 8,
        check: match format {
            Format::V1 => NO_CHECK_WORD,
            Format::V2 => take(&mut rest).map_or(NO_CHECK_WORD, u32::from_le_bytes),
        },
    };
    (hash, entry)
}

/// Returns the range of packed event entry values that match `hash`. It is a range because the low `offset_bits` of an
/// entry store a frame offset instead of hash bits.
pub(crate) fn event_key_range(hash: u64, offset_bits: u8) -> RangeInclusive<u64> {
    let offset = (1 << offset_bits) - 1;
    hash & !offset..=hash | offset
}

/// Decodes the segment number from an entry of a run (merged index file). The number is relative to the run's first
/// segment.
pub(crate) fn segment_in_run(entry: &[u8]) -> u16 {
    entry.last_chunk().map_or(0, |bytes| u16::from_le_bytes(*bytes))
}

pub(crate) fn decode_partition(bytes: &[u8; 24]) -> PartitionEntry {
    let mut rest = bytes.as_slice();
    let partition = take(&mut rest).map_or(0, u16::from_le_bytes);
    let _zero: Option<[u8; 2]> = take(&mut rest);
    PartitionEntry {
        partition,
        count: take(&mut rest).map_or(0, u32::from_le_bytes),
        first_sequence: take(&mut rest).map_or(0, u64::from_le_bytes),
        postings: take(&mut rest).map_or(0, u32::from_le_bytes),
        first_offset: u64::from(take(&mut rest).map_or(0, u32::from_le_bytes)) * 8,
    }
}

pub(crate) fn decode_log_position(bytes: &[u8; 24]) -> LogPosition {
    let mut rest = bytes.as_slice();
    LogPosition {
        index: take(&mut rest).map_or(0, u64::from_le_bytes),
        term: take(&mut rest).map_or(0, u64::from_le_bytes),
        offset: take(&mut rest).map_or(0, u64::from_le_bytes),
    }
}
