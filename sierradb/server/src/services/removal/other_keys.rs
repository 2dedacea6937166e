//! Finds the streams that have the same id as an erased stream, but other partition keys.
//!
//! A partition has at most one stream with a given id, so this takes one lookup in each partition.

use futures_util::future::join_all;
use sierradb_protocol::{PartitionId, Refusal, StreamId};
use uuid::Uuid;

use super::RemovalService;
use super::message::{Outcome, Step, StreamRef, unexpected_reply};
use super::route::{bucket_of, run_step};
use crate::base::errors;
use crate::base::knobs::ERASURE_LOOKUPS;
use crate::base::limits::ERASURE_LOOKUP_TIME;

#[derive(Default)]
pub(super) struct OtherKeys {
    /// The partition keys under which the stream id was found, sorted.
    pub(super) keys: Vec<Uuid>,
    /// The number of partitions whose lookup has failed.
    pub(super) unchecked: u64,
}

/// Looks up the stream id in all partitions except `own`. Failed lookups are only counted, because an unavailable
/// bucket must not fail an erasure in another bucket.
pub(super) async fn find(service: &RemovalService, id: &StreamId, own: Option<u16>) -> OtherKeys {
    let buckets =
        (0..service.database.bucket_count()).map(|it| find_in_bucket(service, it, id, own));
    let mut all = OtherKeys::default();
    for found in join_all(buckets).await {
        all.keys.extend(found.keys);
        all.unchecked += found.unchecked;
    }
    all.keys.sort_unstable();
    all
}

async fn find_in_bucket(
    service: &RemovalService,
    bucket_id: u16,
    id: &StreamId,
    own: Option<u16>,
) -> OtherKeys {
    let partitions: Vec<_> =
        service.database.partitions_of(bucket_id).filter(|it| Some(it.get()) != own).collect();
    let mut found = OtherKeys { keys: Vec::new(), unchecked: partitions.len() as u64 };
    for partitions in partitions.chunks(ERASURE_LOOKUPS.get()) {
        let look = |it| {
            service.io.timeout(ERASURE_LOOKUP_TIME, Box::pin(key_in_partition(service, it, id)))
        };
        let outcomes = join_all(partitions.iter().copied().map(look)).await;
        if outcomes.iter().all(Option::is_none) {
            break;
        }
        for key in outcomes.into_iter().flatten().flatten() {
            found.keys.extend(key);
            found.unchecked -= 1;
        }
        tokio::task::consume_budget().await;
    }
    found
}

async fn key_in_partition(
    service: &RemovalService,
    partition: PartitionId,
    id: &StreamId,
) -> Result<Option<Uuid>, Refusal> {
    if service.database.stream_version(partition, id).await.map_err(errors::read_refusal)?.is_none()
    {
        return Ok(None);
    }
    let step = Step::Describe(StreamRef { partition: partition.get(), id: id.to_bytes() });
    match run_step(service, bucket_of(service, partition.get()), step).await? {
        Outcome::Described(found) => Ok(Some(found.key)),
        _ => Err(unexpected_reply()),
    }
}
