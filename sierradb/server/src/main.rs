//! The `sierradb` binary. All logic is in the library, because code in the binary crate cannot be compiled in parallel
//! with the library.

use std::process::ExitCode;

/// The global allocator. The server constantly allocates events on one thread and frees them on another, which mimalloc
/// handles well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    sierradb_server::process::main()
}
