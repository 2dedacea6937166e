//! Holds new appends briefly, so that a [backup](crate::backup) can take a consistent snapshot of all logs.
//!
//! Correctness does not depend on the pause; it only helps the backup to get its snapshot sooner. It ends after a
//! timeout.

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::{Io, Mono, site};
use tokio::sync::Notify;

use crate::base::limits::PAUSE_TIMEOUT;

#[derive(Default)]
pub(crate) struct AppendPause {
    /// The monotonic time in ns at which appends resume; 0 if they are not paused.
    until: AtomicU64,
    resumed: Notify,
}

impl AppendPause {
    /// Pauses appends for `PAUSE_TIMEOUT`, or resumes them.
    pub(crate) fn set_paused(&self, io: &Io, is_closed: bool) {
        let until = if is_closed { (io.clock().now() + PAUSE_TIMEOUT).0 } else { 0 };
        self.until.store(until, Ordering::SeqCst);
        if !is_closed {
            self.resumed.notify_waiters();
        }
    }

    pub(crate) async fn wait_until_resumed(&self, io: &Io) {
        if self.until.load(Ordering::Relaxed) == 0 {
            return;
        }
        let opened = self.resumed.notified(); // register first, so no wake-up is missed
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
