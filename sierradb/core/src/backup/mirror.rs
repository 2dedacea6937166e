//! The directory that a backup keeps: made to grow, read back, checked.

use std::path::Path;

use sierradb_io::{DirLock, DiskErrorKind, Entry, Io, OpenOptions};

use super::catalog::Catalog;
use super::copy::{Copied, Copier, OnProgress, Pace, Progress};
use super::error::BackupError;
use super::origin::{Frames, LogPlace, Moment, Origin};
use super::source::{read_frames, sound};
use crate::data_dir::{CATALOG_NAME, LOCK_NAME, bucket_dir};
use crate::error::OpenError;
use crate::manifest::MANIFEST_NAME;
use crate::segment::file::SegmentFile;
use crate::store::folders::{create_dirs, lock};

/// What a run has done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackedUp {
    /// What the mirror holds now.
    pub moment: Moment,
    /// What was new.
    pub added: Progress,
}

/// Brings the mirror in `dir` up to a new moment of `origin`; makes it if `dir` is empty or missing. Durable on return.
///
/// # Errors
/// [`BackupError`]; the mirror holds the moments that it held.
pub async fn back_up(
    io: &Io,
    origin: &mut impl Origin,
    dir: &Path,
    pace: Pace,
    on_progress: OnProgress<'_>,
) -> Result<BackedUp, BackupError> {
    if Catalog::load(io, dir).await?.is_none() {
        require_empty(io, dir, CATALOG_NAME).await?;
    }
    let _lock = take(io, dir).await?;
    // Somebody has served it: what lies behind its ends are events, not remains.
    if let Some(Entry { name, .. }) =
        list(io, dir).await?.into_iter().find(|it| it.name == MANIFEST_NAME)
    {
        return Err(BackupError::NotEmpty { dir: dir.to_owned(), name });
    }
    let moment = origin.moment().await?;
    moment.sizes().validate()?;
    let mut catalog = match Catalog::load(io, dir).await? {
        Some(catalog) if catalog.is_of(&moment) => catalog,
        Some(catalog) if catalog.moments().next().is_some() => {
            return Err(BackupError::OtherDatabase { dir: dir.to_owned() });
        }
        Some(_) | None => Catalog::new(&moment),
    };
    // Before any segment, so that those without it are never taken for ours. A run that was killed may have left the last
    // one in memory alone: what is cut off below must not count after a loss of power.
    catalog.store(io, dir).await?;
    for (log, events) in catalog.logs.iter().zip(&moment.events) {
        require_files(io, dir, log).await?;
        if log.events > *events || !is_continued(origin, log).await? {
            let bucket_id = log.place().bucket_id;
            return Err(BackupError::Diverged { dir: dir.to_owned(), bucket_id });
        }
    }
    let mut copier = Copier::new(io, Some(dir), pace, on_progress);
    copier.copy(origin, &mut catalog.logs, &moment).await?;
    catalog.add(&moment);
    catalog.store(io, dir).await?;
    Ok(BackedUp { moment, added: copier.progress })
}

/// Reads all of the mirror in `dir`, and returns its moments, oldest first: each can be restored.
///
/// # Errors
/// [`BackupError`].
pub async fn check(
    io: &Io,
    dir: &Path,
    on_progress: OnProgress<'_>,
) -> Result<Vec<Moment>, BackupError> {
    let mut mirror = Mirror::open(io, dir).await?;
    let moment = mirror.moment().await?;
    let mut logs = Catalog::new(&moment).logs;
    let mut copier = Copier::new(io, None, Pace::default(), on_progress);
    copier.copy(&mut mirror, &mut logs, &moment).await.map_err(|error| damage(dir, error))?;
    Ok(mirror.catalog.moments().collect())
}

/// A mirror as an origin. It takes no lock and writes nothing: what counts in it never changes.
pub(super) struct Mirror<'a> {
    io: &'a Io,
    dir: &'a Path,
    pub(super) catalog: Catalog,
}

