//! Limits on the memory that all connections share, so that clients cannot exhaust the server's memory.
//!
//! - [`budget`] counts the bytes of appends that are in flight or queued for `EXEC`.
//! - `base::filter_budget` counts the bytes of the large filters of subscriptions and reads.
//! - [`requests`] refuses requests that would take too much memory once they are parsed.
//! - [`stream_lists`] counts the streams in the long lists of subscriptions and reads.
//! - [`uploads`] hands out slots for large requests that are being received, or that no other budget counts yet.
//! - [`slow_clients`] disconnects clients that hold an upload slot or output memory without making progress. The output
//!   budget itself is `OutputBudget` in `sierradb_net`.
//!
//! A limit normally causes backpressure: the server stops reading from a socket until memory is free. Commands queued
//! for `EXEC`, long lists and large filters are refused instead, because their clients may never release that memory.
//!
//! Invariant: a stalled client is disconnected only if the server is running out of the resource that the client
//! occupies.

pub(crate) mod budget;
pub(crate) mod requests;
pub(crate) mod slow_clients;
pub(crate) mod stream_lists;
pub(crate) mod uploads;
