//! Schedules the reads of subscriptions so that they do not starve requests.
//!
//! On a single thread, a thousand subscriptions that are catching up would each read a batch before the next request is
//! served. So each read needs a permit. Permits are issued in small groups (rounds), and the thread serves requests
//! between rounds.

use sierradb_net::WaitCount;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;

use crate::base::knobs::SUBSCRIPTION_READS_PER_ROUND;

/// The node-wide scheduler of subscription reads.
#[derive(Debug)]
pub(crate) struct Turns {
    /// Permits for the subscription reads that may still start before other tasks get to run.
    left: Semaphore,
    waiting: WaitCount,
    /// Notified when a subscription starts waiting for a read permit.
    wanted: Notify,
}

impl Turns {
    pub(crate) fn new() -> Self {
        let left = Semaphore::new(SUBSCRIPTION_READS_PER_ROUND.get());
        Self { left, waiting: WaitCount::default(), wanted: Notify::new() }
    }

    /// Waits for a permit to read one batch. Permits are granted in FIFO order.
    pub(crate) async fn next(&self) {
        if let Ok(turn) = self.left.try_acquire() {
            return turn.forget();
        }
        let _waiting = self.waiting.enter();
        self.wanted.notify_one();
        self.left.acquire().await.expect("it is never closed").forget();
    }

    /// While any subscription is waiting, repeatedly yields to other tasks and then refills the read permits. Never
    /// returns.
    pub(crate) async fn go_round(&self) {
        loop {
            self.wanted.notified().await;
            while self.waiting.is_anybody() {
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

    use futures_util::future::{Either, join_all, select};

    use super::*;

    /// An always-ready task counts the subscription reads that happen between two of its polls.
    #[test]
    fn subscription_reads_do_not_starve_other_tasks() {
        let (turns, read, most) = (Turns::new(), Cell::new(0), Cell::new(0));
        let readers = join_all((0..100).map(|_| async {
            for _ in 0..3 {
                turns.next().await;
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
        let others = select(Box::pin(others), Box::pin(turns.go_round()));
        let all = select(Box::pin(readers), others);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(matches!(runtime.block_on(all), Either::Left(_)));
        assert_eq!(read.get(), 300, "everybody comes to read");
        assert!(most.get() <= 2 * SUBSCRIPTION_READS_PER_ROUND.get(), "{} at once", most.get());
    }
}
