//! Drives the replica of each bucket: its disk, its clock, and the way to the others.

pub(crate) mod driver;
pub(crate) mod fetches;
pub(crate) mod handle;
pub(crate) mod leader_check;
pub(crate) mod log_storage;
pub(crate) mod pace;
pub(crate) mod replicas;
