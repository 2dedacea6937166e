//! Repairs corrupt log entries in place from another node's copy.
//!
//! All nodes write the same bytes for the same entries, so neighbouring frames and indexes are unaffected. Before a
//! copy is written, it is verified against the surviving links of the checksum chain.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, site};

use super::entry::ReplicaEntry;
use super::log::ReplicaLog;
use crate::base::error::ReadError;
use crate::base::limits::MAX_UNPROVEN_BYTES;
use crate::bucket::seal::NO_DIGEST;
use crate::cache::cached_file::read;
use crate::directory::corrupt_copies::save_copy;
use crate::index::lookup::DataFile;
use crate::segment::compacted::expand;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SegmentHeader};
use crate::segment::frame::{self, FRAME_HEADER_LEN};
use crate::segment::preallocate::zeros;
use crate::segment::reader::{FrameReader, ReadHeaderError, ScanError, read_header_of};
use crate::segment::redact::filler_len;
use crate::segment::tolerant_read::{OnUnreadable, PAGE_BYTES};

/// Repairs one segment from other nodes' copies. It scans the segment, and asks the caller for a replacement of each
/// unreadable committed entry.
#[derive(Debug)]
pub struct SegmentRepair {
    log: ReplicaLog,
    file: Arc<DataFile>,
    /// The position up to which the segment is intact on disk.
    intact: ActiveSegment,
    /// The position after the frames in `pending`, which are not written yet.
    segment: ActiveSegment,
    pending: Vec<u8>,
    /// The end offset of the segment's committed frames.
    end: u64,
    /// Whether to only check the replacement entries without writing them.
    is_dry_run: bool,
    /// Whether any entry was given that may not be the committed one.
    has_unverified: bool,
    /// Whether the segment header on disk must still be compared with the one in `intact`.
    is_header_unchecked: bool,
}

/// The reason why a corrupt entry could not be repaired from another node's copy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum MendError {
    #[error(
        "another node's copy of entry {index} does not match the adjacent entries in segment {segment}"
    )]
    Misfit { segment: u64, index: u64 },
    #[error("disk error: {0}")]
    Disk(#[from] DiskError),
}

impl ReplicaLog {
    /// Waits until a corrupt committed entry is found, for example by a read, and starts repairing its segment.
    /// Cancel-safe.
    pub async fn damaged(&self) -> SegmentRepair {
        let segment_set = &self.shared.bucket.segment_set;
        loop {
            let number = segment_set.corruptions.next_to_repair().await;
            if let Some(header) = self.derive_header(number).await
                && let Some(segment_repair) = self.mender_with(header)
            {
                return SegmentRepair { is_header_unchecked: true, ..segment_repair };
            }
            if let Some(segment_repair) = self.segment_repair(number).await {
                return segment_repair;
            }
        }
    }

    /// Derives the header of a segment with committed entries from the end of the segment before it.
    pub(super) async fn derive_header(&self, number: u64) -> Option<SegmentHeader> {
        self.segment_file(number).filter(|(_, end)| *end > FIRST_FRAME_OFFSET)?;
        let own = *self.write_position().header();
        let first = SegmentHeader::first(own.group, own.segment_size_bytes, own.partition_count);
        if number == first.number {
            return Some(first);
        }
        let after = |index: u64, prev_term, chain| {
            Some(SegmentHeader { number, first_index: index + 1, prev_term, chain, ..first })
        };
        let (file, end) = {
            let segments = self.shared.bucket.segment_set.read();
            if let Some(sealed) = segments.sealed.iter().find(|it| it.file.number + 1 == number) {
                // The last term is uncertain if the segment was corrupt when it was sealed.
                let footer =
                    Some(sealed.index.footer()).filter(|it| it.segment_digest != NO_DIGEST)?;
                return after(footer.last_index, footer.last_term, footer.end_chain);
            }
            let live = segments.live.iter().find(|it| it.file.number + 1 == number)?;
            (Arc::clone(&live.file), live.end?)
        };
        let last = header_bytes(file.raw.as_ref(), end.last_frame_offset).await.ok()?;
        let last = frame::decode_header(&last).ok().filter(|it| it.header_crc == end.chain)?;
        after(last.index, last.term, last.header_crc)
    }

