use std::assert_matches;

use proptest::prelude::*;

use super::*;

fn place(offset: u64) -> FramePosition {
    FramePosition { index: 7, term: 3, prev_crc: 0xdead_beef, offset }
}

fn entry(body: &[u8]) -> LogEntry {
    LogEntry::transaction(5, 2, 41, 6, Bytes::copy_from_slice(body))
}

fn encode(entry: &LogEntry, place: FramePosition) -> Vec<u8> {
    let mut out = Vec::new();
    append(entry, place, &mut out);
    out
}

#[test]
fn frame_encoding_matches_the_golden_bytes() {
    let entry = entry(b"sixteen+bytes+xx");
    let hex: String =
        encode(&entry, place(4096)).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN);
}

const GOLDEN: &str = "53465231dd80a9481ff214bf10000000efbeadde0500020029000000000000000600000000000000\
    0700000000000000030000000000000000000000000002017369787465656e2b62797465732b78780808080808080808";

#[test]
fn frames_are_8_byte_aligned_and_their_last_byte_is_the_padding_length() {
    for len in 0..40_usize {
        let entry = entry(&vec![1; len]);
        let bytes = encode(&entry, place(8));
        assert_eq!(entry.frame_len(), bytes.len() as u64);
        assert_eq!(bytes.len() % 8, 0);
        assert_eq!(usize::from(bytes[bytes.len() - 1]), bytes.len() - 64 - len);
    }
}

#[test]
fn frame_bytes_are_identical_whether_encoded_in_place_or_from_a_log_entry() {
    let zeros = entry(&[0; 2000]);
    for entry in [entry(b"body"), entry(&[7; 64]), entry(&[]), zeros] {
        let encoded = encode(&entry, place(4096));
        let mut out = b"before".to_vec();
        begin(&mut out, |out| {
            let (first, second) = entry.body.split_at(entry.body.len() / 2);
            out.extend_from_slice(first);
            out.extend_from_slice(second);
        });
        let frame = &mut out[b"before".len()..];
        assert_eq!(stored_body(frame, entry.body_len()), entry.body);
        let made = finalize(&entry.fields, place(4096), frame, entry.body_len());
        assert_eq!(out.strip_prefix(b"before"), Some(encoded.as_slice()));
        let header = decode_header(&encoded).unwrap();
        assert_eq!(append(&entry, place(4096), &mut Vec::new()), header);
        let (header_crc, body_crc, mask) = (header.header_crc, entry.body_crc, header.mask);
        let crcs = FrameChecksums { header_crc, body_crc, mask };
        assert_eq!((made, header.body_crc), (crcs, entry.body_crc));
    }
}

#[test]
#[should_panic(expected = "changed in memory")]
fn encoding_panics_if_the_body_no_longer_matches_its_checksum() {
    let mut entry = entry(b"before");
    entry.body = Bytes::from_static(b"behind");
    append(&entry, place(8), &mut Vec::new());
}

#[test]
fn encoded_frame_is_reusable_only_with_the_same_index_term_and_previous_checksum() {
    let made = encode(&entry(b"body"), place(4096));
    assert_eq!(reusable_header(&made, place(4096)), decode_header(&made).ok());
    let others = [
        FramePosition { index: 8, ..place(4096) },
        FramePosition { term: 4, ..place(4096) },
        FramePosition { prev_crc: 1, ..place(4096) },
    ];
    assert_eq!(others.map(|other| reusable_header(&made, other)), [None; 3]);
    assert_eq!(reusable_header(&[], place(4096)), None);
}

#[test]
fn no_op_entry_round_trips() {
    let entry = LogEntry::without_events(FrameKind::NoOp, 9, Bytes::new());
    let decoded = decode(encode(&entry, place(16)).into(), 16).unwrap();
    assert_eq!(decoded.entry(), entry);
    assert_eq!(decoded.end_offset(), 16 + 72);
}

#[test]
#[should_panic(expected = "breaks a rule")]
fn transaction_without_events_panics() {
    LogEntry::transaction(1, 0, 0, 0, Bytes::new());
}

