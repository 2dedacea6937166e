//! The exact number of streams in a store.

use std::sync::Arc;

use sierradb_io::mutant;
use sierradb_protocol::PartitionId;

use super::Store;
use crate::base::error::ReadError;
use crate::base::note::{self, NoteStream};
use crate::bucket::state::Bucket;
use crate::index::lookup::Segments;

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

    /// Counts the streams of a bucket, excluding the streams of notes.
    async fn count_user_streams(&self, bucket: &Bucket) -> Result<u64, ReadError> {
        let hidden =
            self.used_hidden_partition(bucket).filter(|_| !mutant!(self.io, notes_counted));
        // Read under one lock, so that a new stream or a segment being sealed is counted exactly once.
        let (mut total, sealed, live_notes) = {
            let segments = bucket.segment_set.read();
            let live = segments.live.iter().map(|it| u64::from(it.index.new_stream_count()));
            let notes = |it| (self.feed.watermark(it), live_lens(&segments, it));
            (live.sum::<u64>(), Arc::clone(&segments.sealed), hidden.map(notes))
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
        let Some((hidden, (notes, mut lens))) = hidden.zip(live_notes) else { return Ok(total) };
        for (len, stream) in lens.iter_mut().zip(NoteStream::ALL).filter(|it| it.0.is_none()) {
            let (id, set) = (stream.id(), &bucket.segment_set);
            let query = set.stream_query(hidden.get(), &id, note::key_of(bucket.id));
            *len = Some(set.sealed_head(&sealed, &query).await?.map_or(0, |it| it.next_version));
        }
        Ok(total.saturating_sub(note_streams(notes, lens)))
    }

    /// Counts the bucket's streams of notes, as far as they are known without reading the disk.
    pub(super) fn known_note_streams(&self, bucket: &Bucket, segments: &Segments) -> u64 {
        let Some(hidden) = self.used_hidden_partition(bucket) else { return 0 };
        let (mut lens, set) = (live_lens(segments, hidden), &bucket.segment_set);
        for (len, stream) in lens.iter_mut().zip(NoteStream::ALL).filter(|it| it.0.is_none()) {
            let id = stream.id();
            let query = set.stream_query(hidden.get(), &id, note::key_of(bucket.id));
            let head = set.try_sealed_head(&segments.sealed, &query);
            *len = head.map(|head| head.map_or(0, |it| it.next_version));
        }
        note_streams(self.feed.watermark(hidden), lens)
    }
}

/// The length of each of [`NoteStream::ALL`], if it is known.
type NoteLens = [Option<u64>; NoteStream::ALL.len()];

fn live_lens(segments: &Segments, hidden: PartitionId) -> NoteLens {
    NoteStream::ALL.map(|it| Some(segments.live_head(hidden.get(), &it.id())?.next_version))
}

/// Counts the streams in a hidden partition with this many `notes`. Those that are in no [`NoteStream`] are pointers, and
/// each begins a stream unless it has replaced another.
fn note_streams(notes: u64, lens: NoteLens) -> u64 {
    let named = lens.iter().flatten().filter(|it| **it > 0).count() as u64;
    let weights = NoteStream::ALL.map(|it| if it == NoteStream::Pointers { 2 } else { 1 });
    let others: Option<u64> =
        lens.iter().zip(weights).map(|(len, times)| Some((*len)? * times)).sum();
    named + others.map_or(0, |others| notes.saturating_sub(others))
}
