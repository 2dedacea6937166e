//! Collects the index entries of a segment from its verified frames, or from the in-memory index where frames are
//! corrupt.
//!
//! The in-memory index was built while the frames were intact: from the write itself, a verified read, or a checksummed
//! checkpoint. An index file built from it therefore omits and misplaces no event. Reading a lost event reaches its
//! corrupt frame, and appends continue with the right versions and sequences. If there is no in-memory index, or it
//! contradicts the file, no index file is built.

use std::ops::RangeInclusive;
use std::sync::Arc;

use sierradb_io::{DiskErrorKind, File};

use super::digest::Digest;
use super::seal::{SealError, SealRequest};
use crate::base::extension::idempotency_key;
use crate::base::knobs::RECALLED_FRAMES;
use crate::checkpoint::delta::LogPosition;
use crate::index::file::build::{BuildOptions, EventInfo, FrameInfo, IndexBuilder, LostEventInfo};
use crate::index::file::footer::Format;
use crate::index::lookup::{LiveSegment, SegmentSet};
use crate::index::memory::reconstruct::IndexedFrame;
use crate::segment::event_codec::{EventError, append_time_ns, decode_timed_events};
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame::{Frame, FrameHeader};
use crate::segment::reader::{FrameReader, ReadFrameError, ScanError, read_frame};

/// A handle to the in-memory index of a full segment that is being sealed. That index no longer changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LiveIndexHandle<'a> {
    pub(crate) segment_set: &'a SegmentSet,
    pub(crate) segment: u64,
}

impl LiveIndexHandle<'_> {
    fn with_segment<T>(&self, question: impl FnOnce(&LiveSegment) -> Option<T>) -> Option<T> {
        let segments = self.segment_set.read();
        question(segments.live.iter().find(|segment| segment.file.number == self.segment)?)
    }

    fn next_frame(&self, offset: u64) -> Option<u64> {
        self.with_segment(|segment| segment.index.next_frame(offset))
    }

    fn reconstruct_frames(&self, offsets: RangeInclusive<u64>) -> Vec<IndexedFrame> {
        self.with_segment(|segment| Some(segment.index.reconstruct_frames(offsets)))
            .unwrap_or_default()
    }

    fn event_count(&self) -> usize {
        let events = self.with_segment(|segment| usize::try_from(segment.index.len()).ok());
        events.unwrap_or_default()
    }

    fn end(&self) -> Option<LogPosition> {
        self.with_segment(|segment| segment.end)
    }
}

/// Consecutive unreadable frames, and the intact frame that follows them.
struct Hole {
    /// The offsets of the unreadable frames. Empty if the frame at which the scan failed is readable after all when it
    /// is read individually.
    lost: Vec<u64>,
    /// The first intact frame after the hole, or `None` if the hole ends the segment.
    next: Option<Frame>,
}

/// Scans a segment to collect its index entries.
pub(super) struct EntryCollector<'a> {
    request: &'a SealRequest<'a>,
    builder: IndexBuilder,
    position: ActiveSegment,
    append_time_ns: Option<u64>,
    digest: Digest,
    /// Whether the scan has skipped unreadable frames.
    is_corrupt: bool,
}

pub(super) struct CollectedEntries {
    pub(super) builder: IndexBuilder,
    pub(super) end: LogEnd,
    /// The digest of all bytes up to `end`, or `None` if any of them are corrupt.
    pub(super) digest: Option<u128>,
}

impl<'a> EntryCollector<'a> {
    pub(super) fn new(request: &'a SealRequest<'a>, format: Format) -> Self {
        let header = request.header;
        let builder = IndexBuilder::new(BuildOptions {
            format,
            hash_seed: request.hash_seed,
            segment_number: header.number,
            first_index: header.first_index,
            segment_size: header.segment_size_bytes,
            expected_events: request.memory.map_or(0, |memory| memory.event_count()),
        });
        let position = ActiveSegment::new(header);
        let digest = Digest::default();
        Self { request, builder, position, append_time_ns: None, digest, is_corrupt: false }
    }

