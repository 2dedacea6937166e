//! Finds the stream that an id names.

use futures_util::future::try_join_all;
use sierradb_protocol::{NOTICE_STREAM_PREFIX, PartitionId, StreamId};
use uuid::Uuid;

use super::Ids;
use crate::base::error::ReadError;
use crate::base::features::Feature;
use crate::base::pointer::{self, Pointer};
use crate::store::engine::Engine;

/// Where the stream of an id is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// The stream's partition, or the one that will probably create it.
    pub partition: PartitionId,
    /// Whether the stream exists, so that its partition is final.
    pub exists: bool,
}

/// The pointer of an id, and the streams that have the id.
pub(super) struct Survey {
    pub(super) home: PartitionId,
    /// The version of the last pointer, if the id has any.
    pub(super) version: Option<u64>,
    /// That pointer, unless a repair has lost it.
    pub(super) pointer: Option<Pointer>,
    /// The partitions that have a stream with the id.
    pub(super) holders: Vec<PartitionId>,
}

impl Survey {
    pub(super) fn pointed(&self) -> Option<PartitionId> {
        self.pointer?.partition()
    }

    /// Returns the partition of the stream that `id` names, or `None` if it has no stream or is ambiguous.
    pub(super) fn named(&self, id: &StreamId) -> Option<PartitionId> {
        let held =
            |partition: Option<PartitionId>| partition.filter(|it| self.holders.contains(it));
        match (self.holders.as_slice(), self.pointer) {
            ([only], _) => Some(*only),
            (_, Some(Pointer::Chosen(chosen))) => held(Some(chosen)),
            // Programs do not choose the keys of snapshots and notices, and any of their streams will do.
            ([first, ..], _) if is_derived(id) => {
                held(Some(self.home)).or_else(|| held(self.pointed())).or(Some(*first))
            }
            _ => None,
        }
    }
}

fn is_derived(id: &StreamId) -> bool {
    ["snapshot-", NOTICE_STREAM_PREFIX].iter().any(|it| id.as_str().starts_with(it))
}

impl Engine {
    /// Returns the partition of the default key of `id`.
    pub fn home_of(&self, id: &StreamId) -> PartitionId {
        self.partition_of_key(self.key_rule().key_of(id.as_bytes()))
    }

    /// Whether an id without a pointer can only name a stream in its home partition.
    pub fn has_all_pointers(&self) -> bool {
        self.partition_count() == 1 || self.features().contains(Feature::UniqueIds)
    }

    /// Whether a stream may be outside its home partition.
    pub fn may_have_foreign_streams(&self) -> bool {
        self.partition_count() > 1 && (self.may_have_pointers() || !self.has_all_pointers())
    }

    /// Whether an id may name another stream than the one in its home partition.
    pub fn may_have_ambiguous_ids(&self) -> bool {
        self.features().contains(Feature::AmbiguousIds)
    }

    /// Whether the logs may have pointers. A node of a cluster can hear of the feature after the first pointer.
    fn may_have_pointers(&self) -> bool {
        let feature = if self.store.is_standalone() { Feature::Pointers } else { Feature::Notes };
        self.features().contains(feature)
    }

    /// Returns the hidden partition that has the pointers of the ids with this home.
    pub(crate) fn pointer_partition(&self, home: PartitionId) -> Option<PartitionId> {
        self.hidden_partition(home.get() % self.bucket_count())
    }
}

