//! Tests the server binary with real clients (redis-cli, redis-py, redis-benchmark and the Rust client), and runs the
//! examples of the documentation.

mod cli;
mod contract;
mod contract_programs;
mod examples;
mod follow;
mod foreign;
mod gaps;
mod guide;
mod identity;
pub(crate) mod programs;
mod readme;
mod removal;
mod resume;
mod server;
