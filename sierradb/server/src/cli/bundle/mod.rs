//! `sierradb debug-bundle`: collects the data needed to investigate a problem into one archive (tar, compressed with zstd).
//!
//! | Member | Content |
//! |---|---|
//! | `config.toml` | the settings without secrets: those of the running server, or else from the configuration |
//! | `info.txt` | all sections of `INFO`, if the server is running |
//! | `verify.json` | the output of `sierradb verify --json`, if the server is stopped |
//! | `events.jsonl`, `ops.jsonl` | the debug rings |
//! | `log.txt` | the end of the file given with `--log-file` |
//! | `data/…` | parts of the data directory, see [`sierradb::internal::export`] |
//! | `bundle.json` | always last: the other members with their hashes, and a list of what could not be read |
//!
//! Invariants:
//!
//! - The command does not change the database, so the server can keep running. Only the final `verify` step takes the
//!   directory lock, and it is left out if a server holds the lock.
//! - Passwords, their hashes and the node's key are never included. Payloads and metadata are replaced with filler unless
//!   `--redact none` is given. The notes of shared users are always replaced.
//! - An unreadable source is reported and left out. If the archive itself cannot be written, the partial file is removed.

mod archive;
mod args;
mod contents;
mod machine;
mod run;
mod server_state;

pub use args::{BundleArgs, BundleData, ByteSize, Redaction};
pub use run::run_debug_bundle;
