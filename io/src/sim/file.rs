//! An open file of the simulated disk.

use std::convert::Infallible;
use std::ops::Range;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use rustix::io::Errno;

use super::crash::FailedSyncSurvivors;
use super::directory_tree::NodeId;
use super::fault::OpFault;
use super::inode::{Inode, WriteTarget};
use super::num::{hash_below, len_u64, mix_seed, to_u64, to_usize};
use super::op::{EarlyEffect, OpPlan, OpRequest, OpRunner};
use super::state::{DiskState, disk_error, flip_sector_bits};
use crate::read_fully::{is_complete_read, read_fully};
use crate::{DiskError, DiskErrorKind, DiskFut, DiskOp, File, Fut, OpenMode, OpenOptions};

/// A handle to a simulated file. It stays valid across renames, but not across a crash.
pub(crate) struct SimFile {
    runner: OpRunner,
    node: NodeId,
    path: PathBuf,
    options: OpenOptions,
}

impl SimFile {
    pub(crate) fn new(runner: OpRunner, node: NodeId, path: PathBuf, options: OpenOptions) -> Self {
        Self { runner, node, path, options }
    }

    fn op_request(&self, op: DiskOp, bytes: u64) -> OpRequest<'_> {
        OpRequest { op, node: Some(self.node), path: &self.path, bytes }
    }

    fn error(&self, op: DiskOp, offset: Option<u64>, errno: Errno) -> DiskError {
        disk_error(op, &self.path, offset, errno)
    }

    /// Fails if the file is poisoned or the handle is read-only.
    fn check_writable(&self, state: &mut DiskState, op: DiskOp) -> Result<(), DiskError> {
        self.check_not_poisoned(state, op)?;
        let writable = self.options.write || self.options.mode != OpenMode::Existing;
        if writable { Ok(()) } else { Err(self.error(op, None, Errno::BADF)) }
    }

    fn check_not_poisoned(&self, state: &mut DiskState, op: DiskOp) -> Result<(), DiskError> {
        if state.file_mut(self.node, |errno| self.error(op, None, errno))?.poisoned {
            let error = self.error(op, None, Errno::IO);
            return Err(DiskError { kind: DiskErrorKind::Poisoned, ..error });
        }
        Ok(())
    }

    /// Builds the error for a failed modification, and poisons the file if it is EIO.
    fn fail(
        &self,
        state: &mut DiskState,
        op: DiskOp,
        offset: Option<u64>,
        errno: Errno,
    ) -> DiskError {
        if errno == Errno::IO
            && let Some(file) = state.tree.file_mut(self.node)
        {
            file.poisoned = true;
        }
        self.error(op, offset, errno)
    }

    /// Runs an `allocate`, `zero_range` or `set_len` operation.
    async fn modify(
        &self,
        op: DiskOp,
        offset: u64,
        end: u64,
        apply: impl FnOnce(&mut Inode, u64),
    ) -> Result<(), DiskError> {
        let at = Some(offset);
        let work = |state: &mut DiskState, plan: &OpPlan| {
            self.check_writable(state, op)?;
            if let Some(errno) = plan.fault.as_ref().and_then(OpFault::errno) {
                return Err(self.fail(state, op, at, errno));
            }
            if op == DiskOp::Zero && self.must_read_bad_page(state, offset..end) {
                return Err(self.fail(state, op, at, Errno::IO));
            }
            self.check_space(state, end).map_err(|errno| self.error(op, at, errno))?;
            let seq = state.next_seq();
            apply(state.file_mut(self.node, |errno| self.error(op, None, errno))?, seq);
            Ok(())
        };
        self.runner.perform(self.op_request(op, 0), work).await
    }

    /// Returns the granularity at which a write may be split. This is the sector size, or the page size if the file has
    /// unreadable pages, because such pages must be rewritten whole.
    fn write_unit_bytes(&self) -> u32 {
        let state = self.runner.host.disk();
        let has_bad = state.tree.file(self.node).is_some_and(Inode::has_unreadable);
        if has_bad { 4_096 } else { state.config.sector_bytes }
    }

    fn must_read_bad_page(&self, state: &DiskState, range: Range<u64>) -> bool {
        state.tree.file(self.node).is_some_and(|file| file.must_read_bad_page(&range))
    }

    fn check_space(&self, state: &mut DiskState, end: u64) -> Result<(), Errno> {
        let reserved = state.tree.file(self.node).map_or(0, Inode::reserved_bytes);
        if end > reserved { state.check_space(end - reserved) } else { Ok(()) }
    }

    fn read(
        &self,
        state: &mut DiskState,
        plan: &OpPlan,
        mut buf: BytesMut,
        offset: u64,
    ) -> (BytesMut, Result<usize, DiskError>) {
        let sector_len = u64::from(state.config.sector_bytes);
        let len = len_u64(&buf);
        let Some(file) = state.tree.file_mut(self.node) else {
            buf.clear();
            return (buf, Err(self.error(DiskOp::Read, Some(offset), Errno::BADF)));
        };
        match &plan.fault {
            Some(OpFault::LatentSector) => file.make_unreadable(offset),
            Some(OpFault::BitRot) => {
                let at = (offset + hash_below(plan.key, len)) / sector_len * sector_len;
                let bits = u32::try_from(1 + hash_below(mix_seed(plan.key, 1), 8)).unwrap_or(1);
                flip_sector_bits(file, at, sector_len, plan.key, bits);
            }
            _ => {}
        }
        if plan.fault.is_some() {
            file.evict(offset, len);
        } else if self.options.direct {
            file.evict_best_effort(offset, len, mix_seed(plan.key, 0x6469));
        }
        let there = file.len().saturating_sub(offset).min(len);
        let failed = plan.fault.as_ref().and_then(OpFault::errno).map(|errno| (offset, errno));
        let bad = file.first_unreadable(offset, there).map(|at| (at, Errno::IO));
        if let Some((at, errno)) = failed.or(bad) {
            buf.clear();
            return (buf, Err(self.error(DiskOp::Read, Some(at), errno)));
        }
        let read = file.read(offset, &mut buf);
        buf.truncate(read);
        (buf, Ok(read))
    }

    fn write(
        &self,
        state: &mut DiskState,
        plan: &OpPlan,
        data: &Bytes,
        offset: u64,
    ) -> Result<(), DiskError> {
        let op = DiskOp::Write;
        self.check_writable(state, op)?;
        let end = offset + len_u64(data);
        if self.must_read_bad_page(state, offset..end) {
            return Err(self.fail(state, op, Some(offset), Errno::IO));
        }
        let full = self.check_space(state, end).err();
        if let Some(errno) = plan.fault.as_ref().and_then(OpFault::errno).or(full) {
            let part = hash_below(mix_seed(plan.key, 0x7061), len_u64(data));
            let kept = end.min(state.tree.file(self.node).map_or(0, |file| file.reserved_bytes()));
            let part = if full.is_some() { kept.saturating_sub(offset).min(part) } else { part };
            let part = round_to_sector(offset, part, state.config.sector_bytes);
            self.apply_write(state, data.slice(..to_usize(part)), offset, WriteTarget::Device);
            return Err(self.fail(state, op, Some(offset), errno));
        }
        match &plan.fault {
            Some(OpFault::Phantom) => {
                self.apply_write(state, data.clone(), offset, WriteTarget::Cache)
            }
            Some(OpFault::Misdirected { path, offset: elsewhere }) => {
                self.apply_write(state, data.clone(), offset, WriteTarget::Cache);
                let struck = match path {
                    Some(path) => state.file_at(path),
                    None => state.tree.file_mut(self.node),
                };
                if let Some(file) = struck {
                    file.overwrite_device(*elsewhere, data);
                }
            }
            _ => self.apply_write(state, data.clone(), offset, WriteTarget::Device),
        }
        Ok(())
    }

    fn apply_write(&self, state: &mut DiskState, data: Bytes, offset: u64, reach: WriteTarget) {
        let seq = state.next_seq();
        if let Some(file) = state.tree.file_mut(self.node) {
            file.write(seq, offset, data, reach);
        }
    }

    fn sync(&self, state: &mut DiskState, plan: &OpPlan) -> Result<(), DiskError> {
        self.check_not_poisoned(state, DiskOp::Sync)?;
        let sector_bytes = state.config.sector_bytes;
        let failed = plan.fault.as_ref().and_then(OpFault::errno);
        let file = state.file_mut(self.node, |errno| self.error(DiskOp::Sync, None, errno))?;
        if let Some(errno) = failed {
            file.poisoned = true;
            file.fail_sync(plan.seq, sector_bytes, &mut FailedSyncSurvivors { key: plan.key });
            return Err(self.error(DiskOp::Sync, None, errno));
        }
        if plan.fault != Some(OpFault::LyingFlush) {
            file.make_durable(plan.seq);
        }
        Ok(())
    }
}

