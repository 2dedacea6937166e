//! Deterministic simulation of SierraDB: runs the real code under injected faults and checks its [`promises`].
//!
//! A seed is expanded into settings, a client [`workload`] and a schedule of faults ([`nemesis`]). One of four lanes
//! ([`lane`]) runs them on simulated machines, while the checkers in [`oracle`] compare the replies that clients received
//! with the durable contents of the disks. A [`campaign`] runs many seeds. A failure is minimised
//! ([`shrink`]), saved as a [`repro`] file and drawn as a [`timeline`]. Deliberate bugs ([`mutants`]) show that the checkers
//! can fail. `sierradb/docs/internals/simulation.md` is the manual.
//!
//! Invariants:
//! - A run is a function of its seed and options. Campaigns check this by running seeds twice and comparing hashes.
//! - No state carries over from one run to the next.
//! - Checkers read the disks with an independent [`reader`] that shares no code with the store.

#[cfg(not(tokio_unstable))]
compile_error!(
    "without `--cfg tokio_unstable` (see .cargo/config.toml) a seed does not determine a run"
);

pub mod bundle;
pub mod campaign;
pub mod cli;
pub mod config;
pub mod disk_observer;
pub mod disks;
pub mod explain;
pub mod files;
pub mod history;
pub mod lane;
pub mod link;
pub mod marks;
pub mod modes;
pub mod mutants;
pub mod nemesis;
pub mod net;
pub mod oracle;
pub mod promises;
pub mod reader;
pub mod repro;
pub mod results;
pub mod roles;
pub mod scale;
pub mod schedule;
pub mod shrink;
pub mod spec;
pub mod swarm;
pub mod timeline;
pub mod trace;
pub mod violation;
pub mod workload;
