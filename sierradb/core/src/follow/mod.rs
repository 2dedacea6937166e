//! Subscriptions: reading streams or partitions from a given position, and then waiting for new events.
//!
//! # How it works
//! - `sources` tracks the position in each [`Source`], which is a stream or a whole partition. [`Sources`] picks the next
//!   source that may have unread events, in round-robin order. The caller reads a batch and reports the result through the
//!   [`Turn`]. If no source has unread events, the caller waits for a watermark to rise.
//! - `follower` wraps that loop as [`Follower`], which returns events one at a time to an embedding application. The server
//!   runs its own loops over the same [`Sources`].
//!
//! # Invariants
//! - Historical and live events are both read from the log, so there is no handover that could lose or duplicate one.
//! - Each source delivers its events in order, and only those below the watermark. There is no order between sources.
//! - A source that fails does not block the others. Its error is reported once they have nothing left to deliver.
//!
//! Positions are not stored on disk. Acknowledgement windows, backpressure and the wire format belong to the server.

mod follower;
mod sources;

pub use follower::Follower;
pub use sources::{Source, Sources, Subject, Turn};
