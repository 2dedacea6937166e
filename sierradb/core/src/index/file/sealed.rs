//! Lookups in the `.idx` file of a sealed segment.
//!
//! The footer, the fences (the first hash bits of every page) and the partition table are pinned in memory, at about
//! 0.015 B per event. Everything else is read page by page through the block cache. A lookup reads exactly one page,
//! which the fences locate. Filters are read whole, and the caller keeps them.
//!
//! Results are only candidates, because only hashes are compared. The caller confirms them with the entry's second hash
//! (its check word) or by reading the frame. If a page fails verification, the lookup returns an error with the page
//! number. Nothing is retried here.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Disk, Io, OpenOptions, mutant};
use smallvec::SmallVec;

pub(crate) use super::entries::{LogPosition, PartitionEntry, StreamEntry};
use super::entries::{decode_log_position, decode_partition, decode_stream, event_key_range};
use super::filter::Filter;
use super::footer::{Footer, FooterError};
use super::page::{KeyKind, PageError, Section, take};
use super::page_reader::{IndexError, PageReader};
use super::postings::{Decoder, SKIP_EVERY, SKIP_LEN, skip_entries};
use super::sorted_pages::{SortedPages, entry_key};
use super::tail::TailPages;
use crate::cache::block_cache::BlockCache;
use crate::index::lookup::new_streams::NewStreamCount;

/// The maximum number of offsets that one call returns.
pub(crate) const MAX_OFFSETS: u32 = 65_536;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpectedSegment {
    pub(crate) segment_number: u64,
    /// The database's hash seed. An index built with another seed would miss existing events.
    pub(crate) hash_seed: u64,
    pub(crate) used_len: u64,
    pub(crate) last_index: u64,
    /// The header checksum of the segment's last frame.
    pub(crate) end_chain: u32,
}

#[derive(Debug)]
pub(crate) struct SealedIndex {
    pub(crate) pages: PageReader,
    pub(crate) footer: Footer,
    pub(crate) event_fences: Box<[u32]>,
    pub(crate) stream_fences: Box<[u32]>,
    pub(crate) log_fences: Box<[u32]>,
    pub(crate) partitions: Box<[PartitionEntry]>,
    pub(crate) new_streams: NewStreamCount,
}

/// A list of frame offsets in the stream or partition postings section.
#[derive(Clone, Copy)]
pub(crate) struct OffsetList {
    pub(crate) section: Section,
    pub(crate) start: u32,
    pub(crate) count: u32,
    pub(crate) first_offset: u64,
}

impl OffsetList {
    pub(super) fn for_stream(entry: &StreamEntry) -> Self {
        let StreamEntry { postings: start, count, first_offset, .. } = *entry;
        Self { section: Section::StreamPostings, start, count, first_offset }
    }

    pub(super) fn for_partition(entry: &PartitionEntry) -> Self {
        let PartitionEntry { postings: start, count, first_offset, .. } = *entry;
        Self { section: Section::PartitionPostings, start, count, first_offset }
    }
}

impl SealedIndex {
    /// Opens an index file, and loads and verifies the parts that stay in memory: the footer, fences and partition
    /// table. This usually takes one read, and at most two.
    ///
    /// # Errors
    /// Fails on a disk error. Also fails if those parts are corrupt or the file does not match `expect`, in which case
    /// the index must be rebuilt.
    pub(crate) async fn open(
        io: &Io,
        path: &Path,
        expect: Option<ExpectedSegment>,
        cache: Arc<BlockCache>,
    ) -> Result<Self, IndexError> {
        let mut index = Self::open_from_disk(io.disk(), path, expect, cache).await?;
        if mutant!(io, id_time_too_narrow) {
            index.footer.id_times.0.pop();
        }
        Ok(index)
    }

