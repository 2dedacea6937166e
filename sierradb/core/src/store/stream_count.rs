//! The exact number of streams in a store.

use std::sync::Arc;

use sierradb_io::mutant;

use super::Store;
use crate::base::error::ReadError;
use crate::base::note::NoteStream;
use crate::bucket::state::Bucket;

impl Store {
    /// Counts all streams by adding up how many begin in each segment. If an index file is corrupt, rebuilds it and
    /// retries once.
    pub(crate) async fn stream_count(&self) -> Result<u64, ReadError> {
        let mut total = 0;
        for bucket in self.buckets().iter() {
            total += match self.count_user_streams(bucket).await {
                Err(ReadError::Damaged { segment, .. }) => {
                    bucket.rebuild_index(segment).await;
                    self.count_user_streams(bucket).await?
                }
                counted => counted?,
            };
        }
        Ok(total)
    }

    /// Counts the streams of a bucket, excluding the streams of internal log records.
    async fn count_user_streams(&self, bucket: &Bucket) -> Result<u64, ReadError> {
        let mut hidden = self.count_note_streams(bucket).await?;
        // Count again if an internal stream was created during the count. The loop ends, because there is a fixed set
        // of internal streams.
        loop {
            let all = count_streams(bucket).await?;
            if std::mem::replace(&mut hidden, self.count_note_streams(bucket).await?) == hidden {
                return Ok(all.saturating_sub(hidden));
            }
        }
    }

    async fn count_note_streams(&self, bucket: &Bucket) -> Result<u64, ReadError> {
        let hidden =
            self.used_hidden_partition(bucket).filter(|_| !mutant!(self.io, notes_counted));
        let Some(hidden) = hidden else { return Ok(0) };
        let mut streams = 0;
        for id in NoteStream::ALL.map(NoteStream::id) {
            let end = bucket.segment_set.end_of_stream(hidden.get(), &id, false).await?;
            streams += u64::from(end.next_version > 0);
        }
        Ok(streams)
    }

    /// Counts the bucket's internal streams that are known to exist without reading the disk.
    pub(super) fn known_note_streams(&self, bucket: &Bucket) -> u64 {
        let Some(hidden) = self.used_hidden_partition(bucket) else { return 0 };
        let len =
            |stream: NoteStream| bucket.segment_set.known_stream_len(hidden.get(), &stream.id());
        NoteStream::ALL.into_iter().map(|it| u64::from(len(it).is_some_and(|len| len > 0))).sum()
    }
}

async fn count_streams(bucket: &Bucket) -> Result<u64, ReadError> {
    // Read the live and sealed segment lists under one lock, so that a segment being sealed is counted exactly once.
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
        total += counted
            .map_err(|error| bucket.segment_set.unreadable_error(&segment.file, 0, &error))?;
    }
    Ok(total)
}
