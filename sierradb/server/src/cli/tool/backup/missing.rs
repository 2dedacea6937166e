//! Keeps a backup from beginning again on the mount point of a missing disk.

use sierradb::backup::BackupError;
use sierradb_io::Io;

use super::BackupArgs;
use super::remote::RemoteSource;
use super::target::invalid_target;
use crate::cli::known_paths::KnownPath;

/// Fails if the target seems to be on a disk that is not mounted.
///
/// The state folder decides. A process without records for the target, such as one in a new container, asks the server
/// instead whether there has been a backup, but only if the target looks like a bare mount point.
pub(super) async fn check(
    io: &Io,
    args: &BackupArgs,
    target: &KnownPath,
    warn: &(dyn Fn(&str) + Sync),
) -> Result<(), BackupError> {
    target.check().map_err(|it| invalid_target(&it))?;
    if !target.is_bare() || target.has_history() {
        return Ok(());
    }
    let mut server = match args.follow {
        true => RemoteSource::following(io, &args.server, warn)?,
        false => RemoteSource::connect(io, &args.server, warn).await?,
    };
    let earlier = server.earlier_backups().await?;
    // An empty directory beside a backup of the other kind was probably made to be the second target.
    let is_known = match (target.exists(), args.follow) {
        (false, _) => earlier.has_plain || earlier.has_followed,
        (true, false) => earlier.has_plain,
        (true, true) => earlier.has_followed,
    };
    if !is_known {
        return Ok(());
    }
    Err(invalid_target(&format!(
        "this database has been backed up before, but {} holds no backup and looks like the mount point of a missing disk. \
         Mount the right disk. If you mean to begin a new backup there, pass --accept-new-disk once",
        args.target.display()
    )))
}
