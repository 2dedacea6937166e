//! Masks frame bodies so that no sector of a stored frame is all zeros.
//!
//! A *slice* is the part of a frame within one disk sector. Unwritten space reads as zeros, so recovery treats a frame
//! as torn only if one of its slices is all zeros. A completely written frame must therefore have no such slice. The
//! header is always non-zero at both ends (magic, and kind and version), but a body can contain any number of zeros. So
//! a body with a nearly all-zero slice is XORed with a repeating 8-byte pattern. The first of seven patterns that fixes
//! every slice is used, and the header records its number. The choice depends on the frame's file offset, which
//! determines the sector boundaries.
//!
//! Each slice needs [`MIN_NONZERO_BYTES`] non-zero bytes, including padding. Then one corrupt byte cannot make a slice
//! all zeros, so bit rot is not mistaken for a torn write.
//!
//! If none of the patterns works, the body is stored unmasked and marked [`UNMASKABLE`]. Recovery never treats such a
//! body as torn.

use super::frame::{FRAME_HEADER_LEN, SECTOR, pad_for};

pub(crate) const NO_MASK: u8 = 0;

/// The mask value used when every XOR pattern would leave a sector of the body (nearly) all zeros. The body is stored
/// unmasked, and recovery never classifies it as a torn write.
pub(crate) const UNMASKABLE: u8 = 255;

/// The minimum number of non-zero bytes that a frame must have in each sector that it occupies.
const MIN_NONZERO_BYTES: usize = 2;

/// The number of XOR patterns, which are numbered from 1.
pub(crate) const PATTERNS: u8 = 7;

/// Returns XOR pattern number `mask`. Byte i is `((0x9d·mask + 0x35·i + 1) & 0xff) | 1`, so no byte is zero.
fn pattern(mask: u8) -> [u8; 8] {
    let start = 0x9d_u8.wrapping_mul(mask).wrapping_add(1);
    let mut step = 0_u8;
    [(); 8].map(|()| {
        let byte = start.wrapping_add(step) | 1;
        step = step.wrapping_add(0x35);
        byte
    })
}

/// Returns the XOR pattern for a header's `mask` value, or `None` if the body is not masked.
pub(super) fn pattern_if_masked(mask: u8) -> Option<[u8; 8]> {
    (1..=PATTERNS).contains(&mask).then(|| pattern(mask))
}

/// XORs `body` with pattern `mask`. Applying it twice restores the body.
pub(crate) fn apply(mask: u8, body: &mut [u8]) {
    let pattern = pattern(mask);
    let (words, rest) = body.as_chunks_mut();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ u64::from_ne_bytes(pattern)).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(pattern) {
        *byte ^= key;
    }
}

/// Returns how many leading body bytes share a disk sector with the end of the header, for a frame at `offset`. These
/// bytes need no masking, because the header already makes that sector non-zero.
fn len_in_header_sector(offset: u64) -> usize {
    let into_sector = offset % SECTOR;
    let start = usize::try_from(into_sector).unwrap_or(0) + FRAME_HEADER_LEN;
    let sector = usize::try_from(SECTOR).unwrap_or(usize::MAX);
    start.next_multiple_of(sector) - start
}

/// Splits `bytes`, which follow the header of a frame at `offset`, at sector boundaries. The part in the header's last
/// sector is skipped.
pub(crate) fn sector_slices(bytes: &[u8], offset: u64) -> std::slice::Chunks<'_, u8> {
    let sector = usize::try_from(SECTOR).unwrap_or(usize::MAX);
    bytes.get(len_in_header_sector(offset)..).unwrap_or_default().chunks(sector)
}

/// Returns whether the part of `bytes` in any one sector is all zeros. `bytes` follows the header of a frame at
/// `offset`, and the sector that it shares with the header is ignored.
pub(crate) fn has_zero_slice(bytes: &[u8], offset: u64) -> bool {
    sector_slices(bytes, offset).any(|slice| slice.iter().all(|byte| *byte == 0))
}

/// Returns the first mask that gives `body`, in a frame at `offset`, enough non-zero bytes in every sector.
pub(crate) fn choose(body: &[u8], offset: u64) -> u8 {
    let leaves_solid = |mask: u8| has_enough_nonzero(body, offset, pattern(mask));
    if needs_no_mask(body, offset) {
        return NO_MASK;
    }
    (1..=PATTERNS).find(|mask| leaves_solid(*mask)).unwrap_or(UNMASKABLE)
}

/// Returns how many of the `slice_len` body bytes in one sector must be non-zero, taking any padding in that sector
/// into account.
fn nonzero_needed(slice_len: usize, pad_len: usize) -> usize {
    // The padding shares a sector with the end of the body, unless the body fills that sector.
    let has_pad = u64::try_from(slice_len).is_ok_and(|len| len < SECTOR);
    if has_pad { MIN_NONZERO_BYTES.saturating_sub(pad_len) } else { MIN_NONZERO_BYTES }
}

