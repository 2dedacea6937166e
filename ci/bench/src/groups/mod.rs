//! Benchmarks of consumer groups: their throughput, their latency, and their cost while they are idle.

pub(crate) mod backlog;
pub(crate) mod idle;
pub(crate) mod latency;
mod worker;
