//! Lists, reads and verifies the segment files of one bucket's log in a backup.
//!
//! Each segment can be verified by itself. Its header records the log index and checksum at its start. The next
//! segment's header (or the catalog, for the last segment) records the index and checksum expected at its end.
//!
//! A *mark* is an empty file `<segment>.corrupt`. It makes the next backup run verify and repair that segment. A backup
//! check can create marks without locking the backup directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions};

use super::copy::{CopyEnd, to_u64};
use super::error::BackupError;
use super::objects::ObjectMirror;
use super::origin::{Frames, LogPlace};
use super::report::Corruption;
use super::source::{frame_size, read_frames};
use crate::base::limits::BACKUP_READ_ATTEMPTS;
use crate::base::text_file;
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::list_dir;
use crate::directory::offline::{finish_overwrite, open_segment};
use crate::segment::file::{ActiveSegment, SegmentFile, SegmentHeader};
use crate::segment::frame::{self, Frame};
use crate::segment::reader::{ReadHeaderError, read_segment_header};
use crate::segment::view::SegmentView;

const MARK_SUFFIX: &str = ".corrupt";

pub(super) const MISSING: &str = "the file is missing";
pub(super) const TOO_SHORT: &str = "the file ends too early";

/// The segment files of one bucket's log in a backup.
pub(super) struct LogFiles<'a> {
    pub(super) io: &'a Io,
    /// The bucket's directory.
    pub(super) dir: PathBuf,
    /// The end of the log according to the catalog.
    pub(super) end: CopyEnd,
    /// The store that has the segments, unless they are files in `dir`.
    pub(super) objects: Option<Arc<ObjectMirror>>,
    /// A run holds this lock while it appends to its logs, and while it changes a last segment.
    pub(super) append_lock: Arc<tokio::sync::Mutex<()>>,
}

/// The segment files and corruption marks in a bucket's directory.
#[derive(Default)]
pub(super) struct SegmentListing {
    /// The lengths of the segment files, by number.
    pub(super) lengths: BTreeMap<u64, u64>,
    pub(super) marked: BTreeSet<u64>,
}

/// The expected end of a segment: the next log index and the last frame's checksum. That checksum is chained, so a
/// match also confirms all earlier frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpectedEnd {
    pub(super) next_index: u64,
    pub(super) chain: u32,
}

pub(super) struct SegmentCheck {
    /// The state of the segment after its last intact frame.
    pub(super) end: ActiveSegment,
    /// The number of events in the intact frames.
    pub(super) events: u64,
    /// The expected end of the segment, or `None` if the next segment's header is corrupt. In that case, frames missing
    /// at the end go undetected.
    pub(super) goal: Option<ExpectedEnd>,
    /// The corruption, if any, that would stop a restore in this segment.
    pub(super) frame_fault: Option<Corruption>,
    /// Corruption in the segment header. It loses no events, because a restore writes its own headers.
    pub(super) header_fault: Option<Corruption>,
}

impl SegmentListing {
    pub(super) fn add_mark(&mut self, name: &str) {
        self.marked
            .extend(name.strip_suffix(MARK_SUFFIX).and_then(|number| number.parse::<u64>().ok()));
    }
}

pub(super) fn mark_name(number: u64) -> String {
    format!("{number:010}{MARK_SUFFIX}")
}

impl ExpectedEnd {
    pub(super) fn from_segment(segment: &ActiveSegment) -> Self {
        Self { next_index: segment.end().next_index, chain: segment.end().chain }
    }
}

impl<'a> LogFiles<'a> {
    pub(super) fn new(
        io: &'a Io,
        mirror: &Path,
        objects: Option<Arc<ObjectMirror>>,
        end: CopyEnd,
    ) -> Self {
        let dir = bucket_dir(mirror, end.position().bucket_id);
        Self { io, dir, end, objects, append_lock: Arc::default() }
    }

    pub(super) fn partition_count(&self) -> u32 {
        self.end.segment.header().partition_count
    }

    pub(super) fn bucket_id(&self) -> u16 {
        self.end.position().bucket_id
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(SegmentFile::Log.name(number))
    }

