//! A log entry as it is sent between nodes.
//!
//! An entry is sent in its on-disk format. All replicas of a bucket store the same bytes at the same positions, so the
//! leader encodes a frame once, and followers write it unchanged.

use bytes::Bytes;

use crate::base::membership::{MAX_CHANGED_MEMBERS, Membership};
use crate::segment::event_codec::{EventError, check_events};
use crate::segment::file::FIRST_FRAME_OFFSET;
use crate::segment::frame::{
    self, Frame, FrameError, FrameHeader, FrameKind, FramePosition, LogEntry,
};

/// A validated entry of a bucket's log, with its index and term. Cloning does not copy the content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaEntry {
    /// The log index. The first entry has index 2.
    pub index: u64,
    /// The term of the leader that created the entry. Terms start at 1.
    pub term: u64,
    /// The frame as the leader encoded it. It is empty for a no-op, which each node encodes itself.
    frame: Bytes,
}

/// The reason why a frame received from another node is not a valid log entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum EntryError {
    #[error("rejected a corrupt log entry from another node and stored nothing: {cause}")]
    Damaged { cause: String },
    #[error(
        "rejected a log entry from another node and stored nothing: its kind is never replicated"
    )]
    Kind,
    #[error(
        "rejected a log entry from another node and stored nothing: it says index {index} and term {term}, which does not match its position {expected} in the message"
    )]
    Place { expected: u64, index: u64, term: u64 },
}

impl From<FrameError> for EntryError {
    fn from(error: FrameError) -> Self {
        Self::Damaged { cause: error.to_string() }
    }
}

impl From<EventError> for EntryError {
    fn from(error: EventError) -> Self {
        Self::Damaged { cause: error.to_string() }
    }
}

impl ReplicaEntry {
    /// Returns a no-op entry, which a new leader appends first.
    pub fn no_op(index: u64, term: u64) -> Self {
        Self { index, term, frame: Bytes::new() }
    }

    /// Returns a membership entry whose body is `members` followed by the encoded cluster `table`, which may be empty.
    /// All earlier entries must be committed.
    ///
    /// # Panics
    /// Panics if there are more than [`MAX_CHANGED_MEMBERS`] members, or if `members.index` is 0.
    pub fn change(term: u64, members: &Membership, table: &[u8]) -> Self {
        assert!(members.replicas().count() <= MAX_CHANGED_MEMBERS, "too many: {members:?}");
        let (index, body) = (members.index, [&members.encode(), table].concat());
        let entry = LogEntry::without_events(FrameKind::Membership, index - 1, body.into());
        // The offset and previous checksum are dummy values. Each replica re-encodes the frame for its actual position.
        let place = FramePosition { index, term, prev_crc: 0, offset: FIRST_FRAME_OFFSET };
        let mut frame = Vec::new();
        frame::append(&entry, place, &mut frame);
        Self { index, term, frame: frame.into() }
    }

    /// Returns whether a validated [frame](Self::frame) is a membership change.
    pub fn is_change(frame: &[u8]) -> bool {
        match frame::kind_of(frame) {
            Some(FrameKind::Membership) => true,
            Some(FrameKind::NoOp | FrameKind::Transaction | FrameKind::Control) | None => false,
        }
    }

    /// Returns the members and the encoded cluster table (possibly empty) of a membership entry, or `None` for other
    /// entries.
    pub fn members(&self) -> Option<(Membership, Vec<u8>)> {
        decode_members(&self.frame)
    }

    /// Validates a [frame](Self::frame) and returns its entry. An empty frame is a no-op.
    ///
    /// # Errors
    /// [`EntryError`] if its checksum, length, kind, position or body is invalid.
    pub fn from_frame((index, term): (u64, u64), frame: Bytes) -> Result<Self, EntryError> {
        if frame.is_empty() {
            return Ok(Self::no_op(index, term));
        }
        let header = frame::decode_header(&frame)?;
        let check_body: fn(&FrameHeader, &[u8]) -> Result<(), EntryError> = match header.kind {
            FrameKind::Transaction => |header, body| Ok(check_events(header, body)?),
            FrameKind::Membership => check_membership,
            // A no-op is sent without a frame, and nothing writes control entries.
            FrameKind::NoOp | FrameKind::Control => return Err(EntryError::Kind),
        };
        if (header.index, header.term) != (index, term) {
            let (expected, FrameHeader { index, term, .. }) = (index, header);
            return Err(EntryError::Place { expected, index, term });
        }
        let body = frame::checked_body(&header, &frame)?;
        if usize::try_from(header.frame_len()) != Ok(frame.len()) {
            let cause = format!("got {} bytes for a frame of {}", frame.len(), header.frame_len());
            return Err(EntryError::Damaged { cause });
        }
        check_body(&header, &body)?;
        drop(body);
        Ok(Self { index, term, frame })
    }

    /// Like `from_frame`, but skips validation because the frame was already validated.
    pub fn from_checked_frame((index, term): (u64, u64), frame: Bytes) -> Self {
        Self { index, term, frame }
    }

