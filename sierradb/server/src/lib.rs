//! The SierraDB server: Redis protocol on a durable event log.

mod bridge;
mod budget;
pub mod bundle;
mod client_port;
mod clients;
mod compute;
pub mod config;
mod conn;
mod debug;
mod errors;
pub mod flags;
mod handler;
pub mod hints;
mod host;
pub mod http;
mod ids;
pub mod limits;
pub mod logging;
mod member;
mod metrics;
mod node_key;
pub mod offline;
mod ops;
pub mod process;
mod prose;
pub mod recover;
pub mod repair;
mod run;
mod session;
mod shared;
pub mod stop;
mod store;
mod subscription;
mod times;
pub mod tool;
mod uploads;
mod users;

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
