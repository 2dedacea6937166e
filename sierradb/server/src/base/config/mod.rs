//! Declares, loads and validates the settings.
//!
//! [`keys`] declares every key with its type, default, range and description. [`load`](mod@load) merges five sources, from the
//! highest precedence to the lowest: command line, environment, `[[nodes]]` entry, file and defaults. It records the origin of
//! each value for error messages. [`check`](mod@check) computes the remaining defaults, validates the settings against each
//! other, and builds the [`Config`] that the rest of the server uses.
//!
//! Invariants:
//! - Loading and checking are pure. Only [`read_secret_files`] and the functions in `environment`, such as [`collect_sources`] and [`detect_machine`], look at the process.
//! - An unknown key in a file and an empty string are errors, so that a typo cannot silently drop a password.
//! - Secrets never appear in [`Config::shown`], which is the source of `CONFIG GET`.

pub mod check;
pub(crate) mod environment;
mod guards;
pub(crate) mod hints;
pub mod keys;
pub mod load;
mod memory;
mod secret_files;
pub(crate) mod spelling;
mod tls;
mod value;

pub use check::{ClusterConfig, Config, MachineInfo, MdnsScope, Transport, check};

pub use environment::{collect_sources, detect_machine, timestamp_mode};
pub(crate) use environment::{expand_tilde, parse_path};
pub(crate) use keys::{DEFAULT_CLUSTER_NAME, ValueKind};
pub use load::{ConfigError, ConfigFile, FileFormat, LoadedSettings, Sources, load};
pub use secret_files::read_secret_files;
pub(crate) use secret_files::{read_secret, reread_secret};
pub use tls::{PlaintextPolicy, TlsConfig};
pub use value::{Origin, Setting, Value};