/// Simulates a cache miss in a non-blocking read. The kernel either reports the miss, or returns part of the data and
/// then 0, as at the end of a file.
fn simulate_cache_miss(file: &Inode, buf: &mut [u8], offset: u64, draw: u64) -> Option<usize> {
    let there = file.len().saturating_sub(offset).min(len_u64(buf));
    if there == 0 || draw & 1 == 0 {
        return None;
    }
    let mut left = to_usize(hash_below(mix_seed(draw, 1), there));
    let count = read_fully(buf, offset, |rest, at| {
        let part = rest.len().min(left);
        left -= part;
        Ok::<_, Infallible>(rest.get_mut(..part).map_or(0, |part| file.read(at, part)))
    });
    let count = count.unwrap_or(0);
    is_complete_read(count, buf.len(), offset, file.len()).then_some(count)
}

/// Rounds the length `part` of a write at `offset` down, possibly to 0, so that it ends on a sector boundary. The
/// kernel copies whole pages, so it never splits a write inside a sector.
fn round_to_sector(offset: u64, part: u64, sector_bytes: u32) -> u64 {
    let end = offset + part;
    (end - end % u64::from(sector_bytes.max(1))).saturating_sub(offset)
}

fn concat_buffers(bufs: Vec<Bytes>) -> Bytes {
    let mut bufs = bufs;
    if bufs.len() == 1 {
        return bufs.pop().unwrap_or_default();
    }
    let mut data = BytesMut::with_capacity(bufs.iter().map(Bytes::len).sum());
    for buf in &bufs {
        data.extend_from_slice(buf);
    }
    data.freeze()
}

