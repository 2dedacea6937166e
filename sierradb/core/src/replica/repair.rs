//! Repairs corrupt log entries in place from another node's copy.
//!
//! All nodes write the same bytes for the same entries. So nothing else changes: neither what lies before and behind, nor
//! an index. Before anything is written, the links between frames must prove it, as far as they are left.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, mutant, site};

use super::entry::ReplicaEntry;
use super::log::ReplicaLog;
use crate::base::error::ReadError;
use crate::base::limits::MAX_UNPROVEN_BYTES;
use crate::bucket::seal::NO_DIGEST;
use crate::cache::fetch::read;
use crate::directory::damaged::keep_copy;
use crate::index::lookup::DataFile;
use crate::segment::around::{PAGE_BYTES, Unreadable};
use crate::segment::compacted::expand;
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, FRAME_HEADER_LEN};
use crate::segment::reader::{FrameReader, ScanError, read_segment_header};
use crate::segment::redact::filler_len;
use crate::segment::space::zeros;

/// Walks over a segment in which damage was met, and stops at each committed entry that cannot be read.
#[derive(Debug)]
pub struct Mender {
    log: ReplicaLog,
    file: Arc<DataFile>,
    /// Up to where it is whole.
    whole: ActiveSegment,
    /// The same with the entries that are not written yet, and their frames.
    segment: ActiveSegment,
    pending: Vec<u8>,
    /// Where its committed frames end.
    end: u64,
    /// Entries are checked, but not written.
    is_dry_run: bool,
}

/// The reason why a corrupt entry could not be repaired from another node's copy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum MendError {
    #[error(
        "another node's copy of entry {index} does not match the adjacent entries in segment {segment}"
    )]
    Misfit { segment: u64, index: u64 },
    #[error("disk error: {0}")]
    Disk(#[from] DiskError),
}

impl ReplicaLog {
    /// Waits until damage of committed entries is met, by a read say, and begins to look through its segment. Damage of a
    /// segment's own header cannot be mended so. Cancel-safe.
    pub async fn damaged(&self) -> Mender {
        let segment_set = &self.shared.bucket.segment_set;
        loop {
            let number = segment_set.damages.next_segment().await;
            if let Some(mender) = self.mender(number).await {
                return mender;
            }
        }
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

    /// Begins to look through a segment. Returns `None` if the log has no such segment, or its header cannot be read.
    pub async fn mender(&self, segment: u64) -> Option<Mender> {
        let (file, end) = self.segment_file(segment)?;
        let segment = ActiveSegment::new(read_segment_header(file.raw.as_ref()).await.ok()?);
        let (log, pending) = (self.clone(), Vec::new());
        Some(Mender { log, file, whole: segment, segment, pending, end, is_dry_run: false })
    }
}

impl Mender {
    /// Number of the segment.
    pub fn segment(&self) -> u64 {
        self.file.number
    }

    /// Makes it change nothing: it only finds out whether the entries that it is given would repair the segment.
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// Returns the offset of the entry that [`Self::next`] named, or the end of the segment once that is intact.
    pub fn offset(&self) -> u64 {
        self.segment.end().end_offset
    }

    /// Index of the next entry to [`write`](Self::write); `None` once the segment is whole.
    ///
    /// # Errors
    /// [`ReadError::Disk`] if the disk cannot read the segment at all.
    pub async fn next(&mut self) -> Result<Option<u64>, ReadError> {
        if !self.pending.is_empty() {
            return Ok(Some(self.segment.end().next_index));
        }
        let bucket = &self.log.shared.bucket;
        let disk = |source| ReadError::Disk { bucket_id: bucket.id, source };
        let reader = FrameReader::open(self.file.raw.clone(), self.whole).await;
        let mut reader = reader.map_err(disk)?.where_unreadable(Unreadable::IsDamage);
        while self.whole.end().end_offset < self.end {
            let read = reader.next().await;
            self.whole = *reader.segment();
            self.segment = self.whole;
            match read {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(Some(self.whole.end().next_index)),
                Err(ScanError::Bad(bad)) => return Ok(Some(bad.index)),
                Err(ScanError::Disk(source)) => return Err(disk(source)),
            }
        }
        if self.is_dry_run {
            return Ok(None);
        }
        self.file.data.invalidate(); // what was read of it before may be damaged yet
        let was_hopeless = bucket.segment_set.repairs.revive(self.file.number);
        if was_hopeless || self.is_index_suspect() {
            bucket.rebuild_index(self.file.number).await;
        }
        bucket.segment_set.damages.mended(self.file.number);
        Ok(None)
    }

