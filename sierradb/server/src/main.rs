//! The `sierradb` binary. The code is in the library, because code here could only compile after it, not in parallel.

use std::process::ExitCode;

/// mimalloc suits the server, which allocates events on some threads and frees them on others thousands of times a
/// second.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    sierradb_server::process::main()
}
