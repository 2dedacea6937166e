//! Runs the shared scenarios of the client packages, as `sierradb/docs/internals/packages.md` describes.
//!
//! Each setup, such as three nodes with one key rule, has its own servers and thread. There, all drivers run the same
//! scenario at the same time, each through its own proxy. So a fault of a server costs its time only once.

mod bugs;
mod combinations;
mod database;
mod driver;
mod packages;
mod pattern;
mod projection;
mod proxy;
mod random;
mod run;
mod scenario;
mod session;
mod table;
mod transfers;

pub(super) use run::run;
