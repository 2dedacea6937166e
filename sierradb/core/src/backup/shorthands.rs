//! Short forms of [`back_up_to`] and [`restore_from`] for backups in a directory.
#![expect(clippy::missing_errors_doc, reason = "each function fails like the one that it calls")]

use std::path::Path;

use sierradb_io::Io;

use super::report::forward_progress;
use super::{
    BackedUp, BackupError, BackupOptions, Location, Moment, OnProgress, OnReport, Origin, Pace,
    RestoreOptions, Restored, back_up_to, restore_from,
};

/// Calls [`back_up_to`] for a directory, keeps all snapshots, and reports only the progress of copying.
pub async fn back_up(
    io: &Io,
    origin: &mut impl Origin,
    dir: &Path,
    pace: Pace,
    on_progress: OnProgress<'_>,
) -> Result<BackedUp, BackupError> {
    back_up_with(io, origin, dir, pace, &mut forward_progress(on_progress)).await
}

/// Calls [`back_up_to`] for a directory, and keeps all snapshots.
pub async fn back_up_with(
    io: &Io,
    origin: &mut impl Origin,
    dir: &Path,
    pace: Pace,
    on_report: OnReport<'_>,
) -> Result<BackedUp, BackupError> {
    let options = BackupOptions { pace, keep: None };
    back_up_to(io, origin, Location::Directory(dir), options, on_report).await
}

/// Calls [`restore_from`] for a directory, reports only the progress of copying, and returns the restored snapshot.
pub async fn restore(
    io: &Io,
    from: &Path,
    dir: &Path,
    until_ms: Option<u64>,
    on_progress: OnProgress<'_>,
) -> Result<Moment, BackupError> {
    let options = RestoreOptions { until_ms, ..RestoreOptions::default() };
    Ok(restore_with(io, from, dir, options, &mut forward_progress(on_progress)).await?.moment)
}

/// Calls [`restore_from`] for a directory.
pub async fn restore_with(
    io: &Io,
    from: &Path,
    dir: &Path,
    options: RestoreOptions,
    on_report: OnReport<'_>,
) -> Result<Restored, BackupError> {
    restore_from(io, Location::Directory(from), dir, options, on_report).await
}
