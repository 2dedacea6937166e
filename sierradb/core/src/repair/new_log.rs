//! Writes replacement segments next to the corrupt ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions, mutant};
use uuid::Uuid;

use super::gaps::{Gap, LostRun};
use crate::base::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_in};
use crate::base::limits::{MAX_STAND_INS_BYTES, REPAIR_COPY_BYTES};
use crate::segment::event_codec::{EventFlags, NewEventRef, append_time_ns, encode_transaction};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET};
use crate::segment::frame::{self, Frame, FrameHeader, FrameKind, LogEntry};

/// Name of the event that stands in the place of one that is lost. It has no payload and no metadata.
pub const LOST_EVENT_NAME: &str = "sierradb.lost";

/// Stand-ins for events of which nobody knows the stream are in streams of their own, whose names begin like this and end
/// with their partition key, which no other stream has.
pub const LOST_STREAM_PREFIX: &str = "sierradb.lost.";

/// End of the name of a segment until it replaces another.
pub(super) const NEW_SUFFIX: &str = ".new";

/// That name.
pub(super) fn new_name(segment: u64) -> String {
    format!("{segment:010}{NEW_SUFFIX}")
}

/// A log under construction.
pub(super) struct NewLog<'a> {
    io: &'a Io,
    dir: &'a Path,
    active: ActiveSegment,
    file: Arc<dyn File>,
    /// What is not written yet.
    pending: Vec<u8>,
    append_time_ns: u64,
}

impl<'a> NewLog<'a> {
    /// Begins with an empty segment.
    ///
    /// # Errors
    /// The disk's, here and below.
    pub(super) async fn create(
        io: &'a Io,
        dir: &'a Path,
        (segment, append_time_ns): (ActiveSegment, u64),
    ) -> Result<Self, DiskError> {
        let file = create(io, dir, &segment).await?;
        let pending = segment.header().encode().to_vec();
        Ok(Self { io, dir, active: segment, file, pending, append_time_ns })
    }

    /// Appends a frame of the old log. Until the first lost frame, it keeps its place and its bytes, so learners that have
    /// copied the log so far still have the same files.
    pub(super) async fn keep(&mut self, frame: &Frame) -> Result<(), DiskError> {
        self.append_time_ns = append_time_ns(frame).unwrap_or(0).max(self.append_time_ns);
        let FrameHeader { index, term, prev_crc, kind, .. } = frame.header;
        let end = self.active.end();
        if (end.next_index, end.chain) == (index, prev_crc) {
            // A redacted body could get another mask, so the frame is not built again.
            self.make_room(frame.header.frame_len()).await?;
            frame.put_stored(&mut self.pending);
            return self.advance(&frame.header).await;
        }
        match kind {
            FrameKind::Transaction | FrameKind::Control => self.push(frame.entry(), term).await,
            FrameKind::NoOp => self.write(no_op(), term).await,
            // A change of members names its own index, so it cannot move. The state file has the members in force.
            FrameKind::Membership => {
                self.pad_before(index).await?;
                let is_in_place = self.active.end().next_index == index;
                self.write(if is_in_place { frame.entry() } else { no_op() }, term).await
            }
        }
    }

    /// Appends entries without effect until the next entry has at least this index.
    pub(super) async fn pad_before(&mut self, index: u64) -> Result<(), DiskError> {
        while self.active.end().next_index < index {
            self.write(no_op(), self.active.end().last_term).await?;
        }
        Ok(())
    }

    /// Appends stand-ins for lost events.
    pub(super) async fn fill(&mut self, gap: &Gap) -> Result<(), DiskError> {
        let mut sequence = gap.first_sequence;
        for run in &gap.runs {
            self.fill_run(gap.partition, sequence, run).await?;
            sequence += run.count;
        }
        if gap.unknown > 0 {
            let partition_key = uuid_v7_with_partition_hash_in(self.io, gap.partition);
            let stream_id = format!("{LOST_STREAM_PREFIX}{partition_key}").into();
            let (first_version, count) = (0, gap.unknown);
            let run = LostRun { stream_id, partition_key, first_version, count };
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
            let count = self.stand_ins_at_once(run).min(end - version);
            let body = self.stand_ins(run, version..version + count);
            let events = u16::try_from(count).unwrap_or(u16::MAX);
            let entry = LogEntry::transaction(partition, events, sequence, 0, body);
            self.push(entry, self.active.end().last_term).await?;
            version += count;
            sequence += count;
        }
        Ok(())
    }

