//! Reads committed entries from disk for a lagging replica.

use std::ops::Range;
use std::sync::Arc;

use sierradb_protocol::PartitionId;
use uuid::Uuid;

use super::entry::ReplicaEntry;
use super::log::{EntryPosition, ReplicaLog};
use crate::base::error::ReadError;
use crate::base::knobs::MARKED_ENTRIES;
use crate::index::lookup::{DataFile, PartitionScope};
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame::Frame;
use crate::segment::reader::{FrameReader, ReadFrameError, ScanError, read_frame};
use crate::segment::tolerant_read::OnUnreadable;

impl ReplicaLog {
    /// Returns whether an event with this id is visible in `partition`.
    ///
    /// # Errors
    /// [`ReadError`] if corruption or a disk error prevents the lookup.
    pub async fn holds_event(
        &self,
        partition: PartitionId,
        event_id: Uuid,
    ) -> Result<bool, ReadError> {
        let bucket = &self.shared.bucket;
        let wanted = PartitionScope::Only(partition.get());
        let found = bucket.find_event(wanted, event_id).await?;
        match (found.frame, found.corruption) {
            (None, Some(corruption)) => Err(bucket.segment_set.corruption_error(&corruption)),
            (frame, _) => Ok(frame.is_some()),
        }
    }

    /// Returns the committed entry `index`, and the following ones that are below `end`, in the same segment and within
    /// `max_bytes` in total.
    ///
    /// # Errors
    /// [`ReadError`] if the log cannot be read.
    pub async fn fetch(
        &self,
        index: u64,
        end: u64,
        max_bytes: u64,
    ) -> Result<Vec<ReplicaEntry>, ReadError> {
        self.fetch_with_copies(&[], index..end, max_bytes).await
    }

    /// Like [`fetch`](Self::fetch), but skips corrupt entries before `range` if one of `copies` has them intact.
    ///
    /// A fetch scans forward from an earlier entry to the start of `range`. All replicas store an entry at the same
    /// offset, so an intact copy gives the length of a corrupt entry, and the checksum that the next frame must link
    /// to.
    ///
    /// # Errors
    /// [`ReadError`] if the log cannot be read.
    pub async fn fetch_with_copies(
        &self,
        copies: &[&Self],
        range: Range<u64>,
        max_bytes: u64,
    ) -> Result<Vec<ReplicaEntry>, ReadError> {
        let (file, offset) = self.locate_entry(range.start).await?;
        let mut start = (offset, None);
        loop {
            let fetched = self.fetch_from(&file, start, range.clone(), max_bytes).await;
            let Err(ReadError::Damaged { offset, .. }) = fetched else { return fetched };
            let mut intact = None;
            for copy in copies {
                if intact.is_none() {
                    intact = copy.frame_at(file.number, offset).await.map(|frame| frame.header);
                }
            }
            let Some(header) = intact.filter(|it| it.index < range.start) else { return fetched };
            start = (offset + header.frame_len(), Some(header.header_crc));
        }
    }

