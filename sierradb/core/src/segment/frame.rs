//! One log entry on disk: a header of 64 bytes, a body, 1 to 8 pad bytes.
//!
//! A [`LogEntry`] is what a leader chooses; [`append`] adds what every node derives for itself from the place of
//! the frame (index, term, the checksum of the frame before, file position), hence the same bytes everywhere.
//! The header carries two checksums, so that with a good header and a bad body a node still knows which entry it
//! had. `prev_crc` chains the headers: a stale frame left behind by an earlier log never fits in.
//!
//! | Off | Size | Field | | Off | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 4 | magic `SFR1` | | 32 | 8 | commit hint |
//! | 4 | 4 | CRC-32C of bytes 8..64 | | 40 | 8 | log index |
//! | 8 | 4 | CRC-32C of the body before masking | | 48 | 8 | term, from 1 |
//! | 12 | 4 | body length without pad | | 56 | 4 | 0, or body length before compression |
//! | 16 | 4 | header CRC of the frame before | | 60 | 1 | codec, 0 |
//! | 20 | 2 | partition | | 61 | 1 | mask: 0, 1..=7 or 255 |
//! | 22 | 2 | event count | | 62 | 1 | kind |
//! | 24 | 8 | first sequence | | 63 | 1 | frame version 1 |
//!
//! Little endian. Frames start at multiples of 8; every byte of the pad is its length, so
//! that a pad alone in a sector is still far from zero.
//!
//! Invariant: no slice that a sector border cuts out of a written frame is all zero, unless its mask is 255.

use std::borrow::Cow;

use bytes::{Buf, BufMut, Bytes};

use super::mask;

pub(crate) const FRAME_HEADER_LEN: usize = 64;

/// The offset at which the checksummed part of the header starts, after the magic and the checksum.
const CHECKED_FROM: usize = 8;

pub(crate) const FRAME_ALIGN: u64 = 8;

/// The sector size. A device writes each aligned sector atomically.
pub(crate) const SECTOR: u64 = 512;

pub(crate) const FRAME_MAGIC: [u8; 4] = *b"SFR1";

/// The only frame version so far.
const FRAME_VERSION: u8 = 1;

/// The only codec written so far: the body is not compressed.
const CODEC_NONE: u8 = 0;

/// All possible frame paddings. `PADS[n - 1]` is the padding of `n` bytes.
const PADS: [&[u8]; 8] = [&[1], &[2; 2], &[3; 3], &[4; 4], &[5; 5], &[6; 6], &[7; 7], &[8; 8]];

const _: () = assert!((FRAME_HEADER_LEN as u64).is_multiple_of(FRAME_ALIGN));
const _: () = assert!(SECTOR.is_multiple_of(FRAME_ALIGN));
const _: () = assert!(PADS.len() as u64 == FRAME_ALIGN);
const _: () = assert!(FRAME_HEADER_LEN - CHECKED_FROM == 7 * size_of::<u64>());

/// Returns the size of a frame with a body of `body_len` bytes, including its header and padding.
pub(crate) const fn frame_len(body_len: u32) -> u64 {
    // Add at least one padding byte, so that a frame never ends in a zero byte. This uses widening `as` casts because
    // `From` is unavailable in a `const fn`.
    ((FRAME_HEADER_LEN as u64 + body_len as u64) / FRAME_ALIGN + 1) * FRAME_ALIGN
}

/// Returns the frame length from the unverified header at the start of `bytes`. Use it only to decide how much to read.
pub(crate) fn unverified_frame_len(bytes: &[u8]) -> Option<usize> {
    const BODY_LEN_AT: usize = 12;
    let body_len = u32::from_le_bytes(*bytes.get(BODY_LEN_AT..)?.first_chunk()?);
    usize::try_from(frame_len(body_len)).ok()
}

/// Returns the kind of a frame that has already been verified, without decoding its header.
pub(crate) fn kind_of(frame: &[u8]) -> Option<FrameKind> {
    const KIND_AT: usize = 62;
    FrameKind::from_code(*frame.get(KIND_AT)?).ok()
}

pub(crate) fn pad_for(body_len: usize) -> &'static [u8] {
    // The header length is a multiple of 8, so the padding depends only on the body.
    PADS.get(7 - body_len % 8).copied().unwrap_or_default()
}

