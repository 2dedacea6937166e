//! `sierradb group`: shows consumer groups and retries their parked streams, through `EGROUP`.
//!
//! Applications choose stream ids, consumer names and reasons, so all output passes through `print::printable`.

mod args;
mod print;
mod run;

pub use args::{GroupAction, GroupArgs};
pub use run::run_group;
