//! Recovers one bucket at startup: restores its indexes, finds the end of its log, and classifies that end.
//!
//! # How it works
//! 1. `open` is the entry point. It reads the state file, and `found_segments` lists the segments and reads their headers.
//! 2. `replay` goes through the segments from oldest to newest. It opens sealed segments through their index files, and
//!    rebuilds missing ones. For unsealed segments, it loads the checkpoint and replays the frames after it.
//! 3. At the first position without a valid frame, `tail_scan` examines the rest of the file.
//! 4. `verdict` classifies that position as a clean end, a torn write or corruption.
//!
//! `terms` finds where each term starts, which a replica needs. `diagnosis` reports what recovery would find, without
//! changing anything.
//!
//! # Invariants
//! - Only a provably torn write is truncated, and a copy is kept if there is room. Corruption is never truncated here:
//!   the bucket serves the events before it and rejects appends.
//! - Frames without proof of a sync are rewritten and synced before they become visible.
//! - A crash during recovery leads to the same log at the next startup.
//! - `verify` uses the same classification code, so the two always agree.
//!
//! `store` locks the directory and starts the recovered buckets. Corruption is fixed by `repair`, or in a cluster from
//! another replica.

pub(crate) mod diagnosis;
pub(crate) mod found_segments;
pub(crate) mod open;
mod removals;
pub(crate) mod replay;
pub(crate) mod tail_scan;
pub(crate) mod terms;
pub(crate) mod verdict;
