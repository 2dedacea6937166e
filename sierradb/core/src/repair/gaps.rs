//! Works out which events a corrupt log has lost: their sequences and, where later events reveal them, their streams.
//!
//! Sequences and versions are gapless, so any that are missing before a valid frame were lost. The sequences give the
//! number of lost events, and the stream versions assign them to streams. The remaining ones belonged to streams
//! without a later event.
//!
//! Checkpoints and index files provide the last version of such a stream. Lost sequences that are trimmed go to the
//! streams whose next event is trimmed, and the others to the streams whose next event is visible. If the last events
//! of a partition or stream are lost with every record of them, their numbers are reused, which `repair` warns of. A
//! lost note of an unknown stream is assigned to `users`, because it may have revoked access.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::{PartitionId, StreamId};
use uuid::Uuid;

use super::error::RepairError;
use crate::base::note::{self, NoteStream};
use crate::base::removal::Removal;
use crate::index::lookup::SegmentSet;
use crate::index::memory::live::LiveIndex;
use crate::index::removed::RemovalState;
use crate::index::removed::frames::removals;
use crate::segment::event_codec::{append_time_ns, decode_events, decode_timed_events};
use crate::segment::frame::{Frame, FrameHeader, FrameKind};

/// The value of `Gap::at_index` for events that were lost after the last frame of the log.
pub(super) const AT_END: u64 = u64::MAX;

/// Consecutive lost events of one partition.
#[derive(Debug)]
pub(super) struct Gap {
    /// The log index of the frame that held the lost events, or that follows them.
    pub(super) at_index: u64,
    /// The log index of the partition's last kept frame before the gap, or 0 if that is in an earlier segment.
    pub(super) after_index: u64,
    pub(super) partition: u16,
    pub(super) first_sequence: u64,
    pub(super) count: u64,
    /// The lost events whose stream is known, in version order for each stream.
    pub(super) runs: Vec<LostRun>,
    /// The number of lost events whose stream is unknown.
    pub(super) unknown: u64,
}

/// Consecutive lost events of one stream.
#[derive(Debug, Clone)]
pub(super) struct LostRun {
    pub(super) stream_id: Bytes,
    pub(super) partition_key: Uuid,
    pub(super) first_version: u64,
    pub(super) count: u64,
    /// The sequence of the next kept event of the stream, if there is one.
    pub(super) next_sequence: Option<u64>,
    /// If set, the repair writes this removal record for each lost event instead of a placeholder event.
    pub(super) note: Option<Removal>,
}

impl LostRun {
    /// Describes the loss of a stream's first `count` events, where the stream has no later event.
    pub(super) fn new(stream_id: Bytes, partition_key: Uuid, count: u64) -> Self {
        Self { stream_id, partition_key, first_version: 0, count, next_sequence: None, note: None }
    }

    pub(super) fn split_off_first(&mut self, count: u64) -> Self {
        let first = Self { count, ..self.clone() };
        (self.first_version, self.count) = (self.first_version + count, self.count - count);
        first
    }
}

/// Tracks sequences and versions through the surviving frames of a corrupt log, to work out which events are missing.
pub(super) struct LossTracker<'a> {
    /// The segments before the corrupt one.
    segment_set: &'a SegmentSet,
    partition_count: u16,
    next_sequences: BTreeMap<u16, u64>,
    /// The log index of the last kept frame of each partition.
    last_indexes: BTreeMap<u16, u64>,
    streams: BTreeMap<(u16, Bytes), StreamState>,
    pub(super) gaps: Vec<Gap>,
    /// The streams and versions decoded from corrupt frames, which may be wrong.
    hints: Vec<LossHint>,
    pub(super) kept_events: u64,
    /// The append time of the first kept event.
    pub(super) first_time_ns: Option<u64>,
    /// The append time of the last kept event.
    pub(super) last_time_ns: u64,
    lost_events: u64,
    /// Whether a lost note whose stream is unknown may have been an erasure or a trim.
    pub(super) may_lack_removal: bool,
}

