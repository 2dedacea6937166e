//! The `sierradb` binary. All logic is in the library, because code in the binary crate cannot be compiled in parallel
//! with the library.

use std::process::ExitCode;

/// mimalloc suits the server, which allocates events on some threads and frees them on others thousands of times a
/// second.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    sierradb_server::process::main()
}