    pub(super) async fn list(&self) -> Result<SegmentListing, DiskError> {
        if let Some(objects) = &self.objects {
            return objects.list(self.bucket_id()).await;
        }
        let mut listing = SegmentListing::default();
        for entry in list_dir(self.io, &self.dir).await? {
            if let Some((SegmentFile::Log, number)) = SegmentFile::parse(&entry.name) {
                listing.lengths.insert(number, entry.len);
            }
            listing.add_mark(&entry.name);
        }
        Ok(listing)
    }

    /// Marks a segment as corrupt. Durable on return.
    pub(super) async fn mark_corrupt(&self, number: u64) -> Result<(), DiskError> {
        if let Some(objects) = &self.objects {
            return objects.set(self.bucket_id(), &mark_name(number), Some(Bytes::new())).await;
        }
        self.io.disk().open(&self.dir.join(mark_name(number)), OpenOptions::OPEN_OR_CREATE).await?;
        self.io.disk().sync_dir(&self.dir).await
    }

    pub(super) async fn unmark_corrupt(&self, number: u64) -> Result<(), DiskError> {
        if let Some(objects) = &self.objects {
            return objects.set(self.bucket_id(), &mark_name(number), None).await;
        }
        self.io.remove_if_present(&self.dir.join(mark_name(number))).await
    }

