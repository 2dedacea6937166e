//! The `history` file of a restored directory, which records the source database and how much history the two share.

use std::path::Path;

use sierradb_io::{DiskError, Io};
use uuid::Uuid;

use super::catalog::{join_numbers, parse_field, parse_numbers};
use crate::base::limits::MAX_CATALOG_BYTES;
use crate::base::text_file;

const HISTORY_NAME: &str = "history";

/// The point at which a restored database diverges from the one that was backed up. Earlier positions refer to the same
/// events in both databases, and later positions do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fork {
    /// The id of the database that was backed up.
    pub parent: Uuid,
    /// For each partition, the first sequence that is not shared with the parent.
    pub next_sequences: Vec<u64>,
}

impl Fork {
    /// Loads the fork of the data directory `dir`, or returns `None` if it was not restored. An unreadable file logs a
    /// warning and also gives `None`, so that positions from the parent database are rejected.
    pub async fn load(io: &Io, dir: &Path) -> Option<Self> {
        let read = text_file::read(io, dir, HISTORY_NAME, MAX_CATALOG_BYTES).await.transpose()?;
        let fork = read.ok().and_then(|bytes| {
            let fields =
                text_file::decode(&bytes).ok().filter(|it| it.get("format") == Some(&"1"))?;
            let parent = parse_field(&fields, "parent")?;
            Some(Self { parent, next_sequences: parse_numbers(&fields, "next")? })
        });
        if fork.is_none() {
            tracing::warn!(
                dir = %dir.display(),
                "failed to read the `{HISTORY_NAME}` file; no events are affected, but cursors issued before the restore will be rejected"
            );
        }
        fork
    }

    /// Writes the fork into the data directory `dir`. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn store(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        io.replace_file(dir, HISTORY_NAME, text_file::encode(&self.to_text())).await
    }

    /// Like [`Self::store`], but also records the event counts of the restored snapshot.
    pub(super) async fn store_restored(
        &self,
        io: &Io,
        dir: &Path,
        snapshot: &[u64],
    ) -> Result<(), DiskError> {
        let body = format!("{}snapshot = {}\n", self.to_text(), join_numbers(snapshot));
        io.replace_file(dir, HISTORY_NAME, text_file::encode(&body)).await
    }

    /// Returns the event counts that [`Self::store_restored`] has recorded, if they can be read.
    pub(super) async fn restored_snapshot(io: &Io, dir: &Path) -> Option<Vec<u64>> {
        let bytes = text_file::read(io, dir, HISTORY_NAME, MAX_CATALOG_BYTES).await.ok()??;
        parse_numbers(&text_file::decode(&bytes).ok()?, "snapshot")
    }

    fn to_text(&self) -> String {
        let next = join_numbers(&self.next_sequences);
        format!("format = 1\nparent = {}\nnext = {next}\n", self.parent)
    }
}
