//! Tells a missing disk from a new directory.
//!
//! While a disk is not mounted, the path of a database or a backup on it looks unused. So the user's state folder has one
//! record for each path, which names its mount point. A known path is refused under another mount point, unless what it
//! holds was put there on purpose. A directory that was deleted keeps its mount point, and can be created again. A new
//! path is refused beneath a recorded mount point on which nothing is mounted.
//!
//! The records are advisory: a process without a state folder runs unchecked.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "mount points belong to the real machine, and are checked before the server's I/O exists"
)]

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::base::config::environment::state_dir;
use crate::base::path_checks::{BACKUP_FILES, DATABASE_FILES};

/// The record of a deleted directory is removed at this age. A younger one may belong to a server that is still starting.
const OBSOLETE_AGE: Duration = Duration::from_hours(24);

/// What a directory is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Content {
    Database,
    Backup,
}

impl Content {
    /// Returns the metadata of the file which shows that `dir` has this content.
    fn marker(self, dir: &Path) -> Option<std::fs::Metadata> {
        let files = if self == Self::Database { DATABASE_FILES } else { BACKUP_FILES };
        files.iter().find_map(|name| dir.join(name).metadata().ok())
    }

    fn name(self) -> &'static str {
        if self == Self::Database { "database" } else { "backup" }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    content: Content,
    path: PathBuf,
    mount_point: PathBuf,
    /// The device and inode of the directory, if it existed. A sandbox shows the same directory under another mount point.
    inode: Option<(u64, u64)>,
}

/// The directory of a database or a backup, which need not exist yet.
pub(super) struct KnownPath {
    /// What would be recorded. Its path has no symbolic links.
    now: Record,
    /// The longest part of the path that exists.
    existing: PathBuf,
    /// The records of the path as it was given and without links. A link can be on the missing disk, or lead to it.
    files: Vec<PathBuf>,
}

impl KnownPath {
    pub(super) fn new(content: Content, dir: &Path) -> Self {
        let given: PathBuf = std::path::absolute(dir).unwrap_or_default().components().collect();
        let (existing, missing) = given
            .ancestors()
            .find_map(|it| Some((it.canonicalize().ok()?, given.strip_prefix(it).ok()?)))
            .unwrap_or_else(|| (PathBuf::new(), &given));
        let path: PathBuf = existing.components().chain(missing.components()).collect();
        let file = |path: &Path| {
            let hash = xxh3_128(path.as_os_str().as_encoded_bytes());
            Some(records_dir()?.join(format!("{hash:032x}.json")))
        };
        let mut files: Vec<_> = [&given, &path].into_iter().filter_map(|it| file(it)).collect();
        files.dedup();
        let inode = inode(&path);
        let now = Record { content, path, mount_point: mount_point(&existing).to_owned(), inode };
        Self { now, existing, files }
    }

    /// Fails if the path is known under another mount point, and now holds nothing or only an outdated copy, or if it is
    /// new and belongs to a missing disk.
    pub(super) fn check(&self) -> Result<(), String> {
        let Record { content, path, mount_point, inode } = &self.now;
        for (known, written) in self.files.iter().filter_map(|it| read_record(it)) {
            if known.mount_point == *mount_point || known.inode.is_some() && known.inode == *inode {
                continue;
            }
            // After a move to a disk of its own, the old files often stay beneath that disk's mount point.
            let is_uncovered = |marker: std::fs::Metadata| {
                known.mount_point.starts_with(mount_point)
                    && (marker.ctime(), marker.ctime_nsec())
                        <= (written.mtime(), written.mtime_nsec())
            };
            let found = match content.marker(path).map(is_uncovered) {
                None => "no",
                Some(true) => "an older",
                Some(false) => continue,
            };
            let (path, content) = (path.display(), content.name());
            let (old, new) = (known.mount_point.display(), mount_point.display());
            return Err(format!(
                "{path} was on the disk mounted at {old}, but is now on the one at {new}, which has {found} {content} there. \
                 Mount the right disk. If you mean to use this one, pass --accept-new-disk once"
            ));
        }
        match self.missing_disk().filter(|_| content.marker(path).is_none()) {
            None => Ok(()),
            Some(disk) => Err(format!(
                "{} would be on the disk that was mounted at {}, but nothing is mounted there. \
                 Mount the right disk. If you mean to do without it, pass --accept-new-disk once",
                path.display(),
                disk.display()
            )),
        }
    }

