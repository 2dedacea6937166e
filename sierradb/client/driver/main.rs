//! Runs the calls of the shared scenarios. `sierradb/docs/internals/packages.md` describes the protocol.
//!
//! `calls.rs` is compiled once for each form of the API. With the blocking form, its futures never suspend.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::duplicate_mod,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test program, which panics if the runner breaks the protocol"
)]

mod arguments;
mod asynchronous;
mod blocking;
mod codec;
mod models;
mod read_model;
mod replies;
mod script;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("async") => asynchronous::serve(),
        Some("blocking") => blocking::serve(),
        _ => panic!("usage: driver async|blocking"),
    }
}
