//! Analyses and replays the archives that `sierradb debug-bundle` writes.
//!
//! 1. [`load`] unpacks an untrusted archive and checks its hashes.
//! 2. [`data`] checks the recorded replies against the bundled log, and crashes recovery at each of its disk
//!    operations.
//! 3. [`replay`] converts the recorded requests and faults into a whole-system simulation (`--lane everything`).

pub mod data;
pub mod load;
pub mod record;
pub mod replay;
