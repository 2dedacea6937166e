//! Preallocates disk space ahead of the log of one bucket.
//!
//! A background task prepares space in the active segment and in the next one. If it falls behind, the writer prepares
//! the space itself. Filling the space with zeros makes small syncs faster but doubles the bytes written, so a log with
//! large writes gets space that is only reserved. When the load drops, the reserved space after the writer's claim is
//! released and prepared again with zeros.
//!
//! The thresholds have these reasons:
//! - An `fdatasync` is fastest on blocks that were already written. With unwritten extents or a growing file, it must
//!   also update file system metadata. Large batches share that cost, so zeros are skipped while writes average 16 KiB
//!   or more, or the log grows by more than 32 MiB/s.
//! - When the load drops, zeros begin 64 KiB after the writer's claim. Without them, up to 24 MiB of small appends
//!   would each pay for the metadata update.
//! - A writer that overtakes the background task prepares 1 MiB.
//!
//! Invariants:
//! - Preparing a range and claiming it for a write are mutually exclusive, so zeros never overwrite a frame.
//! - Space that the writer has claimed is never released.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};

use bytes::Bytes;
use sierradb_io::{DiskError, Io, Mono, site};
use tokio::sync::{Mutex, Notify};

use crate::base::knobs::{
    SPACE_BURST_BYTES, SPACE_STEP_BYTES, SPACE_URGENT_BYTES, ZERO_STEP_BYTES,
};
use crate::base::limits::{
    BLOCK_BYTES, GROWTH_RATE_PERIOD, SPACE_BURST_DIVISOR, ZERO_BELOW_BYTES_PER_WRITE,
    ZEROING_GAP_BYTES,
};
use crate::base::options::Preallocate;
use crate::segment::file::SegmentFile;
use crate::segment::preallocate::{SegmentSpace, StopFlag, WriterActivity, zeros};

/// The preallocated space of the active segment and of the next one.
pub(crate) struct LogSpace {
    io: Io,
    dir: PathBuf,
    segment_size_bytes: u64,
    mode: Preallocate,
    /// The end of the log in the active segment, as last reported by the writer.
    end_offset: AtomicU64,
    /// The number of bytes appended to the log since it was opened. `writes` counts the writes that appended them.
    grown: AtomicU64,
    writes: AtomicU64,
    /// The part of the active segment that the writer has claimed for its writes. Lock order: `spaces` before `claim`.
    claim: std::sync::Mutex<WriterClaim>,
    /// Wakes the preallocation task, which all buckets share.
    wanted: Arc<Notify>,
    stop: StopFlag,
    spaces: Mutex<SegmentSpaces>,
}

/// The range of the active segment that the writer has claimed, and a cached end of the preallocated space. With these,
/// the space check before each batch need not lock `spaces`.
struct WriterClaim {
    /// The end of the preallocated space at the last check.
    ready: u64,
    /// The end of the range that the writer has claimed. All writes that are in progress or about to start end at or
    /// before this offset.
    end_offset: u64,
}

struct SegmentSpaces {
    active_number: u64,
    active: SegmentSpace,
    next: Option<SegmentSpace>,
    growth: GrowthMeter,
}

/// Measures the log's growth rate to choose the preallocation mode.
struct GrowthMeter {
    mode: Preallocate,
    /// The start of the current measurement period.
    since: GrowthSample,
    /// The average write size from which space is no longer zeroed.
    long_write_bytes: u64,
}

/// The total bytes and writes of a log at one point in time.
#[derive(Clone, Copy)]
struct GrowthSample {
    at: Mono,
    bytes: u64,
    writes: u64,
}

impl LogSpace {
    pub(crate) fn new(
        io: Io,
        dir: PathBuf,
        segment_size_bytes: u64,
        mode: Preallocate,
        active_number: u64,
        active: SegmentSpace,
        wanted: Arc<Notify>,
    ) -> Self {
        let stop = StopFlag::default();
        let active = active.with_stop(stop.clone());
        let ready = active.allocated_end().get();
        let since = GrowthSample { at: io.clock().now(), bytes: 0, writes: 0 };
        let long_write_bytes = io.knob(site!("space.long_write"), ZERO_BELOW_BYTES_PER_WRITE, 1);
        let growth = GrowthMeter { mode, since, long_write_bytes };
        let spaces = SegmentSpaces { active_number, active, next: None, growth };
        Self {
            io,
            dir,
            segment_size_bytes,
            mode,
            end_offset: AtomicU64::new(0),
            grown: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            claim: std::sync::Mutex::new(WriterClaim { ready, end_offset: ready }),
            wanted,
            stop,
            spaces: Mutex::new(spaces),
        }
    }

