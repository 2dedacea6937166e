//! Finds and applies removals frame by frame, for tools that have no index.

use super::sets::EventSet;
use crate::base::features::{Feature, Features};
use crate::base::note::NoteStream;
use crate::base::removal::{Removal, Targets};
use crate::segment::event_codec::{EventFlags, EventKeys, event_keys};
use crate::segment::frame::Frame;
use crate::segment::redact::{Redacted, redact};

fn events(frame: &Frame) -> impl Iterator<Item = EventKeys<'_>> {
    event_keys(frame).into_iter().flat_map(|(_, events)| events.flatten())
}

/// Whether the events of `frame` are notes. Only the partition proves that, because clients choose keys and stream ids.
pub(crate) fn has_notes(frame: &Frame, partition_count: u32) -> bool {
    frame.header.kind.has_events() && u32::from(frame.header.partition) >= partition_count
}

/// Whether `frame` has a redacted event.
pub(crate) fn has_redacted(frame: &Frame) -> bool {
    events(frame).any(|event| event.flags.contains(EventFlags::REDACTED))
}

/// The removal notes in `frame`.
pub(crate) fn removals(frame: &Frame, partition_count: u32) -> impl Iterator<Item = Removal> {
    let notes = has_notes(frame, partition_count).then(|| events(frame)).into_iter().flatten();
    notes
        .filter(|note| note.stream_id == NoteStream::Removals.id().as_bytes())
        .filter_map(|note| Removal::decode(note.name, note.payload))
}

/// The targets of the tombstones in `frame`.
pub(crate) fn tombstones(frame: &Frame, partition_count: u32) -> impl Iterator<Item = Targets> {
    removals(frame, partition_count).filter_map(|removal| match removal {
        Removal::Erase(targets) => Some(targets),
        Removal::Trim(_) | Removal::Restore(_) | Removal::Elapsed { .. } => None,
    })
}

/// The features that a log needs because of the removal notes and the redacted events in `frame`.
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

impl EventSet {
    /// Redacts those events of `frame` that are in the set. Returns `None` if nothing changes.
    pub(crate) fn redact(&self, frame: &Frame) -> Option<Redacted> {
        let sequences = self.0.get(&frame.header.partition)?;
        let flags_of = |sequence| {
            if sequences.contains(sequence) { EventFlags::REDACTED } else { EventFlags::NONE }
        };
        // The events of a malformed transaction cannot be read, so no tombstone lists them.
        redact(frame, flags_of).ok().flatten()
    }

    /// The number of events in a range of one partition.
    pub(crate) fn count_in(&self, partition: u16, sequences: std::ops::Range<u64>) -> u64 {
        self.0.get(&partition).map_or(0, |set| set.range_cardinality(sequences))
    }
}
