//! The `sierradb` binary. The code is in the library, because code here could only compile after it, not in parallel.

use std::process::ExitCode;

/// Requests come and go on some threads and their events are freed on others, thousands of times a second.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    sierradb_server::process::main()
}
