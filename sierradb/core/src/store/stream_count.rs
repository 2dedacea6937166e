//! The exact number of streams in a store.

use std::sync::Arc;

use sierradb_io::mutant;

use super::Store;
use crate::base::error::ReadError;
use crate::bucket::running::Bucket;

impl Store {
    /// Adds up the streams that begin in each segment. A corrupt index is rebuilt, and then read once more.
    pub(crate) async fn stream_count(&self) -> Result<u64, ReadError> {
        let mut total = 0;
        for bucket in self.buckets().iter() {
            total += match count(bucket).await {
                Err(ReadError::Damaged { segment, .. }) => {
                    bucket.rebuild_index(segment).await;
                    count(bucket).await?
                }
                counted => counted?,
            };
        }
        Ok(total)
    }
}

async fn count(bucket: &Bucket) -> Result<u64, ReadError> {
    // Both lists are taken under one lock, so a segment that is being sealed counts once.
    let (mut total, sealed) = {
        let segments = bucket.segment_set.read();
        let live = segments.live.iter().map(|it| u64::from(it.index.new_stream_count()));
        (live.sum(), Arc::clone(&segments.sealed))
    };
    for segment in sealed.iter() {
        if mutant!(bucket.io, streams_counted_per_segment) {
            total += segment.index.new_streams_at_most();
            continue;
        }
        let counted = segment.index.count_new_streams().await;
        total +=
            counted.map_err(|error| bucket.segment_set.unreadable(&segment.file, 0, &error))?;
    }
    Ok(total)
}
