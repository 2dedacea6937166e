//! Corrects a single flipped bit. The checksum also locates the bit, because CRC-32C distinguishes all single flips in
//! a frame (Koopman, "32-Bit Cyclic Redundancy Codes for Internet Applications", DSN 2002).
//!
//! Only repairs use this, as a last resort: for the longest supported bodies, about one multi-bit error in 100,000 is
//! mistaken for a single flip.

use bytes::Bytes;

use super::frame::{self, FRAME_HEADER_LEN, Frame, FrameHeader};
use crate::base::limits::MAX_CORRECTED_BYTES;

/// The polynomial of CRC-32C, lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Returns the header at the start of `bytes` if flipping one bit makes it valid. The caller must check that it fits
/// the log.
pub(crate) fn correct_header(bytes: &[u8]) -> Option<FrameHeader> {
    let mut bytes: [u8; FRAME_HEADER_LEN] = *bytes.first_chunk()?;
    (0..FRAME_HEADER_LEN * 8).find_map(|bit| {
        flip(&mut bytes, bit);
        let header = frame::decode_header(&bytes).ok();
        flip(&mut bytes, bit);
        header
    })
}

/// Returns the frame at the start of `bytes` (at file offset `offset`), correcting at most one flipped bit in its body
/// and ignoring its padding.
pub(crate) fn correct_body(header: FrameHeader, bytes: &[u8], offset: u64) -> Option<Frame> {
    let len = usize::try_from(header.frame_len()).ok()?;
    if bytes.len() < len {
        return None;
    }
    let mut body = frame::plain_body(&header, bytes).into_owned();
    let difference = crc32c::crc32c(&body) ^ header.body_crc;
    if difference != 0 {
        if header.body_len > MAX_CORRECTED_BYTES {
            return None;
        }
        let bit = flipped_bit(body.len(), difference)?;
        flip(&mut body, bit);
    }
    Some(Frame { header, offset, body: Bytes::from(body) })
}

fn flip(bytes: &mut [u8], bit: usize) {
    if let Some(byte) = bytes.get_mut(bit / 8) {
        *byte ^= 1 << (bit % 8);
    }
}

/// Returns the index of the bit in a `len`-byte message whose flip XORs the message's checksum with `difference`, if
/// any.
fn flipped_bit(len: usize, difference: u32) -> Option<usize> {
    let mut of_last = POLYNOMIAL;
    (0..len * 8).rev().find(|_| {
        let is_found = of_last == difference;
        of_last = (of_last >> 1) ^ if of_last & 1 == 1 { POLYNOMIAL } else { 0 };
        is_found
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::TestSegment;
    use super::*;

    /// Returns a frame with this body, both encoded and decoded.
    fn written(body: &[u8]) -> (Vec<u8>, Frame) {
        let mut segment = TestSegment::first(64 << 10);
        let frame = segment.push(body, 0);
        (segment.bytes.split_off(usize::try_from(frame.offset).unwrap()), frame)
    }

    #[test]
    fn any_single_flipped_bit_in_a_frame_is_corrected() {
        for text in [&b"some text, and more of it"[..], &[0; 1000]] {
            let (bytes, frame) = written(text);
            for bit in 0..bytes.len() * 8 {
                let mut corrupt = bytes.clone();
                flip(&mut corrupt, bit);
                let found =
                    frame::decode_header(&corrupt).ok().or_else(|| correct_header(&corrupt));
                assert_eq!(found, Some(frame.header), "bit {bit}");
                let found = correct_body(frame.header, &corrupt, frame.offset);
                assert_eq!(found.as_ref(), Some(&frame), "bit {bit}");
            }
        }
    }

    #[test]
    fn two_flipped_bits_are_not_mistaken_for_one() {
        let (bytes, frame) = written(&[5; 300]);
        for (first, second) in [(0, 1), (9, 1600), (2000, 2399)] {
            let mut corrupt = bytes.clone();
            flip(&mut corrupt, FRAME_HEADER_LEN * 8 + first);
            flip(&mut corrupt, FRAME_HEADER_LEN * 8 + second);
            assert_eq!(correct_body(frame.header, &corrupt, frame.offset), None);
        }
    }
}
