//! Creates segment files and allocates their blocks before frames are written to them.
//!
//! A [`SegmentSpace`] belongs to the maintenance thread. It grows its file up to the segment size in steps of
//! [`SPACE_STEP_BYTES`], or of [`ZERO_STEP_BYTES`] if zeros are written, and raises the [`AllocatedEnd`] once a step is
//! durable. The writer never writes past that mark, so it only overwrites durable zeros. Recovery relies on this to
//! detect torn writes. A file is created without a header, which is written with the first frames.
//!
//! Steps of zeros are small, because the log's next sync also flushes them, and logs that grow at the same rate take
//! their steps together. Large steps would cause visible stalls. A file accepts one write at a time, so zeros are
//! written in pieces of 1 MiB with a pause of 1 ms, in which the log can write.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions, mutant};

use super::file::SegmentFile;
use crate::base::knobs::{
    SPACE_AHEAD_BYTES, SPACE_PIECE_BYTES, SPACE_STEP_BYTES, SPACE_URGENT_BYTES, ZERO_STEP_BYTES,
};
use crate::base::limits::PREALLOCATE_PAUSE;
use crate::base::options::Preallocate;

/// The end of the preallocated space in a segment file. Only [`SegmentSpace::mark_for_zeroing`] lowers it.
#[derive(Debug, Clone)]
pub(crate) struct AllocatedEnd(Arc<AtomicU64>);

impl AllocatedEnd {
    /// Returns the file offset at which the preallocated space ends. The writer must not write past it.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// A segment file and its preallocation state.
#[derive(Clone)]
pub(crate) struct SegmentSpace {
    file: Arc<dyn File>,
    limit_bytes: u64,
    ready: AllocatedEnd,
    /// The file offset at which preallocation first reserved blocks without writing zeros, or `u64::MAX` if it never
    /// did.
    reserved_from: Arc<AtomicU64>,
    stop: StopFlag,
}

/// A flag that is set once a write or sync of the log has failed. The log's files must not be modified afterwards.
#[derive(Debug, Clone, Default)]
pub(crate) struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    /// Permanently records that a write or sync of the log has failed.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

impl SegmentSpace {
    /// Durably creates the empty file of segment `number` in `dir`.
    ///
    /// # Errors
    /// Fails on a disk error, or with `Exists` if the file was created before (see [`Self::open`]).
    pub(crate) async fn create(
        io: &Io,
        dir: &Path,
        number: u64,
        limit_bytes: u64,
    ) -> Result<Self, DiskError> {
        let path = dir.join(SegmentFile::Log.name(number));
        let file = io.disk().open(&path, OpenOptions::CREATE_NEW).await?;
        if !mutant!(io, skip_dir_sync) {
            io.disk().sync_dir(dir).await?;
        }
        Ok(Self::from_file(file, limit_bytes, 0))
    }

    /// Reopens the file of segment `number`. Its whole length counts as preallocated, because recovery found only zeros
    /// after the log. Its name and length are synced, in case a crash prevented that.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn open(
        io: &Io,
        dir: &Path,
        number: u64,
        limit_bytes: u64,
    ) -> Result<Self, DiskError> {
        let path = dir.join(SegmentFile::Log.name(number));
        let file = io.disk().open(&path, OpenOptions::WRITE).await?;
        let len = file.len().await?;
        file.sync_data().await?;
        io.disk().sync_dir(dir).await?;
        Ok(Self::from_file(file, limit_bytes, len.min(limit_bytes)))
    }

    fn from_file(file: Arc<dyn File>, limit_bytes: u64, ready: u64) -> Self {
        let ready = AllocatedEnd(Arc::new(AtomicU64::new(ready)));
        let reserved_from = Arc::new(AtomicU64::new(u64::MAX));
        Self { file, limit_bytes, ready, reserved_from, stop: StopFlag::default() }
    }

    pub(crate) fn with_stop(self, stop: StopFlag) -> Self {
        Self { stop, ..self }
    }

    pub(crate) fn file(&self) -> &Arc<dyn File> {
        &self.file
    }

    /// Returns a shared handle from which the log writer reads where the preallocated space ends.
    pub(crate) fn allocated_end(&self) -> AllocatedEnd {
        self.ready.clone()
    }

    pub(crate) fn needs_space(&self, end_offset: u64) -> bool {
        let ready = self.ready.get();
        ready < self.limit_bytes && ready.saturating_sub(end_offset) < SPACE_AHEAD_BYTES.get()
    }

    /// Whether the segment is so full that its successor should be created.
    pub(crate) fn needs_successor(&self, end_offset: u64) -> bool {
        end_offset >= self.limit_bytes / 4 * 3
    }

