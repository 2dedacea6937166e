//! A backup run, which extends a backup to a new snapshot of the source database:
//!
//! 1. Check that each backed-up log, including frames from an interrupted run, is a prefix of the source's log.
//! 2. Repair the segments that are missing, have the wrong length, or are marked as corrupt.
//! 3. Copy the new frames, saving a resume point every [`BACKUP_SAVE_INTERVAL`].
//! 4. Add the snapshot to the catalog.
//! 5. Apply new tombstones to the frames that earlier runs copied.
//! 6. Verify a fraction of the old data. This comes late so that it never delays backing up new events.
//! 7. [Prune](super::prune) the backup, if the caller asks for that.
//!
//! A [continuous backup](super::follow) then repeats these steps, each at its own interval.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sierradb_io::{DirLock, Io, Mono, site};

use super::catalog::Catalog;
use super::copy::{CopyEnd, LogWriter, Pace, Requirements, SegmentSink, ThrottledOrigin};
use super::error::BackupError;
use super::files::LogFiles;
use super::follow::Following;
use super::objects::pieces::small_piece_bytes;
use super::objects::{Location, ObjectMirror, PieceWriter, resolve_error};
use super::origin::{Closed, Cut, Frames, LogPlace, Origin, Snapshot};
use super::report::{OnReport, Progress, Report};
use super::source::verified_header;
use super::target::{self, TargetDisk};
use crate::base::limits::{BACKUP_SAVE_INTERVAL, OBJECTS_SAVE_INTERVAL_MS, SMALL_UPLOADS};
use crate::directory::data_dir::CATALOG_NAME;
use crate::directory::log_ends::list_dir;
use crate::directory::manifest::MANIFEST_NAME;
use crate::index::removed::frames::has_notes;
use crate::segment::event_codec::append_time_ns;
use crate::segment::frame;

/// The result of a backup run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackedUp {
    /// The snapshot that was added.
    pub snapshot: Snapshot,
    /// The events and bytes that this run copied.
    pub added: Progress,
}

/// The settings of a backup run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// The rate limit for copying.
    pub pace: Pace,
    /// If set, the backup keeps only what a restore to a moment of at most this age needs. Older snapshots but the newest
    /// of them are removed, with the trimmed content that only they need, and full segments are compressed.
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
    /// It is shared with the work that runs beside the copy.
    pub(super) on_report: Arc<dyn Fn(Report) + Send + Sync + 'a>,
    pub(super) keep: Option<Duration>,
    /// The oldest snapshot when the run began, or when it last pruned.
    pub(super) oldest_at_start: Option<Snapshot>,
    /// The ends of the logs at the snapshot up to which tombstones were last applied.
    pub(super) erased_ends: Vec<CopyEnd>,
    saved_at: Mono,
    /// Whether this run marked a segment as corrupt while copying new frames.
    pub(super) has_new_suspects: bool,
    pub(super) following: Option<Following>,
    append_lock: Arc<tokio::sync::Mutex<()>>,
}

/// A log that is being extended.
struct LogCopy<'a> {
    writer: LogWriter<'a>,
    start: CopyEnd,
    /// The ends of the completed segments. They enter the catalog only with a resume point, after a sync, because the
    /// catalog can be saved at any time.
    full_segments: Vec<LogPlace>,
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
    options: BackupOptions,
    on_report: OnReport<'_>,
) -> Result<BackedUp, BackupError> {
    run_backup(io, origin, location, options, None, on_report).await
}

