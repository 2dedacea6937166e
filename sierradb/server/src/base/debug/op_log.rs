//! The request log, to which all sessions write if `debug.op_log_bytes` is set.

use std::sync::{PoisonError, RwLock};

use sierradb_io::{DiskError, Io, Mono};

use super::line::Line;
use super::ring::Ring;

/// Name of the ring.
pub(crate) const OPS: &str = "ops";

/// The request log, shared by all connections.
pub(crate) struct OpLog {
    ring: Ring,
    /// Wall time minus monotonic time at startup, in microseconds. Timestamps derive from it, so clock steps do not
    /// distort their spacing.
    epoch_us: u64,
    /// When the log was last cleared. Requests that began earlier are not recorded, even if they end later.
    cleared: RwLock<Mono>,
}

impl OpLog {
    pub(crate) fn new(ring: Ring, now: Mono, now_us: u64) -> Self {
        Self { ring, epoch_us: now_us.saturating_sub(now.0 / 1000), cleared: RwLock::new(Mono(0)) }
    }

    /// Removes all requests that have begun so far. That is durable on return.
    pub(super) async fn clear(&self, io: &Io) -> Result<(), DiskError> {
        *self.cleared.write().unwrap_or_else(PoisonError::into_inner) = io.clock().now();
        self.ring.clear().await
    }

    pub(crate) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Records a request of the connection `client`.
    pub(crate) fn write(&self, client: u64, started: Mono, mut line: Line) {
        line.number("t_us", self.epoch_us + started.0 / 1000);
        line.number("conn", client);
        // The lock is held during the push, so that the line cannot arrive after the ring is cleared.
        let cleared = self.cleared.read().unwrap_or_else(PoisonError::into_inner);
        if started >= *cleared {
            self.ring.push(&line.finish());
        }
    }
}
