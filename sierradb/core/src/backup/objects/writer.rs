//! Uploads pieces. Each one is compressed and sent on a thread of its own, while the run fetches the next frames.
//!
//! A small piece at the end of a segment is merged into the next one, unless it is twice as large. So frequent runs
//! leave only a logarithmic number of pieces, and none uploads more than one piece per bucket again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Precondition, TaskName, site};
use tokio::sync::oneshot;

use super::ObjectMirror;
use super::pieces::{Piece, SegmentId, with_offsets};
use crate::backup::copy::CopyEnd;
use crate::backup::error::BackupError;
use crate::backup::files::mark_name;
use crate::backup::origin::LogPlace;
use crate::base::error::OpenError;
use crate::base::knobs::PIECE_BYTES;
use crate::base::limits::PIECE_UPLOADS;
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
        state.recent.clear(); // so that a corrupt piece that is still listed is noticed again
        self.segments.retain(|segment, _| *segment == segment_id(&self.header));
        Ok(())
    }

    async fn flush(&mut self, is_full: bool) -> Result<(), BackupError> {
        let (segment, mut frames) = (segment_id(&self.header), std::mem::take(&mut self.frames));
        if frames.is_empty() {
            return Ok(());
        }
        let is_settled = self.uploads.iter().all(|it| it.0 != segment);
        let pieces = self.segments.entry(segment).or_default();
        while let Some(&last) = pieces.last().filter(|_| is_settled)
            && last.len + frames.len() as u64 <= PIECE_BYTES.get() as u64
            && (is_full || last.len < 2 * frames.len() as u64)
        {
            let earlier = self.mirror.load_piece(segment, last).await?;
            if !earlier.is_intact {
                self.mirror.set(segment.0, &mark_name(segment.1), Some(Bytes::new())).await?;
                break;
            }
            self.mirror.io.mark(site!("backup.pieces_merged"));
            frames = [&earlier.frames, frames.as_slice()].concat();
            pieces.pop();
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
