//! Deliberate bugs in write and sync: a disk that violates its durability guarantees.
//!
//! Each models a mistake in a program, a file system or a device. They are implemented here to keep them out of the
//! log's code, and affect only `.seg` files.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};

use crate::{
    DirLock, Disk, DiskError, DiskErrorKind, DiskFut, Entry, File, Fut, OpenOptions, Space,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    NoSync,
    /// About one sync in a thousand is skipped.
    SkipsSome,
    /// A sync reports success immediately, but the data is synced only at the next write or sync call.
    Late,
    /// A sync begins before the data is written.
    Early,
    HidesFailure,
    /// A write that fails for lack of space reports success.
    HidesNoSpace,
}

/// The name that enables each bug in `SimConfig::mutants`.
const BUGS: [(&str, Bug); 6] = [
    ("skip_sync", Bug::NoSync),
    ("sync_skipped_rarely", Bug::SkipsSome),
    ("ack_before_sync", Bug::Late),
    ("sync_begun_early", Bug::Early),
    ("sync_error_ignored", Bug::HidesFailure),
    ("full_as_success", Bug::HidesNoSpace),
];

/// Returns the names of all deliberate disk bugs.
pub fn disk_bugs() -> impl Iterator<Item = &'static str> {
    BUGS.iter().map(|(name, _)| *name)
}

pub(crate) struct BuggyDisk {
    disk: Arc<dyn Disk>,
    bug: Bug,
}

impl BuggyDisk {
    /// Wraps `disk` with the first disk bug in `mutants`, or returns it unchanged if there is none.
    pub(crate) fn wrap<'a>(
        disk: Arc<dyn Disk>,
        mutants: impl IntoIterator<Item = &'a String>,
    ) -> Arc<dyn Disk> {
        let bug = |name| BUGS.iter().find(|(known, _)| known == name);
        match mutants.into_iter().find_map(bug) {
            Some((_, bug)) => Arc::new(Self { disk, bug: *bug }),
            None => disk,
        }
    }
}

impl Disk for BuggyDisk {
    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let file = self.disk.open(path, options).await?;
            if path.extension().is_none_or(|extension| extension != "seg") {
                return Ok(file);
            }
            let (owes_sync, written_at) = (AtomicBool::new(false), AtomicU64::new(0));
            let file: Arc<dyn File> =
                Arc::new(BuggyFile { file, bug: self.bug, owes_sync, written_at });
            Ok(file)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        self.disk.list(dir)
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.disk.create_dir(dir)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.disk.sync_dir(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        self.disk.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        self.disk.remove(path)
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        self.disk.space(path)
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        self.disk.lock(path)
    }
}

struct BuggyFile {
    file: Arc<dyn File>,
    bug: Bug,
    /// Whether [`Bug::Late`] has acknowledged a sync that it has not yet performed.
    owes_sync: AtomicBool,
    written_at: AtomicU64,
}

impl File for BuggyFile {
    fn read_at(&self, buf: BytesMut, offset: u64) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        self.file.read_at(buf, offset)
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        self.file.try_read_at(buf, offset)
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            self.written_at.store(offset, Ordering::Relaxed);
            let owes_sync = self.owes_sync.swap(false, Ordering::Relaxed);
            if owes_sync || self.bug == Bug::Early {
                self.file.sync_data().await?;
            }
            match self.file.write_all_at(bufs, offset).await {
                Err(error)
                    if self.bug == Bug::HidesNoSpace && error.kind == DiskErrorKind::NoSpace =>
                {
                    Ok(())
                }
                written => written,
            }
        })
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        Box::pin(async move {
            // Select about one write offset in a thousand. Log frames are 8-byte aligned, so divide by 8 first.
            let is_rare = self.written_at.load(Ordering::Relaxed) / 8 % 1_000 == 999;
            match self.bug {
                Bug::NoSync | Bug::Early => Ok(()),
                Bug::SkipsSome if is_rare => Ok(()),
                Bug::Late if !self.owes_sync.swap(true, Ordering::Relaxed) => Ok(()),
                Bug::HidesFailure => {
                    self.file.sync_data().await.unwrap_or_default();
                    Ok(())
                }
                Bug::SkipsSome | Bug::Late | Bug::HidesNoSpace => self.file.sync_data().await,
            }
        })
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        self.file.allocate(len)
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        self.file.zero_range(offset, len)
    }

    fn len(&self) -> DiskFut<'_, u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        self.file.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::{SimConfig, SurvivalRate, run_with};
    use super::*;

    /// Returns whether a synced write survives a power loss on a disk with the bug `name`.
    fn survives(name: &str) -> bool {
        let mutants = BTreeSet::from([name.to_owned()]);
        let config =
            SimConfig { mutants, survival: SurvivalRate::Permille(0), ..SimConfig::default() };
        run_with(1, config, |host| async move {
            let path = Path::new("/log.seg");
            let io = host.boot();
            let file = io.disk().open(path, OpenOptions::CREATE_NEW).await.unwrap();
            io.disk().sync_dir(Path::new("/")).await.unwrap();
            file.write_all_at(vec![Bytes::from_static(&[7; 9_000])], 0).await.unwrap();
            file.sync_data().await.unwrap();
            host.power_loss();
            host.current_image(path).is_some_and(|left| left == [7; 9_000])
        })
    }

    #[test]
    fn a_late_early_or_skipped_sync_loses_data_in_a_power_loss() {
        assert!(survives("no bug of a disk"));
        for bug in ["skip_sync", "ack_before_sync", "sync_begun_early"] {
            assert!(!survives(bug), "{bug}");
        }
    }
}
