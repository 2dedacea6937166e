//! Open files, with positioned reads and writes that transfer whole buffers, and syncs that are never retried.

use std::fs;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::{Bytes, BytesMut};
#[cfg(target_os = "linux")]
use rustix::fs::FallocateFlags;
use rustix::io::{Errno, retry_on_intr};

use super::disk::assert_may_block;
use super::errno::{disk_error, rejection_error};
use super::poison::{FileId, PoisonSet};
use super::task;
use super::thread_pools::ThreadPools;
use crate::read_fully::{end_offset, is_complete_read, read_fully};
use crate::{DiskError, DiskErrorKind, DiskFut, DiskOp, DurableWrite, File, Fut};

/// The maximum number of slices per `pwritev` call. The array of slices lives on the stack.
const SLICES_PER_CALL: usize = 64;

/// Large writes are split at multiples of this size, because the kernel must read an uncached block before partially
/// overwriting it.
const BLOCK_BYTES: u64 = 4 << 10;

/// The maximum size of one write call. Larger calls slow down later writes: Linux caches each call's data as one folio
/// (group of pages) of up to several megabytes, and every later small write and sync walks the whole folio.
/// Preallocating with 1 MiB calls doubles the CPU time of those writes and syncs.
const BYTES_PER_CALL: usize = 64 << 10;

/// An upper bound on the memory page size.
const LARGEST_PAGE_BYTES: u64 = 64 << 10;

/// Ranges longer than this are zeroed with `fallocate`, which transfers no data. Shorter ranges are overwritten with
/// zeros, which avoids changing the extent tree.
const ZERO_WRITE_MAX_BYTES: u64 = 1 << 20;

static ZEROS: [u8; BYTES_PER_CALL] = [0; BYTES_PER_CALL];

pub(super) struct OsFile {
    inner: Arc<FileState>,
    pools: Arc<ThreadPools>,
}

/// The file's state, shared with the reader and sync threads.
struct FileState {
    file: fs::File,
    path: PathBuf,
    id: FileId,
    can_write: bool,
    is_direct: bool,
    /// Whether non-blocking reads (`RWF_NOWAIT`) are unsupported for this file.
    lacks_nowait: AtomicBool,
    /// Lets a sync wait for the outcome of concurrent syncs. Each sync holds the read lock until it has succeeded or
    /// has poisoned the file.
    syncs: RwLock<()>,
    poison: Arc<PoisonSet>,
}

pub(super) struct OpenedFile {
    pub(super) file: fs::File,
    pub(super) path: PathBuf,
    pub(super) id: FileId,
    pub(super) can_write: bool,
    pub(super) is_direct: bool,
}

impl OsFile {
    pub(super) fn new(opened: OpenedFile, poison: Arc<PoisonSet>, pools: Arc<ThreadPools>) -> Self {
        let OpenedFile { file, path, id, can_write, is_direct } = opened;
        let lacks_nowait = AtomicBool::new(!cfg!(target_os = "linux"));
        let syncs = RwLock::default();
        let inner = FileState { file, path, id, can_write, is_direct, lacks_nowait, syncs, poison };
        Self { inner: Arc::new(inner), pools }
    }
}

