//! What the protocol of stream ids needs from the buckets of a database.

use sierradb_io::Fut;
use sierradb_protocol::{PartitionId, StreamId};

use crate::base::error::{AppendError, ReadError};
use crate::base::event::EventRecord;
use crate::base::features::Feature;
use crate::base::search_query::{Matches, Search};
use crate::base::transaction::Transaction;
use crate::store::engine::Engine;

/// The buckets of a database, wherever they are. Reads see notes and trimmed events.
pub trait Buckets: Send + Sync {
    /// The local database, for its settings and features.
    fn local(&self) -> &Engine;

    /// Returns those of `partitions`, which are in one bucket, that have the stream `id`.
    fn holders<'a>(
        &'a self,
        partitions: &'a [PartitionId],
        id: &'a StreamId,
    ) -> Fut<'a, Result<Vec<PartitionId>, ReadError>>;

    /// Returns the last event of a stream.
    fn last_event<'a>(
        &'a self,
        partition: PartitionId,
        id: &'a StreamId,
    ) -> Fut<'a, Result<Option<EventRecord>, ReadError>>;

    /// Returns up to `count` matches from the sequence `start` on.
    fn search<'a>(
        &'a self,
        partition: PartitionId,
        search: &'a Search,
        start: u64,
        count: usize,
    ) -> Fut<'a, Result<Matches, ReadError>>;

    /// Appends notes. They must not wait for any append of a client, because that may wait for them.
    fn append(&self, notes: Transaction) -> Fut<'_, Result<(), AppendError>>;

    /// Enables a feature, so that its notes may be appended.
    fn enable(&self, feature: Feature) -> Fut<'_, Result<(), AppendError>>;
}

/// The stream ids of a database.
pub struct Ids<'a>(pub(super) Box<dyn Buckets + 'a>);

impl std::fmt::Debug for Ids<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ids").finish_non_exhaustive()
    }
}

impl<'a> Ids<'a> {
    /// Returns the stream ids in `buckets`.
    pub fn new(buckets: impl Buckets + 'a) -> Self {
        Self(Box::new(buckets))
    }

    pub(super) fn local(&self) -> &Engine {
        self.0.local()
    }

    pub(super) fn bucket_of(&self, partition: PartitionId) -> u16 {
        partition.get() % self.local().bucket_count()
    }

    pub(super) async fn has_stream(
        &self,
        partition: PartitionId,
        id: &StreamId,
    ) -> Result<bool, ReadError> {
        Ok(!self.0.holders(&[partition], id).await?.is_empty())
    }
}