    /// Preallocates and syncs the next chunk of the file, then advances `ready`. Does nothing at the size limit, and
    /// stops early once `stop` is set.
    ///
    /// # Errors
    /// Fails on a disk error, without advancing `ready`. `NoSpace` may be retried, but after any other error the file
    /// must not be written again.
    pub(crate) async fn preallocate_step(
        &self,
        mode: Preallocate,
        haste: WriterActivity<'_>,
    ) -> Result<(), DiskError> {
        let from = self.ready.get();
        let step = match (haste, mode) {
            (WriterActivity::Waiting, _) => SPACE_URGENT_BYTES.get(),
            (_, Preallocate::Zero) => ZERO_STEP_BYTES.get(),
            (_, Preallocate::Reserve) => SPACE_STEP_BYTES.get(),
        };
        let upto = (from / step + 1).saturating_mul(step).min(self.limit_bytes);
        if upto <= from || self.stop.is_set() {
            return Ok(());
        }
        self.file.allocate(upto).await?;
        match mode {
            Preallocate::Zero => self.write_zeros(from, upto, haste).await?,
            Preallocate::Reserve => drop(self.reserved_from.fetch_min(from, Ordering::AcqRel)),
        }
        if self.stop.is_set() {
            return Ok(()); // the writer's write failed meanwhile: a sync now would hide it
        }
        self.file.sync_data().await?;
        self.ready.0.fetch_max(upto, Ordering::AcqRel);
        Ok(())
    }

    /// Lowers `ready` so that it excludes the space from `offset` on that was allocated without being zeroed. Later
    /// preallocation then zeroes that space. The caller must ensure that the log writer is not about to use it. Returns
    /// `false` if there is no such space.
    pub(crate) fn mark_for_zeroing(&self, offset: u64) -> bool {
        let from = self.reserved_from.swap(u64::MAX, Ordering::AcqRel).max(offset);
        self.ready.0.fetch_min(from, Ordering::AcqRel) > from
    }

    async fn write_zeros(
        &self,
        from: u64,
        upto: u64,
        haste: WriterActivity<'_>,
    ) -> Result<(), DiskError> {
        let mut at = from;
        while at < upto && !self.stop.is_set() {
            let end = upto.min(at + SPACE_PIECE_BYTES.get());
            self.file.write_all_at(zeros(to_usize(end - at)), at).await?;
            if let (WriterActivity::Writing(io), true) = (haste, end < upto) {
                io.sleep(PREALLOCATE_PAUSE).await;
            }
            at = end;
        }
        Ok(())
    }
}

/// The activity of the log writer during a preallocation step.
#[derive(Clone, Copy)]
pub(crate) enum WriterActivity<'a> {
    /// The writer is using the same file, so zeros are written with pauses. Linux serialises writes to a file, and
    /// continuous writes can starve another writer for 4 ms.
    Writing(&'a Io),
    /// The writer has not reached this file, or this part of it, yet.
    Idle,
    /// The writer needs the space now, and preallocates a small chunk itself.
    Waiting,
}

/// Returns `len` zeros as slices of a static buffer that is small enough to stay in the CPU cache.
pub(crate) fn zeros(len: usize) -> Vec<Bytes> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let part = |at| ZEROS.get(..len - at).unwrap_or(&ZEROS);
    (0..len).step_by(ZEROS.len()).map(|at| Bytes::from_static(part(at))).collect()
}

