//! Interprets the argument that names a backup: a directory or an `s3://` URL.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use sierradb::backup::{BackupError, Location};
use sierradb_io::{Io, ObjectError, Objects};

#[cfg(feature = "s3")]
use super::s3::connect;
use crate::base::path_checks::{self, BACKUP_FILES, DATABASE_FILES};
use crate::cli::tool::ToolOutput;

/// A backup, with the client for its object store if it is not a directory.
pub(super) struct BackupTarget<'a> {
    name: &'a Path,
    objects: Option<Arc<dyn Objects>>,
}

impl<'a> BackupTarget<'a> {
    pub(super) async fn open(
        io: &Io,
        name: &'a Path,
        console: &dyn ToolOutput,
    ) -> Result<Self, BackupError> {
        let Some((scheme, rest)) = split_url(name) else {
            let checked = path_checks::check(io, "the backup's path", name, BACKUP_FILES).await;
            let invalid =
                |cause: String| invalid_target(&format!("{cause}, or use s3://BUCKET/PREFIX"));
            warn(console, checked.map_err(invalid)?);
            return Ok(Self { name, objects: None });
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_bucket = !bucket.is_empty()
            && bucket.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        // The error does not repeat the URL, which may contain a secret.
        if !scheme.eq_ignore_ascii_case("s3") || !is_bucket || prefix.contains('?') {
            return Err(invalid_target(
                "a backup must be a directory or s3://BUCKET/PREFIX; put the keys into AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY, and the address of another provider into AWS_ENDPOINT_URL",
            ));
        }
        let objects = console.object_store().map_or_else(|| connect(io, bucket, prefix), Ok)?;
        Ok(Self { name, objects: Some(objects) })
    }

    /// Fails if a directory has no backup. The bare mount point of an unmounted disk must not get a new one.
    pub(super) async fn require_present(&self, io: &Io) -> Result<(), BackupError> {
        if self.objects.is_some() {
            return Ok(());
        }
        let entries = io.disk().list(self.name).await.unwrap_or_default();
        if entries.iter().any(|it| BACKUP_FILES.contains(&it.name.as_str())) {
            return Ok(());
        }
        Err(invalid_target(&format!(
            "{} no longer holds the backup; mount its disk, or restart this command with --accept-new-disk to begin a new backup there",
            self.name.display()
        )))
    }

    pub(super) fn location(&self) -> Location<'_> {
        match &self.objects {
            Some(objects) => Location::Objects { url: self.name, objects },
            None => Location::Directory(self.name),
        }
    }
}

/// Fails if the data directory of a restore is a URL, or another path that was not meant literally.
pub(super) async fn require_local(
    io: &Io,
    dir: &Path,
    console: &dyn ToolOutput,
) -> Result<(), BackupError> {
    if split_url(dir).is_some() {
        return Err(invalid_target(
            "a restore needs a local data directory; name the backup first, and then the directory",
        ));
    }
    let checked = path_checks::check(io, "the data directory", dir, DATABASE_FILES).await;
    warn(console, checked.map_err(|it| invalid_target(&it))?);
    Ok(())
}

fn warn(console: &dyn ToolOutput, warning: Option<String>) {
    if let Some(warning) = warning {
        // A closed stderr must not prevent a backup.
        writeln!(console.stderr(), "warning: {warning}").unwrap_or_default();
    }
}

pub(super) fn split_url(name: &Path) -> Option<(&str, &str)> {
    name.to_str()?.split_once("://").filter(|(scheme, _)| !scheme.contains('/'))
}

pub(super) fn invalid_target(text: &str) -> BackupError {
    ObjectError(text.to_owned()).into()
}

#[cfg(not(feature = "s3"))]
fn connect(_: &Io, _: &str, _: &str) -> Result<Arc<dyn Objects>, ObjectError> {
    Err(ObjectError("this build does not support S3; rebuild with the `s3` feature".to_owned()))
}
