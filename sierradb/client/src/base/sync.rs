//! Locks, flags and futures that tasks share.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::SetOnce;

/// A boxed future is compiled once in this crate, instead of in each crate that awaits it.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A flag that stays set, and for which tasks can wait.
#[derive(Debug, Default)]
pub(crate) struct Signal(SetOnce<()>);

impl Signal {
    pub(crate) fn set(&self) {
        // An error only means that it was set before.
        self.0.set(()).unwrap_or_default();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.initialized()
    }

    /// Runs `work`, but drops it and returns `None` once the flag is set.
    pub(crate) async fn run_until_set<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased; // no work begins after the flag is set
            () = self.0.wait() => None,
            output = work => Some(output),
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
