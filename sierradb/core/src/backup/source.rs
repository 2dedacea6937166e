//! Implements reading an open database as the source of a backup.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::File;
use sierradb_protocol::PartitionId;

use super::error::BackupError;
use super::origin::{Cut, Frames, LogPlace, Origin, Snapshot};
use crate::base::error::ReadError;
use crate::base::knobs::BACKUP_READ_BYTES;
use crate::bucket::state::Bucket;
use crate::cache::cached_file::read;
use crate::index::lookup::Segments;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET};
use crate::segment::frame::{self, FrameError, FrameHeader};
use crate::store::database::Database;
use crate::store::engine::Engine;

/// Backs up a standalone database. A cluster is backed up through one of its nodes instead.
impl Origin for Database {
    async fn cut(&mut self) -> Result<Cut, BackupError> {
        Engine(self.clone()).cut().await
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        Engine(self.clone()).frames_at(place).await
    }
}

impl Origin for Engine {
    async fn cut(&mut self) -> Result<Cut, BackupError> {
        match self.closed_cut().await {
            Ok(cut) => Ok(cut),
            Err(_) => Ok(Cut { snapshot: self.count_all()?, closed: None }),
        }
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        self.frames_at(place).await
    }
}

/// Methods that a cluster node uses to implement [`Origin`] for backups.
impl Engine {
    /// Cuts a standalone database at a closed time.
    ///
    /// # Errors
    /// Fails if the appends in flight have no outcome, or corruption hides the end of a log.
    pub async fn closed_cut(&self) -> Result<Cut, BackupError> {
        let close = || async {
            self.horizon().await?; // waits for the appends in flight, so that the next horizon includes them
            Ok(self.horizon().await?.time_ns)
        };
        Cut::take(&self.store.io, close, async { Ok(self.count_all()?) }).await
    }

    fn count_all(&self) -> Result<Snapshot, ReadError> {
        let buckets = (0..self.bucket_count()).map(|bucket_id| self.open_bucket(bucket_id));
        let buckets = buckets.collect::<Result<Vec<_>, _>>()?;
        // Lock the segments of all buckets at once for a consistent count: events become visible under these locks
        // before they are acknowledged. No other code locks two buckets, so this cannot deadlock.
        let locked: Vec<_> = buckets.iter().map(|bucket| bucket.segment_set.read()).collect();
        let events =
            buckets.iter().zip(&locked).map(|(bucket, it)| self.committed_events(bucket, it));
        Ok(self.snapshot_of(events.collect::<Result<_, _>>()?))
    }

    /// Builds a snapshot at the current time from the event count of each bucket.
    pub fn snapshot_of(&self, events: Vec<u64>) -> Snapshot {
        let settings = self.store.settings();
        Snapshot {
            database: self.identity(),
            partition_count: settings.partition_count,
            segment_size_bytes: settings.segment_size_bytes,
            max_transaction_bytes: settings.max_transaction_bytes,
            time_ms: self.store.io.clock().wall().0,
            events,
        }
    }

    /// Returns the number of a bucket's events that are visible on this node.
    ///
    /// # Errors
    /// Fails with [`ReadError`] if the bucket is not open here, or corruption hides the end of its log.
    pub fn count_events(&self, bucket_id: u16) -> Result<u64, ReadError> {
        let bucket = self.open_bucket(bucket_id)?;
        self.committed_events(&bucket, &bucket.segment_set.read())
    }

    /// Like [`Origin::frames`], limited to the frames that are visible on this node.
    ///
    /// # Errors
    /// Fails with [`BackupError`] if no valid frame can be read at `place`.
    pub async fn frames_at(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let bucket = self.open_bucket(place.bucket_id)?;
        let stretch = |number| {
            let segments = bucket.segment_set.read();
            let sealed = segments.sealed.iter().map(|it| (&it.file, it.index.footer().used_len));
            let live = segments.live.iter().map(|it| (&it.file, it.used_len));
            let found = live.chain(sealed).find(|(file, _)| file.number == number);
            found.map(|(file, end)| (Arc::clone(file), end))
        };
        let (place, found) = match stretch(place.segment) {
            Some((_, end)) if end == place.offset => {
                (place.next_segment_start(), stretch(place.segment.saturating_add(1)))
            }
            found => (place, found),
        };
        let (file, end) =
            found.ok_or_else(|| place.no_frame_error("the log ends before this position"))?;
        bucket.load_removals().await?;
        let frames =
            read_with_budget(file.raw.as_ref(), place, end, |len| file.data.reserve_memory(len))
                .await?;
        Ok(Frames { bytes: bucket.stored_without_erased(frames.bytes), ..frames })
    }

