//! The fuzzing entry point for frame redaction.

use bytes::Bytes;
use uuid::Uuid;

use crate::base::extension::{self, Extension, Salt};
use crate::index::removed::frames::has_redacted;
use crate::segment::event_codec::{
    DecodedEvent, EventFlags, NewEventRef, check_events, decode_events, put_transaction,
};
use crate::segment::file::{ActiveSegment, SegmentHeader};
use crate::segment::frame::{self, Frame, LogEntry};
use crate::segment::redact::{FILLER, FIX_LEN, redact};

/// Parses `bytes` as an event count, a bitmask of erased events, a bitmask of trimmed events, and a transaction body.
/// Redacts the erased and the trimmed events in both orders, and returns whether the frame changed.
///
/// # Panics
/// Panics if redaction invalidates a checksum, depends on the order, leaves removed content behind, or changes any
/// other data.
pub fn check_redaction(bytes: &[u8]) -> bool {
    let Some((&[count, erased, trimmed], body)) = bytes.split_first_chunk() else { return false };
    let frame = build_frame(count.max(1).into(), Bytes::copy_from_slice(body));
    if check_events(&frame.header, &frame.body).is_err() {
        assert!(redact(&frame, |_| EventFlags::REDACTED).is_err());
        return false;
    }
    let together = redact_and_check(&frame, erased, trimmed);
    // Fuzz input can set the redacted flag without having the form of a redacted event, so skip the checks below.
    if has_redacted(&frame) {
        return together != frame;
    }
    assert_eq!(redact_and_check(&redact_and_check(&frame, erased, 0), 0, trimmed), together);
    assert_eq!(redact_and_check(&redact_and_check(&frame, 0, trimmed), erased, 0), together);
    assert_eq!(redact_and_check(&together, erased, trimmed), together);
    let events = |frame| decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten());
    for (old, new) in events(&frame).zip(events(&together)) {
        let DecodedEvent { flags, extensions, metadata, payload, salt, .. } = new;
        if has_bit(erased | trimmed, old.position.into()) {
            assert_eq!(new, DecodedEvent { flags, extensions, metadata, payload, salt, ..old });
            assert!(
                metadata.iter().chain(payload).filter(|byte| **byte != FILLER).count() <= FIX_LEN
            );
            assert_eq!(extension::tags(extensions).count(), 0);
        } else {
            assert_eq!(new, DecodedEvent { salt, ..old });
        }
    }
    together != frame
}

fn has_bit(set: u8, sequence: u64) -> bool {
    set >> (sequence % 8) & 1 == 1
}

/// Redacts a frame, and checks that patching its stored bytes gives the same, valid frame.
fn redact_and_check(frame: &Frame, erased: u8, trimmed: u8) -> Frame {
    let flags_of = |sequence| match (has_bit(erased, sequence), has_bit(trimmed, sequence)) {
        (_, true) => EventFlags::COMPACTED,
        (true, false) => EventFlags::REDACTED,
        (false, false) => EventFlags::NONE,
    };
    let Some(redacted) = redact(frame, flags_of).expect("the events were checked") else {
        return frame.clone();
    };
    let (new, mut stored) = (redacted.frame.clone(), Vec::new());
    frame.put_stored(&mut stored);
    redacted.into_patch().apply(&mut stored, frame.offset);
    assert_eq!(frame::decode(stored.into(), frame.offset).as_ref(), Ok(&new));
    assert_eq!(check_events(&new.header, &new.body), Ok(()));
    new
}

fn build_frame(event_count: u16, body: Bytes) -> Frame {
    let place = ActiveSegment::new(SegmentHeader::first(1, 1 << 20, 2)).next_position(1);
    let entry = LogEntry::transaction(1, event_count, 0, 0, body.clone());
    let header = frame::append(&entry, place, &mut Vec::new());
    Frame { header, offset: place.offset, body }
}

/// Builds a frame in partition 1 with three events: one with extensions, one very short, and one whose all-zero payload
/// forces the frame body to be masked.
pub(super) fn sample_frame(salt: Option<Salt>) -> Frame {
    let extensions = [Extension::Tag("vip".to_owned()), Extension::TransactionId(Uuid::max())];
    let extensions =
        extensions.iter().try_fold(Bytes::new(), |all, it| extension::insert(&all, it));
    let short = NewEventRef {
        event_id: Uuid::max(),
        stream_version: 0,
        timestamp_ns: 1,
        flags: EventFlags::NONE,
        stream_id: b"customer-1",
        name: b"Moved",
        extensions: b"",
        metadata: b"",
        payload: b"{}",
    };
    let full = NewEventRef {
        extensions: &extensions.expect("the extensions are valid"),
        metadata: b"from the shop",
        payload: b"12 Main Street",
        ..short
    };
    let mut body = Vec::new();
    put_transaction(
        &mut body,
        Uuid::max(),
        1,
        salt,
        [full, short, NewEventRef { payload: &[0; 720], ..short }],
    );
    build_frame(3, body.into())
}

/// Returns named, valid sample inputs for [`check_redaction`].
pub fn sample_redactions() -> Vec<(&'static str, Vec<u8>)> {
    let input = |salt| [&[3, 0b110, 0b011], &*sample_frame(salt).body].concat();
    vec![("salted", input(Some(*b"salt"))), ("unsalted", input(None))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_fuzz_samples_have_a_masked_body_and_are_changed_by_redaction() {
        assert_ne!(sample_frame(None).header.mask, 0);
        assert!(sample_redactions().iter().all(|(_, bytes)| check_redaction(bytes)));
    }
}
