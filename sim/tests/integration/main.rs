//! Integration tests of the simulator, and scenarios that run in it.
//!
//! They are modules of one binary, because each further binary must be compiled and linked.

mod balance;
mod bundle;
mod cancelled;
mod conformance;
mod diverged;
mod everything;
mod fixtures;
mod full;
mod mutants;
mod recover;
mod replica;
mod reports;
mod reproduce;
mod scale;
mod seeds;
mod settings;
mod small_disks;
mod stalled;
mod start;

/// The allocator of the real binary, which is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
