//! Throttles failed logins with a growing delay, and rate-limits their log lines.
//!
//! Failures are counted across all connections, so reconnecting does not reset the delay. A correct password is never
//! delayed. The count resets after a minute without a failure.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sierradb_io::Mono;

use crate::base::limits::{
    LOGIN_DELAY_FIRST, LOGIN_DELAY_MAX, LOGIN_DELAY_RESET, LOGIN_LOG_INTERVAL,
};
use crate::base::metrics::Counter;

#[derive(Debug, Default)]
pub(crate) struct LoginThrottle {
    /// Failed logins since startup.
    pub(crate) refused: Counter,
    recent: Mutex<RecentFailures>,
}

#[derive(Debug, Default)]
struct RecentFailures {
    /// Failures since the delay was last reset.
    count: u32,
    last: Option<Mono>,
    /// Failures that have not been logged yet.
    unlogged: u64,
    logged_at: Option<Mono>,
}

impl LoginThrottle {
    /// Records a wrong password from `addr`, and returns how long to delay the reply.
    pub(crate) fn on_wrong_password(&self, addr: SocketAddr, now: Mono) -> Duration {
        self.refused.add(1);
        let (delay, untold) = self.record_failure(now);
        match untold {
            0 => {}
            1 => tracing::warn!(target: "sierradb", "wrong password from {addr}"),
            count => {
                tracing::warn!(target: "sierradb", "{count} wrong passwords, the last from {addr}");
            }
        }
        delay
    }

    /// Records a failure. Returns the delay, and the number of failures to log now (0 if no message is due).
    fn record_failure(&self, now: Mono) -> (Duration, u64) {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.last.is_none_or(|last| now.since(last) >= LOGIN_DELAY_RESET) {
            recent.count = 0;
        }
        let delay = LOGIN_DELAY_FIRST.saturating_mul(1 << recent.count.min(16));
        recent.count = recent.count.saturating_add(1);
        recent.last = Some(now);
        recent.unlogged += 1;
        let is_due = recent.logged_at.is_none_or(|told| now.since(told) >= LOGIN_LOG_INTERVAL);
        let untold = if is_due {
            recent.logged_at = Some(now);
            std::mem::take(&mut recent.unlogged)
        } else {
            0
        };
        (delay.min(LOGIN_DELAY_MAX), untold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(millis * 1_000_000)
    }

    #[test]
    fn failed_login_delay_doubles_and_resets_after_a_quiet_minute() {
        let logins = LoginThrottle::default();
        let delays: Vec<u128> =
            (0..7).map(|nth| logins.record_failure(at(100_000 + nth)).0.as_millis()).collect();
        assert_eq!(delays, [50, 100, 200, 400, 800, 1_600, 2_000]);
        let calm = at(100_006) + LOGIN_DELAY_RESET;
        assert_eq!(logins.record_failure(calm).0, LOGIN_DELAY_FIRST);
    }

    #[test]
    fn failed_login_log_messages_are_rate_limited() {
        let logins = LoginThrottle::default();
        let told: Vec<u64> = (0..=60_000).map(|nth| logins.record_failure(at(nth)).1).collect();
        assert_eq!(told.first(), Some(&1));
        assert_eq!(told.last(), Some(&60_000));
        assert_eq!(told.iter().filter(|count| **count > 0).count(), 2);
    }
}
