//! The stream ids of a single node, which has all buckets.

use std::sync::{Arc, Weak};

use sierradb_io::{Fut, TaskName};
use sierradb_protocol::{PartitionId, StreamId};

use super::{Backfill, Buckets, Ids};
use crate::base::error::{AppendError, ReadError};
use crate::base::event::{Direction, EventRecord, ReadRange};
use crate::base::features::Feature;
use crate::base::limits::BACKFILL_RETRY_PAUSE;
use crate::base::pointer::{IdRequest, IdResolver, Verdict};
use crate::base::search_query::{Matches, Search};
use crate::base::transaction::Transaction;
use crate::store::Store;
use crate::store::engine::Engine;

/// Reads the local buckets as they are. The handle must see notes and trimmed events.
impl Buckets for Engine {
    fn local(&self) -> &Engine {
        self
    }

    fn holders<'a>(
        &'a self,
        partitions: &'a [PartitionId],
        id: &'a StreamId,
    ) -> Fut<'a, Result<Vec<PartitionId>, ReadError>> {
        Box::pin(async move {
            let mut holders = Vec::new();
            for partition in partitions {
                holders.extend(self.stream_version(*partition, id).await?.map(|_| *partition));
                tokio::task::consume_budget().await;
            }
            Ok(holders)
        })
    }

    fn last_event<'a>(
        &'a self,
        partition: PartitionId,
        id: &'a StreamId,
    ) -> Fut<'a, Result<Option<EventRecord>, ReadError>> {
        Box::pin(async move {
            let Some(last) = self.stream_version(partition, id).await? else { return Ok(None) };
            let range = ReadRange { direction: Direction::Backward, ..ReadRange::from(last, 1) };
            Ok(self.read_stream(partition, id, range).await?.events.pop())
        })
    }

    fn search<'a>(
        &'a self,
        partition: PartitionId,
        search: &'a Search,
        start: u64,
        count: usize,
    ) -> Fut<'a, Result<Matches, ReadError>> {
        Box::pin(self.0.search(partition, search, ReadRange::from(start, count)))
    }

    fn append(&self, notes: Transaction) -> Fut<'_, Result<(), AppendError>> {
        Box::pin(async move { self.begin_append(notes).await.map(drop) })
    }

    fn enable(&self, feature: Feature) -> Fut<'_, Result<(), AppendError>> {
        Box::pin(async move {
            if self.features().contains(feature) {
                return Ok(());
            }
            self.require_features(feature.into())
                .await
                .map_err(|error| self.manifest_error(&error))?;
            self.record_feature(feature).await
        })
    }
}

impl Engine {
    /// Returns the stream ids in the local buckets.
    pub fn ids(&self) -> Ids<'static> {
        Ids::new(self.with_notes().with_trimmed())
    }

    /// Makes a single node check the stream ids of its appends. Call it before the first one. If the node needs a
    /// [`Backfill`], that runs until it is done or the database is closed.
    pub fn guard_stream_ids(&self) {
        self.set_id_resolver(Box::new(LocalResolver(Arc::downgrade(&self.store))));
        if self.has_all_pointers() || self.hidden_partition(0).is_none() {
            return;
        }
        // The task must not keep the database open.
        let (store, io) = (Arc::downgrade(&self.store), self.store.io.clone());
        let work = async move {
            let mut backfill = Backfill::default();
            while let Some(database) = store.upgrade().map(Self::from_store) {
                if backfill.step(&database.ids()).await {
                    if database.record_all_pointers().await.is_ok() {
                        return;
                    }
                    drop(database);
                    io.sleep(BACKFILL_RETRY_PAUSE).await;
                }
            }
        };
        let stop = self.store.stop.clone();
        let body = async move { stop.run_until_cancelled(work).await.unwrap_or_default() };
        self.store.io.spawner().spawn(TaskName { role: "backfill", key: 0 }, Box::pin(body));
    }
}

/// The resolver of a single node. It does not keep the database open between requests.
#[derive(Debug)]
struct LocalResolver(Weak<Store>);

impl IdResolver for LocalResolver {
    fn resolve<'a>(&'a self, requests: &'a [IdRequest]) -> Fut<'a, Vec<Verdict>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(store) => Engine::from_store(store).ids().resolve(requests).await,
                None => vec![Verdict::Failed(AppendError::Closing); requests.len()],
            }
        })
    }
}
