//! Runs the shared scenarios of the client packages, as `sierradb/docs/internals/packages.md` describes.
//!
//! Each combination of a node count and a key rule has its own servers and thread. There, all drivers run the same
//! scenario at the same time, each through its own proxy. So a fault of a server costs its time only once.

mod bugs;
mod database;
mod driver;
mod packages;
mod pattern;
mod proxy;
mod run;
mod scenario;
mod session;
mod transfers;

pub(super) use run::run;
