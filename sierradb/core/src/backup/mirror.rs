//! Reads a finished backup for a restore or a check.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::Io;

use super::catalog::Catalog;
use super::copy::CopyEnd;
use super::erasure::Tombstones;
use super::error::BackupError;
use super::files::{LogFiles, LogReader, TOO_SHORT};
use super::objects::ObjectMirror;
use super::origin::{Frames, LogPlace, Snapshot};

/// A backup with at least one snapshot, opened for reading without a lock.
pub(super) struct Mirror<'a> {
    io: &'a Io,
    pub(super) dir: &'a Path,
    pub(super) objects: Option<Arc<ObjectMirror>>,
    pub(super) catalog: Catalog,
}

impl<'a> Mirror<'a> {
    pub(super) async fn open(
        io: &'a Io,
        dir: &'a Path,
        objects: Option<Arc<ObjectMirror>>,
    ) -> Result<Self, BackupError> {
        let catalog = match &objects {
            Some(objects) => objects.load_catalog().await?,
            None => Catalog::load(io, dir).await?,
        };
        let catalog = catalog.filter(|it| it.snapshots().next().is_some());
        let catalog = catalog.ok_or_else(|| BackupError::NoBackup { dir: dir.to_owned() })?;
        Ok(Self { io, dir, objects, catalog })
    }

    /// Returns the tombstones of `log` that the backup has not applied yet, including tombstones that an unfinished
    /// backup run has copied.
    pub(super) async fn unapplied_tombstones(
        &self,
        log: CopyEnd,
    ) -> Result<Tombstones, BackupError> {
        let bucket_id = log.position().bucket_id;
        let end = self.catalog.resume_point(bucket_id).unwrap_or(log);
        let log = LogFiles::new(self.io, self.dir, self.objects.clone(), end);
        match self.catalog.first_unapplied(bucket_id) {
            Some(first) => Tombstones::collect_readable(&log, first).await,
            None => Ok(Tombstones::default()),
        }
    }

    /// Fails if a backup run has pruned the snapshot `moment` since the mirror was opened. The frames that were read
    /// meanwhile may then lack content.
    pub(super) async fn require_unpruned(&self, snapshot: &Snapshot) -> Result<(), BackupError> {
        let oldest =
            Self::open(self.io, self.dir, self.objects.clone()).await?.catalog.snapshots().next();
        if oldest.is_some_and(|it| it.event_count() > snapshot.event_count()) {
            return Err(BackupError::Pruned { dir: self.dir.to_owned() });
        }
        Ok(())
    }

    /// Returns each bucket's log files, up to the newest snapshot.
    pub(super) fn logs(&self) -> Vec<LogFiles<'a>> {
        let files = |end: &CopyEnd| LogFiles::new(self.io, self.dir, self.objects.clone(), *end);
        self.catalog.logs.iter().map(files).collect()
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
    let (log, next) = (reader.log, place.next_segment_start());
    if next.segment > log.end.last_segment() {
        return Err(place.no_frame_error(TOO_SHORT));
    }
    if log.segment_start(next.segment).await?.is_some_and(|it| it.end().next_index != place.index) {
        return Err(place.no_frame_error(TOO_SHORT));
    }
    reader.frames(next).await?.ok_or_else(|| next.no_frame_error(TOO_SHORT))
}
