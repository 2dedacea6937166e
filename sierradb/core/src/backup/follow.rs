//! A continuous backup: a run that does not end after its first snapshot, but adds one every few seconds.
//!
//! Erasing, verifying and pruning can take long, so they run in [`BackupRun::while_following`], beside the copy.
//!
//! # Invariants
//! - The copy only appends, and merges pieces of the last segments. It never repairs, and deletes no piece.
//! - Work beside the copy changes a last segment only under the lock of [`LogFiles`](super::files::LogFiles), and never
//!   has the catalog. Its view of a log can be outdated, so a repair stops the copy and uses the current end.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use sierradb_io::{Io, Mono, Shutdown, site};

use super::catalog::UnappliedStart;
use super::error::BackupError;
use super::objects::Location;
use super::origin::{Cut, Origin, Snapshot};
use super::ranges::SequenceRanges;
use super::report::{OnReport, Report};
use super::run::{BackupOptions, BackupRun, run_backup};
use crate::base::error::OpenError;
use crate::index::removed::EventSet;

/// The time between two cuts. A crash of the source loses this much, plus the time of one copy.
const CUT_MS: u64 = 2_000;

/// A cut is abandoned after this time, so that work which needs no source goes on during its outage.
const CUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time between two writes of the catalog while the source is idle, and between two deletions of replaced pieces.
const IDLE_MS: u64 = 30_000;

/// The least time between two reports to the source.
const REPORT_MS: u64 = 5_000;

/// The least time between two searches for erased events, each of which reads whole segments.
const ERASE_MS: u64 = 15_000;

/// The time between two verifications, and the longest time between two prunings.
const VERIFY_MS: u64 = 3_600_000;

/// A backup is pruned this many times within the age that it keeps, if its other timers allow that.
const PRUNINGS_PER_KEEP: u32 = 8;

/// Keeps the backup at `location` within a few seconds of `origin`, and creates it if that is empty or missing. Once
/// `stop` is cancelled, it adds a last snapshot and returns.
///
/// Each snapshot is a prefix of the order of all events, and is reported as [`Report::Snapshot`] once it is durable.
///
/// # Errors
/// Returns the first [`BackupError`]. The backup keeps its snapshots, and another call continues it.
pub async fn follow(
    io: &Io,
    origin: &mut impl Origin,
    location: Location<'_>,
    options: BackupOptions,
    stop: &Shutdown,
    on_report: OnReport<'_>,
) -> Result<(), BackupError> {
    let following = Some(Following::new(io, stop.clone(), options.keep));
    run_backup(io, origin, location, options, following, on_report).await.map(drop)
}

/// The timers and the memory of a continuous backup.
pub(super) struct Following {
    stop: Shutdown,
    /// Whether the first snapshot is durable.
    has_begun: bool,
    /// Whether the last snapshot is durable.
    has_ended: bool,
    cut: Timer,
    heartbeat: Timer,
    report: Timer,
    erase: Timer,
    sweep: Timer,
    verify: Timer,
    prune: Timer,
    /// Whether the catalog has snapshots that its spare copy lacks.
    is_spare_outdated: bool,
    /// The first unapplied tombstone of a bucket that this run has copied, and the targets from there on.
    pub(super) tombstones: BTreeMap<u16, (UnappliedStart, EventSet)>,
    /// The sequences in the last segment of a bucket, if this run has copied all of it.
    pub(super) ranges: BTreeMap<u16, SequenceRanges>,
}

struct Timer {
    period: Duration,
    due: Mono,
}

impl Timer {
    fn restart(&mut self, io: &Io) {
        self.due = io.clock().now() + self.period;
    }

    /// Restarts the timer if it is due, and returns whether it was.
    fn fire(&mut self, io: &Io) -> bool {
        let is_due = io.clock().now() >= self.due;
        if is_due {
            self.restart(io);
        }
        is_due
    }
}

impl Following {
    fn new(io: &Io, stop: Shutdown, keep: Option<Duration>) -> Self {
        let now = io.clock().now();
        let after = |period| Timer { period, due: now + period };
        let at_once = |period_ms| Timer { period: Duration::from_millis(period_ms), due: now };
        let idle = Duration::from_millis(io.knob(site!("backup.follow_idle_ms"), IDLE_MS, CUT_MS));
        let verify = io.knob(site!("backup.follow_verify_ms"), VERIFY_MS, CUT_MS);
        let verify = Duration::from_millis(verify);
        Self {
            stop,
            has_begun: false,
            has_ended: false,
            cut: after(Duration::from_millis(CUT_MS)),
            heartbeat: after(idle),
            report: at_once(REPORT_MS),
            erase: at_once(io.knob(site!("backup.follow_erase_ms"), ERASE_MS, 0)),
            sweep: after(idle),
            verify: after(verify),
            prune: after(keep.map_or(verify, |it| (it / PRUNINGS_PER_KEEP).max(idle).min(verify))),
            is_spare_outdated: false,
            tombstones: BTreeMap::new(),
            ranges: BTreeMap::new(),
        }
    }

