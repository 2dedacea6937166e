//! Commits durable entries: makes them visible to readers and acknowledges them.
//!
//! [`Bucket::apply`] adds a synced batch to the in-memory index and raises the watermarks. [`Bucket::acknowledge`] then
//! removes the entries from the planner's overlay, replies to the clients and wakes the subscribers. The state changes
//! that stop a bucket after an error are here too.
//!
//! Invariants:
//! - The index and the watermarks change under one lock, so a reader sees both changes or neither.
//! - An entry leaves the overlay only after it is in the index, so the planner always finds it in one of them.
//! - Replies and wake-ups come last, so a client that has its reply can read its events.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::mutant;
use sierradb_protocol::PartitionId;

use super::state::Bucket;
use crate::append::admission::{ReplyBatch, Wakeups};
use crate::append::frames::WrittenFrames;
use crate::append::health::Health;
use crate::append::planned::{PlannedEntry, PlannedEvent};
use crate::append::planner::PlanStart;
use crate::base::extension::idempotency_key;
use crate::base::hash::{event_id_hash, idempotency_hash, stream_hash};
use crate::checkpoint::delta::{DeltaBuilder, LogPosition};
use crate::index::lookup::{DataFile, LiveSegment, live_hash};
use crate::index::memory::live::{LiveEvent, LiveFrame, LiveIndex, LiveStream};
use crate::index::secondary::live::LiveSecondary;
use crate::index::secondary::terms::{IndexTerms, IndexedFields};
use crate::read::extend_cache::extend_stream_cache;
use crate::segment::event_codec::{EventError, decode_timed_events};
use crate::segment::frame::{self, Frame, FrameHeader};

/// Entries that are visible to readers but not yet acknowledged.
pub(crate) struct AppliedBatch {
    entries: Vec<PlannedEntry>,
    segment: u64,
    touched: Vec<PartitionId>,
    /// An earlier batch's buffer that was just evicted from the cache of recent frames. A new batch can reuse it.
    spare: Option<Bytes>,
}

impl Bucket {
    /// Makes `written` visible to readers. It must be durable, in the active segment and in log order. Returns `None`
    /// if another task has poisoned the bucket, which has already failed the waiting appends.
    ///
    /// # Panics
    /// Panics if the entries are not the next ones in flight.
    pub(crate) fn apply(&self, written: &WrittenFrames) -> Option<AppliedBatch> {
        let last_frame_offset = *written.offsets.last()?;
        let mut applied: Vec<PlannedEntry> = Vec::with_capacity(written.offsets.len());
        {
            let mut admission = self.admission();
            if admission.health().is_poisoned() {
                return None;
            }
            admission.take_committed(written.next_index() - 1, &mut applied);
        }
        let frames = written.offsets.len();
        assert_eq!(applied.len(), frames, "entries written and in flight differ");
        let end =
            LogPosition { last_frame_offset, end_offset: written.end_offset, chain: written.chain };
        let applied = self.publish(applied, written, end);
        self.extend_stream_cache(&applied.entries, written);
        Some(applied)
    }

    /// Adds committed events to the stream cache. Skips large frames that were written from their own buffer: readers
    /// load those on demand.
    fn extend_stream_cache(&self, entries: &[PlannedEntry], written: &WrittenFrames) {
        let cache = &self.segment_set.streams;
        if !cache.is_enabled() {
            return;
        }
        for (PlannedEntry { events, .. }, offset) in entries.iter().zip(&written.offsets) {
            let starts_streams = events.iter().any(|event| event.starts_stream);
            let is_awaited =
                |event: &PlannedEvent| cache.should_extend(event.stream_hash, event.version);
            if (starts_streams || (cache.is_used() && events.iter().any(is_awaited)))
                && let Some(bytes) = written.bytes_from(*offset)
                && let Ok(frame) = frame::decode(bytes, *offset)
            {
                extend_stream_cache(&self.segment_set, &frame, starts_streams);
            }
        }
    }

