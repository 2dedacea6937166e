//! Event id generation, timing and retry backoff. No other module of this crate uses the system clock or randomness.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a client runs in an application, not in a simulation"
)]

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use sierradb_protocol::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_from};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};
use uuid::Uuid;

/// Generates an event id that embeds the partition hash of `partition_key`, which makes lookups by id fast.
pub(crate) fn new_event_id(partition_key: Uuid) -> Uuid {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let unix_ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    let (high, low) = Uuid::new_v4().as_u64_pair();
    let [a, b, ..] = high.to_le_bytes();
    let hash = uuid_to_partition_hash(partition_key);
    uuid_v7_with_partition_hash_from(unix_ms, u16::from_le_bytes([a, b]), low, hash)
}

/// Returns the current Tokio runtime, for spawning tasks that outlive the caller.
pub(crate) fn runtime() -> Handle {
    Handle::current()
}

/// A task that is cancelled when this handle is dropped.
pub(crate) struct Task<T>(JoinHandle<T>);

pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task(runtime().spawn(work))
}

impl<T> Task<T> {
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(crate) async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = T>,
) -> std::io::Result<T> {
    Ok(tokio::time::timeout(limit, work).await?)
}

pub(crate) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Converts a duration to milliseconds, capped at the largest number that the server accepts.
pub(crate) fn milliseconds(time: Duration) -> u64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX).unsigned_abs()
}

pub(crate) fn doubled(time: Duration, count: u32) -> Duration {
    time.saturating_mul(2_u32.saturating_pow(count))
}

/// Returns 32 hexadecimal digits that no other call returns.
pub(crate) fn random_name() -> String {
    Uuid::new_v4().simple().to_string()
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The backoff state and time limit of a retry loop.
#[derive(Debug)]
pub(crate) struct Backoff {
    /// When the first attempt failed. That attempt does not count towards the time limit, because it may have been a
    /// long blocking read.
    since: Option<Instant>,
    give_up_after: Duration,
    pause: Duration,
}

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

impl Backoff {
    pub(crate) fn new(give_up_after: Duration) -> Self {
        Self { since: None, give_up_after, pause: FIRST_PAUSE }
    }

    /// Creates a loop whose time limit includes its first attempt.
    pub(crate) fn starting_now(give_up_after: Duration, first_pause: Duration) -> Self {
        Self { since: Some(Instant::now()), give_up_after, pause: first_pause }
    }

    pub(crate) fn time_left(&mut self) -> Duration {
        self.give_up_after.saturating_sub(self.since.get_or_insert_with(Instant::now).elapsed())
    }

    /// Sleeps before the next attempt, with exponential backoff and jitter. Returns false if the time limit has passed.
    pub(crate) async fn wait_for_retry(&mut self) -> bool {
        let left = self.time_left();
        if left.is_zero() {
            return false;
        }
        let [chance, ..] = Uuid::new_v4().into_bytes();
        let pause = self.pause.mul_f64(0.5 + f64::from(chance) / 512.0);
        tokio::time::sleep(pause.min(left)).await;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_ids_are_unique_and_embed_the_partition_hash() {
        let key = Uuid::from_u128(0x550e_8400_e29b_41d4_a716_4466_5544_0000);
        let [one, other] = [(); 2].map(|()| new_event_id(key));
        assert_ne!(one, other);
        assert_eq!(uuid_to_partition_hash(one), uuid_to_partition_hash(key));
        assert_eq!(one.get_version_num(), 7);
    }

    #[tokio::test]
    async fn retries_stop_at_the_time_limit() {
        assert!(!Backoff::new(Duration::ZERO).wait_for_retry().await);
        let mut attempts = Backoff::new(Duration::from_millis(30));
        let mut count = 0;
        while attempts.wait_for_retry().await {
            count += 1;
        }
        assert!((1..10).contains(&count), "{count}");
    }
}