    /// Returns the index and term of the last committed entry, if uncommitted ones follow it.
    pub(crate) fn entry_before_tail(&self) -> Option<(u64, u64)> {
        let first = self.shared.lock().tail.runs().find_map(|run| run.frames.first().copied())?;
        Some((first.header.index - 1, first.term_before))
    }

    /// Returns the numbers of the segments that hold committed entries, ascending.
    pub fn segments(&self) -> Vec<u64> {
        let segments = self.shared.bucket.segment_set.read();
        let live = segments.live.iter().filter(|it| it.end.is_some()).map(|it| it.file.number);
        segments.sealed.iter().map(|it| it.file.number).chain(live).collect()
    }

    /// Returns the offset where the committed frames of a segment end, or 0 if the log has no such segment.
    pub fn segment_bytes(&self, segment: u64) -> u64 {
        self.segment_file(segment).map_or(0, |(_, end)| end)
    }

    /// Starts repairing a segment. Returns `None` if the log has no such segment, or its header cannot be read.
    pub async fn segment_repair(&self, segment: u64) -> Option<SegmentRepair> {
        let (file, _) = self.segment_file(segment)?;
        let header = read_header_of(file.raw.as_ref(), segment).await.ok()?;
        self.mender_with(header)
    }

    fn mender_with(&self, header: SegmentHeader) -> Option<SegmentRepair> {
        let (file, end) = self.segment_file(header.number)?;
        let segment = ActiveSegment::new(header);
        let (log, pending) = (self.clone(), Vec::new());
        Some(SegmentRepair {
            log,
            file,
            intact: segment,
            segment,
            pending,
            end,
            is_dry_run: false,
            has_unverified: false,
            is_header_unchecked: false,
        })
    }
}

impl SegmentRepair {
    /// Returns the number of the segment being repaired.
    pub fn segment(&self) -> u64 {
        self.file.number
    }

    /// Switches to a dry run, which only checks whether the given entries would repair the segment.
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// Returns the offset of the entry whose index [`Self::next`] last returned, or the segment's end offset once the
    /// repair is complete.
    pub fn offset(&self) -> u64 {
        self.segment.end().end_offset
    }

    /// Returns the index of the next entry to [`write`](Self::write), or `None` once the segment is intact on disk.
    ///
    /// # Errors
    /// [`ReadError::Disk`] if the disk cannot read the segment at all, or cannot sync it.
    pub async fn next(&mut self) -> Result<Option<u64>, ReadError> {
        if !self.pending.is_empty() {
            return Ok(Some(self.segment.end().next_index));
        }
        let bucket = &self.log.shared.bucket;
        let disk = |source| ReadError::Disk { bucket_id: bucket.id, source };
        if self.is_header_unchecked && !self.is_dry_run {
            self.repair_header().await.map_err(disk)?;
            self.is_header_unchecked = false;
        }
        let reader = FrameReader::open(self.file.raw.clone(), self.intact).await;
        let mut reader = reader.map_err(disk)?.on_unreadable(OnUnreadable::Corrupt);
        while self.intact.end().end_offset < self.end {
            let read = reader.next().await;
            self.intact = *reader.segment();
            self.segment = self.intact;
            match read {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(Some(self.intact.end().next_index)),
                Err(ScanError::Bad(bad)) => return Ok(Some(bad.index)),
                Err(ScanError::Disk(source)) => return Err(disk(source)),
            }
        }
        if self.is_dry_run {
            return Ok(None);
        }
        // A killed process may have written a repair without syncing it.
        self.file.raw.sync_data().await.map_err(disk)?;
        self.file.data.invalidate(); // cached blocks may still be corrupt
        let was_hopeless = bucket.segment_set.repairs.allow_again(self.file.number);
        if was_hopeless || self.is_index_suspect() {
            bucket.rebuild_index(self.file.number).await;
        }
        bucket.segment_set.corruptions.mark_repaired(self.file.number);
        // The next header is derived from the end of this segment, so its repair may have had to wait.
        bucket.segment_set.corruptions.requeue_repair(self.file.number + 1, 0);
        Ok(None)
    }