    /// Waits until the next cut is due.
    async fn wait_for_cut(&self, io: &Io) {
        tokio::select! {
            biased; // both arms have the same effect
            () = self.stop.cancelled() => {}
            () = io.clock().sleep_until(self.cut.due) => {}
        }
    }
}

impl<O: Origin> BackupRun<'_, O> {
    /// Returns the state of a continuous backup that has its first snapshot.
    fn begun(&mut self) -> Option<&mut Following> {
        self.following.as_mut().filter(|it| it.has_begun)
    }

    pub(super) fn is_following(&self) -> bool {
        self.following.as_ref().is_some_and(|it| it.has_begun)
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.following.as_ref().is_some_and(|it| it.has_ended)
    }

    /// Reports the first snapshot of a continuous backup. From now on, new events are copied beside all long work.
    pub(super) async fn begin_following(&mut self, cut: &Snapshot, snapshot: &Snapshot) {
        let Some(following) = &mut self.following else { return };
        following.has_begun = true;
        (self.on_report)(Report::Snapshot(snapshot.clone()));
        self.disk.report_skipped_sync(&mut |it| (self.on_report)(it));
        self.report_to_origin(cut).await;
    }

    /// Copies and maintains the backup until it is stopped, which is an error with [`Self::has_stopped`].
    pub(super) async fn follow_until_stopped(
        &mut self,
        mut now: Snapshot,
    ) -> Result<(), BackupError> {
        let (io, mut pruned_segments) = (self.io, self.count_segments());
        while let Some(following) = self.begun() {
            following.wait_for_cut(io).await;
            now = self.copy_next_cut().await?.unwrap_or(now);
            self.erase_and_sweep().await?;
            let is_verify_due = self.begun().is_some_and(|it| it.verify.fire(io));
            if is_verify_due || self.has_new_suspects {
                self.repair_suspects().await?;
            }
            if is_verify_due {
                self.reverify_old(&self.catalog.log_ends(), &now, None).await?;
                if let Some(objects) = self.objects.clone() {
                    self.while_following(objects.delete_orphans()).await??;
                    self.repair_piece_list().await?;
                }
            }
            if let Some(keep) = self.keep
                && self.begun().is_some_and(|it| it.prune.fire(io))
                && (self.catalog.count_expired(self.window_start_ms(&now, keep)) > 0
                    || self.count_segments() > pruned_segments)
            {
                pruned_segments = self.count_segments();
                self.prune(&now, keep).await?;
                self.save_with_spare().await?;
            }
            // A later verification must read the store, and not these copies.
            self.objects.iter().for_each(|it| it.forget_reads());
        }
        Ok(())
    }

    /// Runs `work`. A continuous backup copies new events meanwhile, so `work` must follow the module's invariants.
    ///
    /// # Errors
    /// Fails if that copy fails, but only after `work` has ended, because a write is never dropped halfway.
    pub(super) async fn while_following<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, BackupError> {
        let (io, mut work) = (self.io, pin!(work));
        while let Some(following) = self.begun() {
            tokio::select! {
                biased; // a series of short jobs must not delay the copy
                () = following.wait_for_cut(io) => io.mark(site!("backup.copied_beside_work")),
                done = &mut work => return Ok(done),
            }
            match select(Box::pin(self.copy_next_cut()), &mut work).await {
                Either::Left((Ok(_), _)) => {}
                Either::Left((Err(error), work)) => {
                    work.await;
                    return Err(error);
                }
                Either::Right((done, copy)) => return copy.await.map(|_| done),
            }
        }
        Ok(work.await)
    }

    /// Applies new erasures and deletes replaced pieces, if that is due in a continuous backup. Long maintenance calls
    /// this between two segments.
    pub(super) async fn erase_and_sweep(&mut self) -> Result<(), BackupError> {
        let (io, has_unapplied) = (self.io, self.catalog.has_unapplied());
        let Some(following) = self.begun() else { return Ok(()) };
        let is_erase_due = has_unapplied && following.erase.fire(io);
        let is_sweep_due = following.is_spare_outdated && following.sweep.fire(io);
        if is_erase_due {
            self.apply_erasures().await?;
        }
        if is_erase_due || is_sweep_due {
            self.save_with_spare().await?;
        }
        Ok(())
    }

    /// Like [`Self::save_with_spare`] for object storage, but it lists nothing, and deletes beside the copy.
    pub(super) async fn sweep_beside_copy(&mut self) -> Result<(), BackupError> {
        let Some(objects) = self.objects.clone() else { return Ok(()) };
        let logs = self.catalog.logs.clone();
        let size = logs.first().map_or(0, |it| it.segment.header().segment_size_bytes);
        self.while_following(objects.update_list(&logs, size)).await??;
        objects.store_both_catalogs(&self.catalog).await?;
        let replaced = objects.take_replaced();
        self.while_following(objects.delete_all(replaced)).await?;
        if let Err(error) = objects.require_deleted() {
            (self.on_report)(Report::Undeleted(error.to_string()));
            self.set_spare_outdated(true); // so that even an idle backup tries again
        }
        Ok(())
    }

    pub(super) fn set_spare_outdated(&mut self, is_outdated: bool) {
        self.following.iter_mut().for_each(|it| it.is_spare_outdated = is_outdated);
    }

    /// Adds a snapshot if the origin has anything new, and returns its cut unless the origin is unavailable.
    async fn copy_next_cut(&mut self) -> Result<Option<Snapshot>, BackupError> {
        let io = self.io;
        let Some(following) = self.begun() else { return Ok(None) };
        let is_last = following.stop.is_cancelled();
        following.cut.restart(io);
        let Some(cut) = io.timeout(CUT_TIMEOUT, self.origin.inner.cut()).await else {
            self.following.iter_mut().for_each(|it| it.cut.restart(io));
            return Ok(None);
        };
        let cut = cut?;
        self.require_continuation(&cut)?;
        let before = self.catalog.logs.clone();
        self.postpone_save();
        self.copy_logs(&cut).await?;
        let has_changed = self.catalog.log_ends() != before;
        if has_changed {
            let snapshot = self.list_snapshot(&cut);
            self.save_catalog().await?;
            self.set_spare_outdated(true);
            self.following.iter_mut().for_each(|it| it.heartbeat.restart(io));
            self.require_objects(is_last).await?;
            (self.on_report)(Report::Snapshot(snapshot));
            self.report_to_origin(&cut.snapshot).await;
        } else if self.begun().is_some_and(|it| it.heartbeat.fire(io)) || is_last {
            // This extends the range of `restore --at`, and proves that the target is still there and still ours.
            self.set_closed(&cut);
            self.save_catalog().await?;
            self.require_objects(is_last).await?;
            self.report_to_origin(&cut.snapshot).await;
        }
        if is_last {
            self.following.iter_mut().for_each(|it| it.has_ended = true);
            return Err(OpenError::Interrupted.into());
        }
        Ok(Some(cut.snapshot))
    }

    /// Fails if the origin has become another database, or has lost events. The copy checks the chain of checksums.
    fn require_continuation(&self, Cut { snapshot, .. }: &Cut) -> Result<(), BackupError> {
        let dir = self.dir.to_owned();
        if !self.catalog.is_same_database(snapshot) {
            return Err(BackupError::OtherDatabase { dir });
        }
        match self.catalog.logs.iter().zip(&snapshot.events).find(|(log, now)| log.events > **now) {
            Some((log, _)) => {
                Err(BackupError::Diverged { dir, bucket_id: log.position().bucket_id })
            }
            None => Ok(()),
        }
    }

    /// Fails if the objects are gone, and the origin or the user is about to be told that the backup is current.
    async fn require_objects(&mut self, is_last: bool) -> Result<(), BackupError> {
        let now = self.io.clock().now();
        let is_due = is_last || self.begun().is_some_and(|it| now >= it.report.due);
        match self.objects.as_ref().filter(|_| is_due) {
            Some(objects) => objects.require_present().await,
            None => Ok(()),
        }
    }

    async fn report_to_origin(&mut self, cut: &Snapshot) {
        let io = self.io;
        if self.begun().is_some_and(|it| it.report.fire(io)) {
            self.origin.inner.record_backup(cut).await;
        }
    }

    fn count_segments(&self) -> u64 {
        self.catalog.logs.iter().map(|it| it.last_segment()).sum()
    }
}
