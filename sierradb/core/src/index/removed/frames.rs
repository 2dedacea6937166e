//! Finds and applies removals frame by frame, for tools that have no index.

use roaring::RoaringTreemap;

use super::sets::{EventSet, RemovedEvents};
use super::state::RemovalState;
use crate::base::features::{Feature, Features};
use crate::base::note::{ENABLED_PREFIX, NoteStream};
use crate::base::removal::{Removal, Targets};
use crate::segment::event_codec::{DecodedEvent, EventFlags, decode_events};
use crate::segment::frame::{Frame, FrameHeader};
use crate::segment::redact::{RedactedFrame, redact};

fn events(frame: &Frame) -> impl Iterator<Item = DecodedEvent<'_>> {
    decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten())
}

/// Returns true if `frame` contains notes (internal log records). They are recognized by their reserved partition id,
/// because a client could imitate their partition key and stream id.
pub(crate) fn has_notes(frame: &Frame, partition_count: u32) -> bool {
    frame.header.kind.has_events() && u32::from(frame.header.partition) >= partition_count
}

pub(crate) fn has_feature_notes(frame: &Frame, partition_count: u32) -> bool {
    has_notes(frame, partition_count)
        && events(frame).all(|note| note.stream_id == NoteStream::Features.id().as_bytes())
}

pub(crate) fn enables_feature(frame: &Frame, partition_count: u32, feature: Feature) -> bool {
    has_notes(frame, partition_count)
        && events(frame).any(|note| {
            note.stream_id == NoteStream::Features.id().as_bytes()
                && note.name.strip_prefix(ENABLED_PREFIX.as_bytes())
                    == Some(feature.name().as_bytes())
        })
}

pub(crate) fn has_redacted(frame: &Frame) -> bool {
    events(frame).any(|event| event.flags.contains(EventFlags::REDACTED))
}

/// The sequences of the events in `frame` whose content a compaction has dropped.
pub(crate) fn compacted_sequences(frame: &Frame) -> impl Iterator<Item = u64> {
    let compacted = events(frame).filter(|event| event.flags.contains(EventFlags::COMPACTED));
    compacted.map(|event| frame.header.first_sequence + u64::from(event.position))
}

/// Returns the events in `frame` that belong to the internal `removals` stream, including placeholders for lost
/// records.
fn removal_notes(frame: &Frame, partition_count: u32) -> impl Iterator<Item = DecodedEvent<'_>> {
    let notes = has_notes(frame, partition_count).then(|| events(frame)).into_iter().flatten();
    notes.filter(|note| note.stream_id == NoteStream::Removals.id().as_bytes())
}

pub(crate) fn removals(frame: &Frame, partition_count: u32) -> impl Iterator<Item = Removal> {
    removal_notes(frame, partition_count)
        .filter_map(|note| Removal::decode(note.name, note.payload))
}

/// Returns the events that each tombstone (erasure record) in `frame` erases.
pub(crate) fn tombstones(frame: &Frame, partition_count: u32) -> impl Iterator<Item = Targets> {
    removals(frame, partition_count).filter_map(|removal| match removal {
        Removal::Erase(targets) => Some(targets),
        Removal::Trim(_) | Removal::Restore(_) | Removal::Elapsed { .. } => None,
    })
}

/// Returns the feature flags that the manifest must require because of the removal records and redacted events in
/// `frame`.
pub(crate) fn needed_features(frame: &Frame, partition_count: u32) -> Features {
    let of_notes = removals(frame, partition_count).map(|removal| match removal {
        Removal::Erase(_) => Feature::Redaction,
        Removal::Trim(_) | Removal::Restore(_) | Removal::Elapsed { .. } => Feature::Trim,
    });
    let redacted = events(frame).filter(|event| event.flags.contains(EventFlags::REDACTED));
    let of_events = redacted.map(|event| match event.flags.contains(EventFlags::COMPACTED) {
        true => Feature::Trim,
        false => Feature::Redaction,
    });
    of_notes.chain(of_events).map(Features::from).fold(Features::default(), Features::union)
}

impl RemovalState {
    /// Applies the removal records in `frame` that have not been applied yet. A gap in the records' stream versions is
    /// handled by [`Self::skip_lost_notes`].
    pub(crate) fn replay(&mut self, frame: &Frame, partition_count: u32, blank_below: u64) {
        for note in removal_notes(frame, partition_count) {
            self.skip_lost_notes(note.stream_version, blank_below);
            if note.stream_version == self.notes {
                let sequence = frame.header.first_sequence + u64::from(note.position);
                let removal = Removal::decode(note.name, note.payload);
                self.apply(removal.as_ref(), sequence);
            }
        }
    }

    /// Skips the missing removal records before stream version `end`. Missing versions below `blank_below` have no
    /// effect. Any later missing version is treated as a lost record, which undoes all trims that are still in their
    /// grace period.
    pub(crate) fn skip_lost_notes(&mut self, end: u64, blank_below: u64) {
        if end > self.notes.max(blank_below) {
            self.apply(None, self.next_sequence);
        }
        self.notes = self.notes.max(end);
    }

    pub(crate) fn collect_events(&self, of: impl Fn(&RemovedEvents) -> RoaringTreemap) -> EventSet {
        let sets = self.partitions.iter().map(|(partition, removed)| (*partition, of(removed)));
        EventSet(sets.filter(|(_, set)| !set.is_empty()).collect())
    }

    /// Returns the flags to set on an event: `COMPACTED` if it is permanently trimmed, otherwise `REDACTED` if it is
    /// erased.
    pub(crate) fn permanent_flags(&self, partition: u16, sequence: u64) -> EventFlags {
        self.partitions.get(&partition).map_or(EventFlags::NONE, |it| it.permanent_flags(sequence))
    }

    pub(crate) fn has_final_trim(&self, header: &FrameHeader) -> bool {
        let sequences = header.first_sequence..header.next_sequence();
        self.partitions.get(&header.partition).is_some_and(|it| it.count_final_trims(sequences) > 0)
    }
}

impl EventSet {
    /// Redacts those events of `frame` that are in the set. Returns `None` if nothing changes.
    pub(crate) fn redact(&self, frame: &Frame) -> Option<RedactedFrame> {
        let sequences = self.0.get(&frame.header.partition)?;
        let flags_of = |sequence| {
            if sequences.contains(sequence) { EventFlags::REDACTED } else { EventFlags::NONE }
        };
        // Ignoring a decode error is safe: the events of a malformed transaction were never readable, so none of them
        // can have been erased.
        redact(frame, flags_of).ok().flatten()
    }

    pub(crate) fn count_in(&self, partition: u16, sequences: std::ops::Range<u64>) -> u64 {
        self.0.get(&partition).map_or(0, |set| set.range_cardinality(sequences))
    }
}
