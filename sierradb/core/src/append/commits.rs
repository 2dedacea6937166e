//! The commit progress of a bucket, shared between the admission and the callers that wait for their entries.
//!
//! Entries commit in index order, and an append's result is known as soon as it is planned. A single committed index
//! therefore resolves all in-flight appends, with no allocation or lookup per append. Only callers that have to wait
//! register a waker, and a connection registers one only for its oldest append.
//!
//! Log indexes are reused after a rollback, so the admission then creates a new `CommitTracker`. Callers that wait for
//! a rolled-back entry get their error from the old one.
//!
//! Invariants: the committed index rises under the lock, so no wakeup is lost. The code that collects wakers calls them
//! after releasing all locks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use sierradb_io::Mono;

use crate::base::error::AppendError;

#[derive(Debug)]
pub(crate) struct CommitTracker {
    bucket_id: u16,
    /// The longest time an append may wait for its sync.
    timeout: Duration,
    /// The last entry that is committed and visible.
    committed_index: AtomicU64,
    state: Mutex<TrackerState>,
}

#[derive(Debug, Default)]
struct TrackerState {
    /// The waiting callers, keyed by the index of their entry.
    waiters: BTreeMap<u64, CommitWaiter>,
    /// Pairs of a log index and the failure that applies to all entries after that index. The first matching pair is
    /// used.
    failures: Vec<(u64, CommitFailure)>,
    /// The time of the last check for timeouts.
    checked_at: Option<Mono>,
}

#[derive(Debug)]
struct CommitWaiter {
    begun: Mono,
    waker: Waker,
}

#[derive(Debug)]
pub(crate) enum CommitFailure {
    /// A disk error occurred. Entries up to `begun_index` have an unknown outcome, and later ones were not written.
    Poisoned {
        /// The last entry whose write was begun.
        begun_index: u64,
        /// A description of the disk error.
        cause: String,
        /// The time of the disk error.
        at: Mono,
    },
    /// The entries were rolled back with this error.
    Refused(AppendError),
    /// The admission was dropped, so the entries can no longer be committed.
    Abandoned,
}

impl CommitTracker {
    pub(crate) fn new(bucket_id: u16, timeout: Duration, committed_index: u64) -> Self {
        let committed_index = AtomicU64::new(committed_index);
        Self { bucket_id, timeout, committed_index, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_committed(&self, index: u64) -> bool {
        index <= self.committed_index.load(Ordering::Acquire)
    }

    /// Polls for the outcome of entry `index`, whose append started at `begun`. If it is pending, `context` is woken
    /// when the entry commits or fails.
    pub(crate) fn poll(
        &self,
        index: u64,
        begun: Mono,
        context: &Context<'_>,
    ) -> Poll<Result<(), AppendError>> {
        if self.is_committed(index) {
            return Poll::Ready(Ok(()));
        }
        let mut state = self.lock();
        if self.is_committed(index) {
            return Poll::Ready(Ok(())); // committed while we waited for the lock
        }
        if let Some(error) = self.error_for(&state, index, begun) {
            return Poll::Ready(Err(error));
        }
        match state.waiters.get_mut(&index) {
            Some(call) => call.waker.clone_from(context.waker()),
            None => {
                let call = CommitWaiter { begun, waker: context.waker().clone() };
                state.waiters.insert(index, call);
            }
        }
        Poll::Pending
    }

    fn error_for(&self, state: &TrackerState, index: u64, begun: Mono) -> Option<AppendError> {
        match state.failures.iter().find(|(after, _)| index > *after).map(|(_, ending)| ending) {
            Some(CommitFailure::Poisoned { begun_index, cause, at }) if index <= *begun_index => {
                Some(self.unknown_outcome(at.since(begun), cause))
            }
            Some(CommitFailure::Poisoned { cause, .. }) => {
                Some(AppendError::ReadOnly { bucket_id: self.bucket_id, cause: cause.clone() })
            }
            Some(CommitFailure::Refused(error)) => Some(error.clone()),
            Some(CommitFailure::Abandoned) => {
                Some(self.unknown_outcome(Duration::ZERO, "the database was stopped"))
            }
            None => {
                let waited = state.checked_at?.since(begun);
                let is_late = waited >= self.timeout;
                is_late.then(|| self.unknown_outcome(waited, "timed out waiting for the commit"))
            }
        }
    }

    fn unknown_outcome(&self, waited: Duration, cause: &str) -> AppendError {
        let (bucket_id, cause) = (self.bucket_id, cause.to_owned());
        AppendError::OutcomeUnknown { bucket_id, waited, cause }
    }

    pub(crate) fn commit(&self, index: u64, wakers: &mut Vec<Waker>) {
        let mut state = self.lock();
        self.committed_index.store(index, Ordering::Release);
        while let Some(first) = state.waiters.first_entry().filter(|first| *first.key() <= index) {
            wakers.push(first.remove().waker);
        }
    }

    pub(crate) fn fail_after(&self, after: u64, ending: CommitFailure, wakers: &mut Vec<Waker>) {
        let mut state = self.lock();
        state.failures.push((after, ending));
        let ended = state.waiters.split_off(&after.saturating_add(1));
        wakers.extend(ended.into_values().map(|call| call.waker));
    }

    pub(crate) fn expire_overdue(&self, now: Mono, wakers: &mut Vec<Waker>) {
        let mut state = self.lock();
        state.checked_at = state.checked_at.max(Some(now));
        let is_late = |call: &CommitWaiter| now.since(call.begun) >= self.timeout;
        let late = state.waiters.extract_if(.., |_, call| is_late(call));
        wakers.extend(late.map(|(_, call)| call.waker));
    }
}

#[cfg(test)]
mod tests;
