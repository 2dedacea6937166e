//! Finds all events that share an id, for a user who may read only some of them.
//!
//! A node that answers [`Question::EventIn`] sends the event that it has found, and after it a stub for every event with
//! the same id. A stub has only the partition, the sequence and the stream. Older nodes read only the first event of an
//! answer and send no stubs, so both versions understand each other.

use bytes::Bytes;
use sierradb::{EventBatch, EventPlace, EventRecord, PartitionId, ReadError};
use uuid::Uuid;

use crate::message::read::Question;
use crate::node::{Node, Shared};

impl Node {
    /// As [`Database::locate_events`](sierradb::Database::locate_events), of all that is committed.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn locate_events(&self, event_id: Uuid) -> Result<Vec<EventPlace>, ReadError> {
        let shared = &self.shared;
        let mut places = Vec::new();
        for bucket_id in 0..shared.database.bucket_count() {
            let found = match shared.locate_here(bucket_id, event_id).await {
                Ok(found) => found,
                Err(error) => {
                    let question = Question::EventIn { bucket_id, event_id };
                    let batch = shared.ask(PartitionId::new(bucket_id), question, error).await?;
                    batch.events.into_iter().map(place_of).collect()
                }
            };
            places.extend(found);
            places.sort_by_key(|place: &EventPlace| place.partition_id);
            places.dedup();
        }
        Ok(places)
    }
}

impl Shared {
    /// The events with this id in the buckets of this node. The list is complete for `bucket_id`.
    async fn locate_here(
        &self,
        bucket_id: u16,
        event_id: Uuid,
    ) -> Result<Vec<EventPlace>, ReadError> {
        let handle = self.replicas.handle(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        self.caught_up(PartitionId::new(bucket_id), true).await?;
        let places = self.database.locate_events(event_id).await?;
        if handle.retired.is_cancelled() {
            return Err(ReadError::NoLeader { bucket_id });
        }
        Ok(places)
    }

    /// The answer to [`Question::EventIn`] that begins with `first`.
    pub(super) async fn with_same_id(&self, first: Option<EventRecord>) -> EventBatch {
        let Some(first) = first else { return EventBatch { events: Vec::new(), has_more: false } };
        // Corruption elsewhere must not hide the event that was found.
        let places = self.database.locate_events(first.event_id).await.unwrap_or_default();
        let others = places.into_iter().filter(|place| place.partition_id != first.partition_id);
        let stubs: Vec<_> = others.map(|place| stub(first.event_id, place)).collect();
        EventBatch { events: std::iter::once(first).chain(stubs).collect(), has_more: false }
    }
}

fn stub(event_id: Uuid, place: EventPlace) -> EventRecord {
    EventRecord {
        event_id,
        partition_key: Uuid::nil(),
        partition_id: place.partition_id,
        transaction_id: Uuid::nil(),
        partition_sequence: place.partition_sequence,
        stream_version: 0,
        timestamp_ns: 0,
        stream_id: place.stream_id,
        event_name: Bytes::new(),
        metadata: Bytes::new(),
        payload: Bytes::new(),
        extensions: Bytes::new(),
    }
}

fn place_of(event: EventRecord) -> EventPlace {
    // A copy, so that the place does not keep the whole message in memory.
    let stream_id = Bytes::copy_from_slice(&event.stream_id);
    EventPlace::new(event.partition_id, event.partition_sequence, stream_id)
}
