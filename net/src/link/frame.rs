//! The framing of messages between nodes. A frame consists of the body length (`u32`), a CRC-32C of the kind and body
//! (`u32`), the kind (`u8`) and the body. Integers are little-endian.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sierradb_io::Class;

use crate::limits::MAX_LINK_FRAME_BYTES;

/// The size of a frame header: length, checksum and kind.
pub(super) const HEADER_BYTES: usize = 9;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The greeting that identifies a node. Each side sends it first.
    Hello,
    /// An empty keep-alive frame.
    Ping,
    /// The address of another node.
    Introduction,
    /// A cluster message of the given traffic class.
    Message(Class),
}

/// The byte that encodes each frame kind on the wire.
const KINDS: [(u8, Kind); 6] = [
    (0, Kind::Hello),
    (1, Kind::Ping),
    (2, Kind::Message(Class::Raft)),
    (3, Kind::Message(Class::Rpc)),
    (4, Kind::Message(Class::Bulk)),
    (5, Kind::Introduction),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("frame of {len} bytes exceeds the limit of {MAX_LINK_FRAME_BYTES} bytes")]
    TooLong { len: usize },
    #[error("frame checksum mismatch: expected {stored:08x}, computed {actual:08x}")]
    Checksum { stored: u32, actual: u32 },
    #[error("unknown frame kind {code}")]
    Kind { code: u8 },
}

/// A queue of encoded outgoing frames. Large bodies are written without being copied.
#[derive(Debug)]
pub(super) struct FrameQueue {
    copied_below: usize,
    /// The chunks to write, in order. No chunk is empty.
    pieces: VecDeque<Bytes>,
    pieces_len: usize,
    /// The buffer for new frame headers and small bodies. It is written after all of `pieces`.
    end: BytesMut,
}

impl FrameQueue {
    /// Creates an empty queue that copies bodies shorter than `copied_below` bytes.
    pub(super) fn new(copied_below: usize) -> Self {
        Self { copied_below, pieces: VecDeque::new(), pieces_len: 0, end: BytesMut::new() }
    }

    pub(super) fn push(&mut self, kind: Kind, body: Bytes) {
        let code = KINDS.iter().find(|(_, known)| *known == kind).map_or(1, |(code, _)| *code);
        let len = u32::try_from(body.len()).expect("bodies are checked before they are queued");
        self.end.put_u32_le(len);
        self.end.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&[code]), &body));
        self.end.put_u8(code);
        if body.len() < self.copied_below {
            self.end.put_slice(&body);
            return;
        }
        let pieces = [self.end.split().freeze(), body];
        for piece in pieces.into_iter().filter(|piece| !piece.is_empty()) {
            self.pieces_len += piece.len();
            self.pieces.push_back(piece);
        }
    }
}

impl Buf for FrameQueue {
    fn remaining(&self) -> usize {
        self.pieces_len + self.end.len()
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&self.end, |first| first)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let end = (!self.end.is_empty()).then_some(&*self.end);
        let pieces = self.pieces.iter().map(|piece| &**piece).chain(end);
        let mut used = 0;
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
            used += 1;
        }
        used
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0
            && let Some(first) = self.pieces.front_mut()
        {
            let taken = count.min(first.len());
            first.advance(taken);
            self.pieces_len -= taken;
            count -= taken;
            self.pieces.pop_front_if(|first| first.is_empty());
        }
        self.end.advance(count);
    }
}

/// Removes and decodes the first frame in `bytes`. Returns `None` if the frame is incomplete.
pub(super) fn take_frame(bytes: &mut BytesMut) -> Result<Option<(Kind, Bytes)>, FrameError> {
    let Some(mut head) = bytes.get(..HEADER_BYTES) else { return Ok(None) };
    let len = usize::try_from(head.get_u32_le()).unwrap_or(usize::MAX);
    if len > MAX_LINK_FRAME_BYTES {
        return Err(FrameError::TooLong { len });
    }
    let (stored, code) = (head.get_u32_le(), head.get_u8());
    if bytes.len() < HEADER_BYTES + len {
        return Ok(None);
    }
    bytes.advance(HEADER_BYTES);
    let body = bytes.split_to(len).freeze();
    let actual = crc32c::crc32c_append(crc32c::crc32c(&[code]), &body);
    if stored != actual {
        return Err(FrameError::Checksum { stored, actual });
    }
    let known = KINDS.iter().find(|(known, _)| *known == code);
    let (_, kind) = *known.ok_or(FrameError::Kind { code })?;
    Ok(Some((kind, body)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn frames_round_trip_however_the_bytes_are_split() {
        for (copied_below, written) in [(usize::MAX, 1), (300, 7), (1, 100), (0, 1_000)] {
            let mut out = FrameQueue::new(copied_below);
            let sent = [
                (Kind::Hello, Bytes::from_static(b"who")),
                (Kind::Message(Class::Bulk), Bytes::from_static(&[7; 300])),
                (Kind::Ping, Bytes::new()),
                (Kind::Message(Class::Raft), Bytes::from_static(&[8; 299])),
            ];
            sent.iter().for_each(|(kind, body)| out.push(*kind, body.clone()));
            let (mut arrived, mut found) = (BytesMut::new(), Vec::new());
            while out.has_remaining() {
                // Imitate a partial vectored write, which ends in the middle of a slice.
                let mut slices = [IoSlice::new(&[]); 3];
                let used = out.chunks_vectored(&mut slices);
                assert_eq!(&*slices[0], out.chunk());
                let bytes = slices[..used].iter().flat_map(|slice| slice.iter());
                let bytes: Vec<u8> = bytes.copied().take(written).collect();
                out.advance(bytes.len());
                for byte in bytes {
                    arrived.put_u8(byte);
                    found.extend(take_frame(&mut arrived).unwrap());
                }
            }
            assert_eq!(found, sent, "copied below {copied_below} bytes");
        }
    }

    proptest! {
        #[test]
        fn a_frame_with_a_flipped_bit_never_decodes(bit in 0usize..(9 + 5) * 8) {
            let mut out = FrameQueue::new(usize::MAX);
            out.push(Kind::Ping, Bytes::from_static(b"hello"));
            let mut out = out.end;
            out[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!matches!(take_frame(&mut out), Ok(Some(_))));
        }
    }
}
