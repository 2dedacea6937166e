//! Redacts a segment file by rewriting each frame at its original offset.
//!
//! The checksums and their chain are recomputed for the new contents. Corruption is preserved in kind: a bad body or
//! padding, a broken chain link, an invalid header, or an unwritten sector. Bytes outside intact frames are all
//! [overwritten](super::filler::mask_nonzero), since they could contain anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File};
use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3;

use super::filler::{Filler, letters_for_secret, mask_nonzero};
use super::users;
use crate::base::extension;
use crate::base::knobs::EXPORT_PIECE_BYTES;
use crate::base::note::NoteStream;
use crate::base::pointer::Pointer;
use crate::index::removed::EventSet;
use crate::index::removed::frames::has_notes;
use crate::recovery::tail_scan::leading_zero_steps;
use crate::segment::event_codec::{
    DecodedEvent, EventFlags, NewEventRef, TRANSACTION_HEADER_LEN, append_time_ns, decode_events,
    put_transaction,
};
use crate::segment::file::{SEGMENT_HEADER_LEN, SegmentHeader};
use crate::segment::frame::{
    self, FRAME_ALIGN, FRAME_HEADER_LEN, FRAME_MAGIC, Frame, FrameError, FrameHeader, FrameKind,
    FramePosition, LogEntry,
};
use crate::segment::mask::has_zero_slice;
use crate::segment::redact::FILLER;
use crate::segment::scan_buffer::ScanBuffer;

/// A frame's header checksum before and after redaction. The next frame stores this checksum as its `prev_crc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CrcChange {
    pub(super) old: u32,
    pub(super) new: u32,
}

/// The checksums that a checkpoint refers to, keyed by the end offset of their frame.
pub(super) type CrcChanges = BTreeMap<u64, Option<CrcChange>>;

/// Rewrites the frames of one file sequentially, redacting their content.
pub(super) struct Rewriter {
    window: ScanBuffer,
    /// The filler that replaces event content. If `None`, intact frames are copied, and only erased content and the
    /// payloads of user account records are replaced.
    filler: Option<Filler>,
    erased: Arc<EventSet>,
    /// The partition count from the segment header, used to recognize internal log records, which have higher partition
    /// ids. It is `u32::MAX` without a header, so that no event is treated as internal.
    partition_count: u32,
    /// The segment offset of the file's first byte. It is 0 unless the file is a copy of part of a segment.
    base: u64,
    offset: u64,
    end: u64,
    /// The previous frame's header checksum before and after redaction. That frame may be in the previous segment.
    last: Option<CrcChange>,
    /// Whether a frame is expected to start at `offset`.
    is_at_frame: bool,
    wanted: CrcChanges,
    out: Vec<u8>,
    /// The digest of all output so far.
    digest: Xxh3,
}

