//! A future for a rare signal, polled only after its own waker has fired.
//!
//! A connection's task wakes for every request, but its kill and shutdown signals fire at most once. Polling them on
//! every wake-up would take locks needlessly, so each signal gets its own waker.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Wraps a future, and polls it again only after it has woken the task.
pub(crate) struct LazySignal {
    signal: Pin<Box<dyn Future<Output = ()> + Send>>,
    signal_waker: Option<Arc<SignalWaker>>,
}

/// A waker that records that the signal fired, and then wakes the task.
struct SignalWaker {
    has_fired: AtomicBool,
    task: Waker,
}

impl Wake for SignalWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.has_fired.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl LazySignal {
    pub(crate) fn new(signal: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { signal: Box::pin(signal), signal_waker: None }
    }

    /// Returns `Ready` once the signal has fired. Must not be called again after that.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let bell = match &self.signal_waker {
            Some(bell) if bell.task.will_wake(context.waker()) => {
                if !bell.has_fired.swap(false, Ordering::Acquire) {
                    return Poll::Pending;
                }
                Arc::clone(bell)
            }
            _ => {
                let task = context.waker().clone();
                let bell = Arc::new(SignalWaker { has_fired: AtomicBool::new(false), task });
                self.signal_waker = Some(Arc::clone(&bell));
                bell
            }
        };
        self.signal.as_mut().poll(&mut Context::from_waker(&Waker::from(bell)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use sierradb_io::Shutdown;

    use super::*;

    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_signal_wakes_the_task_that_polled_it_last() {
        let [first, second] = [0, 1].map(|_| Arc::new(WakeCounter(AtomicUsize::new(0))));
        let stop = Shutdown::new();
        let mut quiet = LazySignal::new(stop.clone().cancelled_owned());
        for task in [&first, &first, &second] {
            let waker = Waker::from(Arc::clone(task));
            assert!(quiet.poll(&Context::from_waker(&waker)).is_pending());
        }
        stop.cancel();
        let woken = [&first, &second].map(|task| task.0.load(Ordering::Relaxed));
        assert_eq!(woken, [0, 1], "the task that polled it last");
        assert!(quiet.poll(&Context::from_waker(&Waker::from(second))).is_ready());
    }
}