/// The state of a stream after the last of its events that the repair has scanned.
#[derive(Debug, Clone, Copy, Default)]
struct StreamState {
    next_version: u64,
    /// The stream's partition key, or `None` if it has no events yet.
    partition_key: Option<Uuid>,
    /// The length of `LossTracker::gaps` at the stream's last event. Its later lost events can only be in gaps from
    /// this index on.
    gaps: usize,
}

/// The range of versions that one stream has in a frame.
struct VersionRange {
    stream_id: Bytes,
    first_version: u64,
    next_version: u64,
}

/// Lost events of a stream, according to a corrupt frame or an index.
struct LossHint {
    partition: u16,
    partition_key: Uuid,
    run: VersionRange,
}

impl<'a> LossTracker<'a> {
    pub(super) fn new(
        segment_set: &'a SegmentSet,
        partition_count: u16,
        next_sequences: &[(u16, u64)],
    ) -> Self {
        Self {
            segment_set,
            partition_count,
            next_sequences: next_sequences.iter().copied().collect(),
            last_indexes: BTreeMap::new(),
            streams: BTreeMap::new(),
            gaps: Vec::new(),
            hints: Vec::new(),
            kept_events: 0,
            first_time_ns: None,
            last_time_ns: 0,
            lost_events: 0,
            may_lack_removal: false,
        }
    }

    /// Records the events of a frame with a corrupt body as lost. Returns false if the frame cannot continue the log,
    /// given that at most `max_lost` events can be missing in total.
    pub(super) fn add_lost_frame(
        &mut self,
        header: &FrameHeader,
        body: &[u8],
        max_lost: u64,
    ) -> bool {
        match header.kind {
            FrameKind::Transaction => {}
            FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => return true,
        }
        if !self.is_plausible(header, max_lost) {
            return false;
        }
        self.record_gap(header.index, header.partition, header.next_sequence());
        let partition = header.partition;
        if let Some((partition_key, runs)) = version_ranges(header, body)
            && self.is_partition_key(partition_key, partition)
        {
            let hints = runs.into_iter().map(|run| LossHint { partition, partition_key, run });
            self.hints.extend(hints);
        }
        true
    }

    fn is_partition_key(&self, key: Uuid, partition: u16) -> bool {
        match partition.checked_sub(self.partition_count) {
            Some(bucket_id) => key == note::key_of(bucket_id),
            None => PartitionId::of_key(key, self.partition_count).get() == partition,
        }
    }

    /// Uses `checkpoint` to identify the streams of lost events: a version that the checkpoint lists but the log lacks
    /// was lost. Call this after the last frame.
    ///
    /// # Errors
    /// Fails if a stream cannot be looked up.
    pub(super) async fn infer_from_checkpoint(
        &mut self,
        checkpoint: &LiveIndex,
    ) -> Result<(), RepairError> {
        for (partition, stream_id, span) in checkpoint.streams() {
            let stream_id = Bytes::copy_from_slice(stream_id);
            let seen = self.stream_state(partition, &stream_id).await?;
            let default_key = || default_partition_key(&stream_id);
            let partition_key = span.chosen_key.unwrap_or_else(default_key);
            let first_version = seen.next_version;
            let run = VersionRange { stream_id, first_version, next_version: span.next_version };
            self.add_lost_versions(LossHint { partition, partition_key, run }, seen);
        }
        Ok(())
    }

    /// Uses the index files in `sealed` to identify the streams of lost events: a version that an index lists but the
    /// log lacks was lost. Index files only support lookups by name, so this checks only streams that the repair has
    /// already seen.
    pub(super) async fn infer_from_indexes(&mut self, sealed: &SegmentSet) {
        let streams: Vec<_> = self.streams.iter().map(|(key, seen)| (key.clone(), *seen)).collect();
        for ((partition, stream_id), seen) in streams {
            if self.unassigned_count(partition, seen.gaps) == 0 {
                continue;
            }
            let Ok(name) = StreamId::from_bytes(stream_id.clone()) else { continue };
            // If the lookup fails, the lost events stay unassigned.
            let Ok(Some(head)) = sealed.head(partition, &name).await else { continue };
            let (first_version, next_version) = (seen.next_version, head.next_version);
            let run = VersionRange { stream_id, first_version, next_version };
            let partition_key = head.partition_key;
            self.add_lost_versions(LossHint { partition, partition_key, run }, seen);
        }
    }

