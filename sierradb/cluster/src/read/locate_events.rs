//! Finds all events that share an id, for a user who may read only some of them.
//!
//! A node answers [`ReadRequest::Places`] with a stub for every such event, also for trimmed ones. A stub has only the
//! partition, the sequence and the stream.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use sierradb::{EventBatch, EventPlace, EventRecord, PartitionId, ReadError};
use uuid::Uuid;

use super::ReadRouter;
use crate::message::ReadRequest;

impl ReadRouter {
    pub(crate) async fn locate_events(
        self: &Arc<Self>,
        event_id: Uuid,
    ) -> Result<Vec<EventPlace>, ReadError> {
        let in_bucket = |bucket_id| async move {
            let here = self.locate_locally(bucket_id, event_id, true).await;
            let Err(error) = here else { return here };
            let question = ReadRequest::Places { bucket_id, event_id };
            let batch = self.remote_events(PartitionId::new(bucket_id), question, error).await?;
            Ok(batch.events.into_iter().map(event_location).collect())
        };
        let found = try_join_all((0..self.cx.database.bucket_count()).map(in_bucket)).await?;
        let mut places: Vec<EventPlace> = found.into_iter().flatten().collect();
        places.sort_by_key(|place| place.partition_id);
        places.dedup();
        Ok(places)
    }

    /// Returns the positions of the events with this id in all local buckets. Only `bucket_id` is caught up first, so
    /// events in other buckets may be missing.
    async fn locate_locally(
        &self,
        bucket_id: u16,
        event_id: Uuid,
        may_leave: bool,
    ) -> Result<Vec<EventPlace>, ReadError> {
        let handle = self.replicas.handle(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        self.await_read_index(PartitionId::new(bucket_id), may_leave).await?;
        let places = self.cx.database.locate_events(event_id).await?;
        if handle.retired.is_cancelled() {
            return Err(ReadError::NoLeader { bucket_id });
        }
        Ok(places)
    }

    /// Answers [`ReadRequest::Places`] with stub events that contain only the id, partition, sequence and stream of each
    /// match.
    pub(super) async fn locate_for_peer(
        &self,
        bucket_id: u16,
        event_id: Uuid,
    ) -> Result<EventBatch, ReadError> {
        let places = self.locate_locally(bucket_id, event_id, false).await?.into_iter();
        let events = places.map(|place| stub_event(event_id, place)).collect();
        Ok(EventBatch { events, has_more: false })
    }
}

fn stub_event(event_id: Uuid, place: EventPlace) -> EventRecord {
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

fn event_location(event: EventRecord) -> EventPlace {
    // Copy the stream id, so that the result does not keep the whole message in memory.
    let stream_id = Bytes::copy_from_slice(&event.stream_id);
    EventPlace::new(event.partition_id, event.partition_sequence, stream_id)
}
