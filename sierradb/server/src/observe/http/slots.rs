//! Limits the number of HTTP connections by evicting old connections instead of queueing new ones.
//!
//! If a health check had to wait behind idle connections, it could time out and get the server restarted. So at the
//! limit, a new connection evicts the oldest connection that has not sent a request. If all have sent one, it evicts
//! the oldest overall.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::Shutdown;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct ConnectionSlots {
    free: Arc<Semaphore>,
    /// The open connections, keyed by their sequential connection number, so the oldest comes first.
    taken: Mutex<BTreeMap<u64, SlotState>>,
}

struct SlotState {
    has_request: bool,
    evicted: Shutdown,
}

/// One connection's share of the HTTP connection limit. Dropping this value frees the slot.
pub(super) struct Slot {
    slots: Arc<ConnectionSlots>,
    number: u64,
    /// Cancelled when the connection must close to make room.
    pub(super) evicted: Shutdown,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    pub(super) fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { free: Arc::new(Semaphore::new(count)), taken: Mutex::default() })
    }

    /// Acquires a slot for connection `number`. If none is free, evicts another connection and waits for it to close.
    pub(super) async fn acquire(self: &Arc<Self>, number: u64) -> Slot {
        if self.free.available_permits() == 0
            && let Some(oldest) = self.lock_occupied().values().min_by_key(|it| it.has_request)
        {
            oldest.evicted.cancel();
        }
        let permit =
            Arc::clone(&self.free).acquire_owned().await.expect("the semaphore is never closed");
        let evicted = Shutdown::new();
        self.lock_occupied()
            .insert(number, SlotState { has_request: false, evicted: evicted.clone() });
        Slot { slots: Arc::clone(self), number, evicted, _permit: permit }
    }

    fn lock_occupied(&self) -> MutexGuard<'_, BTreeMap<u64, SlotState>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Records that the connection has sent a complete request.
    pub(super) fn record_request(&self) {
        if let Some(taken) = self.slots.lock_occupied().get_mut(&self.number) {
            taken.has_request = true;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.lock_occupied().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn oldest_connection_without_a_request_is_evicted_first() {
        let slots = ConnectionSlots::new(3);
        let [busy, idle, newer] =
            [1, 2, 3].map(|number| slots.acquire(number).now_or_never().unwrap());
        busy.record_request();
        let mut next = Box::pin(slots.acquire(4));
        assert!((&mut next).now_or_never().is_none(), "the limit holds until it has closed");
        assert_eq!(
            [&busy, &idle, &newer].map(|it| it.evicted.is_cancelled()),
            [false, true, false]
        );
        drop(idle);
        let next = next.now_or_never().unwrap();
        [&newer, &next].into_iter().for_each(Slot::record_request);
        assert!(slots.acquire(5).now_or_never().is_none() && busy.evicted.is_cancelled());
    }
}
