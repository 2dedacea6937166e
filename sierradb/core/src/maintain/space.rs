//! Monitors free disk space, and preallocates space ahead of each bucket's log.

use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, Io, Mono, Shutdown, site};
use tokio::sync::Notify;

use crate::append::health::stops_bucket;
use crate::base::limits::{SPACE_CHECK_INTERVAL, SPACE_QUIET_BYTES, SPACE_QUIET_TIME};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::running::Bucket;
use crate::directory::log_space::LogSpace;
use crate::directory::reserve::Reserve;

/// The task that looks after space.
pub(crate) struct SpaceWatch {
    io: Io,
    buckets: Arc<OpenBuckets>,
    /// Some log has grown noticeably.
    grown: Arc<Notify>,
    dir: std::path::PathBuf,
    reserve: Arc<Reserve>,
}

/// When the logs grew last.
struct Quiet {
    since: Mono,
    /// By how much they had grown then.
    grown_bytes: u64,
    /// Nothing is left to make ready.
    is_used: bool,
}

impl Quiet {
    /// `None` while times are quiet and something may be made ready; else when that may begin.
    fn begins(&mut self, now: Mono, grown_bytes: u64) -> Option<Mono> {
        if grown_bytes.abs_diff(self.grown_bytes) >= SPACE_QUIET_BYTES {
            *self = Self { since: now, grown_bytes, is_used: false };
        }
        let begins = if self.is_used { Mono(u64::MAX) } else { self.since + SPACE_QUIET_TIME };
        (now < begins).then_some(begins)
    }
}

impl SpaceWatch {
    pub(crate) fn new(
        io: Io,
        (buckets, grown): (Arc<OpenBuckets>, Arc<Notify>),
        dir: std::path::PathBuf,
        reserve: Arc<Reserve>,
    ) -> Self {
        Self { io, buckets, grown, dir, reserve }
    }

    /// Looks once a second. Makes space ready then, and whenever a log has grown; in quiet times some for a burst.
    pub(crate) async fn run(self, stop: Shutdown) {
        let mut next_look = self.io.clock().now();
        let mut quiet = Quiet { since: next_look, grown_bytes: 0, is_used: false };
        loop {
            let now = self.io.clock().now();
            if now >= next_look {
                self.look().await;
                next_look = now + SPACE_CHECK_INTERVAL;
                quiet.is_used = false; // there may be more free space than before
            }
            let mut is_behind = false;
            for open in self.buckets.each() {
                let OpenBucket { bucket, space, .. } = &*open;
                // Nothing will be written there, and around damage nothing may change.
                if bucket.is_read_only() {
                    continue;
                }
                if !space.is_step_due().await || !self.may_preallocate(space).await {
                    continue;
                }
                let prepared = space.prepare().await;
                is_behind |= matches!(prepared, Ok(true));
                self.settle(bucket, space, prepared.map(drop));
            }
            let begins = quiet.begins(self.io.clock().now(), self.grown_bytes());
            let has_more =
                is_behind || (begins.is_none() && self.prepare_for_burst(quiet.grown_bytes).await);
            quiet.is_used |= begins.is_none() && !has_more;
            let wake = begins.map_or(next_look, |begins| begins.min(next_look));
            tokio::select! {
                biased; // the end first: nothing is owed; then what is urgent
                () = stop.cancelled() => return,
                () = self.grown.notified() => {}
                () = std::future::ready(()), if has_more => {}
                () = self.io.clock().sleep_until(wake) => {}
            }
        }
    }

    /// One step for each bucket that may need it, unless times are quiet no longer. False if there is nothing to do.
    async fn prepare_for_burst(&self, grown_then: u64) -> bool {
        let spare_bytes = self.reserve.free_bytes().saturating_sub(self.reserve.resume_bytes());
        let mut has_more = false;
        for open in self.buckets.each() {
            let OpenBucket { bucket, space, .. } = &*open;
            if self.grown_bytes().abs_diff(grown_then) >= SPACE_QUIET_BYTES {
                return false;
            }
            if bucket.is_read_only() {
                continue;
            }
            let prepared = space.prepare_for_burst(spare_bytes).await;
            has_more |= matches!(prepared, Ok(true));
            self.settle(bucket, space, prepared.map(drop));
        }
        has_more
    }

    /// Whether a step in the active segment and one in the next leave the reserve alone. If not, the writer allocates what it
    /// needs in smaller steps.
    async fn may_preallocate(&self, space: &LogSpace) -> bool {
        self.reserve.has_room(&self.io, 2 * space.step_bytes(), self.reserve.bytes()).await
    }

    fn grown_bytes(&self) -> u64 {
        self.buckets.each().map(|open| open.space.grown_bytes()).sum()
    }

    /// What follows from an attempt to make space ready.
    fn settle(&self, bucket: &Bucket, space: &LogSpace, prepared: Result<(), DiskError>) {
        let Err(error) = prepared else { return };
        if stops_bucket(&error) {
            self.io.mark(site!("space.sync_failed"));
            bucket.poison(&error.to_string());
            space.stop();
            return;
        }
        // The writer meets the same error when it needs the space, and answers for it.
        tracing::debug!(bucket = bucket.id, %error, "failed to preallocate log space");
        if error.kind != DiskErrorKind::NoSpace {
            self.io.mark(site!("space.prepare_failed"));
        }
    }

    /// The data directory was moved or replaced: what is written now goes where no start looks.
    fn stop_all(&self) {
        for open in self.buckets.each().filter(|open| !open.bucket.is_read_only()) {
            open.bucket.poison(&format!(
                "{dir} was moved, removed or replaced while the server was running",
                dir = self.dir.display()
            ));
            open.space.stop();
        }
    }

    async fn look(&self) {
        match self.reserve.measure(&self.io).await {
            Ok(_) => {}
            Err(error) if error.is_stale() => return self.stop_all(),
            Err(_) => return,
        }
        if let Err(error) = self.reserve.record_room(&self.io).await {
            tracing::debug!(%error, "failed to open the file `reserve`; retrying");
        }
        self.reserve.set_plain_segment(self.buckets.each().any(|it| it.bucket.has_plain_segment()));
        self.buckets.each().for_each(|open| open.bucket.follow_free_space());
    }
}