/// Returns a frame with `change` applied and its header checksum recomputed.
fn edited_frame(change: impl FnOnce(&mut [u8])) -> Vec<u8> {
    let mut bytes = encode(&entry(b"body"), place(8));
    change(&mut bytes);
    let crc = crc32c::crc32c(&bytes[8..64]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes
}

#[test]
fn unsupported_header_fields_are_rejected_with_specific_errors() {
    let refused = |change: fn(&mut [u8])| decode_header(&edited_frame(change)).unwrap_err();
    assert_eq!(refused(|b| b[63] = 2), FrameError::Version { found: 2 });
    assert_eq!(refused(|b| b[62] = 9), FrameError::Kind { found: 9 });
    assert_eq!(refused(|b| b[61] = 8), FrameError::Mask { found: 8 });
    assert_eq!(refused(|b| b[60] = 1), FrameError::Codec { codec: 1, raw_len: 0 });
    assert_eq!(refused(|b| b[48] = 0), FrameError::Term { index: 7 });
    assert_matches!(refused(|b| b[22] = 0), FrameError::Events { event_count: 0, .. });
    assert_matches!(refused(|b| b[62] = 1), FrameError::Events { kind: FrameKind::NoOp, .. });
}

#[test]
fn truncated_frame_reports_the_needed_length() {
    let bytes = Bytes::from(encode(&entry(&[7; 100]), place(8)));
    for len in 0..bytes.len() {
        let needed = if len < 64 { 64 } else { 168 };
        let short = FrameError::Short { needed, available: len };
        assert_eq!(decode(bytes.slice(..len), 8), Err(short), "{len} bytes");
    }
}

#[test]
fn corrupt_padding_is_detected() {
    let mut bytes = encode(&entry(b"body"), place(8));
    bytes[68] ^= 1;
    assert_matches!(decode(bytes.into(), 8), Err(FrameError::Pad { .. }));
}

fn any_body() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![3 => Just(0_u8), 1 => any::<u8>()];
    prop_oneof![
        prop::collection::vec(byte, 0..1500),
        prop::collection::vec(any::<u8>(), 0..100),
        (0..2000_usize).prop_map(|len| vec![0; len]),
    ]
}

proptest! {
    #[test]
    fn frame_round_trips(
        body in any_body(), slot in 0..256_u64, index: u64, term in 1_u64.., more in 0..9_usize,
    ) {
        let entry = entry(&body);
        let place = FramePosition { index, term, prev_crc: 1, offset: slot * 8 };
        let mut bytes = encode(&entry, place);
        bytes.extend(vec![0; more]);
        let frame = decode(bytes.into(), place.offset).unwrap();
        prop_assert_eq!(frame.entry(), entry.clone());
        prop_assert_eq!(frame.header.index, index);
        prop_assert_eq!(frame.header.term, term);
        prop_assert_eq!(frame.header.frame_len(), entry.frame_len());
        prop_assert_eq!(frame.header.next_sequence(), 43);
        prop_assert_eq!(frame.end_offset(), place.offset + entry.frame_len());
    }

    #[test]
    fn encoded_frame_has_at_least_two_non_zero_bytes_in_every_sector(body in any_body(), slot in 0..64_u64) {
        let offset = 4096 + slot * 8;
        let entry = entry(&body);
        let bytes = encode(&entry, place(offset));
        let first = usize::try_from(SECTOR - offset % SECTOR).unwrap();
        let (head, rest) = bytes.split_at(first.min(bytes.len()));
        for slice in std::iter::once(head).chain(rest.chunks(512)) {
            prop_assert!(slice.iter().filter(|byte| **byte != 0).count() >= 2);
        }
        prop_assert!(bytes[61] != mask::UNMASKABLE);
    }

    #[test]
    fn decoding_rejects_a_frame_with_any_flipped_bit(body in any_body(), bit: prop::sample::Index) {
        let mut bytes = encode(&entry(&body), place(4096));
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(decode(bytes.into(), 4096).is_err());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>, fields: [u8; 56]) {
        prop_assert!(decode(bytes.into(), 0).is_err());
        // Repeat with a valid checksum, so that the fields get validated.
        let mut sealed = b"SFR1".to_vec();
        sealed.extend(crc32c::crc32c(&fields).to_le_bytes());
        sealed.extend(fields);
        let _outcome = decode(sealed.into(), 0);
    }
}
