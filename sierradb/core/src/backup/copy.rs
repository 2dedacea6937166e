//! Copies bucket logs from the source database into segment files. Each frame's checksums and its link to the previous
//! frame are verified, and frames keep their file offsets.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, Mono, OpenOptions};

use super::catalog::UnappliedStart;
use super::error::BackupError;
use super::files::ExpectedEnd;
use super::objects::PieceWriter;
use super::origin::{Frames, LogPlace, Origin, Snapshot};
use super::ranges::SequenceRanges;
use super::report::Progress;
use super::rewrite::compact_segment;
use super::source::frame_size;
use crate::base::features::{Feature, Features};
use crate::base::knobs::BACKUP_SYNC_BYTES;
use crate::directory::data_dir::bucket_dir;
use crate::directory::offline::open_expanded;
use crate::index::removed::frames::{enables_feature, has_notes, needed_features, tombstones};
use crate::index::removed::{EventSet, RemovalState};
use crate::segment::compacted::RemovedContent;
use crate::segment::file::{ActiveSegment, SegmentFile, SegmentHeader};
use crate::segment::frame::{self, Frame};
use crate::store::folders::create_dirs;

/// The rate limit for copying logs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pace {
    /// The maximum copy rate, or 0 for no limit.
    pub bytes_per_second: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CopyEnd {
    /// The last segment. Of its header, the catalog stores only the segment number, segment size and partition count.
    pub(super) segment: ActiveSegment,
    /// The offset of the last frame, or 0 if the log has no frames and therefore no file.
    pub(super) last_frame_offset: u64,
    pub(super) events: u64,
}

impl CopyEnd {
    pub(super) fn empty(snapshot: &Snapshot, bucket_id: u16) -> Self {
        let (size, partitions) = (snapshot.segment_size_bytes, snapshot.partition_count.into());
        let segment = ActiveSegment::new(SegmentHeader::first(bucket_id + 1, size, partitions));
        Self { segment, last_frame_offset: 0, events: 0 }
    }

    pub(super) fn has_frames(&self) -> bool {
        self.last_frame_offset > 0
    }

    pub(super) fn position(&self) -> LogPlace {
        LogPlace::end_of(&self.segment)
    }

    /// Returns the number of the last segment file, or 0 if there is none.
    pub(super) fn last_segment(&self) -> u64 {
        if self.has_frames() { self.position().segment } else { 0 }
    }
}

/// The format and features that a release must support to read a set of frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Requirements {
    /// Whether the frames contain notes (internal log records) or redacted events, which require backup format 2.
    pub(super) is_format_2: bool,
    /// The erasure and trim features that the frames require. They are derived from the frames themselves, because a
    /// redacted event can be copied before the log record that enabled redaction.
    pub(super) removals: Features,
}

impl Requirements {
    pub(super) fn add(&mut self, frame: &Frame, partition_count: u32) {
        let removals = needed_features(frame, partition_count);
        let is_format_2 = removals.allow_removals() || has_notes(frame, partition_count);
        self.merge(Self { is_format_2, removals });
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.is_format_2 |= other.is_format_2;
        self.removals = self.removals.union(other.removals);
    }
}

pub(super) struct ThrottledOrigin<'a, O> {
    io: &'a Io,
    pub(super) inner: &'a mut O,
    pace: Pace,
    /// The earliest time for the next request.
    due: Mono,
}

impl<'a, O: Origin> ThrottledOrigin<'a, O> {
    pub(super) fn new(io: &'a Io, origin: &'a mut O, pace: Pace) -> Self {
        Self { io, inner: origin, pace, due: io.clock().now() }
    }

    pub(super) async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        self.io.clock().sleep_until(self.due).await;
        let began = self.io.clock().now();
        let frames = self.inner.frames(place).await?;
        let nanos = to_u64(frames.bytes.len()).saturating_mul(1_000_000_000);
        let nanos = nanos.checked_div(self.pace.bytes_per_second).unwrap_or(0);
        self.due = began + Duration::from_nanos(nanos);
        Ok(frames)
    }
}