    /// Records the versions in `hint` as lost events at the end of their stream. Does nothing if the partition has too
    /// few lost events with an unknown stream to account for them.
    fn add_lost_versions(&mut self, hint: LossHint, seen: StreamState) {
        let LossHint { partition, partition_key, run } = hint;
        let count = run.next_version.saturating_sub(run.first_version);
        if count == 0 || self.unassigned_count(partition, seen.gaps) < count {
            return;
        }
        let first_version = run.first_version;
        let lost =
            LostRun { first_version, ..LostRun::new(run.stream_id.clone(), partition_key, count) };
        let gaps = self.assign_to_gaps(partition, seen.gaps, lost).unwrap_or(seen.gaps);
        let partition_key = Some(partition_key);
        let now = StreamState { next_version: run.next_version, partition_key, gaps };
        self.streams.insert((partition, run.stream_id), now);
    }

    /// Assigns the lost notes (internal log records) whose stream is still unknown to the ends of the internal streams.
    /// Otherwise their placeholders would go into a new stream, which would be counted as a client's stream.
    ///
    /// # Errors
    /// Fails if a stream cannot be looked up.
    pub(super) async fn assign_lost_notes(&mut self) -> Result<(), RepairError> {
        if let Some(hidden) = self.hidden_partition().filter(|it| self.unassigned_count(*it, 0) > 0)
        {
            let seen = self.stream_state(hidden, &NoteStream::Removals.id().to_bytes()).await?;
            self.may_lack_removal = self.unassigned_count(hidden, seen.gaps) > 0;
        }
        // A lost log record may have undone a trim. Put one placeholder into the removal stream, which keeps pending
        // trims from becoming permanent.
        if self.assign_notes(NoteStream::Removals, |_| 0).await? > 0 {
            for stream in [NoteStream::Users, NoteStream::Removals] {
                self.assign_notes(stream, |known| known.min(1)).await?;
            }
        }
        // Assign the remaining lost records to the user account stream first, because one of them may have revoked
        // access. Try the clock tick stream next, because nearly all internal records are ticks.
        for stream in NoteStream::ALL.into_iter().rev() {
            self.assign_notes(stream, |_| u64::MAX).await?;
        }
        Ok(())
    }

    /// Marks as lost the removal records and removed events that the `removals` file refers to but the log no longer
    /// contains. Call this after the last frame.
    ///
    /// # Errors
    /// Fails if the stream of removal records cannot be looked up.
    pub(super) async fn infer_from_removals(
        &mut self,
        saved: &RemovalState,
    ) -> Result<(), RepairError> {
        if let Some(hidden) = self.hidden_partition() {
            self.record_gap(AT_END, hidden, saved.next_sequence);
        }
        for (partition, removed) in &saved.partitions {
            let last = removed.erased.max().max(removed.trimmed.max());
            if let Some(last) = last.filter(|_| self.next_sequences.contains_key(partition)) {
                self.record_gap(AT_END, *partition, last + 1);
            }
        }
        self.assign_notes(NoteStream::Removals, |known| saved.notes.saturating_sub(known))
            .await
            .map(drop)
    }

    /// Returns the id and the next sequence of the hidden partition that stores the bucket's notes (internal log
    /// records), if that partition exists.
    pub(super) fn end_of_notes(&self) -> Option<(u16, u64)> {
        self.hidden_partition()
            .and_then(|hidden| Some((hidden, *self.next_sequences.get(&hidden)?)))
    }

    fn hidden_partition(&self) -> Option<u16> {
        note::partition_of(self.segment_set.bucket_id(), self.partition_count).map(PartitionId::get)
    }

