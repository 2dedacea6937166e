//! Prunes a backup: removes old snapshots, drops the content that only they needed, and compresses full segments.
//!
//! # Invariants
//! - The newest snapshot from before the kept time stays, so every moment of that time can be restored.
//! - Content is dropped only if its trim is final in the oldest snapshot of both durable catalogs, and therefore in
//!   every snapshot that can be restored.
//! - Each step can be repeated, and a segment is replaced atomically.

use std::sync::Arc;
use std::time::Duration;

use sierradb_io::site;

use super::copy::{CopyEnd, Requirements};
use super::error::BackupError;
use super::files::LogFiles;
use super::origin::{Origin, Snapshot};
use super::pruning_state::PruningState;
use super::report::Report;
use super::rewrite::prune_segment;
use super::run::BackupRun;
use crate::base::features::Feature;
use crate::base::knobs::PRUNE_SAVE_EVENTS;
use crate::base::limits::{PRUNE_FIRST_SEGMENTS, PRUNE_SHARE_PERCENT};

impl<O: Origin> BackupRun<'_, O> {
    /// Prepares a run that compresses segments. On a nearly full disk it also prunes, so that the copy has room.
    pub(super) async fn prepare_pruning(
        &mut self,
        now: &Snapshot,
        keep: Duration,
    ) -> Result<(), BackupError> {
        if self.objects.is_some() {
            return Ok(());
        }
        // Release 0.5.0 cannot read compacted segments, and refuses format 2.
        let format_2 = Requirements { is_format_2: true, ..Requirements::default() };
        if self.catalog.require_features(format_2) {
            self.save_with_spare().await?;
        }
        if self.io.disk().space(self.dir).await?.free_bytes
            < PRUNE_FIRST_SEGMENTS * now.segment_size_bytes
        {
            self.prune(now, keep).await?;
        }
        Ok(())
    }

    /// Returns the earliest moment that must stay restorable.
    pub(super) fn window_start_ms(&self, now: &Snapshot, keep: Duration) -> u64 {
        // Use the earlier of two clocks, so that one which has jumped forward cannot remove recent snapshots.
        let now_ms = now.time_ms.min(self.io.clock().wall().0);
        now_ms.saturating_sub(u64::try_from(keep.as_millis()).unwrap_or(u64::MAX))
    }

    /// Removes the snapshots that no moment of the time `keep` before `now` needs, and frees their space.
    pub(super) async fn prune(
        &mut self,
        now: &Snapshot,
        keep: Duration,
    ) -> Result<(), BackupError> {
        let snapshots = self.catalog.remove_expired(self.window_start_ms(now, keep));
        self.save_with_spare().await?;
        if snapshots > 0 {
            (self.on_report)(Report::SnapshotsRemoved { snapshots });
        }
        let oldest = if self.disk.has_skipped_sync() {
            self.oldest_at_start.clone() // a power loss may bring back the earlier catalog
        } else {
            self.catalog.snapshots().next()
        };
        if self.is_following() {
            self.oldest_at_start = self.catalog.snapshots().next();
        }
        let Some(oldest) = oldest else { return Ok(()) };
        // The logs include what an interrupted run has copied, so that a repair keeps it.
        for (end, events) in self.catalog.log_ends().into_iter().zip(&oldest.events) {
            let log = self.log_files(end);
            let mut state =
                self.while_following(PruningState::load(&log, &oldest, *events)).await?;
            if self.catalog.needs.removals.contains(Feature::Trim) && end.last_segment() > 1 {
                self.read_trims(&log, &mut state, *events).await?;
            }
            self.prune_segments(&log, &mut state).await?;
        }
        Ok(())
    }

    /// Advances `state` to the first `events` events of `log`. Corrupt segments are repaired, each at most once.
    async fn read_trims(
        &mut self,
        log: &LogFiles<'_>,
        state: &mut PruningState,
        events: u64,
    ) -> Result<(), BackupError> {
        let (mut repaired, first, mut saved) = (0, state.position(), state.clone());
        let size = log.end.segment.header().segment_size_bytes;
        let total_bytes =
            log.end.position().bytes_before(size).saturating_sub(first.bytes_before(size));
        while state.trims.events < events {
            let goal = events.min(state.trims.events + PRUNE_SAVE_EVENTS.get());
            let on_report = Arc::clone(&self.on_report);
            let on_read = &mut |place: super::LogPlace| {
                let bytes = place.bytes_before(size) - first.bytes_before(size);
                on_report(Report::Verifying { bytes, total_bytes });
            };
            match self.while_following(state.advance(log, goal, on_read)).await? {
                Err(BackupError::NoFrame { place, .. }) if place.segment > repaired => {
                    repaired = place.segment;
                    self.verify_segment(log.end, repaired).await?;
                    // The frames that were read may have come from a file of another log.
                    *state = saved.clone();
                }
                Err(error) => return Err(log.attribute_error(self.dir, error)),
                // Only the link from the second segment proves that the first one belongs to this log.
                Ok(()) if state.position().segment == 1 => {}
                Ok(()) => {
                    state.store(log).await?;
                    saved = state.clone();
                }
            }
            self.erase_and_sweep().await?;
        }
        Ok(())
    }

    /// Rewrites the full segments that are plain, or may shrink by [`PRUNE_SHARE_PERCENT`].
    async fn prune_segments(
        &mut self,
        log: &LogFiles<'_>,
        state: &mut PruningState,
    ) -> Result<(), BackupError> {
        let (expired, mut due) = (state.trims.expired_events(), Vec::new());
        let listed = self.catalog.logs.get(usize::from(log.bucket_id()));
        for number in 1..listed.map_or(0, CopyEnd::last_segment).min(log.end.last_segment()) {
            let bytes = state.max_event_bytes(number, &expired);
            let compacted_len = log.compacted_len(number).await?;
            if compacted_len.is_none_or(|len| 100 * bytes >= PRUNE_SHARE_PERCENT * len) {
                due.push(number);
            }
        }
        let size = log.end.segment.header().segment_size_bytes;
        for (done, &number) in (0..).zip(&due) {
            let total_bytes = due.len() as u64 * size;
            (self.on_report)(Report::Pruning { bytes: done * size, total_bytes });
            self.with_repair(log, number, || prune_segment(log, number, &state.trims.state))
                .await?;
            self.io.mark(site!("backup.segment_pruned"));
            state.set_dropped(number, &expired);
            // New pieces count only once the catalog lists them, which must happen before `state` is stored.
            if self.is_save_due() || due.last() == Some(&number) {
                self.save_catalog().await?;
                state.store(log).await?;
            }
            self.erase_and_sweep().await?;
        }
        Ok(())
    }
}