    fn open_bucket(&self, bucket_id: u16) -> Result<Arc<Bucket>, ReadError> {
        let bucket = self.store.bucket(PartitionId::new(bucket_id)).filter(|it| it.id == bucket_id);
        bucket.map(std::borrow::Cow::into_owned).ok_or(ReadError::NoLeader { bucket_id })
    }

    fn committed_events(&self, bucket: &Bucket, segments: &Segments) -> Result<u64, ReadError> {
        if let Some(corruption) = &segments.corruption {
            return Err(bucket.segment_set.corruption_error(corruption));
        }
        let feed = &self.store.feed;
        let partitions = feed.partitions_of(bucket.id, self.bucket_count());
        Ok(partitions.map(|it| feed.watermark(it)).sum())
    }
}

impl LogPlace {
    pub(super) fn end_of(segment: &ActiveSegment) -> Self {
        let (header, end) = (segment.header(), segment.end());
        let (bucket_id, segment) = (header.group - 1, header.number);
        Self { bucket_id, segment, offset: end.end_offset, index: end.next_index }
    }

    pub(super) fn next_segment_start(self) -> Self {
        Self { segment: self.segment.saturating_add(1), offset: FIRST_FRAME_OFFSET, ..self }
    }

    /// Returns about how many bytes of the log precede this position.
    pub(super) fn bytes_before(self, segment_size_bytes: u64) -> u64 {
        (self.segment - 1) * segment_size_bytes + self.offset
    }

    pub(super) fn no_frame_error(self, cause: impl ToString) -> BackupError {
        BackupError::NoFrame { place: self, cause: cause.to_string() }
    }
}

/// Reads verified frames at `place` from a segment that ends at `end`. The caller's position may be wrong, so a failure
/// is not recorded as corruption.
pub(super) async fn read_frames(
    file: &dyn File,
    place: LogPlace,
    end: u64,
) -> Result<Frames, BackupError> {
    read_with_budget(file, place, end, |_| async {}).await
}

/// Like [`read_frames`], but holds the result of `reserve` while it reads a frame that exceeds the usual size of a read.
async fn read_with_budget<F: Future>(
    file: &dyn File,
    place: LogPlace,
    end: u64,
    reserve: impl FnOnce(usize) -> F,
) -> Result<Frames, BackupError> {
    let left = usize::try_from(end.saturating_sub(place.offset)).unwrap_or(usize::MAX);
    if left == 0 {
        return Err(place.no_frame_error("the log ends before this position"));
    }
    let mut bytes = read(file, place.offset, left.min(BACKUP_READ_BYTES.get())).await?;
    let first = frame::decode_header(&bytes).map_err(|cause| place.no_frame_error(cause))?;
    if first.index != place.index {
        return Err(place.no_frame_error(format!("found entry {} instead", first.index)));
    }
    if frame_size(&first) > bytes.len() {
        drop(bytes);
        let _memory = reserve(frame_size(&first)).await;
        bytes = read(file, place.offset, left.min(frame_size(&first))).await?;
    }
    let mut len =
        frame_size(&verified_header(&bytes, 0).map_err(|cause| place.no_frame_error(cause))?);
    while let Ok(header) = verified_header(&bytes, len) {
        len += frame_size(&header);
    }
    bytes.truncate(len);
    Ok(Frames { segment: place.segment, bytes })
}

/// Returns the header of the frame at offset `at`, if the frame is complete and its checksums match.
pub(super) fn verified_header(bytes: &Bytes, at: usize) -> Result<FrameHeader, FrameError> {
    let bytes = bytes.get(at..).unwrap_or_default();
    let header = frame::decode_header(bytes)?;
    frame::checked_body(&header, bytes)?;
    Ok(header)
}

pub(super) fn frame_size(header: &FrameHeader) -> usize {
    usize::try_from(header.frame_len()).unwrap_or(usize::MAX)
}
