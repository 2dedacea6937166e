//! Finds the bytes that a hole in a log had, and proves it from what is left of that log. Writes nothing.
//!
//! A *hole* begins at the first position that does not continue the log. Copies of its entries come from other replicas,
//! which may hold different, uncommitted entries at the same indexes. Segment headers follow from the entries before
//! them. Each frame header has the checksum of the previous one, so one of these proves a whole run of copies:
//!
//! - The local frame header or segment header after the run links to its last frame.
//! - The last frame of the run can be recognised in the local bytes, and so can its end.
//!
//! # Invariant
//! A proof also shows where the hole ends. It is not enough that the copies are committed, or that a sync marker names
//! them: corruption that runs on past the last known entry may hide more entries, which the replica has acknowledged.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, Fut, OpenOptions};

use super::{EntryPlace, ReplicaEntry, ReplicaLog};
use crate::base::limits::MAX_UNPROVEN_BYTES;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::segment::frame::{self, FRAME_HEADER_LEN, FrameHeader};
use crate::segment::tolerant_read::TolerantReader;
use crate::segment::view::SegmentView;

/// The other copies of a log, from which its holes are repaired.
pub trait EntrySource: Send {
    /// Returns the number of copies.
    fn copy_count(&self) -> usize;

    /// Returns what [`ReplicaLog::entries_at`] returns for the copy with this number, or nothing if it is unavailable.
    fn entries_at(&mut self, copy: usize, place: EntryPlace) -> Fut<'_, Vec<ReplicaEntry>>;
}

/// A segment header (at offset 0) or consecutive frames, and where they belong.
pub(super) struct Patch {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
    /// Whether the log continues in the next segment after these bytes.
    pub(super) ends_segment: bool,
}

impl Patch {
    pub(super) fn new(segment: u64, offset: u64, bytes: Vec<u8>) -> Self {
        Self { segment, offset, bytes, ends_segment: false }
    }
}

/// The contents of a hole, and the position after it.
pub(super) struct Filling {
    pub(super) patches: Vec<Patch>,
    pub(super) end: ActiveSegment,
}

impl Filling {
    fn push_header(&mut self, header: SegmentHeader) {
        self.begin_segment(header);
        self.patches.push(Patch::new(header.number, 0, header.encode().to_vec()));
    }

    fn begin_segment(&mut self, header: SegmentHeader) {
        if let Some(last) = self.patches.last_mut() {
            last.ends_segment = true;
        }
        self.end = ActiveSegment::new(header);
    }

    fn push_frame(&mut self, header: &FrameHeader, bytes: Vec<u8>) {
        let (segment, offset) = (self.end.header().number, self.end.end().end_offset);
        match self.patches.last_mut().filter(|last| last.offset > 0) {
            Some(last) => last.bytes.extend(bytes),
            None => self.patches.push(Patch::new(segment, offset, bytes)),
        }
        self.end.push(header.header_crc, header.frame_len(), header.term);
    }
}

/// The least size of a read from a local segment. A proof looks at every frame, and each read bypasses the page cache.
/// A read that meets an unreadable page is repeated page by page, so it should not be much larger.
pub(super) const READ_AHEAD_BYTES: usize = 64 << 10;

/// A local segment file, read from the device as recovery reads it. A missing file reads as empty.
pub(super) struct LocalSegment {
    pub(super) file: Option<Arc<SegmentView>>,
    /// The offset and the bytes of the last read. Open the segment again after writing to it.
    buffered: (u64, Bytes),
}

impl LocalSegment {
    pub(super) async fn open(log: &ReplicaLog, number: u64) -> Result<Self, DiskError> {
        let file =
            log.open_segment(number, OpenOptions { direct: true, ..OpenOptions::READ }).await?;
        Ok(Self { file, buffered: (0, Bytes::new()) })
    }

    pub(super) async fn read(&mut self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let Some(file) = &self.file else { return Ok(Bytes::new()) };
        let (start, bytes) = &self.buffered;
        let skip = offset.checked_sub(*start).and_then(|it| usize::try_from(it).ok());
        if let Some(skip) = skip.filter(|it| it.saturating_add(len) <= bytes.len()) {
            return Ok(bytes.slice(skip..skip + len));
        }
        let wanted = len.max(READ_AHEAD_BYTES);
        let bytes = TolerantReader::for_rescan().read_bytes(file.as_ref(), offset, wanted).await?;
        self.buffered = (offset, bytes.clone());
        Ok(bytes.slice(..len.min(bytes.len())))
    }

    pub(super) async fn header(&mut self) -> Result<Option<SegmentHeader>, DiskError> {
        Ok(SegmentHeader::decode(&self.read(0, SEGMENT_HEADER_LEN).await?).ok())
    }

    /// Returns whether an intact frame header continues the log at `position`.
    async fn continues(&mut self, mut position: ActiveSegment) -> Result<bool, DiskError> {
        let offset = position.end().end_offset;
        let header = frame::decode_header(&self.read(offset, FRAME_HEADER_LEN).await?);
        Ok(header.is_ok_and(|header| position.try_advance(&header, offset).is_ok()))
    }
}

