//! Offline repairs that need the operator's consent because they can lose data, behind `sierradb repair`.
//!
//! A repair has two steps. The first inspects the directory and returns a description of what would be lost or written. The
//! second takes that description, inspects the directory again, and applies it.
//!
//! | Problem | Inspect | Apply |
//! |---|---|---|
//! | A log is corrupt | [`find_hole_loss`] | [`accept_hole`] keeps every readable event, and writes placeholder events for lost ones |
//! | A log is corrupt, and startup stops there | [`find_tail_loss`] | [`accept_tail_loss`] truncates the log before the corruption |
//! | The manifest is missing or corrupt | [`find_manifest`] | [`rebuild_manifest`] derives it from the segment files |
//!
//! Startup skips the parts of a log that an index file or a checkpoint covers. [`find_holes`] lists the corruption in those
//! parts, which only [`accept_hole`] repairs.
//!
//! # Invariants
//!
//! - Both steps hold the directory lock, so they never run beside a server.
//! - The second step fails with [`RepairError::Changed`] unless it finds exactly what the caller accepted.
//! - Data that is removed from a log is first saved in the bucket's `damaged/` directory. An intact segment whose
//!   frames are all in the new log may be deleted instead.
//! - Events that are kept retain their sequences, versions, ids and timestamps.
//! - A sequence that a kept removal note lists is never given out again, because the note would remove the new event.
//! - An interrupted repair can be repeated. While segments are half replaced, the bucket does not open until
//!   [`finish_repair`] has run.

mod error;
mod fill_holes;
mod fragments;
mod gaps;
mod holes;
mod identity;
mod lost_frames;
mod manifest;
mod new_log;
mod notes;
mod preserve;
mod relink;
mod removals;
mod replace;
mod tail;

pub use error::RepairError;
pub use fill_holes::{HoleLoss, accept_hole, find_hole_effects, find_hole_loss, finish_repair};
pub(crate) use fragments::visit_readable_frames;
pub use holes::{Hole, Holes, find_holes};
pub use identity::renew_identity;
pub use manifest::{ManifestPlan, find_manifest, rebuild_manifest};
pub use new_log::{LOST_EVENT_NAME, LOST_STREAM_PREFIX};
pub use removals::RemovalLoss;
pub use tail::{
    LostFrame, LostPartition, TailLoss, accept_log_end, accept_tail_loss, find_tail_loss,
    is_sole_voter,
};

#[cfg(test)]
mod tests;