    pub(crate) async fn open_from_disk(
        disk: &dyn Disk,
        path: &Path,
        expect: Option<ExpectedSegment>,
        cache: Arc<BlockCache>,
    ) -> Result<Self, IndexError> {
        let file = disk.open_closable(path, OpenOptions::READ).await?;
        let tail = TailPages::read(file.as_ref()).await?;
        let footer = Footer::decode(tail.last_page(), tail.pages).map_err(IndexError::Footer)?;
        if let Some(expect) = expect {
            check_footer(&footer, expect)?;
        }
        let tail =
            tail.extend_to(file.as_ref(), footer.extent(Section::Partitions).first_page).await?;
        let partitions = tail.section(&footer, Section::Partitions)?;
        let partitions = partitions.as_chunks::<24>().0.iter().map(decode_partition).collect();
        let fences = tail.section(&footer, Section::Fences)?;
        let mut fences = fences.as_chunks::<4>().0.iter().map(|bytes| u32::from_le_bytes(*bytes));
        let mut take = |section: Section| -> Result<Box<[u32]>, IndexError> {
            let pages = usize::try_from(footer.extent(section).pages).unwrap_or(usize::MAX);
            let taken: Box<[u32]> = fences.by_ref().take(pages).collect();
            if taken.len() == pages {
                return Ok(taken);
            }
            Err(IndexError::Footer(FooterError::Content { what: "fewer fences than pages" }))
        };
        let event_fences = take(Section::Events)?;
        let stream_fences = take(Section::Streams)?;
        let log_fences = take(Section::Log)?;
        let pages = PageReader::new(file, cache, footer.segment_number, footer.pages);
        let new_streams = NewStreamCount::default();
        Ok(Self { pages, footer, event_fences, stream_fences, log_fences, partitions, new_streams })
    }

    pub(crate) fn footer(&self) -> &Footer {
        &self.footer
    }

    /// Returns the memory that the index uses outside the block cache.
    pub(crate) fn pinned_bytes(&self) -> usize {
        let fences = self.event_fences.len() + self.stream_fences.len() + self.log_fences.len();
        size_of::<Self>() + fences * size_of::<u32>() + size_of_val(self.partitions.as_ref())
    }