fn check_body(body: &[u8], stored: u32) -> Result<(), FrameError> {
    let actual = crc32c::crc32c(body);
    if stored == actual { Ok(()) } else { Err(FrameError::BodyChecksum { stored, actual }) }
}

/// The position of an entry in the log, which each node derives for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FramePosition {
    pub(crate) index: u64,
    /// Term, from 1.
    pub(crate) term: u64,
    /// The header CRC of the previous frame, even if that is in another segment. It is 0 for the first frame of a log.
    pub(crate) prev_crc: u32,
    /// File offset, a multiple of [`FRAME_ALIGN`].
    pub(crate) offset: u64,
}

/// The checksums and the mask of a newly encoded frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameChecksums {
    /// The CRC of this frame's header. The next frame stores it as `prev_crc`.
    pub(crate) header_crc: u32,
    /// CRC of the body before masking.
    pub(crate) body_crc: u32,
    /// The number of the XOR pattern applied to the stored body, or 0 or 255 if none was applied.
    mask: u8,
}

/// Appends the frame of `entry` at `place` to `out`, and returns its header as it would be read back.
///
/// # Panics
/// If the body no longer matches its checksum (memory corruption), or `place` is invalid.
pub(crate) fn append(entry: &LogEntry, place: FramePosition, out: &mut Vec<u8>) -> FrameHeader {
    let start = out.len();
    begin(out, |out| out.extend_from_slice(&entry.body));
    let frame = out.get_mut(start..).unwrap_or_default();
    let made = finalize(&entry.fields, place, frame, entry.body_len());
    // Check the copy rather than the original, because the copy is what gets written.
    let is_intact = made.body_crc == entry.body_crc;
    assert!(is_intact, "body of index {} changed in memory", place.index);
    let EntryFields { kind, partition, event_count, first_sequence, commit_hint } = entry.fields;
    FrameHeader {
        header_crc: made.header_crc,
        body_crc: made.body_crc,
        body_len: entry.body_len(),
        prev_crc: place.prev_crc,
        partition,
        event_count,
        first_sequence,
        commit_hint,
        index: place.index,
        term: place.term,
        mask: made.mask,
        kind,
    }
}

/// Appends an unfinished frame to `out`: a zeroed header, the body that `put_body` writes, and padding. Call
/// [`finalize`] to fill in the header.
pub(crate) fn begin(out: &mut Vec<u8>, put_body: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[0; FRAME_HEADER_LEN]);
    let start = out.len();
    put_body(out);
    out.extend_from_slice(pad_for(out.len() - start));
}

/// Returns the stored body bytes of `frame`, whose header need not be filled in yet.
///
/// # Panics
/// Panics if the frame is too short for `body_len`.
pub(crate) fn stored_body(frame: &[u8], body_len: u32) -> &[u8] {
    let end = usize::try_from(body_len).ok().and_then(|len| len.checked_add(FRAME_HEADER_LEN));
    let body = end.and_then(|end| frame.get(FRAME_HEADER_LEN..end));
    body.expect("an open frame has a header, a body and a pad")
}

/// Completes an [open] frame: checksums its body, masks it if needed, and fills in the header.
///
/// # Panics
/// If the length of `frame` does not match `body_len`, or `place` is invalid.
pub(crate) fn finalize(
    fields: &EntryFields,
    place: FramePosition,
    frame: &mut [u8],
    body_len: u32,
) -> FrameChecksums {
    let is_whole = u64::try_from(frame.len()) == Ok(frame_len(body_len));
    assert!(is_whole, "a frame of {} bytes with a body of {body_len}", frame.len());
    let (header, rest) = frame.split_first_chunk_mut().expect("a frame has a header");
    let (body, _pad) = rest.split_at_mut(usize::try_from(body_len).unwrap_or(usize::MAX));
    let body_crc = crc32c::crc32c(body);
    let mask = mask::choose(body, place.offset);
    if !matches!(mask, mask::NO_MASK | mask::UNMASKABLE) {
        mask::apply(mask, body);
    }
    let header_crc = put_header(header, fields, body_crc, body_len, mask, place);
    FrameChecksums { header_crc, body_crc, mask }
}

