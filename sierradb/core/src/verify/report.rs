//! The options and the report of an integrity check (`sierradb verify`).

use std::fmt;
use std::path::PathBuf;

use sierradb_io::DiskError;
use uuid::Uuid;

use crate::base::error::OpenError;

/// The options of an integrity check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VerifyOptions {
    /// The bucket to check, or `None` for all.
    pub bucket_id: Option<u16>,
    /// Whether to read every segment, or only the data that startup reads.
    pub depth: VerifyDepth,
}

/// How much of the stored data an integrity check reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VerifyDepth {
    /// Every byte of every segment.
    #[default]
    Full,
    /// Only the data that startup reads: headers, index footers and unsealed segments.
    Quick,
}

/// The severity of a finding, or the overall health of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Soundness {
    /// No problem was found.
    Sound,
    /// Startup repairs the problem, and no acknowledged append is lost.
    Repairable,
    /// Acknowledged appends may be lost or unreadable.
    Damaged,
}

/// The result of an integrity check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyReport {
    /// The buckets checked.
    pub buckets: Vec<BucketReport>,
    /// The non-empty partitions of the checked buckets, in ascending order.
    pub partitions: Vec<PartitionReport>,
    /// The problems, in the order in which they were found.
    pub findings: Vec<Finding>,
    /// The number of findings beyond [`MAX_FINDINGS`](crate::base::limits::MAX_FINDINGS).
    pub unlisted_findings: u64,
    /// The severity of the worst finding, including findings that are not listed.
    pub soundness: Soundness,
}

/// The result of checking one bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketReport {
    /// The bucket's id.
    pub bucket_id: u16,
    /// The number of segment files with frames.
    pub segments: u64,
    /// The number of valid frames.
    pub frames: u64,
    /// The number of events.
    pub events: u64,
    /// The total size of the valid frames.
    pub frame_bytes: u64,
    /// Log index of the last good frame; 1 if there is none.
    pub last_index: u64,
    /// How recovery would treat the end of the log.
    pub ending: LogEnding,
}

/// How recovery would treat the end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogEnding {
    /// The log ends cleanly.
    Clean,
    /// The log ends with an unacknowledged torn write, which recovery truncates.
    Torn,
    /// The log has corruption that recovery skips, because an index file or a checkpoint covers it. The bucket serves
    /// all other frames and accepts appends.
    Holed,
    /// The log is corrupt. The bucket opens read-only, with the events before the first corruption.
    Damaged,
}

/// The events found in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition's id.
    pub partition_id: u16,
    /// The partition's event count. A quick check gets the counts of sealed segments from their index files.
    pub events: u64,
    /// The sequence of the first event.
    pub first_sequence: u64,
    /// The sequence of the last event.
    pub last_sequence: u64,
}

/// A problem found by a check, and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity of the problem.
    pub soundness: Soundness,
    /// The affected bucket.
    pub bucket_id: u16,
    /// The affected segment, if any.
    pub segment: Option<u64>,
    /// The byte offset in the segment file, if any.
    pub offset: Option<u64>,
    /// The kind of problem and its details.
    pub problem: Problem,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bucket {}", self.bucket_id)?;
        if let Some(segment) = self.segment {
            write!(f, " segment {segment}")?;
        }
        if let Some(offset) = self.offset {
            write!(f, " offset {offset}")?;
        }
        write!(f, ": {}", self.problem)
    }
}

