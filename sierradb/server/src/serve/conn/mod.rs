//! Accepts client connections and moves bytes between each socket and its session.
//!
//! `accept` spawns one task per connection, after the handshake if `tls` is configured. On each wake-up, that `task` collects
//! finished work, starts the requests that it has received, and then writes before it reads. `coalesce` briefly delays small
//! replies so that a pipeline needs fewer writes, and `lazy_signal` avoids polling the kill and shutdown signals on every wake-up.
//!
//! Invariants:
//! - Only the connection's own task touches its socket and its session.
//! - A connection does a bounded amount of work per wake-up and then yields.
//! - No new request is started while the connection's output or the server's append budget is full.

mod accept;
mod coalesce;
mod lazy_signal;
mod task;
mod tls;

pub(crate) use accept::accept_loop;
pub(crate) use tls::Tls;
