//! The simulated clocks of one host, based on tokio's paused time.
//!
//! All hosts share one simulated time `t`, also called world time. On each host,
//! `now = base(boot) + t·(1 + drift)` and `wall = epoch + offset + jumps + t·(1 + drift)`.
//! Timers have the runtime's resolution of one millisecond.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the simulated clock is the only reader of tokio's paused time"
)]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use super::config::ClockConfig;
use super::host::HostState;
use crate::{Clock, Fut, Mono, WallMs};

const MILLION: i128 = 1_000_000;

/// The simulated time, together with this host's drift and wall-clock offset.
#[derive(Debug)]
pub(crate) struct HostClock(Mutex<ClockState>);

#[derive(Debug, Default)]
struct ClockState {
    /// The simulated time at `origin`.
    anchor_ns: u64,
    /// The tokio instant that corresponds to `anchor_ns`, and its runtime. It is set when the clock is first read inside
    /// a runtime.
    origin: Option<(Instant, Id)>,
    /// The most recently read simulated time. Reads outside a runtime return this value, because tokio reports real
    /// time there.
    seen_ns: u64,
    /// Whether each boot has its own tokio runtime. If so, there is no tokio clock between boots, so `is_stopped`
    /// freezes simulated time until the next boot.
    has_runtimes: bool,
    is_stopped: bool,
    drift_ppm: i128,
    /// The host's local time when the drift was last changed. `sim_base_ns` is the simulated time at that moment.
    local_base_ns: i128,
    sim_base_ns: i128,
    wall_base_ns: i128,
    frozen_until_ns: u64,
    frozen_wall_ns: i128,
}

impl HostClock {
    pub(crate) fn new(config: &ClockConfig) -> Self {
        let wall = i128::from(config.epoch_ms) + i128::from(config.offset_ms);
        Self(Mutex::new(ClockState {
            drift_ppm: i128::from(config.drift_ppm),
            wall_base_ns: wall * MILLION,
            ..ClockState::default()
        }))
    }

    pub(crate) fn sim_ns(&self) -> u64 {
        self.lock().sim_ns()
    }

    /// Sets the simulated time, for a boot in a new runtime whose clock has a different origin.
    pub(crate) fn set_sim_time(&self, time: Duration) {
        let mut state = self.lock();
        state.anchor_ns = nanos(time).max(state.seen_ns);
        state.seen_ns = state.anchor_ns;
        state.origin = None;
        (state.has_runtimes, state.is_stopped) = (true, false);
    }

    /// Stops the simulated time until the next boot, if each boot has its own runtime.
    pub(crate) fn end_boot(&self) {
        let mut state = self.lock();
        state.is_stopped = state.has_runtimes;
    }

    /// Returns the time since the start of the simulation, as measured by this host's drifting clock.
    fn local_ns(&self) -> u64 {
        let mut state = self.lock();
        let world = state.sim_ns();
        clamp(state.local_ns(world))
    }

    fn wall_ns(&self) -> u64 {
        let mut state = self.lock();
        let world = state.sim_ns();
        if world < state.frozen_until_ns {
            return clamp(state.frozen_wall_ns);
        }
        clamp(state.wall_base_ns + state.local_ns(world))
    }

    pub(crate) fn jump(&self, by_ms: i64) {
        self.lock().wall_base_ns += i128::from(by_ms) * MILLION;
    }

    pub(crate) fn set_drift(&self, ppm: i32) {
        let mut state = self.lock();
        let world = state.sim_ns();
        state.local_base_ns = state.local_ns(world);
        state.sim_base_ns = i128::from(world);
        state.drift_ppm = i128::from(ppm);
    }

    pub(crate) fn freeze_wall(&self, duration: Duration) {
        let mut state = self.lock();
        let world = state.sim_ns();
        state.frozen_wall_ns = state.wall_base_ns + state.local_ns(world);
        state.frozen_until_ns = world.saturating_add(nanos(duration));
    }

    fn local_to_sim(&self, local_ns: u64) -> Duration {
        let rate = MILLION + self.lock().drift_ppm;
        Duration::from_nanos(clamp((i128::from(local_ns) * MILLION).div_ceil_positive(rate)))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, ClockState> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl ClockState {
    fn sim_ns(&mut self) -> u64 {
        let Some(current) = Handle::try_current().ok().filter(|_| !self.is_stopped) else {
            return self.seen_ns;
        };
        let now = Instant::now();
        let (origin, own) = *self.origin.get_or_insert((now, current.id()));
        // Each runtime's clock starts at the real time of its creation, so instants of two runtimes are not comparable.
        if own != current.id() {
            return self.seen_ns;
        }
        let passed = nanos(now.saturating_duration_since(origin));
        self.seen_ns = self.seen_ns.max(self.anchor_ns.saturating_add(passed));
        self.seen_ns
    }

    fn local_ns(&self, world_ns: u64) -> i128 {
        let passed = i128::from(world_ns) - self.sim_base_ns;
        self.local_base_ns + passed + passed * self.drift_ppm / MILLION
    }
}

trait DivCeilPositive {
    fn div_ceil_positive(self, by: i128) -> i128;
}

impl DivCeilPositive for i128 {
    fn div_ceil_positive(self, by: i128) -> i128 {
        (self + by - 1) / by.max(1)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn clamp(value: i128) -> u64 {
    u64::try_from(value.max(0)).unwrap_or(u64::MAX)
}

/// Sleeps for `duration` of simulated time, rounded up to a whole millisecond.
pub(crate) async fn sim_sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Clocks of one boot.
pub(crate) struct SimClock {
    host: Arc<HostState>,
    /// The value of `now` at the start of this boot.
    base_ns: u64,
    booted_ns: u64,
}

impl SimClock {
    /// Creates a clock whose monotonic time starts at `base_ns`, an arbitrary value for each boot.
    pub(crate) fn new(host: Arc<HostState>, base_ns: u64) -> Self {
        let booted_ns = host.clock.local_ns();
        Self { host, base_ns, booted_ns }
    }
}

impl Clock for SimClock {
    fn now(&self) -> Mono {
        let since_boot = self.host.clock.local_ns().saturating_sub(self.booted_ns);
        Mono(self.base_ns.saturating_add(since_boot))
    }

    fn wall(&self) -> WallMs {
        WallMs(self.host.clock.wall_ns() / 1_000_000)
    }

    fn wall_ns(&self) -> u64 {
        self.host.clock.wall_ns()
    }

    fn sleep_until(&self, deadline: Mono) -> Fut<'_, ()> {
        Box::pin(async move {
            loop {
                let now = self.now();
                if now >= deadline {
                    return;
                }
                sim_sleep(self.host.clock.local_to_sim(deadline.0 - now.0)).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::run;

    #[test]
    fn a_read_in_another_runtime_does_not_move_the_clock() {
        let clock = HostClock::new(&ClockConfig::default());
        let read_after = |seconds| {
            run(1, async |_| {
                clock.sim_ns();
                sim_sleep(Duration::from_secs(seconds)).await;
                clock.sim_ns()
            })
        };
        assert_eq!([read_after(1), read_after(60)], [1_000_000_000; 2]);
    }
}
