//! Uploads pieces. Each one is compressed and sent on a thread of its own, while the run fetches the next frames.
//!
//! The small pieces at the end of a segment are merged with the next frames once all of them together are not small any
//! more, so under load each byte is uploaded twice. If few events arrive, the newest are merged once there are
//! [`SMALL_PIECES`]. So the number of pieces follows the data, however often it is copied.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Precondition, TaskName, site};
use tokio::sync::oneshot;

use super::ObjectMirror;
use super::pieces::{Piece, SegmentId, small_piece_bytes, with_offsets};
use crate::backup::copy::CopyEnd;
use crate::backup::error::BackupError;
use crate::backup::files::mark_name;
use crate::backup::origin::LogPlace;
use crate::base::error::OpenError;
use crate::base::knobs::PIECE_BYTES;
use crate::base::limits::{
    MERGE_DOWNLOAD_BYTES, PIECE_UPLOADS, SMALL_PIECE_CACHE_BYTES, SMALL_PIECES,
};
use crate::segment::compacted::format::range_len;
use crate::segment::compacted::pack;
use crate::segment::file::SegmentHeader;

/// A piece in flight.
struct Upload(oneshot::Receiver<Result<Piece, BackupError>>);

impl Upload {
    async fn finish(self) -> Result<Piece, BackupError> {
        self.0.await.map_err(|_| OpenError::Interrupted)?
    }
}

fn segment_id(header: &SegmentHeader) -> SegmentId {
    (header.group - 1, header.number)
}

impl ObjectMirror {
    async fn upload(self: &Arc<Self>, header: SegmentHeader, frames: Vec<u8>) -> Upload {
        let (epoch, len) = (self.state().pieces.epoch, frames.len() as u64);
        let piece = Piece { epoch, id: self.random_u64(), len, stored_len: 0, checksum: 0 };
        let (mirror, key) = (Arc::clone(self), piece.key(segment_id(&header)));
        self.state().uploaded.insert(key.clone());
        if let Some(small) = self.state().small_pieces.as_mut().filter(|_| piece.is_small())
            && small.values().map(Bytes::len).sum::<usize>() < SMALL_PIECE_CACHE_BYTES
        {
            small.insert(piece.id, Bytes::copy_from_slice(&frames));
        }
        let in_flight = Arc::clone(&self.uploading).read_owned().await;
        let work = async move {
            let failed =
                |cause: String| BackupError::Compaction { path: mirror.url.join(&key), cause };
            let object = pack(header, &frames).map_err(|it| failed(it.to_string()))?;
            drop(frames);
            let (stored_len, checksum) = (object.len() as u64, crc32c::crc32c(&object));
            let written = mirror.objects.put(&key, object.into(), Precondition::Any).await?;
            drop(in_flight);
            written.ok_or_else(|| failed("the store has refused it".to_owned()))?;
            Ok(Piece { stored_len, checksum, ..piece })
        };
        let (sender, receiver) = oneshot::channel();
        let body = Box::pin(async move { drop(sender.send(work.await)) });
        self.io.spawner().dedicated(TaskName { role: "upload", key: 0 }, body);
        Upload(receiver)
    }

    /// Returns how many bytes this run may still download to merge pieces.
    fn merge_budget(&self) -> u64 {
        let state = self.state();
        let left = MERGE_DOWNLOAD_BYTES.saturating_sub(state.merged_bytes);
        if state.small_pieces.is_some() { u64::MAX } else { left }
    }

    /// Returns the frames of a piece that is about to be merged, or `None` if it is corrupt.
    async fn take_frames(
        &self,
        segment: SegmentId,
        piece: Piece,
    ) -> Result<Option<Bytes>, BackupError> {
        if let Some(frames) = self.state().small_pieces.as_mut().and_then(|it| it.remove(&piece.id))
        {
            return Ok(Some(frames));
        }
        self.state().merged_bytes += piece.stored_len;
        let unpacked = self.load_piece(segment, piece).await?;
        Ok(unpacked.is_intact.then(|| unpacked.frames.clone()))
    }

