//! The reserve: the disk space that appends must leave free, so that retention always has room to free more.
//!
//! | Free space | Effect |
//! |---|---|
//! | below the reserve | Appends are refused. Internal notes that remove events or change retention rules are accepted. |
//! | below 3/4 of the reserve | A log grows only for those notes. A replica stops writing, unless the quorum needs it. |
//! | below 1/2 of the reserve | New trims wait while many trimmed events are in their grace period. |
//! | below 1/16 of the reserve | Compaction and redaction write no new files. |
//!
//! A compaction writes its new file before it frees the old one. So while any sealed segment is uncompacted, the
//! reserve is raised to the segment size, up to [`RESERVE_RAISE_FACTOR`] times the configured reserve. Raising it must
//! not block appends on a disk that never had that much free space. It is therefore raised only if the empty marker
//! file `reserve` exists, which is created once the disk has had enough room.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};
use tokio::sync::Notify;

use crate::base::knobs::SPACE_STEP_BYTES;
use crate::base::limits::RESERVE_RAISE_FACTOR;

/// The name of the marker file that allows raising the free space reserve for compaction. It is created once the disk
/// has had enough free space for the larger reserve.
const RESERVE_NAME: &str = "reserve";

/// Tracks the disk space that appends must leave free in a data directory (the reserve), and the last measured free
/// space.
#[derive(Debug)]
pub(crate) struct Reserve {
    dir: PathBuf,
    configured_bytes: u64,
    segment_size_bytes: u64,
    /// Whether the file `reserve` exists.
    has_had_room: AtomicBool,
    has_plain_segment: AtomicBool,
    free_bytes: AtomicU64,
    /// Notified when a replica that waits for space may be able to continue.
    pub(crate) changed: Notify,
}

impl Reserve {
    pub(crate) fn new(dir: PathBuf, configured_bytes: u64, segment_size_bytes: u64) -> Self {
        Self {
            dir,
            configured_bytes,
            segment_size_bytes,
            has_had_room: AtomicBool::new(false),
            has_plain_segment: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            changed: Notify::new(),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let is_raised = self.has_had_room.load(Ordering::Relaxed)
            && self.has_plain_segment.load(Ordering::Relaxed);
        if is_raised { self.raised_bytes() } else { self.configured_bytes }
    }

    fn raised_bytes(&self) -> u64 {
        let most = self.configured_bytes.saturating_mul(RESERVE_RAISE_FACTOR);
        self.segment_size_bytes.clamp(self.configured_bytes, most)
    }

    /// Returns the free space at which appends are accepted again: the reserve plus one preallocation step. Without
    /// that margin, the next preallocation would block appends again.
    pub(crate) fn resume_bytes(&self) -> u64 {
        self.bytes().saturating_add(SPACE_STEP_BYTES.get().min(self.segment_size_bytes))
    }

    /// Returns the space that must stay free when a log grows for ordinary appends.
    pub(crate) fn log_floor_bytes(&self) -> u64 {
        self.bytes() / 4 * 3
    }

    /// Returns the disk space that a segment rewrite must leave free, so that internal log records can still be
    /// written.
    pub(crate) fn rewrite_floor_bytes(&self) -> u64 {
        (self.bytes() / 16).min(SPACE_STEP_BYTES.get())
    }

    pub(crate) fn segment_size_bytes(&self) -> u64 {
        self.segment_size_bytes
    }

    /// Returns the most recently measured free disk space, or `u64::MAX` before the first measurement.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Whether free disk space is so low that appends are refused, or will be after the next preallocation.
    pub(crate) fn is_reached(&self) -> bool {
        self.free_bytes() < self.resume_bytes()
    }

    /// Whether free space is so close to the reserve that work which frees space must not be throttled.
    pub(crate) fn is_near(&self) -> bool {
        self.free_bytes() < self.resume_bytes().saturating_add(self.bytes())
    }

    /// Measures the free disk space, and caches the result.
    ///
    /// # Errors
    /// Fails on a disk error, or if the data directory was moved.
    pub(crate) async fn measure_free(&self, io: &Io) -> Result<u64, DiskError> {
        let free_bytes = io.disk().space(&self.dir).await?.free_bytes;
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        Ok(free_bytes)
    }

    /// Whether at least `floor_bytes` would remain free after allocating `bytes`. If the free space cannot be measured,
    /// returns `true`, so the allocation is attempted and reports any error itself.
    pub(crate) async fn has_room(&self, io: &Io, bytes: u64, floor_bytes: u64) -> bool {
        let is_enough = |free_bytes| free_bytes >= floor_bytes.saturating_add(bytes);
        self.configured_bytes == 0 || self.measure_free(io).await.ok().is_none_or(is_enough)
    }

    /// Records whether any sealed segment is still uncompacted, in which case the reserve may be raised.
    pub(crate) fn set_has_uncompacted(&self, exists: bool) {
        self.has_plain_segment.store(exists, Ordering::Relaxed);
    }

    /// Sets `has_had_room` if the marker file `reserve` exists. Creates that file first if the last measured free space
    /// is enough for the larger reserve that compaction needs.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn update_marker(&self, io: &Io) -> Result<(), DiskError> {
        if self.raised_bytes() == self.configured_bytes || self.has_had_room.load(Ordering::Relaxed)
        {
            return Ok(());
        }
        let has_room =
            self.free_bytes() >= self.raised_bytes().saturating_add(self.configured_bytes);
        let options = if has_room { OpenOptions::CREATE_NEW } else { OpenOptions::READ };
        match io.disk().open(&self.dir.join(RESERVE_NAME), options).await {
            Ok(_) if has_room => io.disk().sync_dir(&self.dir).await?,
            Ok(_) => {}
            Err(error) if error.kind == DiskErrorKind::Exists => {}
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        }
        self.has_had_room.store(true, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::sim::Fault;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn disk_reserve_grows_for_compaction_only_after_enough_free_space_was_seen() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            host.make_dir("/data");
            for (free, reserve) in [(100, 64), (319, 64), (320, 256), (100, 256)] {
                host.inject(Fault::Free);
                host.inject(Fault::Fill { free_bytes: free * MIB });
                let restarted = Reserve::new("/data".into(), 64 * MIB, 256 * MIB);
                restarted.measure_free(&io).await.unwrap();
                restarted.update_marker(&io).await.unwrap();
                assert_eq!(restarted.bytes(), 64 * MIB, "there is nothing to compact");
                restarted.set_has_uncompacted(true);
                assert_eq!(restarted.bytes(), reserve * MIB, "with {free} MiB free");
            }
        });
    }
}
