//! Measures how the cost of requests grows with the number of nodes (`sim scale`).
//!
//! Real servers run on simulated machines whose disks and CPUs take no time. Only the network between the nodes has a
//! delay, so the duration of a request is a count of round trips. All machines share one runtime, whose clock jumps to
//! the next timer. turmoil would step every host and every link in each tick, which is too slow for 99 nodes.
//!
//! `sim/tests/integration/scale.rs` checks on nine nodes that each command keeps its limit of round trips, and that
//! appends to every bucket through every other node resume within 2 seconds after a leader is paused or loses power.

mod appends;
mod cluster;
mod commands;
mod net;
mod report;

pub use appends::{FAILOVER_MAX, measure_failover};
pub use commands::round_trips;
pub use report::{Measurement, Report};