    /// Acknowledges the applied entries and wakes subscribers.
    pub(crate) fn acknowledge(
        &self,
        AppliedBatch { entries, segment, touched, spare }: AppliedBatch,
    ) {
        let now_ns = self.io.clock().wall_ns();
        let spare = spare.and_then(reclaim_buffer);
        self.with_admission(|admission, view, answers| {
            admission.recycle_buffer(spare);
            admission.release_applied(&entries, segment, answers);
            #[cfg(feature = "recompute")]
            self.io.recompute(|_| admission.recompute_overlay());
            admission.replan_waiting(view, now_ns, answers)
        });
        for partition in touched {
            self.feed.wake_watchers(partition);
        }
        self.feed.wake_global_watchers();
        self.maintain_if_due();
    }

    /// Puts entries into the index and raises the watermarks, under one lock.
    fn publish(
        &self,
        entries: Vec<PlannedEntry>,
        written: &WrittenFrames,
        end: LogPosition,
    ) -> AppliedBatch {
        let mut segments = self.segment_set.write();
        let crate::index::lookup::Segments { live, recent, .. } = &mut *segments;
        let active = live.last_mut().expect("a bucket has an active segment");
        let segment = active.file.number;
        let events = entries.iter().flat_map(|planned| &planned.events);
        let known = |event: &PlannedEvent| event.place.filter(|place| place.segment == segment);
        let stream = |event: &PlannedEvent| known(event).map(|place| place.stream);
        active.index.prefetch(events.map(|event| (event.id_hash, stream(event))));
        let mut names = written.names.iter();
        let mut ends = Vec::new();
        let places = (written.first_index..).zip(&written.offsets);
        for (planned, (index, offset)) in entries.iter().zip(places) {
            assert_eq!(planned.index, index, "entries are committed in order");
            let entry = &planned.fields;
            let at = LiveFrame {
                offset: *offset,
                partition: entry.partition,
                first_sequence: entry.first_sequence,
                partition_key: planned.partition_key,
            };
            let is_known = planned.indexed_segment() == Some(segment);
            let events = planned.events.iter().map(|event| LiveEvent {
                id_hash: event.id_hash,
                stream: match stream(event).filter(|_| is_known) {
                    Some(stream) => LiveStream::Known(stream),
                    None => LiveStream::Named(names.next().expect("the batch has its stream id")),
                },
                version: event.version,
                key_hash: None,
            });
            let wrong_terms = mutant!(self.io, timestamp_not_indexed)
                .then(|| IndexTerms { newest_ns: 0, ..planned.terms.clone() });
            active.push(at, events, wrong_terms.as_ref().unwrap_or(&planned.terms));
            let is_half = mutant!(self.io, half_transaction) && entry.event_count > 1;
            let next_sequence = entry.first_sequence + u64::from(entry.event_count);
            let partition = PartitionId::new(entry.partition);
            set_partition_end(&mut ends, partition, next_sequence - u64::from(is_half));
        }
        active.advance_end(end);
        self.record_commit_time(entries.last().map_or(0, |last| last.append_time_ns), &ends);
        // Raise each watermark only once, because writing an atomic that other threads read is slow.
        for (partition, next_sequence) in &ends {
            self.feed.raise_watermark(*partition, *next_sequence);
        }
        let mut spare = None;
        for (offset, bytes) in &written.buffers {
            spare = recent.push(segment, *offset, bytes.clone()).or(spare);
        }
        active.file.data.raise_stable_end(active.used_len);
        let touched = ends.into_iter().map(|(partition, _)| partition).collect();
        AppliedBatch { entries, segment, touched, spare }
    }

    pub(crate) fn maintain_if_due(&self) {
        let is_due = self.segment_set.read().live.last().is_some_and(LiveSegment::needs_checkpoint);
        if is_due {
            self.maintain_wake.notify_one();
        }
    }

