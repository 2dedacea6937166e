//! Throttles failed logins with a growing delay, and rate-limits their log lines.
//!
//! They are counted for all connections together, so that a new connection brings no new patience. A right password
//! never waits for that. After a minute without a wrong one the count begins anew.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sierradb_io::Mono;

use crate::limits::{LOGIN_CALM, LOGIN_DELAY_FIRST, LOGIN_DELAY_MAX, LOGIN_LOG_INTERVAL};
use crate::metrics::Counter;

/// What is known of wrong passwords.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// Since the server started.
    pub(crate) refused: Counter,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// Since the last calm minute.
    count: u32,
    last: Option<Mono>,
    /// Not told in the log yet.
    untold: u64,
    /// When it was told last.
    told: Option<Mono>,
}

impl Logins {
    /// Notes a wrong password from `addr`; returns how long its answer waits.
    pub(crate) fn refuse(&self, addr: SocketAddr, now: Mono) -> Duration {
        self.refused.add(1);
        let (delay, untold) = self.note(now);
        match untold {
            0 => {}
            1 => tracing::warn!(target: "sierradb", "wrong password from {addr}"),
            count => {
                tracing::warn!(target: "sierradb", "{count} wrong passwords, the last from {addr}");
            }
        }
        delay
    }

    /// The delay, and how many wrong passwords a line of the log should tell of.
    fn note(&self, now: Mono) -> (Duration, u64) {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.last.is_none_or(|last| now.since(last) >= LOGIN_CALM) {
            recent.count = 0;
        }
        let delay = LOGIN_DELAY_FIRST.saturating_mul(1 << recent.count.min(16));
        recent.count = recent.count.saturating_add(1);
        recent.last = Some(now);
        recent.untold += 1;
        let is_due = recent.told.is_none_or(|told| now.since(told) >= LOGIN_LOG_INTERVAL);
        let untold = if is_due {
            recent.told = Some(now);
            std::mem::take(&mut recent.untold)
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
    fn each_wrong_password_waits_longer_until_nobody_tries_for_a_minute() {
        let logins = Logins::default();
        let delays: Vec<u128> =
            (0..7).map(|nth| logins.note(at(100_000 + nth)).0.as_millis()).collect();
        assert_eq!(delays, [50, 100, 200, 400, 800, 1_600, 2_000]);
        let calm = at(100_006) + LOGIN_CALM;
        assert_eq!(logins.note(calm).0, LOGIN_DELAY_FIRST);
    }

    #[test]
    fn many_wrong_passwords_make_few_lines() {
        let logins = Logins::default();
        let told: Vec<u64> = (0..=60_000).map(|nth| logins.note(at(nth)).1).collect();
        assert_eq!(told.first(), Some(&1));
        assert_eq!(told.last(), Some(&60_000));
        assert_eq!(told.iter().filter(|count| **count > 0).count(), 2);
    }
}
