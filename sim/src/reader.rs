//! Independent reader of a bucket's log, written from the tables of `formats.md` alone.
//!
//! It shares no code with the store, so a bug in the store's decoder cannot mask itself. It reads frames sequentially
//! from an image and stops at the first bytes that are not the next frame. It does not classify that end as clean, torn
//! or corrupt.
//!
//! It expands a [`compacted`] segment in memory, and completes a half-overwritten frame from the redaction journal.

pub mod compacted;
pub mod indexes;
mod journal;
pub mod recompute;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::history::SeenEvent;

/// A view of one bucket's files, such as their durable or cached contents.
pub trait BucketFiles {
    /// Copies a file's bytes at `offset` into `buf`, padding with zeros past the end. Returns the file's length, or
    /// `None` if it does not exist.
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64>;

    /// Returns the decompressed bytes of a segment from any replica that has compacted it. Needed because compaction
    /// makes the replicas' files differ.
    fn expanded_copy(&self, _file: &str) -> Option<Vec<u8>> {
        None
    }
}

/// A decoded frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFrame {
    /// Segment number.
    pub segment: u64,
    /// Offset of the frame in the segment.
    pub offset: u64,
    /// Length in bytes, including header and padding.
    pub len: u64,
    /// The events of a transaction frame; empty for other frames.
    pub events: Vec<SeenEvent>,
    /// The sequences of the events whose content a compaction has dropped.
    pub compacted: Vec<u64>,
    /// Whether the events are notes: internal records that servers write to a hidden partition.
    pub is_note: bool,
    /// The Raft term of the entry.
    pub term: u64,
    /// The append time of a transaction, in nanoseconds since 1970; otherwise 0.
    pub append_time_ns: u64,
    /// The new membership, if the frame is a membership change.
    pub change: Option<Arc<Membership>>,
}

/// A bucket's membership, as set by a log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// The entry's log index.
    pub index: u64,
    /// The entry's Raft term.
    pub term: u64,
    /// The sequence number of this membership change.
    pub number: u64,
    /// The voter that this change adds or removes, or 0.
    pub changed_voter: u64,
    /// Ids of the voters.
    pub voters: Vec<u64>,
    /// Ids of the learners.
    pub learners: Vec<u64>,
}

/// Selected fields of a bucket's state file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketState {
    /// Id of the replica.
    pub replica: u64,
    /// The replica's term.
    pub term: u64,
    /// The replica that it voted for in that term, or 0.
    pub vote: u64,
    /// Log index of the latest membership change.
    pub members_index: u64,
}

/// The reason why no further frame can be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// The next bytes are not a valid frame, and no later segment continues the log.
    Nothing,
    /// A frame or segment header with a valid checksum that is invalid at this position.
    Wrong(String),
    /// A frame has a malformed salt, or a redacted event contains something other than filler bytes.
    Redaction(String),
}

/// A sequential reader of one bucket's log.
#[derive(Debug, Clone)]
pub struct LogReader {
    group: u16,
    segment: u64,
    offset: u64,
    next_index: u64,
    term: u64,
    chain: u32,
    /// The number of visible partitions, from the segment header.
    partitions: u64,
    /// The last membership change that was read.
    change: Option<Arc<Membership>>,
    /// The decompressed bytes of `segment`, if it is compacted.
    expanded: Option<Bytes>,
}

const HEADER_LEN: u64 = 4_096;
const FRAME_HEADER_LEN: usize = 64;
const SLOT_LEN: usize = 4_096;

/// Flag bits in an event's header.
const REDACTED: u16 = 4;
const COMPACTED: u16 = 8;
const SALTED: u16 = 16;

/// Type codes of event extensions.
const TAG: u16 = 1;
const TRANSACTION_ID: u16 = 0x12;
const SALT: u16 = 0x13;

/// Number of correction bytes that redaction writes into a frame so that its original checksum stays valid.
const FIX_LEN: usize = 4;

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Consumes an unsigned LEB128 number from the front of `rest`.
pub fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let bytes = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80)?)?;
    Some(bytes.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)))
}

fn read_file(image: &impl BucketFiles, name: &str) -> Option<Vec<u8>> {
    let mut bytes = vec![0; to_usize(image.read(name, 0, &mut [])?)];
    image.read(name, 0, &mut bytes).map(|_| bytes)
}

