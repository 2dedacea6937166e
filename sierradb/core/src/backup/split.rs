//! Restores a backup with more buckets, by dividing each of its logs into several *parts*.
//!
//! The new bucket count is a multiple of the old one, so each new bucket gets its partitions from one old bucket. Its log
//! keeps the order of the old log, and append times still never decrease. A transaction keeps its partition, its
//! sequences and its body; only its place in the log is new. [`notes`] handles the server's own records. No-op entries
//! and membership changes are dropped, because they describe the old replicas.
//!
//! The restore reads one old log at a time, and buffers 64 KiB for each part. It fails if the new logs would not trim
//! the same events with the same chance of an undo, which can happen only after more than 2,048 batches of trims were
//! pending at once.

mod bucket_log;
mod notes;

use std::path::Path;

use sierradb_io::Io;

use self::bucket_log::SplitLog;
use super::copy::{CopyEnd, Requirements};
use super::error::BackupError;
use super::files::LogFiles;
use super::mirror::frames_after;
use super::origin::{LogPlace, Snapshot};
use super::report::{OnReport, Progress, Report};
use super::restore::{FrameFilter, RestoreOptions};
use crate::base::limits::MAX_BUCKET_COUNT;
use crate::base::note::count_with_hidden;
use crate::index::removed::frames::has_notes;
use crate::index::removed::{EventSet, RemovalState};
use crate::segment::event_codec::append_time_ns;
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, Frame, FrameKind};

/// The remedy for data that cannot be divided.
const REMEDY: &str =
    "restore without --buckets, and use dump and import to change the bucket count";

/// Asks a restore for more buckets than the backup has.
#[derive(Debug, Clone, Copy)]
pub struct MoreBuckets {
    /// The new number of buckets: a multiple of the old one that divides the partition count.
    pub bucket_count: u16,
    /// Creates what divides the saved progress of consumer groups.
    pub groups: fn() -> Box<dyn GroupSplitter>,
}

pub(super) struct Split {
    pub(super) bucket_count: u16,
    pub(super) groups: Box<dyn GroupSplitter>,
}

/// Divides the notes of the stream `progress`, whose payloads this crate does not understand.
pub trait GroupSplitter: Send {
    /// Adds the payload of the next note of an old bucket. The payload of a placeholder is empty.
    fn add(&mut self, payload: &[u8]);

    /// Returns the payloads of each new bucket, and resets itself for the next old bucket.
    ///
    /// # Errors
    /// Returns the reason why the notes cannot be divided.
    fn finish(&mut self, shape: SplitShape) -> Result<Vec<Vec<Vec<u8>>>, String>;
}

/// How one bucket is divided: its n-th partition goes to the part `n % parts`.
#[derive(Debug, Clone, Copy)]
pub struct SplitShape {
    /// The number of partitions of the old bucket.
    pub partitions: usize,
    /// The number of new buckets, which divides `partitions`.
    pub parts: usize,
    /// The database's limit for one transaction.
    pub max_transaction_bytes: u64,
}

impl Split {
    /// Fails unless `moment` can be restored with this bucket count and these options.
    pub(super) fn check(
        &self,
        snapshot: &Snapshot,
        options: RestoreOptions,
    ) -> Result<(), BackupError> {
        let (partitions, old) = (snapshot.partition_count, snapshot.sizes().bucket_count);
        let has_hidden = |buckets| count_with_hidden(partitions, buckets).is_some();
        let is_possible = |new: &u16| {
            new.is_multiple_of(old)
                && partitions.is_multiple_of(*new)
                && has_hidden(*new) == has_hidden(old)
        };
        let possible: Vec<u16> = (old..=MAX_BUCKET_COUNT).filter(is_possible).collect();
        if !possible.contains(&self.bucket_count) {
            let counts: Vec<_> = possible.iter().map(u16::to_string).collect();
            return Err(self.split_error(format!(
                "the backup has partition.count = {partitions} and bucket.count = {old}, which allows only these counts: {}. \
                 For any other count, use dump and import",
                counts.join(", ")
            )));
        }
        if options.accept_holes {
            let cause = "--accept-hole cannot change the bucket count; restore without --buckets, back up the restored server, \
                         and restore that backup with --buckets";
            return Err(self.split_error(cause.to_owned()));
        }
        Ok(())
    }

    fn split_error(&self, cause: String) -> BackupError {
        BackupError::Split { bucket_count: self.bucket_count, cause }
    }
}

pub(super) struct SplitWriter<'a> {
    io: &'a Io,
    snapshot: &'a Snapshot,
    split: &'a mut Split,
    source: &'a LogFiles<'a>,
    old_count: u16,
    /// The new buckets in the order of their ids. The first one has the id of the old bucket.
    parts: Vec<SplitLog<'a>>,
    /// The removals of the old bucket at the snapshot, if the backup uses trims.
    removed: Option<&'a RemovalState>,
    /// The append time of the last transaction that was read.
    time_ns: u64,
}

