//! The segment files of one log in a mirror: their lengths, their contents, and the marks on corrupt ones.
//!
//! Each segment can be verified by itself. Its header says where the log stands at its start, and the header of the next
//! segment (or the catalog, for the last one) says where the log must stand at its end.
//!
//! A *mark* is an empty file `<segment>.corrupt`. It makes the next run verify and repair that segment. A check can create
//! marks without the lock of the mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions};

use super::copy::Copied;
use super::error::BackupError;
use super::origin::{Frames, LogPlace};
use super::report::Corruption;
use super::source::{len_of, read_frames};
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::files_of;
use crate::segment::file::{ActiveSegment, SegmentFile, SegmentHeader};
use crate::segment::frame;
use crate::segment::reader::{ReadHeaderError, read_segment_header};

const MARK_SUFFIX: &str = ".corrupt";

pub(super) const MISSING: &str = "the file is missing";
pub(super) const TOO_SHORT: &str = "the file ends too early";

/// One log of a mirror.
pub(super) struct LogFiles<'a> {
    pub(super) io: &'a Io,
    /// The directory of its bucket.
    pub(super) dir: PathBuf,
    /// Where it ends according to the catalog.
    pub(super) end: Copied,
}

/// What the directory of a bucket holds.
#[derive(Default)]
pub(super) struct Listing {
    /// The lengths of the segment files, by number.
    pub(super) lengths: BTreeMap<u64, u64>,
    /// The segments that are marked as corrupt.
    pub(super) marked: BTreeSet<u64>,
}

/// Where a log must stand at the end of a segment. The checksum of the last frame covers all frames before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) next_index: u64,
    chain: u32,
}

/// The result of reading a segment file.
pub(super) struct Verified {
    /// The segment up to its last good frame.
    pub(super) end: ActiveSegment,
    /// The events in its good frames.
    pub(super) events: u64,
    /// `None` if the header of the next segment is corrupt. Frames may then be missing at the end although no fault is seen.
    pub(super) goal: Option<Goal>,
    /// What keeps a restore from passing this segment.
    pub(super) frame_fault: Option<Corruption>,
    /// A corrupt header loses no events, because a restore writes its own headers.
    pub(super) header_fault: Option<Corruption>,
}

impl Goal {
    pub(super) fn of(segment: &ActiveSegment) -> Self {
        Self { next_index: segment.end().next_index, chain: segment.end().chain }
    }
}

impl<'a> LogFiles<'a> {
    pub(super) fn new(io: &'a Io, mirror: &Path, end: Copied) -> Self {
        Self { io, dir: bucket_dir(mirror, end.place().bucket_id), end }
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(SegmentFile::Log.name(number))
    }

    pub(super) async fn list(&self) -> Result<Listing, DiskError> {
        let mut listing = Listing::default();
        for entry in files_of(self.io, &self.dir).await? {
            if let Some((SegmentFile::Log, number)) = SegmentFile::parse(&entry.name) {
                listing.lengths.insert(number, entry.len);
            }
            let marked = entry.name.strip_suffix(MARK_SUFFIX);
            listing.marked.extend(marked.and_then(|number| number.parse::<u64>().ok()));
        }
        Ok(listing)
    }

    /// Marks a segment as corrupt. Durable on return.
    pub(super) async fn mark(&self, number: u64) -> Result<(), DiskError> {
        self.io.disk().open(&self.mark_path(number), OpenOptions::OPEN_OR_CREATE).await?;
        self.io.disk().sync_dir(&self.dir).await
    }

    pub(super) async fn unmark(&self, number: u64) -> Result<(), DiskError> {
        self.io.remove_if_present(&self.mark_path(number)).await
    }