    /// Replaces the pieces of a segment whose offsets `is_affected` selects. `change` receives the offset and the
    /// frames of each, and returns its new frames.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoFrame`] if such a piece is corrupt, or if a request fails.
    pub(in crate::backup) async fn rewrite(
        self: &Arc<Self>,
        segment: SegmentId,
        is_affected: &(dyn Fn(Range<u64>) -> bool + Sync),
        change: &(dyn Fn(u64, &Bytes) -> Vec<u8> + Sync),
    ) -> Result<(), BackupError> {
        let mut pieces = Vec::new();
        for (place, mut piece) in with_offsets(self.pieces_of(segment)) {
            if is_affected(place.clone()) {
                let old = self.load_piece(segment, piece).await?;
                let offset = place.start;
                let start = LogPlace { bucket_id: segment.0, segment: segment.1, offset, index: 0 };
                let header = old.header.filter(|_| old.is_intact);
                let header = header.ok_or_else(|| start.no_frame_error("the object is corrupt"))?;
                let frames = change(place.start, &old.frames);
                if frames.is_empty() {
                    break;
                }
                if frames != old.frames {
                    piece = self.upload(header, frames).await.finish().await?;
                }
            }
            pieces.push(piece);
        }
        self.state().pieces.segments.insert(segment, pieces);
        Ok(())
    }

    /// Drops whatever an interrupted run has copied after `log`.
    ///
    /// # Errors
    /// Fails like [`Self::rewrite`].
    pub(in crate::backup) async fn truncate(
        self: &Arc<Self>,
        log: CopyEnd,
    ) -> Result<(), BackupError> {
        let LogPlace { bucket_id, segment, offset: end, .. } = log.position();
        let last_segment = log.last_segment();
        self.state().pieces.segments.retain(|id, _| id.0 != bucket_id || id.1 <= last_segment);
        if !log.has_frames() {
            return Ok(());
        }
        let cut = |start: u64, frames: &Bytes| {
            frames.slice(..range_len(&(start..end.max(start)))).to_vec()
        };
        self.rewrite((bucket_id, segment), &|place| place.end > end, &cut).await
    }
}

/// Writes consecutive frames of one log. The mirror gets their pieces only with [`Self::sync`].
pub(in crate::backup) struct PieceWriter {
    mirror: Arc<ObjectMirror>,
    header: SegmentHeader,
    /// The frames of the next piece.
    frames: Vec<u8>,
    /// The uploaded pieces of the segments that were written since the last sync.
    segments: BTreeMap<SegmentId, Vec<Piece>>,
    uploads: VecDeque<(SegmentId, Upload)>,
}

impl PieceWriter {
    /// Creates a writer that replaces the segment with this header.
    pub(in crate::backup) fn create(mirror: &Arc<ObjectMirror>, header: SegmentHeader) -> Self {
        let (frames, segments, uploads) = Default::default();
        Self { mirror: Arc::clone(mirror), header, frames, segments, uploads }
    }

    /// Creates a writer that continues the segment with this header.
    pub(in crate::backup) fn resume(mirror: &Arc<ObjectMirror>, header: SegmentHeader) -> Self {
        let segments = [(segment_id(&header), mirror.pieces_of(segment_id(&header)))].into();
        Self { segments, ..Self::create(mirror, header) }
    }

    pub(in crate::backup) async fn roll(
        &mut self,
        header: SegmentHeader,
    ) -> Result<(), BackupError> {
        self.flush(true).await?;
        self.header = header;
        Ok(())
    }

    pub(in crate::backup) async fn write(&mut self, frames: &[u8]) -> Result<(), BackupError> {
        if self.frames.len() + frames.len() > PIECE_BYTES.get() {
            self.flush(false).await?;
        }
        self.frames.extend_from_slice(frames);
        Ok(())
    }

    /// Waits until all frames are uploaded, and hands their pieces to the mirror.
    pub(in crate::backup) async fn sync(&mut self) -> Result<(), BackupError> {
        self.flush(false).await?;
        self.wait_for_uploads(0).await?;
        let mut state = self.mirror.state();
        for (segment, pieces) in self.segments.iter().filter(|it| !it.1.is_empty()) {
            state.pieces.segments.insert(*segment, pieces.clone());
            state.faults.remove(segment);
        }
        state.recent.retain(|it| it.is_intact); // so that a corrupt piece that is still listed is noticed again
        self.segments.retain(|segment, _| *segment == segment_id(&self.header));
        Ok(())
    }

