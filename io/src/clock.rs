//! Monotonic time for timeouts, and wall-clock time for timestamps.

use std::ops::Add;
use std::time::Duration;

use crate::Fut;

/// A monotonic instant, in nanoseconds since an arbitrary point in this boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// Returns the time since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Milliseconds since 1970 on this host's wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallMs(pub u64);

/// The monotonic clock and the wall clock of one host.
///
/// # Contract
/// `now` never decreases within a boot. `wall` can jump, so it is meant for timestamps, and timeouts must not depend on
/// it. Neither kind of time converts to the other.
pub trait Clock: Send + Sync {
    /// Returns the monotonic time.
    fn now(&self) -> Mono;

    /// Returns the wall-clock time in milliseconds.
    fn wall(&self) -> WallMs;

    /// Returns the wall-clock time in nanoseconds since 1970, at the host's resolution.
    fn wall_ns(&self) -> u64 {
        self.wall().0.saturating_mul(1_000_000)
    }

    /// Waits until `now() >= deadline`.
    fn sleep_until(&self, deadline: Mono) -> Fut<'_, ()>;
}
