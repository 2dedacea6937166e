//! Schedules the reads of subscriptions so that they do not starve requests.
//!
//! On a single thread, a thousand subscriptions that are catching up would each read a batch before the next request is
//! served. So each read needs a permit. Permits are issued in small groups (rounds), and the thread serves requests
//! between rounds.

use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;

use crate::base::knobs::SUBSCRIPTION_READS_PER_ROUND;

#[derive(Debug)]
pub(crate) struct ReadScheduler {
    /// Permits for the subscription reads that may still start before other tasks get to run.
    left: Semaphore,
    /// Notified when the last permit is taken.
    exhausted: Notify,
}

impl ReadScheduler {
    pub(crate) fn new() -> Self {
        let left = Semaphore::new(SUBSCRIPTION_READS_PER_ROUND.get());
        Self { left, exhausted: Notify::new() }
    }

    /// Waits for a permit to read one batch. Permits are granted in FIFO order.
    pub(crate) async fn acquire(&self) {
        self.left.acquire().await.expect("the semaphore is never closed").forget();
        if self.left.available_permits() == 0 {
            self.exhausted.notify_one();
        }
    }

    /// While no permit is left, repeatedly yields to other tasks and then refills the read permits. Never returns.
    pub(crate) async fn refill_loop(&self) {
        loop {
            self.exhausted.notified().await;
            while self.left.available_permits() == 0 {
                yield_now().await;
                let used = SUBSCRIPTION_READS_PER_ROUND
                    .get()
                    .saturating_sub(self.left.available_permits());
                self.left.add_permits(used);
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use std::cell::Cell;

    use futures_util::future::{Either, FutureExt, join_all, select};

    use super::*;

    /// An always-ready task counts the subscription reads that happen between two of its polls.
    #[test]
    fn subscription_reads_do_not_starve_other_tasks() {
        let (turns, read, most) = (ReadScheduler::new(), Cell::new(0), Cell::new(0));
        let readers = join_all((0..100).map(|_| async {
            for _ in 0..3 {
                turns.acquire().await;
                read.set(read.get() + 1);
            }
        }));
        let others = async {
            let mut seen = 0;
            loop {
                most.set(most.get().max(read.get() - seen));
                seen = read.get();
                yield_now().await;
            }
        };
        let others = select(Box::pin(others), Box::pin(turns.refill_loop()));
        let all = select(Box::pin(readers), others);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(matches!(runtime.block_on(all), Either::Left(_)));
        assert_eq!(read.get(), 300, "everybody comes to read");
        assert!(most.get() <= 2 * SUBSCRIPTION_READS_PER_ROUND.get(), "{} at once", most.get());
    }

    #[test]
    fn the_scheduler_sleeps_while_a_subscription_with_a_permit_does_not_run() {
        let (turns, mut polls) = (ReadScheduler::new(), 0);
        let mut stalled = Box::pin(join_all((0..10).map(|_| turns.acquire())));
        assert!(stalled.as_mut().now_or_never().is_none());
        let mut rounds = Box::pin(turns.refill_loop());
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            assert!(polls < 100, "the scheduler is in a busy loop");
            rounds.poll_unpin(context)
        });
        sierradb_io::sim::run(1, async |host| {
            host.boot().timeout(std::time::Duration::from_secs(1), counted).await;
        });
        assert!(stalled.now_or_never().is_some());
    }
}
