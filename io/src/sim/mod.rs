//! The simulated implementation of `Io`: one host's disk, clock, randomness and tasks, all derived from a 64-bit seed.
//!
//! A [`SimHost`] is a machine that can lose power, be killed and boot again, and only its disk persists. Each
//! [`SimHost::boot`] returns an [`Io`](crate::Io) for that boot. [`run()`] drives a test on a single-threaded runtime with
//! paused time.
//!
//! # Contents
//! - `host` is the machine, `config` its settings, and `run` the runtime.
//! - `disk` and `file` implement the traits, and `op` gives each operation its latency and faults. `state` holds the disk:
//!   `directory_tree` models directories, and `inode` the cached and the durable contents (`image`) of a file.
//! - `crash` decides what survives a crash, and `fault` defines the faults that can be injected. `history` records the
//!   changes and syncs for the checkers.
//! - `clock`, `entropy`, `task` and `probe` implement the other traits.
//! - `net` and `chunked_stream` provide in-memory connections, and `link_conformance` tests the contract of a cluster link.
//!
//! # Invariants
//! - The same seed, configuration and test produce the same trace hash.
//! - Unless a fault is injected, a crash leaves only states that the contract of [`Disk`](crate::Disk) allows. Synced data
//!   survives. Each unsynced sector, name and file length has its old value or one of its later values.
//! - Handles and tasks from an earlier boot never resume: their operations stay pending forever.
//! - Random choices are keyed by host, file and ordinal, so removing one operation does not affect other files.
//!
//! Multiple hosts, network faults, histories and checkers belong to the `sim` package.

mod chunked_stream;
mod clock;
mod config;
mod crash;
mod directory_tree;
mod disk;
mod entropy;
mod fault;
mod file;
mod history;
mod host;
mod image;
mod inode;
mod jitter;
mod knobs;
mod link_conformance;
mod net;
mod num;
mod op;
mod probe;
mod run;
mod search_size;
mod state;
mod task;

pub use chunked_stream::ChunkedStream;
pub use config::{
    ClockConfig, Latency, MetadataOrder, Perturbation, SectorWrites, SimConfig, SurvivalRate,
    TaskCleanup, TraceLevel, UnwrittenSpace, YieldRate,
};
pub use crash::{CrashKind, CrashPoint};
pub use entropy::SimEntropy;
pub use fault::{Fault, FaultRates, OpFault, Target};
pub use history::{DiskAction, DiskEvent};
pub use host::SimHost;
pub use knobs::Knobs;
pub use link_conformance::check_link_conformance;
pub use net::MemNet;
pub use probe::TraceLine;
pub use run::{run, run_with};
pub use search_size::search_size;
pub use task::{TaskCount, last_polled};