    /// Scans all frames, and returns their index entries and end position.
    ///
    /// # Errors
    /// Fails with [`SealError`] on a disk error, or on corruption that the in-memory index cannot make up for.
    pub(super) async fn collect(mut self) -> Result<CollectedEntries, SealError> {
        while let Some(error) = self.index_readable().await? {
            if !self.skip_unreadable(&error).await? {
                return Err(match error {
                    ScanError::Disk(source) if source.is_unreadable() => {
                        SealError::Unreadable { offset: self.position.end().end_offset, source }
                    }
                    ScanError::Disk(error) => error.into(),
                    bad @ ScanError::Bad(_) => SealError::Scan(bad),
                });
            }
        }
        let end = self.position.end();
        let mut digest = None;
        if !self.is_corrupt {
            let file = self.request.file.as_ref();
            digest = Some(self.digest.finish(file, end.end_offset).await?);
        }
        Ok(CollectedEntries { builder: self.builder, end, digest })
    }

    /// Indexes frames until the segment ends (`None`) or a frame cannot be read (its error).
    async fn index_readable(&mut self) -> Result<Option<ScanError>, SealError> {
        let file: &Arc<dyn File> = &self.request.file;
        let mut reader = FrameReader::open(file.clone(), self.position).await?;
        loop {
            let begin = self.position.end().end_offset;
            if self.is_end(self.position.end()) {
                return Ok(None);
            }
            match reader.load().await {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(None),
                Err(error) => return Ok(Some(error)),
            }
            let taken = self.index_buffered(&mut reader);
            self.position = *reader.segment();
            if let Some(error) = taken? {
                return Ok(Some(error));
            }
            if !self.is_corrupt {
                self.digest.update_at(file.as_ref(), begin, reader.consumed_since(begin)).await?;
            }
        }
    }

    fn is_end(&self, end: LogEnd) -> bool {
        self.request.used_len == Some(end.end_offset)
            || self.request.next == Some((end.next_index, end.chain))
    }