/// Appends frames to the segment files of one log.
pub(super) struct LogWriter<'a> {
    io: &'a Io,
    dir: PathBuf,
    /// The output, once the log has a segment.
    sink: Option<SegmentSink>,
    /// Where the log ends. After an error the files may lack the last frames.
    pub(super) log: CopyEnd,
    /// The format and features needed to read the copied frames.
    pub(super) needs: Requirements,
    /// The first tombstone in the copied frames.
    pub(super) first_tombstone: Option<UnappliedStart>,
    /// The targets of all tombstones in the copied frames.
    pub(super) erased: EventSet,
    /// The sequences in the last segment, if they are known from its start.
    pub(super) ranges: Option<SequenceRanges>,
    /// The sequences and the end of the segment that was completed last, if they are known.
    pub(super) full_ranges: Option<(SequenceRanges, ExpectedEnd)>,
    /// Tells compaction which events are permanently trimmed. Used by restores, and empty when writing a backup.
    pub(super) removed: RemovalState,
    /// Whether all full segments are compressed, even those without removed events.
    pub(super) compresses: bool,
    /// The number of events before the note that enables compression, if the copied frames have that note.
    pub(super) compression_note: Option<u64>,
    /// The reclaimable space in the frames that this writer has copied into the last segment.
    waste: RemovedContent,
    /// The number of a full segment that the next [`Self::compact`] call should compact.
    to_compact: Option<u64>,
}

impl<'a> LogWriter<'a> {
    /// Creates a writer that appends to `sink` at the position `log`. `dir` is the directory of the bucket.
    pub(super) fn new(io: &'a Io, dir: PathBuf, sink: Option<SegmentSink>, log: CopyEnd) -> Self {
        Self {
            io,
            dir,
            sink,
            log,
            needs: Requirements::default(),
            first_tombstone: None,
            erased: EventSet::default(),
            ranges: None,
            full_ranges: None,
            removed: RemovalState::default(),
            compresses: false,
            compression_note: None,
            waste: RemovedContent::default(),
            to_compact: None,
        }
    }

    /// Opens a writer that appends at the position `log` in the backup or data directory `dir`. Removes any data that
    /// an interrupted copy left after that position.
    pub(super) async fn open(io: &'a Io, dir: &Path, log: CopyEnd) -> Result<Self, BackupError> {
        let (dir, disk) = (bucket_dir(dir, log.position().bucket_id), io.disk());
        create_dirs(io, &dir).await?;
        let last = log.last_segment();
        for entry in disk.list(&dir).await? {
            if SegmentFile::parse(&entry.name).is_some_and(|(_, number)| number > last) {
                disk.remove(&dir.join(&entry.name)).await?;
            }
        }
        let mut writer = Self::new(io, dir, None, log);
        if log.has_frames() {
            // Restore the last segment to its uncompacted layout if necessary, because an interrupted backup run may
            // have filled and compacted it.
            let file = open_expanded(io, &writer.dir, last).await?;
            file.set_len(log.position().offset).await?;
            writer.sink = Some(SegmentSink::File(FileWriter { file, unsynced_bytes: 0 }));
        }
        Ok(writer)
    }

    /// Verifies and appends the given frames, stopping once the log contains `events` events. Adds the copied events
    /// and bytes to `progress`.
    pub(super) async fn append(
        &mut self,
        Frames { segment, bytes }: Frames,
        events: u64,
        progress: &mut Progress,
    ) -> Result<(), BackupError> {
        let place = self.log.position();
        let is_rolled = segment != place.segment;
        if is_rolled {
            if segment != place.next_segment_start().segment || !self.log.has_frames() {
                return Err(place.no_frame_error(format!("unexpected data from segment {segment}")));
            }
            let end = ExpectedEnd::from_segment(&self.log.segment);
            self.full_ranges = self.ranges.take().map(|ranges| (ranges, end));
            self.log.segment = ActiveSegment::new(self.log.segment.roll().next_header());
            let is_worth = std::mem::take(&mut self.waste).is_worth_compacting(place.offset);
            self.to_compact = (is_worth || self.compresses).then_some(place.segment);
        }
        if is_rolled || !self.log.has_frames() {
            self.ranges = Some(SequenceRanges::default());
            self.begin_segment().await?;
        }
        let log = &mut self.log;
        let (start, mut len) = (log.position().offset, 0);
        while log.events < events && (len == 0 || len < bytes.len()) {
            let place = log.position();
            let frame = frame::decode(bytes.slice(len..), place.offset)
                .map_err(|cause| place.no_frame_error(cause))?;
            let (header, partition_count) = (frame.header, log.segment.header().partition_count);
            if log.events + u64::from(header.event_count) > events {
                return Err(place.no_frame_error("the snapshot ends inside this transaction"));
            }
            log.segment
                .try_advance(&header, place.offset)
                .map_err(|cause| place.no_frame_error(cause))?;
            log.last_frame_offset = place.offset;
            self.needs.add(&frame, partition_count);
            self.ranges.iter_mut().for_each(|it| it.add(&header));
            if enables_feature(&frame, partition_count, Feature::Compression) {
                self.compression_note.get_or_insert(log.events);
            }
            self.waste.has_trimmed |= self.removed.has_final_trim(&header);
            if self.needs.removals.allow_removals() {
                self.waste.add(&frame);
                for targets in tombstones(&frame, partition_count) {
                    self.erased.add(&targets);
                    self.first_tombstone
                        .get_or_insert(UnappliedStart { segment, index: header.index });
                }
            }
            log.events += u64::from(header.event_count);
            progress.events += u64::from(header.event_count);
            len += frame_size(&header);
        }
        progress.bytes += to_u64(len);
        let sink = self.sink.as_mut().expect("a segment is open before frames are written");
        sink.write(bytes.slice(..len), start).await
    }