/// Returns the proven contents of the hole at `start`, or `None` if the copies provide none. The local files can prove
/// nothing from the segment and offset `data_end` on. A header that lacks only a `withheld` byte counts as intact.
pub(super) async fn prove_filling(
    log: &ReplicaLog,
    source: &mut dyn EntrySource,
    start: ActiveSegment,
    withheld: &[Patch],
    data_end: (u64, u64),
) -> Result<Option<Filling>, DiskError> {
    // A copy with different entries spoils a run, so each copy is preferred once.
    for preferred in 0..source.copy_count().max(1) {
        if let Some(filling) = try_copies(log, source, preferred, start, withheld, data_end).await?
        {
            return Ok(Some(filling));
        }
    }
    Ok(None)
}

async fn try_copies(
    log: &ReplicaLog,
    source: &mut dyn EntrySource,
    preferred: usize,
    start: ActiveSegment,
    withheld: &[Patch],
    data_end: (u64, u64),
) -> Result<Option<Filling>, DiskError> {
    let mut filling = Filling { patches: Vec::new(), end: start };
    let mut file = LocalSegment::open(log, start.header().number).await?;
    let mut next_file = LocalSegment::open(log, start.header().number + 1).await?;
    let is_withheld =
        withheld.iter().any(|it| (it.segment, it.offset) == (start.header().number, 0));
    if start.end().end_offset == FIRST_FRAME_OFFSET
        && !is_withheld
        && file.header().await? != Some(*start.header())
    {
        filling.push_header(*start.header());
    }
    let (mut entries, mut total_bytes) = (Vec::new().into_iter(), 0);
    loop {
        let (at, next) = (filling.end, filling.end.roll().next_header());
        if !filling.patches.is_empty() && file.continues(at).await? {
            return Ok(Some(filling));
        }
        if next_file.header().await? == Some(next) {
            filling.begin_segment(next);
            return Ok(Some(filling));
        }
        if next_file.continues(ActiveSegment::new(next)).await? {
            filling.push_header(next);
            return Ok(Some(filling));
        }
        let (segment, end) = (at.header().number, at.end());
        if (segment, end.end_offset) >= data_end || total_bytes > MAX_UNPROVEN_BYTES {
            return Ok(None);
        }
        if entries.as_slice().is_empty() {
            let place = EntryPlace { index: end.next_index, segment, offset: end.end_offset };
            entries = fetch(source, preferred, place).await.into_iter();
        }
        let is_next = |it: &ReplicaEntry| it.index == end.next_index && it.term >= end.last_term;
        let Some(entry) = entries.next().filter(is_next) else { return Ok(None) };
        if !at.fits(entry.stored_len()) {
            filling.push_header(next);
            (file, next_file) = (next_file, LocalSegment::open(log, next.number + 1).await?);
        }
        if !filling.end.fits(entry.stored_len()) {
            return Ok(None);
        }
        let (position, mut new) = (filling.end.next_position(entry.term), Vec::new());
        let header = entry.encode_at(position, &mut new);
        let old = file.read(position.offset, new.len()).await?;
        if frame::reusable_header(&old, position).is_some_and(|own| own != header) {
            return Ok(None);
        }
        let is_proven = is_same_frame(&header, &old, &new) && has_same_end(&old, &new);
        total_bytes += new.len();
        filling.push_frame(&header, new);
        if is_proven {
            return Ok(Some(filling));
        }
    }
}

async fn fetch(
    source: &mut dyn EntrySource,
    preferred: usize,
    place: EntryPlace,
) -> Vec<ReplicaEntry> {
    for copy in (preferred..source.copy_count()).chain(0..preferred) {
        let entries = source.entries_at(copy, place).await;
        if !entries.is_empty() {
            return entries;
        }
    }
    Vec::new()
}

/// Returns whether the corrupt bytes `old` were the frame `new`: they have its header checksum, or all the fields that
/// the checksum covers, or its events, whose ids and append time only one leader has written.
fn is_same_frame(header: &FrameHeader, old: &[u8], new: &[u8]) -> bool {
    let events = header.kind.has_events().then_some(FRAME_HEADER_LEN..new.len());
    let mut parts = [4..8, 8..FRAME_HEADER_LEN].into_iter().chain(events);
    parts.any(|part| old.get(part.clone()) == new.get(part))
}

/// Returns whether the corruption of `old` stops within the frame: the last byte, which is never zero, is intact or
/// differs in one bit.
fn has_same_end(old: &[u8], new: &[u8]) -> bool {
    let (Some((old_last, old)), Some((new_last, new))) = (old.split_last(), new.split_last())
    else {
        return false;
    };
    match old_last ^ new_last {
        0 => old.len() == new.len(),
        flipped => flipped.is_power_of_two() && old == new,
    }
}
