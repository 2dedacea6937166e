//! A backup run, which extends a backup to a new snapshot of the source database:
//!
//! 1. Check that each backed-up log, including frames from an interrupted run, is a prefix of the source's log.
//! 2. Repair the segments that are missing, have the wrong length, or are marked as corrupt.
//! 3. Copy the new frames, saving a resume point every [`BACKUP_SAVE_INTERVAL`].
//! 4. Add the snapshot to the catalog.
//! 5. Apply new tombstones to the frames that earlier runs copied.
//! 6. Verify a fraction of the old data. This comes late so that it never delays backing up new events.
//! 7. [Prune](super::prune) the backup, if the caller asks for that.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sierradb_io::{DirLock, Io, Mono, mutant, site};

use super::catalog::Catalog;
use super::copy::{CopyEnd, LogWriter, Pace, Requirements, SegmentSink, ThrottledOrigin};
use super::error::BackupError;
use super::files::LogFiles;
use super::objects::{Location, ObjectMirror, PieceWriter, resolve_error};
use super::origin::{LogPlace, Moment, Origin};
use super::report::{OnReport, Progress, Report};
use super::source::verified_header;
use super::target::{self, TargetDisk};
use crate::base::limits::{BACKUP_SAVE_INTERVAL, OBJECTS_SAVE_INTERVAL_MS};
use crate::directory::data_dir::CATALOG_NAME;
use crate::directory::log_ends::list_dir;
use crate::directory::manifest::MANIFEST_NAME;

/// The result of a backup run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackedUp {
    /// The snapshot that was added.
    pub moment: Moment,
    /// The events and bytes that this run copied.
    pub added: Progress,
}

/// The settings of a backup run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The rate limit for copying.
    pub pace: Pace,
    /// If set, snapshots older than this are removed, with the trimmed content that only they need, and full segments
    /// are compressed. The newest snapshot always stays.
    pub keep: Option<Duration>,
}

/// The state of one backup run, which has locked the directory or raised the epoch of the objects.
pub(super) struct BackupRun<'a, O> {
    pub(super) io: &'a Io,
    pub(super) disk: &'a TargetDisk,
    pub(super) dir: &'a Path,
    /// The store that has the backup, unless `dir` is a directory.
    pub(super) objects: Option<Arc<ObjectMirror>>,
    pub(super) origin: ThrottledOrigin<'a, O>,
    pub(super) catalog: Catalog,
    pub(super) on_report: OnReport<'a>,
    keep: Option<Duration>,
    /// The oldest snapshot when the run began.
    pub(super) oldest_at_start: Option<Moment>,
    saved_at: Mono,
    /// Whether this run marked a segment as corrupt while copying new frames.
    has_new_suspects: bool,
}

/// Adds a new snapshot of `origin` to the backup at `location`, and creates the backup if that is empty or missing.
/// Durable on return.
///
/// # Errors
/// Fails with a [`BackupError`]. The backup keeps its earlier snapshots.
pub async fn back_up_to(
    io: &Io,
    origin: &mut impl Origin,
    location: Location<'_>,
    BackupOptions { pace, keep }: BackupOptions,
    on_report: OnReport<'_>,
) -> Result<BackedUp, BackupError> {
    let (disk, io) = TargetDisk::wrap(io);
    let (disk, io) = (&*disk, &io);
    let (dir, objects) = location.open(io);
    // The catalog is read before the snapshot is taken, so that it cannot be newer.
    let (_lock, catalog) = match &objects {
        Some(objects) => (None, objects.prepare_backup(on_report).await?),
        None => (Some(lock(io, dir).await?), Catalog::load(io, dir).await?),
    };
    let moment = origin.moment().await?;
    moment.sizes().validate()?;
    let catalog = match catalog {
        Some(catalog) if catalog.is_same_database(&moment) => catalog,
        Some(catalog) if catalog.snapshots().next().is_some() => {
            return Err(BackupError::OtherDatabase { dir: dir.to_owned() });
        }
        Some(_) | None => Catalog::new(&moment),
    };
    let origin = ThrottledOrigin::new(io, origin, pace);
    let (saved_at, oldest_at_start) = (io.clock().now(), catalog.snapshots().next());
    let mut run = BackupRun {
        io,
        disk,
        dir,
        objects,
        origin,
        catalog,
        on_report,
        keep,
        oldest_at_start,
        saved_at,
        has_new_suspects: false,
    };
    let added = Box::pin(run.add_snapshot(&moment))
        .await
        .map_err(|it| resolve_error(run.objects.as_deref(), it));
    if let Some(objects) = &run.objects
        && !matches!(added, Ok(_) | Err(BackupError::Objects(_)))
    {
        drop(objects.discard_uploads().await); // if this fails, the next run deletes the uploads
    }
    let added = added?;
    run.objects.as_deref().map_or(Ok(()), ObjectMirror::require_deleted)?;
    disk.report_skipped_sync(run.on_report);
    Ok(BackedUp { moment, added })
}

