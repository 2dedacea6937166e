//! Runs programs and servers, for the stages of `cargo ci` and for the benchmark in `ci/bench`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a tool for developers: it starts processes, reads files, measures time and prints"
)]
#![expect(missing_docs, reason = "only `ci/bench` uses this library")]

pub mod conda;
pub mod error;
pub mod postgres;
pub mod process;
pub mod random;
pub mod server;
pub mod shell;
