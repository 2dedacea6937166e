//! Prunes a backup: removes old snapshots, drops the content that only they needed, and compresses full segments.
//!
//! # Invariants
//! - The newest snapshot stays.
//! - Content is dropped only if its trim is final in the oldest snapshot of both durable catalogs, and therefore in
//!   every snapshot that can be restored.
//! - Each step can be repeated, and a segment is replaced atomically.

use std::time::Duration;

use sierradb_io::{mutant, site};

use super::copy::Needs;
use super::error::BackupError;
use super::files::LogFiles;
use super::origin::{Moment, Origin};
use super::pruning_state::PruningState;
use super::report::Report;
use super::rewrite::prune_segment;
use super::run::Run;
use crate::base::features::Feature;
use crate::base::limits::{PRUNE_FIRST_SEGMENTS, PRUNE_SHARE_PERCENT};

impl<O: Origin> Run<'_, O> {
    /// Prepares a run that compresses segments. On a nearly full disk it also prunes, so that the copy has room.
    pub(super) async fn prepare_pruning(
        &mut self,
        now: &Moment,
        keep: Duration,
    ) -> Result<(), BackupError> {
        // Release 0.5.0 cannot read compacted segments, and refuses format 2.
        if self.catalog.require(Needs { is_format_2: true, ..Needs::default() }) {
            self.save_both().await?;
        }
        if self.io.disk().space(self.dir).await?.free_bytes
            < PRUNE_FIRST_SEGMENTS * now.segment_size_bytes
        {
            self.prune(now, keep).await?;
        }
        Ok(())
    }

    /// Removes the snapshots that were taken more than `keep` before `now`, and frees their space.
    pub(super) async fn prune(&mut self, now: &Moment, keep: Duration) -> Result<(), BackupError> {
        // Use the earlier of two clocks, so that one which has jumped forward cannot remove recent snapshots.
        let now_ms = now.time_ms.min(self.io.clock().wall().0);
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let snapshots = self.catalog.remove_before(now_ms.saturating_sub(keep_ms));
        if !mutant!(self.io, pruned_before_catalog) {
            self.save_both().await?;
        }
        if snapshots > 0 {
            (self.on_report)(Report::SnapshotsRemoved { snapshots });
        }
        let oldest = if mutant!(self.io, pruned_to_newest_snapshot) {
            self.catalog.moments().next_back()
        } else if self.disk.has_skipped_sync() {
            self.oldest_at_start.clone() // a power loss may bring back the earlier catalog
        } else {
            self.catalog.moments().next()
        };
        let Some(oldest) = oldest else { return Ok(()) };
        for (end, events) in self.catalog.logs.clone().into_iter().zip(&oldest.events) {
            let log = self.files(end);
            let mut state = PruningState::load(&log, &oldest, *events).await;
            let before = state.encode();
            if self.catalog.needs.removals.contains(Feature::Trim) {
                self.read_trims(&log, &mut state, *events).await?;
            }
            self.prune_segments(&log, &mut state).await?;
            if state.encode() != before {
                state.store(&log).await?;
            }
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
        let (mut repaired, first, saved) = (0, state.position(), state.clone());
        let size = log.end.segment.header().segment_size_bytes;
        let total_bytes =
            log.end.place().bytes_before(size).saturating_sub(first.bytes_before(size));
        loop {
            let on_report = &mut *self.on_report;
            let on_read = &mut |place: super::LogPlace| {
                let bytes = place.bytes_before(size) - first.bytes_before(size);
                on_report(Report::Verifying { bytes, total_bytes });
            };
            match state.advance(log, events, on_read).await {
                Err(BackupError::NoFrame { place, .. }) if place.segment > repaired => {
                    repaired = place.segment;
                    self.verify_segment(log.end, repaired).await?;
                    // The frames that were read may have come from a file of another log.
                    *state = saved.clone();
                }
                read => return read.map_err(|error| log.blame(self.dir, error)),
            }
        }
    }

    /// Rewrites the full segments that are plain, or may shrink by [`PRUNE_SHARE_PERCENT`].
    async fn prune_segments(
        &mut self,
        log: &LogFiles<'_>,
        state: &mut PruningState,
    ) -> Result<(), BackupError> {
        let (expired, mut due) = (state.trims.expired(), Vec::new());
        for number in 1..log.end.last_segment() {
            let bytes = state.most_bytes(number, &expired);
            if log
                .compacted_len(number)
                .await?
                .is_none_or(|len| 100 * bytes >= PRUNE_SHARE_PERCENT * len)
            {
                due.push(number);
            }
        }
        let size = log.end.segment.header().segment_size_bytes;
        for (done, &number) in (0..).zip(&due) {
            (self.on_report)(Report::Pruning {
                bytes: done * size,
                total_bytes: due.len() as u64 * size,
            });
            self.with_repair(log, number, || prune_segment(log, number, &state.trims.state))
                .await?;
            self.io.mark(site!("backup.segment_pruned"));
            state.set_dropped(number, &expired);
        }
        Ok(())
    }
}
