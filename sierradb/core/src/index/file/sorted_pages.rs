//! Searches a section whose entries are sorted by a leading 64-bit key: the events or streams of a segment or a run.
//!
//! The fences (the first 32 bits of each page's first key) direct a lookup to one page. Keys are uniformly distributed
//! hashes, so the position within the page is interpolated from the fences. A binary search would miss the CPU cache at
//! each step.

use std::ops::{Range, RangeInclusive};

use super::layout::hash_prefix;
use super::page::{Extent, Section};
use super::page_reader::{IndexError, PageReader};

/// A sorted section of an index file, with its fences: the upper 32 bits of each page's first key.
#[derive(Clone, Copy)]
pub(crate) struct SortedPages<'a> {
    pub(crate) pages: &'a PageReader,
    pub(crate) section: Section,
    pub(crate) extent: Extent,
    pub(crate) fences: &'a [u32],
}

impl SortedPages<'_> {
    /// Calls `each` in order for the entries in `keys`, which must share their first 32 bits. `each` can report an
    /// entry as corrupt by returning an error message.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn find(
        self,
        keys: RangeInclusive<u64>,
        mut each: impl FnMut(&[u8]) -> Result<(), &'static str>,
    ) -> Result<(), IndexError> {
        for nth in candidate_pages(self.fences, hash_prefix(*keys.start())) {
            let page = self.extent.first_page.saturating_add(nth);
            let body = self.pages.entries(self.section, page).await?;
            let shown = self.matching_entries(nth, &body, &keys).try_for_each(&mut each);
            shown.map_err(|what| IndexError::invalid(self.section, page, what))?;
        }
        Ok(())
    }

    /// Starts to read the pages that may hold `key`, without waiting for them.
    pub(crate) fn prefetch(self, key: u64) {
        for nth in candidate_pages(self.fences, hash_prefix(key)) {
            self.pages.try_entries(self.section, self.extent.first_page.saturating_add(nth));
        }
    }

    /// Looks up the last entry with `key` without blocking. The outer `None` means that a page is not available.
    pub(crate) fn try_last<T>(self, key: u64, read: impl Fn(&[u8]) -> T) -> Option<Option<T>> {
        for nth in candidate_pages(self.fences, hash_prefix(key)).rev() {
            let page = self.extent.first_page.saturating_add(nth);
            let body = self.pages.try_entries(self.section, page)?;
            if let Some(entry) = self.matching_entries(nth, &body, &(key..=key)).last() {
                return Some(Some(read(entry)));
            }
        }
        Some(None)
    }

    fn matching_entries<'b>(
        self,
        nth: u32,
        body: &'b [u8],
        keys: &RangeInclusive<u64>,
    ) -> impl Iterator<Item = &'b [u8]> + use<'b> {
        let (low, high) = (*keys.start(), *keys.end());
        let entries = body.chunks_exact(self.section.entry_len());
        let guess = self.estimate_position(nth, hash_prefix(low), entries.len());
        let too_far =
            entries.clone().take(guess).rev().take_while(|it| entry_key(it) >= low).count();
        let entries = entries.skip(guess - too_far).skip_while(move |it| entry_key(it) < low);
        entries.take_while(move |it| entry_key(it) <= high)
    }

    /// Estimates the position of `prefix` among the `count` entries of page `nth`, by interpolating between the first
    /// keys of that page and the next.
    fn estimate_position(self, nth: u32, prefix: u32, count: usize) -> usize {
        let mut fences = self.fences.iter().skip(nth as usize).copied();
        let (low, high) = (fences.next().unwrap_or(0), fences.next().unwrap_or(u32::MAX));
        let ahead = u64::from(prefix.saturating_sub(low)) * count as u64;
        let guess = ahead / (u64::from(high.saturating_sub(low)) + 1);
        usize::try_from(guess).unwrap_or(0).min(count)
    }
}

pub(crate) fn entry_key(entry: &[u8]) -> u64 {
    entry.first_chunk().map_or(0, |key| u64::from_le_bytes(*key))
}

/// Returns the pages that can hold entries with `prefix`. Builders keep such entries together, so this is a single page
/// unless they fill more than one.
pub(crate) fn candidate_pages(fences: &[u32], prefix: u32) -> Range<u32> {
    let first = fences.partition_point(|fence| *fence < prefix);
    let end = first + fences.iter().skip(first).take_while(|fence| **fence == prefix).count();
    // If no page starts with `prefix`, its entries can only be in the last page that starts with a smaller prefix.
    let first = if first == end { first.saturating_sub(1) } else { first };
    let narrow = |at: usize| u32::try_from(at).unwrap_or(u32::MAX);
    narrow(first)..narrow(end)
}
