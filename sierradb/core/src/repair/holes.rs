//! Finds corruption in the parts of a log that startup does not read.
//!
//! Startup reads a bounded part of the log, and trusts index files and checkpoints for the rest. So it misses bit rot
//! there, which reads run into later. This module checks every byte. The events in a hole are lost unless there is a
//! copy elsewhere, but the hole can be [filled](super::fill_holes) with placeholders.

use std::collections::BTreeMap;
use std::path::Path;

use sierradb_io::{Io, OpenOptions};

use super::error::{RepairError, lock};
use super::tail::{self, LostPartition};
use crate::base::limits::MAX_LOST_FRAMES_LISTED;
use crate::directory::data_dir::bucket_dir;
use crate::directory::offline::open_segment;
use crate::recovery::tail_scan::leading_zero_steps;
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::frame::{self, FRAME_ALIGN, FrameError, FrameHeader, FrameKind};
use crate::segment::reader::read_header_of;
use crate::segment::scan_buffer::ScanBuffer;
use crate::segment::tolerant_read::OnUnreadable;

/// The unreadable ranges (holes) within the part of a bucket's log that startup recovery accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holes {
    /// The id of the inspected bucket.
    pub bucket_id: u16,
    /// The first holes in log order, at most [`MAX_LOST_FRAMES_LISTED`].
    pub holes: Vec<Hole>,
    /// The total number of holes, including unlisted ones.
    pub hole_count: u64,
    /// The unreadable events in the holes, grouped by partition in ascending order.
    pub partitions: Vec<LostPartition>,
}

/// A range of unreadable frames between readable ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hole {
    /// The segment number.
    pub segment: u64,
    /// The byte offset at which the hole begins in the segment.
    pub offset: u64,
    /// The log index of the hole's first frame.
    pub first_index: u64,
    /// The log index of the hole's last frame.
    pub last_index: u64,
    /// A description of the corruption at the start of the hole.
    pub cause: String,
}

/// Reads the whole log of bucket `bucket_id` and finds its unreadable ranges. Changes nothing.
///
/// # Errors
/// Fails if the bucket cannot be inspected. A log without holes is not an error.
pub async fn find_holes(io: &Io, dir: &Path, bucket_id: u16) -> Result<Holes, RepairError> {
    let _lock = lock(io, dir).await?;
    find_locked(io, dir, bucket_id).await
}

pub(super) async fn find_locked(io: &Io, dir: &Path, bucket_id: u16) -> Result<Holes, RepairError> {
    let diagnosis = tail::diagnose(io, dir, bucket_id).await?;
    let mut search = HoleSearch {
        found: Holes { bucket_id, holes: Vec::new(), hole_count: 0, partitions: Vec::new() },
        next_sequences: BTreeMap::new(),
        next_index: 0,
    };
    let dir = bucket_dir(dir, bucket_id);
    let mut segments = Vec::new();
    for number in tail::segments_from(io, &dir, 0).await? {
        let path = dir.join(SegmentFile::Log.name(number));
        let options = OpenOptions { direct: true, ..OpenOptions::READ };
        let file = open_segment(io, &path, options).await?;
        let Ok(header) = read_header_of(file.as_ref(), number).await else { break };
        segments.push((number, file, header.first_index));
    }
    for (nth, (number, file, first_index)) in segments.iter().enumerate() {
        if *first_index > diagnosis.last_index {
            break;
        }
        let next = segments.get(nth + 1).map(|(_, _, first_index)| first_index - 1);
        let last_index = next.unwrap_or(diagnosis.last_index).min(diagnosis.last_index);
        search.next_index = *first_index;
        let window = ScanBuffer::open(file.clone()).await?.on_unreadable(OnUnreadable::Corrupt);
        search.scan_segment(*number, window, last_index).await?;
    }
    for (partition_id, next) in diagnosis.next_sequences {
        search.record_sequences(partition_id, next, next);
    }
    Ok(search.found)
}

struct HoleSearch {
    found: Holes,
    next_sequences: BTreeMap<u16, u64>,
    next_index: u64,
}

impl HoleSearch {
    /// Scans a segment up to the frame with `last_index`.
    async fn scan_segment(
        &mut self,
        segment: u64,
        mut window: ScanBuffer,
        last_index: u64,
    ) -> Result<(), RepairError> {
        let mut offset = FIRST_FRAME_OFFSET;
        let mut open: Option<Hole> = None;
        while offset < window.len() && self.next_index <= last_index {
            let bytes = window.peek(offset).await?;
            let first_index = self.next_index;
            let hole = |cause| Hole { segment, offset, first_index, last_index, cause };
            let header = match frame::decode_header(&bytes) {
                Ok(header) if (first_index..=last_index).contains(&header.index) => header,
                other => {
                    open.get_or_insert_with(|| hole(describe_bad_header(other)));
                    offset += leading_zero_steps(&bytes).max(FRAME_ALIGN);
                    continue;
                }
            };
            let want = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
            let bytes = window.read_at_least(offset, want).await?;
            match frame::decode_body(header, bytes, offset) {
                Ok(_) => {
                    if header.index > first_index {
                        open.get_or_insert_with(|| hole("frames are missing".to_owned()));
                    }
                    self.close_hole(open.take(), header.index - 1);
                    self.record_frame(&header);
                    offset += header.frame_len();
                }
                Err(error) => {
                    open.get_or_insert_with(|| hole(error.to_string()));
                    // Skip the whole frame if it is certainly the next one, so that user data is not mistaken for
                    // frames.
                    let is_next = header.index == first_index;
                    self.next_index += u64::from(is_next);
                    offset += if is_next { header.frame_len() } else { FRAME_ALIGN };
                }
            }
        }
        let is_short = open.is_none() && self.next_index <= last_index;
        let first_index = self.next_index;
        let cause = "unexpected end of file".to_owned();
        let short = is_short.then_some(Hole { segment, offset, first_index, last_index, cause });
        self.close_hole(open.or(short), last_index);
        Ok(())
    }

    fn record_frame(&mut self, header: &FrameHeader) {
        self.next_index = header.index + 1;
        match header.kind {
            FrameKind::Transaction => {
                let next = header.next_sequence();
                self.record_sequences(header.partition, header.first_sequence, next);
            }
            FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => {}
        }
    }

    /// Records `hole`, if any, as ending with frame `last_index`.
    fn close_hole(&mut self, hole: Option<Hole>, last_index: u64) {
        let Some(hole) = hole else { return };
        self.found.hole_count += 1;
        if self.found.holes.len() < MAX_LOST_FRAMES_LISTED {
            self.found.holes.push(Hole { last_index, ..hole });
        }
    }

    /// Records the sequences `first..next` of a partition as seen. Unseen sequences before `first` are lost.
    fn record_sequences(&mut self, partition_id: u16, first: u64, next: u64) {
        let expected = self.next_sequences.insert(partition_id, next).unwrap_or(0);
        let Some(events) = first.checked_sub(expected).filter(|events| *events > 0) else { return };
        LostPartition::add(&mut self.found.partitions, partition_id, expected, events);
    }
}

fn describe_bad_header(header: Result<FrameHeader, FrameError>) -> String {
    match header {
        Ok(header) => format!("unexpected frame with index {}", header.index),
        Err(error) => error.to_string(),
    }
}
