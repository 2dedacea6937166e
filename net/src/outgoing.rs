//! The output buffer of one connection, for command replies and subscription push messages.
//!
//! Replies are written before queued pushes, but never interrupt a partly written push. Replies and pushes have
//! separate byte budgets: with too many unsent replies the connection stops reading requests, and with too many queued
//! pushes the subscriptions wait in FIFO order. So the server keeps only a log position for a slow consumer, and does
//! not buffer its backlog. Except for a small allowance, the memory is leased from the [budget of all
//! connections](OutputBudget).
//!
//! [`OutputBuffer`] belongs to the connection's task. Each subscription holds a [`PushSender`].
//!
//! Invariants: `front_written` is below the length of the first frame, and every frame counts against the push budget
//! until its last byte is written or it is discarded.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::{Notify, Semaphore};

use crate::budget::{OutputBudget, OutputLease, ReplyQuota};
use crate::limits;
use crate::resp::{Dialect, Encoder};

/// The unsent replies and pushes of a connection, owned by its task.
#[derive(Debug)]
pub struct OutputBuffer {
    replies: BytesMut,
    /// Limits the length of `replies`.
    quota: ReplyQuota,
    /// Reply bytes written since `replies` was last empty.
    burst: usize,
    /// The size of the previous burst of replies, used to size the next buffer.
    last_burst: usize,
    /// The push frames that `collect_pushes` has taken from the senders' queue and that are not yet fully written.
    frames: VecDeque<Frame>,
    /// Bytes of the first frame already written.
    front_written: usize,
    /// The waker that is registered for the next push. Set only if the last `collect_pushes` found no frames.
    registered: Option<Waker>,
    shared: Arc<PushChannel>,
}

/// State shared between a connection and its push senders.
#[derive(Debug)]
struct PushChannel {
    /// The remaining capacity of the push queue, with one permit per byte.
    budget: Semaphore,
    /// The total size of the queued, unwritten push messages, including their per-message overhead.
    queued: AtomicUsize,
    /// Notified when `queued` reaches zero, and when a sender or the connection closes.
    drained: Notify,
    /// Whether a subscription has queued a frame since the last `collect_pushes`. Set while `queue` is locked.
    has_new_frames: AtomicBool,
    /// Whether a subscription was closed, so that its frames must be discarded.
    has_closed: AtomicBool,
    queue: Mutex<PushQueue>,
}

#[derive(Debug, Default)]
struct PushQueue {
    frames: VecDeque<Frame>,
    /// The waker of the connection's task, set while the task waits for a push frame.
    waker: Option<Waker>,
}

#[derive(Debug)]
struct Frame {
    bytes: Bytes,
    charge: u32,
    /// The reservation of output memory that this frame shares with the other frames in its batch.
    _lease: Option<Arc<OutputLease>>,
    origin: Arc<SenderState>,
}

/// State shared between a subscription and its frames.
#[derive(Debug, Default)]
struct SenderState {
    is_closed: AtomicBool,
    /// The number of this subscription's frames that are queued but not fully written. Used only for metrics.
    unwritten: AtomicUsize,
}

impl OutputBuffer {
    /// Creates an empty buffer with its own budget.
    pub fn new() -> Self {
        Self::with_budget(OutputBudget::default())
    }

    /// Creates an empty buffer that leases its memory from `budget`.
    pub fn with_budget(budget: OutputBudget) -> Self {
        let shared = PushChannel {
            budget: Semaphore::new(limits::PUSH_BUDGET_BYTES),
            queued: AtomicUsize::new(0),
            drained: Notify::new(),
            has_new_frames: AtomicBool::new(false),
            has_closed: AtomicBool::new(false),
            queue: Mutex::default(),
        };
        Self {
            replies: BytesMut::new(),
            quota: ReplyQuota::new(budget),
            burst: 0,
            last_burst: 0,
            frames: VecDeque::new(),
            front_written: 0,
            registered: None,
            shared: Arc::new(shared),
        }
    }

