//! The command line: flags, the process entry point and all subcommands.

pub mod bundle;
pub mod flags;
pub mod hints;
pub mod offline;
pub mod process;
pub mod recover;
pub mod repair;
pub mod tool;