    /// Stops preallocation after a failed write or sync. The caller must already have reported the failure to the
    /// bucket.
    pub(crate) fn stop(&self) {
        self.stop.set();
    }

    pub(crate) fn record_write(&self, end_offset: u64) {
        let before = self.end_offset.load(Ordering::Acquire);
        self.grown.fetch_add(end_offset.saturating_sub(before), Ordering::Relaxed);
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.set_end(end_offset);
    }

    /// Sets the end of the log, and wakes the preallocation task if needed.
    pub(crate) fn set_end(&self, end_offset: u64) {
        let before = self.end_offset.swap(end_offset, Ordering::AcqRel);
        let step = (self.segment_size_bytes / 4).min(ZERO_STEP_BYTES.get());
        if before > end_offset || before / step != end_offset / step {
            self.wanted.notify_one();
        }
    }

    /// Bytes by which the log has grown since it was opened.
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown.load(Ordering::Relaxed)
    }

    /// Returns the maximum size of a preallocation step: 16 MiB, or the segment size if that is smaller.
    pub(crate) fn step_bytes(&self) -> u64 {
        SPACE_STEP_BYTES.get().min(self.segment_size_bytes)
    }

    /// Returns the zeros that pad a write from `end_offset` to the end of its block, if that space is preallocated.
    /// Writing the whole block saves the file system from reading it first.
    pub(crate) fn block_padding(&self, end_offset: u64) -> Bytes {
        let block_end = end_offset.next_multiple_of(BLOCK_BYTES);
        let is_ready = self.try_claim(block_end);
        let len = usize::try_from(block_end - end_offset).unwrap_or_default();
        zeros(len).pop().filter(|_| is_ready).unwrap_or_default()
    }

    /// Claims the space up to `end_offset` for the writer, and returns whether it is already preallocated.
    fn try_claim(&self, end_offset: u64) -> bool {
        let mut claim = self.lock_claim();
        claim.end_offset = claim.end_offset.max(end_offset);
        claim.ready >= end_offset
    }

    fn lock_claim(&self) -> MutexGuard<'_, WriterClaim> {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the mode for the next preallocation step.
    fn next_mode(&self, spaces: &mut SegmentSpaces) -> Preallocate {
        let (bytes, writes) = (self.grown_bytes(), self.writes.load(Ordering::Relaxed));
        spaces
            .growth
            .choose_mode(self.mode, GrowthSample { at: self.io.clock().now(), bytes, writes })
    }

    /// Returns how many bytes [`Self::preallocate_to`] would have to allocate to preallocate up to `end_offset`.
    pub(crate) async fn missing_bytes(&self, end_offset: u64) -> u64 {
        if self.lock_claim().ready >= end_offset {
            return 0;
        }
        let ready = self.spaces.lock().await.active.allocated_end().get();
        let goal =
            end_offset.next_multiple_of(SPACE_URGENT_BYTES.get()).min(self.segment_size_bytes);
        if ready >= end_offset { 0 } else { goal.saturating_sub(ready) }
    }

    pub(crate) async fn is_step_due(&self) -> bool {
        let spaces = self.spaces.lock().await;
        let end_offset = self.end_offset.load(Ordering::Acquire);
        spaces.active.needs_space(end_offset) || spaces.next_needs_space(end_offset)
    }

    /// Ensures that the active segment is preallocated up to `end_offset`. Returns `false` if preallocation was
    /// stopped.
    ///
    /// # Errors
    /// Fails on a disk error. The log's content is unchanged.
    pub(crate) async fn preallocate_to(&self, end_offset: u64) -> Result<bool, DiskError> {
        if self.try_claim(end_offset) {
            return Ok(true);
        }
        let mut spaces = self.spaces.lock().await;
        while spaces.active.allocated_end().get() < end_offset {
            if self.stop.is_set() {
                return Ok(false);
            }
            self.io.mark(site!("append.space_not_ready"));
            let mode = self.next_mode(&mut spaces);
            spaces.active.preallocate_step(mode, WriterActivity::Waiting).await?;
        }
        self.lock_claim().ready = spaces.active.allocated_end().get();
        Ok(true)
    }

    /// Makes the next segment, `number`, the active one. Returns `None` if preallocation was stopped.
    ///
    /// # Errors
    /// Fails on a disk error, leaving the active segment unchanged.
    pub(crate) async fn roll(&self, number: u64) -> Result<Option<SegmentSpace>, DiskError> {
        let mut spaces = self.spaces.lock().await;
        if self.stop.is_set() {
            return Ok(None);
        }
        assert_eq!(number, spaces.active_number + 1, "segments follow each other");
        let next = match spaces.next.take() {
            Some(next) => next,
            None => {
                self.io.mark(site!("segment.roll_before_ready"));
                self.create_segment(number).await?
            }
        };
        (spaces.active_number, spaces.active) = (number, next.clone());
        *self.lock_claim() = WriterClaim { ready: next.allocated_end().get(), end_offset: 0 };
        Ok(Some(next))
    }

    /// Makes the earlier segment `number` active again when the log is truncated. The truncated data must already be
    /// zeroed. Returns `None` if preallocation was stopped.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn rewind_to(&self, number: u64) -> Result<Option<SegmentSpace>, DiskError> {
        let mut spaces = self.spaces.lock().await;
        if self.stop.is_set() {
            return Ok(None);
        }
        assert!(number < spaces.active_number, "there is no way back to segment {number}");
        let size = self.segment_size_bytes;
        let space = SegmentSpace::open(&self.io, &self.dir, number, size).await?;
        let space = space.with_stop(self.stop.clone());
        let left = std::mem::replace(&mut spaces.active, space.clone());
        // Keep the previously active segment open only if it directly follows segment `number`. Later segment files are
        // reopened when the log reaches them.
        spaces.next = (spaces.active_number == number + 1).then_some(left);
        spaces.active_number = number;
        let ready = space.allocated_end().get();
        *self.lock_claim() = WriterClaim { ready, end_offset: ready };
        Ok(Some(space))
    }

    /// Removes all segment files after the active one, including the preallocated one. Durable once the directory is
    /// synced.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn remove_successors(&self) -> Result<(), DiskError> {
        let mut spaces = self.spaces.lock().await;
        spaces.next = None;
        for entry in self.io.disk().list(&self.dir).await? {
            let is_log_of = |(kind, of)| kind == SegmentFile::Log && of > spaces.active_number;
            if SegmentFile::parse(&entry.name).is_some_and(is_log_of) {
                self.io.disk().remove(&self.dir.join(&entry.name)).await?;
            }
        }
        Ok(())
    }

    /// Preallocates one step in the active segment and one in the next, where due. Returns whether another step is due.
    /// The background task calls this.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn preallocate_step(&self) -> Result<bool, DiskError> {
        let mut spaces = self.spaces.lock().await;
        let end_offset = self.end_offset.load(Ordering::Acquire);
        if spaces.active.needs_space(end_offset) {
            let ready = spaces.active.allocated_end().get().saturating_sub(end_offset);
            let is_urgent = ready < SPACE_URGENT_BYTES.get();
            let haste =
                if is_urgent { WriterActivity::Idle } else { WriterActivity::Writing(&self.io) };
            let mode = self.next_mode(&mut spaces);
            spaces.active.preallocate_step(mode, haste).await?;
        }
        // Check `stop` again: the writer may have hit an I/O error while this task was waiting.
        if spaces.next_needs_space(end_offset) && !self.stop.is_set() {
            let mode = self.next_mode(&mut spaces);
            self.preallocate_next(&mut spaces, mode).await?;
        }
        let end_offset = self.end_offset.load(Ordering::Acquire);
        let is_due = spaces.active.needs_space(end_offset) || spaces.next_needs_space(end_offset);
        Ok(is_due && !self.stop.is_set())
    }

    /// Preallocates one step in the next segment, creating its file if needed.
    async fn preallocate_next(
        &self,
        spaces: &mut SegmentSpaces,
        mode: Preallocate,
    ) -> Result<(), DiskError> {
        let next = match spaces.next.take() {
            Some(next) => next,
            None => self.create_segment(spaces.active_number + 1).await?,
        };
        let made = next.preallocate_step(mode, WriterActivity::Idle).await;
        spaces.next = Some(next);
        made
    }

    /// Preallocates one extra step while the log is idle, so that a later write burst finds its space ready. Repeated
    /// calls allocate as much space as the log's current length, limited to a share of `free_bytes`. Returns `false` if
    /// there was nothing to do.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn preallocate_for_burst(&self, free_bytes: u64) -> Result<bool, DiskError> {
        let mut spaces = self.spaces.lock().await;
        let is_taken_back = self.mark_for_zeroing(&mut spaces);
        let end_offset = self.end_offset.load(Ordering::Acquire);
        let is_in_first = spaces.active_number <= 1;
        let log_bytes = if is_in_first { end_offset } else { self.segment_size_bytes };
        let wanted = log_bytes.min(SPACE_BURST_BYTES.get()).min(free_bytes / SPACE_BURST_DIVISOR);
        let ready_before = spaces.preallocated_bytes(end_offset);
        if ready_before >= wanted {
            return Ok(is_taken_back);
        }
        if spaces.active.allocated_end().get() < self.segment_size_bytes {
            let haste = WriterActivity::Writing(&self.io); // an append may come at any time
            spaces.active.preallocate_step(self.mode, haste).await?;
        } else if !self.stop.is_set() {
            self.preallocate_next(&mut spaces, self.mode).await?;
        }
        Ok(spaces.preallocated_bytes(end_offset) > ready_before)
    }

    /// Marks space that was reserved without zeroing (under heavy load) as unprepared, so that later steps zero it.
    /// Returns whether there was such space.
    fn mark_for_zeroing(&self, spaces: &mut SegmentSpaces) -> bool {
        if self.mode == Preallocate::Reserve {
            return false;
        }
        let (bytes, writes) = (self.grown_bytes(), self.writes.load(Ordering::Relaxed));
        spaces.growth.mode = self.mode;
        spaces.growth.since = GrowthSample { at: self.io.clock().now(), bytes, writes };
        let mut claim = self.lock_claim();
        let left = ZEROING_GAP_BYTES.min(self.segment_size_bytes / 16);
        let from = (claim.end_offset + left).next_multiple_of(BLOCK_BYTES);
        let is_taken_back = spaces.active.mark_for_zeroing(from);
        claim.ready = spaces.active.allocated_end().get();
        if is_taken_back {
            self.io.mark(site!("space.taken_back"));
        }
        is_taken_back | spaces.next.as_ref().is_some_and(|next| next.mark_for_zeroing(0))
    }

    /// Creates the file of segment `number`, or opens it if it was already preallocated before a crash.
    async fn create_segment(&self, number: u64) -> Result<SegmentSpace, DiskError> {
        let created =
            SegmentSpace::create(&self.io, &self.dir, number, self.segment_size_bytes).await;
        let space = match created {
            Err(error) if error.kind == sierradb_io::DiskErrorKind::Exists => {
                SegmentSpace::open(&self.io, &self.dir, number, self.segment_size_bytes).await
            }
            other => other,
        };
        Ok(space?.with_stop(self.stop.clone()))
    }
}