    fn mark_path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:010}{MARK_SUFFIX}"))
    }

    /// Opens a segment so that reads see the device rather than the page cache; `None` if the file is missing.
    pub(super) async fn open(&self, number: u64) -> Result<Option<Arc<dyn File>>, DiskError> {
        let device = OpenOptions { direct: true, ..OpenOptions::READ };
        match self.io.disk().open(&self.path(number), device).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            file => file.map(Some),
        }
    }

    /// A segment before its first frame; `None` if its header is missing or corrupt. The first segment is always known.
    pub(super) async fn start_of(&self, number: u64) -> Result<Option<ActiveSegment>, DiskError> {
        let SegmentHeader { group, segment_size_bytes, partition_count, .. } =
            *self.end.segment.header();
        let first = SegmentHeader::first(group, segment_size_bytes, partition_count);
        if number == first.number {
            return Ok(Some(ActiveSegment::new(first)));
        }
        let Some(file) = self.open(number).await? else { return Ok(None) };
        let belongs_here = |found: &SegmentHeader| {
            let SegmentHeader { first_index, prev_term, chain, .. } = *found;
            *found == SegmentHeader { number, first_index, prev_term, chain, ..first }
        };
        Ok(header_of(file.as_ref()).await?.filter(belongs_here).map(ActiveSegment::new))
    }

    /// How many bytes of a segment file of length `len` belong to the log. An interrupted run may have left more.
    pub(super) fn used_len(&self, number: u64, len: u64) -> u64 {
        let end = self.end.place();
        if number >= end.segment { len.min(end.offset) } else { len }
    }

    /// Good frames at `place`; `None` if the file ends there.
    ///
    /// # Errors
    /// [`BackupError::NoFrame`] if the file is missing or corrupt there, or the disk's.
    pub(super) async fn frames(&self, place: LogPlace) -> Result<Option<Frames>, BackupError> {
        let file = self.open(place.segment).await?.ok_or_else(|| place.lacks(MISSING))?;
        let end = self.used_len(place.segment, file.len().await?);
        if place.offset >= end {
            return Ok(None);
        }
        match read_frames(file.as_ref(), place, end).await {
            Err(BackupError::Disk(error)) if error.is_unreadable() => Err(place.lacks(error.kind)),
            frames => frames.map(Some),
        }
    }

    /// Reads the segment that begins with `start` up to its first fault. `on_read` gets the bytes and events of each piece.
    pub(super) async fn verify(
        &self,
        start: ActiveSegment,
        on_read: &mut (dyn FnMut(u64, u64) + Send),
    ) -> Result<Verified, BackupError> {
        let number = start.header().number;
        let goal = match number >= self.end.last_segment() {
            true => Some(Goal::of(&self.end.segment)),
            false => self.start_of(number + 1).await?.as_ref().map(Goal::of),
        };
        let mut verified =
            Verified { end: start, events: 0, goal, frame_fault: None, header_fault: None };
        let Some(file) = self.open(number).await? else {
            return Ok(Verified { frame_fault: Some(self.fault(number, 0, MISSING)), ..verified });
        };
        if header_of(file.as_ref()).await? != Some(*start.header()) {
            verified.header_fault = Some(self.fault(number, 0, "the segment header is corrupt"));
        }
        let cause = loop {
            let place = LogPlace::end_of(&verified.end);
            let bytes = match self.frames(place).await {
                Ok(Some(frames)) => frames.bytes,
                Ok(None) => break shortfall(&verified.end, goal),
                Err(BackupError::NoFrame { cause, .. }) => break Some(cause),
                Err(error) => return Err(error),
            };
            match follow(&mut verified.end, &bytes, None) {
                Ok(events) => {
                    verified.events += events;
                    on_read(verified.end.end().end_offset - place.offset, events);
                }
                Err(cause) => break Some(cause),
            }
        };
        let offset = verified.end.end().end_offset;
        verified.frame_fault = cause.map(|cause| self.fault(number, offset, &cause));
        Ok(verified)
    }

    pub(super) fn fault(&self, number: u64, offset: u64, cause: &str) -> Corruption {
        Corruption { path: self.path(number), offset, cause: cause.to_owned() }
    }
}

/// Advances `segment` over the frames in `bytes`, whose bodies are verified already, as far as they continue it and lie
/// before `goal`. Returns the events in those frames.
///
/// # Errors
/// Why the first frame does not continue the segment.
pub(super) fn follow(
    segment: &mut ActiveSegment,
    bytes: &Bytes,
    goal: Option<Goal>,
) -> Result<u64, String> {
    let (mut len, mut events) = (0, 0);
    loop {
        let header = frame::decode_header(bytes.get(len..).unwrap_or_default());
        let followed = header.map_err(|cause| cause.to_string()).and_then(|header| {
            let offset = segment.end().end_offset;
            segment.follow(&header, offset).map(|()| header).map_err(|cause| cause.to_string())
        });
        match followed {
            Ok(header) => {
                len += len_of(&header);
                events += u64::from(header.event_count);
            }
            Err(cause) if len == 0 => return Err(cause),
            Err(_) => return Ok(events),
        }
        if len >= bytes.len() || goal.is_some_and(|it| segment.end().next_index >= it.next_index) {
            return Ok(events);
        }
    }
}

/// What is wrong with a segment whose frames end at `end`, if anything.
pub(super) fn shortfall(end: &ActiveSegment, goal: Option<Goal>) -> Option<String> {
    let goal = goal.filter(|goal| *goal != Goal::of(end))?;
    let is_short = end.end().next_index < goal.next_index;
    Some(if is_short { TOO_SHORT } else { "the file belongs to another log" }.to_owned())
}

async fn header_of(file: &dyn File) -> Result<Option<SegmentHeader>, DiskError> {
    match read_segment_header(file).await {
        Err(ReadHeaderError::Disk(error)) if !error.is_unreadable() => Err(error),
        header => Ok(header.ok()),
    }
}