impl<'a> SplitWriter<'a> {
    /// Creates the new buckets for `source` in the data directory `dir`.
    pub(super) async fn open(
        source: &'a LogFiles<'a>,
        dir: &Path,
        snapshot: &'a Snapshot,
        split: &'a mut Split,
        removed: Option<&'a RemovalState>,
        compresses: bool,
    ) -> Result<Self, BackupError> {
        let (io, old_count, mut parts) = (source.io, snapshot.sizes().bucket_count, Vec::new());
        for bucket_id in
            (source.end.position().bucket_id..split.bucket_count).step_by(old_count.into())
        {
            let start = CopyEnd::empty(snapshot, bucket_id);
            parts.push(SplitLog::open(io, dir, start, removed, compresses).await?);
        }
        Ok(Self { io, snapshot, split, source, old_count, parts, removed, time_ns: 0 })
    }

    /// Copies the first `events` events of the old log, as `filter` changes them. Returns the ends of the new logs,
    /// and adds their features to `needs`. Durable on return.
    pub(super) async fn copy(
        mut self,
        mut events: u64,
        filter: FrameFilter<'_>,
        needs: &mut Requirements,
        progress: &mut Progress,
        on_report: OnReport<'_>,
    ) -> Result<Vec<CopyEnd>, BackupError> {
        let mut segment =
            CopyEnd::empty(self.snapshot, self.source.end.position().bucket_id).segment;
        let mut reader = self.source.reader();
        while events > 0 {
            let frames = frames_after(&mut reader, LogPlace::end_of(&segment)).await?;
            if frames.segment != segment.header().number {
                segment = ActiveSegment::new(segment.roll().next_header());
            }
            for frame in frame::decode_all(&frames.bytes) {
                let (place, count) = (LogPlace::end_of(&segment), frame.header.event_count.into());
                segment
                    .try_advance(&frame.header, place.offset)
                    .map_err(|it| place.no_frame_error(it))?;
                events = events.checked_sub(count).ok_or_else(|| {
                    place.no_frame_error("the snapshot ends inside this transaction")
                })?;
                progress.events += count;
                progress.bytes += frame.header.frame_len();
                self.add(&filter.apply(frame)?, place).await?;
                if events == 0 {
                    break;
                }
            }
            on_report(Report::Copying(*progress));
        }
        self.write_progress().await?;
        self.check_trims()?;
        let mut ends = Vec::new();
        for part in self.parts {
            ends.push(part.finish(needs).await?);
        }
        Ok(ends)
    }

    async fn add(&mut self, frame: &Frame, place: LogPlace) -> Result<(), BackupError> {
        match frame.header.kind {
            FrameKind::Transaction => {}
            FrameKind::NoOp | FrameKind::Membership => return Ok(()),
            FrameKind::Control => {
                return Err(self.unsupported_error("an unknown kind of log entry"));
            }
        }
        self.time_ns = append_time_ns(frame).unwrap_or(self.time_ns);
        // This also holds for the hidden partition, because the bucket count divides the partition count.
        let partition = frame.header.partition;
        if partition % self.old_count != place.bucket_id {
            return Err(
                place.no_frame_error(format!("partition {partition} belongs to another bucket"))
            );
        }
        if has_notes(frame, self.snapshot.partition_count.into()) {
            return self.add_notes(frame, place).await;
        }
        self.log_for(partition).push(frame.entry()).await
    }

    fn log_for(&mut self, partition: u16) -> &mut SplitLog<'a> {
        let nth = usize::from(partition / self.old_count) % self.parts.len();
        self.parts.get_mut(nth).expect("a remainder is less than the length")
    }

    /// Fails unless the new logs trim the same events as the old one, and can undo the same trims. They can differ if the
    /// old bucket had so many pending trims that it extended some of their grace periods.
    fn check_trims(&self) -> Result<(), BackupError> {
        let Some(old) = self.removed else { return Ok(()) };
        let (mut trimmed, mut undoable) = (EventSet::default(), EventSet::default());
        for part in &self.parts {
            trimmed.merge(part.removed.collect_events(|it| it.trimmed.clone()));
            undoable.merge(part.removed.collect_events(|it| it.undoable.clone()));
        }
        let is_same = trimmed == old.collect_events(|it| it.trimmed.clone())
            && undoable == old.collect_events(|it| it.undoable.clone());
        if is_same {
            return Ok(());
        }
        Err(self.unsupported_error("trims whose grace periods would change"))
    }

    fn unsupported_error(&self, what: &str) -> BackupError {
        let bucket_id = self.source.end.position().bucket_id;
        self.split.split_error(format!("bucket {bucket_id} of the backup has {what}; {REMEDY}"))
    }
}