    /// Assigns up to `most(known)` lost notes (internal log records) to the end of `stream`, where `known` is the
    /// stream's length before the call. Returns `known`, or 0 if no lost note is left to assign.
    async fn assign_notes(
        &mut self,
        stream: NoteStream,
        most: impl Fn(u64) -> u64,
    ) -> Result<u64, RepairError> {
        let Some(partition) =
            self.hidden_partition().filter(|it| self.unassigned_count(*it, 0) > 0)
        else {
            return Ok(0);
        };
        let (stream_id, partition_key) =
            (stream.id().to_bytes(), note::key_of(self.segment_set.bucket_id()));
        let seen = self.stream_state(partition, &stream_id).await?;
        let (known, room) = (seen.next_version, self.unassigned_count(partition, seen.gaps));
        let next_version = known.saturating_add(most(known).min(room));
        let run = VersionRange { stream_id, first_version: known, next_version };
        self.add_lost_versions(LossHint { partition, partition_key, run }, seen);
        Ok(known)
    }

    /// Frees the per-stream state once only the gaps are needed.
    pub(super) fn free_streams(&mut self) {
        self.streams = BTreeMap::new();
    }

    /// Assigns lost events to the streams named in corrupt frames, if their versions and partition keys agree with the
    /// rest of the log. Otherwise a stream that lost its newest events would reuse their versions. Call this after the
    /// last frame.
    ///
    /// # Errors
    /// Fails if a stream cannot be looked up.
    pub(super) async fn infer_from_hints(&mut self) -> Result<(), RepairError> {
        for hint in std::mem::take(&mut self.hints) {
            let seen = self.stream_state(hint.partition, &hint.run.stream_id).await?;
            // The stream id is trusted if both the version and the partition key are the expected ones.
            let default_key = || default_partition_key(&hint.run.stream_id);
            let expected_key = seen.partition_key.unwrap_or_else(default_key);
            if hint.run.first_version == seen.next_version && hint.partition_key == expected_key {
                self.add_lost_versions(hint, seen);
            }
        }
        Ok(())
    }

    /// Records the events of an intact frame as kept, and any skipped sequences and versions as lost. Returns `false`
    /// if the frame does not fit into this log.
    ///
    /// # Errors
    /// Fails if a stream cannot be looked up, or if the frame skips more stream versions than events were lost.
    pub(super) async fn add_intact_frame(
        &mut self,
        frame: &Frame,
        max_lost: u64,
    ) -> Result<bool, RepairError> {
        let header = &frame.header;
        match header.kind {
            FrameKind::Transaction => {}
            FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => return Ok(true),
        }
        let Some((partition_key, runs)) = version_ranges(header, &frame.body) else {
            return Ok(false);
        };
        if !self.is_plausible(header, max_lost) {
            return Ok(false);
        }
        let mut seen = Vec::with_capacity(runs.len());
        for run in &runs {
            seen.push(self.stream_state(header.partition, &run.stream_id).await?);
        }
        let mut versions = runs.iter().zip(&seen);
        if versions.any(|(run, seen)| run.first_version < seen.next_version) {
            return Ok(false);
        }
        if !self.record_lost_targets(frame, max_lost) {
            return Ok(false);
        }
        self.record_gap(header.index, header.partition, header.first_sequence);
        for (run, seen) in runs.into_iter().zip(seen) {
            let count = run.first_version - seen.next_version;
            if count > 0 {
                if self.unassigned_count(header.partition, seen.gaps) < count {
                    let (index, first_version) = (header.index, run.first_version);
                    return Err(RepairError::Contradiction { index, first_version });
                }
                let lost = LostRun {
                    first_version: seen.next_version,
                    next_sequence: first_sequence_of(frame, &run.stream_id),
                    ..LostRun::new(run.stream_id.clone(), partition_key, count)
                };
                self.assign_to_gaps(header.partition, seen.gaps, lost);
            }
            let now = StreamState {
                next_version: run.next_version,
                partition_key: Some(partition_key),
                gaps: self.gaps.len(),
            };
            self.streams.insert((header.partition, run.stream_id), now);
        }
        self.next_sequences.insert(header.partition, header.next_sequence());
        self.last_indexes.insert(header.partition, header.index);
        self.last_time_ns = self.last_time_ns.max(append_time_ns(frame).unwrap_or(0));
        self.kept_events += u64::from(header.event_count);
        self.first_time_ns = self.first_time_ns.or_else(|| append_time_ns(frame));
        Ok(true)
    }