impl Rewriter {
    /// Creates a rewriter for the first `end` bytes of `file`, whose frames follow the one described by `last`.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn open(
        file: Arc<dyn File>,
        base: u64,
        end: u64,
        filler: Option<Filler>,
        erased: Arc<EventSet>,
        last: Option<CrcChange>,
        wanted: CrcChanges,
    ) -> Result<Self, DiskError> {
        let window = ScanBuffer::open(file).await?;
        let end = end.min(window.len());
        Ok(Self {
            window,
            filler,
            erased,
            partition_count: u32::MAX,
            base,
            offset: 0,
            end,
            last,
            is_at_frame: true,
            wanted,
            out: Vec::new(),
            digest: Xxh3::new(),
        })
    }

    /// Returns the next chunk of output, or `None` at the end.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, DiskError> {
        while self.offset < self.end && self.out.len() < EXPORT_PIECE_BYTES.get() {
            let bytes = self.window.peek(self.offset).await?;
            let bytes = self.clamp_to_end(bytes);
            if bytes.is_empty() {
                break; // the file has become shorter
            }
            if self.base + self.offset == 0 {
                self.rewrite_header(&bytes);
                continue;
            }
            let zeros = leading_zero_steps(&bytes);
            if zeros > 0 {
                self.copy_bytes(&bytes, usize::try_from(zeros).unwrap_or(usize::MAX));
                continue;
            }
            match frame::decode_header(&bytes) {
                Ok(header) => self.rewrite_frame(header).await?,
                Err(_) => self.rewrite_non_frame(&bytes),
            }
        }
        self.digest.update(&self.out);
        Ok((!self.out.is_empty()).then(|| Bytes::from(std::mem::take(&mut self.out))))
    }

    /// Returns the last frame's old and new checksum, the old and new checksums of the frames in `wanted`, and the
    /// digest of the rewritten file.
    pub(super) fn finish(self) -> (Option<CrcChange>, CrcChanges, u128) {
        (self.last, self.wanted, self.digest.digest128())
    }

    fn clamp_to_end(&self, bytes: Bytes) -> Bytes {
        let left = usize::try_from(self.end - self.offset).unwrap_or(usize::MAX);
        bytes.slice(..bytes.len().min(left))
    }

    fn copy_bytes(&mut self, bytes: &[u8], len: usize) {
        let kept = bytes.get(..len).unwrap_or(bytes);
        self.out.extend_from_slice(kept);
        self.advance(kept.len());
    }

    fn mask_bytes(&mut self, bytes: &[u8], len: usize) {
        let start = self.out.len();
        self.copy_bytes(bytes, len);
        mask_nonzero(self.out.get_mut(start..).unwrap_or_default());
    }

    fn advance(&mut self, len: usize) {
        self.offset += u64::try_from(len).unwrap_or(u64::MAX);
    }

    fn rewrite_header(&mut self, bytes: &[u8]) {
        let Ok(header) = SegmentHeader::decode(bytes) else {
            return self.mask_bytes(bytes, SEGMENT_HEADER_LEN);
        };
        let header = SegmentHeader { chain: self.map_prev_crc(header.chain), ..header };
        self.partition_count = header.partition_count;
        self.out.extend_from_slice(&header.encode());
        self.advance(SEGMENT_HEADER_LEN);
    }

    /// Maps `prev_crc` to the previous frame's new checksum. A link that was already broken is left unchanged.
    fn map_prev_crc(&self, prev_crc: u32) -> u32 {
        self.last.filter(|last| last.old == prev_crc).map_or(prev_crc, |last| last.new)
    }

    async fn rewrite_frame(&mut self, header: FrameHeader) -> Result<(), DiskError> {
        let want = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
        let bytes = self.window.read_at_least(self.offset, want).await?;
        let mut bytes = self.clamp_to_end(bytes);
        bytes.truncate(want);
        let len = bytes.len();
        let start = self.out.len();
        let new = match frame::decode_body(header, bytes.clone(), self.base + self.offset) {
            Ok(frame) => self.rewrite_intact(&frame),
            Err(FrameError::Pad { .. }) => self.rewrite_bad_padding(header, &bytes),
            Err(_) => self.rewrite_bad_body(header, &bytes),
        };
        assert_eq!(self.out.len() - start, len, "a frame keeps its length");
        self.advance(len);
        let link = CrcChange { old: header.header_crc, new };
        self.last = Some(link);
        self.is_at_frame = true;
        if let Some(wanted) = self.wanted.get_mut(&(self.base + self.offset)) {
            *wanted = Some(link);
        }
        Ok(())
    }

    fn frame_position(&self, header: &FrameHeader) -> FramePosition {
        let prev_crc = self.map_prev_crc(header.prev_crc);
        let offset = self.base + self.offset;
        FramePosition { index: header.index, term: header.term, prev_crc, offset }
    }

    fn rewrite_intact(&mut self, frame: &Frame) -> u32 {
        let place = self.frame_position(&frame.header);
        let entry = LogEntry::new(frame.header.fields(), self.redact_body(frame));
        frame::append(&entry, place, &mut self.out).header_crc
    }

    /// Rewrites a frame with an intact body and corrupt padding, and returns its new header checksum.
    fn rewrite_bad_padding(&mut self, header: FrameHeader, bytes: &Bytes) -> u32 {
        let offset = self.base + self.offset;
        if has_zero_slice(bytes.get(FRAME_HEADER_LEN..).unwrap_or_default(), offset) {
            // The padding's sector was never written. It must stay zero, or a torn write would read as corruption.
            return self.rewrite_bad_body(header, bytes);
        }
        let body_end = FRAME_HEADER_LEN + usize::try_from(header.body_len).unwrap_or(usize::MAX);
        let mut whole = bytes.get(..body_end).unwrap_or_default().to_vec();
        whole.extend_from_slice(frame::pad_for(body_end - FRAME_HEADER_LEN));
        let Ok(frame) = frame::decode_body(header, whole.into(), offset) else {
            return self.rewrite_bad_body(header, bytes);
        };
        let new = self.rewrite_intact(&frame);
        if let Some(last) = self.out.last_mut() {
            *last = b'#'; // keep the padding invalid
        }
        new
    }

    /// Rewrites a frame with an intact header and a corrupt body, and returns its new header checksum.
    fn rewrite_bad_body(&mut self, header: FrameHeader, bytes: &[u8]) -> u32 {
        let place = self.frame_position(&header);
        let start = self.out.len();
        self.out.extend_from_slice(bytes);
        let frame = self.out.get_mut(start..).unwrap_or_default();
        let (fields, rest) = frame.split_at_mut(FRAME_HEADER_LEN);
        mask_nonzero(rest);
        let body_len = usize::try_from(header.body_len).unwrap_or(usize::MAX);
        frame::relink_corrupt(fields, &header, place, rest.get(..body_len).unwrap_or(rest))
    }

    /// Handles bytes that do not start a valid frame. A corrupt header at an expected frame position is kept, because
    /// it holds no event data. Anything else may be part of an event, and is overwritten.
    fn rewrite_non_frame(&mut self, bytes: &[u8]) {
        let is_header = self.is_at_frame && looks_like_header(bytes);
        self.is_at_frame = false;
        if is_header {
            self.copy_bytes(bytes, FRAME_HEADER_LEN);
        } else {
            self.mask_bytes(bytes, usize::try_from(FRAME_ALIGN).unwrap_or(usize::MAX));
        }
    }

    fn redact_body(&self, frame: &Frame) -> Bytes {
        match frame.header.kind {
            FrameKind::Transaction => {}
            // Frames of these kinds contain no application data, so they need no redaction.
            FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => {
                return frame.body.clone();
            }
        }
        self.redact_transaction(frame).unwrap_or_else(|| {
            // The checksum is valid but the body does not decode, so a bug must have written it.
            let mut body = frame.body.to_vec();
            mask_nonzero(body.get_mut(TRANSACTION_HEADER_LEN..).unwrap_or_default());
            body.into()
        })
    }

    fn redact_transaction(&self, frame: &Frame) -> Option<Bytes> {
        let redacted = self.erased.redact(frame);
        let frame = redacted.as_ref().map_or(frame, |it| &it.frame);
        let (partition_key, events) = decode_events(frame).ok()?;
        let append_time_ns = append_time_ns(frame)?;
        let events = events.collect::<Result<Vec<_>, _>>().ok()?;
        let mut body = Vec::with_capacity(frame.body.len());
        let parts = events.iter().map(|event| match &self.filler {
            _ if event.flags.contains(EventFlags::REDACTED) => {
                Some(ReplacedContent::for_redacted(event))
            }
            Some(filler) if has_notes(frame, self.partition_count) => {
                ReplacedContent::for_note(event, filler)
            }
            Some(filler) => ReplacedContent::for_event(event, filler),
            None => Some(ReplacedContent::without_secrets(partition_key, event)),
        });
        let parts = parts.collect::<Option<Vec<_>>>()?;
        let salt = events.first()?.salt.map(|_| *b"salt");
        let events = events.iter().zip(&parts).map(|(event, parts)| parts.apply_to(event));
        put_transaction(&mut body, partition_key, append_time_ns, salt, events);
        Some(body.into())
    }
}

