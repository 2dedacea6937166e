//! The whole-system simulation (`--lane everything`): real servers on simulated machines, with clients and operators
//! (see [`roles`](crate::roles)) over simulated TCP.
//!
//! A simulation has four phases: faults are injected, all faults heal and the clients finish, an audit reads all data
//! back, and the servers shut down. [`fleet`] lets clients and operators inspect the machines, and stop and start
//! servers.
//!
//! The seed draws the settings, one to five servers, one to five clients, and a subset of the roles and faults. Faults
//! last 12 simulated seconds or longer, and the role `service` may add one long fault. A single server must then be
//! available within 4 seconds, and a cluster within 12. In the audit, every partition key must accept an append, and so
//! must every bucket through every member. The shutdown must leave no tasks and no open files.
//!
//! A run has at most one kind of persistent fault: disk errors, a full disk, bit rot or a lying disk. Disk errors hit
//! only one server, and corruption leaves a good copy, so they excuse no loss of replicated data. Clusters never get
//! lying disks, because replication relies on fsync.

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
