//! `sierradb group`: shows and changes consumer groups, and retries their parked streams, through `EGROUP`.
//!
//! Stream ids, consumer names and parking reasons come from applications and are untrusted, so `print::escape_controls`
//! escapes control characters in all output.

mod args;
mod print;
mod run;

pub use args::{GroupAction, GroupArgs};
pub use run::run_group;
