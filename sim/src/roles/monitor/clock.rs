//! A clock that moves only when a script moves it. Every duration that the server reports is therefore known exactly, and
//! hours can pass without simulating them.

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::{Clock, Fut, Mono, WallMs};
use tokio::sync::Notify;

use crate::workload::context::timeout_after;

/// One millisecond in microseconds, the sandbox's time unit.
const MILLI: u64 = 1_000;
const SECOND: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct ManualClock {
    now_us: AtomicU64,
    wall_us: AtomicU64,
    moved: Notify,
}

impl ManualClock {
    pub(super) fn new() -> Self {
        let [now_us, wall_us] = [1_000 * SECOND, 1_767_225_600 * SECOND].map(AtomicU64::new);
        Self { now_us, wall_us, moved: Notify::new() }
    }

    fn now_us(&self) -> u64 {
        self.now_us.load(Ordering::Relaxed)
    }

    fn wall_us(&self) -> u64 {
        self.wall_us.load(Ordering::Relaxed)
    }

    pub(super) fn advance(&self, micros: u64) {
        self.now_us.fetch_add(micros, Ordering::Relaxed);
        self.wall_us.fetch_add(micros, Ordering::Relaxed);
        self.moved.notify_waiters();
    }

    /// Runs `body`, and advances the clock whenever it waits. Returns `None` if it has not ended after a minute.
    pub(super) async fn run_advancing<T>(&self, body: impl Future<Output = T>) -> Option<T> {
        let mut body = Box::pin(body);
        for _ in 0..120 {
            if let Some(result) = timeout_after(2, &mut body).await {
                return Some(result);
            }
            self.advance(SECOND / 2);
        }
        None
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Mono {
        Mono(self.now_us() * 1_000)
    }

    fn wall(&self) -> WallMs {
        WallMs(self.wall_us() / MILLI)
    }

    fn wall_ns(&self) -> u64 {
        self.wall_us() * 1_000
    }

    fn sleep_until(&self, deadline: Mono) -> Fut<'_, ()> {
        Box::pin(async move {
            while self.now() < deadline {
                self.moved.notified().await;
            }
        })
    }
}