/// Fills the header of a frame, and returns its checksum.
fn put_header(
    header: &mut [u8; FRAME_HEADER_LEN],
    fields: &EntryFields,
    body_crc: u32,
    body_len: u32,
    mask: u8,
    place: FramePosition,
) -> u32 {
    assert!(place.offset.is_multiple_of(FRAME_ALIGN), "frame at offset {}", place.offset);
    assert!(place.term > 0, "index {} in term 0", place.index);
    let [partition, event_count] = [fields.partition, fields.event_count].map(u64::from);
    let shape = [CODEC_NONE, mask, fields.kind.code(), FRAME_VERSION];
    // Pack the fields after the checksum into 8-byte words, to avoid a bounds check for each field.
    let words = [
        u64::from(body_crc) | u64::from(body_len) << 32,
        u64::from(place.prev_crc) | partition << 32 | event_count << 48,
        fields.first_sequence,
        fields.commit_hint,
        place.index,
        place.term,
        u64::from(u32::from_le_bytes(shape)) << 32,
    ];
    let (mut start, checked) = header.split_at_mut(CHECKED_FROM);
    for (bytes, word) in checked.as_chunks_mut().0.iter_mut().zip(words) {
        *bytes = word.to_le_bytes();
    }
    let header_crc = crc32c::crc32c(checked);
    start.put_slice(&FRAME_MAGIC);
    start.put_u32_le(header_crc);
    header_crc
}

/// Returns the header of `frame` if it was encoded for `place`, and so can be written unchanged. A matching `prev_crc`
/// implies the same preceding log, and thus the same offset.
pub(crate) fn reusable_header(frame: &[u8], place: FramePosition) -> Option<FrameHeader> {
    let header = decode_header(frame).ok()?;
    let (of, at) = ((header.index, header.term), (place.index, place.term));
    (of == at && header.prev_crc == place.prev_crc).then_some(header)
}

/// Returns the unmasked body of an already verified frame. Only a masked body is copied.
///
/// # Panics
/// If `frame` is shorter than its header says.
pub(crate) fn plain_body<'a>(header: &FrameHeader, frame: &'a [u8]) -> Cow<'a, [u8]> {
    unmask_body(header, stored_body(frame, header.body_len))
}

/// Rewrites the header of a frame with the corrupt body `stored` for a new `place`, and returns the header checksum.
/// The body checksum is deliberately wrong, so the frame still reads as corrupt.
///
/// # Panics
/// If `header` is too short, or `place` is invalid.
pub(crate) fn relink_corrupt(
    header: &mut [u8],
    fields: &FrameHeader,
    place: FramePosition,
    stored: &[u8],
) -> u32 {
    let header = header.first_chunk_mut().expect("the header was decoded");
    let wrong_crc = !crc32c::crc32c(&unmask_body(fields, stored));
    put_header(header, &fields.fields(), wrong_crc, fields.body_len, fields.mask, place)
}

/// A verified frame header: its checksum matches and all fields are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The CRC of this header. The next frame stores it as `prev_crc`.
    pub(crate) header_crc: u32,
    /// CRC of the body before masking.
    pub(crate) body_crc: u32,
    /// Body length without pad.
    pub(crate) body_len: u32,
    /// The header CRC of the previous frame.
    pub(crate) prev_crc: u32,
    /// The transaction's partition, or 0 for other kinds of entry.
    pub(crate) partition: u16,
    /// The number of events in a transaction, or 0 for other kinds.
    pub(crate) event_count: u16,
    /// The sequence of the transaction's first event, or 0 for other kinds of entry.
    pub(crate) first_sequence: u64,
    /// The leader's commit index when it created the entry.
    pub(crate) commit_hint: u64,
    pub(crate) index: u64,
    /// Term, from 1.
    pub(crate) term: u64,
    /// The number of the XOR pattern applied to the stored body (1..=7). The body is unmasked if this is 0 or 255.
    pub(crate) mask: u8,
    pub(crate) kind: FrameKind,
}

impl FrameHeader {
    pub(crate) fn frame_len(&self) -> u64 {
        frame_len(self.body_len)
    }

    /// Returns the header fields that the leader chose, which do not depend on the frame's position.
    pub(crate) fn fields(&self) -> EntryFields {
        let Self { kind, partition, event_count, first_sequence, commit_hint, .. } = *self;
        EntryFields { kind, partition, event_count, first_sequence, commit_hint }
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.first_sequence.saturating_add(u64::from(self.event_count))
    }
}

