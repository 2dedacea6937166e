//! The request log, to which all sessions write if `debug.op_log_bytes` is set.

use std::sync::{PoisonError, RwLock};

use sierradb_io::{DiskError, Io, Mono};

use super::json_line::JsonLine;
use super::ring::RingLog;

pub(crate) const OPS_LOG_NAME: &str = "ops";

/// The format version of a bundle's request log. After an upgrade, the log can begin with lines of version 1.
pub(crate) const OPS_FORMAT: u64 = 2;

pub(crate) struct OpLog {
    ring: RingLog,
    /// Wall time minus monotonic time at startup, in microseconds. A request's timestamp is this offset plus its
    /// monotonic time, so a jump of the wall clock does not distort the intervals between requests.
    epoch_us: u64,
    /// When the log was last cleared. Requests that began earlier are not recorded, even if they end later.
    cleared: RwLock<Mono>,
}

impl OpLog {
    pub(crate) fn new(ring: RingLog, now: Mono, now_us: u64) -> Self {
        Self { ring, epoch_us: now_us.saturating_sub(now.0 / 1000), cleared: RwLock::new(Mono(0)) }
    }

    /// Durably clears the request log. Requests that are still in flight will not be recorded either.
    pub(super) async fn clear(&self, io: &Io) -> Result<(), DiskError> {
        *self.cleared.write().unwrap_or_else(PoisonError::into_inner) = io.clock().now();
        self.ring.clear().await
    }

    pub(crate) fn ring(&self) -> &RingLog {
        &self.ring
    }

    pub(crate) fn write(&self, client: u64, started: Mono, mut line: JsonLine) {
        line.number("t_us", self.epoch_us + started.0 / 1000);
        line.number("conn", client);
        // Hold the lock while adding the line, so that an old request cannot be added just after a concurrent `clear`.
        let cleared = self.cleared.read().unwrap_or_else(PoisonError::into_inner);
        if started >= *cleared {
            self.ring.push(&line.finish());
        }
    }
}
