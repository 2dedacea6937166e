//! Simulation of SierraDB: seeded faults, oracles, replay.
//!
//! Lane 1 runs one embedded store on a simulated disk and crashes it everywhere; lane 2 is the frame for programs that speak
//! by messages; lane 3 runs whole servers with clients; lane 4 is lane 2 with nodes that come and go;
//! lane 5 makes backups beside appends; lane 6 changes the rights of users. Checkers compare what clients were told, what the device truly
//! holds and what an independent reader makes of it; see `oracle`. A run is a function of one number.

#[cfg(not(tokio_unstable))]
compile_error!(
    "without `--cfg tokio_unstable` (see .cargo/config.toml) a seed does not determine a run"
);

pub mod bundle;
pub mod campaign;
pub mod cli;
pub mod config;
pub mod disks;
pub mod explain;
pub mod files;
pub mod history;
pub mod lane;
pub mod link;
pub mod marks;
pub mod mutants;
pub mod nemesis;
pub mod net;
pub mod oracle;
pub mod placement;
pub mod promises;
pub mod reader;
pub mod repro;
pub mod results;
pub mod shrink;
pub mod spec;
pub mod swarm;
pub mod timeline;
pub mod trace;
pub mod violation;
pub mod watch;
pub mod workload;