/// Decodes and verifies the frame header at the start of `bytes`.
///
/// # Errors
/// [`FrameError`] for the first check that fails: input length, magic, checksum, version, kind, other fields.
pub(crate) fn decode_header(bytes: &[u8]) -> Result<FrameHeader, FrameError> {
    let Some(header) = bytes.first_chunk::<FRAME_HEADER_LEN>() else {
        return Err(FrameError::too_short(FRAME_HEADER_LEN, bytes.len()));
    };
    let mut fields = header.as_slice();
    let magic = fields.get_u32_le().to_le_bytes();
    if magic != FRAME_MAGIC {
        return Err(FrameError::Magic { found: magic });
    }
    let (header_crc, actual) = (fields.get_u32_le(), crc32c::crc32c(fields));
    if header_crc != actual {
        return Err(FrameError::HeaderChecksum { stored: header_crc, actual });
    }
    let (body_crc, body_len, prev_crc) =
        (fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le());
    let (partition, event_count) = (fields.get_u16_le(), fields.get_u16_le());
    let (first_sequence, commit_hint) = (fields.get_u64_le(), fields.get_u64_le());
    let (index, term) = (fields.get_u64_le(), fields.get_u64_le());
    let (raw_len, codec, mask) = (fields.get_u32_le(), fields.get_u8(), fields.get_u8());
    let (kind, version) = (fields.get_u8(), fields.get_u8());
    if version != FRAME_VERSION {
        return Err(FrameError::Version { found: version });
    }
    let kind = FrameKind::from_code(kind)?;
    if codec != CODEC_NONE || raw_len != 0 {
        return Err(FrameError::Codec { codec, raw_len });
    }
    if !(mask <= mask::PATTERNS || mask == mask::UNMASKABLE) {
        return Err(FrameError::Mask { found: mask });
    }
    if term == 0 {
        return Err(FrameError::Term { index });
    }
    EntryFields { kind, partition, event_count, first_sequence, commit_hint }.check()?;
    Ok(FrameHeader {
        header_crc,
        body_crc,
        body_len,
        prev_crc,
        partition,
        event_count,
        first_sequence,
        commit_hint,
        index,
        term,
        mask,
        kind,
    })
}

/// A decoded frame whose header, body and padding have been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    /// The offset of the frame in its segment file.
    pub(crate) offset: u64,
    /// The unmasked body. It shares the read buffer, unless it had to be copied for unmasking.
    pub(crate) body: Bytes,
}

impl Frame {
    pub(crate) fn end_offset(&self) -> u64 {
        self.offset + self.header.frame_len()
    }

    /// Appends the frame's on-disk bytes to `out`. Reuses the mask from the header, because choosing a mask again for a
    /// redacted body could give a different result.
    pub(crate) fn put_stored(&self, out: &mut Vec<u8>) {
        let FrameHeader { body_crc, body_len, mask, index, term, prev_crc, .. } = self.header;
        let (mut header, place) =
            ([0; FRAME_HEADER_LEN], FramePosition { index, term, prev_crc, offset: self.offset });
        put_header(&mut header, &self.header.fields(), body_crc, body_len, mask, place);
        // Masking and unmasking are the same operation.
        let parts = [&header, &*unmask_body(&self.header, &self.body), pad_for(self.body.len())];
        out.reserve(parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Returns the frame's log entry, without its position.
    pub(crate) fn entry(&self) -> LogEntry {
        let fields = self.header.fields();
        LogEntry { fields, body_crc: self.header.body_crc, body: self.body.clone() }
    }
}

/// Decodes and verifies the frame at the start of `bytes`, ignoring any later data. `offset` is its position in the
/// file.
///
/// # Errors
/// [`FrameError`]. [`FrameError::Short`] gives the needed length if `bytes` ends within the frame.
pub(crate) fn decode(bytes: Bytes, offset: u64) -> Result<Frame, FrameError> {
    decode_body(decode_header(&bytes)?, bytes, offset)
}

/// Decodes the frames in `bytes`, stopping at the first invalid one. Their offsets are relative to the start of
/// `bytes`.
pub(crate) fn decode_all(bytes: &Bytes) -> impl Iterator<Item = Frame> {
    let at = |offset: u64| decode(bytes.slice(usize::try_from(offset).ok()?..), offset).ok();
    std::iter::successors(at(0), move |frame| at(frame.end_offset()))
}

/// Like [`decode`], but takes an already verified `header` and checks only the body and the padding.
///
/// # Errors
/// As [`decode`].
pub(crate) fn decode_body(
    header: FrameHeader,
    mut bytes: Bytes,
    offset: u64,
) -> Result<Frame, FrameError> {
    let body = match checked_body(&header, &bytes)? {
        Cow::Owned(plain) => Bytes::from(plain),
        Cow::Borrowed(stored) => {
            let body_end = FRAME_HEADER_LEN + stored.len();
            // Trim in place, which avoids updating a reference count.
            bytes.truncate(body_end);
            bytes.advance(FRAME_HEADER_LEN);
            bytes
        }
    };
    Ok(Frame { header, offset, body })
}

/// Verifies the body checksum and the padding of the frame at the start of `bytes`, and returns the unmasked body.
pub(crate) fn checked_body<'a>(
    header: &FrameHeader,
    bytes: &'a [u8],
) -> Result<Cow<'a, [u8]>, FrameError> {
    let short = || FrameError::Short { needed: header.frame_len(), available: bytes.len() };
    let body_len = usize::try_from(header.body_len).map_err(|_| short())?;
    let pad = pad_for(body_len);
    let rest = bytes.get(FRAME_HEADER_LEN..).ok_or_else(short)?;
    let (stored, rest) = rest.split_at_checked(body_len).ok_or_else(short)?;
    let found = rest.get(..pad.len()).ok_or_else(short)?;
    let body = unmask_body(header, stored);
    // A corrupt body is more serious than corrupt padding, so it is reported first.
    check_body(&body, header.body_crc)?;
    if found != pad {
        return Err(FrameError::Pad { expected: pad, found: Bytes::copy_from_slice(found) });
    }
    Ok(body)
}