    /// Reads a filter, bypassing the cache. If the file has no filter, the result rules out nothing.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn read_filter(&self, keys: KeyKind) -> Result<Filter, IndexError> {
        let shape = match keys {
            KeyKind::Events => self.footer.event_filter,
            KeyKind::Streams => self.footer.stream_filter,
        };
        let extent = self.footer.extent(keys.filter_section());
        let fingerprints = self.pages.read_section(keys.filter_section(), extent).await?;
        let what = "fingerprint count differs from the footer";
        let invalid = IndexError::invalid(keys.filter_section(), extent.first_page, what);
        Filter::new([shape], fingerprints, 0).ok_or(invalid)
    }

    pub(crate) fn sorted_pages(&self, keys: KeyKind) -> SortedPages<'_> {
        let (section, fences) = match keys {
            KeyKind::Events => (Section::Events, &self.event_fences),
            KeyKind::Streams => (Section::Streams, &self.stream_fences),
        };
        SortedPages { pages: &self.pages, section, extent: self.footer.extent(section), fences }
    }

    /// Returns the ascending offsets of the frames that may hold the event id or idempotency key with this hash. The
    /// caller must read the frames to confirm a match.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn event_offsets(&self, hash: u64) -> Result<Vec<u64>, IndexError> {
        let (sorted, mut found) = (self.sorted_pages(KeyKind::Events), Vec::new());
        let keys = event_key_range(hash, self.footer.offset_bits);
        let keep = |entry: &[u8]| {
            self.to_byte_offset(entry_key(entry) ^ keys.start()).map(|it| found.push(it))
        };
        sorted.find(keys.clone(), keep).await?;
        found.dedup();
        Ok(found)
    }

    /// Returns the stream entries with this hash. There is more than one only if hashes collide.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn stream_entries(
        &self,
        hash: u64,
    ) -> Result<SmallVec<StreamEntry, 1>, IndexError> {
        let mut found = SmallVec::new();
        let keep = |entry: &[u8]| {
            found.push(decode_stream(entry, self.footer.format).1);
            Ok(())
        };
        self.sorted_pages(KeyKind::Streams).find(hash..=hash, keep).await?;
        Ok(found)
    }

    pub(crate) fn partition(&self, partition: u16) -> Option<PartitionEntry> {
        let at = self.partitions.binary_search_by_key(&partition, |entry| entry.partition).ok()?;
        self.partitions.get(at).copied()
    }

    /// Returns the frame offset of each event of a stream, skipping its first `from_nth` events in this segment.
    /// Returns at most `count` and at most [`MAX_OFFSETS`] offsets. Events of one transaction have the same offset.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn stream_offsets(
        &self,
        entry: &StreamEntry,
        from_nth: u32,
        count: u32,
    ) -> Result<Vec<u64>, IndexError> {
        self.offsets(OffsetList::for_stream(entry), from_nth, count).await
    }

    /// Starts to read the first page that [`SealedIndex::stream_offsets`] needs, without waiting for it.
    pub(crate) fn prefetch_stream_offsets(&self, entry: &StreamEntry) {
        let extent = self.footer.extent(Section::StreamPostings);
        let (page, _) = extent.locate(entry.postings);
        if entry.count > 1 && page < extent.first_page.saturating_add(extent.pages) {
            self.pages.try_entries(Section::StreamPostings, page);
        }
    }

    /// Like [`SealedIndex::stream_offsets`], but returns the frame offsets of a partition's events.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn partition_offsets(
        &self,
        entry: &PartitionEntry,
        from_nth: u32,
        count: u32,
    ) -> Result<Vec<u64>, IndexError> {
        self.offsets(OffsetList::for_partition(entry), from_nth, count).await
    }

    /// Returns the position of the nearest indexed frame at or before log entry `index`, which is at most 63 frames
    /// earlier. Returns `None` if that log entry is not in this segment.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn log_position(&self, index: u64) -> Result<Option<LogPosition>, IndexError> {
        let distance = index.checked_sub(self.footer.first_index);
        let Some(distance) = distance.filter(|_| index <= self.footer.last_index) else {
            return Ok(None);
        };
        let later = self.log_fences.partition_point(|fence| u64::from(*fence) <= distance);
        let Some(nth) = u32::try_from(later).ok().and_then(|later| later.checked_sub(1)) else {
            return Ok(None);
        };
        let page = self.footer.extent(Section::Log).first_page.saturating_add(nth);
        let body = self.pages.entries(Section::Log, page).await?;
        let entries = body.as_chunks::<24>().0;
        let later = entries.partition_point(|entry| decode_log_position(entry).index <= index);
        let entry = later.checked_sub(1).and_then(|at| entries.get(at));
        let Some(position) = entry.map(decode_log_position) else {
            let fault = PageError::Content { what: "an entry above its fence" };
            return Err(IndexError::Corrupt { section: Section::Log, page, fault });
        };
        Ok(Some(position))
    }

    /// Decodes up to `count` frame offsets from `list`, skipping the first `from_nth`. See [`super::postings`] for the
    /// encoding.
    pub(crate) async fn offsets(
        &self,
        list: OffsetList,
        from_nth: u32,
        count: u32,
    ) -> Result<Vec<u64>, IndexError> {
        let wanted = list.count.saturating_sub(from_nth).min(count).min(MAX_OFFSETS);
        let wanted = usize::try_from(wanted).unwrap_or(0);
        if wanted == 0 {
            return Ok(Vec::new());
        }
        let mut found = Vec::with_capacity(wanted);
        let (mut nth, unit, mut position) = self.seek_list(list, from_nth).await?;
        let extent = self.footer.extent(list.section);
        let (page, _) = extent.locate(position);
        if nth == from_nth {
            found.push(self.checked_offset(list.section, page, unit.into())?);
        }
        let mut decoder = Decoder::starting_at(unit);
        while found.len() < wanted {
            let (page, skip) = extent.locate(position);
            let body = self.list_page(list.section, page).await?;
            let bytes = body.get(skip..).unwrap_or_default();
            let corrupt = |what| IndexError::invalid(list.section, page, what);
            if bytes.is_empty() {
                return Err(corrupt("list out of bounds"));
            }
            for byte in bytes {
                let pushed = decoder.push(*byte);
                let Some(unit) = pushed.map_err(|_| corrupt("delta too large"))? else {
                    continue;
                };
                nth += 1;
                if nth >= from_nth {
                    found.push(self.checked_offset(list.section, page, unit.into())?);
                }
                if found.len() == wanted {
                    break;
                }
            }
            let read = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            position = position.checked_add(read).ok_or_else(|| corrupt("list too long"))?;
        }
        Ok(found)
    }

    /// Uses the skip table to find where to start decoding `list` to reach event `nth`. Returns the starting event's
    /// index in the list, its frame offset in 8-byte units, and the position of the delta that follows it.
    async fn seek_list(&self, list: OffsetList, nth: u32) -> Result<(u32, u32, u32), IndexError> {
        let extent = self.footer.extent(list.section);
        let (page, _) = extent.locate(list.start);
        let corrupt = || IndexError::invalid(list.section, page, "list too long");
        let deltas = list.start.checked_add(skip_entries(list.count) * SKIP_LEN);
        let deltas = deltas.ok_or_else(corrupt)?;
        let Some(entry) = (nth / SKIP_EVERY).checked_sub(1) else {
            let unit = u32::try_from(list.first_offset / 8).map_err(|_| corrupt())?;
            return Ok((0, unit, deltas));
        };
        let start = list.start + entry * SKIP_LEN; // below `deltas`
        let mut bytes = Vec::with_capacity(8);
        while bytes.len() < 8 {
            let done = u32::try_from(bytes.len()).unwrap_or(SKIP_LEN);
            let (page, skip) = extent.locate(start + done);
            let body = self.list_page(list.section, page).await?;
            let more = body.get(skip..).unwrap_or_default();
            if more.is_empty() {
                let what = "skip table out of bounds";
                return Err(IndexError::invalid(list.section, page, what));
            }
            bytes.extend(more.iter().take(8 - bytes.len()));
        }
        let mut bytes = bytes.as_slice();
        let unit = take(&mut bytes).map_or(0, u32::from_le_bytes);
        let position = take(&mut bytes).map_or(0, u32::from_le_bytes);
        let position = deltas.checked_add(position).ok_or_else(corrupt)?;
        Ok(((entry + 1) * SKIP_EVERY, unit, position))
    }

    /// Reads a page of a postings section. A page number past the section's end is reported as corruption.
    async fn list_page(&self, section: Section, page: u32) -> Result<Bytes, IndexError> {
        let extent = self.footer.extent(section);
        if page >= extent.first_page.saturating_add(extent.pages) {
            return Err(IndexError::invalid(section, page, "list out of bounds"));
        }
        self.pages.entries(section, page).await
    }

    /// Converts a stored offset from 8-byte units to bytes, and checks that it is within the segment.
    pub(crate) fn to_byte_offset(&self, unit: u64) -> Result<u64, &'static str> {
        let offset = unit.checked_mul(8).filter(|offset| *offset < self.footer.used_len);
        offset.ok_or("offset outside the segment")
    }

    /// Like `to_byte_offset`, with an error that names the page the offset came from.
    pub(crate) fn checked_offset(
        &self,
        section: Section,
        page: u32,
        unit: u64,
    ) -> Result<u64, IndexError> {
        self.to_byte_offset(unit).map_err(|what| IndexError::invalid(section, page, what))
    }
}

fn check_footer(footer: &Footer, expect: ExpectedSegment) -> Result<(), IndexError> {
    let fields = [
        ("segment number", expect.segment_number, footer.segment_number),
        ("hash seed", expect.hash_seed, footer.hash_seed),
        ("used length", expect.used_len, footer.used_len),
        ("last index", expect.last_index, footer.last_index),
        ("end chain", expect.end_chain.into(), footer.end_chain.into()),
    ];
    match fields.into_iter().find(|(_, expected, found)| expected != found) {
        None => Ok(()),
        Some((field, expected, found)) => Err(IndexError::Mismatch { field, expected, found }),
    }
}

#[cfg(test)]
mod tests;
