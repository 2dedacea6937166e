//! The limits on memory that all connections share.

pub(crate) mod budget;
pub(crate) mod slow_clients;
pub(crate) mod uploads;
