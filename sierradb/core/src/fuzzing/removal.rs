//! The fuzzing entry point for erasure and trim log records, the redaction journal, the removal state file and the
//! sequence ranges file.

use bytes::Bytes;
use sierradb_protocol::PartitionId;

use super::redaction::sample_frame;
use crate::backup::pruning_state::{self, PruningState};
use crate::backup::ranges::{self, SequenceRanges};
use crate::base::removal::{Removal, Targets};
use crate::base::{envelope, varint};
use crate::directory::journal::{self, Journal};
use crate::index::removed::{EventSet, RemovalState, file};
use crate::segment::file::SegmentHeader;

const NOTE_NAMES: [&str; 4] = ["erased", "trimmed", "restored", "elapsed"];

/// Decodes `bytes` as the payload of each kind of removal log record. Also adds a valid checksum and decodes them as a
/// redaction journal, a removal state file, and the `.seq` and `pruning` files of a backup.
/// Returns how many decoders accept the input.
///
/// # Panics
/// Panics if a decoded value changes in a round trip, or gives inconsistent results when used.
pub fn check_removal_formats(bytes: &[u8]) -> usize {
    let notes = NOTE_NAMES.map(|name| check_note(name, bytes));
    let files =
        [check_journal(bytes), check_state(bytes), check_ranges(bytes), check_pruning(bytes)];
    notes.into_iter().chain(files).flatten().count()
}

fn check_note(name: &str, payload: &[u8]) -> Option<()> {
    let note = Removal::decode(name.as_bytes(), payload)?;
    let (encoded_name, encoded) = note.encode();
    assert_eq!(Removal::decode(encoded_name.as_bytes(), &encoded).as_ref(), Some(&note));
    let state = with_notes(with_notes(RemovalState::default(), &sample_notes()), &[note]);
    assert_eq!(RemovalState::decode(&state.encode()).map(|it| it.status()), Some(state.status()));
    Some(())
}

fn check_journal(content: &[u8]) -> Option<()> {
    let journal = Journal::decode(&with_envelope(journal::MAGIC, content))?;
    assert_eq!(Journal::decode(&journal.encode()).as_ref(), Some(&journal));
    for frame in &journal.frames {
        // Patching a buffer in chunks must give the same bytes as patching it at once.
        let (mut whole, mut parts) = ([0; 512], [0; 512]);
        frame.apply(&mut whole, frame.place.start);
        let offsets = (frame.place.start..).step_by(37);
        parts.chunks_mut(37).zip(offsets).for_each(|(part, offset)| frame.apply(part, offset));
        assert_eq!(whole, parts);
    }
    Some(())
}

fn check_state(content: &[u8]) -> Option<()> {
    let state = RemovalState::decode(&with_envelope(file::MAGIC, content))?;
    assert_eq!(RemovalState::decode(&state.encode()).map(|it| it.status()), Some(state.status()));
    for removed in with_notes(state, &sample_notes()).partitions.values() {
        let visible = removed.skip_forward(0..1000);
        assert!(visible == 1000 || !removed.trimmed.contains(visible));
        assert!(removed.count_final_trims(0..1000) <= 1000);
    }
    Some(())
}

fn check_pruning(content: &[u8]) -> Option<()> {
    // The file ends with a `removals` file, whose own checksum a fuzzer would hardly find.
    let content = [content, &RemovalState::default().encode()].concat();
    let encoded = empty_pruning().decode(&with_envelope(pruning_state::MAGIC, &content))?.encode();
    assert_eq!(empty_pruning().decode(&encoded).map(|it| it.encode()), Some(encoded));
    Some(())
}

fn empty_pruning() -> PruningState {
    PruningState::new(uuid::Uuid::nil(), SegmentHeader::first(1, 1 << 20, 32))
}

fn check_ranges(content: &[u8]) -> Option<()> {
    let (ranges, end) = SequenceRanges::decode(&with_envelope(ranges::MAGIC, content))?;
    assert!(ranges.count(&sample_events()) <= sample_events().len());
    assert_eq!(SequenceRanges::decode(&ranges.encode(end)), Some((ranges, end)));
    Some(())
}

fn with_notes(mut state: RemovalState, notes: &[Removal]) -> RemovalState {
    notes.iter().for_each(|note| state.apply(Some(note), state.next_sequence));
    state
}

fn targets(sequences: impl IntoIterator<Item = u64>) -> Targets {
    Targets { partition: PartitionId::new(1), sequences: sequences.into_iter().collect() }
}

fn sample_events() -> EventSet {
    let mut events = EventSet::default();
    events.add(&targets([0, 2]));
    events
}

fn sample_notes() -> [Removal; 5] {
    [
        Removal::Erase(targets([0, 2, 1 << 33])),
        Removal::Trim(targets(0..40)),
        Removal::Elapsed { elapsed_ms: 500, grace_ms: 1000 },
        Removal::Restore(targets(30..40)),
        Removal::Trim(targets([30, 70_000])),
    ]
}

/// Returns named, valid sample inputs for [`check_removal_formats`].
pub fn sample_removal_formats() -> Vec<(&'static str, Vec<u8>)> {
    let frames =
        sample_events().redact(&sample_frame(None)).map(|it| it.into_patch()).into_iter().collect();
    let mut ranges = Vec::new();
    [9, 77, 0, 100, 20, 1, 0, 3].into_iter().for_each(|number| varint::put(&mut ranges, number));
    let mut pruning = vec![0; 16];
    [&[0, 1, 5_000, 9, 2, 77, 20][..], &[30; 32], &[1, 0, 0, 20]]
        .concat()
        .into_iter()
        .for_each(|number| varint::put(&mut pruning, number));
    sample_events().encode(&mut pruning);
    let files = [
        ("journal", strip_envelope(&Journal { segment: 1, frames }.encode())),
        (
            "removals",
            strip_envelope(&with_notes(RemovalState::default(), &sample_notes()).encode()),
        ),
        ("ranges", ranges),
        ("pruning", pruning),
    ];
    let notes =
        sample_notes().map(|note| note.encode()).map(|(name, payload)| (name, payload.to_vec()));
    notes.into_iter().take(NOTE_NAMES.len()).chain(files).collect()
}

pub(super) fn with_envelope(magic: [u8; 8], content: &[u8]) -> Bytes {
    envelope::encode(magic, |out| out.extend_from_slice(content))
}

pub(super) fn strip_envelope(file: &[u8]) -> Vec<u8> {
    file.first_chunk().and_then(|magic| envelope::decode(*magic, file)).unwrap_or_default().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_removal_fuzz_sample_is_accepted_by_its_decoder() {
        for (name, bytes) in sample_removal_formats() {
            let accepted = match name {
                "journal" => check_journal(&bytes),
                "removals" => check_state(&bytes),
                "ranges" => check_ranges(&bytes),
                "pruning" => check_pruning(&bytes),
                note => check_note(note, &bytes),
            };
            assert!(accepted.is_some(), "{name}");
        }
    }
}
