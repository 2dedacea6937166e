//! Seals rolled segments and extends checkpoints, one bucket at a time. With several workers, a few such tasks share
//! the buckets, each on its own thread.
//!
//! Sealing occupies a core for much of a second. So while a log grows fast, one rolled segment is left unsealed, and
//! the burst of appends is served first. That segment stays fully indexed in memory.
//!
//! A failed seal is retried with backoff while the error may be transient. After a permanent error or too many
//! attempts, the bucket refuses appends: its in-memory index must not keep growing, and stalling forever would hide the
//! problem. Its events stay readable. A failed truncation or sync is never retried; it poisons the bucket.
//!
//! A log counts as fast from 4 MiB/s. Its segment is still sealed at once if it is smaller than 8 MiB, or its live
//! index exceeds 24 MiB. A lack of space or file descriptors is retried indefinitely, and other failures 16 times. A
//! corrupt segment header and a live index that contradicts the file are permanent errors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use sierradb_io::{Io, Mono, Shutdown, site};
use tokio::sync::Notify;

use super::checkpoint::extend_checkpoint;
use super::live_secondary;
use super::log_status::{LogStatusFiles, recheck_corruption};
use crate::base::knobs::{SEAL_AT_ONCE_BYTES, SEAL_BURST_BYTES_PER_SECOND};
use crate::base::limits::{
    CHECKPOINT_IDLE_INTERVAL, INDEX_REBUILD_PAUSE, MAINTENANCE_NICE, MAX_ROLLED_SEGMENTS,
    MAX_SEAL_THREADS, SEAL_AT_ONCE_INDEX_BYTES, SEAL_ATTEMPTS, SEAL_RETRY_INTERVAL, SEAL_RETRY_MAX,
    SEAL_WATCH_INTERVAL,
};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::seal::{SealError, oldest_rolled, rebuild_index, record_corruption, seal_next};
use crate::cache::block_cache::BlockCache;
use crate::index::lookup::repairs::RebuildOutcome;

/// The signal that wakes each [`Maintenance`] task of a store. Bucket `b` belongs to task `b % count`.
#[derive(Clone)]
pub(crate) struct MaintenanceSignals(Arc<[Arc<Notify>]>);

impl MaintenanceSignals {
    pub(crate) fn new(io: &Io, bucket_count: u16) -> Self {
        let count = io.spawner().worker_count().div_ceil(2).min(bucket_count.into());
        Self((0..count.clamp(1, MAX_SEAL_THREADS)).map(|_| Arc::default()).collect())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Notify>> {
        self.0.iter()
    }

    pub(crate) fn of(&self, bucket_id: u16) -> Arc<Notify> {
        self.0.get(usize::from(bucket_id) % self.0.len()).cloned().expect("there is a task")
    }
}

pub(crate) struct Maintenance {
    io: Io,
    notes: Arc<LogStatusFiles>,
    open: Arc<OpenBuckets>,
    /// This task's buckets that were open when `refresh_buckets` last ran.
    buckets: Vec<TrackedBucket>,
    cache: Arc<BlockCache>,
    wake: Arc<Notify>,
    /// Whether a segment was sealed since the log ends were last saved.
    has_sealed: bool,
}

struct TrackedBucket {
    open: Arc<OpenBucket>,
    sealing: SealStatus,
    growth: GrowthMeter,
}

#[derive(Default)]
struct GrowthMeter {
    /// The start time of the current measurement, and the log's end at that time.
    sample: Option<(Mono, LogEnd)>,
}

/// Where a log ends: segment and offset.
type LogEnd = (u64, u64);

enum SealStatus {
    Healthy,
    /// Sealing the oldest rolled segment has failed `attempts` times, and is retried at `not_before`.
    Failing {
        attempts: u32,
        not_before: Mono,
    },
}

impl Maintenance {
    pub(crate) fn new(
        io: Io,
        notes: Arc<LogStatusFiles>,
        open: Arc<OpenBuckets>,
        cache: Arc<BlockCache>,
        wake: Arc<Notify>,
    ) -> Self {
        Self { io, notes, open, buckets: Vec::new(), cache, wake, has_sealed: false }
    }

    /// Drops the buckets that were closed, and adds newly opened ones.
    fn refresh_buckets(&mut self) {
        let mut before = std::mem::take(&mut self.buckets).into_iter().peekable();
        let is_own = |open: &Arc<OpenBucket>| Arc::ptr_eq(&open.bucket.maintain_wake, &self.wake);
        for open in self.open.iter().filter(is_own) {
            while before.next_if(|kept| kept.open.bucket.id < open.bucket.id).is_some() {}
            let kept = before.next_if(|kept| Arc::ptr_eq(&kept.open, &open));
            let (sealing, growth) = (SealStatus::Healthy, GrowthMeter::default());
            let new = || TrackedBucket { open, sealing, growth };
            self.buckets.push(kept.unwrap_or_else(new));
        }
    }

