//! Measures subscription lag. A subscription only records its position; the lag is computed during a metrics scrape or
//! `INFO`.
//!
//! There are two lags. The *unsent* lag counts events that the server has not queued for the client yet. The *consumer*
//! lag also counts events that are queued or sent but not confirmed. If the subscription has a window or has ever
//! received an `EACK`, only `EACK` confirms an event. Otherwise an event is confirmed when its frame is written to the
//! socket.
#![cfg_attr(not(feature = "http"), expect(dead_code, reason = "only metrics show the unsent lag"))]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb::ReadError;
use sierradb::internal::{Source, Sources, Subject};
use uuid::Uuid;

use crate::base::clients::Client;
use crate::base::limits::{LAG_SUBSCRIPTIONS, LAG_TIMEOUT};
use crate::base::mutex::lock;
use crate::read::batch::{SourceBatch, read_unfiltered};
use crate::serve::shared::Shared;
use crate::serve::subscription::handle::Subscription;

/// The maximum number of unconfirmed batches whose timestamps a subscription tracks. At the limit, adjacent batches are
/// merged, which can overestimate the lag's age but never underestimates it.
const REMEMBERED_BATCHES: usize = 64;

/// The registry of subscription positions for lag metrics. It tracks at most [`LAG_SUBSCRIPTIONS`] subscriptions.
#[derive(Debug, Default)]
pub(crate) struct LagRegistry(Mutex<BTreeMap<Uuid, Arc<TrackedSubscription>>>);

/// A guard for one subscription's entry in [`LagRegistry`]. Dropping it removes the entry.
pub(crate) struct LagTracker<'a> {
    all: &'a LagRegistry,
    tracked: Arc<TrackedSubscription>,
}

#[derive(Debug)]
struct TrackedSubscription {
    subscription: Arc<Subscription>,
    client: Arc<Client>,
    progress: Mutex<Progress>,
}

/// The state of a subscription after its last complete batch.
#[derive(Debug, Clone)]
struct Progress {
    sources: Vec<Source>,
    next_cursor: u64,
    batches: SentBatches,
}

/// Batches that may have unconfirmed events, oldest first.
#[derive(Debug, Clone, Default)]
struct SentBatches(Vec<SentBatch>);

#[derive(Debug, Clone, Copy)]
struct SentBatch {
    /// The cursor of the batch's last event, plus one.
    next_cursor: u64,
    oldest_timestamp_ns: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Lag {
    pub(crate) subscription: Uuid,
    pub(crate) client_id: u64,
    pub(crate) client_address: SocketAddr,
    pub(crate) unsent_events: u64,
    /// The age of the oldest unsent event in the stream or partition that has the most unsent events.
    pub(crate) unsent_age: Duration,
    pub(crate) unconfirmed_events: u64,
    /// The age of the oldest batch with an unconfirmed event, or `unsent_age` if that is greater.
    pub(crate) unconfirmed_age: Duration,
}

impl<'a> LagTracker<'a> {
    pub(crate) fn register(
        shared: &'a Shared,
        subscription: &Arc<Subscription>,
        client: Arc<Client>,
        sources: &Sources,
    ) -> Option<Self> {
        let sources = sources.iter().cloned().collect();
        let progress =
            Mutex::new(Progress { sources, next_cursor: 0, batches: SentBatches::default() });
        let (id, subscription) = (subscription.id, Arc::clone(subscription));
        let tracked = Arc::new(TrackedSubscription { subscription, client, progress });
        let mut all = lock(&shared.lags.0);
        (all.len() < LAG_SUBSCRIPTIONS).then(|| {
            all.insert(id, Arc::clone(&tracked));
            Self { all: &shared.lags, tracked }
        })
    }

    /// Records the partitions that the streams of `sources` have moved to.
    pub(crate) fn follow(&self, sources: &Sources) {
        lock(&self.tracked.progress).sources = sources.iter().cloned().collect();
    }