    pub(crate) fn from_stored(frame: &Frame) -> Self {
        let FrameHeader { index, term, kind, .. } = frame.header;
        match kind {
            FrameKind::NoOp => return Self::no_op(index, term),
            FrameKind::Transaction | FrameKind::Membership | FrameKind::Control => {}
        }
        let mut bytes = Vec::new();
        frame.put_stored(&mut bytes);
        Self { index, term, frame: bytes.into() }
    }

    /// Returns the encoded frame, which is sent along with the index and the term.
    pub fn frame(&self) -> &Bytes {
        &self.frame
    }

    /// Converts the entry into its encoded frame without copying.
    pub fn into_frame(self) -> Bytes {
        self.frame
    }

    /// Returns the size of the entry in the log, in bytes.
    pub fn stored_len(&self) -> u64 {
        stored_len(self.frame.len())
    }

    /// Appends the frame to `out`, re-encoding it if it was encoded for a position other than `place`.
    pub(crate) fn encode_at(&self, place: FramePosition, out: &mut Vec<u8>) -> FrameHeader {
        if let Some(header) = frame::reusable_header(&self.frame, place) {
            out.extend_from_slice(&self.frame);
            return header;
        }
        frame::append(&self.to_log_entry(), place, out)
    }

    /// Returns the part of the entry that does not depend on its position.
    fn to_log_entry(&self) -> LogEntry {
        if self.frame.is_empty() {
            return LogEntry::without_events(FrameKind::NoOp, 0, Bytes::new());
        }
        let frame = frame::decode(self.frame.clone(), 0);
        frame.expect("entries are validated on receipt").entry()
    }
}

/// Checks that the body of a membership entry lists a valid set of members for the entry's index.
fn check_membership(header: &FrameHeader, mut body: &[u8]) -> Result<(), EntryError> {
    let members = Membership::decode(&mut body).filter(|it| it.index == header.index);
    if members.is_some_and(|it| it.replicas().count() <= MAX_CHANGED_MEMBERS) {
        return Ok(());
    }
    Err(EntryError::Damaged { cause: "invalid member list".to_owned() })
}

/// Like [`ReplicaEntry::members`], but takes an encoded frame that has already been validated.
pub(super) fn decode_members(frame: &[u8]) -> Option<(Membership, Vec<u8>)> {
    if !ReplicaEntry::is_change(frame) {
        return None;
    }
    let body = frame::plain_body(&frame::decode_header(frame).ok()?, frame);
    let mut rest = &*body;
    Some((Membership::decode(&mut rest)?, rest.to_vec()))
}

/// Returns the size in the log of an entry whose frame has `frame_len` bytes. A `frame_len` of 0 stands for a no-op
/// entry that is not encoded yet.
pub(super) fn stored_len(frame_len: usize) -> u64 {
    match u64::try_from(frame_len) {
        Ok(0) => frame::frame_len(0),
        len => len.unwrap_or(u64::MAX),
    }
}

/// Log entries queued for the writer, copied into one owned buffer. The writer can write most entries directly from
/// this buffer, without contending with other threads for reference counts.
#[derive(Debug, Default)]
pub(super) struct PackedEntries {
    pub(super) first: u64,
    /// The term and frame length of each entry. The length is 0 if the frame is not encoded yet.
    pub(super) places: Vec<(u64, usize)>,
    pub(super) frames: Vec<u8>,
}

impl PackedEntries {
    /// Copies the frames of `entries` into one buffer.
    ///
    /// # Panics
    /// Panics if the indexes of the entries are not consecutive.
    pub(super) fn new(entries: Vec<ReplicaEntry>) -> Self {
        let len = entries.iter().map(|entry| entry.frame.len()).sum();
        let mut packed = Self {
            first: entries.first().map_or(0, |first| first.index),
            places: Vec::with_capacity(entries.len()),
            frames: Vec::with_capacity(len),
        };
        for (entry, index) in entries.into_iter().zip(packed.first..) {
            assert_eq!(entry.index, index, "entries are stored in order");
            packed.places.push((entry.term, entry.frame.len()));
            packed.frames.extend_from_slice(&entry.frame);
        }
        packed
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn an_entry_from_another_node_is_rejected_if_it_is_misplaced_or_corrupt() {
        let members = Membership { index: 5, ..Membership::first(vec![1, 2, 3]) };
        let entry = ReplicaEntry::change(2, &members, b"table");
        let frame = entry.frame().clone();
        assert_eq!(ReplicaEntry::from_frame((5, 2), frame.clone()), Ok(entry));

        for (expected, term) in [(6, 2), (5, 3)] {
            let misplaced = ReplicaEntry::from_frame((expected, term), frame.clone());
            assert_eq!(misplaced, Err(EntryError::Place { expected, index: 5, term: 2 }));
        }
        let mut flipped = frame.to_vec();
        flipped[10] ^= 1;
        let truncated = frame[..frame.len() / 2].to_vec();
        let extended = [frame.to_vec(), vec![0; 8]].concat();
        for bytes in [flipped, truncated, extended] {
            let corrupt = ReplicaEntry::from_frame((5, 2), bytes.into());
            assert_matches!(corrupt, Err(EntryError::Damaged { .. }));
        }
    }
}
