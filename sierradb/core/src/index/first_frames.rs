//! Marks the frames of a segment in which a stream begins, so that a listing of streams reads no others.
//!
//! The marks are a bitmap over the file, which takes 0.2 % of its size. An unsealed segment keeps its bitmap up to date.
//! That of a sealed segment is built from the stream entries of its index when it is needed, and kept in the block cache.

use bytes::Bytes;

use super::file::entries::decode_stream;
use super::file::page::Section;
use super::file::page_reader::IndexError;
use super::file::sealed::SealedIndex;
use crate::segment::frame::FRAME_HEADER_LEN;

/// Returns the index of the byte and the bit for the frame at `offset`. No two frames begin within one header's length.
fn position(offset: u64) -> (usize, u8) {
    let bit = offset / FRAME_HEADER_LEN as u64;
    (usize::try_from(bit / 8).unwrap_or(usize::MAX), 1 << (bit % 8))
}

pub(crate) fn mark(bitmap: &mut Vec<u8>, offset: u64) {
    let (byte, bit) = position(offset);
    if bitmap.len() <= byte {
        bitmap.resize(byte + 1, 0);
    }
    bitmap.get_mut(byte).into_iter().for_each(|it| *it |= bit);
}

pub(crate) fn is_marked(bitmap: &[u8], offset: u64) -> bool {
    let (byte, bit) = position(offset);
    bitmap.get(byte).is_some_and(|it| it & bit != 0)
}

impl SealedIndex {
    /// Returns the bitmap of the frames in which a stream begins, or `None` if it is too large for the block cache. Adds
    /// the bytes that it reads to `read_bytes`.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn first_frames(
        &self,
        read_bytes: &mut usize,
    ) -> Result<Option<Bytes>, IndexError> {
        if !self.pages.can_cache(position(self.footer.used_len).0 as u64 + 1) {
            return Ok(None);
        }
        self.pages.derived(|| self.read_first_frames(read_bytes)).await.map(Some)
    }

    async fn read_first_frames(&self, read_bytes: &mut usize) -> Result<Bytes, IndexError> {
        let extent = self.footer.extent(Section::Streams);
        let mut reader = self.pages.section_reader(Section::Streams, extent);
        let (mut bitmap, mut entries) = (Vec::new(), Vec::new());
        while reader.read(self.pages.file(), &mut entries).await? {
            for entry in entries.chunks_exact(reader.entry_len()) {
                let (_, entry) = decode_stream(entry, self.footer.format);
                if entry.first_version == 0 {
                    let unit = entry.first_offset / 8;
                    mark(
                        &mut bitmap,
                        self.checked_offset(Section::Streams, extent.first_page, unit)?,
                    );
                }
            }
            *read_bytes += entries.len();
            entries.clear();
            tokio::task::yield_now().await; // cached pages would never yield to clients
        }
        Ok(bitmap.into_boxed_slice().into())
    }
}