    /// Returns an encoder for the next reply. The caller must write exactly one RESP value.
    pub fn reply(&mut self, dialect: Dialect) -> Encoder<'_> {
        Encoder::new(&mut self.replies, dialect)
    }

    /// Returns a writer for a batch of replies. Each reply must be exactly one RESP value.
    #[inline]
    pub fn replies(&mut self) -> ReplyWriter<'_> {
        // Preallocate slightly more than the last batch of replies used, because versions and sequences gain digits
        // over time.
        let room = (self.last_burst + self.last_burst / 8).min(limits::REPLY_PREALLOC_BYTES);
        // The dialect is a placeholder: `ReplyWriter::encoder` sets it for each reply.
        let encoder = Encoder::with_capacity(&mut self.replies, Dialect::Resp2, room);
        ReplyWriter { encoder, quota: &mut self.quota }
    }

    /// Bytes of replies not yet written.
    pub fn unsent_reply_bytes(&self) -> usize {
        self.replies.len()
    }

    /// Returns whether the connection should stop reading requests, because its unsent replies have reached the
    /// per-connection limit or exhausted the shared output budget.
    pub fn is_over_budget(&mut self) -> bool {
        !self.quota.has_room(self.replies.len())
    }

    /// Creates a sender for the pushes of a new subscription.
    pub fn push_sender(&self) -> PushSender {
        PushSender { shared: Arc::clone(&self.shared), origin: Arc::default() }
    }

    /// Returns the total size of this connection's unwritten push messages, including per-message overhead and messages
    /// that `collect_pushes` has not picked up yet.
    pub fn waiting_push_bytes(&self) -> usize {
        self.shared.queued.load(Ordering::Acquire)
    }

    /// Takes new frames from the shared queue and discards those of closed subscriptions. If there are no frames,
    /// registers `context` to be woken by the next push. Call this before [`fill_slices`](Self::fill_slices).
    pub fn collect_pushes(&mut self, context: &Context<'_>) {
        let current = context.waker();
        let is_known = self.registered.as_ref().is_some_and(|known| known.will_wake(current));
        if is_known && !self.shared.has_new_frames.load(Ordering::Acquire) {
            return; // fast path without the lock: there are no frames to take or discard
        }
        let mut waiting = self.shared.queue();
        self.shared.has_new_frames.store(false, Ordering::Release);
        self.frames.append(&mut waiting.frames);
        waiting.waker = self.frames.is_empty().then(|| current.clone());
        self.registered.clone_from(&waiting.waker);
        drop(waiting);
        if self.shared.has_closed.swap(false, Ordering::AcqRel) {
            self.discard_closed();
        }
    }

    /// Returns the unsent reply bytes, or `None` if push frames are pending too.
    pub fn only_replies(&self) -> Option<&[u8]> {
        self.frames.is_empty().then_some(&self.replies)
    }

    /// Fills `slices` with the next bytes to write, in order, and returns the number of slices used.
    pub fn fill_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let begun = self.frames.front().filter(|_| self.front_written > 0);
        let rest = begun.and_then(|frame| frame.bytes.get(self.front_written..));
        let replies = (!self.replies.is_empty()).then_some(self.replies.as_ref());
        let frames = self.frames.iter().skip(usize::from(rest.is_some()));
        let pieces = rest.into_iter().chain(replies).chain(frames.map(|frame| &*frame.bytes));
        let mut used = 0;
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
            used += 1;
        }
        used
    }

    /// Marks the first `count` bytes of [`fill_slices`](Self::fill_slices) as written.
    ///
    /// # Panics
    /// Panics if fewer bytes were pending.
    pub fn advance(&mut self, mut count: usize) {
        if self.front_written > 0 {
            count -= self.advance_frame(count);
        }
        let replies = count.min(self.replies.len());
        self.replies.advance(replies);
        count -= replies;
        self.burst += replies;
        if self.burst > 0 && self.replies.is_empty() {
            // Free the buffer, so that the next connection can reuse the memory while it is still in the CPU cache.
            self.replies = BytesMut::new();
            self.last_burst = std::mem::take(&mut self.burst);
        }
        self.quota.shrink_to(self.replies.len());
        while count > 0 {
            let taken = self.advance_frame(count);
            assert!(taken > 0, "{count} bytes more were written than there were");
            count -= taken;
        }
    }

    /// Whether there is nothing to write. Ignores pushes sent since the last [`collect_pushes`](Self::collect_pushes).
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.frames.is_empty()
    }

    /// Marks up to `count` bytes of the first push frame as written, and returns the number of bytes marked.
    fn advance_frame(&mut self, count: usize) -> usize {
        let Some(front) = self.frames.front() else { return 0 };
        let taken = count.min(front.bytes.len() - self.front_written);
        self.front_written += taken;
        if self.front_written == front.bytes.len() {
            self.front_written = 0;
            let charge = front.charge;
            front.origin.unwritten.fetch_sub(1, Ordering::Relaxed);
            self.frames.pop_front();
            self.shared.release(charge);
        }
        taken
    }

    /// Discards the frames of closed subscriptions. A partly written frame is kept, because truncating it would corrupt
    /// the RESP stream.
    fn discard_closed(&mut self) {
        let mut is_begun = self.front_written > 0;
        let shared = Arc::clone(&self.shared);
        self.frames.retain(|frame| {
            let keep =
                std::mem::take(&mut is_begun) || !frame.origin.is_closed.load(Ordering::Acquire);
            if !keep {
                shared.release(frame.charge);
            }
            keep
        });
    }
}

