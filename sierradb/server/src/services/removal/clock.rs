//! The time against which retention measures the age of events. A single wrong clock must not make events expire early.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use sierradb::internal::Arrival;
use sierradb_io::Mono;

use super::RemovalService;
use super::leader::Leader;
use super::message::{Outcome, Request, StepError};
use super::route::run_on_node;
use crate::base::limits::{CLOCK_JUMP_MIN, RETENTION_LOOKUP_TIMEOUT};

/// A wall clock that ignores each forward jump for one grace period. It is used when a bucket has no other voter to
/// compare clocks with.
pub(super) struct SteadyClock(Mutex<JumpFilter>);

struct JumpFilter {
    last: Arrival,
    /// The total of the forward jumps that are ignored until the time `until`.
    jumped_ns: u64,
    until: Mono,
}

impl SteadyClock {
    pub(super) fn new(now: Arrival) -> Self {
        Self(Mutex::new(JumpFilter { last: now, jumped_ns: 0, until: now.now }))
    }

    /// Detects jumps by comparing the wall clock with the monotonic clock. Returns the wall time without recent jumps,
    /// in nanoseconds, and the size of a newly detected jump.
    pub(super) fn read(&self, service: &RemovalService) -> (u64, Option<Duration>) {
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        readings.observe(Arrival::now(&service.io), service.tuning.trim_grace())
    }
}

impl JumpFilter {
    fn observe(&mut self, now: Arrival, grace: Duration) -> (u64, Option<Duration>) {
        let expected_ns =
            self.last.wall_ns.saturating_add(now.now.0.saturating_sub(self.last.now.0));
        self.last = now;
        if now.now >= self.until {
            self.jumped_ns = 0;
        }
        let jump_ns = now.wall_ns.saturating_sub(expected_ns);
        let jump = Some(Duration::from_nanos(jump_ns)).filter(|it| *it > CLOCK_JUMP_MIN);
        if jump.is_some() {
            (self.jumped_ns, self.until) =
                (self.jumped_ns.saturating_add(jump_ns), now.now + grace);
        }
        (now.wall_ns.saturating_sub(self.jumped_ns), jump)
    }
}

/// Returns the `SteadyClock` time in nanoseconds, and logs a warning if the wall clock has just jumped forward.
pub(super) fn steady_ns(service: &RemovalService) -> u64 {
    let (now_ns, jump) = service.clock.read(service);
    if let Some(jump) = jump {
        tracing::warn!(
            target: "sierradb_server::removal::clock",
            seconds = jump.as_secs(),
            "the clock has jumped forward; if it is wrong, correct it within trim.grace_ms, or retention rules may trim events too early"
        );
    }
    now_ns
}

/// Returns the latest wall-clock time, in nanoseconds, that a majority of the bucket's voters have reached.
pub(super) async fn quorum_time_ns(leader: Leader<'_>) -> Result<u64, StepError> {
    let service = leader.service;
    let voters = service.database.node().map(|it| it.voters(leader.bucket_id)).unwrap_or_default();
    let minority = voters.len() / 2;
    if minority == 0 {
        return Ok(steady_ns(service));
    }
    let ask = |it| {
        service.io.timeout(RETENTION_LOOKUP_TIMEOUT, run_on_node(service, it, &Request::Clock))
    };
    let replies = join_all(voters.into_iter().map(ask)).await.into_iter();
    let time = |reply| if let Some(Ok(Outcome::Number(ns))) = reply { Some(ns) } else { None };
    let mut times: Vec<u64> = replies.filter_map(time).collect();
    times.sort_unstable();
    times.into_iter().nth_back(minority).ok_or(StepError::Retry)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn steady_clock_ignores_a_forward_jump_for_one_grace_period() {
        let at =
            |mono: u64, wall: u64| Arrival { now: Mono(mono * SECOND), wall_ns: wall * SECOND };
        let mut readings = SteadyClock::new(at(0, 100)).0.into_inner().unwrap();
        let steady = [(1, 101), (2, 902), (11, 911), (12, 912), (13, 50)].map(|(mono, wall)| {
            readings.observe(at(mono, wall), Duration::from_secs(10)).0 / SECOND
        });
        assert_eq!(steady, [101, 102, 111, 912, 50]);
    }
}
