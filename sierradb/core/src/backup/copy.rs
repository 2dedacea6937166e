//! Logs on their way from an origin into files: every frame and every link is checked, and the files are the same as there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, Mono, OpenOptions, mutant};

use super::error::BackupError;
use super::origin::{Frames, LogPlace, Moment, Origin};
use super::source::{len_of, sound};
use crate::data_dir::bucket_dir;
use crate::limits::BACKUP_SYNC_BYTES;
use crate::segment::file::{ActiveSegment, SegmentFile, SegmentHeader};
use crate::store::folders::create_dirs;

/// How fast logs are copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pace {
    /// At most; 0 for as fast as it goes.
    pub bytes_per_second: u64,
}

/// How far a copy is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Events that were copied.
    pub events: u64,
    /// Of so many.
    pub total_events: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// Is told of progress.
pub type OnProgress<'a> = &'a mut (dyn FnMut(Progress) + Send);

/// Where the copy of a log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Copied {
    /// Of its header only number and sizes are kept.
    pub(super) segment: ActiveSegment,
    /// Where its last frame begins; 0 if it has none, and no file.
    pub(super) last_frame_offset: u64,
    pub(super) events: u64,
}

impl Copied {
    /// Nothing of this bucket.
    pub(super) fn nothing(moment: &Moment, bucket_id: u16) -> Self {
        let (size, partitions) = (moment.segment_size_bytes, moment.partition_count.into());
        let segment = ActiveSegment::new(SegmentHeader::first(bucket_id + 1, size, partitions));
        Self { segment, last_frame_offset: 0, events: 0 }
    }

    pub(super) fn has_frames(&self) -> bool {
        self.last_frame_offset > 0
    }

    pub(super) fn place(&self) -> LogPlace {
        let (header, end) = (self.segment.header(), self.segment.end());
        let (bucket_id, segment) = (header.group - 1, header.number);
        LogPlace { bucket_id, segment, offset: end.end_offset, index: end.next_index }
    }
}

/// One pass over all logs.
pub(super) struct Copier<'a> {
    io: &'a Io,
    /// Where their folders lie; `None` if they are only read.
    dir: Option<&'a Path>,
    pace: Pace,
    /// Before then no more is asked for.
    due: Mono,
    on_progress: OnProgress<'a>,
    pub(super) progress: Progress,
    /// By partition, as far as it had events in this pass.
    pub(super) next_sequences: BTreeMap<u16, u64>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        io: &'a Io,
        dir: Option<&'a Path>,
        pace: Pace,
        on_progress: OnProgress<'a>,
    ) -> Self {
        let (progress, next_sequences) = (Progress::default(), BTreeMap::new());
        Self { io, dir, pace, due: io.clock().now(), on_progress, progress, next_sequences }
    }

    /// Continues `logs` until they have the events of `moment`. Durable on return.
    pub(super) async fn copy(
        &mut self,
        origin: &mut impl Origin,
        logs: &mut [Copied],
        moment: &Moment,
    ) -> Result<(), BackupError> {
        let had: u64 = logs.iter().map(|log| log.events).sum();
        self.progress.total_events = moment.event_count().saturating_sub(had);
        for (log, events) in logs.iter_mut().zip(moment.events.iter().copied()) {
            let dir = self.dir.map(|dir| bucket_dir(dir, log.place().bucket_id));
            let mut writer = Writer { io: self.io, dir, file: None, unsynced_bytes: 0 };
            writer.open(log).await?;
            while log.events < events {
                self.io.clock().sleep_until(self.due).await;
                let began = self.io.clock().now();
                let frames = origin.frames(log.place()).await?;
                let len = self.take(frames, (log, events), &mut writer).await?;
                let nanos =
                    len.saturating_mul(1_000_000_000).checked_div(self.pace.bytes_per_second);
                self.due = began + Duration::from_nanos(nanos.unwrap_or(0));
                self.progress.bytes += len;
                (self.on_progress)(self.progress);
            }
            writer.close().await?;
        }
        Ok(())
    }

    /// Adds frames to `log` while it has fewer than `events`; returns their bytes.
    async fn take(
        &mut self,
        Frames { segment, bytes }: Frames,
        (log, events): (&mut Copied, u64),
        writer: &mut Writer<'_>,
    ) -> Result<u64, BackupError> {
        let is_rolled = segment != log.place().segment;
        if is_rolled {
            if segment != log.place().of_next_segment().segment || !log.has_frames() {
                return Err(log.place().lacks(format!("segment {segment} was read")));
            }
            log.segment = ActiveSegment::new(log.segment.roll().next_header());
        }
        if is_rolled || !log.has_frames() {
            writer.begin(log.segment.header()).await?;
        }
        let (start, mut len) = (log.place().offset, 0);
        while log.events < events && (len == 0 || len < bytes.len()) {
            let place = log.place();
            let header = sound(&bytes, len).map_err(|cause| place.lacks(cause))?;
            log.segment.follow(&header, place.offset).map_err(|cause| place.lacks(cause))?;
            log.last_frame_offset = place.offset;
            log.events += u64::from(header.event_count);
            self.progress.events += u64::from(header.event_count);
            if log.events > events {
                return Err(place.lacks("the moment lies inside of its transaction"));
            }
            if header.event_count > 0 {
                self.next_sequences.insert(header.partition, header.next_sequence());
            }
            len += len_of(&header);
        }
        writer.write(bytes.slice(..len), start).await?;
        Ok(log.place().offset - start)
    }
}