impl File for SimFile {
    fn read_at(&self, buf: BytesMut, offset: u64) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            let len = len_u64(&buf);
            let plan = self.runner.begin(self.op_request(DiskOp::Read, len)).await;
            plan.wait().await;
            let work = |state: &mut DiskState, plan: &OpPlan| {
                let (buf, result) = self.read(state, plan, buf, offset);
                Ok((buf, result))
            };
            match self.runner.complete(&plan, work).await {
                Ok((buf, read)) => {
                    (buf, read.inspect_err(|error| self.runner.record_failure(error)))
                }
                Err(error) => (BytesMut::new(), Err(error)),
            }
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        let mut state = self.runner.host.disk();
        if !state.is_running(self.runner.boot) || self.options.direct {
            return Ok(None);
        }
        if state.faults.iter().any(|it| it.op == DiskOp::Read && it.is_for_current_task()) {
            return Ok(None); // only reads that miss the page cache can fail
        }
        let misses = u64::from(state.config.cache_miss_permille);
        let len = len_u64(buf);
        let file =
            state.file_mut(self.node, |errno| self.error(DiskOp::Read, Some(offset), errno))?;
        file.ordinal += 1;
        let draw = mix_seed(mix_seed(file.key, 0x6d69), file.ordinal);
        if misses > 0 && hash_below(draw, 1_000) < misses {
            file.evict(offset, len);
            return Ok(simulate_cache_miss(file, buf, offset, mix_seed(draw, 1)));
        }
        let there = file.len().saturating_sub(offset).min(len);
        if file.first_unreadable(offset, there).is_some() {
            return Ok(None); // the caller falls back to `read_at`, which reports the error
        }
        Ok(Some(file.read(offset, buf)))
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            let data = concat_buffers(bufs);
            let plan = self.runner.begin(self.op_request(DiskOp::Write, len_u64(&data))).await;
            let part = match plan.early_effect() {
                EarlyEffect::Nothing => 0,
                EarlyEffect::Part(permille) => {
                    let part = len_u64(&data) * permille / 1_000;
                    to_usize(round_to_sector(offset, part, self.write_unit_bytes()))
                }
                EarlyEffect::All => data.len(),
            };
            if part > 0 {
                // Apply a prefix now, so that a crash or a dropped future leaves a partial write.
                let first = data.slice(..part);
                let work =
                    |state: &mut DiskState, plan: &OpPlan| self.write(state, plan, &first, offset);
                let applied = self.runner.apply_early(&plan, work).await;
                applied.inspect_err(|error| self.runner.record_failure(error))?;
            }
            plan.wait().await;
            let rest = data.slice(part..);
            if rest.is_empty() && part > 0 {
                return self.runner.complete(&plan, |_, _| Ok(())).await;
            }
            let at = offset + to_u64(part);
            self.runner.complete(&plan, |state, plan| self.write(state, plan, &rest, at)).await
        })
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        let subject = self.op_request(DiskOp::Sync, 0);
        Box::pin(self.runner.perform(subject, |state, plan| self.sync(state, plan)))
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(self.modify(DiskOp::Allocate, 0, len, move |file, seq| file.allocate(seq, len)))
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        let end = offset.saturating_add(len);
        Box::pin(
            self.modify(DiskOp::Zero, offset, end, move |file, seq| file.zero(seq, offset, len)),
        )
    }

    fn len(&self) -> DiskFut<'_, u64> {
        Box::pin(self.runner.perform(self.op_request(DiskOp::Len, 0), |state, _| {
            let file = state.file_mut(self.node, |errno| self.error(DiskOp::Len, None, errno))?;
            Ok(file.len())
        }))
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(self.modify(DiskOp::SetLen, len, 0, move |file, seq| file.set_len(seq, len)))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.runner.host.disk();
        if state.is_running(self.runner.boot) {
            state.close_handle(self.node);
        }
    }
}
