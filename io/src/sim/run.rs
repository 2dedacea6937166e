//! Runs one future on a single-threaded runtime with paused time.

use std::future::Future;

use tokio::runtime::Builder;

use super::clock::sim_sleep;
use super::config::SimConfig;
use super::host::SimHost;
use crate::limits::SIM_RUN_LIMIT;

/// Runs `body` on a fault-free machine with the given seed.
///
/// # Panics
/// Panics in the same cases as [`run_with`].
pub fn run<T, F>(seed: u64, body: impl FnOnce(SimHost) -> F) -> T
where
    F: Future<Output = T>,
{
    run_with(seed, SimConfig::default(), body)
}

/// Runs `body` on a machine with the given seed and configuration. The runtime is single-threaded, and its clock jumps
/// to the next timer whenever all tasks are idle.
///
/// # Panics
/// Panics if `body` or one of the machine's tasks panics, or if `body` does not finish within [`SIM_RUN_LIMIT`] of
/// simulated time.
pub fn run_with<T, F>(seed: u64, config: SimConfig, body: impl FnOnce(SimHost) -> F) -> T
where
    F: Future<Output = T>,
{
    let host = SimHost::new(seed, config);
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.build().expect("a runtime without I/O needs no OS resources");
    let outcome = runtime.block_on(async {
        tokio::select! {
            biased; // report a panic first, because it may be why the body is stuck
            () = host.wait_for_panic() => Err(host.panics().join("; ")),
            done = body(host.clone()) => Ok(done),
            () = sim_sleep(SIM_RUN_LIMIT) => Err("the test body is blocked forever".to_owned()),
        }
    });
    drop(runtime);
    match outcome {
        Ok(done) => {
            let panics = host.panics();
            assert!(panics.is_empty(), "seed {seed:#x}: {}", panics.join("; "));
            done
        }
        Err(text) => panic_with_seed(seed, &text),
    }
}

#[expect(clippy::panic, reason = "a harness for tests fails by panicking")]
fn panic_with_seed(seed: u64, text: &str) -> ! {
    panic!("seed {seed:#x}: {text}")
}
