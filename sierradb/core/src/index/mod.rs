//! Maps an event id, a stream version or a partition sequence to the frame that holds the event.
//!
//! # How it works
//! - `memory` is the live index of an unsealed segment. Each commit adds its events to it.
//! - `file` builds and reads the index file (`.idx`) of a sealed segment, and the runs that merge many such files.
//! - `lookup` combines both for one bucket. It searches the live indexes first, and then the runs and index files from
//!   newest to oldest. It also caches stream heads, and tracks corrupt frames and index files that need a rebuild.
//! - `first_frames` marks the frames in which a stream begins.
//! - `secondary` finds candidates for filters and conditions. It has its own files and invariants.
//!
//! # Invariants
//! - Indexes contain only committed events, and can always be rebuilt from an intact log.
//! - Every segment with a live index is newer than all sealed segments.
//! - One lock guards the segment list and the live indexes, and watermarks rise under it. It is never held across a read.
//! - A matching hash is only a candidate, which a check word or the frame must confirm.
//! - A corrupt index page causes a fallback, a rebuild or an error, and never a "not found" result.
//!
//! `append` tracks uncommitted events, and `read` returns the events themselves. `bucket` and `maintain` decide when to
//! seal, merge and rebuild.

pub(crate) mod file;
pub(crate) mod first_frames;
pub(crate) mod lookup;
pub(crate) mod memory;
pub(crate) mod removed;
pub(crate) mod secondary;
#[cfg(test)]
mod testing;
