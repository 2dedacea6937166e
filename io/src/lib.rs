//! Traits for everything outside the process: disk, network, clock, randomness and tasks. An [`Io`] bundles them.
//!
//! There are two implementations: the operating system ([`mod@os`]) and, with the feature `sim`, a deterministic
//! simulation. Both can be linked into one binary, so one test can compare them.
//!
//! # Contents
//! - `handle` defines [`Io`], which other crates take as the first argument of their constructors.
//! - `disk`, `net`, `clock`, `prng` and `task` define the traits. Each trait documents the contract that every
//!   implementation must meet. `link` does the same for messages between cluster nodes, and `objects` for object storage.
//! - `probe` provides the hooks through which the simulator observes the code and enables deliberate bugs.
//! - `file_cache` bounds the number of open files, in both implementations.
//! - `knob` declares limits that the simulator may lower.
//! - `replace` replaces a small file atomically, `read_fully` completes short reads, and `map` is a hash map with a deterministic
//!   iteration order. `limits` names the bounds of this crate.
//!
//! # Invariants
//! - The store, the cluster and the server get time, I/O, randomness and tasks through an [`Io`], so a simulated run
//!   depends only on its seed. Clippy rejects direct calls unless they are marked as exceptions.
//! - File contents and names are durable only after the corresponding sync. A failed sync is never retried.
//! - Timeouts use monotonic time. Wall-clock time can jump, and is meant for timestamps.
//!
//! This crate knows nothing about events, partitions or RESP.

#![expect(
    clippy::disallowed_macros,
    reason = "os/task marks threads that may block; clippy accepts this exception only per crate"
)]

mod clock;
mod connect;
mod disk;
mod file_cache;
mod handle;
mod knob;
pub mod limits;
mod link;
mod map;
mod net;
mod objects;
pub mod os;
mod prng;
mod probe;
mod read_fully;
mod replace;
#[cfg(feature = "sim")]
pub mod sim;
mod sort;
mod task;

pub use clock::{Clock, Mono, WallMs};
pub use connect::connect_to_any;
pub use disk::{
    DirLock, Disk, DiskError, DiskErrorKind, DiskFut, DiskOp, DurableWrite, Entry, EntryKind, File,
    OpenMode, OpenOptions, Space,
};
pub use handle::{Fut, Io};
pub use indexmap::Equivalent;
pub use knob::Knob;
pub use link::{Class, ClusterLink, LinkEpoch, LinkEvent, NodeId, Proof, SendError};
pub use map::{Map, map};
pub use net::{Listener, Net, NetError, NetErrorKind, NetFut, Stream};
pub use objects::{Object, ObjectError, ObjectFut, Objects, Precondition, Revision};
pub use prng::{Entropy, Prng};
pub use probe::{MutantFlag, Probe, Site};
pub use sort::cold_sort_by_key;
pub use task::{Shutdown, Spawner, Task, TaskControl, TaskName};