/// Returns the content of `file` between `magic` and the trailing checksum, or `None` if either is wrong.
fn verified_content<'a>(magic: &[u8], file: &'a [u8]) -> Option<&'a [u8]> {
    let (covered, checksum) = file.split_last_chunk()?;
    covered.strip_prefix(magic).filter(|_| crc32c::crc32c(covered) == u32::from_le_bytes(*checksum))
}

/// Returns the decompressed bytes of a segment, or `None` if no disk behind `image` has compacted it.
fn expand_segment(image: &impl BucketFiles, segment: u64) -> Option<Bytes> {
    compacted::read(image, segment)
        .or_else(|| image.expanded_copy(&segment_name(segment)).map(Bytes::from))
}

/// Reads from a segment file, or from its `expanded` bytes.
fn read_segment(
    image: &impl BucketFiles,
    file: &str,
    expanded: Option<&Bytes>,
    offset: u64,
    buf: &mut [u8],
) -> Option<u64> {
    let Some(bytes) = expanded else { return image.read(file, offset, buf) };
    buf.copy_from_slice(bytes.get(to_usize(offset)..to_usize(offset) + buf.len())?);
    Some(bytes.len() as u64)
}

pub(crate) fn read_le<const N: usize>(bytes: &[u8], at: usize) -> u64 {
    let field = bytes.get(at..at + N).unwrap_or_default();
    field.iter().rev().fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

fn le32(bytes: &[u8], at: usize) -> u32 {
    u32::try_from(read_le::<4>(bytes, at)).unwrap_or_default()
}

fn le16(bytes: &[u8], at: usize) -> u16 {
    u16::try_from(read_le::<2>(bytes, at)).unwrap_or_default()
}

fn crc(bytes: &[u8], from: usize, to: usize) -> u32 {
    crc32c::crc32c(bytes.get(from..to).unwrap_or_default())
}

impl LogReader {
    /// Creates a reader positioned before the first frame of `bucket`.
    pub fn new(bucket: u16) -> Self {
        Self {
            group: bucket + 1,
            segment: 1,
            offset: 0,
            next_index: 2,
            term: 1,
            chain: 0,
            partitions: 0,
            change: None,
            expanded: None,
        }
    }

    /// Creates a reader at the start of segment `number`, without checking earlier segments. Returns `None` if the
    /// segment's header is unreadable.
    pub fn at_segment(bucket: u16, image: &impl BucketFiles, number: u64) -> Option<Self> {
        let mut header = [0; 64];
        image.read(&segment_name(number), 0, &mut header)?;
        let (next_index, chain) = (read_le::<8>(&header, 24), le32(&header, 40));
        let mut reader = Self { segment: number, next_index, term: 0, chain, ..Self::new(bucket) };
        reader.enter_segment(image, number).ok()?;
        Some(reader)
    }

    /// Segment in which the next frame is expected.
    pub fn segment(&self) -> u64 {
        self.segment
    }

    /// Returns the Raft term and index of the last frame read. The log with the higher pair is more up to date.
    pub fn position(&self) -> (u64, u64) {
        (self.term, self.next_index - 1)
    }

    /// Returns the checksum of the last frame's header, which the next frame links to.
    pub fn chain_checksum(&self) -> u32 {
        self.chain
    }

    /// Returns the last membership change that was read.
    pub fn membership(&self) -> Option<&Arc<Membership>> {
        self.change.as_ref()
    }

    /// Returns the offset at which the next frame is expected.
    pub fn offset(&self) -> u64 {
        self.offset.max(HEADER_LEN)
    }

    /// Reads the next frame.
    ///
    /// # Errors
    /// Fails if there is no valid next frame. The reader's position is then unchanged.
    pub fn next_frame(&mut self, image: &impl BucketFiles) -> Result<StoredFrame, StopReason> {
        if self.offset == 0 {
            self.enter_segment(image, self.segment)?;
        }
        match self.read_frame(image) {
            Err(StopReason::Nothing) => {
                let before = self.clone();
                let next = self.segment + 1;
                let entered = self.enter_segment(image, next).and_then(|()| self.read_frame(image));
                if entered.is_err() {
                    *self = before;
                }
                // If the next segment does not continue the log, the current segment may have been compacted while it
                // was being read. Retry on its decompressed bytes.
                if matches!(entered, Err(StopReason::Wrong(_)))
                    && self.expanded.is_none()
                    && let Some(expanded) = expand_segment(image, self.segment)
                {
                    self.expanded = Some(expanded);
                    return self.read_frame(image);
                }
                entered
            }
            other => other,
        }
    }

    /// Checks the header of segment `number` and moves to its first frame.
    fn enter_segment(&mut self, image: &impl BucketFiles, number: u64) -> Result<(), StopReason> {
        let mut header = [0; 64];
        let len = image.read(&segment_name(number), 0, &mut header).ok_or(StopReason::Nothing)?;
        let expanded =
            header.starts_with(compacted::MAGIC).then(|| compacted::read(image, number)).flatten();
        header = expanded.as_ref().and_then(|it| it.first_chunk().copied()).unwrap_or(header);
        if len < HEADER_LEN || le32(&header, 60) != crc(&header, 0, 60) {
            return Err(StopReason::Nothing);
        }
        let wrong = |what: &str| Err(StopReason::Wrong(format!("segment {number}: {what}")));
        if header.get(..8) != Some(b"SIERRSEG") || le16(&header, 8) != 1 {
            return wrong("wrong magic or version");
        }
        if le16(&header, 12) != self.group || read_le::<8>(&header, 16) != number {
            return wrong("wrong group or segment number");
        }
        if read_le::<8>(&header, 24) != self.next_index || le32(&header, 40) != self.chain {
            return wrong("it does not continue the previous segment");
        }
        (self.segment, self.offset, self.partitions) =
            (number, HEADER_LEN, read_le::<4>(&header, 56));
        self.expanded = expanded;
        Ok(())
    }

    fn read_frame(&mut self, image: &impl BucketFiles) -> Result<StoredFrame, StopReason> {
        let mut header = [0; FRAME_HEADER_LEN];
        let name = segment_name(self.segment);
        let file_len =
            read_segment(image, name.as_str(), self.expanded.as_ref(), self.offset, &mut header)
                .ok_or(StopReason::Nothing)?;
        if header.get(..4) != Some(b"SFR1") || le32(&header, 4) != crc(&header, 8, 64) {
            return Err(StopReason::Nothing);
        }
        let body_len = read_le::<4>(&header, 12);
        let padded = (body_len + 1).next_multiple_of(8);
        let len = 64 + padded;
        if self.offset + len > file_len {
            return Err(StopReason::Nothing);
        }
        let mut body = vec![0; usize::try_from(padded).unwrap_or_default()];
        read_segment(image, name.as_str(), self.expanded.as_ref(), self.offset + 64, &mut body);
        let body = verified_body(image, (self.segment, self.offset), &header, body)
            .ok_or(StopReason::Nothing)?;
        let (index, term) = (read_le::<8>(&header, 40), read_le::<8>(&header, 48));
        if le32(&header, 16) != self.chain || index != self.next_index || term < self.term {
            let detail =
                format!("frame {index} of term {term} cannot follow {}", self.next_index - 1);
            return Err(StopReason::Wrong(detail));
        }
        let (events, compacted) =
            if header[62] == 2 { decode_events(&header, &body)? } else { Default::default() };
        let change = (header[62] == 3).then(|| Arc::new(decode_membership(index, term, &body)));
        self.change = change.clone().or(self.change.take());
        let frame = StoredFrame {
            segment: self.segment,
            offset: self.offset,
            len,
            is_note: events.first().is_some_and(|it| u64::from(it.partition) >= self.partitions),
            term,
            append_time_ns: if events.is_empty() { 0 } else { read_le::<8>(&body, 16) },
            events,
            compacted,
            change,
        };
        (self.offset, self.next_index, self.term) = (self.offset + len, index + 1, term);
        self.chain = le32(&header, 4);
        Ok(frame)
    }
}

/// Returns the unmasked body of the frame at `place` (segment and offset), or `None` if its padding or checksum is
/// invalid.
fn verified_body(
    image: &impl BucketFiles,
    place: (u64, u64),
    header: &[u8; FRAME_HEADER_LEN],
    mut body: Vec<u8>,
) -> Option<Bytes> {
    let len = to_usize(read_le::<4>(header, 12));
    body.get(len..).filter(|pad| is_valid_padding(pad))?;
    body.truncate(len);
    unmask(&mut body, header[61]);
    if crc(&body, 0, len) != le32(header, 8) {
        unmask(&mut body, header[61]);
        journal::apply_patches(image, place, &mut body)?;
        unmask(&mut body, header[61]);
        (crc(&body, 0, len) == le32(header, 8)).then_some(())?;
    }
    Some(body.into())
}

/// Decodes the events of the frame `stored`, found at `place` (segment and offset). Returns `None` if the body is
/// invalid. Does not verify the frame header.
pub fn events_at(
    image: &impl BucketFiles,
    place: (u64, u64),
    stored: &[u8],
) -> Option<Vec<SeenEvent>> {
    let (header, body) = stored.split_first_chunk()?;
    Some(decode_events(header, &verified_body(image, place, header, body.to_vec())?).ok()?.0)
}

/// Returns the header checksum of the frame at `offset`, or `None` if no valid frame header starts there.
pub fn checksum_at(image: &impl BucketFiles, segment: u64, offset: u64) -> Option<u32> {
    let checksum_in = |expanded: Option<&Bytes>| {
        let mut header = [0; FRAME_HEADER_LEN];
        read_segment(image, &segment_name(segment), expanded, offset, &mut header)?;
        let header_crc = le32(&header, 4);
        (header.starts_with(b"SFR1") && header_crc == crc(&header, 8, 64)).then_some(header_crc)
    };
    checksum_in(None).or_else(|| checksum_in(Some(&expand_segment(image, segment)?)))
}

/// Reads the newest intact slot of the state file. Returns `None` if neither slot is intact.
pub fn read_bucket_state(image: &impl BucketFiles) -> Option<BucketState> {
    let slot = state_slot(image)?;
    let [term, vote, replica, members_index] = [24, 32, 48, 72].map(|at| read_le::<8>(&slot, at));
    Some(BucketState { replica, term, vote, members_index })
}

/// Returns a bucket's initial voters from its state file, or `None` if the membership has changed since or the file
/// lists no voters.
pub fn first_voters(image: &impl BucketFiles) -> Option<Vec<u64>> {
    let slot = state_slot(image).filter(|slot| read_le::<8>(slot, 72) <= 1)?;
    let ids = (0..usize::from(*slot.get(104)?)).map(|nth| read_le::<8>(&slot, 112 + 8 * nth));
    Some(ids.collect()).filter(|ids: &Vec<u64>| !ids.is_empty())
}

/// Returns the newest intact copy of a bucket's state. The state file has two slots, each with one copy.
fn state_slot(image: &impl BucketFiles) -> Option<Vec<u8>> {
    let mut slots = vec![0; 2 * SLOT_LEN];
    image.read("state", 0, &mut slots)?;
    let holds =
        |slot: &&[u8]| slot.starts_with(b"SIERSTAT") && le32(slot, 4_092) == crc(slot, 0, 4_092);
    let intact = slots.chunks(SLOT_LEN).filter(holds);
    intact.max_by_key(|slot| read_le::<8>(slot, 16)).map(<[u8]>::to_vec)
}

fn decode_membership(index: u64, term: u64, body: &[u8]) -> Membership {
    let [voters, learners] = [28, 30].map(|at| usize::from(le16(body, at)));
    let ids = |range: Range<usize>| range.map(|nth| read_le::<8>(body, 32 + 8 * nth)).collect();
    let (number, changed_voter) = (read_le::<4>(body, 24), read_le::<8>(body, 16));
    let (voters, learners) = (ids(0..voters), ids(voters..voters + learners));
    Membership { index, term, number, changed_voter, voters, learners }
}

/// File name of a segment.
pub fn segment_name(number: u64) -> String {
    format!("{number:010}.seg")
}

/// Returns whether the padding is valid: every byte must equal the padding's length.
fn is_valid_padding(pad: &[u8]) -> bool {
    pad.iter().all(|byte| usize::from(*byte) == pad.len())
}

/// Applies or removes the XOR mask of a frame body.
pub fn unmask(body: &mut [u8], mask: u8) {
    if !(1..=7).contains(&mask) {
        return;
    }
    let pattern = [0, 1, 2, 3, 4, 5, 6, 7].map(|phase: u8| {
        mask.wrapping_mul(0x9d).wrapping_add(phase.wrapping_mul(0x35)).wrapping_add(1) | 1
    });
    let (words, rest) = body.as_chunks_mut::<8>();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ u64::from_ne_bytes(pattern)).to_ne_bytes();
    }
    rest.iter_mut().zip(pattern).for_each(|(byte, pattern)| *byte ^= pattern);
}

