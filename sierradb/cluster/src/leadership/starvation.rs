//! Transfers this node's leaderships while its process gets too little CPU time.
//!
//! A process that stalls again and again for less than the election timeout would stay the leader, and delay every
//! request. It notices the stalls because its timers fire late. If all nodes are starved, transfers do not help, so the
//! pause between them doubles.
//!
//! A node is starved if its timers have recently lost 1.5 s, in three or more stalls of at least 200 ms. It then also
//! requests no leaderships.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::{Mono, site};

use super::Leaders;
use crate::base::limits::{BALANCE_AFTER_MAX, HANDOVER_TIMEOUT, STALL_MIN, STARVED_AFTER, TICK};

#[derive(Default)]
struct StallTracker {
    /// The time lost in stalls, less half of the time for which the process has run since.
    lost: Duration,
    last_transfer: Option<Mono>,
    pause: Duration,
}

impl StallTracker {
    /// Records that a tick came `late`, and returns whether the process is starved. That takes at least three stalls.
    fn record_tick(&mut self, late: Duration) -> bool {
        self.lost = match late >= STALL_MIN {
            true => (self.lost + late.min(STARVED_AFTER * 2 / 5)).min(2 * STARVED_AFTER),
            false => self.lost.saturating_sub(TICK / 2),
        };
        self.lost >= STARVED_AFTER
    }

    /// Returns whether the pause since the last transfer is over, and if so begins the next one.
    fn try_begin_transfer(&mut self, now: Mono) -> bool {
        self.pause = match self.last_transfer.map(|it| now.since(it)) {
            Some(passed) if passed < self.pause => return false,
            Some(passed) if passed < 2 * BALANCE_AFTER_MAX => {
                (2 * self.pause).min(BALANCE_AFTER_MAX)
            }
            Some(_) | None => 2 * HANDOVER_TIMEOUT,
        };
        self.last_transfer = Some(now);
        true
    }
}

impl Leaders {
    /// Watches for stalls of this process. Never returns.
    pub(crate) async fn watch_for_starvation(self: Arc<Self>) {
        let (clock, mut stalls) = (self.cx.io.clock(), StallTracker::default());
        loop {
            let due = clock.now() + TICK;
            clock.sleep_until(due).await;
            let is_starved = stalls.record_tick(clock.now().since(due));
            self.is_starved.store(is_starved, Ordering::Relaxed);
            if is_starved && !self.successors().is_empty() && stalls.try_begin_transfer(clock.now())
            {
                self.cx.io.mark(site!("node.starved"));
                tracing::warn!(
                    "transferring all leaderships, because this process keeps stalling; check its CPU limit, swapping and the load of the machine"
                );
                self.transfer_all().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_starved_after(late_ms: &[u64]) -> bool {
        let mut stalls = StallTracker::default();
        late_ms.iter().fold(false, |_, ms| stalls.record_tick(Duration::from_millis(*ms)))
    }

    #[test]
    fn only_repeated_long_stalls_count_as_starvation() {
        assert!(is_starved_after(&[550, 0, 550, 0, 550]));
        assert!(!is_starved_after(&[60_000, 60_000]));
        assert!(!is_starved_after(&[150; 100]));
        assert!(!is_starved_after(&[0, 0, 0, 0, 0, 0, 300].repeat(100)));
        assert!(!is_starved_after(&[[600; 40], [0; 40]].concat()));
    }

    #[test]
    fn the_pause_between_transfers_doubles_until_two_quiet_hours_have_passed() {
        let mut stalls = StallTracker::default();
        let mut seconds: Vec<u64> = (0..20).chain(8_000..8_004).collect();
        seconds.retain(|it| stalls.try_begin_transfer(Mono(it * 1_000_000_000)));
        assert_eq!(seconds, [0, 2, 6, 14, 8_000, 8_002]);
    }
}
