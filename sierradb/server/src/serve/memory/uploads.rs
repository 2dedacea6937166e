//! Limits the memory of partially received requests across all connections.
//!
//! A connection may buffer [`READ_AHEAD_BYTES`] of an incomplete request. A longer request needs a slot: one of many for
//! requests up to [`MEDIUM_REQUEST_BYTES`], or one of a few for requests of any length. The connection is not read until it
//! has one. It keeps a large slot until the request has started and its reply fits into the output budget.
//!
//! A small server has only one large slot, so a large request first tries to reserve just its size from a shared pool. It
//! never waits for that pool.
//!
//! This cannot deadlock. A connection with a reservation or
//! a medium slot waits only for its client or for a large slot, and one with a large
//! slot waits only for its client or its earlier requests.
//! A client that stalls while others wait [is disconnected](crate::serve::memory::slow_clients).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use sierradb_io::{Fut, Io, site};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::knobs::{MEDIUM_REQUEST_BYTES, READ_AHEAD_BYTES};
use crate::base::limits::{MAX_UPLOAD_BYTES, MEDIUM_REQUESTS};

/// The large slots may take this fraction of `memory.limit_bytes`, and the medium slots and the pool half as much each.
const MEMORY_DIVISOR: u64 = 4;

/// The node's upload slots: permits that limit how many medium and large requests are received concurrently.
#[derive(Debug)]
pub(crate) struct UploadSlots {
    medium: Arc<Semaphore>,
    large: Arc<Semaphore>,
    /// The pool for reservations, with one permit per byte. It is empty if the memory limit is unknown.
    pool: Arc<Semaphore>,
    waiting: Arc<AtomicUsize>,
}

/// The size class of a request, which determines the kind of upload slot (semaphore permit) needed to receive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum SizeClass {
    #[default]
    Small,
    Medium,
    /// A large request that has reserved this many bytes from the pool.
    Reserved(usize),
    Large,
}

impl SizeClass {
    fn for_bytes(bytes: usize) -> Self {
        if bytes <= READ_AHEAD_BYTES.get() {
            Self::Small
        } else if bytes <= MEDIUM_REQUEST_BYTES.get() {
            Self::Medium
        } else {
            Self::Large
        }
    }
}

impl UploadSlots {
    /// Creates the upload slots. Their number follows from the size limit of a request and from the memory limit.
    pub(crate) fn new(io: &Io, max_request_bytes: usize, memory_bytes: Option<u64>) -> Self {
        let share = memory_bytes
            .and_then(|it| usize::try_from(it / MEMORY_DIVISOR).ok())
            .unwrap_or(usize::MAX);
        let fitting = |bytes: usize| bytes / max_request_bytes.max(1);
        let large = fitting(share).clamp(1, fitting(MAX_UPLOAD_BYTES).max(2));
        let medium = (share / 2 / MEDIUM_REQUEST_BYTES.get()).clamp(1, MEDIUM_REQUESTS);
        let places = |count: usize, site| {
            let count = io.knob(site, u64::try_from(count).unwrap_or(u64::MAX), 1);
            Arc::new(Semaphore::new(usize::try_from(count).unwrap_or(usize::MAX)))
        };
        Self {
            medium: places(medium, site!("uploads.medium")),
            large: places(large, site!("uploads.large")),
            pool: Arc::new(Semaphore::new(
                memory_bytes.map_or(0, |_| (share / 2).min(MAX_UPLOAD_BYTES)),
            )),
            waiting: Arc::default(),
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }
}

/// The upload slot (permit to receive a medium or large request) that one connection has or is waiting for.
#[derive(Default)]
pub(crate) struct Upload {
    size: SizeClass,
    permit: Option<OwnedSemaphorePermit>,
    /// If the connection is waiting for a larger upload slot, that slot's size class and the future that acquires it.
    pending: Option<(SizeClass, Fut<'static, OwnedSemaphorePermit>)>,
}

impl Upload {
    pub(crate) fn has_slot(&self) -> bool {
        self.permit.is_some()
    }

    /// Returns whether the connection has a slot or a reservation for a large request.
    pub(crate) fn is_large(&self) -> bool {
        self.size > SizeClass::Medium
    }

    /// Leaves the queue for a slot, so that a slot is never granted to a connection that no longer polls for it.
    pub(crate) fn stop_waiting(&mut self) {
        self.pending = None;
    }

    /// Polls for permission to receive a request that is known to have at least `bytes`. If pending, `context` is woken
    /// when a slot is free.
    pub(crate) fn poll(
        &mut self,
        io: &Io,
        uploads: &UploadSlots,
        bytes: usize,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let size = SizeClass::for_bytes(bytes);
        if size == SizeClass::Small && self.size != size {
            *self = Self::default();
        }
        if size <= self.size || size == SizeClass::Large && self.reserve(uploads, bytes) {
            return Poll::Ready(());
        }
        if self.pending.as_ref().is_none_or(|(asked, _)| *asked < size) {
            self.pending = Some((size, uploads.acquire(size)));
        }
        let Some((size, place)) = &mut self.pending else { return Poll::Ready(()) };
        let Poll::Ready(place) = place.as_mut().poll(context) else {
            io.mark(site!("uploads.waits"));
            return Poll::Pending;
        };
        *self = Self { size: *size, permit: Some(place), pending: None };
        Poll::Ready(())
    }

