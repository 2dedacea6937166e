//! The connections to the nodes of one database. Every request of this crate passes through [`send::Connections`].
//!
//! A *node* is one of the configured addresses. A request makes *attempts*, each on one connection, until it gets a
//! final reply or its [`send::RetryPolicy`] gives up. This layer knows nothing about events.
//!
//! | Module | Job |
//! |---|---|
//! | `transport`, `tls` | open byte streams, and measure their silence |
//! | `identity` | check the release and the database behind a new connection |
//! | `pool` | keep the shared and the idle connections |
//! | `probe` | wait for a reply, and tell a frozen node from a slow one |
//! | `router` | choose the leader for a first attempt |
//! | `failover` | classify a failed attempt, and choose the next node |
//! | `send` | run the attempts of a request |
//!
//! Invariants:
//!
//! - A connection carries no request before it has passed the check of its database id.
//! - Every attempt of a request sends the same bytes, so an append that has its ids is stored at most once.
//! - A request that fails reports whether one of its attempts may have been executed.

pub(crate) mod convert;
pub(crate) mod failover;
mod identity;
mod limits;
pub(crate) mod pool;
mod probe;
pub(crate) mod router;
pub(crate) mod send;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod transport;
