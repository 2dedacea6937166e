//! The state of one subscription that its connection and its task share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;

use futures_util::task::AtomicWaker;
use sierradb_io::Shutdown;
use sierradb_net::{Dialect, PushSender};
use sierradb_protocol::Refusal;
use tokio::sync::{Notify, Semaphore};
use uuid::Uuid;

use crate::base::knobs::SUBSCRIPTION_READERS;
use crate::base::mutex::lock;
use crate::serve::pubsub::PushFormat;
use crate::serve::subscription::window::Window;

/// The state that all subscriptions of one connection share.
#[derive(Debug)]
pub(crate) struct PushContext {
    dialect: Mutex<Dialect>,
    /// Limits how many subscriptions hold a batch of events in memory at once.
    pub(crate) readers: Semaphore,
    /// Wakes the connection task while it waits for the subscriptions to end.
    closing: AtomicWaker,
    /// Cancelled to end the connection.
    pub(crate) kill: Shutdown,
}

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) id: Uuid,
    pub(crate) form: PushFormat,
    pub(crate) push_context: Arc<PushContext>,
    /// Queues frames on the connection.
    pub(crate) sender: PushSender,
    /// Cancelled when the server ends the subscription. An `end` frame follows.
    pub(crate) ends: Shutdown,
    window: Mutex<Window>,
    /// Notified after each acknowledgement.
    pub(crate) acknowledged: Notify,
    /// The number of events queued for sending so far. Cursors start at 0, so this is also the next cursor, which the
    /// subscription's final frame reports.
    queued: AtomicU64,
    /// Whether the subscription has ended and will queue no more frames.
    has_ended: AtomicBool,
}

impl PushContext {
    pub(crate) fn new(dialect: Dialect, kill: Shutdown) -> Self {
        Self {
            dialect: Mutex::new(dialect),
            readers: Semaphore::new(SUBSCRIPTION_READERS.get()),
            closing: AtomicWaker::new(),
            kill,
        }
    }

    pub(crate) fn dialect(&self) -> Dialect {
        *lock(&self.dialect)
    }

    pub(crate) fn register_end_waker(&self, context: &Context<'_>) {
        self.closing.register(context.waker());
    }

    /// Sets the RESP dialect of all push frames that are encoded from now on.
    pub(crate) fn set_dialect(&self, dialect: Dialect) {
        *lock(&self.dialect) = dialect;
    }
}

impl Subscription {
    pub(crate) fn new(
        id: Uuid,
        form: PushFormat,
        window: Window,
        push_context: Arc<PushContext>,
        sender: PushSender,
    ) -> Self {
        Self {
            id,
            form,
            push_context,
            sender,
            ends: Shutdown::new(),
            window: Mutex::new(window),
            acknowledged: Notify::new(),
            queued: AtomicU64::new(0),
            has_ended: AtomicBool::new(false),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Marks the subscription as ended. Its final frame, if it needs one, must already be queued.
    pub(crate) fn mark_ended(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.push_context.closing.wake();
    }

    /// Returns how many more events the flow-control window allows to be sent.
    pub(crate) fn credit(&self) -> u64 {
        lock(&self.window).credit()
    }

    /// Allocates the cursor for the next event to send. The flow-control window must not be full.
    pub(crate) fn allocate_cursor(&self) -> u64 {
        lock(&self.window).allocate_cursor()
    }

    pub(crate) fn mark_queued(&self, cursor: u64) {
        self.queued.store(cursor + 1, Ordering::Release);
    }

    /// Returns the cursor of the first event that is not queued yet.
    pub(crate) fn next_cursor(&self) -> u64 {
        self.queued.load(Ordering::Acquire)
    }

    /// Returns the first cursor that the client has not acknowledged. If the client does not use `EACK`, returns the
    /// first cursor whose frame has not been written to the socket.
    pub(crate) fn first_unconfirmed(&self) -> u64 {
        let written = || self.next_cursor().saturating_sub(self.sender.unwritten_frames() as u64);
        lock(&self.window).first_unacknowledged().unwrap_or_else(written)
    }

    /// Acknowledges all events up to and including `cursor`, and wakes the subscription's task.
    pub(crate) fn acknowledge(&self, cursor: u64) -> Result<(), Refusal> {
        lock(&self.window).acknowledge(cursor)?;
        self.acknowledged.notify_one();
        Ok(())
    }
}
