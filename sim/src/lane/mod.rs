//! The lanes. Each one sets up a system under test, runs a workload against it under faults, and calls the checkers.
//!
//! | `--lane` | Name | Module | System under test |
//! |---|---|---|---|
//! | 1 | disk | [`disk`] | one embedded store that crashes and recovers repeatedly |
//! | 2 | replica | [`group`], on the harness in [`replica`] | cluster nodes linked by unreliable queues |
//! | 3 | cluster | [`cluster`] | real servers and clients over simulated TCP |
//! | 4 | members | `group::changes` | the replica lane while nodes join, leave and are replaced |
//! | 5 | backup | [`backup`] | backups and restores during appends |
//! | 6 | permissions | [`rights`] | one server whose users change |
//!
//! Invariants:
//! - A lane builds all its state for each run and takes all its randomness from the seed.
//! - Liveness is required only after the faults have ended. Safety is required throughout.

pub mod backup;
pub mod cluster;
pub mod disk;
pub mod group;
mod left_out;
mod pause;
pub mod replica;
pub mod rights;
mod trouble;
pub mod verify;

pub(crate) use pause::world_sleep;
