//! A finished backup as the origin of a restore.

use std::path::Path;

use sierradb_io::Io;

use super::catalog::Catalog;
use super::error::BackupError;
use super::files::{LogFiles, TOO_SHORT};
use super::origin::{Frames, LogPlace};

/// A mirror with at least one snapshot. Its readers take no lock, because the bytes of a listed snapshot never change.
pub(super) struct Mirror<'a> {
    io: &'a Io,
    pub(super) dir: &'a Path,
    pub(super) catalog: Catalog,
}

impl<'a> Mirror<'a> {
    pub(super) async fn open(io: &'a Io, dir: &'a Path) -> Result<Self, BackupError> {
        let catalog = Catalog::load(io, dir).await?.filter(|it| it.moments().next().is_some());
        let catalog = catalog.ok_or_else(|| BackupError::NoBackup { dir: dir.to_owned() })?;
        Ok(Self { io, dir, catalog })
    }

    /// The logs up to the newest snapshot, by bucket.
    pub(super) fn logs(&self) -> Vec<LogFiles<'a>> {
        self.catalog.logs.iter().map(|end| LogFiles::new(self.io, self.dir, *end)).collect()
    }
}

/// Good frames of `log` after `place`, at least one.
///
/// # Errors
/// [`BackupError::NoFrame`] with a place in the file that is at fault, or the disk's.
pub(super) async fn frames_after(
    log: &LogFiles<'_>,
    place: LogPlace,
) -> Result<Frames, BackupError> {
    if let Some(frames) = log.frames(place).await? {
        return Ok(frames);
    }
    let next = place.of_next_segment();
    if next.segment > log.end.last_segment() {
        return Err(place.lacks(TOO_SHORT));
    }
    if log.start_of(next.segment).await?.is_some_and(|it| it.end().next_index != place.index) {
        return Err(place.lacks(TOO_SHORT));
    }
    log.frames(next).await?.ok_or_else(|| next.lacks(TOO_SHORT))
}
