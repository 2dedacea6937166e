//! The connections to the nodes of a database.

pub(crate) mod convert;
pub(crate) mod dial;
pub(crate) mod failover;
pub(crate) mod identity;
pub(crate) mod pool;
pub(crate) mod probe;
pub(crate) mod router;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod transport;
