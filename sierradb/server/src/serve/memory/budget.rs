//! Counts the bytes of in-flight appends on this node. Above the limit, no connection is read until some appends
//! finish.
//!
//! Connections update their usage once per wake-up, not once per append, so the limit can be exceeded by at most the
//! contents of their receive buffers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use sierradb_io::{Io, site};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use crate::base::config::Config;
use crate::base::limits::{APPENDS_LEAST_BYTES, MAX_APPEND_BYTES_IN_FLIGHT, QUEUED_DIVISOR};

/// Appends in flight may take this fraction of `memory.limit_bytes`, up to `MAX_APPEND_BYTES_IN_FLIGHT`.
const MEMORY_DIVISOR: u64 = 4;

#[derive(Debug)]
pub(crate) struct AppendBudget {
    max_bytes: usize,
    used: AtomicUsize,
    /// The bytes within `used` that belong to commands queued between `MULTI` and `EXEC`.
    queued: AtomicUsize,
    freed: Arc<Notify>,
}

impl AppendBudget {
    pub(crate) fn new(io: &Io, config: &Config) -> Self {
        // The largest transaction must fit into the part for queued commands, with their overhead.
        let least =
            config.database.max_transaction_bytes.unwrap_or(0) * (QUEUED_DIVISOR as u64 + 1);
        let share = config.memory_limit_bytes.map_or(u64::MAX, |limit| limit / MEMORY_DIVISOR);
        let usual = share.max(least).min(MAX_APPEND_BYTES_IN_FLIGHT as u64);
        let max_bytes = io.knob(site!("appends.max_bytes"), usual, APPENDS_LEAST_BYTES);
        Self::with_limit(usize::try_from(max_bytes).unwrap_or(usize::MAX))
    }

    fn with_limit(max_bytes: usize) -> Self {
        let (used, queued) = Default::default();
        Self { max_bytes, used, queued, freed: Arc::default() }
    }

    /// Returns the bytes of appends that are in flight or queued for `EXEC`.
    pub(crate) fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Acquire)
    }

    /// Whether the budget is used up, so that connections must stop reading requests.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used.load(Ordering::Acquire) >= self.max_bytes
    }

    /// Returns a future that completes when bytes are freed. Create it before calling [`AppendBudget::is_exhausted`] to avoid
    /// a lost wake-up.
    pub(crate) fn wait_for_release(&self) -> OwnedNotified {
        Arc::clone(&self.freed).notified_owned()
    }

    /// Reserves `bytes` for commands queued for `EXEC`. Returns false and reserves nothing if they do not fit.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let queued = self.queued.fetch_add(bytes, Ordering::AcqRel);
        let has_room = queued.saturating_add(bytes) <= self.max_bytes / QUEUED_DIVISOR;
        if has_room {
            self.update_usage(0, bytes);
        } else {
            self.queued.fetch_sub(bytes, Ordering::AcqRel);
        }
        has_room
    }

    /// Releases `bytes` that were reserved with `try_reserve`.
    pub(crate) fn release(&self, bytes: usize) {
        self.queued.fetch_sub(bytes, Ordering::AcqRel);
        self.update_usage(bytes, 0);
    }

    /// Updates a connection's usage from `before` to `now` bytes.
    pub(crate) fn update_usage(&self, before: usize, now: usize) {
        if now > before {
            self.used.fetch_add(now - before, Ordering::AcqRel);
        } else if before > now {
            let used = self.used.fetch_sub(before - now, Ordering::AcqRel);
            if used >= self.max_bytes {
                self.freed.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn waiters_are_woken_when_bytes_are_freed() {
        let budget = AppendBudget::with_limit(MAX_APPEND_BYTES_IN_FLIGHT);
        budget.update_usage(0, MAX_APPEND_BYTES_IN_FLIGHT);
        let mut freed = pin!(budget.wait_for_release());
        assert!(budget.is_exhausted());
        let mut context = Context::from_waker(Waker::noop());
        assert!(freed.as_mut().poll(&mut context).is_pending());
        budget.update_usage(MAX_APPEND_BYTES_IN_FLIGHT, 1);
        assert!(!budget.is_exhausted());
        assert!(freed.as_mut().poll(&mut context).is_ready());
        budget.update_usage(1, 0);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }

    /// The maximum total size of the commands queued between `MULTI` and `EXEC`.
    const MAX_QUEUED_BYTES: usize = MAX_APPEND_BYTES_IN_FLIGHT / QUEUED_DIVISOR;

    #[test]
    fn commands_queued_for_exec_cannot_exhaust_the_append_budget() {
        let budget = AppendBudget::with_limit(MAX_APPEND_BYTES_IN_FLIGHT);
        assert!(budget.try_reserve(MAX_QUEUED_BYTES));
        assert!(!budget.try_reserve(1) && !budget.is_exhausted());
        budget.update_usage(0, MAX_APPEND_BYTES_IN_FLIGHT - MAX_QUEUED_BYTES);
        assert!(budget.is_exhausted(), "it counts");
        budget.release(1);
        assert!(budget.try_reserve(1) && !budget.try_reserve(1));
    }
}