    fn open_buckets(&self) -> impl Iterator<Item = &OpenBucket> {
        self.buckets.iter().map(|kept| kept.open.as_ref())
    }

    /// Runs maintenance when a segment rolls or grows, and when idle. At shutdown, it checkpoints every log to its end.
    pub(crate) async fn run(mut self, stop: Shutdown) {
        self.io.spawner().lower_priority(MAINTENANCE_NICE);
        loop {
            self.refresh_buckets();
            #[cfg(feature = "recompute")]
            self.io.recompute(|_| self.cache.recompute());
            self.rebuild_indexes().await;
            let now = self.io.clock().now();
            let idle_from = now + CHECKPOINT_IDLE_INTERVAL;
            let deadline = self.seal_all(now).await.unwrap_or(idle_from).min(idle_from);
            let is_idle = tokio::select! {
                biased; // shutdown first: the remaining work is done after the loop
                () = stop.cancelled() => break,
                () = self.wake.notified() => false,
                () = self.io.clock().sleep_until(deadline) => deadline == idle_from,
            };
            for OpenBucket { bucket, dir, .. } in self.open_buckets() {
                extend_checkpoint(bucket, dir, is_idle).await;
                live_secondary::save(bucket, dir, false).await;
                if is_idle {
                    recheck_corruption(bucket).await;
                }
            }
            let has_sealed = std::mem::take(&mut self.has_sealed);
            self.save_log_status(is_idle || has_sealed).await;
        }
        for OpenBucket { bucket, dir, .. } in self.open_buckets() {
            bucket.segment_set.repairs.close();
            extend_checkpoint(bucket, dir, true).await;
        }
        self.save_log_status(true).await;
        for OpenBucket { bucket, dir, .. } in self.open_buckets() {
            live_secondary::save(bucket, dir, true).await;
        }
    }

    /// Saves the known corrupt locations for the next startup, and also the log ends if `is_time`.
    async fn save_log_status(&self, is_time: bool) {
        for OpenBucket { bucket, dir, .. } in self.open_buckets() {
            self.notes.save_corruptions(bucket, dir).await;
        }
        if is_time {
            let buckets: Vec<_> = self.open_buckets().map(|open| open.bucket.as_ref()).collect();
            self.notes.save_ends(buckets.into_iter()).await;
        }
    }

    async fn rebuild_indexes(&self) {
        for OpenBucket { bucket, dir, .. } in self.open_buckets() {
            while let Some(segment) = bucket.segment_set.repairs.next() {
                let outcome = match rebuild_index(bucket, dir, &self.cache, segment).await {
                    Ok(()) => RebuildOutcome::Rebuilt,
                    Err(error) if error.is_transient() => {
                        tracing::warn!(bucket = bucket.id, segment, %error, "failed to rebuild a corrupt index; retrying. Reads that need it may fail meanwhile. Check the disk");
                        record_corruption(bucket, segment, &error);
                        self.io.sleep(INDEX_REBUILD_PAUSE).await;
                        if error.is_out_of_resources() {
                            RebuildOutcome::Shortage
                        } else {
                            RebuildOutcome::Failed
                        }
                    }
                    Err(error) => {
                        tracing::error!(bucket = bucket.id, segment, %error, "failed to rebuild a corrupt index; reads that need it will fail. Stop the server and run `sierradb verify`");
                        record_corruption(bucket, segment, &error);
                        RebuildOutcome::Unrepairable
                    }
                };
                bucket.segment_set.repairs.complete(segment, outcome);
            }
        }
    }

