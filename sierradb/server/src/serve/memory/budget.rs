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
use crate::base::limits::{APPENDS_LEAST_BYTES, MAX_APPEND_BYTES_IN_WORK, QUEUED_PART};

/// Appends in flight may take this fraction of `memory.limit_bytes`, up to `MAX_APPEND_BYTES_IN_WORK`.
const MEMORY_PART: u64 = 4;

/// The node-wide memory budget for in-flight appends.
#[derive(Debug)]
pub(crate) struct Budget {
    max_bytes: usize,
    used: AtomicUsize,
    /// The bytes within `used` that belong to commands queued between `MULTI` and `EXEC`.
    queued: AtomicUsize,
    freed: Arc<Notify>,
}

impl Budget {
    pub(crate) fn new(io: &Io, config: &Config) -> Self {
        // The largest transaction must fit into the part for queued commands, with their overhead.
        let least = config.database.max_transaction_bytes.unwrap_or(0) * (QUEUED_PART as u64 + 1);
        let share = config.memory_limit_bytes.map_or(u64::MAX, |limit| limit / MEMORY_PART);
        let usual = share.max(least).min(MAX_APPEND_BYTES_IN_WORK as u64);
        let max_bytes = io.knob(site!("appends.max_bytes"), usual, APPENDS_LEAST_BYTES);
        Self::of(usize::try_from(max_bytes).unwrap_or(usize::MAX))
    }

    fn of(max_bytes: usize) -> Self {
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

    /// Returns a future that completes when bytes are freed. Create it before calling [`Budget::is_exhausted`] to avoid
    /// a lost wake-up.
    pub(crate) fn freed(&self) -> OwnedNotified {
        Arc::clone(&self.freed).notified_owned()
    }

    /// Reserves `bytes` for commands queued for `EXEC`. Returns false and reserves nothing if they do not fit.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        let queued = self.queued.fetch_add(bytes, Ordering::AcqRel);
        let has_room = queued.saturating_add(bytes) <= self.max_bytes / QUEUED_PART;
        if has_room {
            self.settle(0, bytes);
        } else {
            self.queued.fetch_sub(bytes, Ordering::AcqRel);
        }
        has_room
    }

    /// Releases `bytes` that were reserved with `hold`.
    pub(crate) fn give_back(&self, bytes: usize) {
        self.queued.fetch_sub(bytes, Ordering::AcqRel);
        self.settle(bytes, 0);
    }

    /// Updates a connection's usage from `before` to `now` bytes.
    pub(crate) fn settle(&self, before: usize, now: usize) {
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
        let budget = Budget::of(MAX_APPEND_BYTES_IN_WORK);
        budget.settle(0, MAX_APPEND_BYTES_IN_WORK);
        let mut freed = pin!(budget.freed());
        assert!(budget.is_exhausted());
        let mut context = Context::from_waker(Waker::noop());
        assert!(freed.as_mut().poll(&mut context).is_pending());
        budget.settle(MAX_APPEND_BYTES_IN_WORK, 1);
        assert!(!budget.is_exhausted());
        assert!(freed.as_mut().poll(&mut context).is_ready());
        budget.settle(1, 0);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }

    /// The maximum total size of the commands queued between `MULTI` and `EXEC`.
    const MAX_QUEUED_BYTES: usize = MAX_APPEND_BYTES_IN_WORK / QUEUED_PART;

    #[test]
    fn commands_queued_for_exec_cannot_exhaust_the_append_budget() {
        let budget = Budget::of(MAX_APPEND_BYTES_IN_WORK);
        assert!(budget.hold(MAX_QUEUED_BYTES));
        assert!(!budget.hold(1) && !budget.is_exhausted());
        budget.settle(0, MAX_APPEND_BYTES_IN_WORK - MAX_QUEUED_BYTES);
        assert!(budget.is_exhausted(), "it counts");
        budget.give_back(1);
        assert!(budget.hold(1) && !budget.hold(1));
    }
}
