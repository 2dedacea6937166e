//! Writes the segments that replace corrupt segments. Each full new segment is compacted if it has enough removed
//! events.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions};
use uuid::Uuid;

use super::error::RepairError;
use super::gaps::{Gap, LostRun};
use crate::base::event::PLACEHOLDER_NAME;
use crate::base::features::{Feature, Features};
use crate::base::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_in};
use crate::base::knobs::{MAX_STAND_INS_BYTES, REPAIR_COPY_BYTES};
use crate::base::note::{self, NoteStream};
use crate::base::removal::Removal;
use crate::segment::compacted::{CompactError, RemovedContent, compact_file};
use crate::segment::event_codec::{EventFlags, NewEventRef, append_time_ns, encode_transaction};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET};
use crate::segment::frame::{self, Frame, FrameHeader, FrameKind, LogEntry};
use crate::segment::reader::{FrameReader, ReadHeaderError, ScanError, read_segment_header};

/// The name of the placeholder event that replaces a lost one. It has no payload and no metadata.
pub const LOST_EVENT_NAME: &str = PLACEHOLDER_NAME;

/// The prefix of the streams that hold placeholders for lost events whose stream is unknown. The rest of the name is
/// the stream's partition key, which no other stream has.
pub const LOST_STREAM_PREFIX: &str = "sierradb.lost.";

/// The file name suffix of a new segment until it replaces the old one.
pub(super) const NEW_SUFFIX: &str = ".new";

pub(super) fn new_name(segment: u64) -> String {
    format!("{segment:010}{NEW_SUFFIX}")
}

/// The writer of the new segments that a repair creates.
pub(super) struct NewLog<'a> {
    io: &'a Io,
    dir: &'a Path,
    active: ActiveSegment,
    file: Arc<dyn File>,
    /// Buffered bytes that are not written yet.
    pending: Vec<u8>,
    append_time_ns: u64,
    /// The space that removed events take up in the current segment.
    waste: RemovedContent,
    /// The full segments that wait for [`Self::compact`], and whether many of their events are removed.
    to_compact: Vec<(u64, bool)>,
}

impl<'a> NewLog<'a> {
    /// Starts a new log with an empty segment.
    ///
    /// # Errors
    /// Fails on a disk error, as do the other methods.
    pub(super) async fn create(
        io: &'a Io,
        dir: &'a Path,
        segment: ActiveSegment,
        append_time_ns: u64,
    ) -> Result<Self, DiskError> {
        let file = create_file(io, dir, &segment).await?;
        let pending = segment.header().encode().to_vec();
        let waste = RemovedContent::default();
        let to_compact = Vec::new();
        Ok(Self { io, dir, active: segment, file, pending, append_time_ns, waste, to_compact })
    }

    /// Continues the new segment `number` after its first `len` bytes. No placeholders may be appended afterwards.
    ///
    /// # Errors
    /// Fails if these bytes are corrupt, or on a disk error.
    pub(super) async fn reopen(
        io: &'a Io,
        dir: &'a Path,
        number: u64,
        len: u64,
    ) -> Result<Self, RepairError> {
        let path = dir.join(new_name(number));
        let file = io.disk().open(&path, OpenOptions::WRITE).await?;
        let header = match read_segment_header(file.as_ref()).await {
            Ok(header) => header,
            Err(ReadHeaderError::Disk(error)) => return Err(error.into()),
            Err(ReadHeaderError::Header(_)) => return Err(RepairError::Unreadable { path }),
        };
        let mut reader = FrameReader::open(Arc::clone(&file), ActiveSegment::new(header)).await?;
        let mut waste = RemovedContent::default();
        while reader.segment().end().end_offset < len {
            match reader.next().await {
                Ok(Some(frame)) => waste.add(&frame),
                Err(ScanError::Disk(error)) => return Err(error.into()),
                Ok(None) | Err(ScanError::Bad(_)) => return Err(RepairError::Unreadable { path }),
            }
        }
        file.set_len(len).await?;
        let (active, pending, to_compact) = (*reader.segment(), Vec::new(), Vec::new());
        Ok(Self { io, dir, active, file, pending, append_time_ns: 0, waste, to_compact })
    }

    pub(super) fn segment_number(&self) -> u64 {
        self.active.header().number
    }

