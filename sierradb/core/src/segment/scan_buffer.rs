//! A read buffer for sequential scans of a file.

use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use super::file::SEGMENT_HEADER_LEN;
use super::tolerant_read::{OnUnreadable, PAGE_BYTES, TolerantReader};
use crate::base::knobs::{MAX_READ_AHEAD_BYTES, MIN_READ_AHEAD_BYTES};
use crate::base::limits;

/// Reads a file forwards in large pieces and hands out slices of them.
pub(crate) struct ScanBuffer {
    file: Arc<dyn File>,
    len: u64,
    start: u64,
    bytes: Bytes,
    next_read: usize,
    /// The file offset at which the latest disk read began. Buffered bytes before it are from an earlier read.
    seam: u64,
    /// The unreadable pages found so far, or `None` if read errors are not skipped.
    tolerant: Option<TolerantReader>,
}

impl ScanBuffer {
    /// Creates an empty buffer for `file`. The file length is read once, here.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn open(file: Arc<dyn File>) -> Result<Self, DiskError> {
        let len = file.len().await?;
        let next_read = MIN_READ_AHEAD_BYTES.get();
        Ok(Self { file, len, start: 0, bytes: Bytes::new(), next_read, seam: 0, tolerant: None })
    }

    #[must_use]
    pub(crate) fn on_unreadable(self, unreadable: OnUnreadable) -> Self {
        let goes_around = unreadable == OnUnreadable::Corrupt;
        Self { tolerant: goes_around.then(TolerantReader::for_rescan), ..self }
    }

    /// Makes the scan fail if no page of its first read is readable, which suggests a failed disk. Use this for the
    /// first scan of a file. It has no effect on a one-page file, where one bad sector would have the same result.
    #[must_use]
    pub(crate) fn require_readable(self) -> Self {
        let is_telling = self.len > PAGE_BYTES;
        let first =
            || if is_telling { TolerantReader::default() } else { TolerantReader::for_rescan() };
        // The size of that read decides whether a server starts, so simulations must not lower it.
        let next_read =
            self.tolerant.as_ref().map_or(self.next_read, |_| limits::MIN_READ_AHEAD_BYTES);
        Self { tolerant: self.tolerant.map(|_| first()), next_read, ..self }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns at least `want` bytes from `offset`: fewer only at the end of the file, and more if they are buffered.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn read_at_least(
        &mut self,
        offset: u64,
        want: usize,
    ) -> Result<Bytes, DiskError> {
        self.load(offset, want).await?;
        Ok(self.buffered_bytes(offset))
    }

    /// Returns enough bytes from `offset` for a segment header or a frame header, and more if they are buffered.
    ///
    /// A scan calls this at each step. If it asked for as much as one read returns, each step would read the disk again.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn peek(&mut self, offset: u64) -> Result<Bytes, DiskError> {
        self.read_at_least(offset, SEGMENT_HEADER_LEN).await
    }

    /// Ensures that `want` bytes from `offset` are buffered, or all bytes up to the end of the file.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn load(&mut self, offset: u64, want: usize) -> Result<(), DiskError> {
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let want = want.min(left);
        if self.buffer_index(offset).is_some_and(|skip| self.bytes.len() - skip >= want) {
            return Ok(());
        }
        let (mut buffer, known) = self.take_buffer(offset, want.max(self.next_read).min(left));
        let file = self.file.as_ref();
        match &mut self.tolerant {
            Some(around) => {
                let (read, result) = around.read(file, buffer, offset).await;
                buffer = read;
                buffer.truncate(result?);
            }
            // Keep the buffered part of a frame, and read only the rest.
            None => {
                let rest = buffer.split_off(known);
                let behind = offset + u64::try_from(known).unwrap_or(u64::MAX);
                let (rest, result) = file.read_at(rest, behind).await;
                buffer.unsplit(rest);
                self.seam = behind;
                buffer.truncate(known + result?);
            }
        }
        (self.start, self.bytes) = (offset, buffer.freeze());
        self.next_read = (self.next_read * 2).min(MAX_READ_AHEAD_BYTES.get());
        Ok(())
    }

    /// Whether the bytes from `offset` on come from more than one read.
    pub(crate) fn spans_reads(&self, offset: u64) -> bool {
        offset < self.seam
    }

    /// Discards the buffered bytes, so that the next load reads them from disk again.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Returns the unreadable pages found so far, or `None` if read errors are not skipped.
    pub(crate) fn unreadable_pages(&self) -> Option<&TolerantReader> {
        self.tolerant.as_ref()
    }

    pub(crate) fn buffered(&self, offset: u64) -> &[u8] {
        self.buffer_index(offset).and_then(|skip| self.bytes.get(skip..)).unwrap_or_default()
    }

    /// Like `buffered`, but returns reference-counted bytes that the caller can keep.
    pub(crate) fn buffered_bytes(&self, offset: u64) -> Bytes {
        self.buffer_index(offset).map(|skip| self.bytes.slice(skip..)).unwrap_or_default()
    }

    fn buffer_index(&self, offset: u64) -> Option<usize> {
        let skip = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        (skip <= self.bytes.len()).then_some(skip)
    }

    /// Returns a buffer for `len` bytes from `offset`, and how many of them are already filled in. It reuses the
    /// previous allocation unless that is still shared, because faulting in new pages costs as much as a read.
    fn take_buffer(&mut self, offset: u64, len: usize) -> (BytesMut, usize) {
        let skip = self.buffer_index(offset).unwrap_or(self.bytes.len());
        let known = (self.bytes.len() - skip).min(len);
        let before = match std::mem::take(&mut self.bytes).try_into_mut() {
            Ok(mut used) if used.capacity() >= len => {
                used.copy_within(skip..skip + known, 0);
                used.resize(len, 0);
                return (used, known);
            }
            Ok(used) => used.freeze(),
            Err(shared) => shared,
        };
        let mut fresh = BytesMut::with_capacity(len);
        fresh.extend_from_slice(before.get(skip..skip + known).unwrap_or_default());
        fresh.resize(len, 0);
        (fresh, known)
    }
}