/// Returns whether the unmasked `body` has enough non-zero bytes in every disk sector, as nearly all bodies do.
fn needs_no_mask(body: &[u8], offset: u64) -> bool {
    let pad_len = pad_for(body.len()).len();
    sector_slices(body, offset).all(|slice| {
        let needed = nonzero_needed(slice.len(), pad_len);
        slice.iter().filter(|byte| **byte != 0).take(needed).count() == needed
    })
}

/// Returns whether `body` has enough non-zero bytes in every disk sector after it is XORed with `pattern`.
fn has_enough_nonzero(body: &[u8], offset: u64, pattern: [u8; 8]) -> bool {
    let pad_len = pad_for(body.len()).len();
    let mut start = len_in_header_sector(offset);
    sector_slices(body, offset).all(|slice| {
        let keys = pattern.iter().cycle().skip(start % pattern.len());
        start += slice.len();
        let needed = nonzero_needed(slice.len(), pad_len);
        slice.iter().zip(keys).filter(|(byte, key)| byte != key).take(needed).count() == needed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(body: &[u8], offset: u64) -> (u8, Vec<u8>) {
        let mask = choose(body, offset);
        let mut stored = body.to_vec();
        if (1..=PATTERNS).contains(&mask) {
            apply(mask, &mut stored);
        }
        (mask, stored)
    }

    #[test]
    fn mask_patterns_match_the_pinned_bytes_and_contain_no_zero_byte() {
        assert_eq!(pattern(1), [0x9f, 0xd3, 0x09, 0x3d, 0x73, 0xa7, 0xdd, 0x11]);
        assert_eq!(pattern(7), [0x4d, 0x81, 0xb7, 0xeb, 0x21, 0x55, 0x8b, 0xbf]);
        for mask in 1..=PATTERNS {
            assert!(pattern(mask).iter().all(|byte| *byte != 0), "pattern {mask}");
        }
    }

    #[test]
    fn all_zero_body_leaves_no_all_zero_sector_at_any_file_offset() {
        for offset in (4096..4096 + 1024).step_by(8) {
            for len in [1, 7, 400, 448, 449, 512, 1000, 5000] {
                let body = vec![0; len];
                let (mask, mut stored) = masked(&body, offset);
                stored.extend(pad_for(len));
                let looks_torn = has_zero_slice(&stored, offset);
                assert!(!looks_torn, "offset {offset}, {len} bytes, mask {mask}");
            }
        }
    }

    #[test]
    fn body_without_an_all_zero_sector_is_not_masked() {
        assert_eq!(choose(&[1; 5000], 4096), NO_MASK);
        assert_eq!(choose(&[], 4096), NO_MASK);
    }

    #[test]
    fn zero_body_within_the_same_sector_as_the_frame_header_is_not_masked() {
        assert_eq!(choose(&[0; 448], 4096), NO_MASK);
        assert_eq!(choose(&[0; 448 + 512], 4096), 1);
    }

    #[test]
    fn zero_body_starting_at_a_sector_boundary_is_masked() {
        assert_eq!(choose(&[0; 512], 4096 + 448), 1);
    }

    #[test]
    fn sector_needs_two_non_zero_bytes_to_stay_unmasked() {
        let mut body = [0; 512];
        body[100] = 1;
        assert_eq!(choose(&body, 4096 + 448), 1);
        body[101] = 1;
        assert_eq!(choose(&body, 4096 + 448), NO_MASK);
    }

    #[test]
    fn padding_counts_towards_the_non_zero_bytes_of_its_sector() {
        // A sector needs two non-zero bytes. An all-zero body therefore needs no mask with two padding bytes, but does
        // with only one.
        assert_eq!(choose(&[0; 6], 4096 + 448), NO_MASK);
        assert_eq!(choose(&[0; 7], 4096 + 448), 1);
        assert_eq!(choose(&[0, 0, 0, 0, 0, 0, 1], 4096 + 448), NO_MASK);
    }

    /// Returns a body with one all-zero sector, followed by one sector for each pattern in `1..=last` that the pattern
    /// XORs to zeros.
    fn cancels_up_to(last: u8) -> Vec<u8> {
        let mut body = vec![0; 512];
        for mask in 1..=last {
            let mut sector: Vec<u8> = vec![0; 512];
            apply(mask, &mut sector);
            body.extend(&sector);
        }
        body
    }

    #[test]
    fn pattern_that_would_zero_a_sector_is_skipped() {
        let offset = 4096 + 448;
        let (mask, stored) = masked(&cancels_up_to(1), offset);
        assert_eq!(mask, 2);
        assert!(!has_zero_slice(&stored, offset));
    }

    #[test]
    fn body_is_marked_unmaskable_if_every_pattern_leaves_an_all_zero_sector() {
        assert_eq!(choose(&cancels_up_to(PATTERNS), 4096 + 448), UNMASKABLE);
    }

    #[test]
    fn masking_twice_restores_the_body() {
        let body: Vec<u8> = (0..=255).collect();
        let mut twice = body.clone();
        apply(3, &mut twice);
        assert_ne!(twice, body);
        apply(3, &mut twice);
        assert_eq!(twice, body);
    }
}
