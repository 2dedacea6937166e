//! The `sierradb` command line: flags, the process entry point and all subcommands.
//!
//! [`process::main`] parses the [`flags`], with [`hints`] for common mistakes, and runs the server or one subcommand.
//! [`offline`] (`verify`, and `dump` of a segment file), [`repair`] and [`recover`] work on the files of a stopped server.
//! The subcommands in [`tool`] are clients of a running server, and [`bundle`] uses both. `output` has the exit codes and the
//! progress bars that they share, and `known_paths` keeps them from taking a missing disk for a new directory.
//!
//! Results go to stdout; errors, warnings and progress go to stderr. Scripts depend on exit codes, JSON output, table columns
//! and the last line of `verify`, so these must not change.
//!
//! # Adding a subcommand
//!
//! 1. Write a module with a `clap::Args` struct and `async fn run_NAME(&Io, &NameArgs) -> std::io::Result<u8>`, which returns
//!    the exit code. A client of a running server belongs in `tool/`: flatten [`tool::ServerArgs`] into its arguments, connect
//!    with `Peer`, and export it from `tool/mod.rs`.
//! 2. In `flags.rs`, add a variant to [`flags::Command`]. Its doc comment is the `--help` text and should list the exit codes.
//!    Add it to [`flags::Command::server_args`] too.
//! 3. In `process.rs`, call the function from `run_subcommand`.
//! 4. Test it with the real binary in `tests/integration/wire/`.
//! 5. Regenerate `docs/reference/command-line.md`; `tests/integration/references.rs` gives the command.

pub mod bundle;
#[cfg(feature = "console")]
mod console;
mod create;
pub mod flags;
pub mod hints;
mod known_paths;
pub mod offline;
mod output;
pub mod process;
pub mod recover;
pub mod repair;
mod sd_notify;
pub mod tool;