fn unmask_body<'a>(header: &FrameHeader, stored: &'a [u8]) -> Cow<'a, [u8]> {
    match header.mask {
        mask::NO_MASK | mask::UNMASKABLE => Cow::Borrowed(stored),
        pattern => {
            let mut plain = stored.to_vec();
            mask::apply(pattern, &mut plain);
            Cow::Owned(plain)
        }
    }
}

/// The kind of a log entry.
///
/// Always match on it exhaustively, without `_`, `==` or `matches!`. A new kind then fails to compile wherever it needs a
/// decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// An entry without effect, which a new leader appends first.
    NoOp = 1,
    /// A transaction: one or more events of the same partition.
    Transaction = 2,
    /// A change of the replica set.
    Membership = 3,
    /// Reserved; nothing writes it.
    Control = 4,
}

impl FrameKind {
    /// Whether entries of this kind hold events, and with them a partition and a sequence.
    pub(crate) fn has_events(self) -> bool {
        match self {
            Self::Transaction => true,
            Self::NoOp | Self::Membership | Self::Control => false,
        }
    }

    /// Returns the byte that represents this kind on disk. When adding a kind, also update [`Self::from_code`]: the
    /// compiler does not check that it handles every code.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::NoOp => 1,
            Self::Transaction => 2,
            Self::Membership => 3,
            Self::Control => 4,
        }
    }

    pub(super) fn from_code(code: u8) -> Result<Self, FrameError> {
        match code {
            1 => Ok(Self::NoOp),
            2 => Ok(Self::Transaction),
            3 => Ok(Self::Membership),
            4 => Ok(Self::Control),
            found => Err(FrameError::Kind { found }),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("truncated frame: {needed} bytes needed, {available} available")]
    Short { needed: u64, available: usize },
    /// The bytes do not start with the frame magic. `found` is all zeros if nothing was ever written there.
    #[error("wrong frame magic {found:02x?}, expected {FRAME_MAGIC:02x?}")]
    Magic { found: [u8; 4] },
    #[error("frame header checksum mismatch (stored {stored:08x}, actual {actual:08x})")]
    HeaderChecksum { stored: u32, actual: u32 },
    /// The frame version is unknown, so a newer release wrote the frame.
    #[error("unsupported frame version {found}, expected {FRAME_VERSION}")]
    Version { found: u8 },
    /// The entry kind is unknown, so a newer release wrote the frame.
    #[error("unknown frame kind {found}")]
    Kind { found: u8 },
    /// The compression codec is unknown, so a newer release wrote the frame.
    #[error("unknown codec {codec} with {raw_len} bytes before compression")]
    Codec { codec: u8, raw_len: u32 },
    #[error("invalid frame mask {found}, expected 0..=7 or 255")]
    Mask { found: u8 },
    #[error("log entry {index} has the invalid term 0")]
    Term { index: u64 },
    /// A transaction has no events, or another kind of entry has events, a partition or a sequence.
    #[error("{kind:?} with {event_count} events, partition {partition}, sequence {first_sequence}")]
    Events { kind: FrameKind, partition: u16, event_count: u16, first_sequence: u64 },
    #[error("frame body checksum mismatch (stored {stored:08x}, actual {actual:08x})")]
    BodyChecksum { stored: u32, actual: u32 },
    #[error("wrong frame padding {found:02x?}, expected {expected:02x?}")]
    Pad { expected: &'static [u8], found: Bytes },
}

impl FrameError {
    pub(super) fn too_short(needed: usize, available: usize) -> Self {
        Self::Short { needed: u64::try_from(needed).unwrap_or(u64::MAX), available }
    }
}

/// The fields of an entry, other than its body, that the leader chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryFields {
    pub(crate) kind: FrameKind,
    /// The transaction's partition, or 0 for other kinds of entry.
    pub(crate) partition: u16,
    /// The number of events: at least 1 for a transaction, and 0 for other kinds.
    pub(crate) event_count: u16,
    /// The sequence of the transaction's first event, or 0 for other kinds of entry.
    pub(crate) first_sequence: u64,
    /// The leader's commit index when it created the entry.
    pub(crate) commit_hint: u64,
}

