//! The `history` file of a restored directory, which records the source database and how much history the two share.

use std::path::Path;

use sierradb_io::{DiskError, Io};
use uuid::Uuid;

use super::catalog::{joined, numbers, value};
use crate::base::limits::MAX_CATALOG_BYTES;
use crate::base::lines;

/// File name inside the data directory.
const HISTORY_NAME: &str = "history";

/// Where a restored database left the history of the one that was backed up. Positions up to there mean the same events in
/// both; later ones mean others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fork {
    /// Names the database that was backed up.
    pub parent: Uuid,
    /// By partition, the first sequence that is not of it.
    pub next_sequences: Vec<u64>,
}

impl Fork {
    /// That of the data directory `dir`; `None` if it was not restored. So it is, with a warning, if the file cannot be
    /// read: then no position of the other database is taken.
    pub async fn load(io: &Io, dir: &Path) -> Option<Self> {
        let read = lines::read(io, (dir, HISTORY_NAME), MAX_CATALOG_BYTES).await.transpose()?;
        let fork = read.ok().and_then(|bytes| {
            let fields = lines::decode(&bytes).ok().filter(|it| it.get("format") == Some(&"1"))?;
            Some(Self {
                parent: value(&fields, "parent")?,
                next_sequences: numbers(&fields, "next")?,
            })
        });
        if fork.is_none() {
            tracing::warn!(
                dir = %dir.display(),
                "failed to read the `{HISTORY_NAME}` file; no events are affected, but cursors issued before the restore will be rejected"
            );
        }
        fork
    }

    /// Writes it into the data directory `dir`. Durable on return.
    ///
    /// # Errors
    /// The disk's.
    pub async fn store(&self, io: &Io, dir: &Path) -> Result<(), DiskError> {
        let body = format!(
            "format = 1\nparent = {}\nnext = {}\n",
            self.parent,
            joined(&self.next_sequences)
        );
        io.replace_file(dir, HISTORY_NAME, lines::encode(&body)).await
    }
}
