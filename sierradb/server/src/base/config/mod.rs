//! Declares, loads and validates the settings.
//!
//! [`keys`] declares every key with its type, default, range and description. [`load`](mod@load) merges five sources, from the
//! highest precedence to the lowest: command line, environment, `[[nodes]]` entry, file and defaults. It records the origin of
//! each value for error messages. [`check`](mod@check) computes the remaining defaults, validates the settings against each
//! other, and builds the [`Config`] that the rest of the server uses.
//!
//! Invariants:
//! - Loading and checking are pure. Only the functions in `ambient`, such as [`gather`] and [`machine`], look at the process.
//! - An unknown key in a file and an empty string are errors, so that a typo cannot silently drop a password.
//! - Secrets never appear in [`Config::shown`], which is the source of `CONFIG GET`.

pub(crate) mod ambient;
pub mod check;
pub(crate) mod hints;
pub mod keys;
pub mod load;
mod memory;
mod tls;
mod value;

pub(crate) use ambient::{below_home, path};
pub use ambient::{gather, log_times, machine};
pub use check::{ClusterConfig, Config, LooksAround, Machine, Transport, check};
pub(crate) use check::{DEFAULT_USER, split_address};
pub(crate) use keys::Kind;
pub use load::{ConfigError, ConfigFile, FileFormat, Loaded, Sources, load};
pub use tls::{AllowPlain, TlsConfig};
pub use value::{Origin, Setting, Value};