impl File for OsFile {
    fn read_at(
        &self,
        mut buf: BytesMut,
        offset: u64,
    ) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            if task::is_dedicated() {
                let read = self.inner.read_into(&mut buf, offset);
                return (buf, read);
            }
            let inner = Arc::clone(&self.inner);
            let job = move || {
                let read = inner.read_into(&mut buf, offset);
                (buf, read)
            };
            self.pools.readers.run(job).await
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        self.inner.read_cached(buf, offset)
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            self.inner
                .modify(DiskOp::Write, offset, || write_slices(&self.inner.file, &bufs, offset))
        })
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        Box::pin(async move { self.inner.sync() })
    }

    fn begin_durable_write(&self, write: Box<dyn DurableWrite>, offset: u64) -> DiskFut<'_, ()> {
        let under_way = self.pools.writes.begin();
        let Some(place) = self.pools.syncers.try_reserve() else {
            return Box::pin(async move {
                let outcome = self.inner.write_durably(write, offset);
                drop(under_way);
                outcome
            });
        };
        let inner = Arc::clone(&self.inner);
        let answer = self.pools.syncers.submit(place, move || {
            let outcome = inner.write_durably(write, offset);
            drop(under_way);
            outcome
        });
        Box::pin(async move { answer.await.expect("a job replies unless it panics") })
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            self.inner.modify(DiskOp::Allocate, 0, || allocate(&self.inner.file, len))
        })
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            self.inner
                .modify(DiskOp::Zero, offset, || zero_file_range(&self.inner.file, offset, len))
        })
    }

    fn len(&self) -> DiskFut<'_, u64> {
        // The inode is in memory, so this does not block and can run on any thread.
        Box::pin(async move {
            let metadata = self.inner.file.metadata();
            metadata.map(|found| found.len()).map_err(|e| self.inner.error(DiskOp::Len, None, &e))
        })
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(
            async move { self.inner.modify(DiskOp::SetLen, len, || self.inner.file.set_len(len)) },
        )
    }
}

impl FileState {
    /// Reads into `buf` and truncates it to the bytes read.
    fn read_into(&self, buf: &mut BytesMut, offset: u64) -> Result<usize, DiskError> {
        let read = self.read(buf, offset);
        buf.truncate(*read.as_ref().unwrap_or(&0));
        read
    }

    /// Fills `buf` and returns the byte count, which is short only at the end of the file.
    fn read(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        if self.is_direct {
            self.evict_cached(offset, to_u64(buf.len()));
        }
        let (mut done, mut is_stuck) = (0, false);
        loop {
            let at = end_offset(offset, done);
            let rest = buf.get_mut(done..).unwrap_or_default();
            let count = read_fully(rest, at, |rest, at| {
                let count = retry_on_intr(|| rustix::io::pread(&self.file, &mut *rest, at));
                count.map_err(|errno| self.error(DiskOp::Read, Some(at), &errno.into()))
            })?;
            done += count;
            if self.is_read_complete(done, buf.len(), offset)? {
                return Ok(done);
            }
            // Retry, because the file may have just grown. Two consecutive empty reads before the end of the file are
            // an I/O error.
            if std::mem::replace(&mut is_stuck, count == 0) && is_stuck {
                return Err(self.error(DiskOp::Read, Some(at), &Errno::IO.into()));
            }
        }
    }

    fn is_read_complete(
        &self,
        count: usize,
        wanted: usize,
        offset: u64,
    ) -> Result<bool, DiskError> {
        if count >= wanted {
            return Ok(true);
        }
        let found = self.file.metadata().map_err(|error| self.error(DiskOp::Len, None, &error))?;
        Ok(is_complete_read(count, wanted, offset, found.len()))
    }

    /// Asks the kernel to drop clean cached pages, so that the next read comes from the device. This matters after a
    /// failed sync, which can leave pages marked clean that were never written. Dirty pages, pages in use and pages
    /// partly outside the range stay cached.
    fn evict_cached(&self, offset: u64, len: u64) {
        let end = offset.saturating_add(len).checked_next_multiple_of(LARGEST_PAGE_BYTES);
        let offset = offset - offset % LARGEST_PAGE_BYTES;
        #[cfg(target_os = "linux")]
        if let Some(len) = end.and_then(|end| std::num::NonZeroU64::new(end - offset)) {
            let advice = rustix::fs::Advice::DontNeed;
            rustix::fs::fadvise(&self.file, offset, Some(len), advice).unwrap_or(());
        }
        #[cfg(not(target_os = "linux"))]
        let (_, _) = (offset, end);
    }

    /// Reads from the page cache alone: `None` if any byte would have to come from the device.
    fn read_cached(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        if self.is_direct || self.lacks_nowait.load(Ordering::Relaxed) {
            return Ok(None);
        }
        self.read_cached_with(buf, offset, read_nowait)
    }