    /// Scans `file` from the frame at `offset` and returns the entries in the index range. If `chain` is given, the
    /// first frame must link to that checksum.
    async fn fetch_from(
        &self,
        file: &DataFile,
        (offset, chain): (u64, Option<u32>),
        Range { start: index, end }: Range<u64>,
        max_bytes: u64,
    ) -> Result<Vec<ReplicaEntry>, ReadError> {
        let segment_set = &self.shared.bucket.segment_set;
        let disk = |source| ReadError::Disk { bucket_id: self.bucket_id(), source };
        let first = read_frame(file.raw.as_ref(), offset).await.map_err(|error| match error {
            ReadFrameError::Disk(source) if !source.is_unreadable() => disk(source),
            cause => segment_set.frame_error(file, offset, &cause),
        })?;
        let header = crate::segment::reader::read_segment_header(file.raw.as_ref()).await;
        let header = header.map_err(|error| segment_set.read_error(file, 0, &error))?;
        let before = LogEnd {
            next_index: first.header.index,
            last_term: first.header.term,
            chain: chain.unwrap_or(first.header.prev_crc),
            end_offset: offset,
        };
        let segment = ActiveSegment::resume(header, before);
        let reader = FrameReader::open(file.raw.clone(), segment).await.map_err(disk)?;
        let mut reader = reader.on_unreadable(OnUnreadable::Corrupt);
        let (mut found, mut bytes) = (Vec::new(), 0);
        loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(found),
                Err(ScanError::Disk(source)) => return Err(disk(source)),
                Err(ScanError::Bad(bad)) if found.is_empty() => {
                    return Err(segment_set.frame_error(file, bad.offset, &bad));
                }
                Err(ScanError::Bad(_)) => return Ok(found), // the next call begins there
            };
            if frame.header.index < index {
                continue;
            }
            bytes += frame.header.frame_len();
            if frame.header.index >= end || (bytes > max_bytes && !found.is_empty()) {
                let (index, offset) = (frame.header.index, frame.offset);
                if index < end {
                    self.cache_position(EntryPosition { index, segment: file.number, offset });
                }
                return Ok(found);
            }
            found.push(self.entry_to_send(frame));
        }
    }

    /// Reads the entry at `offset` in `segment`, if an intact entry starts there. All replicas store an entry at the
    /// same offset, so this works even where earlier corruption stops [`fetch`](Self::fetch). The entry need not be
    /// committed.
    pub async fn entry_at(&self, segment: u64, offset: u64) -> Option<ReplicaEntry> {
        self.frame_at(segment, offset).await.map(|frame| ReplicaEntry::from_stored(&frame))
    }

    async fn frame_at(&self, segment: u64, offset: u64) -> Option<Frame> {
        let (file, _) = self.segment_file(segment)?;
        read_frame(file.raw.as_ref(), offset).await.ok()
    }

    /// Returns a segment's file, and the offset where its committed frames end.
    pub(super) fn segment_file(&self, number: u64) -> Option<(Arc<DataFile>, u64)> {
        let segments = self.shared.bucket.segment_set.read();
        let live = segments.live.iter().find(|it| it.file.number == number);
        let sealed = segments
            .sealed
            .get(segments.sealed.partition_point(|it| it.file.number < number))
            .filter(|it| it.file.number == number);
        live.map(|it| (Arc::clone(&it.file), it.used_len))
            .or_else(|| sealed.map(|it| (Arc::clone(&it.file), it.index.footer().used_len)))
    }

    /// Remembers the file position of the entry at which the next fetch will begin. After startup, few entry positions
    /// in an unsealed segment are known, so each fetch would otherwise scan from the start of the segment.
    fn cache_position(&self, mark: EntryPosition) {
        let is_sealed = mark.segment <= self.shared.bucket.segment_set.read().last_sealed();
        let marks = &mut self.shared.lock().marks;
        let at = marks.partition_point(|known| known.index <= mark.index);
        let before = at.checked_sub(1).and_then(|at| marks.get(at));
        if !is_sealed && before.is_none_or(|known| known.index + MARKED_ENTRIES.get() <= mark.index)
        {
            marks.insert(at, mark);
        }
    }

    /// Returns the position of a frame at or shortly before entry `index`.
    pub(super) async fn locate_entry(&self, index: u64) -> Result<(Arc<DataFile>, u64), ReadError> {
        let segment_set = &self.shared.bucket.segment_set;
        let sealed = segment_set.read().sealed.clone();
        let after = sealed.partition_point(|it| it.index.footer().last_index < index);
        if let Some(segment) = sealed.get(after) {
            let place = segment.index.log_position(index).await;
            let place = place.map_err(|error| segment_set.index_error(&segment.file, &error))?;
            if let Some(place) = place {
                return Ok((segment.file.clone(), place.offset));
            }
        }
        let mark = {
            let state = self.shared.lock();
            let after = state.marks.partition_point(|mark| mark.index <= index);
            after.checked_sub(1).and_then(|at| state.marks.get(at)).copied()
        };
        let segments = segment_set.read();
        let of = |mark: EntryPosition| {
            segments.live.iter().find(|live| live.file.number == mark.segment)
        };
        match mark.and_then(|mark| Some((of(mark)?.file.clone(), mark.offset))) {
            Some(place) => Ok(place),
            // The segment was sealed a moment ago, or the entry was lost to corruption.
            None => Err(ReadError::Damaged {
                bucket_id: self.bucket_id(),
                segment: 0,
                offset: 0,
                cause: format!("log entry {index} is not available"),
            }),
        }
    }
}
