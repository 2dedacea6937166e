//! Coalesces the replies of a pipeline into one write.
//!
//! Pipelined appends go to several buckets, which sync concurrently and finish at slightly different times. One socket
//! write per bucket would cost more than all other work for these appends. So while the connection has appends in
//! flight, a small amount of output waits for a few scheduler turns, and is written together with the replies that are
//! ready by then. There is no timer, so an idle runtime adds almost no delay.

use std::task::Context;

use crate::base::knobs::{GATHER_REPLY_BYTES, GATHER_TURNS};

/// Counts how often a connection's task has yielded to the scheduler instead of writing its pending replies.
#[derive(Debug, Default)]
pub(crate) struct WriteCoalescer {
    turns: usize,
}

impl WriteCoalescer {
    /// Returns whether the task should yield once more before it writes the pending replies, so that the replies to
    /// appends in flight can join the same socket write. If so, reschedules the task.
    pub(crate) fn should_yield(
        &mut self,
        context: &Context<'_>,
        unsent_bytes: usize,
        append_bytes: usize,
    ) -> bool {
        let is_few = (1..GATHER_REPLY_BYTES.get()).contains(&unsent_bytes);
        if is_few && append_bytes > 0 && self.turns < GATHER_TURNS.get() {
            self.turns += 1;
            context.waker().wake_by_ref();
            return true;
        }
        self.turns = 0;
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Calls `WriteCoalescer::should_yield`, and checks that the task is woken exactly when it has to wait.
    fn waits(gather: &mut WriteCoalescer, unsent_bytes: usize, append_bytes: usize) -> bool {
        let wakes = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let waits = gather.should_yield(&Context::from_waker(&waker), unsent_bytes, append_bytes);
        assert_eq!(wakes.0.load(Ordering::Relaxed), usize::from(waits));
        waits
    }

    #[test]
    fn small_replies_are_delayed_for_a_bounded_number_of_polls_while_appends_are_in_flight() {
        let mut gather = WriteCoalescer::default();
        for _ in 0..3 {
            for _ in 0..GATHER_TURNS.get() {
                assert!(waits(&mut gather, 200, 1));
            }
            assert!(!waits(&mut gather, 200, 1), "then they are written");
        }
    }

    #[test]
    fn replies_wait_only_if_they_are_small_and_appends_are_in_flight() {
        let mut gather = WriteCoalescer::default();
        assert!(!waits(&mut gather, 200, 0), "all appends are answered");
        assert!(!waits(&mut gather, 0, 1), "no reply");
        assert!(!waits(&mut gather, GATHER_REPLY_BYTES.get(), 1), "enough for a write");
        assert!(waits(&mut gather, GATHER_REPLY_BYTES.get() - 1, 1));
    }

    #[test]
    fn writing_replies_resets_the_batching_delay_counter() {
        let mut gather = WriteCoalescer::default();
        assert!(waits(&mut gather, 200, 1) && !waits(&mut gather, 200, 0));
        for _ in 0..GATHER_TURNS.get() {
            assert!(waits(&mut gather, 200, 1));
        }
    }
}