    /// Returns a mount point above the path that another record names, and on which nothing is mounted any more.
    fn missing_disk(&self) -> Option<PathBuf> {
        let Record { path, mount_point, .. } = &self.now;
        let records: Vec<_> = all_records().filter_map(|it| read_record(&it)).collect();
        let missing = records.iter().find(|(known, written)| {
            let disk = &known.mount_point;
            let is_given_up = |(other, later): &(Record, std::fs::Metadata)| {
                other.mount_point == *mount_point
                    && other.path.starts_with(disk)
                    && later.modified().ok() >= written.modified().ok()
            };
            path.starts_with(disk)
                && !mount_point.starts_with(disk)
                && (known.inode.is_none() || known.inode != inode(&known.path))
                && !records.iter().any(is_given_up)
        });
        missing.map(|(known, _)| known.mount_point.clone())
    }

    /// Returns whether the path ends at or below an empty directory on which nothing is mounted, as that of a missing disk
    /// does. Empty files, such as `.keep`, do not count.
    pub(super) fn is_bare(&self) -> bool {
        let is_placeholder = |entry: std::io::Result<std::fs::DirEntry>| {
            entry.and_then(|it| it.metadata()).is_ok_and(|it| it.is_file() && it.len() == 0)
        };
        self.existing != self.now.mount_point
            && self.existing.read_dir().is_ok_and(|mut entries| entries.all(is_placeholder))
    }

    pub(super) fn exists(&self) -> bool {
        self.now.inode.is_some()
    }

    /// Returns whether the state folder has a record of this kind of content that can vouch for the path. A directory that
    /// exists needs any, and a new one needs a record from beneath the directory in which it would be created.
    pub(super) fn has_history(&self) -> bool {
        all_records().filter_map(|it| read_record(&it)).any(|(it, _)| {
            it.content == self.now.content && (self.exists() || it.path.starts_with(&self.existing))
        })
    }

    /// Records the path. Call this before anything is stored there, so that a crash cannot leave it unrecorded.
    pub(super) fn remember(&self) {
        for file in &self.files {
            if let Err(error) = write_record(file, &self.now) {
                tracing::debug!(%error, "failed to record the mount point in the state folder");
            }
        }
        for file in all_records() {
            // Only this file system is searched, because another one may hang.
            let is_obsolete = read_record(&file).is_some_and(|(known, written)| {
                let age = written.modified().ok().and_then(|it| it.elapsed().ok());
                known.mount_point == self.now.mount_point
                    && age > Some(OBSOLETE_AGE)
                    && known.path.try_exists().is_ok_and(|exists| !exists)
                    && Self::new(known.content, &known.path).now.mount_point == known.mount_point
            });
            if is_obsolete {
                drop(std::fs::remove_file(file)); // the next start tries again
            }
        }
    }

    /// Removes the record if a failed command has created nothing.
    pub(super) fn forget_if_unused(&self) {
        let Record { content, path, mount_point, .. } = &self.now;
        // The disk can have gone missing while the command ran.
        if content.marker(path).is_none()
            && Self::new(*content, path).now.mount_point == *mount_point
        {
            self.files.iter().for_each(|file| drop(std::fs::remove_file(file))); // it may be absent
        }
    }
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}

fn records_dir() -> Option<PathBuf> {
    Some(state_dir()?.join("paths"))
}

fn all_records() -> impl Iterator<Item = PathBuf> {
    let entries = records_dir().and_then(|dir| dir.read_dir().ok());
    entries.into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()))
}

fn read_record(file: &Path) -> Option<(Record, std::fs::Metadata)> {
    Some((serde_json::from_slice(&std::fs::read(file).ok()?).ok()?, file.metadata().ok()?))
}

fn write_record(file: &Path, record: &Record) -> std::io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    // A service's home can be its data directory. A record in there would go missing with it.
    if dir.starts_with(&record.path) {
        return Ok(());
    }
    std::fs::create_dir_all(dir)?;
    let (bytes, temporary) = (serde_json::to_vec(record)?, file.with_extension("tmp"));
    let mut written = std::fs::File::create(&temporary)?;
    written.write_all(&bytes)?;
    written.sync_data()?;
    std::fs::rename(temporary, file)?;
    std::fs::File::open(dir)?.sync_all()
}

/// Returns the mount point of `existing`, which must have no symbolic links.
fn mount_point(existing: &Path) -> &Path {
    let own = mount_id(existing);
    existing.ancestors().take_while(|it| mount_id(it) == own).last().unwrap_or(existing)
}

/// The device alone would not reveal a bind mount.
#[cfg(target_os = "linux")]
fn mount_id(path: &Path) -> Option<(u32, u32, u64)> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let about = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    Some((about.stx_dev_major, about.stx_dev_minor, about.stx_mnt_id))
}

#[cfg(not(target_os = "linux"))]
fn mount_id(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}
