//! Directory operations on the simulated disk, for one boot.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::directory_tree::NodeId;
use super::fault::OpFault;
use super::file::SimFile;
use super::history::DiskAction;
use super::op::{OpPlan, OpRequest, OpRunner};
use super::state::{DiskState, disk_error};
use crate::{DirLock, Disk, DiskError, DiskFut, DiskOp, Entry, File, OpenOptions, Space};

/// A handle to the simulated disk that is valid for one boot of the host.
pub(crate) struct SimDisk {
    runner: OpRunner,
}

impl SimDisk {
    pub(crate) fn new(runner: OpRunner) -> Self {
        Self { runner }
    }

    /// Runs a path-based operation, unless a random or injected fault fails it first.
    async fn run_path_op<T>(
        &self,
        op: DiskOp,
        path: &Path,
        apply: impl FnOnce(&mut DiskState, &OpPlan) -> Result<T, Errno>,
    ) -> Result<T, DiskError> {
        let subject = OpRequest { op, node: None, path, bytes: 0 };
        let errored = |errno| disk_error(op, path, None, errno);
        let work = |state: &mut DiskState, plan: &OpPlan| {
            match plan.fault.as_ref().and_then(OpFault::errno) {
                // Opening an existing file needs no space.
                Some(Errno::NOSPC) if op == DiskOp::Open && state.tree.find(path).is_ok() => {}
                Some(errno) => return Err(errored(errno)),
                None => {}
            }
            apply(state, plan).map_err(errored)
        };
        self.runner.perform(subject, work).await
    }

    /// Runs an operation that changes a directory entry, and adds it to the history if it succeeds.
    async fn modify_entry(
        &self,
        op: DiskOp,
        action: DiskAction,
        path: &Path,
        apply: impl FnOnce(&mut DiskState) -> Result<(), Errno>,
    ) -> Result<(), DiskError> {
        let work = |state: &mut DiskState, _: &OpPlan| {
            let node = state.tree.find(path).ok();
            apply(state).map(|()| node)
        };
        let node = self.run_path_op(op, path, work).await?;
        self.runner.record(action, path, node);
        Ok(())
    }
}

impl Disk for SimDisk {
    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let work = |state: &mut DiskState, _: &OpPlan| {
                Ok((state.tree.find(path).is_err(), state.open(path, options)?))
            };
            let (is_new, node) = self.run_path_op(DiskOp::Open, path, work).await?;
            if is_new {
                self.runner.record(DiskAction::Create, path, None);
            }
            let path: PathBuf = path.to_path_buf();
            Ok(Arc::new(SimFile::new(self.runner.clone(), node, path, options)) as Arc<dyn File>)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        Box::pin(self.run_path_op(DiskOp::List, dir, |state, _| state.list(dir)))
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(self.modify_entry(DiskOp::CreateDir, DiskAction::Create, dir, |state| {
            state.check_space(1)?;
            let seq = state.next_seq();
            state.tree.create_dir(seq, dir)
        }))
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(self.run_path_op(DiskOp::SyncDir, dir, |state, plan| {
            let node = state.tree.find(dir)?;
            state.tree.dir(node).ok_or(Errno::NOTDIR)?;
            if plan.fault != Some(OpFault::LyingFlush) {
                state.tree.make_durable(plan.seq, node);
                state.tree.collect_garbage();
            }
            Ok(())
        }))
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        let action = DiskAction::Rename(to.to_owned());
        Box::pin(self.modify_entry(DiskOp::Rename, action, from, move |state| {
            state.check_space(1)?;
            let seq = state.next_seq();
            state.tree.rename(seq, from, to)
        }))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(self.modify_entry(DiskOp::Remove, DiskAction::Remove, path, |state| {
            let seq = state.next_seq();
            state.tree.remove(seq, path)
        }))
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        Box::pin(self.run_path_op(DiskOp::Space, path, |state, _| {
            state.tree.find(path)?;
            Ok(Space { free_bytes: state.free_bytes(), total_bytes: state.config.capacity_bytes })
        }))
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        Box::pin(async move {
            let work = |state: &mut DiskState, _: &OpPlan| {
                let node = state.open(path, OpenOptions::OPEN_OR_CREATE)?;
                if state.try_lock(node) {
                    return Ok(node);
                }
                state.close_handle(node);
                Err(Errno::AGAIN)
            };
            let node = self.run_path_op(DiskOp::Lock, path, work).await?;
            let held = LockGuard { runner: self.runner.clone(), node, path: path.to_owned() };
            Ok(DirLock::new(Box::new(held)))
        })
    }
}

struct LockGuard {
    runner: OpRunner,
    node: NodeId,
    path: PathBuf,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.runner.record(DiskAction::Unlock, &self.path, None);
        let mut state = self.runner.host.disk();
        if state.is_running(self.runner.boot) {
            state.unlock(self.node);
            state.close_handle(self.node);
        }
    }
}
