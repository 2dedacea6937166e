//! The live index: the in-memory index of an unsealed segment.
//!
//! # How it works
//! - `live` is the index itself. It numbers the segment's events with ordinals, and stores the frame offset of each.
//! - `ordinal_table` maps the hash of an event id to candidate ordinals.
//! - `streams` stores the head of each stream, and links each event to the previous one in its stream.
//! - `block_vec` is the growable array underneath them.
//! - `reconstruct` recovers the index entries of frames that have become unreadable, so that a corrupt segment can be sealed.
//! - `recent_frames` keeps the most recently committed frames, so that subscribers at the end of the log need no disk read.
//!
//! # Invariants
//! - Only committed frames are added, in log order. Assertions check that offsets ascend, and that versions and sequences
//!   have no gaps within the segment.
//! - The index grows in blocks, so adding an event never moves or rehashes the whole index.
//! - Stream ids are compared exactly. Event ids are compared by hash, so the caller must confirm them in the frame.
//!
//! A live index does no I/O and knows only its own segment. `index::lookup` locks it and searches across segments, and
//! `checkpoint` saves it to disk.

pub(crate) mod block_vec;
pub(crate) mod live;
pub(crate) mod ordinal_table;
pub(crate) mod recent_frames;
pub(crate) mod reconstruct;
pub(crate) mod streams;