/// The files of one log.
struct Writer<'a> {
    io: &'a Io,
    dir: Option<PathBuf>,
    file: Option<Arc<dyn File>>,
    unsynced_bytes: u64,
}

impl Writer<'_> {
    /// Takes away what an interrupted copy has left behind `log`.
    async fn open(&mut self, log: &Copied) -> Result<(), BackupError> {
        let (Some(dir), disk) = (&self.dir, self.io.disk()) else { return Ok(()) };
        create_dirs(self.io, dir).await?;
        let last = if log.has_frames() { log.place().segment } else { 0 };
        for entry in disk.list(dir).await? {
            if SegmentFile::parse(&entry.name).is_some_and(|(_, number)| number > last) {
                disk.remove(&dir.join(&entry.name)).await?;
            }
        }
        if log.has_frames() {
            let file =
                disk.open(&dir.join(SegmentFile::Log.name(last)), OpenOptions::WRITE).await?;
            file.set_len(log.place().offset).await?;
            self.file = Some(file);
        }
        Ok(())
    }

    async fn begin(&mut self, header: &SegmentHeader) -> Result<(), DiskError> {
        self.sync().await?;
        let Some(dir) = &self.dir else { return Ok(()) };
        let path = dir.join(SegmentFile::Log.name(header.number));
        self.file = Some(self.io.disk().open(&path, OpenOptions::CREATE_NEW).await?);
        self.write(header.encode(), 0).await
    }

    async fn write(&mut self, bytes: Bytes, offset: u64) -> Result<(), DiskError> {
        let Some(file) = &self.file else { return Ok(()) };
        self.unsynced_bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        file.write_all_at(vec![bytes], offset).await?;
        if self.unsynced_bytes >= BACKUP_SYNC_BYTES { self.sync().await } else { Ok(()) }
    }

    async fn sync(&mut self) -> Result<(), DiskError> {
        self.unsynced_bytes = 0;
        match &self.file {
            Some(file) if !mutant!(self.io, copy_not_synced) => file.sync_data().await,
            Some(_) | None => Ok(()),
        }
    }

    async fn close(mut self) -> Result<(), DiskError> {
        self.sync().await?;
        match &self.dir {
            Some(dir) => self.io.disk().sync_dir(dir).await,
            None => Ok(()),
        }
    }
}
