//! Writes an index file atomically.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Disk, DiskError, DiskErrorKind, File, Io, OpenOptions};

pub(crate) fn file_name(segment_number: u64) -> String {
    format!("{segment_number:010}.idx")
}

/// Writes an index file into `dir`. Both its content and its name are durable on return.
///
/// The file is written as `<name>.tmp`, synced and renamed, and the directory is synced, so a crash leaves the whole
/// file or none. A `.tmp` file from an earlier attempt is removed first, since a failed sync makes a file unreliable.
///
/// # Errors
/// Fails on a disk error. The index may then be missing or not durable, so call this again.
pub(crate) async fn write(
    io: &Io,
    dir: &Path,
    number: u64,
    pages: Vec<Bytes>,
) -> Result<(), DiskError> {
    write_to_disk(io.disk(), dir, number, pages).await
}

async fn write_to_disk(
    disk: &dyn Disk,
    dir: &Path,
    number: u64,
    pages: Vec<Bytes>,
) -> Result<(), DiskError> {
    let mut draft = TempIndexFile::create(disk, dir, &file_name(number)).await?;
    for piece in pages {
        draft.append(piece).await?;
    }
    draft.finish(disk).await
}

/// An index file that is being written as `<name>.tmp`.
pub(crate) struct TempIndexFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) len: u64,
    dir: PathBuf,
    name: String,
}

impl TempIndexFile {
    pub(crate) const SUFFIX: &str = ".tmp";

    pub(crate) async fn create(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Self, DiskError> {
        let path = Self::path(dir, name);
        match disk.remove(&path).await {
            Err(error) if error.kind != DiskErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let file = disk.open(&path, OpenOptions::CREATE_NEW).await?;
        Ok(Self { file, len: 0, dir: dir.to_owned(), name: name.to_owned() })
    }

    pub(crate) async fn append(&mut self, pages: Bytes) -> Result<(), DiskError> {
        let offset = self.len;
        self.len += pages.len() as u64;
        self.file.write_all_at(vec![pages], offset).await
    }

    /// Syncs the file and durably renames it to its final name.
    pub(crate) async fn finish(self, disk: &dyn Disk) -> Result<(), DiskError> {
        self.file.sync_data().await?;
        disk.rename(&Self::path(&self.dir, &self.name), &self.dir.join(&self.name)).await?;
        disk.sync_dir(&self.dir).await
    }

    fn path(dir: &Path, name: &str) -> PathBuf {
        dir.join(format!("{name}{}", Self::SUFFIX))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::cache::testing::MemDisk;
    use crate::index::testing::{SEGMENT, Sample, Shape};

    const SHAPE: Shape = Shape { frames: 40, partitions: 3, streams: 4, events_per_frame: 3 };

    #[test]
    fn writing_an_index_syncs_the_temp_file_renames_it_and_syncs_the_directory() {
        let disk = MemDisk::default();
        disk.put("/b/0000000007.idx.tmp", b"left by a crash".to_vec());
        let bytes = Sample::new(5, SHAPE).build();
        let pieces = bytes.chunks(5000).map(Bytes::copy_from_slice).collect();
        let dir = Path::new("/b");
        write_to_disk(&disk, dir, SEGMENT, pieces).now_or_never().unwrap().unwrap();
        let files = disk.files.lock().unwrap();
        let names: Vec<_> = files.keys().map(|path| path.display().to_string()).collect();
        assert_eq!(names, ["/b/0000000007.idx"]);
        assert_eq!(files.values().next().unwrap().content(), bytes);
        assert_eq!(
            *disk.journal.lock().unwrap(),
            [
                "remove /b/0000000007.idx.tmp",
                "open /b/0000000007.idx.tmp",
                "sync /b/0000000007.idx.tmp",
                "rename /b/0000000007.idx.tmp /b/0000000007.idx",
                "sync_dir /b",
            ]
        );
    }
}