    /// Writes what is left; all is durable on return, but for the names. Returns the number of the last segment.
    pub(super) async fn finish(mut self) -> Result<u64, DiskError> {
        self.flush().await?;
        if !mutant!(self.io, repair_not_synced) {
            self.file.sync_data().await?;
        }
        Ok(self.active.header().number)
    }

    fn stand_ins_at_once(&self, run: &LostRun) -> u64 {
        let one = stand_in(run, 0, (Uuid::nil(), 0)).encoded_len();
        let room = MAX_STAND_INS_BYTES.min(self.active.header().segment_size_bytes / 4);
        (room / u64::try_from(one).unwrap_or(u64::MAX)).max(1)
    }

    fn stand_ins(&self, run: &LostRun, versions: std::ops::Range<u64>) -> Bytes {
        let hash = uuid_to_partition_hash(run.partition_key);
        let event = |version| {
            let event_id = uuid_v7_with_partition_hash_in(self.io, hash);
            stand_in(run, version, (event_id, self.append_time_ns))
        };
        let events: Vec<_> = versions.map(event).collect();
        encode_transaction(run.partition_key, self.append_time_ns, &events)
    }

    async fn push(&mut self, mut entry: LogEntry, term: u64) -> Result<(), DiskError> {
        // All of the new log is durable before it is used.
        entry.fields.commit_hint = self.active.end().next_index - 1;
        self.write(entry, term).await
    }

    async fn write(&mut self, entry: LogEntry, term: u64) -> Result<(), DiskError> {
        self.make_room(entry.frame_len()).await?;
        let place = self.active.place(term.max(self.active.end().last_term));
        let header = frame::append(&entry, place, &mut self.pending);
        self.advance(&header).await
    }

    async fn make_room(&mut self, len: u64) -> Result<(), DiskError> {
        if !self.active.fits(len) {
            self.flush().await?;
            self.file.sync_data().await?;
            self.active = ActiveSegment::new(self.active.roll().next_header());
            self.file = create(self.io, self.dir, &self.active).await?;
            self.pending = self.active.header().encode().to_vec();
        }
        Ok(())
    }

    async fn advance(&mut self, header: &FrameHeader) -> Result<(), DiskError> {
        self.active.push(header.header_crc, header.frame_len(), header.term);
        if wide(self.pending.len()) >= REPAIR_COPY_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), DiskError> {
        let bytes = Bytes::from(std::mem::take(&mut self.pending));
        let end = self.active.end().end_offset.max(FIRST_FRAME_OFFSET);
        let offset = end - wide(bytes.len());
        self.file.write_all_at(vec![bytes], offset).await
    }
}

/// An entry without effect, with the bytes that every replica gives it.
fn no_op() -> LogEntry {
    LogEntry::without_events(FrameKind::NoOp, 0, Bytes::new())
}

fn stand_in(run: &LostRun, version: u64, (event_id, time_ns): (Uuid, u64)) -> NewEventRef<'_> {
    NewEventRef {
        event_id,
        stream_version: version,
        timestamp_ns: time_ns,
        flags: EventFlags::TIMESTAMP_ASSIGNED.with(EventFlags::ID_ASSIGNED),
        stream_id: &run.stream_id,
        name: LOST_EVENT_NAME.as_bytes(),
        extensions: &[],
        metadata: &[],
        payload: &[],
    }
}

/// An empty file for a new segment, whatever an earlier attempt has left there.
async fn create(io: &Io, dir: &Path, segment: &ActiveSegment) -> Result<Arc<dyn File>, DiskError> {
    let path: PathBuf = dir.join(new_name(segment.header().number));
    let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
    file.set_len(0).await?;
    Ok(file)
}

fn wide(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