    /// Opens a segment so that reads see the device rather than the page cache; `None` if the file is missing.
    pub(super) async fn open(&self, number: u64) -> Result<Option<Arc<SegmentView>>, DiskError> {
        if let Some(objects) = &self.objects {
            return Ok(objects.open((self.bucket_id(), number)));
        }
        let device = OpenOptions { direct: true, ..OpenOptions::READ };
        match open_segment(self.io, &self.path(number), device).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
            file => file.map(Some),
        }
    }

    /// Returns the state of a segment before its first frame, or `None` if its header is missing or corrupt. The first
    /// segment's state is known without its header.
    pub(super) async fn segment_start(
        &self,
        number: u64,
    ) -> Result<Option<ActiveSegment>, DiskError> {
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
        Ok(read_header(file.as_ref()).await?.filter(belongs_here).map(ActiveSegment::new))
    }

    /// Returns how many bytes of a segment file of length `len` belong to the log. An interrupted backup run may have
    /// left extra bytes in the last segment.
    pub(super) fn used_len(&self, number: u64, len: u64) -> u64 {
        let end = self.end.position();
        if number >= end.segment { len.min(end.offset) } else { len }
    }

    /// Returns the uncompacted length of a segment whose file has `stored_len` bytes. The two differ only if the file
    /// is compacted and complete.
    pub(super) async fn original_len(
        &self,
        number: u64,
        stored_len: u64,
    ) -> Result<u64, DiskError> {
        let compacted = self.open(number).await?.and_then(|view| view.compacted());
        Ok(compacted
            .filter(|it| it.stored_len() == stored_len)
            .map_or(stored_len, |it| it.original_len()))
    }

    /// Returns the stored length of a segment, or `None` if it is not compacted.
    pub(super) async fn compacted_len(&self, number: u64) -> Result<Option<u64>, DiskError> {
        if let Some(objects) = &self.objects {
            return Ok(objects.stored_len((self.bucket_id(), number)));
        }
        Ok(self.open(number).await?.and_then(|view| view.compacted()).map(|it| it.stored_len()))
    }

    /// Reads a small file that only saves work. Returns `None` if it is missing or unreadable.
    pub(super) async fn read_hint(&self, name: &str, max_len: usize) -> Option<Bytes> {
        if let Some(objects) = &self.objects {
            return objects.get(self.bucket_id(), name).await;
        }
        text_file::read(self.io, &self.dir, name, max_len).await.ok()?
    }

    pub(super) async fn write_hint(&self, name: &str, bytes: Bytes) -> Result<(), BackupError> {
        if let Some(objects) = &self.objects {
            return Ok(objects.set(self.bucket_id(), name, Some(bytes)).await?);
        }
        Ok(self.io.replace_file(&self.dir, name, bytes).await?)
    }

    /// Returns the log position at which a segment must end, or `None` if the next segment's header is corrupt.
    pub(super) async fn expected_end(&self, number: u64) -> Result<Option<ExpectedEnd>, DiskError> {
        if number >= self.end.last_segment() {
            return Ok(Some(ExpectedEnd::from_segment(&self.end.segment)));
        }
        Ok(self.segment_start(number + 1).await?.as_ref().map(ExpectedEnd::from_segment))
    }

    /// Completes a redaction that an interrupted backup run left unfinished. Also deletes that run's temporary files,
    /// because later erasures would not redact them.
    pub(super) async fn clean_up(&self) -> Result<(), DiskError> {
        if self.objects.is_some() {
            return Ok(());
        }
        finish_overwrite(self.io, &self.dir).await?;
        for entry in list_dir(self.io, &self.dir).await? {
            if entry.name.strip_suffix(".tmp").is_some_and(|stem| stem.parse::<u64>().is_ok()) {
                self.io.remove_if_present(&self.dir.join(entry.name)).await?;
            }
        }
        Ok(())
    }

    pub(super) fn reader(&self) -> LogReader<'_> {
        LogReader { log: self, open: None }
    }

    /// Visits all frames of a segment, and returns its end.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoFrame`] unless the segment is known to be intact and complete, or with a disk error.
    pub(super) async fn scan(
        &self,
        number: u64,
        mut visit: impl FnMut(&Frame) + Send,
    ) -> Result<ActiveSegment, BackupError> {
        let place = |offset| LogPlace { segment: number, offset, ..self.end.position() };
        let start = self.segment_start(number).await?;
        let start =
            start.ok_or_else(|| place(0).no_frame_error("the segment header is corrupt"))?;
        let mut offset = start.end().end_offset;
        let on_read = &mut |bytes: &Bytes, _| {
            frame::decode_all(bytes)
                .for_each(|frame| visit(&Frame { offset: offset + frame.offset, ..frame }));
            offset += to_u64(bytes.len());
        };
        let verified = self.verify(start, on_read).await?;
        match (verified.frame_fault.or(verified.header_fault), verified.goal) {
            (Some(fault), _) => Err(place(fault.offset).no_frame_error(fault.cause)),
            (None, None) => {
                Err(place(0).no_frame_error("the header of the next segment is corrupt"))
            }
            (None, Some(_)) => Ok(verified.end),
        }
    }

    /// Converts a `NoFrame` error from this log into `Damaged`, so that the error names the backup in `mirror` instead
    /// of the source database.
    pub(super) fn attribute_error(&self, mirror: &Path, error: BackupError) -> BackupError {
        let BackupError::NoFrame { place, cause } = error else { return error };
        let cause = self.corruption_at(place.segment, place.offset, &cause).to_string();
        BackupError::Damaged { dir: mirror.to_owned(), cause }
    }

    /// Verifies the segment that begins at `start`, and stops at the first corrupt frame. `on_read` receives the bytes
    /// and the event count of each verified chunk.
    pub(super) async fn verify(
        &self,
        start: ActiveSegment,
        on_read: &mut (dyn FnMut(&Bytes, u64) + Send),
    ) -> Result<SegmentCheck, BackupError> {
        let number = start.header().number;
        let goal = self.expected_end(number).await?;
        let mut verified =
            SegmentCheck { end: start, events: 0, goal, frame_fault: None, header_fault: None };
        let Some(file) = self.open(number).await? else {
            let frame_fault = Some(self.corruption_at(number, 0, MISSING));
            return Ok(SegmentCheck { frame_fault, ..verified });
        };
        if read_header(file.as_ref()).await? != Some(*start.header()) {
            verified.header_fault =
                Some(self.corruption_at(number, 0, "the segment header is corrupt"));
        }
        if let Some(compacted) = file.compacted()
            && !compacted.has_intact_copies().await?
        {
            let cause = "one copy of the head or block table is corrupt";
            verified.header_fault = Some(self.corruption_at(number, 0, cause));
        }
        let mut reader = LogReader { log: self, open: Some((number, file)) };
        let cause = loop {
            let place = LogPlace::end_of(&verified.end);
            let bytes = match reader.frames(place).await {
                Ok(Some(frames)) => frames.bytes,
                Ok(None) => break end_mismatch(&verified.end, goal),
                Err(BackupError::NoFrame { cause, .. }) => break Some(cause),
                Err(error) => return Err(error),
            };
            match advance_past_frames(&mut verified.end, &bytes, None) {
                Ok(events) => {
                    verified.events += events;
                    let len = usize::try_from(verified.end.end().end_offset - place.offset);
                    on_read(&bytes.slice(..len.unwrap_or(bytes.len())), events);
                }
                Err(cause) => break Some(cause),
            }
        };
        let offset = verified.end.end().end_offset;
        // An object can be corrupt outside its frames.
        verified.header_fault = verified.header_fault.or_else(|| self.object_corruption(number));
        verified.frame_fault = cause.map(|cause| self.corruption_at(number, offset, &cause));
        Ok(verified)
    }

    pub(super) fn corruption_at(&self, number: u64, offset: u64, cause: &str) -> Corruption {
        let in_file = || Corruption { path: self.path(number), offset, cause: cause.to_owned() };
        self.object_corruption(number).unwrap_or_else(in_file)
    }

    fn object_corruption(&self, number: u64) -> Option<Corruption> {
        self.objects.as_ref()?.corruption((self.bucket_id(), number))
    }
}

