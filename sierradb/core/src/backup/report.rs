//! Progress reports and warnings from a backup, a check or a restore.

use std::fmt;
use std::path::PathBuf;

use super::origin::Snapshot;

/// The progress of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Events that were copied.
    pub events: u64,
    /// The total number of events to copy.
    /// In a backup, it falls when the copy finds that some counted events are after the closed time.
    pub total_events: u64,
    /// Bytes that were copied.
    pub bytes: u64,
}

/// A progress update or a warning from a backup, a backup check or a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report {
    /// Events are being copied.
    Copying(Progress),
    /// Files of the backup are being read to verify their checksums.
    Verifying {
        /// Bytes that were read.
        bytes: u64,
        /// The total number of bytes to read.
        total_bytes: u64,
    },
    /// A restore is building the indexes.
    Indexing {
        /// The total size of the segments indexed so far.
        bytes: u64,
        /// Bytes of all segments.
        total_bytes: u64,
    },
    /// This backup run resumes an interrupted backup.
    Resumed {
        /// Events that the interrupted run had copied.
        events: u64,
    },
    /// A corrupt file of the backup was replaced with a good one.
    Repaired(Corruption),
    /// A repair fetched trimmed events whose content the source database had already removed by compaction. If the
    /// corrupt file contained that content, snapshots from before the trim have now lost these events.
    FetchedWithoutContent {
        /// The repaired file.
        path: PathBuf,
        /// The number of events that were fetched without their content.
        events: u64,
    },
    /// The catalog is corrupt, so its spare copy is used. That copy may lack the newest snapshots.
    SpareCatalogUsed(Corruption),
    /// The file system of the target cannot sync directories, so a power loss may lose the newest files.
    DirectoriesNotSynced,
    /// The files of one bucket are being searched for erased events.
    Erasing {
        /// Bytes that were searched.
        bytes: u64,
        /// An upper bound on the total number of bytes to search.
        total_bytes: u64,
    },
    /// The object store keeps deleted objects as old versions, so erasures and pruning do not remove their content.
    VersionsKept,
    /// Snapshots were removed because of their age.
    SnapshotsRemoved {
        /// The number of removed snapshots.
        snapshots: usize,
    },
    /// The segments of one bucket are being compressed, without the content that no snapshot needs.
    Pruning {
        /// Bytes that were rewritten.
        bytes: u64,
        /// The total number of bytes to rewrite.
        total_bytes: u64,
    },
    /// A continuous backup has added this snapshot, which is durable.
    Snapshot(Snapshot),
    /// A continuous backup has failed to delete obsolete objects, for this reason. It tries again later.
    Undeleted(String),
}

/// A callback that receives progress reports and warnings.
pub type OnReport<'a> = &'a mut (dyn FnMut(Report) + Send);

/// The location and cause of the first corruption in a backup file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Corruption {
    /// The path of the corrupt file.
    pub path: PathBuf,
    /// Where the fault begins, in bytes; 0 if it concerns the whole file.
    pub offset: u64,
    /// A description of the corruption.
    pub cause: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.offset {
            0 => write!(f, "{}: {}", self.path.display(), self.cause),
            offset => write!(f, "{} at offset {offset}: {}", self.path.display(), self.cause),
        }
    }
}
