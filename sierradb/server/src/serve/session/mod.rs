//! The protocol state of one connection, independent of its socket.
//!
//! A [`Session`] ([`pipeline`]) parses each request, checks the login and permissions, and passes it to a handler. The handler
//! returns a [`Work`], which takes a slot in the reply queue ([`reply_queue`]). The connection task polls the session, which encodes
//! finished replies into the output buffer. [`state`] holds the protocol version and the user, and [`multi`] the commands
//! queued between `MULTI` and `EXEC`. [`repeats`] recognises the appends that a client library sends again.
//!
//! Invariants:
//! - Replies are written in request order, whatever the order in which the work finishes.
//! - Pipelined requests run concurrently only if the replies are the same as if they had run one after another.

mod fingerprint;
pub(crate) mod multi;
pub(crate) mod pipeline;
#[cfg(feature = "recompute")]
mod recompute;
pub(crate) mod repeats;
mod reply;
pub(crate) mod reply_queue;
mod request_log;
pub(crate) mod state;
mod stream_use;

pub(crate) use pipeline::Session;
pub(crate) use reply::{ExecEntry, PendingSubscription, Reply, ReplyFormat};
pub(crate) use reply_queue::{Work, reply_to_append};