    /// Marks the active segment as full (`is_rolled`), and makes `file` the new active segment.
    pub(crate) fn roll(&self, file: Arc<DataFile>) {
        let mut segments = self.segment_set.write();
        if let Some(active) = segments.live.last_mut() {
            active.is_rolled = true;
        }
        let hash_seed = self.segment_set.hash_seed();
        segments.live.push(LiveSegment::empty(file, hash_seed));
        drop(segments);
        self.maintain_wake.notify_one();
    }

    /// Records a failed write or sync from any task. The bucket rejects appends until the process restarts.
    pub(crate) fn poison(&self, cause: &str) {
        tracing::error!(
            bucket = self.id,
            cause,
            "the bucket is read-only after a disk error; acknowledged events were synced before it. Check the disk, then restart"
        );
        let now = self.io.clock().now();
        self.with_admission(|admission, _, answers: &mut ReplyBatch| {
            admission.poison(cause, now, answers);
            Wakeups::default()
        });
        self.writer_wake.notify_one();
        self.feed.wake_global_watchers(); // an ordered read may be waiting for these entries
        self.sealed.notify_waiters(); // the awaited seal will never happen
    }

    /// Clears the bucket's record of the corruption found at startup. Called when the corrupt part of the log is being
    /// rewritten.
    pub(crate) fn clear_corruption(&self) {
        self.segment_set.write().corruption = None;
        self.admission().resume_after_repair();
    }

    /// Rejects new appends because segments can no longer be sealed. In-flight appends are finished.
    pub(crate) fn stop_appends(&self, cause: &str) {
        self.with_admission(|admission, _, answers| {
            admission.set_read_only(cause, answers);
            Wakeups::default()
        });
        self.sealed.notify_waiters();
    }

    /// Rolls back and rejects the planned but unwritten entries, because the disk is full or appends were stopped.
    pub(crate) fn reject_unwritten(&self, start: PlanStart, health: Health) {
        tracing::warn!(
            bucket = self.id,
            ?health,
            "the bucket is refusing appends, including queued ones that were not yet written; check the disk and the preceding log lines"
        );
        self.with_admission(|admission, _, answers| {
            admission.reject_unwritten(start, health, answers);
            Wakeups::default()
        });
        self.feed.wake_global_watchers(); // an ordered read may be waiting for these entries
    }
}

impl LiveSegment {
    pub(crate) fn empty(file: Arc<DataFile>, hash_seed: u64) -> Self {
        let index = LiveIndex::new(hash_seed);
        let delta = DeltaBuilder::new(&index);
        Self {
            file,
            index,
            secondary: LiveSecondary::empty(),
            delta,
            used_len: crate::segment::file::FIRST_FRAME_OFFSET,
            checkpointed_len: crate::segment::file::FIRST_FRAME_OFFSET,
            is_checkpoint_inherited: false,
            next_delta_offset: crate::checkpoint::delta::FIRST_OFFSET,
            end: None,
            is_rolled: false,
        }
    }