/// Reads the frames of a log, and keeps its current segment open.
pub(super) struct LogReader<'a> {
    pub(super) log: &'a LogFiles<'a>,
    open: Option<(u64, Arc<SegmentView>)>,
}

impl LogReader<'_> {
    /// Reads verified frames at `place`. Returns `None` if the file ends there.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoFrame`] if the file is missing or corrupt there, or with a disk error.
    pub(super) async fn frames(&mut self, place: LogPlace) -> Result<Option<Frames>, BackupError> {
        let mut attempts = 1;
        loop {
            match self.read(place).await {
                // A backup run may be overwriting the frame. Reopening the segment picks up its journal or the finished
                // write.
                Err(BackupError::NoFrame { .. }) if attempts < BACKUP_READ_ATTEMPTS => {
                    (self.open, attempts) = (None, attempts + 1)
                }
                Err(BackupError::Disk(error)) if error.is_unreadable() => {
                    return Err(place.no_frame_error(error.kind));
                }
                frames => return frames,
            }
        }
    }

    async fn read(&mut self, place: LogPlace) -> Result<Option<Frames>, BackupError> {
        if self.open.as_ref().is_none_or(|(number, _)| *number != place.segment) {
            self.open = self.log.open(place.segment).await?.map(|file| (place.segment, file));
        }
        let (_, file) = self.open.as_ref().ok_or_else(|| place.no_frame_error(MISSING))?;
        let end = self.log.used_len(place.segment, file.len().await?);
        if place.offset >= end {
            return Ok(None);
        }
        read_frames(file.as_ref(), place, end).await.map(Some)
    }
}

/// Advances `segment` past the frames in `bytes`, stopping at `goal` or at the first frame that does not chain onto the
/// previous frame. The caller must have verified the frame bodies. Returns the number of events in the accepted frames.
///
/// # Errors
/// Fails if the first frame does not continue the segment.
pub(super) fn advance_past_frames(
    segment: &mut ActiveSegment,
    bytes: &Bytes,
    goal: Option<ExpectedEnd>,
) -> Result<u64, String> {
    let (mut len, mut events) = (0, 0);
    loop {
        let header = frame::decode_header(bytes.get(len..).unwrap_or_default());
        let followed = header.map_err(|cause| cause.to_string()).and_then(|header| {
            let offset = segment.end().end_offset;
            let advanced = segment.try_advance(&header, offset);
            advanced.map(|()| header).map_err(|cause| cause.to_string())
        });
        match followed {
            Ok(header) => {
                len += frame_size(&header);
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

/// Returns an error message if a segment that ends at `end` does not match `goal`.
pub(super) fn end_mismatch(end: &ActiveSegment, goal: Option<ExpectedEnd>) -> Option<String> {
    let goal = goal.filter(|goal| *goal != ExpectedEnd::from_segment(end))?;
    let is_short = end.end().next_index < goal.next_index;
    Some(if is_short { TOO_SHORT } else { "the file belongs to another log" }.to_owned())
}

async fn read_header(file: &dyn File) -> Result<Option<SegmentHeader>, DiskError> {
    match read_segment_header(file).await {
        Err(ReadHeaderError::Disk(error)) if !error.is_unreadable() => Err(error),
        header => Ok(header.ok()),
    }
}