impl<'a> Mirror<'a> {
    pub(super) async fn open(io: &'a Io, dir: &'a Path) -> Result<Self, BackupError> {
        let catalog = Catalog::load(io, dir).await?.filter(|it| it.moments().next().is_some());
        let catalog = catalog.ok_or_else(|| BackupError::NoBackup { dir: dir.to_owned() })?;
        Ok(Self { io, dir, catalog })
    }
}

impl Origin for Mirror<'_> {
    async fn moment(&mut self) -> Result<Moment, BackupError> {
        let last = self.catalog.moments().next_back();
        last.ok_or_else(|| BackupError::NoBackup { dir: self.dir.to_owned() })
    }

    async fn frames(&mut self, mut place: LogPlace) -> Result<Frames, BackupError> {
        let log = self.catalog.logs.get(usize::from(place.bucket_id));
        let last = log.ok_or_else(|| place.lacks("there is no such bucket"))?.place();
        loop {
            let path =
                bucket_dir(self.dir, place.bucket_id).join(SegmentFile::Log.name(place.segment));
            let device = OpenOptions { direct: true, ..OpenOptions::READ };
            let file = match self.io.disk().open(&path, device).await {
                Err(error) if error.kind == DiskErrorKind::NotFound => {
                    return Err(place.lacks(format!("{} is missing", path.display())));
                }
                file => file?,
            };
            let is_last = place.segment >= last.segment;
            let end = if is_last { last.offset } else { file.len().await? };
            if is_last || place.offset < end {
                return read_frames(file.as_ref(), place, end).await;
            }
            place = place.of_next_segment();
        }
    }
}

/// What is missing in a mirror is its damage.
pub(super) fn damage(dir: &Path, error: BackupError) -> BackupError {
    match error {
        BackupError::NoFrame { .. } => {
            BackupError::Damaged { dir: dir.to_owned(), cause: error.to_string() }
        }
        error => error,
    }
}

/// Makes `dir` if it is missing, and locks it.
pub(super) async fn take(io: &Io, dir: &Path) -> Result<DirLock, BackupError> {
    create_dirs(io, dir).await?;
    lock(io, dir).await.map_err(|error| match error {
        OpenError::Locked { dir } => BackupError::InUse { dir },
        error => error.into(),
    })
}

/// Refuses a directory that holds more than the beginning of the file `first`, and what file systems put there.
pub(super) async fn require_empty(io: &Io, dir: &Path, first: &str) -> Result<(), BackupError> {
    let harmless =
        [LOCK_NAME, "lost+found", ".DS_Store", &format!("{first}.tmp")].map(str::to_owned);
    match list(io, dir).await?.into_iter().find(|entry| !harmless.contains(&entry.name)) {
        Some(entry) => Err(BackupError::NotEmpty { dir: dir.to_owned(), name: entry.name }),
        None => Ok(()),
    }
}

async fn list(io: &Io, dir: &Path) -> Result<Vec<Entry>, BackupError> {
    match io.disk().list(dir).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(listed?),
    }
}

/// A mirror that has lost a file must not be told that it is up to date.
async fn require_files(io: &Io, dir: &Path, log: &Copied) -> Result<(), BackupError> {
    let (last, mut next) = (log.place(), 1);
    let folder = bucket_dir(dir, last.bucket_id);
    for entry in list(io, &folder).await? {
        let is_whole = next != last.segment || entry.len >= last.offset;
        next += u64::from(
            is_whole && SegmentFile::parse(&entry.name) == Some((SegmentFile::Log, next)),
        );
    }
    if next > last.segment || !log.has_frames() {
        return Ok(());
    }
    let path = folder.join(SegmentFile::Log.name(next));
    let cause = format!("{} is missing or too short; take a new directory", path.display());
    Err(BackupError::Damaged { dir: dir.to_owned(), cause })
}

/// Whether the origin has the last frame of a copy. Its header stands for all before it.
async fn is_continued(origin: &mut impl Origin, log: &Copied) -> Result<bool, BackupError> {
    if !log.has_frames() {
        return Ok(true);
    }
    let end = log.place();
    let last = LogPlace { offset: log.last_frame_offset, index: end.index - 1, ..end };
    let frames = origin.frames(last).await?;
    Ok(sound(&frames.bytes, 0).is_ok_and(|header| header.header_crc == log.segment.end().chain))
}