    /// Accepts another node's copy of the entry whose index [`Self::next`] returned. If surviving checksums prove that
    /// the copy matches the original, writes it durably and saves the corrupt bytes in `damaged/`. Otherwise buffers
    /// the copy until a later entry's checksum confirms it.
    ///
    /// # Errors
    /// Fails with [`MendError`] if the copy does not match, in which case nothing was written, or on a disk error.
    pub async fn write(&mut self, entry: &ReplicaEntry) -> Result<(), MendError> {
        let before = self.segment.end();
        let is_next = entry.index == before.next_index && entry.term >= before.last_term;
        if is_next && entry.stored_len() <= self.end.saturating_sub(before.end_offset) {
            let (start, place) = (self.pending.len(), self.segment.next_position(entry.term));
            let header_crc = entry.encode_at(place, &mut self.pending).header_crc;
            self.segment.push(header_crc, entry.stored_len(), entry.term);
            match self.matches_original(start, before.end_offset).await? {
                Some(true) if let Some(pad) = self.padding_len().await? => {
                    return self.write_pending(pad).await;
                }
                Some(true) | None if self.pending.len() <= MAX_UNPROVEN_BYTES => return Ok(()),
                None | Some(_) => {}
            }
        }
        self.segment = self.intact;
        self.pending.clear();
        Err(MendError::Misfit { segment: self.file.number, index: entry.index })
    }

