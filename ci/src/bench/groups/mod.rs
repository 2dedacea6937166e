//! Benchmarks of consumer groups: their throughput, their latency, and their cost while they are idle.

mod backlog;
mod idle;
mod latency;
mod run;
mod worker;

pub(super) use run::{measure, rows};
