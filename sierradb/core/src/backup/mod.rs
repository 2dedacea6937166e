//! Backups of a database that is in use, and data directories made from them.
//!
//! A log only grows, so a backup is a *mirror* of all logs that grows with them. Each run asks its [`Origin`] for a
//! [`Moment`], copies the frames that are new up to there, checks each one and its link, syncs, and only then replaces the
//! file that says how much of the mirror counts. So an interrupted run leaves the moment before.
//!
//! [`restore`] copies a mirror up to one of its moments into an empty directory, which is another database then: it has no
//! vote and no name of the old one, and a [`Fork`] says where it left the old history.
//!
//! ```no_run
//! # async fn example(mut database: sierradb::Database) -> Result<(), sierradb::backup::BackupError> {
//! use sierradb::backup::{Pace, back_up};
//!
//! let io = sierradb_io::Io::os();
//! back_up(&io, &mut database, "/backups/orders".as_ref(), Pace::default(), &mut |_| {}).await?;
//! # Ok(()) }
//! ```

mod catalog;
mod copy;
mod error;
mod fork;
mod mirror;
mod origin;
mod restore;
mod source;

pub use copy::{OnProgress, Pace, Progress};
pub use error::BackupError;
pub use fork::Fork;
pub use mirror::{BackedUp, back_up, check};
pub use origin::{Frames, LogPlace, Moment, Origin};
pub use restore::restore;

#[cfg(test)]
mod tests;
