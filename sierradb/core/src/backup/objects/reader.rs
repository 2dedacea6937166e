//! Presents the pieces of a segment as one read-only file, so that checks, repairs and restores need not know them.
//!
//! A missing or corrupt piece reads as invalid frames. A failed request is an error, and never counts as corruption.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, DiskErrorKind, DiskFut, DiskOp, File, Fut, site};

use super::ObjectMirror;
use super::pieces::{Piece, SegmentId, segment_end, with_offsets};
use crate::backup::error::BackupError;
use crate::backup::report::Corruption;
use crate::base::limits::PIECE_RELOADS;
use crate::segment::compacted::format::{CompactedHeader, HEADER_LEN, range_len};
use crate::segment::compacted::unpack;
use crate::segment::file::{FIRST_FRAME_OFFSET, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::segment::tolerant_read::UNREADABLE;
use crate::segment::view::SegmentView;

/// A piece that was downloaded and decompressed.
pub(super) struct UnpackedPiece {
    piece: Piece,
    pub(super) header: Option<SegmentHeader>,
    pub(super) frames: Bytes,
    pub(super) is_intact: bool,
}

impl ObjectMirror {
    /// Opens a segment, or returns `None` if the catalog lists no piece of it.
    pub(in crate::backup) fn open(
        self: &Arc<Self>,
        segment: SegmentId,
    ) -> Option<Arc<SegmentView>> {
        self.stored_len(segment)?;
        Some(SegmentView::new(Arc::new(PieceFile { mirror: Arc::clone(self), segment })))
    }

    /// Downloads a piece, unless it was read just before.
    ///
    /// # Errors
    /// Fails with [`BackupError::Superseded`] if another run has replaced the piece. In a check or a restore, the
    /// mirror then lists the new pieces.
    pub(super) async fn load_piece(
        &self,
        segment: SegmentId,
        piece: Piece,
    ) -> Result<Arc<UnpackedPiece>, BackupError> {
        if let Some(recent) = self.state().recent.iter().find(|it| it.piece == piece) {
            return Ok(Arc::clone(recent));
        }
        let key = piece.key(segment);
        let mut object = self.read_spooled(piece).await;
        if object.is_none() {
            object = self.objects.get(&key, None).await?.map(|it| it.bytes);
            if let Some(object) = object.clone().filter(|it| it.len() as u64 == piece.stored_len) {
                self.spool(piece, object).await;
            }
        }
        if object.is_none() && self.is_replaced(segment, piece).await? {
            self.io.mark(site!("backup.piece_replaced"));
            return Err(self.superseded_error());
        }
        let cause = if object.is_some() {
            "the object does not match its checksum"
        } else {
            "the object is missing"
        };
        let object = object.unwrap_or_default();
        let is_intact = piece.matches(&object);
        let (header, frames) = unpack(&object, range_len(&(0..piece.len)));
        let unpacked = Arc::new(UnpackedPiece { piece, header, frames: frames.into(), is_intact });
        let mut state = self.state();
        if !is_intact {
            let fault = Corruption { path: self.url.join(key), offset: 0, cause: cause.to_owned() };
            state.faults.entry(segment).or_insert(fault);
        }
        state.recent.truncate(1);
        state.recent.push_front(Arc::clone(&unpacked));
        Ok(unpacked)
    }

    async fn is_replaced(&self, segment: SegmentId, piece: Piece) -> Result<bool, BackupError> {
        if self.state().is_writing {
            return self.has_other_epoch().await;
        }
        self.load_catalog().await?;
        Ok(!self.pieces_of(segment).contains(&piece))
    }
}

struct PieceFile {
    mirror: Arc<ObjectMirror>,
    segment: SegmentId,
}

impl PieceFile {
    /// Replaces the content of `out` with the bytes in `range`.
    async fn read_into(&self, out: &mut BytesMut, range: &Range<u64>) -> Result<(), BackupError> {
        let part_of = |whole: &Range<u64>| {
            let index =
                |offset: u64| range_len(&(whole.start..offset.clamp(whole.start, whole.end)));
            index(range.start)..index(range.end)
        };
        out.clear();
        for (place, piece) in with_offsets(self.mirror.pieces_of(self.segment)) {
            if place.start == FIRST_FRAME_OFFSET && range.start < place.start {
                out.extend_from_slice(&self.header(piece).await?.slice(part_of(&(0..place.start))));
            }
            if !part_of(&place).is_empty() {
                let unpacked = self.mirror.load_piece(self.segment, piece).await?;
                out.extend_from_slice(&unpacked.frames.slice(part_of(&place)));
            }
        }
        Ok(())
    }

    /// Returns the segment header in a piece. This usually downloads only the first bytes.
    async fn header(&self, piece: Piece) -> Result<Bytes, BackupError> {
        let start =
            self.mirror.objects.get(&piece.key(self.segment), Some(0..HEADER_LEN as u64)).await?;
        let header = match start.and_then(|it| CompactedHeader::decode(&it.bytes)) {
            Some(head) => Some(head.segment),
            None => self.mirror.load_piece(self.segment, piece).await?.header,
        };
        Ok(header.map_or_else(|| vec![UNREADABLE; SEGMENT_HEADER_LEN].into(), |it| it.encode()))
    }

    fn read_only_error(&self, op: DiskOp) -> DiskFut<'_, ()> {
        let (path, kind) = (self.mirror.url.clone(), DiskErrorKind::ReadOnly);
        Box::pin(std::future::ready(Err(DiskError { op, path, offset: None, kind, errno: None })))
    }
}

impl File for PieceFile {
    fn read_at(
        &self,
        mut buf: BytesMut,
        offset: u64,
    ) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            let range = offset..offset.saturating_add(buf.len() as u64);
            let mut reloads = if self.mirror.state().is_writing { 0 } else { PIECE_RELOADS };
            let read = loop {
                match self.read_into(&mut buf, &range).await {
                    // Frames keep their offsets, so the new pieces have the same range.
                    Err(BackupError::Superseded { .. }) if reloads > 0 => reloads -= 1,
                    read => break read.map(|()| buf.len()),
                }
            };
            (buf, read.map_err(|cause| self.mirror.record_failure(DiskOp::Read, cause)))
        })
    }

    fn try_read_at(&self, _buf: &mut [u8], _offset: u64) -> Result<Option<usize>, DiskError> {
        Ok(None)
    }

    fn len(&self) -> DiskFut<'_, u64> {
        Box::pin(std::future::ready(Ok(segment_end(&self.mirror.pieces_of(self.segment)))))
    }

    fn write_all_at(&self, _bufs: Vec<Bytes>, _offset: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Write)
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Sync)
    }

    fn allocate(&self, _len: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Allocate)
    }

    fn zero_range(&self, _offset: u64, _len: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Zero)
    }

    fn set_len(&self, _len: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::SetLen)
    }
}