impl Ids<'_> {
    /// Returns where the stream `id` is. `home` is the partition of its default key.
    ///
    /// # Errors
    /// [`ReadError::AmbiguousId`], or another [`ReadError`] if a bucket that may have the stream cannot be read.
    pub async fn locate(&self, id: &StreamId, home: PartitionId) -> Result<Location, ReadError> {
        self.locate_with(id, home, !self.local().has_all_pointers()).await
    }

    /// Like [`Self::locate`], but asks every partition for an older stream only if `searches` is set.
    pub(crate) async fn locate_with(
        &self,
        id: &StreamId,
        home: PartitionId,
        searches: bool,
    ) -> Result<Location, ReadError> {
        let is_here = match self.has_stream(home, id).await {
            // The stream's own reads return the events before the corruption, and then report it.
            Err(ReadError::Damaged { .. }) => {
                return Ok(Location { partition: home, exists: true });
            }
            found => found?,
        };
        let at_home = Location { partition: home, exists: is_here };
        if is_here && !self.local().may_have_ambiguous_ids() {
            return Ok(at_home);
        }
        let survey = self.read_pointer(id, home).await?;
        if survey.version.is_none() && (is_here || !searches) {
            return Ok(at_home);
        }
        self.locate_by(id, survey, searches).await
    }

    /// Returns the partition to read after a read of the stream `id` in its `home` has found no event. It is cheaper than
    /// [`Self::locate`].
    ///
    /// # Errors
    /// As [`Self::locate`].
    pub async fn locate_after_miss(
        &self,
        id: &StreamId,
        home: PartitionId,
    ) -> Result<PartitionId, ReadError> {
        if !self.local().has_all_pointers() {
            return Ok(self.locate(id, home).await?.partition);
        }
        match self.read_pointer(id, home).await? {
            Survey { version: None, .. } => Ok(home),
            survey => Ok(self.locate_by(id, survey, false).await?.partition),
        }
    }

    async fn locate_by(
        &self,
        id: &StreamId,
        mut survey: Survey,
        searches: bool,
    ) -> Result<Location, ReadError> {
        self.find_holders(id, &mut survey, searches).await?;
        match (survey.named(id), survey.holders.first()) {
            (Some(partition), _) => Ok(Location { partition, exists: true }),
            (None, Some(holder)) => {
                let key = self.key_in(*holder, id).await?;
                Err(ReadError::AmbiguousId { stream_id: id.detached(), key })
            }
            (None, None) => {
                Ok(Location { partition: survey.pointed().unwrap_or(survey.home), exists: false })
            }
        }
    }

    /// Returns the key of the stream `id`, or its default key if it does not exist.
    ///
    /// # Errors
    /// As [`Self::locate`].
    pub async fn key_of(&self, id: &StreamId) -> Result<Uuid, ReadError> {
        let default = self.local().key_rule().key_of(id.as_bytes());
        match self.locate(id, self.local().partition_of_key(default)).await? {
            Location { partition, exists: true } => self.key_in(partition, id).await,
            Location { exists: false, .. } => Ok(default),
        }
    }

    /// Returns the key of a stream that exists.
    pub(super) async fn key_in(
        &self,
        partition: PartitionId,
        id: &StreamId,
    ) -> Result<Uuid, ReadError> {
        let last = self.0.last_event(partition, id).await?;
        // Only a replica that was replaced meanwhile can lack the stream.
        Ok(last.ok_or(ReadError::NoLeader { bucket_id: self.bucket_of(partition) })?.partition_key)
    }

    /// Begins a survey of `id`, without its holders.
    pub(super) async fn read_pointer(
        &self,
        id: &StreamId,
        home: PartitionId,
    ) -> Result<Survey, ReadError> {
        let hidden = self.local().pointer_partition(home);
        let last = match hidden.filter(|_| self.local().may_have_pointers()) {
            Some(hidden) => self.0.last_event(hidden, &pointer::stream_of(id)).await?,
            None => None,
        };
        let pointer = last.as_ref().and_then(|it| Pointer::decode(&it.event_name, &it.payload));
        Ok(Survey { home, version: last.map(|it| it.stream_version), pointer, holders: Vec::new() })
    }

    /// Completes a survey. It asks every partition if `searches` is set, or if the pointer names none.
    pub(super) async fn find_holders(
        &self,
        id: &StreamId,
        survey: &mut Survey,
        searches: bool,
    ) -> Result<(), ReadError> {
        let (partitions, buckets) = (self.local().partition_count(), self.local().bucket_count());
        let asked: Vec<Vec<PartitionId>> = match (survey.version, survey.pointed()) {
            (None, _) if !searches => vec![vec![survey.home]],
            (_, Some(pointed)) if !searches => vec![vec![survey.home], vec![pointed]],
            _ => {
                let of_bucket = |it| (it..partitions).step_by(buckets.into()).map(PartitionId::new);
                (0..buckets).map(|it| of_bucket(it).collect()).collect()
            }
        };
        survey.holders =
            try_join_all(asked.iter().map(|it| self.0.holders(it, id))).await?.concat();
        survey.holders.sort_unstable();
        survey.holders.dedup();
        Ok(())
    }
}