    fn index_buffered(&mut self, reader: &mut FrameReader) -> Result<Option<ScanError>, SealError> {
        while !self.is_end(reader.segment().end()) {
            match reader.next_loaded() {
                Ok(Some(frame)) => self.index_frame(&frame.header, frame.offset, &frame.body)?,
                Ok(None) => return Ok(None),
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    fn index_frame(
        &mut self,
        header: &FrameHeader,
        offset: u64,
        body: &[u8],
    ) -> Result<(), SealError> {
        let mut fact = FrameInfo {
            offset,
            index: header.index,
            term: header.term,
            partition: header.partition,
            first_sequence: header.first_sequence,
            append_time_ns: 0,
            header_crc: header.header_crc,
        };
        if !header.kind.has_events() {
            self.builder.add_frame(fact);
            return Ok(());
        }
        let failed = |error: EventError| SealError::Events { offset, cause: error.to_string() };
        let (partition_key, append_time_ns, events) =
            decode_timed_events(header, body).map_err(failed)?;
        fact.append_time_ns = append_time_ns;
        self.append_time_ns = Some(append_time_ns);
        self.builder.add_frame(fact);
        for event in events {
            let event = event.map_err(failed)?;
            self.builder.add_event(EventInfo {
                event_id: &event.event_id,
                partition_key: &partition_key,
                stream_id: event.stream_id,
                stream_version: event.stream_version,
                idempotency_key: idempotency_key(event.extensions).ok().flatten(),
            });
        }
        Ok(())
    }

    /// Skips unreadable frames, taking their entries from the in-memory index. Returns `false` if that is not possible.
    async fn skip_unreadable(&mut self, error: &ScanError) -> Result<bool, SealError> {
        let Some(memory) = self.request.memory else { return Ok(false) };
        let is_damage = match error {
            ScanError::Bad(_) => true,
            ScanError::Disk(error) => error.kind == DiskErrorKind::Io,
        };
        let before = self.position.end();
        if !is_damage || memory.next_frame(before.end_offset) != Some(before.end_offset) {
            return Ok(false);
        }
        let Some(hole) = self.find_hole(memory).await? else { return Ok(false) };
        if hole.lost.is_empty() {
            // The frame itself is intact. Only the read-ahead beyond it hit unreadable data.
            let Some(frame) = hole.next else { return Ok(false) };
            let fits = self.position.try_advance(&frame.header, frame.offset).is_ok();
            if fits {
                self.index_frame(&frame.header, frame.offset, &frame.body)?;
            }
            return Ok(fits);
        }
        let Some(after) = self.hole_end(&hole, memory) else { return Ok(false) };
        if !self.fill_hole(&hole, after.chain, memory) {
            return Ok(false);
        }
        memory.segment_set.record_corruption(memory.segment, before.end_offset, &error.to_string());
        self.is_corrupt = true;
        self.position = ActiveSegment::resume(*self.position.header(), after);
        Ok(true)
    }

    /// Finds the consecutive unreadable frames at the current position. Returns `None` if the next intact frame does
    /// not have the expected log index and term.
    async fn find_hole(&self, memory: LiveIndexHandle<'_>) -> Result<Option<Hole>, SealError> {
        let before = self.position.end();
        let mut lost = Vec::new();
        let mut place = Some(before.end_offset);
        while let Some(offset) = place {
            match read_frame(self.request.file.as_ref(), offset).await {
                Ok(frame) => {
                    let count = u64::try_from(lost.len()).unwrap_or(u64::MAX);
                    let is_next = frame.header.index == before.next_index.saturating_add(count)
                        && (lost.is_empty() || frame.header.term == before.last_term);
                    return Ok(is_next.then_some(Hole { lost, next: Some(frame) }));
                }
                Err(ReadFrameError::Disk(error)) if error.kind != DiskErrorKind::Io => {
                    return Err(error.into());
                }
                Err(ReadFrameError::Disk(_) | ReadFrameError::Frame { .. }) => lost.push(offset),
            }
            place = memory.next_frame(offset.saturating_add(1));
        }
        Ok(Some(Hole { lost, next: None }))
    }

    /// Returns the log position after a hole.
    fn hole_end(&self, hole: &Hole, memory: LiveIndexHandle<'_>) -> Option<LogEnd> {
        let before = self.position.end();
        let count = u64::try_from(hole.lost.len()).ok()?;
        let next_index = before.next_index.checked_add(count)?;
        let end = LogEnd { next_index, ..before };
        match &hole.next {
            Some(frame) => {
                Some(LogEnd { chain: frame.header.prev_crc, end_offset: frame.offset, ..end })
            }
            None => {
                let last = memory.end()?;
                let is_last = hole.lost.last() == Some(&last.last_frame_offset);
                is_last.then_some(LogEnd { chain: last.chain, end_offset: last.end_offset, ..end })
            }
        }
    }

    /// Copies the index entries of the frames in `hole` from the in-memory index. `chain` is the header checksum of the
    /// hole's last frame. Returns `false` if the in-memory index lacks any of the frames.
    fn fill_hole(&mut self, hole: &Hole, chain: u32, memory: LiveIndexHandle<'_>) -> bool {
        let before = self.position.end();
        // The lost frames' append times are unknown, so use a neighbouring frame's time. Append times never decrease
        // along a log, so the index's time bounds stay correct.
        let next_time = hole.next.as_ref().and_then(append_time_ns);
        let append_time_ns = self.append_time_ns.or(next_time).unwrap_or(0);
        let mut index = before.next_index;
        for lost in hole.lost.chunks(RECALLED_FRAMES.get()) {
            let (Some(first), Some(last)) = (lost.first(), lost.last()) else { continue };
            let known = memory.reconstruct_frames(*first..=*last);
            if !known.iter().map(|frame| frame.offset).eq(lost.iter().copied()) {
                return false;
            }
            for frame in &known {
                self.builder.add_frame(FrameInfo {
                    offset: frame.offset,
                    index,
                    term: before.last_term,
                    partition: frame.partition,
                    first_sequence: frame.first_sequence,
                    append_time_ns,
                    header_crc: chain, // only the last frame's checksum is ever used
                });
                index += 1;
                for event in &frame.events {
                    self.builder.add_lost_event(LostEventInfo {
                        stream_id: &event.stream_id,
                        stream_version: event.version,
                        hashes: &event.hashes,
                    });
                }
            }
        }
        true
    }
}