fn try_slice(bytes: &Bytes, range: Range<usize>) -> Option<Bytes> {
    (range.start <= range.end && range.end <= bytes.len()).then(|| bytes.slice(range))
}

fn split_front(left: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= left.len()).then(|| left.split_to(len))
}

fn parse_extensions(mut extensions: Bytes) -> Option<Vec<(u16, Bytes)>> {
    let mut entries = Vec::new();
    while !extensions.is_empty() {
        let head = split_front(&mut extensions, 4)?;
        entries.push((le16(&head, 0), split_front(&mut extensions, le16(&head, 2).into())?));
    }
    Some(entries)
}

/// Checks the salt and the redaction filler of an event, and drops the filler. `has_fix` tracks whether the frame's
/// checksum correction bytes were already located. These bytes are stored in the salt or, in an unsalted frame, at the
/// end of the first redacted event.
fn without_filler(
    event: SeenEvent,
    flags: u16,
    extensions: &[(u16, Bytes)],
    has_fix: &mut bool,
) -> Result<SeenEvent, StopReason> {
    let mut is_valid = flags & (REDACTED | COMPACTED) != COMPACTED;
    if flags & SALTED != 0 {
        is_valid &= !std::mem::replace(has_fix, true)
            && extensions.last().is_some_and(|(kind, salt)| (*kind, salt.len()) == (SALT, FIX_LEN));
    }
    if event.is_erased {
        let fix_len = if std::mem::replace(has_fix, true) { 0 } else { FIX_LEN };
        is_valid &= event.metadata.is_empty()
            && extensions.iter().all(|it| matches!(it.0, TRANSACTION_ID | SALT))
            && event.payload.starts_with(&vec![b'X'; event.payload.len().saturating_sub(fix_len)]);
    }
    if !is_valid {
        let detail = format!("flags {flags} and {extensions:?} in {:.600}", format!("{event:?}"));
        return Err(StopReason::Redaction(detail));
    }
    Ok(if event.is_erased { event.into_erased() } else { event })
}

