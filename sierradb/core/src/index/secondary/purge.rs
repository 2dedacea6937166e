//! Deletes a segment's secondary index files before event tags are erased from the segment, because the files contain
//! hashes of those tags.
//!
//! Without an index, searches and append conditions must read the whole segment. To restore the index quickly, an
//! erasure lists the tags that it removed, and the new index is derived from the old index instead of by scanning the
//! segment.

use std::path::Path;

use sierradb_io::{DiskError, Io, site};

use super::builds::{BuildGuard, covers};
use super::file::{SecondaryFile, parse_file_name};
use super::file_set::SecondaryFiles;
use super::live::LiveSecondary;
use super::memory::MemoryIndex;
use super::unsealed;
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::run::Span;
use crate::index::lookup::SegmentSet;

/// The hash of each removed tag, with the sequence of its event.
pub(crate) type RemovedTags = Vec<(u64, u64)>;

/// A deleted secondary index file that is still open, and the tags that were erased from its segment after it was
/// built.
#[derive(Debug)]
pub(crate) struct OutdatedIndex {
    file: SecondaryFile,
    removed: RemovedTags,
}

impl OutdatedIndex {
    /// Loads the old index file and removes the erased tags, which gives the segment's current index. Returns `None` if
    /// the file cannot be read.
    pub(crate) async fn into_updated(self) -> Option<MemoryIndex> {
        let mut index = unsealed::read_all(self.file).await?;
        index.remove(self.removed);
        Some(index)
    }
}

/// A guard that blocks secondary index builds for a segment while tags are erased from it.
pub(crate) struct PurgeGuard<'a> {
    segment_set: &'a SegmentSet,
    files: &'a SecondaryFiles,
    segment: u64,
    outdated: Option<OutdatedIndex>,
    /// The tags that were erased, set by the caller. If `None`, the index is rebuilt by scanning the segment.
    pub(crate) removed: Option<RemovedTags>,
    _pause: BuildGuard<'a>,
}

impl SegmentSet {
    /// Durably deletes the secondary index files that cover `segment`, and blocks their rebuild until the returned
    /// guard is dropped.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn purge_tags(
        &self,
        segment: u64,
    ) -> Result<Option<PurgeGuard<'_>>, DiskError> {
        let Some(files) = &self.secondary else { return Ok(None) };
        let pause = files.builds.pause(segment, &files.wake).await;
        files.io.mark(site!("secondary.purged"));
        let sealed = self.read().sealed.clone();
        let file = files.open(&sealed, Span::single(segment)).await.and_then(Result::ok);
        let outdated = files
            .take_outdated(segment)
            .or(file.map(|file| OutdatedIndex { file, removed: Vec::new() }));
        let outcome = delete_files(&files.io, &files.dir, |span| covers(span, segment)).await;
        self.write().live.iter_mut().for_each(|live| live.secondary.mark_unsaved());
        files.spans_covering(segment, u64::MAX).for_each(|span| files.set_exists(span, false));
        outcome.map(|()| {
            Some(PurgeGuard {
                segment_set: self,
                files,
                segment,
                outdated,
                removed: None,
                _pause: pause,
            })
        })
    }
}

impl Drop for PurgeGuard<'_> {
    fn drop(&mut self) {
        if let Some(mut outdated) = self.outdated.take()
            && let Some(removed) = self.removed.take()
        {
            outdated.removed.extend(removed);
            return self.files.keep_outdated(self.segment, outdated);
        }
        let mut segments = self.segment_set.write();
        let Some(live) = segments.live.iter_mut().find(|it| it.file.number == self.segment) else {
            return;
        };
        if self.removed.take().is_some_and(|removed| live.secondary.try_remove(removed)) {
            return;
        }
        let index = std::mem::replace(&mut live.secondary, LiveSecondary::missing());
        drop(segments);
        drop(index); // outside the lock, because it can be large
    }
}

/// Durably deletes `unsealed.sdx` and each secondary index file whose segment range satisfies `is_affected`, including
/// their temporary files.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn delete_files(
    io: &Io,
    dir: &Path,
    is_affected: impl Fn(Span) -> bool,
) -> Result<(), DiskError> {
    for entry in io.disk().list(dir).await? {
        let name = entry.name.strip_suffix(TempIndexFile::SUFFIX).unwrap_or(&entry.name);
        let is_unsealed = name == unsealed::FILE_NAME;
        if is_unsealed || parse_file_name(name).is_some_and(&is_affected) {
            io.remove_if_present(&dir.join(&entry.name)).await?;
        }
    }
    io.disk().sync_dir(dir).await
}
