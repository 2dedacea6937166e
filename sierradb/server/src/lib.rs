//! The SierraDB server: Redis protocol on a durable event log.

mod cli;
mod client_port;
mod clients;
mod compute;
pub mod config;
mod conn;
mod debug;
mod errors;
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

/// The README's Rust examples compile.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

/// So do those of the pages for users.
#[cfg(doctest)]
#[doc = include_str!("../../docs/index.md")]
#[doc = include_str!("../../docs/guide/clients.md")]
#[doc = include_str!("../../docs/guide/embedded.md")]
struct Pages;