/// A problem that a check can find.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum Problem {
    #[error("slot {slot} of the state file is unreadable, so the other slot is used: {cause}")]
    StateSlot { slot: u8, cause: String },
    #[error(
        "the state file is corrupt; startup recreates it, and a replica rejoins under a new id"
    )]
    State,
    #[error("the segment file is missing")]
    MissingSegment,
    #[error("the segment header is corrupt: {cause}")]
    SegmentHeader { cause: String },
    #[error("the segment header has {field} {found}, expected {expected}")]
    HeaderField { field: &'static str, expected: u64, found: u64 },
    #[error(
        "torn write of up to {bytes} bytes; it was never acknowledged, and startup discards it"
    )]
    TornEnd { bytes: u64 },
    #[error("frames from index {first_index} to {last_index} are corrupt or missing: {cause}")]
    LostFrames { first_index: u64, last_index: u64, cause: String },
    #[error("frames from index {first_index} onward are corrupt or missing: {cause}")]
    LostTail { first_index: u64, cause: String },
    #[error("stray bytes after the last frame, up to offset {end_offset}; no events are affected")]
    Garbage { end_offset: u64 },
    #[error("the transaction at index {index} is malformed: {cause}")]
    Transaction { index: u64, cause: String },
    #[error("partition {partition_id} does not belong to this bucket")]
    ForeignPartition { partition_id: u16 },
    #[error("partition {partition_id} continues with sequence {found}, expected {expected}")]
    Sequence { partition_id: u16, expected: u64, found: u64 },
    #[error(
        "stream '{stream_id}' of partition {partition_id} continues with version {found}, expected {expected}"
    )]
    Version { partition_id: u16, stream_id: String, expected: u64, found: u64 },
    #[error(
        "stream '{stream_id}' of partition {partition_id} changes its partition key from {expected} to {found}"
    )]
    StreamKey { partition_id: u16, stream_id: String, expected: Uuid, found: Uuid },
    #[error("the append time goes backward, from {last} ns to {found} ns")]
    AppendTime { last: u64, found: u64 },
    #[error("event id {event_id} is used twice in partition {partition_id}")]
    RepeatedId { partition_id: u16, event_id: Uuid },
    #[error("an idempotency key is used twice in partition {partition_id}")]
    RepeatedKey { partition_id: u16 },
    #[error("the index file is missing; startup rebuilds it from the segment")]
    MissingIndex,
    #[error("the index file is unusable: {cause}; the server rebuilds it from the segment")]
    Index { cause: String },
    #[error(
        "page {page} of the index file does not match the segment; delete that file to rebuild it"
    )]
    IndexContent { page: u64 },
    #[error("the sealed segment is {found} bytes long, but its frames end at offset {expected}")]
    Length { expected: u64, found: u64 },
    #[error(
        "the state file is missing; startup recreates it, and a replica rejoins under a new id"
    )]
    MissingState,
    #[error("the end of the log is missing: it previously reached {noted}")]
    Shortened { noted: String },
    #[error("the merged index {file} is unusable: {cause}; delete that file to rebuild it")]
    MergedIndex { file: String, cause: String },
    #[error("the secondary index {file} is unusable: {cause}; delete that file to rebuild it")]
    SecondaryIndex { file: String, cause: String },
    #[error("an erasure was interrupted while it overwrote this segment; startup finishes it")]
    UnfinishedRedaction,
    #[error(
        "the file `{file}` is corrupt; startup discards it and reads the erasures and trims from the log"
    )]
    RemovalFile { file: &'static str },
    #[error(
        "one copy of the head or block table of the compacted segment is corrupt; the other copy is used until the scrub has the file rewritten"
    )]
    BlockTable,
}

/// The progress of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifyProgress {
    /// The bucket being read.
    pub bucket_id: u16,
    /// The segment being read.
    pub segment: u64,
    /// The current offset in the segment file.
    pub offset: u64,
    /// The number of the pass over the bucket, starting at 1. Later passes check the ids that did not fit into memory.
    pub pass: u64,
}

/// Why a directory could not be checked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum VerifyError {
    #[error("{dir} has no manifest; check that it is a data directory, or see `sierradb repair --manifest` if the manifest was lost", dir = dir.display())]
    NoDatabase { dir: PathBuf },
    #[error("there is no bucket {bucket_id}: this database has buckets 0 to {last}")]
    NoSuchBucket { bucket_id: u16, last: u16 },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Collects findings. Beyond `MAX_FINDINGS`, they are only counted.
#[derive(Debug)]
pub(super) struct Findings {
    bucket_id: u16,
    pub(super) listed: Vec<Finding>,
    pub(super) unlisted: u64,
    pub(super) soundness: Soundness,
}

impl Findings {
    pub(super) fn new() -> Self {
        Self { bucket_id: 0, listed: Vec::new(), unlisted: 0, soundness: Soundness::Sound }
    }

    pub(super) fn enter_bucket(&mut self, bucket_id: u16) {
        self.bucket_id = bucket_id;
    }

    /// Records a problem that startup repairs without data loss.
    pub(super) fn add_repairable(&mut self, place: FindingLocation, problem: Problem) {
        self.push(Soundness::Repairable, place, problem);
    }

    /// Records a problem that may mean data loss.
    pub(super) fn add_corruption(&mut self, place: FindingLocation, problem: Problem) {
        self.push(Soundness::Damaged, place, problem);
    }

    fn push(&mut self, soundness: Soundness, place: FindingLocation, problem: Problem) {
        self.soundness = self.soundness.max(soundness);
        if self.listed.len() >= crate::base::limits::MAX_FINDINGS {
            self.unlisted += 1;
            return;
        }
        let (bucket_id, FindingLocation { segment, offset }) = (self.bucket_id, place);
        self.listed.push(Finding { soundness, bucket_id, segment, offset, problem });
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FindingLocation {
    segment: Option<u64>,
    offset: Option<u64>,
}

impl FindingLocation {
    pub(super) const BUCKET: Self = Self { segment: None, offset: None };

    pub(super) fn segment(number: u64) -> Self {
        Self { segment: Some(number), offset: None }
    }

    pub(super) fn at(number: u64, offset: u64) -> Self {
        Self { segment: Some(number), offset: Some(offset) }
    }
}