    /// Adds the events of a committed frame.
    pub(crate) fn push<'a>(
        &mut self,
        frame: LiveFrame,
        events: impl IntoIterator<Item = LiveEvent<'a>>,
        terms: &IndexTerms,
    ) {
        self.secondary.push(frame.partition, frame.first_sequence, terms);
        self.index.push_frame(frame, events);
        self.delta.push_frame(&self.index, frame);
    }

    /// Indexes a committed frame that was read from disk or received from another node. Returns its append time in
    /// nanoseconds since the Unix epoch, or 0 if it has no events.
    ///
    /// # Errors
    /// Fails without indexing the frame if its events cannot be decoded.
    pub(crate) fn index_frame(&mut self, frame: &Frame) -> Result<u64, EventError> {
        self.index_body(&frame.header, frame.offset, &frame.body)
    }

    /// Indexes one committed frame, given as its header, offset and body. Returns its append time, like `take`.
    ///
    /// # Errors
    /// Fails if the events cannot be decoded.
    pub(crate) fn index_body(
        &mut self,
        header: &FrameHeader,
        offset: u64,
        body: &[u8],
    ) -> Result<u64, EventError> {
        self.index_bodies([(header, offset, body)].into_iter())
    }

    /// Indexes consecutive committed frames, and returns the latest of their append times.
    ///
    /// # Errors
    /// Fails without indexing any frame if an event cannot be decoded.
    pub(crate) fn index_bodies<'a>(
        &mut self,
        frames: impl ExactSizeIterator<Item = (&'a FrameHeader, u64, &'a [u8])>,
    ) -> Result<u64, EventError> {
        let (mut read, mut lives) =
            (Vec::with_capacity(frames.len()), Vec::with_capacity(frames.len()));
        let (mut streams, mut indexed) = (Vec::with_capacity(frames.len()), Vec::new());
        let (mut time_ns, hash_seed) = (0, self.index.hash_seed());
        for (header, offset, body) in frames {
            let mut taken = None;
            if header.kind.has_events() {
                let (partition_key, append_time_ns, events) = decode_timed_events(header, body)?;
                time_ns = append_time_ns.max(time_ns);
                let (partition, first_sequence) = (header.partition, header.first_sequence);
                indexed.clear();
                for event in events {
                    let event = event?;
                    streams.push((partition, stream_hash(hash_seed, partition, event.stream_id)));
                    lives.push(live_event(hash_seed, partition, &event));
                    indexed.push(IndexedFields::from(&event));
                }
                let frame = LiveFrame { offset, partition, first_sequence, partition_key };
                let terms = IndexTerms::from_stored(hash_seed, partition, partition_key, &indexed);
                taken = Some((frame, terms));
            }
            let end_offset = offset + header.frame_len();
            let chain = header.header_crc;
            read.push((taken, LogPosition { last_frame_offset: offset, end_offset, chain }));
        }
        self.index.prefetch(lives.iter().map(|event| (event.id_hash, None)));
        self.index.resolve_streams(&mut lives, &streams);
        let mut lives = lives.into_iter();
        for (taken, end) in read {
            if let Some((frame, terms)) = taken {
                self.push(frame, lives.by_ref().take(terms.classes.len()), &terms);
            }
            self.advance_end(end);
        }
        Ok(time_ns)
    }

    /// Advances the segment's end past a committed frame, whether or not it has events.
    pub(crate) fn advance_end(&mut self, end: LogPosition) {
        self.used_len = end.end_offset;
        self.end = Some(end);
    }

    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.used_len - self.checkpointed_len >= crate::base::knobs::DELTA_LOG_BYTES.get()
    }
}

/// Reclaims `bytes` as an empty buffer, unless it is still shared.
fn reclaim_buffer(bytes: Bytes) -> Option<Vec<u8>> {
    let mut memory = bytes.try_into_mut().ok()?;
    memory.clear();
    Some(Vec::from(memory))
}

pub(crate) fn set_partition_end(
    ends: &mut Vec<(PartitionId, u64)>,
    partition: PartitionId,
    next_sequence: u64,
) {
    match ends.iter_mut().find(|end| end.0 == partition) {
        Some(end) => end.1 = next_sequence,
        None => ends.push((partition, next_sequence)),
    }
}

pub(crate) fn live_event<'a>(
    hash_seed: u64,
    partition: u16,
    event: &crate::segment::event_codec::DecodedEvent<'a>,
) -> LiveEvent<'a> {
    let key = idempotency_key(event.extensions).ok().flatten();
    LiveEvent {
        id_hash: live_hash(event_id_hash(hash_seed, &event.event_id)),
        stream: LiveStream::Named(event.stream_id),
        version: event.stream_version,
        key_hash: key.map(|key| live_hash(idempotency_hash(hash_seed, partition, key))),
    }
}