    /// Seals the segments that are due. Returns when to check again, if any remain.
    async fn seal_all(&mut self, now: Mono) -> Option<Mono> {
        let mut next_look: Option<Mono> = None;
        let mut look_at = |at: Mono| next_look = Some(next_look.map_or(at, |next| next.min(at)));
        for kept in &mut self.buckets {
            while kept.next_seal_time().is_some_and(|at| at <= now)
                && !kept.open.stop.is_cancelled()
            {
                if kept.should_defer_seal(now) {
                    look_at(now + SEAL_WATCH_INTERVAL);
                    break;
                }
                match seal_next(&kept.open.bucket, &kept.open.dir, &self.cache).await {
                    Ok(true) => (kept.sealing, self.has_sealed) = (SealStatus::Healthy, true),
                    Ok(false) => break,
                    Err(error) => kept.on_seal_error(&self.io, &error),
                }
            }
            if let (Some(at), SealStatus::Failing { .. }) = (kept.next_seal_time(), &kept.sealing) {
                look_at(at);
            }
        }
        next_look
    }
}

impl GrowthMeter {
    /// Returns whether a log that now ends at `end` is growing fast, or has not been measured for long enough.
    fn may_be_burst(&mut self, now: Mono, end: LogEnd) -> bool {
        match self.sample {
            Some((since, _)) if now.since(since) < SEAL_WATCH_INTERVAL => true,
            Some((since, before)) => {
                self.sample = Some((now, end));
                let grown = if before.0 == end.0 { end.1.saturating_sub(before.1) } else { end.1 };
                let millis = u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
                grown.saturating_mul(1000) / millis.max(1) >= SEAL_BURST_BYTES_PER_SECOND.get()
            }
            None => {
                self.sample = Some((now, end));
                true
            }
        }
    }
}

impl TrackedBucket {
    /// Returns whether to postpone sealing the oldest rolled segment because the log is growing fast. Sealing is never
    /// postponed if the number of rolled segments is at its limit (appends would stall), if the segment is small
    /// (sealing is quick), if its index uses too much memory, or after a failure (the backoff applies instead).
    fn should_defer_seal(&mut self, now: Mono) -> bool {
        if let SealStatus::Failing { .. } = self.sealing {
            return false;
        }
        let (rolled, is_worth_it, end) = {
            let segments = self.open.bucket.segment_set.read();
            let rolled = segments.live.iter().filter(|segment| segment.is_rolled).count();
            let is_worth_it = segments.live.first().is_some_and(|first| {
                first.is_rolled
                    && first.used_len >= SEAL_AT_ONCE_BYTES.get()
                    && first.index.memory_bytes() + first.secondary.memory_bytes()
                        <= SEAL_AT_ONCE_INDEX_BYTES
            });
            let end = segments.live.last().map(|segment| (segment.file.number, segment.used_len));
            (rolled, is_worth_it, end.unwrap_or_default())
        };
        let is_alone = rolled < MAX_ROLLED_SEGMENTS;
        let may_wait = is_alone && is_worth_it && self.growth.may_be_burst(now, end);
        if !may_wait {
            self.growth = GrowthMeter::default();
        }
        may_wait
    }

    /// Returns the earliest time to try sealing the oldest rolled segment. Returns `None` if the bucket is read-only
    /// after an error or corruption, because its segment files must then stay untouched until a restart.
    fn next_seal_time(&self) -> Option<Mono> {
        if self.open.bucket.is_read_only() {
            return None;
        }
        match self.sealing {
            SealStatus::Healthy => Some(Mono(0)),
            SealStatus::Failing { not_before, .. } => Some(not_before),
        }
    }

    /// Handles a failed seal. Schedules a retry with backoff, or stops the bucket's appends if the error is permanent
    /// or has occurred too often.
    fn on_seal_error(&mut self, io: &Io, error: &SealError) {
        self.open.bucket.has_failed_to_seal.store(true, Ordering::Relaxed);
        if let SealError::Cut(_) = error {
            io.mark(site!("segment.seal_sync_failed"));
            self.open.bucket.poison(&error.to_string());
            return;
        }
        let bucket = self.open.bucket.id;
        let segment = oldest_rolled(&self.open.bucket).unwrap_or(0);
        let attempts = match self.sealing {
            SealStatus::Failing { attempts, .. } => attempts.saturating_add(1),
            SealStatus::Healthy => 1,
        };
        record_corruption(&self.open.bucket, segment, error);
        let is_repaired =
            error.is_corruption() && self.open.bucket.segment_set.corruptions.has_repairer();
        let may_pass = error.is_transient() || is_repaired;
        if !may_pass || (attempts >= SEAL_ATTEMPTS && !error.is_out_of_resources()) {
            io.mark(site!("segment.seal_hopeless"));
            tracing::error!(bucket, segment, attempts, %error, "failed to seal a segment; the bucket refuses appends but serves reads. Check the disk, run `sierradb verify` on \
                 the stopped server, then restart");
            self.open.bucket.stop_appends(&format!("segment {segment} cannot be sealed: {error}"));
            return;
        }
        if attempts == 1 {
            tracing::warn!(bucket, segment, %error, "failed to seal a segment; retrying. Appends to the bucket will stall if this persists");
        } else {
            tracing::debug!(bucket, segment, attempts, %error, "failed to seal a segment; retrying");
        }
        let doubled = SEAL_RETRY_INTERVAL.saturating_mul(1 << (attempts - 1).min(16));
        let not_before = io.clock().now() + doubled.min(SEAL_RETRY_MAX);
        self.sealing = SealStatus::Failing { attempts, not_before };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn write_burst_is_reported_until_log_growth_falls_below_the_threshold() {
        const FAST: u64 = SEAL_BURST_BYTES_PER_SECOND.usual();
        let mut growth = GrowthMeter::default();
        for (millis, end, may_be_burst) in [
            (0, (1, 0), true), // not measured yet
            (100, (1, 0), true),
            (250, (1, FAST / 4), true),
            (500, (1, FAST / 2), true),
            (1_500, (2, FAST), true), // only the growth of the new segment counts
            (2_500, (2, 2 * FAST - 5_000), false),
        ] {
            let now = Mono(0) + Duration::from_millis(millis);
            assert_eq!(growth.may_be_burst(now, end), may_be_burst, "after {millis} ms");
        }
    }
}