/// Implements [`back_up_to`], and with `following` a continuous backup.
pub(super) async fn run_backup(
    io: &Io,
    origin: &mut impl Origin,
    location: Location<'_>,
    BackupOptions { pace, keep }: BackupOptions,
    following: Option<Following>,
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
    let cut = origin.cut().await?;
    let snapshot = cut.snapshot.clone();
    if let (Some(objects), Some(_)) = (&objects, &following) {
        objects.remember_small_pieces();
    }
    snapshot.sizes().validate()?;
    let catalog = match catalog {
        Some(catalog) if catalog.is_same_database(&snapshot) => catalog,
        Some(catalog) if catalog.snapshots().next().is_some() => {
            return Err(BackupError::OtherDatabase { dir: dir.to_owned() });
        }
        Some(_) | None => Catalog::new(&snapshot),
    };
    let origin = ThrottledOrigin::new(io, origin, pace);
    let (saved_at, oldest_at_start) = (io.clock().now(), catalog.snapshots().next());
    let on_report = Mutex::new(on_report);
    let mut run = BackupRun {
        io,
        disk,
        dir,
        objects,
        origin,
        erased_ends: catalog.logs.clone(),
        catalog,
        on_report: Arc::new(move |it| on_report.lock().unwrap_or_else(PoisonError::into_inner)(it)),
        keep,
        oldest_at_start,
        saved_at,
        has_new_suspects: false,
        following,
        append_lock: Arc::default(),
    };
    let added = Box::pin(async {
        let added = run.add_snapshot(&cut).await?;
        run.follow_until_stopped(snapshot.clone()).await.map(|()| added)
    });
    let added = added.await.map_err(|it| resolve_error(run.objects.as_deref(), it));
    if run.has_stopped() {
        // Leave no erased content, no outdated spare catalog, and no pieces that merges have replaced.
        run.following = None;
        run.objects.iter().for_each(|it| it.retry_deletions());
        let ended = Box::pin(async {
            run.apply_erasures().await?;
            run.save_with_spare().await?;
            run.objects.as_deref().map_or(Ok(()), ObjectMirror::require_deleted)
        });
        ended.await.map_err(|it| resolve_error(run.objects.as_deref(), it))?;
        return Ok(BackedUp { snapshot, added: Progress::default() });
    }
    match (&run.objects, &added) {
        (None, _) | (_, Ok(_)) => {}
        // The next run must not list the pieces before these uploads have ended.
        (Some(objects), Err(BackupError::Objects(_))) if run.following.is_some() => {
            objects.wait_for_uploads().await;
        }
        (Some(_), Err(BackupError::Objects(_))) => {}
        (Some(objects), Err(_)) => drop(objects.discard_uploads().await), // or else the next run deletes them
    }
    let added = added?;
    run.objects.as_deref().map_or(Ok(()), ObjectMirror::require_deleted)?;
    disk.report_skipped_sync(&mut |it| (run.on_report)(it));
    run.origin.inner.record_backup(&snapshot).await;
    Ok(added)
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
        let append_lock = Arc::clone(&self.append_lock);
        LogFiles { append_lock, ..LogFiles::new(self.io, self.dir, self.objects.clone(), end) }
    }

    async fn add_snapshot(&mut self, cut: &Cut) -> Result<BackedUp, BackupError> {
        let snapshot = &cut.snapshot;
        if let Some(fault) = self.catalog.fault.take() {
            (self.on_report)(Report::SpareCatalogUsed(fault));
        }
        self.compare_with_origin(snapshot).await?;
        // Write the catalog before any segment, so that segments without a catalog are never mistaken for a backup.
        // Also, a killed run may have left its catalog unsynced, and after a power loss the catalog must not refer to
        // data that is truncated below.
        match &self.objects {
            Some(objects) => objects.begin_epoch(&self.catalog).await?,
            None => self.save_catalog().await?,
        }
        self.repair_piece_list().await?;
        self.repair_suspects().await?;
        if let Some(keep) = self.keep {
            self.prepare_pruning(snapshot, keep).await?;
        }
        self.prepare_pieces().await?;
        let old_ends = self.catalog.log_ends();
        let previous_ms = self.catalog.snapshots().next_back().map(|previous| previous.time_ms);
        let added = self.copy_logs(cut).await?;
        let listed = self.list_snapshot(cut);
        self.save_with_spare().await?;
        self.begin_following(snapshot, &listed).await;
        // In object storage, this also confirms that all uploads have arrived.
        if self.has_new_suspects || self.objects.is_some() {
            self.repair_suspects().await?;
        }
        self.apply_erasures().await?;
        if self.is_following() {
            self.save_with_spare().await?; // the pieces with erased content must not wait for the verification
        }
        self.reverify_old(&old_ends, snapshot, previous_ms).await?;
        if let Some(keep) = self.keep {
            self.prune(snapshot, keep).await?;
        }
        if self.objects.is_some() {
            self.save_with_spare().await?; // deletes the pieces that this run has replaced
        }
        Ok(BackedUp { snapshot: listed, added })
    }

    /// Lists the copied logs as the snapshot of `cut`, and returns that.
    pub(super) fn list_snapshot(&mut self, cut: &Cut) -> Snapshot {
        let events = self.catalog.log_ends().iter().map(|log| log.events).collect();
        let snapshot = Snapshot { events, ..cut.snapshot.clone() };
        self.catalog.add_snapshot(&snapshot);
        self.set_closed(cut);
        snapshot
    }

    pub(super) fn set_closed(&mut self, cut: &Cut) {
        // Use the earlier of two clocks, so that one which has jumped forward cannot make the backup look newer.
        let now_ms = self.io.clock().wall().0;
        self.catalog.closed = cut.closed.map(|it| Closed { wall_ms: it.wall_ms.min(now_ms), ..it });
    }

    /// Checks that each log of the source database continues the backup's last snapshot. Discards any resume point from
    /// which the source has diverged.
    async fn compare_with_origin(&mut self, snapshot: &Snapshot) -> Result<(), BackupError> {
        let mut resumed_events = 0;
        for (log, events) in self.catalog.logs.clone().into_iter().zip(snapshot.events.clone()) {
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

    /// In object storage, drops what an interrupted run has copied after the ends of the logs. Also reads the headers of
    /// the last segments, which each piece repeats, and which the catalog does not have.
    async fn prepare_pieces(&mut self) -> Result<(), BackupError> {
        let Some(objects) = self.objects.clone() else { return Ok(()) };
        for log in self.catalog.log_ends() {
            let (files, end) = (self.log_files(log), log.position());
            let open = || async {
                objects.truncate(log).await?;
                let start = files.segment_start(end.segment).await?;
                start.ok_or_else(|| end.no_frame_error("the segment header is corrupt"))
            };
            let start = self.with_repair(&files, end.segment, open).await?;
            self.catalog.set_last_header(*start.header());
        }
        Ok(())
    }

    /// Copies new frames from the source database until every backed-up log reaches `cut`. Durable on return.
    pub(super) async fn copy_logs(&mut self, cut: &Cut) -> Result<Progress, BackupError> {
        let closed_ns = cut.closed.map(|it| it.time_ns);
        if closed_ns.is_none() && self.following.is_some() {
            return Err(BackupError::NotClosed);
        }
        let _appends = Arc::clone(&self.append_lock).lock_owned().await;
        let ends = self.catalog.log_ends();
        let had: u64 = ends.iter().map(|log| log.events).sum();
        let total_events = cut.snapshot.event_count().saturating_sub(had);
        let (mut progress, mut unsynced) =
            (Progress { total_events, ..Progress::default() }, VecDeque::new());
        for (log, events) in ends.into_iter().zip(cut.snapshot.events.clone()) {
            if log.events >= events && self.is_following() {
                continue;
            }
            let (mut copy, bytes_before) = (self.open_copy(log).await?, progress.bytes);
            self.copy_log(&mut copy, events, closed_ns, &mut progress).await?;
            copy.writer.begin_sync().await?;
            unsynced.push_back(copy);
            // The small uploads of several buckets overlap, so that their latencies do not add up.
            let is_small = progress.bytes - bytes_before < small_piece_bytes();
            let limit = if is_small && self.objects.is_some() { SMALL_UPLOADS } else { 0 };
            while unsynced.len() > limit
                && let Some(mut copy) = unsynced.pop_front()
            {
                self.sync_copy(&mut copy).await?;
            }
        }
        for mut copy in unsynced {
            self.sync_copy(&mut copy).await?;
        }
        Ok(progress)
    }

    /// Extends a log to `events` events, or only up to its first event after `closed_ns`.
    async fn copy_log(
        &mut self,
        copy: &mut LogCopy<'a>,
        mut events: u64,
        closed_ns: Option<u64>,
        progress: &mut Progress,
    ) -> Result<(), BackupError> {
        while copy.writer.log.events < events {
            let (writer, place) = (copy.writer.log, copy.writer.log.position());
            let frames = self.origin.frames(place).await?;
            if let Some(closed) = closed_ns.and_then(|it| count_closed(&frames, &writer, it))
                && closed < events
            {
                progress.total_events = progress.total_events.saturating_sub(events - closed);
                events = closed;
            }
            if events == writer.events {
                if progress.events > 0 {
                    (self.on_report)(Report::Copying(*progress)); // with the lowered total
                }
                break;
            }
            let writer = &mut copy.writer;
            writer.append(frames, events, progress).await?;
            self.require_features(writer.needs).await?;
            match writer.compact().await {
                // Compaction found corruption in frames that an earlier backup run copied. Mark the segment for repair.
                Err(BackupError::Compaction { .. }) => {
                    self.log_files(writer.log).mark_corrupt(place.segment).await?;
                    self.has_new_suspects = true;
                }
                compacted => compacted?,
            }
            if writer.log.position().segment != place.segment {
                copy.full_segments.push(place);
            }
            // A continuous backup has no time to search all segments for the targets of an erasure.
            if let Some((ranges, end)) =
                writer.full_ranges.take().filter(|_| self.following.is_some())
            {
                ranges.store(&self.log_files(writer.log), place.segment, end).await?;
            }
            (self.on_report)(Report::Copying(*progress));
            if self.is_save_due() {
                self.sync_copy(copy).await?;
                self.save_catalog().await?;
            }
        }
        Ok(())
    }

    async fn open_copy(&mut self, log: CopyEnd) -> Result<LogCopy<'a>, BackupError> {
        let mut writer = match &self.objects {
            Some(objects) => {
                let sink = SegmentSink::Pieces(PieceWriter::resume(objects, *log.segment.header()));
                LogWriter::new(self.io, self.log_files(log).dir, Some(sink), log)
            }
            None => LogWriter::open(self.io, self.dir, log).await?,
        };
        // A continuous backup leaves compression to pruning, which runs beside the copy.
        writer.compresses = self.keep.is_some() && !self.is_following();
        if let Some(following) = &mut self.following {
            writer.ranges = following.ranges.remove(&log.position().bucket_id);
        }
        Ok(LogCopy { writer, start: log, full_segments: Vec::new() })
    }

    /// Syncs a copy, and records its progress in the catalog: the resume point, the lengths of completed segments, and
    /// the first unapplied tombstone.
    async fn sync_copy(&mut self, copy: &mut LogCopy<'_>) -> Result<(), BackupError> {
        let LogCopy { writer, start, full_segments } = copy;
        let bucket_id = start.position().bucket_id;
        writer.sync().await?;
        if let Some((following, ranges)) = self.following.as_mut().zip(writer.ranges.clone()) {
            following.ranges.insert(bucket_id, ranges);
        }
        if writer.log == *start {
            return Ok(());
        }
        self.catalog.set_resume_point(writer.log);
        self.catalog.compression_note = self.catalog.compression_note.or(writer.compression_note);
        full_segments.drain(..).for_each(|end| self.catalog.set_segment_len(end));
        // The source sends frames already redacted, so tombstones must be applied only if the log has frames from
        // earlier cuts.
        if let Some(tombstone) = writer.first_tombstone.filter(|_| start.has_frames()) {
            self.catalog.add_unapplied(bucket_id, tombstone);
            if let Some(following) = &mut self.following {
                let known = following.tombstones.entry(bucket_id);
                let (_, targets) = known.or_insert_with(|| (tombstone, Default::default()));
                targets.merge(std::mem::take(&mut writer.erased));
            }
        }
        Ok(())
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

    /// Delays the next resume point, which a short copy does not need.
    pub(super) fn postpone_save(&mut self) {
        self.saved_at = self.io.clock().now();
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
        self.set_spare_outdated(false);
        match &self.objects {
            Some(_) if self.is_following() => return self.sweep_beside_copy().await,
            Some(objects) => return objects.store_and_sweep(&self.catalog).await,
            None => {}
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

/// Returns how many events `log` has with those of `frames` that precede the first event after `closed_ns`, or `None` if
/// `frames` have no such event. Notes before that event count whatever their times, because on an idle database no later
/// event would ever bring an erasure into the backup.
fn count_closed(frames: &Frames, log: &CopyEnd, closed_ns: u64) -> Option<u64> {
    let (mut events, partition_count) = (log.events, log.segment.header().partition_count);
    for frame in frame::decode_all(&frames.bytes) {
        if append_time_ns(&frame) > Some(closed_ns) && !has_notes(&frame, partition_count) {
            return Some(events);
        }
        events += u64::from(frame.header.event_count);
    }
    None
}