    /// Implements `read_cached` with the given non-blocking `read`, which tests can replace.
    fn read_cached_with(
        &self,
        buf: &mut [u8],
        offset: u64,
        read: impl Fn(&fs::File, &mut [u8], u64) -> Result<usize, Errno>,
    ) -> Result<Option<usize>, DiskError> {
        let read = |rest: &mut [u8], at| read(&self.file, rest, at).map_err(|errno| (errno, at));
        match read_fully(buf, offset, read) {
            Ok(count) => Ok(self.is_read_complete(count, buf.len(), offset)?.then_some(count)),
            Err((Errno::AGAIN, _)) => Ok(None),
            Err((Errno::OPNOTSUPP | Errno::NOSYS, _)) => {
                self.lacks_nowait.store(true, Ordering::Relaxed);
                Ok(None)
            }
            Err((errno, at)) => Err(self.error(DiskOp::Read, Some(at), &errno.into())),
        }
    }

    /// Runs an operation that modifies the file. Fails if the file is poisoned, and poisons the file on a device error.
    fn modify(
        &self,
        op: DiskOp,
        offset: u64,
        work: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), DiskError> {
        self.check_writable(op)?;
        work().map_err(|cause| {
            let error = self.error(op, Some(offset), &cause);
            if error.kind == DiskErrorKind::Io {
                self.poison.insert(self.id);
            }
            error
        })
    }

    fn write_durably(
        &self,
        mut write: Box<dyn DurableWrite>,
        offset: u64,
    ) -> Result<(), DiskError> {
        self.check_writable(DiskOp::Write)?;
        let bufs = write.make();
        self.modify(DiskOp::Write, offset, || write_slices(&self.file, &bufs, offset))?;
        self.sync()?;
        write.stored();
        Ok(())
    }

    /// Syncs the file without retrying. After any error, even `EINTR`, the contents of the device are unknown.
    fn sync(&self) -> Result<(), DiskError> {
        self.sync_with(sync_file)
    }

    /// Syncs the file with `sync`, and succeeds only if all concurrent syncs succeed too. This is needed because Linux
    /// reports a writeback error to only one of the syncs on a descriptor.
    fn sync_with(
        &self,
        sync: impl FnOnce(&fs::File) -> Result<(), Errno>,
    ) -> Result<(), DiskError> {
        self.check_writable(DiskOp::Sync)?;
        let in_progress = self.syncs.read().unwrap_or_else(PoisonError::into_inner);
        sync(&self.file).map_err(|errno| {
            self.poison.insert(self.id);
            self.error(DiskOp::Sync, None, &errno.into())
        })?;
        drop(in_progress);
        drop(self.syncs.write().unwrap_or_else(PoisonError::into_inner));
        self.check_writable(DiskOp::Sync)
    }

    fn check_writable(&self, op: DiskOp) -> Result<(), DiskError> {
        assert_may_block(op, &self.path);
        if self.poison.contains(self.id) {
            return Err(rejection_error(op, &self.path, DiskErrorKind::Poisoned, Errno::IO));
        }
        if !self.can_write && op != DiskOp::Sync {
            return Err(rejection_error(op, &self.path, DiskErrorKind::ReadOnly, Errno::BADF));
        }
        Ok(())
    }

    fn error(&self, op: DiskOp, offset: Option<u64>, cause: &io::Error) -> DiskError {
        disk_error(op, &self.path, offset, cause)
    }
}

#[cfg(target_os = "linux")]
fn read_nowait(file: &fs::File, buf: &mut [u8], offset: u64) -> Result<usize, Errno> {
    use rustix::io::{ReadWriteFlags, preadv2};
    retry_on_intr(|| {
        let rest = &mut [io::IoSliceMut::new(&mut *buf)];
        preadv2(file, rest, offset, ReadWriteFlags::NOWAIT)
    })
}