    /// Records that the frames of `batch`, which was read from `source`, are queued.
    pub(crate) fn advance(&self, source: &Source, batch: &SourceBatch) {
        let subscription = &self.tracked.subscription;
        let (next_cursor, confirmed) =
            (subscription.next_cursor(), subscription.first_unconfirmed());
        let is_it =
            |it: &&mut Source| it.partition == source.partition && it.subject == source.subject;
        let mut progress = lock(&self.tracked.progress);
        if let Some(place) = progress.sources.iter_mut().find(is_it) {
            place.next = batch.next;
        }
        if let Some(first) = batch.events.first().filter(|_| next_cursor > progress.next_cursor) {
            let sent = SentBatch { next_cursor, oldest_timestamp_ns: first.timestamp_ns };
            progress.batches.push(sent, confirmed);
        }
        progress.next_cursor = next_cursor;
    }
}

impl Drop for LagTracker<'_> {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.tracked.subscription.id);
    }
}

impl SentBatches {
    /// Records a newly sent batch, and forgets the batches whose cursors are all below `confirmed`.
    fn push(&mut self, batch: SentBatch, confirmed: u64) {
        self.0.drain(..self.0.partition_point(|it| it.next_cursor <= confirmed));
        if self.0.len() == REMEMBERED_BATCHES {
            let merged = self.0.as_chunks().0.iter().map(|[older, newer]| SentBatch {
                next_cursor: newer.next_cursor,
                oldest_timestamp_ns: older.oldest_timestamp_ns.min(newer.oldest_timestamp_ns),
            });
            self.0 = merged.collect();
        }
        self.0.push(batch);
    }

    fn oldest_timestamp_ns(&self, confirmed: u64) -> Option<u64> {
        self.0.iter().filter(|it| it.next_cursor > confirmed).map(|it| it.oldest_timestamp_ns).min()
    }
}

/// Measures the lag of each tracked subscription. Subscriptions that are not reached within [`LAG_TIMEOUT`] are
/// omitted.
pub(crate) async fn measure(shared: &Shared) -> Vec<Lag> {
    let all = lock(&shared.lags.0).clone();
    let mut lags = Vec::new();
    let each = async {
        for tracked in all.values() {
            lags.extend(measure_one(shared, tracked).await);
        }
    };
    shared.io.timeout(LAG_TIMEOUT, each).await;
    lags
}

async fn measure_one(shared: &Shared, tracked: &TrackedSubscription) -> Result<Lag, ReadError> {
    let Progress { sources, next_cursor, batches } = lock(&tracked.progress).clone();
    let (store, feed) = (&shared.database, shared.database.local().watch_all());
    let (mut unsent_events, mut worst) = (0, (0, None));
    for source in &sources {
        tokio::task::consume_budget().await; // cached lookups never yield, which would starve clients
        let end = match &source.subject {
            Subject::Partition => feed.watermark(source.partition),
            Subject::Stream(stream) => {
                store.stream_version(source.partition, stream).await?.map_or(0, |last| last + 1)
            }
        };
        let behind = end.saturating_sub(source.next);
        unsent_events += behind;
        if behind > worst.0 {
            worst = (behind, Some(source));
        }
    }
    let age = |since_ns| Duration::from_nanos(shared.io.clock().wall_ns().saturating_sub(since_ns));
    let mut unsent_age = Duration::ZERO;
    if let Some(source) = worst.1
        && let Some(next) = read_unfiltered(store, source, 1, 1).await?.events.first()
    {
        unsent_age = age(next.timestamp_ns);
    }
    // `confirmed` may exceed `next_cursor` if the client has confirmed part of a batch that is still being queued.
    let confirmed = tracked.subscription.first_unconfirmed();
    let oldest_ns = batches.oldest_timestamp_ns(confirmed);
    Ok(Lag {
        subscription: tracked.subscription.id,
        client_id: tracked.client.id,
        client_address: tracked.client.addr,
        unsent_events,
        unsent_age,
        unconfirmed_events: (unsent_events + next_cursor).saturating_sub(confirmed),
        unconfirmed_age: oldest_ns.map_or(unsent_age, age).max(unsent_age),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_tracking_uses_bounded_memory_and_never_underestimates_age() {
        let mut batches = SentBatches::default();
        for cursor in 0..1_000 {
            batches.push(SentBatch { next_cursor: cursor + 1, oldest_timestamp_ns: cursor }, 10);
            assert!(batches.0.len() <= REMEMBERED_BATCHES);
        }
        assert_eq!(batches.oldest_timestamp_ns(10), Some(10));
        assert!((10..1_000).all(|at| batches.oldest_timestamp_ns(at).is_some_and(|it| it <= at)));
        assert_eq!(batches.oldest_timestamp_ns(999), Some(999));
        assert_eq!(batches.oldest_timestamp_ns(1_000), None);
    }
}
