//! Holds new appends briefly, so that a [backup](crate::backup) can take a consistent snapshot of all logs.
//!
//! Nothing rests on it but that the backup finds its moment soon. It opens by itself.

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::{Io, Mono, site};
use tokio::sync::Notify;

use crate::limits::HOLD_TIMEOUT;

/// Open, unless somebody has closed it.
#[derive(Default)]
pub(crate) struct Gate {
    /// When it opens, in ns; 0 once somebody has opened it.
    until: AtomicU64,
    opened: Notify,
}

impl Gate {
    /// Closes or opens it.
    pub(crate) fn set(&self, io: &Io, is_closed: bool) {
        let until = if is_closed { (io.clock().now() + HOLD_TIMEOUT).0 } else { 0 };
        self.until.store(until, Ordering::SeqCst);
        if !is_closed {
            self.opened.notify_waiters();
        }
    }

    /// Waits while it is closed, and for one hold at most.
    pub(crate) async fn pass(&self, io: &Io) {
        if self.until.load(Ordering::Relaxed) == 0 {
            return;
        }
        let opened = self.opened.notified(); // before the look: an opening in between is not missed
        let until = Mono(self.until.load(Ordering::SeqCst));
        if io.clock().now() < until {
            io.mark(site!("append.held"));
            tokio::select! {
                biased; // either way it goes on
                () = opened => {}
                () = io.clock().sleep_until(until) => {}
            }
        }
    }
}