    /// Makes or extends a reservation, and returns false if the pool has too little left.
    fn reserve(&mut self, uploads: &UploadSlots, bytes: usize) -> bool {
        let held = if let SizeClass::Reserved(held) = self.size { held } else { 0 };
        // The buffer grows by doubling.
        let wanted = bytes.next_power_of_two();
        if wanted <= held {
            return true;
        }
        let missing = u32::try_from(wanted - held).unwrap_or(u32::MAX);
        let Ok(mut place) = Arc::clone(&uploads.pool).try_acquire_many_owned(missing) else {
            return false;
        };
        if let Some(earlier) = self.permit.take().filter(|_| held > 0) {
            place.merge(earlier);
        }
        *self = Self { size: SizeClass::Reserved(wanted), permit: Some(place), pending: None };
        true
    }
}

impl UploadSlots {
    fn acquire(&self, size: SizeClass) -> Fut<'static, OwnedSemaphorePermit> {
        let line = Arc::clone(if size == SizeClass::Large { &self.large } else { &self.medium });
        let waiting = Arc::clone(&self.waiting);
        Box::pin(async move {
            if let Ok(place) = Arc::clone(&line).try_acquire_owned() {
                return place;
            }
            let _waiting = WaiterGuard::new(waiting);
            line.acquire_owned().await.expect("the semaphore is never closed")
        })
    }
}

struct WaiterGuard(Arc<AtomicUsize>);

impl WaiterGuard {
    fn new(count: Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    struct Fixture(UploadSlots, Io);

    impl Fixture {
        fn ready(&self, upload: &mut Upload, bytes: usize) -> bool {
            let mut context = Context::from_waker(Waker::noop());
            upload.poll(&self.1, &self.0, bytes, &mut context).is_ready()
        }
    }

    #[test]
    fn large_requests_wait_for_an_upload_slot_without_blocking_smaller_requests() {
        let io = Io::os();
        let node = Fixture(UploadSlots::new(&io, MAX_UPLOAD_BYTES / 2, None), io);
        let mut uploads: [Upload; 3] = Default::default();
        let long = MEDIUM_REQUEST_BYTES.get() + 1;
        assert!(node.ready(&mut uploads[0], long) && node.ready(&mut uploads[1], long));
        assert!(!node.ready(&mut uploads[2], long) && node.0.has_waiters());
        assert!(node.ready(&mut Upload::default(), READ_AHEAD_BYTES.get()));
        assert!(
            node.ready(&mut Upload::default(), MEDIUM_REQUEST_BYTES.get()),
            "places of their own"
        );
        assert!(node.ready(&mut uploads[0], 7), "its request is complete");
        assert!(node.ready(&mut uploads[2], long) && !node.0.has_waiters());
        assert_eq!(uploads.map(|it| it.has_slot()), [false, true, true]);
    }

    #[test]
    fn slow_uploads_to_a_small_server_block_others_only_when_its_pool_is_used_up() {
        let io = Io::os();
        let node = Fixture(UploadSlots::new(&io, 64 << 20, Some(256 << 20)), io);
        let [mut huge, mut one, mut two, mut three]: [Upload; 4] = Default::default();
        assert!(node.ready(&mut huge, 60 << 20));
        for bytes in [1 << 20, 2 << 20, 16 << 20] {
            assert!(node.ready(&mut one, bytes) && node.ready(&mut two, bytes));
        }
        assert!(!node.ready(&mut three, 2 << 20) && node.0.has_waiters());
        drop(huge);
        assert!(node.ready(&mut three, 2 << 20));
        drop((one, two));
        assert_eq!(node.0.pool.available_permits(), 32 << 20);
    }

    #[test]
    fn upload_waiting_for_a_large_slot_keeps_its_medium_slot_until_dropped() {
        let io = Io::os();
        let node = Fixture(UploadSlots::new(&io, MAX_UPLOAD_BYTES, None), io);
        let (mut one, mut two, mut three) = Default::default();
        let long = MEDIUM_REQUEST_BYTES.get() + 1;
        assert!(node.ready(&mut one, long) && node.ready(&mut two, long));
        assert!(node.ready(&mut three, MEDIUM_REQUEST_BYTES.get()));
        assert!(!node.ready(&mut three, long) && three.has_slot());
        drop(three);
        assert!(!node.0.has_waiters());
        assert_eq!(node.0.medium.available_permits(), MEDIUM_REQUESTS);
    }
}