/// The replacements for an event's application data.
struct ReplacedContent {
    extensions: Bytes,
    metadata: Vec<u8>,
    payload: Vec<u8>,
}

impl ReplacedContent {
    fn for_event(event: &DecodedEvent<'_>, filler: &Filler) -> Option<Self> {
        let extensions = extension::map_values(event.extensions, |value| filler.replace(value));
        Some(Self {
            extensions: extensions.ok()?,
            metadata: filler.replace(event.metadata),
            payload: filler.replace(event.payload),
        })
    }

    /// Redacts an internal log record. Removal records, retention rules and pointers keep their payloads, because
    /// those determine which events are visible.
    fn for_note(note: &DecodedEvent<'_>, filler: &Filler) -> Option<Self> {
        let mut parts = Self::for_event(note, filler)?;
        let streams = [NoteStream::Removals, NoteStream::Retention];
        if streams.iter().any(|it| it.id().as_bytes() == note.stream_id)
            || Pointer::decode(note.name, note.payload).is_some()
        {
            parts.payload = note.payload.to_vec();
        }
        Some(parts)
    }

    /// Replaces the content of an already redacted event with plain filler. This also overwrites the checksum
    /// correction bytes that redaction left, because they are derived from the erased content.
    fn for_redacted(event: &DecodedEvent<'_>) -> Self {
        Self {
            extensions: Bytes::copy_from_slice(event.extensions),
            metadata: vec![FILLER; event.metadata.len()],
            payload: vec![FILLER; event.payload.len()],
        }
    }

    /// Copies the event's content unchanged, except that the payload of a user account record is replaced, because it
    /// contains password hashes.
    fn without_secrets(partition_key: Uuid, event: &DecodedEvent<'_>) -> Self {
        Self {
            extensions: Bytes::copy_from_slice(event.extensions),
            metadata: event.metadata.to_vec(),
            payload: match users::is_user_note(partition_key, event.stream_id) {
                true => letters_for_secret(event.payload.len()),
                false => event.payload.to_vec(),
            },
        }
    }

    fn apply_to<'a>(&'a self, event: &DecodedEvent<'a>) -> NewEventRef<'a> {
        NewEventRef {
            event_id: event.event_id,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
            flags: event.flags,
            stream_id: event.stream_id,
            name: event.name,
            extensions: &self.extensions,
            metadata: &self.metadata,
            payload: &self.payload,
        }
    }
}

/// Whether `bytes` begin with a partly corrupt frame header: either its magic number or all its other fields are
/// intact.
fn looks_like_header(bytes: &[u8]) -> bool {
    let Some(header) = bytes.first_chunk::<FRAME_HEADER_LEN>() else { return false };
    header.starts_with(&FRAME_MAGIC) || frame::decode_header(&with_magic(header)).is_ok()
}

fn with_magic(header: &[u8; FRAME_HEADER_LEN]) -> Vec<u8> {
    let (_, checked) = header.split_at(FRAME_MAGIC.len());
    [&FRAME_MAGIC, checked].concat()
}