    /// If `frame` erases, trims or restores events that no earlier frame contained, records those events as lost.
    /// Returns `false` if their partition is unknown, or if more than `max_lost` events would be lost in total.
    fn record_lost_targets(&mut self, frame: &Frame, max_lost: u64) -> bool {
        for removal in removals(frame, self.partition_count.into()) {
            let (Removal::Erase(targets) | Removal::Trim(targets) | Removal::Restore(targets)) =
                removal
            else {
                continue;
            };
            let (partition, upto) =
                (targets.partition.get(), targets.sequences.last().map_or(0, |last| last + 1));
            let missing =
                self.next_sequences.get(&partition).map(|next| upto.saturating_sub(*next));
            if missing.is_none_or(|missing| missing > max_lost.saturating_sub(self.lost_events)) {
                return false;
            }
            self.record_gap(frame.header.index, partition, upto);
        }
        true
    }

    async fn stream_state(
        &self,
        partition: u16,
        stream_id: &Bytes,
    ) -> Result<StreamState, RepairError> {
        if let Some(seen) = self.streams.get(&(partition, stream_id.clone())) {
            return Ok(*seen);
        }
        let stream_id = StreamId::from_bytes(stream_id.clone());
        let head = match stream_id {
            Ok(stream_id) => self.segment_set.head(partition, &stream_id).await?,
            Err(_) => None, // an invalid stream id from a corrupt frame
        };
        Ok(StreamState {
            next_version: head.map_or(0, |head| head.next_version),
            partition_key: head.map(|head| head.partition_key),
            gaps: 0,
        })
    }

    /// Returns whether a frame can belong to this log: its partition must be in this bucket, and the sequences that it
    /// skips must not raise the total of lost events above `max_lost`.
    fn is_plausible(&self, header: &FrameHeader, max_lost: u64) -> bool {
        let next = self.next_sequences.get(&header.partition);
        let missing = next.and_then(|next| header.first_sequence.checked_sub(*next));
        missing.is_some_and(|missing| missing <= max_lost.saturating_sub(self.lost_events))
    }

    /// Records as lost the events at the end of each partition that the indexes list (`next_sequences`) but no
    /// surviving frame contains.
    pub(super) fn record_lost_ends(&mut self, next_sequences: &[(u16, u64)]) {
        for (partition, next_sequence) in next_sequences {
            self.record_gap(AT_END, *partition, *next_sequence);
        }
    }

    /// Records the unseen sequences of a partition below `upto` as lost.
    fn record_gap(&mut self, at_index: u64, partition: u16, upto: u64) {
        let next = self.next_sequences.entry(partition).or_default();
        let first_sequence = std::mem::replace(next, upto.max(*next));
        let count = upto.saturating_sub(first_sequence);
        if count > 0 {
            self.lost_events += count;
            let (runs, unknown) = (Vec::new(), count);
            let after_index = self.last_indexes.get(&partition).copied().unwrap_or(0);
            let gap =
                Gap { at_index, after_index, partition, first_sequence, count, runs, unknown };
            self.gaps.push(gap);
        }
    }

    /// Returns how many lost events of `partition` in `gaps[first_gap..]` are not assigned to a stream yet.
    fn unassigned_count(&self, partition: u16, first_gap: usize) -> u64 {
        let gaps = self.gaps.iter().skip(first_gap).filter(|gap| gap.partition == partition);
        gaps.map(|gap| gap.unknown).sum()
    }