/// Writes several replies with one encoder, which is cheaper than one encoder per reply.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    encoder: Encoder<'a>,
    quota: &'a mut ReplyQuota,
}

impl<'a> ReplyWriter<'a> {
    /// Returns the encoder for the next reply, set to `dialect`.
    pub fn encoder(&mut self, dialect: Dialect) -> &mut Encoder<'a> {
        self.encoder.set_dialect(dialect);
        &mut self.encoder
    }

    /// Keeps `lease`, the memory reservation for the reply that was just encoded, until that reply has been sent.
    pub fn hold_lease(&mut self, lease: OutputLease) {
        self.quota.add(lease);
    }

    /// Returns whether the unsent replies exceed their memory limit; see [`OutputBuffer::is_over_budget`].
    pub fn is_over_budget(&mut self) -> bool {
        !self.quota.has_room(self.encoder.total_len())
    }
}

impl Default for OutputBuffer {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for OutputBuffer {
    fn drop(&mut self) {
        self.shared.budget.close();
        self.shared.queue().frames.clear();
        self.shared.drained.notify_waiters();
    }
}

impl PushChannel {
    fn queue(&self) -> MutexGuard<'_, PushQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn release(&self, charge: u32) {
        let bytes = usize::try_from(charge).unwrap_or(usize::MAX);
        if self.queued.fetch_sub(bytes, Ordering::AcqRel) == bytes {
            self.drained.notify_waiters();
        }
        self.budget.add_permits(bytes);
    }
}

/// The connection is gone, or the subscription closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the subscription or its connection is closed")]
pub struct PushClosed;

/// Sends the push frames of one subscription to its connection.
#[derive(Debug, Clone)]
pub struct PushSender {
    shared: Arc<PushChannel>,
    origin: Arc<SenderState>,
}

impl PushSender {
    /// Returns the total size of the push messages queued by all subscriptions of the connection.
    pub fn waiting_bytes(&self) -> usize {
        self.shared.queued.load(Ordering::Acquire)
    }

    /// Returns the number of this subscription's frames that are not yet fully written to the socket.
    pub fn unwritten_frames(&self) -> usize {
        self.origin.unwritten.load(Ordering::Relaxed)
    }

