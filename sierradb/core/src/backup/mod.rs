//! Incremental backups of a running database with [`back_up_to`], and restores from them with [`restore_from`].
//!
//! A log only grows, so a backup is a *mirror* of all logs that grows with them. Each run asks its [`Origin`] for a
//! [`Cut`], copies the new frames up to there, checks each frame and its link to the one before, syncs, and
//! then lists the snapshot in the catalog. The next run resumes an interrupted one. [`follow`] is a run that keeps adding
//! snapshots.
//!
//! Each run also checks the length of every file and re-reads a share of the old data. It fetches corrupt frames from the
//! origin again, or fails. [`inspect`] reads everything and tells which snapshots can be restored.
//!
//! A mirror is a directory, or a prefix in object storage; see [`Location`].
//!
//! A restore copies a mirror up to a snapshot or a [`RestorePoint`] into an empty directory. The result is another
//! database: it has neither the votes nor the id of the old one, and a [`Fork`] records where it left the old history.
//!
//! # Invariants
//!
//! - The catalog refers only to durable data, so an interrupted run leaves all earlier snapshots restorable.
//! - The frames of a listed snapshot change only by an erasure, which keeps their headers and has a journal. A repair or a
//!   compaction replaces a segment atomically. Readers need no lock.
//! - After a successful run, no file of the mirror holds content that was erased before the run.
//! - Trimmed content is dropped only with [`BackupOptions::keep`], and only once no snapshot needs it.
//! - A repair keeps every intact frame of the mirror.
//! - A mirror holds one history. A run fails if the origin is another database, or no longer continues the mirror's logs.
//! - A partial restore never opens as a database, and a restore never includes an event from after its snapshot.
//!
//! # Example
//!
//! ```no_run
//! # async fn example(mut database: sierradb::Database) -> Result<(), sierradb::backup::BackupError> {
//! use sierradb::backup::{BackupOptions, Location, back_up_to};
//!
//! let io = sierradb_io::Io::os();
//! let location = Location::Directory("/backups/orders".as_ref());
//! back_up_to(&io, &mut database, location, BackupOptions::default(), &mut |_| {}).await?;
//! # Ok(()) }
//! ```

mod access;
mod catalog;
mod check;
mod copy;
mod erasure;
mod error;
mod files;
mod follow;
mod fork;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod mirror;
mod objects;
mod origin;
mod point;
mod prune;
pub(crate) mod pruning_state;
pub(crate) mod ranges;
mod rebuild;
mod report;
mod reread;
mod restore;
mod rewrite;
mod run;
mod salvage;
mod scrub;

mod source;
mod split;
mod staging;
mod target;
mod trims;

pub use access::{AccessFile, AccessFiles, AccessNotes};
pub use check::{Inspection, inspect};
pub use copy::Pace;
pub use error::BackupError;
pub use follow::follow;
pub use fork::Fork;
pub use objects::Location;
pub use origin::{Closed, Cut, Frames, LogPlace, Origin, Snapshot};
pub use point::{PointError, RestorePoint, RestoreRange};
pub use report::{Corruption, OnReport, Progress, Report};
pub use restore::{RestoreOptions, Restored, restore_from};
pub use run::{BackedUp, BackupOptions, back_up_to};
pub use split::{GroupSplitter, MoreBuckets, SplitShape};

#[cfg(test)]
mod tests;
