//! Deletes the secondary indexes of a segment before tags are removed from it, because they hold hashes of those tags.

use std::path::Path;

use sierradb_io::{DiskError, Io, site};

use super::builds::{Claim, covers};
use super::file::span_of;
use super::live::LiveSecondary;
use super::unsealed;
use crate::index::file::index_file::Draft;
use crate::index::file::run::Span;
use crate::index::lookup::SegmentSet;

impl SegmentSet {
    /// Durably deletes the indexes that cover a segment. They are built again once the returned pause is dropped.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) async fn purge_tags(&self, segment: u64) -> Result<Option<Claim<'_>>, DiskError> {
        let Some(files) = &self.secondary else { return Ok(None) };
        let pause = files.builds.pause(segment, &files.wake).await;
        files.io.mark(site!("secondary.purged"));
        let in_memory = {
            let mut segments = self.write();
            let live = segments.live.iter_mut().find(|live| live.file.number == segment);
            live.map(|live| std::mem::replace(&mut live.secondary, LiveSecondary::missing()))
        };
        drop(in_memory); // outside the lock, because it can be large
        let outcome = delete_files(&files.io, &files.dir, |span| covers(span, segment)).await;
        files.spans_around(segment, u64::MAX).for_each(|span| files.changed(span, false));
        outcome.map(|()| Some(pause))
    }
}

/// Durably deletes `unsealed.sdx` and the files whose span `is_affected`, finished or not.
///
/// # Errors
/// The disk fails.
pub(crate) async fn delete_files(
    io: &Io,
    dir: &Path,
    is_affected: impl Fn(Span) -> bool,
) -> Result<(), DiskError> {
    for entry in io.disk().list(dir).await? {
        let name = entry.name.strip_suffix(Draft::SUFFIX).unwrap_or(&entry.name);
        if name == unsealed::FILE_NAME || span_of(name).is_some_and(&is_affected) {
            io.remove_if_present(&dir.join(&entry.name)).await?;
        }
    }
    io.disk().sync_dir(dir).await
}
