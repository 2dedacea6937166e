//! Lets a background task run only while a reader needs its work.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct ReaderCount {
    readers: AtomicUsize,
    began: Notify,
}

/// Counts as one reader until it is dropped.
pub(crate) struct ReaderGuard(Arc<ReaderCount>);

impl ReaderCount {
    pub(crate) fn add_reader(self: &Arc<Self>) -> ReaderGuard {
        if self.readers.fetch_add(1, Ordering::SeqCst) == 0 {
            self.began.notify_waiters();
        }
        ReaderGuard(Arc::clone(self))
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.readers.load(Ordering::SeqCst) > 0
    }

    pub(crate) async fn wait_for_reader(&self) {
        loop {
            let began = self.began.notified();
            if self.has_readers() {
                return;
            }
            began.await;
        }
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::SeqCst);
    }
}
