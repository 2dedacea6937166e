//! `sierradb debug-bundle`: one file with what is needed to look into a fault, and nothing that is nobody's business.
//!
//! | Member | Content |
//! |---|---|
//! | `config.toml`, `info.txt` | settings without secrets and all sections of INFO, of the server if one runs |
//! | `verify.json` | what `sierradb verify --json` says, if none runs |
//! | `events.jsonl`, `ops.jsonl` | the [rings](crate::debug) |
//! | `log.txt` | the end of a log file, if one was named |
//! | `data/…` | parts of the data directory, see [`sierradb::export`] |
//! | `bundle.json` | last: what the others are, with their hashes, and what could not be read |
//!
//! It takes no lock and changes nothing, so it may run beside a server. Whatever cannot be read is told and left out.

mod archive;
mod args;
mod ask;
mod contents;
mod machine;
mod run;

pub use args::{BundleArgs, BundleData, Redaction, Size};
pub use run::run_debug_bundle;
