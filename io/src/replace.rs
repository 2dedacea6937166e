//! Atomic replacement of a small file.
//!
//! The new content is written to `<name>.tmp` and synced, the temporary file is renamed over the old one, and the
//! directory is synced. A crash at any point leaves the complete old content or the complete new content.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::{DiskError, DiskErrorKind, Io, OpenOptions};

impl Io {
    /// Replaces the file `name` in `dir` with `bytes`, or creates it. The new content is durable on return.
    ///
    /// # Errors
    /// Any error of the disk. The file then has either its old or its new content.
    pub async fn replace_file(
        &self,
        dir: &Path,
        name: &str,
        bytes: Bytes,
    ) -> Result<(), DiskError> {
        let path = dir.join(name);
        let temporary = self.write_temporary(&path, bytes, None).await?;
        self.disk().rename(&temporary, &path).await?;
        self.disk().sync_dir(dir).await
    }

    /// Writes and syncs the temporary file for `path`, and returns the temporary path. This is the first step of
    /// [`Io::replace_file`], for callers that run a check before the rename. The mode and owner of `permissions_from`
    /// are applied before any content is written.
    ///
    /// # Errors
    /// Fails on any disk error. `path` is unchanged.
    pub async fn write_temporary(
        &self,
        path: &Path,
        bytes: Bytes,
        permissions_from: Option<&Path>,
    ) -> Result<PathBuf, DiskError> {
        let temporary = path.with_added_extension("tmp");
        // Never reuse a leftover temporary file, because a failed write may have poisoned it.
        self.remove_if_present(&temporary).await?;
        let file = self.disk().open(&temporary, OpenOptions::CREATE_NEW).await?;
        if let Some(original) = permissions_from {
            self.disk().copy_permissions(original, &temporary).await?;
        }
        file.write_all_at(vec![bytes], 0).await?;
        file.sync_data().await?;
        Ok(temporary)
    }

    /// Removes a file or an empty directory if it exists. The removal is durable after a sync of the parent directory.
    ///
    /// # Errors
    /// Any error of the disk except [`DiskErrorKind::NotFound`].
    pub async fn remove_if_present(&self, path: &Path) -> Result<(), DiskError> {
        match self.disk().remove(path).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
