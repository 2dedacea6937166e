//! The SierraDB server: serves a durable event log over the Redis protocol.
//!
//! [`run()`] starts a [`Server`] from a [`config::Config`] and an `Io`, and serves until it is stopped. The modules are
//! layers, and each uses only those before it: `base`, `data`, `services`, `read`, `serve`, `observe`, `run` and `cli`.
//!
//! The library exists for the binary, the simulator and the tests, and can change in any release.
//!
//! Invariant: the serving path reaches the disk, the network, clocks and randomness only through `Io`, so the simulator runs
//! this same code deterministically.

mod base;
mod cli;
mod data;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod observe;
mod read;
mod run;
mod serve;
mod services;

pub use base::start_error::StartError;
pub use base::users_error::UsersError;
pub use base::{config, limits, logging, signals};
pub use cli::{bundle, flags, hints, offline, process, recover, repair, tool};
pub use observe::http;
pub use run::{Server, run};

/// Compiles the README's Rust examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct ReadmeDoctests;

/// Compiles the Rust examples of the user guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/index.md")]
#[doc = include_str!("../../docs/guide/embedded.md")]
struct GuideDoctests;