    /// Begins to upload the frames that were written. `is_full` says that they end their segment.
    pub(in crate::backup) async fn flush(&mut self, is_full: bool) -> Result<(), BackupError> {
        let (segment, mut frames) = (segment_id(&self.header), std::mem::take(&mut self.frames));
        if frames.is_empty() {
            return Ok(());
        }
        let is_settled = self.uploads.iter().all(|it| it.0 != segment);
        let pieces = self.segments.entry(segment).or_default();
        let budget = if is_settled { self.mirror.merge_budget() } else { 0 };
        let mut merged = VecDeque::new();
        for _ in 0..count_to_merge(pieces, frames.len() as u64, is_full, budget) {
            let Some(&last) = pieces.last() else { break };
            let Some(earlier) = self.mirror.take_frames(segment, last).await? else {
                self.mirror.set(segment.0, &mark_name(segment.1), Some(Bytes::new())).await?;
                break;
            };
            self.mirror.io.mark(site!("backup.pieces_merged"));
            merged.push_front(earlier);
            pieces.pop();
        }
        if !merged.is_empty() {
            merged.push_back(frames.into());
            frames = merged.make_contiguous().concat();
        }
        self.wait_for_uploads(PIECE_UPLOADS - 1).await?;
        self.uploads.push_back((segment, self.mirror.upload(self.header, frames).await));
        Ok(())
    }

    async fn wait_for_uploads(&mut self, count: usize) -> Result<(), BackupError> {
        while self.uploads.len() > count
            && let Some((segment, upload)) = self.uploads.pop_front()
        {
            let piece = upload.finish().await?;
            self.segments.entry(segment).or_default().push(piece);
        }
        Ok(())
    }
}

/// Returns how many of the last `pieces` to merge with `len` bytes of new frames, within `budget` stored bytes.
fn count_to_merge(pieces: &[Piece], len: u64, is_full: bool, mut budget: u64) -> usize {
    let (mut total, mut count, mut similar) = (len, 0, 0);
    for piece in pieces.iter().rev().take_while(|it| it.is_small()) {
        if piece.stored_len > budget || total + piece.len > PIECE_BYTES.get() as u64 {
            break;
        }
        // A piece from an earlier merge waits for others of its size, so that it is not uploaded again each time.
        if similar == count && (count < SMALL_PIECES / 2 || 4 * piece.len <= total) {
            similar += 1;
        }
        (total, count, budget) = (total + piece.len, count + 1, budget - piece.stored_len);
    }
    match count {
        _ if is_full || total >= small_piece_bytes() => count,
        SMALL_PIECES.. => similar,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `len` bytes 20,000 times. Returns how often each byte was uploaded, and the most small pieces at one time.
    fn add_often(len: u64) -> (f64, usize) {
        let (mut pieces, mut uploaded, mut most) = (Vec::<Piece>::new(), 0, 0);
        for id in 0..20_000 {
            let kept = pieces.len() - count_to_merge(&pieces, len, false, u64::MAX);
            let len = len + pieces.drain(kept..).map(|it| it.len).sum::<u64>();
            pieces.push(Piece { epoch: 1, id, len, stored_len: len, checksum: 0 });
            uploaded += len;
            most = most.max(pieces.iter().rev().take_while(|it| it.is_small()).count());
        }
        assert!(pieces.iter().filter(|it| it.is_small()).count() <= SMALL_PIECES);
        let hundredths = u32::try_from(uploaded * 100 / (20_000 * len)).unwrap();
        (f64::from(hundredths) / 100.0, most)
    }

    #[test]
    fn frequent_copies_leave_few_pieces_and_upload_each_byte_only_a_few_times() {
        for (len, most_uploads) in [(500_000, 2.0), (150_000, 2.0), (20_000, 3.0), (200, 6.0)] {
            let (uploads, small_pieces) = add_often(len);
            assert!(uploads <= most_uploads, "{len}: {uploads}");
            assert!(small_pieces <= SMALL_PIECES, "{len}: {small_pieces}");
        }
    }
}
