//! The protocol state of one connection, independent of its socket.
//!
//! A [`Session`] ([`step`]) parses each request, checks the login and permissions, and passes it to a handler. The handler
//! returns a [`Work`], which takes a slot in the reply queue ([`order`]). The connection task polls the session, which encodes
//! finished replies into the output buffer. [`state`] holds the protocol version and the user, and [`multi`] the commands
//! queued between `MULTI` and `EXEC`.
//!
//! Invariants:
//! - Replies are written in request order, whatever the order in which the work finishes.
//! - Pipelined requests run concurrently only if the replies are the same as if they had run one after another.

mod journal;
pub(crate) mod multi;
pub(crate) mod order;
#[cfg(feature = "recompute")]
mod recompute;
mod reply;
pub(crate) mod state;
pub(crate) mod step;

pub(crate) use order::{Work, reply_to_append};
pub(crate) use reply::{Answer, Part, Prepared, Reply};
pub(crate) use step::Session;
