//! Offline repair: what an operator accepts by name, and nothing else.
//!
//! Every repair has two halves. The first looks and returns plain data: what is wrong, what would be given up. The
//! second takes that data back, looks again, and acts only if nothing has changed. Both take the directory's lock.
//! Whatever is taken out of a log is put into `damaged/` of its bucket first.
//!
//! | Damage | Look | Act |
//! |---|---|---|
//! | a log that cannot be read to its end, or a hole in it that a start passes | [`find_hole_loss`] | [`accept_hole`]: all that is readable stays |
//! | the same | [`find_tail_loss`] | [`accept_tail_loss`]: the log ends before the damage |
//! | rot that a start passes, since an index file or a checkpoint covers it | [`find_holes`] | [`accept_hole`] |
//! | a manifest that cannot be read | [`find_manifest`] | [`rebuild_manifest`] |

mod error;
mod fill;
mod gaps;
mod holes;
mod identity;
mod keep;
mod manifest;
mod new_log;
mod remains;
mod replace;
mod survey;
mod tail;

pub use error::RepairError;
pub use fill::{HoleLoss, accept_hole, find_hole_loss, finish_repair};
pub use holes::{Hole, Holes, find_holes};
pub use identity::renew_identity;
pub use manifest::{ManifestPlan, find_manifest, rebuild_manifest};
pub use new_log::{LOST_EVENT_NAME, LOST_STREAM_PREFIX};
pub use tail::{
    LostFrame, LostPartition, TailLoss, accept_tail_loss, find_tail_loss, is_sole_voter,
};

#[cfg(test)]
mod tests;