    /// Appends a frame of the old log. Frames before the first lost frame keep their offsets and bytes, so the files of
    /// learners that have copied that part of the log still match.
    pub(super) async fn copy_frame(&mut self, frame: &Frame) -> Result<(), DiskError> {
        self.append_time_ns = append_time_ns(frame).unwrap_or(0).max(self.append_time_ns);
        let FrameHeader { index, term, prev_crc, kind, .. } = frame.header;
        if kind.has_events() {
            self.roll_if_full(frame.header.frame_len()).await?;
            self.waste.add(frame);
        }
        let end = self.active.end();
        if (end.next_index, end.chain) == (index, prev_crc) {
            // Copy the stored bytes, because encoding a redacted body again could choose a different mask.
            self.roll_if_full(frame.header.frame_len()).await?;
            frame.put_stored(&mut self.pending);
            return self.advance(&frame.header).await;
        }
        match kind {
            FrameKind::Transaction | FrameKind::Control => self.push(frame.entry(), term).await,
            FrameKind::NoOp => self.write(no_op(), term).await,
            // A membership entry contains its own log index, so replace it with a no-op if it cannot keep that index.
            // This is safe because the state file also stores the current members.
            FrameKind::Membership => {
                self.pad_before(index).await?;
                let is_in_place = self.active.end().next_index == index;
                self.write(if is_in_place { frame.entry() } else { no_op() }, term).await
            }
        }
    }

    /// Appends no-op entries until the next entry has at least this index.
    async fn pad_before(&mut self, index: u64) -> Result<(), DiskError> {
        while self.active.end().next_index < index {
            self.write(no_op(), self.active.end().last_term).await?;
        }
        Ok(())
    }

    /// Appends placeholders for lost events.
    pub(super) async fn fill_gap(&mut self, gap: &Gap) -> Result<(), DiskError> {
        let mut sequence = gap.first_sequence;
        for run in &gap.runs {
            self.fill_run(gap.partition, sequence, run).await?;
            sequence += run.count;
        }
        if gap.unknown > 0 {
            let run = unknown_stream_run(self.io, gap.partition, gap.unknown);
            self.fill_run(gap.partition, sequence, &run).await?;
        }
        Ok(())
    }

    async fn fill_run(
        &mut self,
        partition: u16,
        mut sequence: u64,
        run: &LostRun,
    ) -> Result<(), DiskError> {
        let end = run.first_version + run.count;
        let mut version = run.first_version;
        while version < end {
            let count = self.placeholders_per_frame(run).min(end - version);
            let body =
                placeholder_body(self.io, run, version..version + count, self.append_time_ns);
            let events = u16::try_from(count).unwrap_or(u16::MAX);
            let entry = LogEntry::transaction(partition, events, sequence, 0, body);
            self.push(entry, self.active.end().last_term).await?;
            version += count;
            sequence += count;
        }
        Ok(())
    }

    /// Appends `ending`, pads with no-op entries up to `members_index`, and syncs the data but not the directory.
    pub(super) async fn finish(
        &mut self,
        ending: &[LogEntry],
        members_index: u64,
    ) -> Result<(), DiskError> {
        for entry in ending {
            self.push(entry.clone(), self.active.end().last_term).await?;
        }
        self.pad_before(members_index + 1).await?;
        self.sync().await.map(drop)
    }

    /// Makes the frames so far durable, and returns the length of the last segment.
    pub(super) async fn sync(&mut self) -> Result<u64, DiskError> {
        self.flush().await?;
        self.file.sync_data().await?;
        Ok(self.active.end().end_offset)
    }

    /// Compacts the full segments in which enough events are erased or trimmed, or all of them in a database with
    /// compression. `reopen` cannot continue a compacted segment.
    pub(super) async fn compact(&mut self, features: Features) -> Result<(), DiskError> {
        self.to_compact
            .retain(|(_, has_waste)| *has_waste || features.contains(Feature::Compression));
        for (number, _) in std::mem::take(&mut self.to_compact) {
            let name = new_name(number);
            match compact_file(self.io, self.dir, &name, number, |_, _| EventFlags::NONE).await {
                Ok(()) => {}
                Err(CompactError::Disk(error)) => return Err(error),
                Err(error) => {
                    tracing::warn!(segment = number, %error, "failed to compact a repaired segment; the server tries again. Check the disk");
                }
            }
        }
        Ok(())
    }

    fn placeholders_per_frame(&self, run: &LostRun) -> u64 {
        let one =
            placeholder_event(run, &placeholder_content(run), 0, Uuid::nil(), 0).encoded_len();
        let room = MAX_STAND_INS_BYTES.get().min(self.active.header().segment_size_bytes / 4);
        (room / u64::try_from(one).unwrap_or(u64::MAX)).max(1)
    }

