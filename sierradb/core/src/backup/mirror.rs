//! Reads a finished backup for a restore or a check.

use std::path::Path;

use sierradb_io::{Io, mutant};

use super::catalog::Catalog;
use super::copy::Copied;
use super::erasure::Tombstones;
use super::error::BackupError;
use super::files::{LogFiles, LogReader, TOO_SHORT};
use super::origin::{Frames, LogPlace, Moment};

/// A backup directory with at least one snapshot, opened for reading without a lock.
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

    /// Returns the tombstones of `log` that the backup has not applied yet, including tombstones that an unfinished
    /// backup run has copied.
    pub(super) async fn unapplied(&self, log: Copied) -> Result<Tombstones, BackupError> {
        let bucket_id = log.place().bucket_id;
        let log =
            LogFiles::new(self.io, self.dir, self.catalog.resume_point(bucket_id).unwrap_or(log));
        match self.catalog.unapplied(bucket_id) {
            Some(first) if !mutant!(self.io, restore_ignores_tombstones) => {
                Tombstones::readable(&log, first).await
            }
            Some(_) | None => Ok(Tombstones::default()),
        }
    }

    /// Fails if a backup run has pruned the snapshot `moment` since the mirror was opened. The frames that were read
    /// meanwhile may then lack content.
    pub(super) async fn require_unpruned(&self, moment: &Moment) -> Result<(), BackupError> {
        let oldest = Self::open(self.io, self.dir).await?.catalog.moments().next();
        if oldest.is_some_and(|it| it.event_count() > moment.event_count()) {
            return Err(BackupError::Pruned { dir: self.dir.to_owned() });
        }
        Ok(())
    }

    /// Returns each bucket's log files, up to the newest snapshot.
    pub(super) fn logs(&self) -> Vec<LogFiles<'a>> {
        self.catalog.logs.iter().map(|end| LogFiles::new(self.io, self.dir, *end)).collect()
    }
}

/// Reads at least one verified frame after `place`.
///
/// # Errors
/// Fails with [`BackupError::NoFrame`], which points into the corrupt file, or with a disk error.
pub(super) async fn frames_after(
    reader: &mut LogReader<'_>,
    place: LogPlace,
) -> Result<Frames, BackupError> {
    if let Some(frames) = reader.frames(place).await? {
        return Ok(frames);
    }
    let (log, next) = (reader.log, place.of_next_segment());
    if next.segment > log.end.last_segment() {
        return Err(place.lacks(TOO_SHORT));
    }
    if log.start_of(next.segment).await?.is_some_and(|it| it.end().next_index != place.index) {
        return Err(place.lacks(TOO_SHORT));
    }
    reader.frames(next).await?.ok_or_else(|| next.lacks(TOO_SHORT))
}
