//! The SierraDB server: serves a durable event log over the Redis protocol.
//!
//! [`run()`] starts a [`Server`] from a [`config::Config`] and an `Io`, and serves until it is stopped. A request passes
//! through four layers:
//!
//! 1. `conn` accepts connections and moves bytes between each socket and its session.
//! 2. `session` parses requests, checks permissions (`users`) and keeps the replies in request order.
//! 3. `handler` executes each command; `subscription` and `pubsub` push events.
//! 4. `store` forwards appends and reads to the local database, or to the cluster node that `member` started.
//!
//! `memory` bounds what all connections buffer. `http`, `ops` and `debug` serve operators, and `cli` holds the entry point
//! and the subcommands of the `sierradb` binary.
//!
//! Invariant: the serving path reaches the disk, the network, clocks and randomness only through `Io`, so the simulator runs
//! this same code deterministically.

mod cli;
mod client_port;
mod clients;
#[doc(hidden)]
pub mod codecs;
mod compute;
pub mod config;
mod conn;
mod coordinator;
mod debug;
mod errors;
mod groups;
mod handler;
mod host;
pub mod http;
mod ids;
pub mod limits;
pub mod logging;
mod member;
mod memory;
mod metrics;
mod node_key;
mod ops;
mod prose;
mod pubsub;
mod removal;
mod run;
mod session;
mod shared;
pub mod stop;
mod store;
mod subscription;
mod times;
mod users;

pub use cli::{bundle, flags, hints, offline, process, recover, repair, tool};
pub use run::{Server, StartError, run};
pub use users::UsersError;

/// Compiles the README's Rust examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

/// Compiles the Rust examples of the user guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/index.md")]
#[doc = include_str!("../../docs/guide/clients.md")]
#[doc = include_str!("../../docs/guide/embedded.md")]
struct Pages;