/// Locks `dir`, which must be empty or a backup.
async fn lock(io: &Io, dir: &Path) -> Result<DirLock, BackupError> {
    if Catalog::load(io, dir).await?.is_none() {
        target::require_empty(io, dir, &[&format!("{CATALOG_NAME}.tmp")]).await?;
    }
    let lock = target::lock(io, dir).await?;
    // A manifest means that a server has used this directory. Its logs may contain events past the ends in the catalog,
    // which a backup would truncate.
    if list_dir(io, dir).await?.iter().any(|entry| entry.name == MANIFEST_NAME) {
        return Err(BackupError::NotEmpty { dir: dir.to_owned(), name: MANIFEST_NAME.to_owned() });
    }
    Ok(lock)
}

impl<'a, O: Origin> BackupRun<'a, O> {
    pub(super) fn log_files(&self, end: CopyEnd) -> LogFiles<'a> {
        LogFiles::new(self.io, self.dir, self.objects.clone(), end)
    }

    async fn add_snapshot(&mut self, moment: &Moment) -> Result<Progress, BackupError> {
        if let Some(fault) = self.catalog.fault.take() {
            (self.on_report)(Report::SpareCatalogUsed(fault));
        }
        self.compare_with_origin(moment).await?;
        // Write the catalog before any segment, so that segments without a catalog are never mistaken for a backup.
        // Also, a killed run may have left its catalog unsynced, and after a power loss the catalog must not refer to
        // data that is truncated below.
        match &self.objects {
            Some(objects) => objects.begin_epoch(&self.catalog).await?,
            None => self.save_catalog().await?,
        }
        self.repair_suspects().await?;
        if let Some(keep) = self.keep {
            self.prepare_pruning(moment, keep).await?;
        }
        let (old_ends, old_snapshot) = (self.catalog.log_ends(), self.catalog.logs.clone());
        let previous_ms = self.catalog.snapshots().next_back().map(|previous| previous.time_ms);
        let added = self.copy_logs(moment).await?;
        self.catalog.add_snapshot(moment);
        self.save_with_spare().await?;
        // In object storage, this also confirms that all uploads have arrived.
        if self.has_new_suspects || self.objects.is_some() {
            self.repair_suspects().await?;
        }
        self.apply_erasures(&old_snapshot).await?;
        let elapsed_ms = previous_ms.map_or(0, |it| moment.time_ms.saturating_sub(it));
        self.reverify_old(&old_ends, elapsed_ms).await?;
        if let Some(keep) = self.keep {
            self.prune(moment, keep).await?;
        }
        if self.objects.is_some() {
            self.save_with_spare().await?; // deletes the pieces that this run has replaced
        }
        Ok(added)
    }

    /// Checks that each log of the source database continues the backup's last snapshot. Discards any resume point from
    /// which the source has diverged.
    async fn compare_with_origin(&mut self, moment: &Moment) -> Result<(), BackupError> {
        let mut resumed_events = 0;
        for (log, events) in self.catalog.logs.clone().into_iter().zip(moment.events.clone()) {
            let bucket_id = log.position().bucket_id;
            if let Some(point) = self.catalog.resume_point(bucket_id) {
                match self.matches_origin(&point, events).await {
                    Ok(true) => {
                        resumed_events += point.events.saturating_sub(log.events);
                        continue;
                    }
                    Ok(false) | Err(BackupError::NoFrame { .. }) => {
                        self.catalog.drop_resume_point(bucket_id);
                    }
                    Err(error) => return Err(error),
                }
            }
            if !self.matches_origin(&log, events).await? {
                return Err(BackupError::Diverged { dir: self.dir.to_owned(), bucket_id });
            }
        }
        if resumed_events > 0 {
            (self.on_report)(Report::Resumed { events: resumed_events });
        }
        Ok(())
    }

    /// Returns true if the source database's log, which has `events` events, starts with the backed-up `log`. Comparing
    /// the last frame is enough, because its checksum covers all earlier frames.
    async fn matches_origin(&mut self, log: &CopyEnd, events: u64) -> Result<bool, BackupError> {
        if log.events > events || !log.has_frames() {
            return Ok(log.events <= events);
        }
        let end = log.position();
        let last = LogPlace { offset: log.last_frame_offset, index: end.index - 1, ..end };
        let chain = log.segment.end().chain;
        match self.origin.frames(last).await {
            Ok(frames) => {
                Ok(verified_header(&frames.bytes, 0).is_ok_and(|it| it.header_crc == chain))
            }
            // If the source cannot read the last backed-up frame, compare the next frame's `prev_crc`, which is the
            // same checksum.
            Err(error @ BackupError::NoFrame { .. }) => match self.origin.frames(end).await {
                Ok(frames) => {
                    Ok(verified_header(&frames.bytes, 0).is_ok_and(|it| it.prev_crc == chain))
                }
                Err(_) => Err(error),
            },
            Err(error) => Err(error),
        }
    }

    /// Copies new frames from the source database until every backed-up log reaches the snapshot `moment`. Durable on
    /// return.
    async fn copy_logs(&mut self, moment: &Moment) -> Result<Progress, BackupError> {
        let ends = self.catalog.log_ends();
        let had: u64 = ends.iter().map(|log| log.events).sum();
        let total_events = moment.event_count().saturating_sub(had);
        let mut progress = Progress { total_events, ..Progress::default() };
        for (log, events) in ends.into_iter().zip(moment.events.clone()) {
            let mut writer = self.open_writer(log).await?;
            writer.compresses = self.keep.is_some();
            // The end positions of completed segments. They enter the catalog only with a resume point, after a sync,
            // because the catalog can be saved at any time.
            let mut full_segments = Vec::new();
            while writer.log.events < events {
                let place = writer.log.position();
                let frames = self.origin.frames(place).await?;
                writer.append(frames, events, &mut progress).await?;
                self.require_features(writer.needs).await?;
                match writer.compact().await {
                    // Compaction found corruption in frames that an earlier backup run copied. Mark the segment for
                    // repair.
                    Err(BackupError::Compaction { .. }) => {
                        self.log_files(writer.log).mark_corrupt(place.segment).await?;
                        self.has_new_suspects = true;
                    }
                    compacted => compacted?,
                }
                if writer.log.position().segment != place.segment {
                    full_segments.push(place);
                }
                (self.on_report)(Report::Copying(progress));
                if self.is_save_due() && !mutant!(self.io, resume_point_not_saved) {
                    writer.sync().await?;
                    self.record_progress(&writer, &log, &mut full_segments);
                    self.save_catalog().await?;
                }
            }
            writer.sync().await?;
            if writer.log != log {
                self.record_progress(&writer, &log, &mut full_segments);
            }
        }
        Ok(progress)
    }

    async fn open_writer(&mut self, log: CopyEnd) -> Result<LogWriter<'a>, BackupError> {
        let Some(objects) = self.objects.clone() else {
            return LogWriter::open(self.io, self.dir, log).await;
        };
        let (files, end) = (self.log_files(log), log.position());
        // Each piece repeats the header of its segment, which the catalog does not have.
        let open = || async {
            objects.truncate(log).await?;
            let start = files.segment_start(end.segment).await?;
            start.ok_or_else(|| end.no_frame_error("the segment header is corrupt"))
        };
        let start = self.with_repair(&files, end.segment, open).await?;
        let sink = SegmentSink::Pieces(PieceWriter::resume(&objects, *start.header()));
        Ok(LogWriter::new(self.io, files.dir, Some(sink), log))
    }

    /// Records the synced progress of `writer` since `start` in the catalog: the resume point, the lengths of completed
    /// segments, and the first unapplied tombstone.
    fn record_progress(
        &mut self,
        writer: &LogWriter<'_>,
        start: &CopyEnd,
        full_segments: &mut Vec<LogPlace>,
    ) {
        self.catalog.set_resume_point(writer.log);
        self.catalog.compression_note = self.catalog.compression_note.or(writer.compression_note);
        full_segments.drain(..).for_each(|end| self.catalog.set_segment_len(end));
        // The source sends frames already redacted, so tombstones must be applied only if the log has frames from
        // earlier backup runs.
        if let Some(tombstone) = writer.first_tombstone.filter(|_| start.has_frames()) {
            self.catalog.add_unapplied(start.position().bucket_id, tombstone);
        }
    }

    /// Adds the required format and features to the catalog. New removal features are saved at once, so that older
    /// releases refuse the backup before any of its files is redacted or compacted.
    pub(super) async fn require_features(
        &mut self,
        needs: Requirements,
    ) -> Result<(), BackupError> {
        if self.catalog.require_features(needs) && needs.removals.allow_removals() {
            // Do not use `save_catalog`: this write records no copy progress, so it must not reset the timer for the
            // next resume point.
            self.write_catalog().await?;
        }
        Ok(())
    }

    pub(super) fn is_save_due(&self) -> bool {
        let interval = match self.objects {
            Some(_) => Duration::from_millis(self.io.knob(
                site!("backup.save_ms"),
                OBJECTS_SAVE_INTERVAL_MS,
                0,
            )),
            None => BACKUP_SAVE_INTERVAL,
        };
        self.io.clock().now().since(self.saved_at) >= interval
    }

    /// Stores the catalog and its spare copy. In object storage, this also deletes the pieces that they do not list.
    pub(super) async fn save_with_spare(&mut self) -> Result<(), BackupError> {
        if let Some(objects) = &self.objects {
            return objects.store_and_sweep(&self.catalog).await;
        }
        self.save_catalog().await?;
        Ok(self.catalog.store_spare(self.io, self.dir).await?)
    }

    async fn write_catalog(&mut self) -> Result<(), BackupError> {
        match &self.objects {
            Some(objects) => objects.store_catalog(&self.catalog).await,
            None => Ok(self.catalog.store(self.io, self.dir).await?),
        }
    }

    /// Stores the catalog. Everything that it refers to must be durable already.
    pub(super) async fn save_catalog(&mut self) -> Result<(), BackupError> {
        self.write_catalog().await?;
        self.saved_at = self.io.clock().now();
        Ok(())
    }
}
