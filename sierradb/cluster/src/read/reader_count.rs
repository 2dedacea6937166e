//! Lets a background task run only while a reader needs its work.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The number of readers that need a task.
#[derive(Default)]
pub(crate) struct Demand {
    readers: AtomicUsize,
    began: Notify,
}

/// Counts as one reader until it is dropped.
pub(crate) struct DemandGuard(Arc<Demand>);

impl Demand {
    pub(crate) fn add(self: &Arc<Self>) -> DemandGuard {
        if self.readers.fetch_add(1, Ordering::SeqCst) == 0 {
            self.began.notify_waiters();
        }
        DemandGuard(Arc::clone(self))
    }

    pub(crate) fn exists(&self) -> bool {
        self.readers.load(Ordering::SeqCst) > 0
    }

    /// Waits until there is a reader.
    pub(crate) async fn wait(&self) {
        loop {
            let began = self.began.notified();
            if self.exists() {
                return;
            }
            began.await;
        }
    }
}

impl Drop for DemandGuard {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::SeqCst);
    }
}
