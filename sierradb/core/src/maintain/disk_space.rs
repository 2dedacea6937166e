//! Monitors free disk space, and preallocates space ahead of each bucket's log.
//!
//! When all logs together have grown by less than 256 KiB for 250 ms, the task prepares extra space for a burst of
//! appends, in the next file too. Each log gets as much as its own length, up to 128 MiB and 1/64 of the free space.
//! This uses disk space and slows startup, which has to read the prepared space.

use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, Io, Mono, Shutdown, site};
use tokio::sync::Notify;

use crate::append::health::is_fatal;
use crate::base::knobs::SPACE_QUIET_BYTES;
use crate::base::limits::{SPACE_CHECK_INTERVAL, SPACE_QUIET_TIME};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::state::Bucket;
use crate::directory::log_space::LogSpace;
use crate::directory::reserve::Reserve;

pub(crate) struct SpaceMonitor {
    io: Io,
    buckets: Arc<OpenBuckets>,
    /// Notified when a log has grown significantly.
    grown: Arc<Notify>,
    dir: std::path::PathBuf,
    reserve: Arc<Reserve>,
}

/// Detects idle periods, in which the logs hardly grow.
struct IdleDetector {
    since: Mono,
    /// The total number of bytes by which all logs had grown at the time `since`.
    grown_bytes: u64,
    /// Whether preallocation for this idle period is complete.
    is_used: bool,
}

impl IdleDetector {
    /// Returns the time at which the logs will have been idle long enough to preallocate extra space, or `None` if they
    /// already have.
    fn idle_deadline(&mut self, now: Mono, grown_bytes: u64) -> Option<Mono> {
        if grown_bytes.abs_diff(self.grown_bytes) >= SPACE_QUIET_BYTES.get() {
            *self = Self { since: now, grown_bytes, is_used: false };
        }
        let begins = if self.is_used { Mono(u64::MAX) } else { self.since + SPACE_QUIET_TIME };
        (now < begins).then_some(begins)
    }
}

impl SpaceMonitor {
    pub(crate) fn new(
        io: Io,
        buckets: Arc<OpenBuckets>,
        grown: Arc<Notify>,
        dir: std::path::PathBuf,
        reserve: Arc<Reserve>,
    ) -> Self {
        Self { io, buckets, grown, dir, reserve }
    }

    /// Checks free disk space once a second. Preallocates log space after each check and whenever a log has grown.
    /// While the logs are idle, preallocates extra space for a later write burst.
    pub(crate) async fn run(self, stop: Shutdown) {
        let mut next_look = self.io.clock().now();
        let mut quiet = IdleDetector { since: next_look, grown_bytes: 0, is_used: false };
        loop {
            let now = self.io.clock().now();
            if now >= next_look {
                self.check_free_space().await;
                next_look = now + SPACE_CHECK_INTERVAL;
                quiet.is_used = false; // there may be more free space than before
            }
            let mut is_behind = false;
            for open in self.buckets.iter() {
                let OpenBucket { bucket, space, .. } = &*open;
                // A read-only bucket needs no space, and the files of a corrupt one must not change.
                if bucket.is_read_only() {
                    continue;
                }
                if !space.is_step_due().await || !self.may_preallocate(space).await {
                    continue;
                }
                let prepared = space.preallocate_step().await;
                is_behind |= matches!(prepared, Ok(true));
                self.handle_preallocation(bucket, space, prepared.map(drop));
            }
            let begins = quiet.idle_deadline(self.io.clock().now(), self.grown_bytes());
            let has_more = is_behind
                || (begins.is_none() && self.preallocate_for_burst(quiet.grown_bytes).await);
            quiet.is_used |= begins.is_none() && !has_more;
            let wake = begins.map_or(next_look, |begins| begins.min(next_look));
            tokio::select! {
                biased; // shutdown first, since no work must finish; then by urgency
                () = stop.cancelled() => return,
                () = self.grown.notified() => {}
                () = std::future::ready(()), if has_more => {}
                () = self.io.clock().sleep_until(wake) => {}
            }
        }
    }

    /// Preallocates one more chunk of log space in each bucket, for a future write burst. Returns `false` if no bucket
    /// needs more space or if the logs are no longer idle.
    async fn preallocate_for_burst(&self, grown_then: u64) -> bool {
        let spare_bytes = self.reserve.free_bytes().saturating_sub(self.reserve.resume_bytes());
        let mut has_more = false;
        for open in self.buckets.iter() {
            let OpenBucket { bucket, space, .. } = &*open;
            if self.grown_bytes().abs_diff(grown_then) >= SPACE_QUIET_BYTES.get() {
                return false;
            }
            if bucket.is_read_only() {
                continue;
            }
            let prepared = space.preallocate_for_burst(spare_bytes).await;
            has_more |= matches!(prepared, Ok(true));
            self.handle_preallocation(bucket, space, prepared.map(drop));
        }
        has_more
    }

    /// Whether two preallocation steps (one for the active segment, one for the next) fit without using the disk space
    /// reserve. If not, the log writer allocates space on demand in smaller steps.
    async fn may_preallocate(&self, space: &LogSpace) -> bool {
        self.reserve.has_room(&self.io, 2 * space.step_bytes(), self.reserve.bytes()).await
    }

    fn grown_bytes(&self) -> u64 {
        self.buckets.iter().map(|open| open.space.grown_bytes()).sum()
    }

    /// Handles the result of a preallocation. A fatal error poisons the bucket.
    fn handle_preallocation(
        &self,
        bucket: &Bucket,
        space: &LogSpace,
        prepared: Result<(), DiskError>,
    ) {
        let Err(error) = prepared else { return };
        if is_fatal(&error) {
            self.io.mark(site!("space.sync_failed"));
            bucket.poison(&error.to_string());
            space.stop();
            return;
        }
        // Only log at debug level: the log writer gets the same error when it needs the space, and reports it then.
        tracing::debug!(bucket = bucket.id, %error, "failed to preallocate log space");
        if error.kind != DiskErrorKind::NoSpace {
            self.io.mark(site!("space.prepare_failed"));
        }
    }

    /// Poisons all buckets after the data directory was moved or replaced. Further writes would go to files that a
    /// restart would not open.
    fn poison_all(&self) {
        for open in self.buckets.iter().filter(|open| !open.bucket.is_read_only()) {
            open.bucket.poison(&format!(
                "{dir} was moved, removed or replaced while the server was running",
                dir = self.dir.display()
            ));
            open.space.stop();
        }
    }

    async fn check_free_space(&self) {
        match self.reserve.measure_free(&self.io).await {
            Ok(_) => {}
            Err(error) if error.is_stale() => return self.poison_all(),
            Err(_) => return,
        }
        if let Err(error) = self.reserve.update_marker(&self.io).await {
            tracing::debug!(%error, "failed to open the file `reserve`; retrying");
        }
        self.reserve
            .set_has_uncompacted(self.buckets.iter().any(|it| it.bucket.has_uncompacted_segment()));
        self.buckets.iter().for_each(|open| open.bucket.check_free_space());
    }
}
