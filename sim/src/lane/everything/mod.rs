//! The whole-system simulation (`--lane everything`): real servers on simulated machines, with clients and operators
//! (see [`roles`](crate::roles)) over simulated TCP.
//!
//! A simulation has four phases: faults are injected, all faults heal and the clients finish, an audit reads all data
//! back, and the servers shut down. [`fleet`] lets clients and operators inspect the machines, and stop and start
//! servers.

mod audit;
mod corruption;
mod fault_injector;
pub mod fleet;
mod identity;
mod leaks;
mod message_tracer;
mod node;
mod replicas;
mod run;
mod stream_cache;
mod wake;

pub use run::{Options, Outcome, Report, run};
