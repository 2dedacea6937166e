//! The output memory budget, shared by the unsent output of all connections and the data being read for them.
//!
//! Each connection may use [`limits::UNBUDGETED_OUTPUT_BYTES`] outside the budget, so a client that keeps reading always makes
//! progress. More memory must be reserved with a lease. Half of the budget, the non-blocking pool, is leased without waiting
//! ([`OutputBudget::try_reserve`]). The other half is leased in FIFO order when the non-blocking pool has no room
//! ([`OutputBudget::reserve`]). Small leases have their own queue, so that they do not wait behind large leases.
//!
//! # Avoiding deadlock
//! A task may wait for a lease only if its output can be sent without waiting for any other task. That is true for the
//! oldest request of a connection, and for a subscription whose client has read all earlier events. Such a lease is
//! released as soon as the client reads or is disconnected. A lease that is larger than its pool is granted too, and
//! occupies the whole pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

/// A handle to the output memory budget. Clones share the same budget.
#[derive(Debug, Clone)]
pub struct OutputBudget(Arc<BudgetPools>);

#[derive(Debug)]
struct BudgetPools {
    max_bytes: usize,
    /// The half of the budget from which `try_reserve` reserves memory without waiting.
    non_blocking: Pool,
    /// The pool from which `reserve` serves reservations of at most [`limits::SMALL_OUTPUT_BYTES`], in FIFO order.
    small: Pool,
    /// The pool from which `reserve` serves reservations above `limits::SMALL_OUTPUT_BYTES`, in FIFO order.
    large: Pool,
    waiting: WaitCount,
}

#[derive(Debug)]
struct Pool {
    bytes: usize,
    free: Arc<Semaphore>,
}

impl Pool {
    fn new(bytes: usize) -> Self {
        // Cap the pool size, because a semaphore acquires its permits as a `u32`.
        let bytes = bytes.clamp(1, usize::try_from(u32::MAX >> 1).unwrap_or(usize::MAX));
        Self { bytes, free: Arc::new(Semaphore::new(bytes)) }
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.bytes)).unwrap_or(u32::MAX)
    }

    fn used(&self) -> usize {
        self.bytes.saturating_sub(self.free.available_permits())
    }
}

impl Default for OutputBudget {
    fn default() -> Self {
        Self::new(limits::OUTPUT_BUDGET_BYTES)
    }
}

/// Memory that counts against the budget until the lease is dropped.
#[derive(Debug)]
pub struct OutputLease {
    bytes: usize,
    _permits: Option<OwnedSemaphorePermit>,
}

impl OutputLease {
    /// Returns the number of bytes that this lease reserves.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl OutputBudget {
    /// Creates a budget of `max_bytes` in total.
    pub fn new(max_bytes: usize) -> Self {
        let in_turn = max_bytes / 2;
        Self(Arc::new(BudgetPools {
            max_bytes,
            non_blocking: Pool::new(max_bytes - in_turn),
            small: Pool::new(in_turn / 4),
            large: Pool::new(in_turn - in_turn / 4),
            waiting: WaitCount::default(),
        }))
    }

    /// Reserves `bytes` of output memory without waiting. Returns `None` if the non-blocking half of the budget lacks
    /// room.
    pub fn try_reserve(&self, bytes: usize) -> Option<OutputLease> {
        let line = &self.0.non_blocking;
        let count = u32::try_from(bytes).ok()?;
        let places = Arc::clone(&line.free).try_acquire_many_owned(count).ok()?;
        Some(OutputLease { bytes, _permits: Some(places) })
    }

    /// Reserves `bytes` of output memory, waiting in FIFO order if necessary. To avoid deadlock, the caller must be
    /// able to release the lease as soon as its client reads; see the module documentation.
    ///
    /// Cancel-safe: a cancelled call loses its place in the queue.
    pub async fn reserve(&self, bytes: usize) -> OutputLease {
        if let Some(lease) = self.try_reserve(bytes) {
            return lease;
        }
        let lines = &*self.0;
        let line = if bytes <= limits::SMALL_OUTPUT_BYTES { &lines.small } else { &lines.large };
        let _waiting = lines.waiting.enter();
        let places = Arc::clone(&line.free).acquire_many_owned(line.permits_for(bytes)).await;
        OutputLease { bytes, _permits: places.ok() } // the semaphores are never closed
    }

    /// Whether a connection that has queued `waiting_bytes` may queue more. The limit shrinks with the free memory.
    pub fn can_queue_more(&self, waiting_bytes: usize) -> bool {
        waiting_bytes <= self.0.non_blocking.free.available_permits() / limits::OUTPUT_QUEUE_DIVISOR
    }

    /// Returns the largest number of bytes that [`OutputBudget::try_reserve`] could reserve right now.
    pub fn available_bytes(&self) -> usize {
        self.0.non_blocking.free.available_permits()
    }

    /// Returns whether output memory is low: little is left for `try_reserve`, or a task is waiting in `reserve`.
    pub fn is_low(&self) -> bool {
        let open = &self.0.non_blocking;
        open.free.available_permits() < open.bytes / limits::OUTPUT_LOW_DIVISOR
            || self.0.waiting.has_waiters()
    }

