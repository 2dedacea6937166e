//! The on-disk format of the log: segment files, frames and events.
//!
//! A bucket's log is a sequence of segment files. A segment has a header followed by frames, and each frame is one log
//! entry. An entry of kind [`frame::FrameKind::Transaction`] holds events.
//!
//! # How it works
//! - `file` defines file names, the segment header, and the rule for rolling to the next segment.
//! - `frame` encodes and verifies frames, and `event_codec` the transactions in them. `mask` keeps every written sector
//!   from being all zero, so that recovery can recognise a torn write.
//! - `reader` reads verified frames, in order or at an offset. `scan_buffer` is its read buffer.
//! - `preallocate` creates segment files and preallocates them ahead of the writer.
//! - `tolerant_read` lets recovery, verification and repair skip unreadable pages. `bit_flip` corrects a single flipped bit.
//! - `redact` replaces content with filler, with `crc_fix`, and describes the change as a `patch`. `compacted` compresses
//!   sealed segments. `view` hides both kinds of change from readers.
//!
//! # Invariants
//! - Nothing in a segment is specific to a node, so the same entries produce the same files on all replicas.
//! - Each frame contains the header checksum of the previous frame, so a stale frame never continues the log.
//! - Frames are written only into space that is durably zero.
//!
//! This layer only converts between values and bytes. `append` assigns versions and sequences, `bucket` and `replica`
//! write and commit, and `recovery` decides what an invalid frame means.

pub(crate) mod bit_flip;
pub(crate) mod compacted;
mod crc_fix;
pub(crate) mod event_codec;
pub(crate) mod file;
#[cfg(test)]
mod fixture;
pub(crate) mod frame;
pub(crate) mod mask;
pub(crate) mod patch;
pub(crate) mod preallocate;
pub(crate) mod reader;
pub(crate) mod redact;
pub(crate) mod scan_buffer;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod tolerant_read;
pub(crate) mod view;
