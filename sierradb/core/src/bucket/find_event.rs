//! Finds an event by its id. The search starts in the *hinted* partition, which is derived from the partition hash
//! embedded in the id.
//!
//! Ids are unique only within a partition. If several events have the id, all nodes return the same event: the match in
//! the hinted partition, or otherwise the match in the lowest-numbered partition.
//!
//! The hash is in bits 46 to 61 of the id.

use std::sync::Arc;

use sierradb_protocol::PartitionId;
use uuid::Uuid;

use crate::base::error::ReadError;
use crate::base::event::{EventPlace, EventRecord};
use crate::bucket::state::Bucket;
use crate::cache::parsed_frames::VerifiedFrame;
use crate::index::lookup::PartitionScope;
use crate::read::select_events::find_record;
use crate::read::visibility::ReadMode;

/// Looks for `event_id` in partition `hinted`, then in all other partitions.
///
/// # Errors
/// Fails with [`ReadError`] if the event cannot be read, or if it is not found but a corrupt bucket might contain it.
pub(crate) async fn read_event(
    buckets: &[Arc<Bucket>],
    hinted: PartitionId,
    event_id: Uuid,
    showing: ReadMode,
) -> Result<Option<EventRecord>, ReadError> {
    let count = buckets.first().map_or(1, |bucket| bucket.segment_set.bucket_count());
    let first = hinted.get().checked_rem(count).unwrap_or(0);
    let hinted_bucket = buckets.iter().filter(|bucket| bucket.id == first);
    let others = buckets.iter().filter(|bucket| bucket.id != first);
    let mut uncertain = None;
    let mut lowest: Option<(&Bucket, VerifiedFrame)> = None;
    for bucket in hinted_bucket.chain(others) {
        let segment_set = &bucket.segment_set;
        let wanted = PartitionScope::Preferably(hinted.get());
        let found = match bucket.find_event(wanted, event_id).await {
            Ok(found) => found,
            // The event may still be found in another, healthy bucket.
            Err(error) => {
                uncertain.get_or_insert(error);
                continue;
            }
        };
        if let Some(frame) = found.frame {
            let partition = frame.header.partition;
            if partition == hinted.get() {
                return visible_record(bucket, &frame, event_id, showing).await;
            }
            if lowest.as_ref().is_none_or(|(_, known)| partition < known.header.partition) {
                lowest = Some((bucket, frame));
            }
        }
        if let Some(corruption) = found.corruption {
            uncertain.get_or_insert(segment_set.corruption_error(&corruption));
        }
    }
    match (lowest, uncertain) {
        (Some((bucket, frame)), _) => visible_record(bucket, &frame, event_id, showing).await,
        (None, Some(error)) => Err(error),
        (None, None) => Ok(None),
    }
}

/// Returns the location of every event with `event_id`.
///
/// # Errors
/// Fails with [`ReadError`] if a read fails, or if corrupt data might contain another such event.
pub(crate) async fn locate_events(
    buckets: &[Arc<Bucket>],
    event_id: Uuid,
) -> Result<Vec<EventPlace>, ReadError> {
    let mut places = Vec::new();
    for bucket in buckets {
        let found = bucket.find_event(PartitionScope::Every, event_id).await?;
        if let Some(corruption) = found.corruption {
            return Err(bucket.segment_set.corruption_error(&corruption));
        }
        places.extend(found.places);
    }
    Ok(places)
}

async fn visible_record(
    bucket: &Bucket,
    frame: &VerifiedFrame,
    event_id: Uuid,
    showing: ReadMode,
) -> Result<Option<EventRecord>, ReadError> {
    let visibility = bucket.visibility(PartitionId::new(frame.header.partition), showing).await?;
    find_record(frame, event_id, &visibility).map_err(|error| ReadError::Damaged {
        bucket_id: bucket.id,
        segment: 0,
        offset: frame.offset,
        cause: error.to_string(),
    })
}
