//! Implements `Clock` and `Entropy` with the operating system's clocks and random number generator.

use std::fmt;
use std::future::{Future, poll_fn};
use std::hash::BuildHasher;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use foldhash::quality::FixedState;
use rustix::time::{ClockId, Timespec, clock_gettime};
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, Sleep};

use super::task::{SharedRuntime, is_dedicated};
use crate::{Clock, Entropy, Fut, Mono, Prng, WallMs};

/// The machine's clocks.
#[derive(Debug)]
pub struct OsClock {
    runtime: Arc<SharedRuntime>,
}

impl OsClock {
    pub(super) fn new(runtime: Arc<SharedRuntime>) -> Self {
        Self { runtime }
    }

    /// Creates a timer on this thread's dedicated runtime if it has one, or else on the shared runtime. The caller's
    /// executor therefore needs no timer support.
    fn timer(&self, remaining: Duration) -> Sleep {
        let deadline = Instant::now() + remaining;
        if is_dedicated() {
            return tokio::time::sleep_until(deadline);
        }
        let _inside = self.runtime.handle().enter();
        tokio::time::sleep_until(deadline)
    }
}

impl Clock for OsClock {
    fn now(&self) -> Mono {
        Mono(nanoseconds(clock_gettime(ClockId::Monotonic)))
    }

    fn wall(&self) -> WallMs {
        WallMs(self.wall_ns() / 1_000_000)
    }

    fn wall_ns(&self) -> u64 {
        nanoseconds(clock_gettime(ClockId::Realtime))
    }

    fn sleep_until(&self, deadline: Mono) -> Fut<'_, ()> {
        Box::pin(async move {
            loop {
                let remaining = deadline.since(self.now());
                if remaining.is_zero() {
                    return;
                }
                let mut timer = pin!(self.timer(remaining));
                // If the task has moved to another thread, the timer's runtime may be gone, so loop and create a new
                // timer.
                let made_at = dedicated_runtime_id();
                poll_fn(|context| match dedicated_runtime_id() == made_at {
                    true => timer.as_mut().poll(context),
                    false => Poll::Ready(()),
                })
                .await;
            }
        })
    }
}

/// Returns the id of this thread's own runtime, or `None` if this is not a dedicated thread with its own runtime and
/// timers.
fn dedicated_runtime_id() -> Option<runtime::Id> {
    is_dedicated().then(|| Handle::current().id())
}

/// Converts a time to nanoseconds, clamped to the years 1970 to 2554.
fn nanoseconds(time: Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0))
}

/// Randomness from the operating system. Each process generates a random root seed, from which it derives all its
/// pseudorandom number generators.
pub struct OsEntropy {
    root: u64,
}

impl OsEntropy {
    /// Creates an entropy source with a random root seed.
    ///
    /// # Panics
    /// Panics if the operating system provides no random bytes.
    pub fn new() -> Self {
        let mut root = [0; 8];
        fill_from_system(&mut root);
        Self { root: u64::from_le_bytes(root) }
    }
}

impl Default for OsEntropy {
    fn default() -> Self {
        Self::new()
    }
}

impl Entropy for OsEntropy {
    fn stream(&self, component: &'static str, key: u64) -> Prng {
        Prng::new(FixedState::with_seed(self.root).hash_one((component, key)))
    }

    fn fill_secret(&self, buf: &mut [u8]) {
        fill_from_system(buf);
    }
}

impl fmt::Debug for OsEntropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OsEntropy")
    }
}

#[cfg(target_os = "linux")]
fn fill_from_system(buf: &mut [u8]) {
    use rustix::rand::{GetRandomFlags, getrandom};
    let mut rest = buf;
    while !rest.is_empty() {
        let filled = rustix::io::retry_on_intr(|| getrandom(&mut *rest, GetRandomFlags::empty()))
            .expect("getrandom does not fail after boot");
        rest = rest.get_mut(filled..).expect("the count is within the buffer");
    }
}

#[cfg(not(target_os = "linux"))]
fn fill_from_system(buf: &mut [u8]) {
    use std::io::Read;
    std::fs::File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(buf))
        .expect("every Unix has /dev/urandom");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock() -> OsClock {
        OsClock::new(Arc::default())
    }

    #[test]
    fn random_streams_are_determined_by_root_seed_component_and_key() {
        let draw = |e: &OsEntropy, c, k| e.stream(c, k).next_u64();
        let (one, other) = (OsEntropy { root: 1 }, OsEntropy { root: 2 });
        assert_eq!(draw(&one, "a", 7), draw(&one, "a", 7));
        assert_ne!(draw(&one, "a", 7), draw(&one, "a", 8));
        assert_ne!(draw(&one, "a", 7), draw(&one, "b", 7));
        assert_ne!(draw(&one, "a", 7), draw(&other, "a", 7));
        assert_ne!(OsEntropy::new().root, OsEntropy::new().root, "each process has its own root");
    }

    #[test]
    fn fill_secret_randomizes_buffers_longer_than_256_bytes() {
        let (mut first, mut second) = ([0; 300], [0; 300]); // getrandom may stop after 256 bytes
        OsEntropy::new().fill_secret(&mut first);
        OsEntropy::new().fill_secret(&mut second);
        assert_ne!(first, second);
        assert!(first[256..].iter().any(|byte| *byte != 0));
    }

    #[test]
    fn wall_ms_matches_wall_ns_and_now_is_monotonic() {
        let clock = clock();
        let (ms, ns) = (clock.wall().0, clock.wall_ns());
        assert!(ns / 1_000_000 >= ms && ns / 1_000_000 - ms < 1_000, "{ms} ms against {ns} ns");
        assert!(ms > 1_700_000_000_000, "after 2023");
        let first = clock.now();
        assert!(clock.now() >= first);
    }

    #[test]
    fn sleep_waits_until_the_deadline_on_runtimes_with_and_without_timers() {
        let clock = clock();
        let nap = |clock: &OsClock| clock.now() + Duration::from_millis(3);
        // Sleep on a helper thread whose runtime has its own timer driver.
        let deadline = nap(&clock);
        super::super::wait(clock.sleep_until(deadline));
        assert!(clock.now() >= deadline);
        // Sleep in a caller-provided runtime that has no timer driver.
        let foreign = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let deadline = nap(&clock);
        foreign.block_on(clock.sleep_until(deadline));
        assert!(clock.now() >= deadline);
    }
}
