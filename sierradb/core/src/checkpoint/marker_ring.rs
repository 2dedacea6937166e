//! The on-disk format of [sync markers](super::sync_marker): a ring of 128 slots in the second page of a checkpoint
//! file.
//!
//! Marker number `count` goes into slot `count % 128`. Markers are not synced, so any subset of them may survive a
//! crash. Recovery uses the valid one with the highest count.
//!
//! A slot has 32 bytes, little endian: index u64, end_offset u64, chain u32, 0 u32, count u32, CRC32C of bytes 0..28
//! u32.
//!
//! Invariants:
//! - Each slot is valid on its own, so a torn or corrupt slot does not affect the others.
//! - A slot is ignored if its checksum is wrong, its reserved field is not zero, or its count belongs to another slot.

use bytes::{Buf, BufMut};

pub(crate) const SLOT_LEN: usize = 32;

pub(crate) const SLOTS: u32 = 128;

pub(crate) const RING_OFFSET: u64 = 4_096;

const _: () = assert!(SLOT_LEN * SLOTS as usize == super::PAGE_LEN, "the ring is one page");

/// A record that the log was synced up to a given frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SyncMarker {
    /// Log index of the last frame synced.
    pub(crate) index: u64,
    /// The offset in the segment at which the last synced frame ends.
    pub(crate) end_offset: u64,
    /// The header checksum of the last synced frame, to which the next frame is chained.
    pub(crate) chain: u32,
    /// The marker's serial number within its segment, starting at 0.
    pub(crate) count: u32,
}

impl SyncMarker {
    pub(crate) fn file_offset(&self) -> u64 {
        RING_OFFSET + u64::from(self.count % SLOTS) * SLOT_LEN as u64
    }

    pub(crate) fn encode(&self) -> [u8; SLOT_LEN] {
        let mut slot = [0; SLOT_LEN];
        let mut fields = slot.as_mut_slice();
        fields.put_u64_le(self.index);
        fields.put_u64_le(self.end_offset);
        fields.put_u32_le(self.chain);
        fields.put_u32_le(0);
        fields.put_u32_le(self.count);
        let crc = crc32c::crc32c(slot.split_at(SLOT_LEN - 4).0);
        let (_, mut crc_field) = slot.split_at_mut(SLOT_LEN - 4);
        crc_field.put_u32_le(crc);
        slot
    }

    /// Decodes a slot. Returns `None` if it is empty or corrupt.
    pub(crate) fn decode(slot: &[u8; SLOT_LEN]) -> Option<Self> {
        let (mut fields, mut crc) = slot.split_at(SLOT_LEN - 4);
        if crc32c::crc32c(fields) != crc.get_u32_le() {
            return None;
        }
        let (index, end_offset) = (fields.get_u64_le(), fields.get_u64_le());
        let (chain, reserved) = (fields.get_u32_le(), fields.get_u32_le());
        let count = fields.get_u32_le();
        (reserved == 0).then_some(Self { index, end_offset, chain, count })
    }

    /// Returns the newest valid marker. `ring` is the page at [`RING_OFFSET`], or the part of it that could be read.
    pub(crate) fn latest(ring: &[u8]) -> Option<Self> {
        let (slots, _) = ring.as_chunks::<SLOT_LEN>();
        let in_place = |(nth, slot): (u32, &[u8; SLOT_LEN])| {
            Self::decode(slot).filter(|marker| marker.count % SLOTS == nth)
        };
        (0..SLOTS).zip(slots).filter_map(in_place).max_by_key(|marker| marker.count)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn marker(count: u32) -> SyncMarker {
        let index = 100 + u64::from(count);
        SyncMarker { index, end_offset: index * 800, chain: count ^ 0x5a5a, count }
    }

    fn ring(counts: std::ops::Range<u32>) -> Vec<u8> {
        let mut ring = vec![0; 4_096];
        for count in counts {
            assert_eq!(marker(count).file_offset() - RING_OFFSET, u64::from(count) % 128 * 32);
            let at = count as usize % 128 * SLOT_LEN;
            ring[at..at + SLOT_LEN].copy_from_slice(&marker(count).encode());
        }
        ring
    }

    proptest! {
        #[test]
        fn sync_marker_round_trips(index: u64, end_offset: u64, chain: u32, count: u32) {
            let marker = SyncMarker { index, end_offset, chain, count };
            prop_assert_eq!(SyncMarker::decode(&marker.encode()), Some(marker));
        }

        #[test]
        fn the_newest_intact_marker_is_used(written in 1..400_u32, lost in proptest::collection::btree_set(0..128_usize, 0..128)) {
            let mut ring = ring(0..written);
            for slot in &lost {
                ring[slot * SLOT_LEN + 5] ^= 1;
            }
            let left = (written.saturating_sub(SLOTS)..written).rev().find(|count| !lost.contains(&(*count as usize % 128)));
            prop_assert_eq!(SyncMarker::latest(&ring), left.map(marker));
        }

        #[test]
        fn arbitrary_bytes_decode_to_no_sync_marker(bytes: Vec<u8>) {
            prop_assert_eq!(SyncMarker::latest(&bytes), None);
        }
    }

    #[test]
    fn sync_marker_with_any_flipped_bit_is_rejected() {
        for bit in 0..SLOT_LEN * 8 {
            let mut slot = marker(3).encode();
            slot[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SyncMarker::decode(&slot), None, "bit {bit}");
        }
    }

    #[test]
    fn empty_and_misplaced_slots_are_ignored() {
        assert_eq!(SyncMarker::decode(&[0; SLOT_LEN]), None);
        let mut ring = ring(0..1);
        ring.rotate_right(SLOT_LEN);
        assert_eq!(SyncMarker::latest(&ring), None);
    }

    #[test]
    fn the_sync_marker_encoding_is_stable() {
        let slot =
            SyncMarker { index: 0x0102, end_offset: 0x0304, chain: 0x0506, count: 0x0708 }.encode();
        let mut expected = vec![
            2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0, 6, 5, 0, 0, 0, 0, 0, 0, 8, 7, 0, 0,
        ];
        expected.extend(PINNED_CRC);
        assert_eq!(slot.as_slice(), expected);
    }

    const PINNED_CRC: [u8; 4] = [116, 114, 96, 31];
}