    /// Takes the entry that [`Self::next`] named. Once it is proven to be what was there, it is durable on return, and what
    /// lay in its place is kept in `damaged/`; else the next one is needed first.
    ///
    /// # Errors
    /// [`MendError`]; unless the disk has failed, nothing was written.
    pub async fn write(&mut self, entry: &ReplicaEntry) -> Result<(), MendError> {
        let before = self.segment.end();
        let is_next = entry.index == before.next_index && entry.term >= before.last_term;
        if is_next && entry.stored_len() <= self.end.saturating_sub(before.end_offset) {
            let (start, place) = (self.pending.len(), self.segment.place(entry.term));
            let header_crc = entry.put(place, &mut self.pending).header_crc;
            self.segment.push(header_crc, entry.stored_len(), entry.term);
            match self.is_proven(start, before.end_offset).await? {
                Some(true) if let Some(pad) = self.pad().await? => return self.store(pad).await,
                Some(true) | None if self.pending.len() <= MAX_UNPROVEN_BYTES => return Ok(()),
                None | Some(_) => {}
            }
        }
        self.segment = self.whole;
        self.pending.clear();
        Err(MendError::Misfit { segment: self.file.number, index: entry.index })
    }

    /// Whether the index file may have been built around corrupt frames. A seal that is still running may have read them
    /// before their repair. The same task seals and rebuilds, so a rebuild follows that seal, or does nothing if there is none.
    fn is_index_suspect(&self) -> bool {
        let (segments, number) = (self.log.shared.bucket.segment_set.read(), self.file.number);
        match segments.sealed.iter().find(|it| it.file.number == number) {
            Some(sealed) => sealed.index.footer().segment_digest == NO_DIGEST,
            None => segments.live.iter().any(|it| it.file.number == number && it.is_rolled),
        }
    }

    /// Whether the frame at `start` of those that wait is the one that was at `offset`: its old header says so, or else the
    /// link of the one behind it. `None` if neither can be read.
    async fn is_proven(&self, start: usize, offset: u64) -> Result<Option<bool>, DiskError> {
        let file = self.file.raw.as_ref();
        let old = header_bytes(file, offset).await?;
        if frame::decode_header(&old).is_ok() {
            let new = self.pending.get(start..).unwrap_or_default();
            return Ok(Some(new.starts_with(&old)));
        }
        let end = self.segment.end();
        if end.end_offset == self.end {
            return Ok(Some(true)); // nothing is behind it
        }
        let next = header_bytes(file, end.end_offset).await?;
        Ok(frame::decode_header(&next).ok().map(|next| next.prev_crc == end.chain))
    }

    async fn store(&mut self, pad: u64) -> Result<(), MendError> {
        if self.is_dry_run {
            self.pending.clear();
            self.whole = self.segment;
            return Ok(());
        }
        let shared = &self.log.shared;
        let (io, file) = (&shared.bucket.io, &self.file.raw);
        let (start, end) = (self.whole.end().end_offset, self.segment.end().end_offset);
        // The targets of a note that cannot be read are redacted after its own repair.
        shared.bucket.load_removals().await.unwrap_or_default();
        let _turn = self.file.rewrite_turn().await;
        expand(io, (&shared.files.dir, self.file.number), &self.file.view).await?;
        if !start.is_multiple_of(PAGE_BYTES) {
            read(file.as_ref(), start - 1, 1).await?; // its page keeps what lies before
        }
        keep_copy(io, &shared.files.dir, (self.file.number, file), start..end).await?;
        // The other node may have redacted fewer of these events than this one, or more.
        let mut frames = Bytes::from(std::mem::take(&mut self.pending));
        if !mutant!(io, mend_restores_content) {
            frames = shared.bucket.stored_without_erased(frames);
        }
        let has_filler = frame::all(&frames).any(|frame| filler_len(&frame) > 0);
        let _pause = if has_filler {
            shared.bucket.segment_set.purge_tags(self.file.number).await?
        } else {
            None
        };
        let mut bytes = vec![frames];
        bytes.extend(zeros(usize::try_from(pad).unwrap_or(0)));
        file.write_all_at(bytes, start).await?;
        if pad > 0 {
            file.set_len(end).await?;
        }
        file.sync_data().await?;
        self.file.data.invalidate();
        self.whole = self.segment;
        io.mark(site!("log.mended"));
        Ok(())
    }

    /// How many zeros must follow what waits, if it can be written as it is. A write that covers only a part of its last page
    /// reads that first. If the disk cannot do that, the entries that follow on the page are needed too, or, where the file
    /// ends, the rest of the page.
    async fn pad(&self) -> Result<Option<u64>, DiskError> {
        let (file, end) = (&self.file.raw, self.segment.end().end_offset);
        if end.is_multiple_of(PAGE_BYTES) {
            return Ok(Some(0));
        }
        match read(file.as_ref(), end - 1, 1).await {
            Ok(_) => Ok(Some(0)),
            Err(error) if !error.is_unreadable() => Err(error),
            Err(_) if end < self.end => Ok(None),
            Err(error) if file.len().await? > end => Err(error), // others may be writing there
            Err(_) => Ok(Some(PAGE_BYTES - end % PAGE_BYTES)),
        }
    }
}

/// What stands where a header should; nothing if the disk cannot read it.
async fn header_bytes(file: &dyn File, offset: u64) -> Result<Bytes, DiskError> {
    match read(file, offset, FRAME_HEADER_LEN).await {
        Err(error) if error.is_unreadable() => Ok(Bytes::new()),
        bytes => bytes,
    }
}