    async fn push(&mut self, mut entry: LogEntry, term: u64) -> Result<(), DiskError> {
        // Mark all earlier entries as committed, because the whole new log is synced before it is used.
        entry.fields.commit_hint = self.active.end().next_index - 1;
        self.write(entry, term).await
    }

    async fn write(&mut self, entry: LogEntry, term: u64) -> Result<(), DiskError> {
        self.roll_if_full(entry.frame_len()).await?;
        let place = self.active.next_position(term.max(self.active.end().last_term));
        let header = frame::append(&entry, place, &mut self.pending);
        self.advance(&header).await
    }

    async fn roll_if_full(&mut self, len: u64) -> Result<(), DiskError> {
        if !self.active.fits(len) {
            self.flush().await?;
            self.file.sync_data().await?;
            let has_waste =
                std::mem::take(&mut self.waste).is_worth_compacting(self.active.end().end_offset);
            self.to_compact.push((self.segment_number(), has_waste));
            self.active = ActiveSegment::new(self.active.roll().next_header());
            self.file = create_file(self.io, self.dir, &self.active).await?;
            self.pending = self.active.header().encode().to_vec();
        }
        Ok(())
    }

    async fn advance(&mut self, header: &FrameHeader) -> Result<(), DiskError> {
        self.active.push(header.header_crc, header.frame_len(), header.term);
        if to_u64(self.pending.len()) >= REPAIR_COPY_BYTES.get() {
            self.flush().await
        } else {
            Ok(())
        }
    }

    async fn flush(&mut self) -> Result<(), DiskError> {
        let bytes = Bytes::from(std::mem::take(&mut self.pending));
        let end = self.active.end().end_offset.max(FIRST_FRAME_OFFSET);
        let offset = end - to_u64(bytes.len());
        self.file.write_all_at(vec![bytes], offset).await
    }
}

/// Returns a no-op entry, encoded exactly as on every replica.
fn no_op() -> LogEntry {
    LogEntry::without_events(FrameKind::NoOp, 0, Bytes::new())
}

/// Returns a `LostRun` that assigns `count` lost events, whose original stream is unknown, to a new stream with a
/// unique name.
pub(super) fn unknown_stream_run(io: &Io, partition: u16, count: u64) -> LostRun {
    let partition_key = uuid_v7_with_partition_hash_in(io, partition);
    LostRun::new(format!("{LOST_STREAM_PREFIX}{partition_key}").into(), partition_key, count)
}

/// Encodes a transaction body that stores `removal` at `version` of the bucket's internal removal stream.
pub(super) fn note_body(
    io: &Io,
    bucket_id: u16,
    version: u64,
    removal: Removal,
    time_ns: u64,
) -> Bytes {
    let run = LostRun::new(NoteStream::Removals.id().to_bytes(), note::key_of(bucket_id), 1);
    placeholder_body(io, &LostRun { note: Some(removal), ..run }, version..version + 1, time_ns)
}

/// Returns the event name and the payload to write in place of each lost event in `run`.
fn placeholder_content(run: &LostRun) -> (&'static str, Bytes) {
    run.note.as_ref().map_or((LOST_EVENT_NAME, Bytes::new()), Removal::encode)
}

fn placeholder_body(io: &Io, run: &LostRun, versions: std::ops::Range<u64>, time_ns: u64) -> Bytes {
    let (hash, content) = (uuid_to_partition_hash(run.partition_key), placeholder_content(run));
    let event = |version| {
        placeholder_event(run, &content, version, uuid_v7_with_partition_hash_in(io, hash), time_ns)
    };
    let events: Vec<_> = versions.map(event).collect();
    encode_transaction(run.partition_key, time_ns, &events)
}

fn placeholder_event<'a>(
    run: &'a LostRun,
    (name, payload): &'a (&'static str, Bytes),
    version: u64,
    event_id: Uuid,
    time_ns: u64,
) -> NewEventRef<'a> {
    NewEventRef {
        event_id,
        stream_version: version,
        timestamp_ns: time_ns,
        flags: EventFlags::TIMESTAMP_ASSIGNED.with(EventFlags::ID_ASSIGNED),
        stream_id: &run.stream_id,
        name: name.as_bytes(),
        extensions: &[],
        metadata: &[],
        payload,
    }
}

/// Creates an empty file for a new segment, truncating any leftover from an earlier attempt.
async fn create_file(
    io: &Io,
    dir: &Path,
    segment: &ActiveSegment,
) -> Result<Arc<dyn File>, DiskError> {
    let path: PathBuf = dir.join(new_name(segment.header().number));
    let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
    file.set_len(0).await?;
    Ok(file)
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
