//! Injects corruption into the durable contents of a simulated file.

use std::ops::Range;

use super::super::image::{Image, PAGE, PAGE_BYTES};
use super::super::num::{to_u64, to_usize};
use super::Inode;

/// The size of an unreadable region. The kernel reads whole pages, so one bad sector makes its page unreadable.
const BAD_PAGE_BYTES: u64 = PAGE_BYTES;
/// The maximum number of allocated but unwritten sectors per file from which a power loss picks sectors to corrupt.
const MAX_UNWRITTEN: usize = 256;

impl Inode {
    /// Flips one bit on the device. The change becomes visible when the page is evicted.
    pub(crate) fn flip_bit(&mut self, offset: u64, bit: u8) -> bool {
        if offset >= self.durable.len() {
            return false;
        }
        let mut byte = [0];
        self.durable.read(offset, &mut byte);
        self.durable.write(offset, &[byte.first().map_or(0, |b| b ^ (1 << (bit & 7)))]);
        self.mark_lost(offset..offset + 1);
        true
    }

    /// Writes to the device without updating the cache, as a misdirected write does.
    pub(crate) fn overwrite_device(&mut self, offset: u64, data: &[u8]) {
        let there = to_usize(self.durable.len().saturating_sub(offset)).min(data.len());
        if let Some(data) = data.get(..there) {
            self.durable.write(offset, data);
            self.mark_lost(offset..offset + to_u64(there));
        }
    }

    /// Destroys the contents of the page at `offset`, and makes it unreadable until it is fully rewritten.
    pub(crate) fn make_unreadable(&mut self, offset: u64) {
        let page = offset / BAD_PAGE_BYTES;
        self.overwrite_device(page * BAD_PAGE_BYTES, &[0x5a; PAGE]);
        self.bad_pages.insert(page);
    }

    pub(crate) fn has_unreadable(&self) -> bool {
        !self.bad_pages.is_empty()
    }

    /// Returns the offset of the first unreadable byte in a range.
    pub(crate) fn first_unreadable(&self, offset: u64, len: u64) -> Option<u64> {
        if self.bad_pages.is_empty() || len == 0 {
            return None;
        }
        let first = self
            .bad_pages
            .range(offset / BAD_PAGE_BYTES..(offset + len).div_ceil(BAD_PAGE_BYTES))
            .next();
        first.map(|place| offset.max(place * BAD_PAGE_BYTES))
    }

    /// Returns whether a write to `range` partly covers an unreadable page, which the kernel would have to read first.
    pub(crate) fn must_read_bad_page(&self, range: &Range<u64>) -> bool {
        let edges = [range.start, range.end.saturating_sub(1)];
        !range.is_empty()
            && edges.into_iter().any(|at| {
                let start = at / BAD_PAGE_BYTES * BAD_PAGE_BYTES;
                let is_whole = range.start <= start && range.end >= start + BAD_PAGE_BYTES;
                !is_whole && self.bad_pages.contains(&(at / BAD_PAGE_BYTES))
            })
    }

    /// Makes the bad pages that `range` fully covers readable again, as a device does by remapping them.
    pub(super) fn remap_bad_pages(&mut self, range: Range<u64>) {
        if !self.bad_pages.is_empty() {
            self.bad_pages.retain(|place| {
                let start = place * BAD_PAGE_BYTES;
                start < range.start || start + BAD_PAGE_BYTES > range.end
            });
        }
    }

    /// Returns the numbers of the sectors in pages that were allocated but never written to the device.
    pub(crate) fn unwritten_sectors(&self, sector_bytes: u32) -> Vec<u64> {
        let size = u64::from(sector_bytes);
        let mut found = Vec::new();
        for range in &self.allocated {
            let end = range.end.min(self.durable.len());
            let mut page = range.start.div_ceil(PAGE_BYTES);
            while (page + 1) * PAGE_BYTES <= end && found.len() < MAX_UNWRITTEN {
                if self.durable.page(page).is_none() {
                    found.extend(page * PAGE_BYTES / size..(page + 1) * PAGE_BYTES / size);
                }
                page += 1;
            }
        }
        found
    }

    /// Puts garbage into a sector of the device and drops it from the cache.
    pub(crate) fn corrupt_sector(&mut self, sector: u64, sector_bytes: u32, seed: u64) {
        let offset = sector * u64::from(sector_bytes);
        let mut garbage = vec![0; to_usize(u64::from(sector_bytes))];
        crate::Prng::new(seed).fill(&mut garbage);
        self.overwrite_device(offset, &garbage);
        self.evict(offset, u64::from(sector_bytes));
    }

    /// Replaces both the cached and the durable contents with `bytes`.
    pub(crate) fn replace(&mut self, bytes: &[u8]) {
        let mut image = Image::default();
        image.set_len(to_u64(bytes.len()));
        image.write(0, bytes);
        self.durable = image.clone();
        self.current = image;
        self.reserved_bytes = self.durable.len();
        self.pending.clear();
        self.diverged_pages.clear();
        self.unsynced.clear();
    }

    /// Truncates or extends the file on the device and in the cache, as an external tool would.
    pub(crate) fn force_len(&mut self, len: u64) {
        let mut bytes = self.durable.to_vec();
        bytes.resize(to_usize(len), 0);
        self.replace(&bytes);
    }
}
