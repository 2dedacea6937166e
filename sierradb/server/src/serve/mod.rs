//! Serves clients.
//!
//! 1. [`conn`] accepts connections and moves bytes between each socket and its session.
//! 2. [`session`] parses requests, checks permissions and keeps the replies in request order.
//! 3. [`handler`] executes each command. [`subscription`] and [`pubsub`] push events.
//!
//! [`memory`] bounds what all connections buffer, and [`shared`] holds the state that they share.

pub(crate) mod conn;
pub(crate) mod handler;
pub(crate) mod memory;
mod peer_requests;
pub(crate) mod pubsub;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod subscription;
