//! Integration tests of the server: over sockets, as real processes, and with real clients.
//!
//! They are modules of one binary, because each further binary must be compiled and linked.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "these tests use real sockets, files, processes and time, and fail by panicking"
)]

mod clients;
mod fair;
mod full;
mod kill;
mod machines;
mod ports;
mod process;
mod references;
mod resp;
mod simulated;
mod small_disk;
mod store;
mod wire;

/// The allocator of the real binary, which is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