/// The content of a log entry, without its index, term or file position. It is identical on all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) fields: EntryFields,
    pub(crate) body_crc: u32,
    /// The content, whose format depends on the kind.
    pub(crate) body: Bytes,
}

impl EntryFields {
    /// Returns the fields of a transaction entry.
    ///
    /// # Panics
    /// If `event_count` is 0.
    pub(crate) fn transaction(
        partition: u16,
        event_count: u16,
        first_sequence: u64,
        commit_hint: u64,
    ) -> Self {
        let kind = FrameKind::Transaction;
        let fields = Self { kind, partition, event_count, first_sequence, commit_hint };
        fields.assert_invariants();
        fields
    }

    fn assert_invariants(&self) {
        let checked = self.check();
        assert!(checked.is_ok(), "log entry breaks a rule: {checked:?}");
    }

    fn check(&self) -> Result<(), FrameError> {
        let Self { kind, partition, event_count, first_sequence, .. } = *self;
        let has_events = event_count > 0;
        let has_place = partition > 0 || first_sequence > 0;
        if has_events == kind.has_events() && (has_events || !has_place) {
            return Ok(());
        }
        Err(FrameError::Events { kind, partition, event_count, first_sequence })
    }
}

impl LogEntry {
    /// Creates a transaction entry. `body` must be in the format of [`super::event_codec::encode_transaction`].
    ///
    /// # Panics
    /// Panics if `event_count` is 0 or the body is 4 GiB or larger.
    pub(crate) fn transaction(
        partition: u16,
        event_count: u16,
        first_sequence: u64,
        commit_hint: u64,
        body: Bytes,
    ) -> Self {
        let fields = EntryFields::transaction(partition, event_count, first_sequence, commit_hint);
        Self::new(fields, body)
    }

    /// Creates an entry without events, such as a no-op or a membership change.
    ///
    /// # Panics
    /// Panics if `kind` is `Transaction` or the body is 4 GiB or larger.
    pub(crate) fn without_events(kind: FrameKind, commit_hint: u64, body: Bytes) -> Self {
        let fields =
            EntryFields { kind, partition: 0, event_count: 0, first_sequence: 0, commit_hint };
        fields.assert_invariants();
        Self::new(fields, body)
    }

    /// Creates an entry and computes the checksum of `body`.
    ///
    /// # Panics
    /// Panics if the body is 4 GiB or larger.
    pub(crate) fn new(fields: EntryFields, body: Bytes) -> Self {
        assert!(u32::try_from(body.len()).is_ok(), "body of {} bytes", body.len());
        Self { fields, body_crc: crc32c::crc32c(&body), body }
    }

    pub(crate) fn body_len(&self) -> u32 {
        u32::try_from(self.body.len()).expect("constructors refuse bodies of 4 GiB")
    }

    pub(crate) fn frame_len(&self) -> u64 {
        frame_len(self.body_len())
    }
}

#[cfg(test)]
mod tests;
