//! `cargo ci bench`: compares SierraDB with Redis Streams on the same disk, in one run, with medians of several rounds.
//!
//! One load generator drives both servers: one thread, non-blocking sockets, prebuilt requests, replies
//! counted but not decoded, since it shares the machine's cores with what it measures. Rounds alternate
//! between the servers, so that a machine that gets slower half-way slows both. Beside the ratios stand the
//! disk's own fdatasync rate, memory per event and the time to start.

mod cluster;
mod disk;
mod grown;
mod histogram;
mod load;
mod plot;
mod replies;
mod report;
pub(crate) mod request;
mod rows;
mod run;
pub(crate) mod server;

pub(crate) use run::{Options, run};
