//! Tracks whether a worker gets its replies, and what its handlers do to it.

use std::sync::Mutex;
use std::time::Duration;

use super::error::Error;
use super::limits::{BLOCKING_POLL_MIN, HEALTHY_REQUEST_MAX};
use crate::base::sync::lock;
use crate::base::system::Stopwatch;

#[derive(Debug, Default)]
pub(super) struct Health(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The start of each request in flight. A consumer has at most two.
    requests: Vec<Stopwatch>,
    has_request_failed: bool,
    has_projection_failed: bool,
    /// The number of handlers that still run after their timeout.
    abandoned: usize,
    last_block: Option<Block>,
}

/// A time for which a handler has kept a thread of the runtime.
#[derive(Debug, Clone, Copy)]
struct Block {
    ended: Stopwatch,
    duration: Duration,
}

impl Health {
    pub(super) fn is_good(&self) -> bool {
        let state = lock(&self.0);
        !state.has_request_failed
            && !state.has_projection_failed
            && state.abandoned == 0
            && state.requests.iter().all(|it| it.elapsed() < HEALTHY_REQUEST_MAX)
    }

    /// Runs a request with its retries. Only a worker that has stopped cancels one.
    pub(super) async fn watch<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let started = Stopwatch::start();
        lock(&self.0).requests.push(started);
        let reply = request.await;
        let mut state = lock(&self.0);
        if let Some(index) = state.requests.iter().position(|it| *it == started) {
            state.requests.swap_remove(index);
        }
        state.has_request_failed = reply.is_err();
        reply
    }

    pub(super) fn set_projection_failed(&self, has_failed: bool) {
        lock(&self.0).has_projection_failed = has_failed;
    }

    pub(super) fn abandoned(&self) -> usize {
        lock(&self.0).abandoned
    }

    pub(super) fn add_abandoned(&self) {
        lock(&self.0).abandoned += 1;
    }

    pub(super) fn remove_abandoned(&self) {
        lock(&self.0).abandoned -= 1;
    }

    pub(super) fn record_poll(&self, began: Stopwatch) {
        let duration = began.elapsed();
        if duration >= BLOCKING_POLL_MIN {
            let last = &mut lock(&self.0).last_block;
            // A short block must not hide the long one just before it.
            let earlier = last.filter(|it| it.ended.elapsed() < duration + BLOCKING_POLL_MIN);
            let duration = earlier.map_or(duration, |it| it.duration.max(duration));
            *last = Some(Block { ended: Stopwatch::start(), duration });
        }
    }

    /// Returns how long a handler has blocked the runtime, if it has done so since this moment.
    pub(super) fn blocked_since(&self, moment: Stopwatch) -> Option<Duration> {
        let block = lock(&self.0).last_block?;
        (block.ended.elapsed() <= moment.elapsed()).then_some(block.duration)
    }
}
