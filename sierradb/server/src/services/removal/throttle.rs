//! Throttles retention with pauses, so that clients get most of the server's time, unless the disk would fill up as a
//! result.
//!
//! The pauses are up to 30 times as long as the work. A rule halves them after each time slice in which it has not
//! passed three times as many events as were appended.

use std::time::Duration;

use super::RemovalService;
use crate::base::limits::{
    REMOVAL_INTERVAL_MIN, REMOVAL_TICK, RETENTION_HEADROOM, RETENTION_INTERVAL,
    RETENTION_PAUSE_FACTOR,
};

/// The ratio of pause time to work time for one rule in one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Throttle(u32);

impl Default for Throttle {
    fn default() -> Self {
        Self(RETENTION_PAUSE_FACTOR)
    }
}

impl Throttle {
    pub(super) const FULL_SPEED: Self = Self(0);

    pub(super) fn pause_duration(self, work: Duration) -> Duration {
        work * self.0
    }

    /// Returns the next throttle, given that retention advanced by `passed` sequences while clients added `appended`
    /// events. Pauses shrink if retention is not catching up fast enough.
    pub(super) fn adjust(self, passed: u64, appended: u64) -> Self {
        if passed < appended.saturating_mul(RETENTION_HEADROOM) {
            Self(self.0 / 2)
        } else {
            self.slow_down()
        }
    }

    pub(super) fn slow_down(self) -> Self {
        Self((self.0 + 1).min(RETENTION_PAUSE_FACTOR))
    }
}

/// Whether disk space is so low that this node refuses appends, or soon will.
pub(super) fn is_disk_low(service: &RemovalService) -> bool {
    service.database.local().is_near_reserve()
}

/// Returns how often each retention rule is applied. The interval has a lower cap while disk space is low.
pub(super) fn retention_interval(service: &RemovalService) -> Duration {
    let longest = if is_disk_low(service) { REMOVAL_TICK } else { RETENTION_INTERVAL };
    service.tuning.trim_grace().clamp(REMOVAL_INTERVAL_MIN, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one minute of retention at 5 µs per event, and returns the remaining backlog and the final pace.
    fn run(mut backlog: u64, appends_per_second: u64) -> (u64, Throttle) {
        let mut pace = Throttle::default();
        for _ in 0..240 {
            let (passed, appended) = (50_000 / u64::from(pace.0 + 1), appends_per_second / 4);
            backlog = (backlog + appended).saturating_sub(passed);
            pace = pace.adjust(passed, appended);
        }
        (backlog, pace)
    }

    #[test]
    fn retention_clears_a_one_minute_backlog_within_a_minute_under_load() {
        assert_eq!(run(60 * 50_000, 50_000).0, 0);
    }

    #[test]
    fn retention_does_not_speed_up_while_its_backlog_is_shrinking() {
        assert_eq!(run(10_000_000, 1_000).1, Throttle::default());
    }
}
