//! Finds the streams that requests name without a key.

use sierradb::ReadError;
use sierradb::internal::Ids;
use sierradb_cluster::Recency;
use sierradb_protocol::{PartitionId, StreamId};
use uuid::Uuid;

use super::store::Store;

/// Where a request looks for its stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Place {
    /// In the partition of the request's key.
    Keyed(PartitionId),
    /// In any partition, beginning with that of the stream's default key.
    Home(PartitionId),
}

impl Place {
    pub(crate) fn new(partition: PartitionId, key: Option<Uuid>) -> Self {
        key.map_or(Self::Home(partition), |_| Self::Keyed(partition))
    }

    pub(crate) fn partition(self) -> PartitionId {
        let (Self::Keyed(partition) | Self::Home(partition)) = self;
        partition
    }
}

impl Store {
    /// The recency of a read that begins now.
    pub(crate) fn now(&self) -> Recency {
        self.node().map_or(Recency::Known, |node| Recency::Since(node.now()))
    }

    pub(crate) fn ids(&self, recency: Recency) -> Ids<'_> {
        self.node().map_or_else(|| self.local().ids(), |node| node.ids(recency))
    }

    pub(crate) fn ids_for_writes(&self) -> Ids<'_> {
        self.node().map_or_else(|| self.local().ids(), |node| node.ids_for_writes())
    }

    /// Returns the home of a stream, unless it is certain that the stream can only be there.
    fn uncertain_home(&self, place: Place, id: &StreamId) -> Option<PartitionId> {
        let (Place::Home(home), local) = (place, self.local()) else { return None };
        let is_here = || local.known_stream_len(home, id).is_some_and(|len| len > 0);
        (local.may_have_foreign_streams() && (local.may_have_ambiguous_ids() || !is_here()))
            .then_some(home)
    }

    /// Whether a read of the stream at `place` must be followed by [`Self::find_after_miss`] if it finds nothing.
    pub(crate) fn may_be_elsewhere(&self, place: Place, id: &StreamId) -> bool {
        self.uncertain_home(place, id).is_some()
    }

    /// Returns the partition to read for a stream.
    pub(crate) async fn find(&self, place: Place, id: &StreamId) -> Result<PartitionId, ReadError> {
        let Some(home) = self.uncertain_home(place, id) else { return Ok(place.partition()) };
        Ok(Box::pin(self.ids(self.now()).locate(id, home)).await?.partition)
    }

    /// Returns the place to read first. Unlike [`Self::find`], it costs nothing unless an id names several streams.
    pub(crate) async fn first_place(
        &self,
        place: Place,
        id: &StreamId,
    ) -> Result<Place, ReadError> {
        match self.local().may_have_ambiguous_ids() {
            true => self.find(place, id).await.map(Place::Keyed),
            false => Ok(place),
        }
    }

    /// Returns the other partition to read, if any, after a read at `place` that `began` then has found nothing.
    pub(crate) async fn find_after_miss(
        &self,
        place: Place,
        id: &StreamId,
        began: Recency,
    ) -> Result<Option<PartitionId>, ReadError> {
        let Some(home) = self.uncertain_home(place, id) else { return Ok(None) };
        let found = Box::pin(self.ids(began).locate_after_miss(id, home)).await?;
        Ok(Some(found).filter(|it| *it != home))
    }

    /// Returns the last version of a stream.
    pub(crate) async fn find_version(
        &self,
        place: Place,
        id: &StreamId,
    ) -> Result<Option<u64>, ReadError> {
        let (began, place) = (self.now(), self.first_place(place, id).await?);
        if let Some(last) = self.stream_version(place.partition(), id).await? {
            return Ok(Some(last));
        }
        match self.find_after_miss(place, id, began).await? {
            Some(partition) => self.stream_version(partition, id).await,
            None => Ok(None),
        }
    }
}