    /// Waits until the connection has room for at least a small push. Call this before reading a batch of events.
    ///
    /// # Errors
    /// Fails with [`PushClosed`] if the subscription or connection is closed.
    pub async fn wait_for_room(&self) -> Result<(), PushClosed> {
        let place = self.shared.budget.acquire().await.map_err(|_closed| PushClosed)?;
        drop(place);
        self.check_open()
    }

    /// Waits until the connection has written all pushes.
    ///
    /// # Errors
    /// Fails with [`PushClosed`] if the subscription or connection is closed.
    pub async fn wait_drained(&self) -> Result<(), PushClosed> {
        loop {
            let drained = self.shared.drained.notified(); // register first, so no wake-up is missed
            self.check_open()?;
            if self.shared.queued.load(Ordering::Acquire) == 0 {
                return Ok(());
            }
            drained.await;
        }
    }

    /// Queues one complete frame, waiting in FIFO order for room in the connection's push queue. `lease` reserves the
    /// frame's memory and may be shared with other frames. If it is `None`, the frame uses the small amount of memory
    /// that each connection gets without a reservation.
    ///
    /// Cancel-safe: if the future is dropped while it waits, the frame is not sent.
    ///
    /// # Errors
    /// Fails with [`PushClosed`] if the subscription or connection is closed.
    ///
    /// # Panics
    /// Panics if the frame is empty.
    pub async fn send(
        &self,
        frame: Bytes,
        lease: Option<Arc<OutputLease>>,
    ) -> Result<(), PushClosed> {
        assert!(!frame.is_empty(), "a frame has a first byte");
        let counted = frame.len().saturating_add(limits::PUSH_OVERHEAD_BYTES);
        // Cap the counted size at the queue's capacity, so that a larger push message can still be queued.
        let charge = u32::try_from(counted.min(limits::PUSH_BUDGET_BYTES)).unwrap_or(u32::MAX);
        let places = self.shared.budget.acquire_many(charge).await;
        let places = places.map_err(|_closed| PushClosed)?;
        let origin = Arc::clone(&self.origin);
        let mut waiting = self.shared.queue();
        self.check_open()?; // under the lock: from `close` on, nothing enters the queue
        let bytes = usize::try_from(charge).unwrap_or(usize::MAX);
        self.shared.queued.fetch_add(bytes, Ordering::AcqRel);
        origin.unwritten.fetch_add(1, Ordering::Relaxed);
        waiting.frames.push_back(Frame { bytes: frame, charge, _lease: lease, origin });
        self.shared.has_new_frames.store(true, Ordering::Release);
        let waker = waiting.waker.take();
        drop(waiting);
        places.forget(); // given back when the frame is written or discarded
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Closes the sender. Its queued frames are discarded, except for a partly written frame, and later sends fail. If
    /// a reply is encoded after this call, no frame from this sender follows that reply.
    pub fn close(&self) {
        let mut waiting = self.shared.queue();
        self.origin.is_closed.store(true, Ordering::Release);
        self.shared.has_closed.store(true, Ordering::Release);
        // Make the next `collect_pushes` register a new waker, because the current waker is consumed below. Otherwise the
        // connection would miss pushes from other senders.
        self.shared.has_new_frames.store(true, Ordering::Release);
        let waker = waiting.waker.take();
        drop(waiting);
        self.shared.drained.notify_waiters();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until the sender or its connection is closed.
    pub async fn closed(&self) {
        loop {
            let told = self.shared.drained.notified(); // register first, so no wake-up is missed
            if self.check_open().is_err() {
                return;
            }
            told.await;
        }
    }

    fn check_open(&self) -> Result<(), PushClosed> {
        if self.origin.is_closed.load(Ordering::Acquire) || self.shared.budget.is_closed() {
            return Err(PushClosed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