    /// Like [`Self::write`], but for an entry that its sender does not know to be committed.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn write_unverified(&mut self, entry: &ReplicaEntry) -> Result<(), MendError> {
        self.has_unverified = true;
        self.write(entry).await
    }

    /// Durably rewrites the segment header if it is corrupt.
    async fn repair_header(&self) -> Result<(), DiskError> {
        let (shared, file, header) = (&self.log.shared, &self.file.raw, *self.intact.header());
        let (io, bucket, segment) = (&shared.bucket.io, shared.bucket.id, header.number);
        match read_header_of(file.as_ref(), segment).await {
            Ok(found) if found.group == header.group => return Ok(()),
            Err(ReadHeaderError::Disk(error)) if !error.is_unreadable() => return Err(error),
            Ok(_) | Err(_) => {}
        }
        let _turn = self.file.lock_for_rewrite().await;
        expand(io, &shared.files.dir, segment, &self.file.view).await?;
        save_copy(io, &shared.files.dir, segment, file, 0..FIRST_FRAME_OFFSET).await?;
        file.write_all_at(vec![header.encode()], 0).await?;
        file.sync_data().await?;
        tracing::warn!(
            bucket,
            segment,
            "repaired a corrupt segment header; no events were lost, but this disk may be failing"
        );
        Ok(())
    }

    /// Returns the header checksum of the segment's last committed frame.
    fn end_chain(&self) -> Option<u32> {
        let (segments, number) = (self.log.shared.bucket.segment_set.read(), self.file.number);
        match segments.sealed.iter().find(|it| it.file.number == number) {
            Some(sealed) => Some(sealed.index.footer().end_chain),
            None => Some(segments.live.iter().find(|it| it.file.number == number)?.end?.chain),
        }
    }

    /// Returns whether the segment's index file may omit frames that were corrupt. That includes a segment that is
    /// still being sealed, because the seal may have read the frames before their repair. One task runs both seals and
    /// index rebuilds, so a requested rebuild runs after that seal, or does nothing if the segment is still unsealed.
    fn is_index_suspect(&self) -> bool {
        let (segments, number) = (self.log.shared.bucket.segment_set.read(), self.file.number);
        match segments.sealed.iter().find(|it| it.file.number == number) {
            Some(sealed) => sealed.index.footer().segment_digest == NO_DIGEST,
            None => segments.live.iter().any(|it| it.file.number == number && it.is_rolled),
        }
    }

    /// Returns whether the replacement frame at `pending[start..]` matches the original frame at file offset `offset`.
    /// Compares it with the original's header if that is intact, and otherwise with the next frame's `prev_crc`.
    /// Returns `None` if neither header is readable.
    async fn matches_original(&self, start: usize, offset: u64) -> Result<Option<bool>, DiskError> {
        let file = self.file.raw.as_ref();
        let old = header_bytes(file, offset).await?;
        let end = self.segment.end();
        // A header with another index comes from a misdirected write, and says nothing about this entry.
        if frame::decode_header(&old).is_ok_and(|old| old.index == end.next_index - 1) {
            let new = self.pending.get(start..).unwrap_or_default();
            return Ok(Some(new.starts_with(&old)));
        }
        if end.end_offset == self.end
            && (!self.has_unverified || self.end_chain() == Some(end.chain))
        {
            return Ok(Some(true)); // no later frame exists to check against
        }
        let next = header_bytes(file, end.end_offset).await?;
        let next = frame::decode_header(&next).ok().filter(|next| next.index == end.next_index);
        Ok(next.map(|next| next.prev_crc == end.chain))
    }

    async fn write_pending(&mut self, pad: u64) -> Result<(), MendError> {
        if self.is_dry_run {
            self.pending.clear();
            self.intact = self.segment;
            return Ok(());
        }
        let shared = &self.log.shared;
        let (io, file) = (&shared.bucket.io, &self.file.raw);
        let (start, end) = (self.intact.end().end_offset, self.segment.end().end_offset);
        // Ignore errors: if an erase record is unreadable, its events are redacted later, once that record is repaired.
        shared.bucket.load_removals().await.unwrap_or_default();
        let _turn = self.file.lock_for_rewrite().await;
        expand(io, &shared.files.dir, self.file.number, &self.file.view).await?;
        if !start.is_multiple_of(PAGE_BYTES) {
            read(file.as_ref(), start - 1, 1).await?; // a partly written page must be readable
        }
        save_copy(io, &shared.files.dir, self.file.number, file, start..end).await?;
        // Redact the copied entries before writing them, because the sending node may not have redacted the same events
        // as this node.
        let mut frames = Bytes::from(std::mem::take(&mut self.pending));
        frames = shared.bucket.stored_without_erased(frames);
        let has_filler = frame::decode_all(&frames).any(|frame| filler_len(&frame) > 0);
        let segments = &shared.bucket.segment_set;
        let _pause = if has_filler { segments.purge_tags(self.file.number).await? } else { None };
        let mut bytes = vec![frames];
        bytes.extend(zeros(usize::try_from(pad).unwrap_or(0)));
        file.write_all_at(bytes, start).await?;
        if pad > 0 {
            file.set_len(end).await?;
        }
        file.sync_data().await?;
        self.file.data.invalidate();
        tracing::warn!(
            bucket = shared.bucket.id,
            segment = self.file.number,
            index = self.intact.end().next_index,
            "repaired a corrupt entry from another node; no events were lost, but this disk may be failing"
        );
        self.intact = self.segment;
        io.mark(site!("log.repaired"));
        Ok(())
    }

    /// Returns the number of zeros to write after the pending frames, or `None` if more entries are needed first.
    ///
    /// A partial write to a page makes the kernel read that page. If the last page is unreadable, the write must cover
    /// all of it, either with the following entries or, at the end of the file, with zeros.
    async fn padding_len(&self) -> Result<Option<u64>, DiskError> {
        let (file, end) = (&self.file.raw, self.segment.end().end_offset);
        if end.is_multiple_of(PAGE_BYTES) {
            return Ok(Some(0));
        }
        match read(file.as_ref(), end - 1, 1).await {
            Ok(_) => Ok(Some(0)),
            Err(error) if !error.is_unreadable() => Err(error),
            Err(_) if end < self.end => Ok(None),
            Err(error) if file.len().await? > end => Err(error), // the writer may be using that space
            Err(_) => Ok(Some(PAGE_BYTES - end % PAGE_BYTES)),
        }
    }
}

/// Reads the bytes of the frame header at `offset`. The result is empty if they are unreadable.
async fn header_bytes(file: &dyn File, offset: u64) -> Result<Bytes, DiskError> {
    match read(file, offset, FRAME_HEADER_LEN).await {
        Err(error) if error.is_unreadable() => Ok(Bytes::new()),
        bytes => bytes,
    }
}
