//! Tests the server binary with real clients (redis-cli, redis-py, redis-benchmark and the Rust client), and runs the
//! examples of the documentation.
#![expect(clippy::disallowed_methods, reason = "real processes, sockets and files")]

#[cfg(test)]
mod cli;
mod contract;
#[cfg(test)]
mod examples;
#[cfg(test)]
mod follow;
mod foreign;
#[cfg(test)]
mod gaps;
#[cfg(test)]
mod groups;
#[cfg(test)]
mod guide;
#[cfg(test)]
mod identity;
#[cfg(test)]
mod programs;
mod readme;
#[cfg(test)]
mod removal;
#[cfg(test)]
mod resume;
#[cfg(test)]
mod server;