/// Returns the events of a transaction, and the sequences of the compacted ones.
fn decode_events(header: &[u8], body: &Bytes) -> Result<(Vec<SeenEvent>, Vec<u64>), StopReason> {
    let broken = || StopReason::Wrong("a transaction whose events do not fill its body".to_owned());
    let mut left = try_slice(body, 24..body.len()).ok_or_else(broken)?;
    let key =
        u128::from_be_bytes(body.get(..16).and_then(|k| k.try_into().ok()).ok_or_else(broken)?);
    let (mut events, mut compacted, mut has_fix) = (Vec::new(), Vec::new(), false);
    for nth in 0..read_le::<2>(header, 22) {
        let fixed = split_front(&mut left, 46).ok_or_else(broken)?;
        let lens = [
            read_le::<1>(&fixed, 42),
            read_le::<1>(&fixed, 43),
            read_le::<2>(&fixed, 40),
            read_le::<4>(&fixed, 36),
            read_le::<4>(&fixed, 32),
        ];
        let [stream, name, extensions, metadata, payload] =
            lens.map(|len| split_front(&mut left, usize::try_from(len).unwrap_or(usize::MAX)));

        let (flags, extensions) =
            (le16(&fixed, 44), extensions.and_then(parse_extensions).ok_or_else(broken)?);
        let event = SeenEvent {
            id: u128::from_be_bytes(
                fixed.get(..16).and_then(|id| id.try_into().ok()).ok_or_else(broken)?,
            ),
            partition: le16(header, 20),
            sequence: read_le::<8>(header, 24) + nth,
            version: read_le::<8>(&fixed, 16),
            partition_key: key,
            transaction_id: None,
            timestamp_ns: read_le::<8>(&fixed, 24),
            stream: stream.ok_or_else(broken)?,
            name: name.ok_or_else(broken)?,
            metadata: metadata.ok_or_else(broken)?,
            payload: payload.ok_or_else(broken)?,
            tags: extensions.iter().filter(|it| it.0 == TAG).map(|it| it.1.clone()).collect(),
            is_erased: flags & REDACTED != 0,
        };
        compacted.extend((flags & COMPACTED != 0).then_some(event.sequence));
        events.push(without_filler(event, flags, &extensions, &mut has_fix)?);
    }
    if left.is_empty() { Ok((events, compacted)) } else { Err(broken()) }
}