fn to_usize(len: u64) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use sierradb_io::DiskErrorKind;

    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    /// Runs `body` with the real disk and a temporary directory.
    fn with_dir<F: Future<Output = ()> + Send + 'static>(
        body: impl FnOnce(Io, std::path::PathBuf) -> F,
    ) {
        let dir = tempfile::tempdir().unwrap();
        sierradb_io::os::wait(body(Io::os(), dir.path().to_owned()));
    }

    #[test]
    fn new_segment_is_created_as_an_empty_file() {
        with_dir(async |io, dir| {
            let space = SegmentSpace::create(&io, &dir, 3, MIB).await.unwrap();
            assert_eq!(space.allocated_end().get(), 0);
            let listed = io.disk().list(&dir).await.unwrap();
            assert_eq!(listed[0].name, "0000000003.seg");
            assert_eq!(listed[0].len, 0);
            let again = SegmentSpace::create(&io, &dir, 3, MIB).await.err().unwrap();
            assert_eq!(again.kind, DiskErrorKind::Exists);
        });
    }

    #[test]
    fn preallocation_does_nothing_after_the_log_has_failed() {
        with_dir(async |io, dir| {
            let stop = StopFlag::default();
            let space = SegmentSpace::create(&io, &dir, 1, MIB).await.unwrap();
            let space = space.with_stop(stop.clone());
            stop.set();
            space.preallocate_step(Preallocate::Zero, WriterActivity::Idle).await.unwrap();
            assert_eq!(space.allocated_end().get(), 0);
            assert_eq!(space.file().len().await.unwrap(), 0);
        });
    }

    #[test]
    fn preallocation_ends_at_the_size_limit() {
        with_dir(async |io, dir| {
            for (number, mode) in [(1, Preallocate::Zero), (2, Preallocate::Reserve)] {
                let space = SegmentSpace::create(&io, &dir, number, 128 * KIB).await.unwrap();
                let mark = space.allocated_end();
                assert!(space.needs_space(0));
                space.preallocate_step(mode, WriterActivity::Idle).await.unwrap();
                assert_eq!(mark.get(), 128 * KIB);
                assert_eq!(space.file().len().await.unwrap(), 128 * KIB);
                assert!(!space.needs_space(127 * KIB));
                space.preallocate_step(mode, WriterActivity::Idle).await.unwrap();
                assert_eq!(mark.get(), 128 * KIB);
            }
        });
    }

    #[test]
    fn preallocation_stays_ahead_of_the_log() {
        with_dir(async |io, dir| {
            let space = SegmentSpace::create(&io, &dir, 1, 20 * MIB).await.unwrap();
            space.preallocate_step(Preallocate::Reserve, WriterActivity::Idle).await.unwrap();
            assert_eq!(space.allocated_end().get(), 16 * MIB);
            assert!(!space.needs_space(8 * MIB));
            assert!(space.needs_space(8 * MIB + 1));
            space.preallocate_step(Preallocate::Reserve, WriterActivity::Idle).await.unwrap();
            assert_eq!(space.allocated_end().get(), 20 * MIB);
            assert!(!space.needs_successor(15 * MIB - 1));
            assert!(space.needs_successor(15 * MIB));
        });
    }

    #[test]
    fn reopened_segment_keeps_its_preallocated_space() {
        with_dir(async |io, dir| {
            let missing = SegmentSpace::open(&io, &dir, 1, MIB).await.err().unwrap();
            assert_eq!(missing.kind, DiskErrorKind::NotFound);
            let space = SegmentSpace::create(&io, &dir, 1, MIB).await.unwrap();
            space.preallocate_step(Preallocate::Zero, WriterActivity::Idle).await.unwrap();
            let again = SegmentSpace::open(&io, &dir, 1, MIB).await.unwrap();
            assert_eq!(again.allocated_end().get(), MIB);
        });
    }

    #[test]
    fn preallocation_zeroes_exactly_the_newly_allocated_range() {
        with_dir(async |io, dir| {
            let limit = 2 * MIB + 700 * KIB;
            let space = SegmentSpace::create(&io, &dir, 1, limit).await.unwrap();
            let len = to_usize(limit) + 9;
            let noise = || vec![Bytes::from(vec![7; len])];
            let zeros_in = async |space: &SegmentSpace| {
                let (bytes, read) = space.file().read_at(BytesMut::zeroed(len), 0).await;
                assert_eq!(read, Ok(len));
                let first = bytes.iter().take_while(|byte| **byte == 7).count();
                let zeros = bytes[first..].iter().take_while(|byte| **byte == 0).count();
                assert!(bytes[first + zeros..].iter().all(|byte| *byte == 7));
                (first, zeros)
            };
            for (haste, step) in [
                (WriterActivity::Waiting, 0..MIB),
                (WriterActivity::Waiting, MIB..2 * MIB),
                (WriterActivity::Writing(&io), 2 * MIB..limit),
            ] {
                space.file().write_all_at(noise(), 0).await.unwrap();
                space.preallocate_step(Preallocate::Zero, haste).await.unwrap();
                assert_eq!(space.allocated_end().get(), step.end);
                let expected = (to_usize(step.start), to_usize(step.end - step.start));
                assert_eq!(zeros_in(&space).await, expected);
            }
        });
    }

    #[test]
    fn zeroing_stops_after_the_current_write_once_the_log_has_failed() {
        with_dir(async |io, dir| {
            let stop = StopFlag::default();
            let space = SegmentSpace::create(&io, &dir, 1, 2 * MIB).await.unwrap();
            let space = space.with_stop(stop.clone());
            let noise = Bytes::from(vec![7; to_usize(2 * MIB)]);
            space.file().write_all_at(vec![noise], 0).await.unwrap();
            let step = space.preallocate_step(Preallocate::Zero, WriterActivity::Writing(&io));
            let (made, ()) = futures_util::future::join(step, async { stop.set() }).await;
            made.unwrap();
            let (bytes, _) = space.file().read_at(BytesMut::zeroed(to_usize(2 * MIB)), 0).await;
            let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
            let piece_len = to_usize(SPACE_PIECE_BYTES.get());
            assert_eq!((zeros, space.allocated_end().get()), (piece_len, 0));
        });
    }
}