    /// Compacts the segment that the last append has completed, if it has enough removed events.
    pub(super) async fn compact(&mut self) -> Result<(), BackupError> {
        match self.to_compact.take().filter(|_| matches!(self.sink, Some(SegmentSink::File(_)))) {
            Some(number) => compact_segment(self.io, &self.dir, number, &self.removed).await,
            None => Ok(()),
        }
    }

    /// Begins the upload that [`Self::sync`] waits for.
    pub(super) async fn begin_sync(&mut self) -> Result<(), BackupError> {
        match &mut self.sink {
            Some(SegmentSink::Pieces(pieces)) => pieces.flush(false).await,
            Some(SegmentSink::File(_)) | None => Ok(()),
        }
    }

    /// Makes everything that was appended durable, including the names of the files.
    pub(super) async fn sync(&mut self) -> Result<(), BackupError> {
        match &mut self.sink {
            Some(SegmentSink::Pieces(pieces)) => return pieces.sync().await,
            Some(SegmentSink::File(file)) => file.sync().await?,
            None => {}
        }
        Ok(self.io.disk().sync_dir(&self.dir).await?)
    }

    async fn begin_segment(&mut self) -> Result<(), BackupError> {
        let header = *self.log.segment.header();
        match &mut self.sink {
            Some(SegmentSink::Pieces(pieces)) => return pieces.roll(header).await,
            Some(SegmentSink::File(file)) => file.sync().await?,
            None => {}
        }
        let path = self.dir.join(SegmentFile::Log.name(header.number));
        self.sink = Some(SegmentSink::create_file(self.io, &path, header).await?);
        Ok(())
    }
}

pub(super) enum SegmentSink {
    File(FileWriter),
    Pieces(PieceWriter),
}

impl SegmentSink {
    /// Creates a segment file at `path`, which must not exist yet.
    pub(super) async fn create_file(
        io: &Io,
        path: &Path,
        header: SegmentHeader,
    ) -> Result<Self, DiskError> {
        let mut file = FileWriter::create(io, path).await?;
        file.write(header.encode(), 0).await?;
        Ok(Self::File(file))
    }

    /// Appends whole frames at `offset`, where the segment ends so far.
    pub(super) async fn write(&mut self, frames: Bytes, offset: u64) -> Result<(), BackupError> {
        match self {
            Self::File(file) => Ok(file.write(frames, offset).await?),
            Self::Pieces(pieces) => pieces.write(&frames).await,
        }
    }
}

/// Writes one file, and syncs it after every [`BACKUP_SYNC_BYTES`].
pub(super) struct FileWriter {
    file: Arc<dyn File>,
    unsynced_bytes: u64,
}

impl FileWriter {
    /// Creates the file at `path`, which must not exist yet.
    pub(super) async fn create(io: &Io, path: &Path) -> Result<Self, DiskError> {
        let file = io.disk().open(path, OpenOptions::CREATE_NEW).await?;
        Ok(Self { file, unsynced_bytes: 0 })
    }

    pub(super) async fn write(&mut self, bytes: Bytes, offset: u64) -> Result<(), DiskError> {
        self.unsynced_bytes += to_u64(bytes.len());
        self.file.write_all_at(vec![bytes], offset).await?;
        if self.unsynced_bytes >= BACKUP_SYNC_BYTES.get() { self.sync().await } else { Ok(()) }
    }

    pub(super) async fn sync(&mut self) -> Result<(), DiskError> {
        self.unsynced_bytes = 0;
        self.file.sync_data().await
    }
}

pub(super) fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
