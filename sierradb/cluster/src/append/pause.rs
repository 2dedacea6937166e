//! Holds new appends briefly, so that a [backup](crate::backup) can take a consistent snapshot of all logs.
//!
//! Correctness does not depend on the gate; it only helps the backup to get its snapshot sooner. It reopens after a
//! timeout.

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::{Io, Mono, site};
use tokio::sync::Notify;

use crate::base::limits::HOLD_TIMEOUT;

/// Pauses new appends while it is closed. It is open by default.
#[derive(Default)]
pub(crate) struct Gate {
    /// The monotonic time in ns at which the gate reopens; 0 if it is open.
    until: AtomicU64,
    opened: Notify,
}

impl Gate {
    /// Closes the gate for `HOLD_TIMEOUT`, or opens it.
    pub(crate) fn set(&self, io: &Io, is_closed: bool) {
        let until = if is_closed { (io.clock().now() + HOLD_TIMEOUT).0 } else { 0 };
        self.until.store(until, Ordering::SeqCst);
        if !is_closed {
            self.opened.notify_waiters();
        }
    }

    /// Waits until the gate opens, for at most `HOLD_TIMEOUT`.
    pub(crate) async fn pass(&self, io: &Io) {
        if self.until.load(Ordering::Relaxed) == 0 {
            return;
        }
        let opened = self.opened.notified(); // register first, so no wake-up is missed
        let until = Mono(self.until.load(Ordering::SeqCst));
        if io.clock().now() < until {
            io.mark(site!("append.held"));
            tokio::select! {
                biased; // the order does not matter: both branches end the wait
                () = opened => {}
                () = io.clock().sleep_until(until) => {}
            }
        }
    }
}