impl fmt::Debug for ScanBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let loaded = (self.start, self.bytes.len());
        f.debug_struct("ScanBuffer").field("len", &self.len).field("loaded", &loaded).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{file, poll_once};
    use super::*;

    #[test]
    fn buffer_is_reused_unless_a_slice_of_it_is_still_held() {
        let step = MAX_READ_AHEAD_BYTES.get();
        let bytes: Vec<u8> = (0..=250).cycle().take(8 * step).collect();
        let mut window = poll_once(ScanBuffer::open(file(bytes.clone()))).unwrap();
        let mut read = |nth: usize| {
            let shared =
                poll_once(window.read_at_least(u64::try_from(nth * step).unwrap(), step)).unwrap();
            assert!(shared == bytes[nth * step..][..step], "read {nth}");
            shared
        };
        let places = [0, 1, 2].map(|nth| read(nth).as_ptr());
        assert_eq!(places, [places[0]; 3]);
        let kept = read(3);
        assert_ne!(read(4).as_ptr(), kept.as_ptr());
        assert!(kept == bytes[3 * step..][..step], "a read wrote over what is kept");
    }

    #[test]
    fn overlapping_reads_return_contiguous_bytes() {
        let bytes: Vec<u8> = (0..=250).cycle().take(5 * MAX_READ_AHEAD_BYTES.get()).collect();
        let mut window = poll_once(ScanBuffer::open(file(bytes.clone()))).unwrap();
        let mut kept = Vec::new();
        for (offset, want) in [(0, 10), (3_000, 70_000), (70_001, 300_000), (70_001, 900_000)] {
            let shared = poll_once(window.read_at_least(offset, want)).unwrap();
            let offset = usize::try_from(offset).unwrap();
            assert!(shared.len() >= want && shared == bytes[offset..][..shared.len()], "{offset}");
            kept.push((want > 80_000).then_some(shared));
        }
    }
}