#[cfg(not(target_os = "linux"))]
fn read_nowait(_: &fs::File, _: &mut [u8], _: u64) -> Result<usize, Errno> {
    Err(Errno::OPNOTSUPP)
}

#[cfg(not(target_vendor = "apple"))]
fn sync_file(file: &fs::File) -> Result<(), Errno> {
    rustix::fs::fdatasync(file)
}

/// Syncs the file with `F_FULLFSYNC`, because a plain fsync on macOS does not flush the drive's cache.
#[cfg(target_vendor = "apple")]
fn sync_file(file: &fs::File) -> Result<(), Errno> {
    rustix::fs::fcntl_fullfsync(file)
}

/// Writes all of `bufs` contiguously, and continues after short writes.
fn write_slices(file: &fs::File, bufs: &[Bytes], mut offset: u64) -> io::Result<()> {
    let mut rest = bufs;
    let mut skip = 0; // bytes of the first buffer that are already written
    loop {
        while let Some((first, tail)) = rest.split_first()
            && first.len() <= skip
        {
            skip -= first.len();
            rest = tail;
        }
        let mut slices = [IoSlice::new(&[]); SLICES_PER_CALL];
        let (mut used, mut room) = (0, max_write_len(offset));
        for (slice, buf) in slices.iter_mut().zip(rest) {
            let start = if used == 0 { skip } else { 0 };
            let piece = buf.get(start..).unwrap_or_default();
            let piece = piece.get(..room).unwrap_or(piece);
            *slice = IoSlice::new(piece);
            used += 1;
            room -= piece.len();
            if room == 0 {
                break;
            }
        }
        let Some(batch) = slices.get(..used).filter(|batch| !batch.is_empty()) else {
            return Ok(());
        };
        let count = write_once(file, batch, offset)?;
        offset = offset.saturating_add(to_u64(count));
        skip += count;
    }
}

/// Returns the maximum size of a write call at `offset`, such that it ends on a block boundary.
fn max_write_len(offset: u64) -> usize {
    BYTES_PER_CALL - usize::try_from(offset % BLOCK_BYTES).unwrap_or_default()
}

/// Makes one write call and returns its byte count. A count of 0 is an error.
fn write_once(file: &fs::File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    let count = match slices {
        [only] => retry_on_intr(|| rustix::io::pwrite(file, only, offset))?,
        many => retry_on_intr(|| rustix::io::pwritev(file, many, offset))?,
    };
    if count == 0 {
        return Err(Errno::IO.into()); // treat a write without progress as a device failure
    }
    Ok(count)
}

fn write_zeros(file: &fs::File, mut offset: u64, len: u64) -> io::Result<()> {
    let end = offset.saturating_add(len);
    while offset < end {
        let part = usize::try_from(end - offset).unwrap_or(usize::MAX).min(ZEROS.len());
        let zeros = [IoSlice::new(ZEROS.get(..part).unwrap_or_default())];
        offset += to_u64(write_once(file, &zeros, offset)?);
    }
    Ok(())
}

fn zero_file_range(file: &fs::File, offset: u64, len: u64) -> io::Result<()> {
    if len > ZERO_WRITE_MAX_BYTES {
        #[cfg(target_os = "linux")]
        match fallocate(file, FallocateFlags::ZERO_RANGE, offset, len) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            outcome => return Ok(outcome?),
        }
    }
    write_zeros(file, offset, len)
}

/// Reserves blocks for the first `len` bytes. Writes zeros if the file system does not support `fallocate`.
fn allocate(file: &fs::File, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    #[cfg(target_os = "linux")]
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
        outcome => return Ok(outcome?),
    }
    let current = file.metadata()?.len();
    write_zeros(file, current, len.saturating_sub(current))
}

#[cfg(target_os = "linux")]
fn fallocate(file: &fs::File, mode: FallocateFlags, offset: u64, len: u64) -> Result<(), Errno> {
    retry_on_intr(|| rustix::fs::fallocate(file, mode, offset, len))
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
