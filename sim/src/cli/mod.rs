//! Command line of the simulator.

mod args;
mod bisect;
mod log;
mod mutants;
mod replay;
mod reproduce;
mod run;
mod save_failure;
mod scale;
mod view;

pub use args::{Cli, parse_seed};
pub(crate) use replay::seconds;
