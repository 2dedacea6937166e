//! The record of what processes have done to a disk, from which checkers judge the order of syncs.

use std::path::{Path, PathBuf};

use super::directory_tree::NodeId;
use super::op::OpRunner;
use crate::{DiskError, DiskErrorKind};

/// The most events that a disk keeps. Later ones are not recorded until the history is taken.
const MAX_EVENTS: usize = 1 << 18;

/// The kind of a [`DiskEvent`]. Writes and syncs are recorded when they begin, and the others when they complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskAction {
    /// A file or a directory was created.
    Create,
    /// A file is written.
    Write,
    /// The length of a file is set, or a part of it is zeroed.
    Truncate,
    /// A file is synced.
    Sync,
    /// A directory is synced.
    SyncDir,
    /// A file or a directory was renamed to this path.
    Rename(PathBuf),
    /// A file or a directory was removed.
    Remove,
    /// An operation failed, for another reason than that its path exists or is missing.
    Fail,
    /// A running process released a lock.
    Unlock,
}

/// One entry of a disk's history.
#[derive(Debug, Clone)]
pub struct DiskEvent {
    /// The boot in which it happened.
    pub boot: u64,
    /// The task that did it. Ids differ between identical runs, so they may only be compared for equality.
    pub task: Option<tokio::task::Id>,
    /// What happened.
    pub action: DiskAction,
    /// The path. For an open file, this is the path under which it was opened.
    pub path: PathBuf,
    /// The inode number of a file that is written, truncated, synced, renamed or removed.
    pub inode: Option<u64>,
}

impl OpRunner {
    /// Adds an event to the disk's history, unless the boot has ended.
    pub(super) fn record(&self, action: DiskAction, path: &Path, inode: Option<NodeId>) {
        let (mut state, boot) = (self.host.disk(), self.boot);
        if state.is_running(boot) && state.tree.history.len() < MAX_EVENTS {
            let (task, path) = (tokio::task::try_id(), path.to_owned());
            let event = DiskEvent { boot, task, action, path, inode };
            tracing::trace!(host = self.host.config.host, "{event:?}");
            state.tree.history.push(event);
        }
    }

    pub(super) fn record_failure(&self, error: &DiskError) {
        if !matches!(error.kind, DiskErrorKind::NotFound | DiskErrorKind::Exists) {
            self.record(DiskAction::Fail, &error.path, None);
        }
    }
}