    /// Returns the total number of bytes currently reserved from the budget.
    pub fn used_bytes(&self) -> usize {
        let lines = &*self.0;
        lines.non_blocking.used() + lines.small.used() + lines.large.used()
    }

    /// Returns the total size of the budget.
    pub fn max_bytes(&self) -> usize {
        self.0.max_bytes
    }
}

#[derive(Debug, Default)]
struct WaitCount(AtomicUsize);

#[derive(Debug)]
struct WaitGuard<'a>(&'a AtomicUsize);

impl WaitCount {
    /// Counts the caller as waiting until the guard is dropped.
    fn enter(&self) -> WaitGuard<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        WaitGuard(&self.0)
    }

    fn has_waiters(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The number of reply bytes that one connection may buffer, and the reservations in the shared output budget that
/// account for those bytes.
#[derive(Debug)]
pub(crate) struct ReplyQuota {
    budget: OutputBudget,
    leases: Vec<OutputLease>,
    bytes: usize,
}

impl ReplyQuota {
    pub(crate) fn new(budget: OutputBudget) -> Self {
        Self { budget, leases: Vec::new(), bytes: limits::UNBUDGETED_OUTPUT_BYTES }
    }

    /// Returns whether more replies may be added to a buffer of `len` bytes. Reserves more of the output budget if that
    /// is necessary and possible.
    #[inline]
    pub(crate) fn has_room(&mut self, len: usize) -> bool {
        len < self.bytes.min(limits::REPLY_BUDGET_BYTES) || self.try_grow(len)
    }

    #[cold]
    fn try_grow(&mut self, len: usize) -> bool {
        while len >= self.bytes && self.bytes < limits::REPLY_BUDGET_BYTES {
            let step = self.bytes.saturating_mul(limits::OUTPUT_GROWTH);
            let Some(lease) = self.budget.try_reserve(step) else { return false };
            self.add(lease);
        }
        len < limits::REPLY_BUDGET_BYTES
    }

    /// Adds a reply's memory lease to this allowance, after the reply has been moved into the connection's buffer.
    pub(crate) fn add(&mut self, lease: OutputLease) {
        self.bytes = self.bytes.saturating_add(lease.bytes);
        self.leases.push(lease);
    }

    /// Releases the memory reservations that a reply buffer of `len` bytes does not need.
    #[inline]
    pub(crate) fn shrink_to(&mut self, len: usize) {
        while let Some(last) = self.leases.pop_if(|last| self.bytes - last.bytes >= len) {
            self.bytes -= last.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    const KIB: usize = 1 << 10;

    fn now<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        }
    }

    fn budget(max_bytes: usize) -> OutputBudget {
        OutputBudget::new(max_bytes)
    }

    #[test]
    fn half_of_the_output_budget_is_available_only_to_reservations_that_can_wait() {
        let budget = budget(64 << 20);
        let open = budget.try_reserve(32 << 20).unwrap();
        assert!(budget.try_reserve(1).is_none() && budget.is_low());
        let large = now(pin!(budget.reserve(24 << 20))).unwrap();
        assert!(now(pin!(budget.reserve(2 << 20))).is_none());
        let small = now(pin!(budget.reserve(1 << 20))).expect("large ones hold up no small one");
        assert_eq!(budget.used_bytes(), 57 << 20);
        drop((open, large, small));
        assert_eq!((budget.used_bytes(), budget.is_low()), (0, false));
    }

    #[test]
    fn a_cancelled_waiter_does_not_block_the_queue() {
        let budget = budget(64 * KIB);
        let _open = budget.try_reserve(32 * KIB).unwrap();
        let held = now(pin!(budget.reserve(8 * KIB))).unwrap();
        let mut first = Box::pin(budget.reserve(6 * KIB));
        let mut second = Box::pin(budget.reserve(KIB));
        assert!(now(first.as_mut()).is_none());
        assert!(now(second.as_mut()).is_none());
        drop(first);
        drop(held);
        assert!(now(second.as_mut()).is_some());
    }

    #[test]
    fn memory_reservations_larger_than_the_budget_are_granted_one_at_a_time() {
        let budget = budget(1 << 20);
        let first = now(pin!(budget.reserve(16 << 20))).unwrap();
        let mut second = Box::pin(budget.reserve(16 << 20));
        assert!(now(second.as_mut()).is_none());
        drop(first);
        assert!(now(second.as_mut()).is_some());
    }

    #[test]
    fn reply_buffer_allowance_reserves_memory_on_demand_and_releases_it_on_shrink() {
        let budget = budget(2 << 20);
        let mut allowance = ReplyQuota::new(budget.clone());
        assert!(allowance.has_room(limits::UNBUDGETED_OUTPUT_BYTES - 1));
        assert_eq!(budget.used_bytes(), 0, "little costs nothing");
        assert!(allowance.has_room(100 * KIB));
        assert!(budget.used_bytes() >= 96 * KIB);
        assert!(!allowance.has_room(2 << 20), "more than there is");
        allowance.shrink_to(100 * KIB);
        assert!((96 * KIB..512 * KIB).contains(&budget.used_bytes()), "{}", budget.used_bytes());
        allowance.shrink_to(0);
        assert_eq!(budget.used_bytes(), 0);
        assert!(!ReplyQuota::new(budget).has_room(limits::REPLY_BUDGET_BYTES));
    }
}