impl SegmentSpaces {
    /// Returns the preallocated bytes after `end_offset`, including those in the next segment.
    fn preallocated_bytes(&self, end_offset: u64) -> u64 {
        let next = self.next.as_ref().map_or(0, |next| next.allocated_end().get());
        self.active.allocated_end().get().saturating_sub(end_offset) + next
    }

    /// Whether a log that ends at `end_offset` will soon roll, and its next segment needs more preallocated space.
    fn next_needs_space(&self, end_offset: u64) -> bool {
        let is_near = self.active.needs_successor(end_offset);
        is_near && self.next.as_ref().is_none_or(|next| next.needs_space(0))
    }
}

impl GrowthMeter {
    /// Returns the mode for the next step: `wanted`, unless the log grows fast or has large writes.
    fn choose_mode(&mut self, wanted: Preallocate, now: GrowthSample) -> Preallocate {
        let elapsed = now.at.since(self.since.at);
        if elapsed >= GROWTH_RATE_PERIOD {
            let grown = now.bytes - self.since.bytes;
            let write_bytes = grown / (now.writes - self.since.writes).max(1);
            let is_long = write_bytes >= self.long_write_bytes;
            self.mode =
                if is_long { Preallocate::Reserve } else { wanted.for_growth_rate(grown, elapsed) };
            self.since = now;
        }
        self.mode
    }
}