    /// Assigns the stream's `lost` events to the earliest unassigned sequences in `gaps[first_gap..]`, since other
    /// streams may need the later sequences. Returns the index of the last gap used.
    fn assign_to_gaps(
        &mut self,
        partition: u16,
        first_gap: usize,
        mut lost: LostRun,
    ) -> Option<usize> {
        let mut last = None;
        let gaps = self.gaps.iter_mut().enumerate().skip(first_gap);
        for (nth, gap) in gaps.filter(|(_, gap)| gap.partition == partition && gap.unknown > 0) {
            let count = lost.count.min(gap.unknown);
            if count == 0 {
                break;
            }
            last = Some(nth);
            gap.unknown -= count;
            gap.runs.push(lost.split_off_first(count));
        }
        last
    }
}

fn first_sequence_of(frame: &Frame, stream_id: &[u8]) -> Option<u64> {
    let event = decode_events(frame).ok()?.1.flatten().find(|it| it.stream_id == stream_id)?;
    Some(frame.header.first_sequence + u64::from(event.position))
}

/// Returns a transaction's partition key and its events grouped by stream, or `None` if the body is invalid.
fn version_ranges(header: &FrameHeader, body: &[u8]) -> Option<(Uuid, Vec<VersionRange>)> {
    let (partition_key, _, events) = decode_timed_events(header, body).ok()?;
    let mut runs: BTreeMap<&[u8], (u64, u64)> = BTreeMap::new();
    for event in events {
        let event = event.ok()?;
        let version = event.stream_version;
        let run = runs.entry(event.stream_id).or_insert((version, version));
        run.1 = if run.1 == version { version.checked_add(1)? } else { return None };
    }
    let run = |(stream_id, (first_version, next_version)): (&[u8], _)| VersionRange {
        stream_id: Bytes::copy_from_slice(stream_id),
        first_version,
        next_version,
    };
    Some((partition_key, runs.into_iter().map(run).collect()))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use super::*;
    use crate::base::feed::Feed;
    use crate::index::lookup::Segments;
    use crate::segment::event_codec::{EventFlags, NewEventRef, encode_transaction};
    use crate::segment::frame::LogEntry;
    use crate::segment::testing::{TestSegment, poll_once};

    const KEY: Uuid = Uuid::from_u128(7);

    /// Appends a frame with these versions of one stream in partition 0 to `segment`, and returns the frame.
    fn frame(segment: &mut TestSegment, first_sequence: u64, versions: Range<u64>) -> Frame {
        let event = |stream_version: u64| NewEventRef {
            event_id: Uuid::from_u128(stream_version.into()),
            stream_version,
            timestamp_ns: 1,
            flags: EventFlags::NONE,
            stream_id: b"order-1",
            name: b"Placed",
            extensions: b"",
            metadata: b"",
            payload: b"",
        };
        let events: Vec<_> = versions.map(event).collect();
        let count = u16::try_from(events.len()).unwrap();
        let body = encode_transaction(KEY, 1, &events);
        segment.push_entry(&LogEntry::transaction(0, count, first_sequence, 0, body))
    }

    #[test]
    fn repeated_versions_are_rejected_and_skipped_versions_count_as_lost() {
        let feed = Arc::new(Feed::new(1));
        let segments = Segments::default();
        let segment_set = SegmentSet::new(0, 1, 7, feed, segments);
        let mut ledger = LossTracker::new(&segment_set, 1, &[(0, 0)]);
        let mut log = TestSegment::first(1 << 20);
        let mut takes = |first_sequence, versions| {
            poll_once(ledger.add_intact_frame(&frame(&mut log, first_sequence, versions), 10))
                .unwrap()
        };
        assert!(takes(0, 0..2));
        assert!(!takes(2, 1..2), "that version is there");
        assert!(takes(2, 2..3));
        assert!(takes(5, 5..6));
        let lost = ledger.gaps.iter().flat_map(|gap| &gap.runs);
        let lost: Vec<_> = lost.map(|run| (run.first_version, run.count)).collect();
        assert_eq!(lost, [(3, 2)]);
    }
}
