//! Analyses and replays the archives that `sierradb debug-bundle` writes.
//!
//! 1. [`load`] unpacks an archive of unknown origin and checks its hashes.
//! 2. [`data`] reads the log in it, holds what clients were told against it, and starts a store on it that crashes at each
//!    of its disk operations.
//! 3. [`replay`] makes the requests a workload and what went wrong a nemesis, for lane 3.

pub mod data;
pub mod load;
pub mod record;
pub mod replay;