impl std::fmt::Debug for LogSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogSpace").field("dir", &self.dir).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_SIZE_BYTES: u64 = 64 << 10;
    const MIB: u64 = 1 << 20;

    #[test]
    fn no_log_space_is_allocated_after_preallocation_is_stopped() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, dir) = (host.boot(), PathBuf::from("/log"));
            host.make_dir(&dir);
            let space = SegmentSpace::create(&io, &dir, 1, SEGMENT_SIZE_BYTES).await.unwrap();
            let wanted = Arc::new(Notify::new());
            let mode = Preallocate::Zero;
            let log_space =
                LogSpace::new(io.clone(), dir.clone(), SEGMENT_SIZE_BYTES, mode, 1, space, wanted);
            log_space.set_end(SEGMENT_SIZE_BYTES);
            log_space.stop();
            log_space.preallocate_step().await.unwrap();
            assert!(!log_space.preallocate_to(SEGMENT_SIZE_BYTES).await.unwrap());
            assert!(log_space.roll(2).await.unwrap().is_none());
            let names = io.disk().list(&dir).await.unwrap();
            assert_eq!((names.len(), names[0].len), (1, 0), "{names:?}");
        });
    }

    #[test]
    fn a_write_is_padded_only_if_its_last_block_is_preallocated() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            host.make_dir("/log");
            let log_space = reserve_only_space(&io, 1, SEGMENT_SIZE_BYTES + 100).await;
            let len = |end_offset| log_space.block_padding(end_offset).len();
            assert_eq!(len(1), 0, "nothing is ready");
            log_space.preallocate_to(SEGMENT_SIZE_BYTES + 1).await.unwrap();
            let end = SEGMENT_SIZE_BYTES;
            assert_eq!([end, end - 1, end - 4_095, end - 4_096].map(len), [0, 1, 4_095, 0]);
            assert_eq!(len(end + 1), 0, "the segment ends before the block");
        });
    }

    /// Creates a `LogSpace` that only reserves space, because zeroing large segments would slow the test down.
    async fn reserve_only_space(io: &Io, number: u64, segment_size_bytes: u64) -> LogSpace {
        let dir = PathBuf::from("/log");
        let space = SegmentSpace::create(io, &dir, number, segment_size_bytes).await.unwrap();
        let wanted = Arc::new(Notify::new());
        let mode = Preallocate::Reserve;
        LogSpace::new(io.clone(), dir, segment_size_bytes, mode, number, space, wanted)
    }

    /// Runs idle preallocation to completion, and returns the preallocated bytes after `end_offset`.
    async fn preallocate_idle(log_space: &LogSpace, end_offset: u64, free_bytes: u64) -> u64 {
        log_space.set_end(end_offset);
        log_space.preallocate_to(end_offset).await.unwrap();
        for _ in 0..20 {
            log_space.preallocate_step().await.unwrap();
        }
        for _ in 0..20 {
            if !log_space.preallocate_for_burst(free_bytes).await.unwrap() {
                return log_space.spaces.lock().await.preallocated_bytes(end_offset);
            }
        }
        panic!("it ends nowhere");
    }

    #[test]
    fn an_idle_log_preallocates_about_as_many_bytes_as_it_already_contains() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            host.make_dir("/log");
            let first = reserve_only_space(&io, 1, 128 * MIB).await;
            for (end, ready) in [
                (0, 16), // an empty log gets only the regular first step
                (17, 31),
                (30, 34),
                (60, 68),
                (90, 38 + 64), // to the end of the file, and four steps of its successor
                (100, 28 + 80),
            ] {
                let found = preallocate_idle(&first, end * MIB, u64::MAX).await;
                assert_eq!(found / MIB, ready, "in front of {end} MiB");
            }
        });
    }

    #[test]
    fn space_is_zeroed_in_small_steps_until_enough_is_preallocated() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().to_owned();
        let segment_size_bytes = 32 * MIB;
        sierradb_io::os::wait(async move {
            let io = Io::os();
            let space = SegmentSpace::create(&io, &dir, 1, segment_size_bytes).await.unwrap();
            let mark = space.allocated_end();
            let wanted = Arc::new(Notify::new());
            let log_space =
                LogSpace::new(io, dir, segment_size_bytes, Preallocate::Zero, 1, space, wanted);
            log_space.spaces.lock().await.growth.since.at = Mono(u64::MAX); // disable the rate measurement
            for (end, steps) in [(0, &[2, 4, 6, 8][..]), (1, &[10]), (24, &[26, 28, 30, 32])] {
                log_space.set_end(end * MIB);
                log_space.preallocate_to(end * MIB).await.unwrap();
                for ready in steps {
                    let is_due = log_space.preallocate_step().await.unwrap();
                    assert_eq!(mark.get() / MIB, *ready, "in front of {end} MiB");
                    assert!(is_due || ready == steps.last().unwrap());
                }
            }
            let next = async || {
                log_space.spaces.lock().await.next.as_ref().unwrap().allocated_end().get() / MIB
            };
            assert_eq!(next().await, 8, "and then in the next segment");
        });
    }

    #[test]
    fn the_preallocation_mode_follows_growth_rate_and_write_size() {
        let (since, long_write_bytes) =
            (GrowthSample { at: Mono(0), bytes: 0, writes: 0 }, MIB / 64);
        let mut growth = GrowthMeter { mode: Preallocate::Zero, since, long_write_bytes };
        for (millis, end, writes, mode) in [
            (50, 40, 10_000, Preallocate::Zero), // too early to measure
            (100, 40, 10_000, Preallocate::Reserve),
            (110, 40, 10_000, Preallocate::Reserve),
            (1_100, 50, 10_641, Preallocate::Zero),
            (2_100, 60, 11_281, Preallocate::Reserve), // the same rate, but larger writes
            (3_100, 60, 11_281, Preallocate::Zero),
        ] {
            let now = GrowthSample { at: Mono(millis * 1_000_000), bytes: end * MIB, writes };
            assert_eq!(growth.choose_mode(Preallocate::Zero, now), mode, "after {millis} ms");
        }
    }

    #[test]
    fn idle_log_zeroes_its_reserved_space_but_not_the_range_being_written() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, dir) = (host.boot(), PathBuf::from("/log"));
            host.make_dir(&dir);
            let space = SegmentSpace::create(&io, &dir, 1, MIB).await.unwrap();
            let (file, wanted) = (space.file().clone(), Arc::new(Notify::new()));
            let log_space =
                LogSpace::new(io.clone(), dir, MIB, Preallocate::Zero, 1, space, wanted);
            let noise = || file.write_all_at(vec![Bytes::from(vec![7; 1 << 20])], 0);
            let first_zero = async || {
                let (bytes, _) = file.read_at(bytes::BytesMut::zeroed(1 << 20), 0).await;
                bytes.iter().position(|byte| *byte == 0)
            };
            noise().await.unwrap();
            log_space.record_write(ZERO_BELOW_BYTES_PER_WRITE);
            io.sleep(GROWTH_RATE_PERIOD).await;
            assert!(log_space.preallocate_to(100_000).await.unwrap()); // claim space for a write in progress
            assert_eq!(first_zero().await, None);
            assert!(log_space.preallocate_for_burst(0).await.unwrap());
            assert!(!log_space.try_claim(MIB), "the writer waits for the zeros");
            log_space.preallocate_step().await.unwrap();
            assert_eq!(first_zero().await, Some(164 << 10));
            assert!(!log_space.preallocate_for_burst(0).await.unwrap());
        });
    }

    #[test]
    fn idle_preallocation_writes_zeros_regardless_of_growth_rate() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().to_owned();
        sierradb_io::os::wait(async move {
            let io = Io::os();
            let size = 3 * SPACE_STEP_BYTES.get();
            let space = SegmentSpace::create(&io, &dir, 1, size).await.unwrap();
            let file = space.file().clone();
            let log_space =
                LogSpace::new(io, dir, size, Preallocate::Zero, 1, space, Arc::new(Notify::new()));
            log_space.preallocate_to(SPACE_STEP_BYTES.get()).await.unwrap();
            log_space.set_end(SPACE_STEP_BYTES.get() + 1);
            for step in [0, 1] {
                let at = SPACE_STEP_BYTES.get() + step * ZERO_STEP_BYTES.get();
                let noise = bytes::Bytes::from_static(&[7]);
                file.write_all_at(vec![noise], at).await.unwrap();
                assert!(log_space.preallocate_for_burst(u64::MAX).await.unwrap());
                let found = file.read_at(bytes::BytesMut::zeroed(1), at).await;
                assert_eq!(found.0[..], [0], "only reserved");
            }
        });
    }

    #[test]
    fn idle_preallocation_after_the_first_segment_is_capped_by_free_space() {
        sierradb_io::sim::run(2, |host| async move {
            let io = host.boot();
            host.make_dir("/log");
            let log_space = reserve_only_space(&io, 2, 256 * MIB).await;
            let tight = 64 * 16 * MIB;
            assert_eq!(preallocate_idle(&log_space, 0, tight).await, 16 * MIB);
            assert_eq!(preallocate_idle(&log_space, 0, tight + 64).await, 32 * MIB);
            assert_eq!(preallocate_idle(&log_space, 0, u64::MAX).await, SPACE_BURST_BYTES.get());
            log_space.stop();
            assert!(!log_space.preallocate_for_burst(u64::MAX).await.unwrap());
        });
    }
}
