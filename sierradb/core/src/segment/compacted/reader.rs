//! Reads a compacted file as if it were the original, uncompressed segment.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, DiskErrorKind, DiskFut, DiskOp, File, Fut};

use super::format::{Block, CompactedHeader, HEADER_LEN, range_len};
use super::table::TablePage;
use crate::segment::file::{FIRST_FRAME_OFFSET, SEGMENT_MAGIC};
use crate::segment::tolerant_read::UNREADABLE;

/// A read-only `File` that decompresses a compacted segment on demand. Reading a corrupt block returns invalid frame
/// bytes, so callers handle it like any other corruption.
pub(crate) struct CompactedFile {
    file: Arc<dyn File>,
    path: PathBuf,
    pub(super) head: CompactedHeader,
    pages: Box<[TablePage]>,
}

impl CompactedFile {
    /// Opens `file`, which is at `path`. Returns `None` if it is not compacted, or if both copies of its header or both
    /// copies of its block table are corrupt.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn open(
        file: Arc<dyn File>,
        path: &Path,
    ) -> Result<Option<Arc<Self>>, DiskError> {
        let Some(head) = read_header(file.as_ref()).await? else {
            return Ok(None);
        };
        let (len, mut outcome) = (file.len().await?, Ok(None));
        for table in head.table_ranges().into_iter().filter(|table| table.end <= len) {
            let split =
                |bytes: BytesMut| Some(TablePage::split(&bytes, &head.decode_table(&bytes)?));
            match read_range(file.as_ref(), &table).await.map(split) {
                Ok(Some(pages)) => {
                    return Ok(Some(Arc::new(Self { file, path: path.to_owned(), head, pages })));
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns whether both copies of the file's header and both copies of its block table are intact.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn has_intact_copies(&self) -> Result<bool, DiskError> {
        let blocks = match self.all_blocks().await {
            Err(error) if error.is_unreadable() => return Ok(false),
            blocks => blocks?,
        };
        for (place, expected) in self.head.encode_copies(&blocks) {
            match read_range(self.file.as_ref(), &place).await {
                Err(error) if !error.is_unreadable() => return Err(error),
                Ok(bytes) if bytes == expected => {}
                Ok(_) | Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    pub(crate) fn original_len(&self) -> u64 {
        self.pages.last().map_or(FIRST_FRAME_OFFSET, |last| last.extent.original.end)
    }

    pub(crate) fn stored_len(&self) -> u64 {
        self.head.file_len()
    }

    /// Returns the number of filler bytes (overwritten event content) that the segment had when it was compacted.
    pub(crate) fn filler_bytes(&self) -> u64 {
        self.head.filler_bytes
    }

    pub(super) async fn all_blocks(&self) -> Result<Vec<Block>, DiskError> {
        self.blocks(&(0..u64::MAX)).await
    }

    /// Returns the range that each page of the table covers.
    pub(super) fn page_ranges(&self) -> impl Iterator<Item = &Range<u64>> {
        self.pages.iter().map(|page| &page.extent.original)
    }

    /// Returns the blocks that overlap `wanted`. A page of the table that is corrupt in both copies counts as one
    /// block, which fails its checksum.
    pub(crate) async fn blocks(&self, wanted: &Range<u64>) -> Result<Vec<Block>, DiskError> {
        let Some(place) = self.table_range(wanted) else { return Ok(Vec::new()) };
        let rows = read_range(self.file.as_ref(), &place).await;
        match rows.map(|rows| self.decode_rows(&rows, wanted)) {
            Ok(Some(blocks)) => Ok(blocks),
            Err(error) if error.lacks_handles() => Err(error),
            Ok(None) | Err(_) => self.blocks_from_either_table(wanted).await,
        }
    }

    /// Reads each page separately, from the first copy of the table in which it is intact.
    async fn blocks_from_either_table(&self, wanted: &Range<u64>) -> Result<Vec<Block>, DiskError> {
        let mut blocks = Vec::new();
        'pages: for (nth, page) in self.table_pages(wanted) {
            let mut lost = Ok(page.extent.clone());
            for table in self.head.table_ranges() {
                match read_range(self.file.as_ref(), &page.file_range(nth, table.start)).await {
                    Ok(rows) => {
                        if let Some(found) = page.decode(&rows, wanted) {
                            blocks.extend(found);
                            continue 'pages;
                        }
                    }
                    Err(error) => lost = Err(error),
                }
            }
            blocks.push(lost?);
        }
        Ok(blocks)
    }

    /// Like [`Self::blocks`], but returns `None` instead of waiting or failing.
    pub(crate) fn try_blocks(&self, wanted: &Range<u64>) -> Option<Vec<Block>> {
        self.decode_rows(&self.try_read_stored(&self.table_range(wanted)?)?, wanted)
    }

    /// Returns the file range of the first table's pages that overlap `wanted`. They are adjacent.
    fn table_range(&self, wanted: &Range<u64>) -> Option<Range<u64>> {
        let places =
            self.table_pages(wanted).map(|(nth, it)| it.file_range(nth, self.head.table_offset));
        places.reduce(|first, last| first.start..last.end)
    }

    /// Decodes the bytes at [`Self::table_range`]. Returns `None` if a page is corrupt.
    fn decode_rows(&self, mut rows: &[u8], wanted: &Range<u64>) -> Option<Vec<Block>> {
        let mut blocks = Vec::new();
        for (_, page) in self.table_pages(wanted) {
            blocks.extend(page.decode(rows.split_off(..page.len as usize)?, wanted)?);
        }
        Some(blocks)
    }

    fn table_pages(&self, wanted: &Range<u64>) -> impl Iterator<Item = (usize, &TablePage)> {
        let first = self.pages.partition_point(|it| it.extent.original.end <= wanted.start);
        let end = self.pages.partition_point(|it| it.extent.original.start < wanted.end);
        self.pages.iter().enumerate().take(end).skip(first)
    }

    /// Reads a range of the stored file if it is in the page cache. On Linux, a miss starts read-ahead for it.
    pub(crate) fn try_read_stored(&self, range: &Range<u64>) -> Option<BytesMut> {
        let mut bytes = BytesMut::zeroed(range_len(range));
        (self.file.try_read_at(&mut bytes, range.start).ok()?? == bytes.len()).then_some(bytes)
    }

    /// Reads a block without decoding it.
    pub(crate) async fn read_stored(&self, block: &Block) -> Result<BytesMut, DiskError> {
        read_range(self.file.as_ref(), &block.stored).await
    }

    /// Decompresses the bytes in `range` of the original segment, and appends them to `out`.
    async fn read_into(&self, out: &mut BytesMut, range: Range<u64>) -> Result<(), DiskError> {
        let part_of = |whole: &Range<u64>| {
            let index =
                |offset: u64| range_len(&(whole.start..offset.clamp(whole.start, whole.end)));
            index(range.start)..index(range.end)
        };
        if range.start < FIRST_FRAME_OFFSET {
            out.extend_from_slice(
                &self.head.segment.encode().slice(part_of(&(0..FIRST_FRAME_OFFSET))),
            );
        }
        let blocks = self.blocks(&range).await?;
        let Some((first, last)) = blocks.first().zip(blocks.last()) else { return Ok(()) };
        // The blocks are adjacent in the file, so one read fetches them all.
        let mut rest =
            read_range(self.file.as_ref(), &(first.stored.start..last.stored.end)).await?;
        for block in blocks {
            let stored = rest.split_to(range_len(&block.stored).min(rest.len()));
            let (frames, part) = (block.decode(&stored), part_of(&block.original));
            match frames.as_ref().and_then(|frames| frames.get(part.clone())) {
                Some(bytes) => out.extend_from_slice(bytes),
                None => out.resize(out.len() + part.len(), UNREADABLE),
            }
        }
        Ok(())
    }

    fn read_only_error(&self, op: DiskOp) -> DiskFut<'_, ()> {
        let (path, kind) = (self.path.clone(), DiskErrorKind::ReadOnly);
        Box::pin(std::future::ready(Err(DiskError { op, path, offset: None, kind, errno: None })))
    }
}

/// Reads the head of a compacted file. Falls back to the copy at the end of the file if the first copy is corrupt.
async fn read_header(file: &dyn File) -> Result<Option<CompactedHeader>, DiskError> {
    let first = read_range(file, &(0..HEADER_LEN as u64)).await;
    let is_plain = first.as_ref().is_ok_and(|bytes| bytes.starts_with(&SEGMENT_MAGIC));
    let first = first.map(|bytes| CompactedHeader::decode(&bytes));
    if is_plain || matches!(first, Ok(Some(_))) {
        return first;
    }
    let len = file.len().await?;
    let copy = CompactedHeader::decode(
        &read_range(file, &(len.saturating_sub(HEADER_LEN as u64)..len)).await?,
    );
    copy.filter(|head| head.file_len() == len).map_or(first, |head| Ok(Some(head)))
}

async fn read_range(file: &dyn File, range: &Range<u64>) -> Result<BytesMut, DiskError> {
    let mut bytes = BytesMut::zeroed(range_len(range));
    if file.try_read_at(&mut bytes, range.start)? == Some(bytes.len()) {
        return Ok(bytes);
    }
    let (bytes, read) = file.read_at(bytes, range.start).await;
    read.map(|_| bytes)
}

impl File for CompactedFile {
    fn read_at(
        &self,
        mut buf: BytesMut,
        offset: u64,
    ) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            let range = offset..offset.saturating_add(buf.len() as u64);
            buf.clear();
            let count = self.read_into(&mut buf, range).await.map(|()| buf.len());
            (buf, count)
        })
    }

    /// Always returns `None`, because decompression is too slow for a non-blocking read.
    fn try_read_at(&self, _buf: &mut [u8], _offset: u64) -> Result<Option<usize>, DiskError> {
        Ok(None)
    }

    fn write_all_at(&self, _bufs: Vec<Bytes>, _offset: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Write)
    }

    /// Does nothing, because the file was synced before it was renamed into place.
    fn sync_data(&self) -> DiskFut<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn allocate(&self, _len: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Allocate)
    }

    fn zero_range(&self, _offset: u64, _len: u64) -> DiskFut<'_, ()> {
        self.read_only_error(DiskOp::Zero)
    }

    fn len(&self) -> DiskFut<'_, u64> {
        Box::pin(std::future::ready(Ok(self.original_len())))
    }

    /// Succeeds without effect if `len` is the segment's original length, because an index rebuild makes such a call.
    /// Fails for any other length.
    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        if len == self.original_len() {
            Box::pin(std::future::ready(Ok(())))
        } else {
            self.read_only_error(DiskOp::SetLen)
        }
    }
}
