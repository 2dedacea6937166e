//! `cargo ci release`: writes the files of a release for this machine's architecture into one folder.
//! `ci/release/check.sh` installs and tries them.
//!
//! The Rust crates are not among them. `cargo package` turns the client's dependency on `sierradb-protocol` into one on
//! crates.io, where that name belongs to another project.

mod chart;
mod clients;
mod context;
mod run;
mod server;

pub(crate) use run::{Options, run};
