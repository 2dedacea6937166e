//! How far subscriptions are behind. They only note where they are; whoever asks does the rest.
#![cfg_attr(not(feature = "http"), expect(dead_code, reason = "only metrics ask"))]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sierradb::{ReadError, Source, Sources, Subject};
use uuid::Uuid;

use crate::limits::{LAG_SUBSCRIPTIONS, LAG_TIMEOUT};
use crate::shared::Shared;
use crate::subscription::read::read_on;

type Places = Arc<Mutex<Vec<Source>>>;

/// Where subscriptions are: at most [`LAG_SUBSCRIPTIONS`], and none if nobody can ask.
#[derive(Debug, Default)]
pub(crate) struct Positions(Mutex<BTreeMap<Uuid, Places>>);

/// The place of one among them, for as long as this lives.
pub(crate) struct Position<'a> {
    all: &'a Positions,
    id: Uuid,
    places: Places,
}

/// What a subscription has yet to be sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lag {
    pub(crate) subscription: Uuid,
    pub(crate) events: u64,
    /// Of the next event in the stream or partition that is most behind.
    pub(crate) age: Duration,
}

impl<'a> Position<'a> {
    pub(crate) fn enter(shared: &'a Shared, id: Uuid, sources: &Sources) -> Option<Self> {
        shared.config.http_address.as_ref()?;
        let places = Arc::new(Mutex::new(sources.iter().cloned().collect()));
        let mut all = lock(&shared.positions.0);
        (all.len() < LAG_SUBSCRIPTIONS).then(|| {
            all.insert(id, Arc::clone(&places));
            Self { all: &shared.positions, id, places }
        })
    }

    /// All of `source` before `next` is on its way.
    pub(crate) fn advance(&self, source: &Source, next: u64) {
        let is_it =
            |it: &&mut Source| it.partition == source.partition && it.subject == source.subject;
        if let Some(place) = lock(&self.places).iter_mut().find(is_it) {
            place.next = next;
        }
    }
}

impl Drop for Position<'_> {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.id);
    }
}

/// The lags that can be found out within [`LAG_TIMEOUT`].
pub(crate) async fn measure(shared: &Shared) -> Vec<Lag> {
    let all = lock(&shared.positions.0).clone();
    let mut lags = Vec::new();
    let each = async {
        for (id, places) in all {
            let sources = lock(&places).clone();
            lags.extend(measure_one(shared, id, &sources).await);
        }
    };
    shared.io.timeout(LAG_TIMEOUT, each).await;
    lags
}

async fn measure_one(shared: &Shared, id: Uuid, sources: &[Source]) -> Result<Lag, ReadError> {
    let (store, feed) = (&shared.database, shared.database.watch_all());
    let (mut events, mut worst) = (0, (0, None));
    for source in sources {
        tokio::task::consume_budget().await; // all of it may be in memory, and clients wait
        let end = match &source.subject {
            Subject::Partition => feed.watermark(source.partition),
            Subject::Stream(stream) => {
                store.stream_version(source.partition, stream).await?.map_or(0, |last| last + 1)
            }
        };
        let behind = end.saturating_sub(source.next);
        events += behind;
        if behind > worst.0 {
            worst = (behind, Some(source));
        }
    }
    let mut age = Duration::ZERO;
    if let Some(source) = worst.1
        && let Some(next) = read_on(store, source, 1, 1).await?.events.first()
    {
        age = Duration::from_nanos(shared.io.clock().wall_ns().saturating_sub(next.timestamp_ns));
    }
    Ok(Lag { subscription: id, events, age })
}

/// What is under these locks is changed in one step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
