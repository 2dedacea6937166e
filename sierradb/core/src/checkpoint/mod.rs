//! The checkpoint file (`.ckp`) of an unsealed segment.
//!
//! It saves the segment's live index, so that recovery need not replay the whole segment. It also records how far the log
//! was synced, which helps recovery to tell corruption from a torn write.
//!
//! # How it works
//! | Offset | Content |
//! |--:|---|
//! | 0 | The [`header`] identifies the segment. |
//! | 4096 | The [`marker_ring`] holds sync markers, each of which says that the log was synced up to a position. |
//! | 8192 | Each [`delta`] holds what was added to the live index since the previous one. |
//!
//! `file` loads a checkpoint and appends deltas to it. `sync_marker` writes the markers for a bucket's writer.
//!
//! # Invariants
//! - A checkpoint is optional. Losing any part of it makes recovery slower or gives it less evidence.
//! - A marker is written only after the sync that it records. It is not synced itself, and no acknowledgement depends on it.
//! - Deltas cover only committed frames, and must be read in order.
//!
//! `maintain` decides when to write a delta, and sealing removes the file. `recovery` checks it against the log.

pub(crate) mod delta;
pub(crate) mod file;
pub(crate) mod header;
pub(crate) mod marker_ring;
pub(crate) mod sync_marker;

pub(crate) use header::PAGE_LEN;
