//! Connects each local [replica](crate::replica) to its disk, its timers and the network.
//!
//! One [`driver`] task runs each replica, and the rest of the node reaches it through a [`handle`]; [`replicas`] holds
//! the handles of all buckets. [`read_index`] queues its readers, [`outbox`] packs its messages, and [`fetches`] reads
//! older entries from disk. [`pacing`] decides when a leader sends the next round, and [`write_permit`] limits how many
//! leaders do so at once. [`leader_check`] holds back a new leader's entries until the two logs have been compared.
//!
//! # Invariant
//!
//! Only the driver touches the state of a replica. Other tasks write to its inbox and read its published status.

pub(crate) mod driver;
mod fetches;
mod freshness;
mod handle;
mod leader_check;
mod outbox;
mod pacing;
mod read_index;
mod replicas;
mod write_permit;

pub(crate) use driver::Driver;
pub(crate) use handle::{ReplicaHandle, Status};
pub(crate) use leader_check::{CheckResult, Verification};
pub(crate) use replicas::Replicas;
pub(crate) use write_permit::{NodeLoad, WritePermit};
