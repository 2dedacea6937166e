//! Verifies a whole `.idx` file: every page, the order of every section, and the event counts of its lists.
//!
//! This does not check that the file matches its segment. For that, rebuild the index and compare the bytes.

use super::entries::{decode_log_position, decode_stream};
use super::layout::hash_prefix;
use super::page::{KeyKind, Section};
use super::page_reader::IndexError;
use super::sealed::{MAX_OFFSETS, OffsetList, SealedIndex};
use super::sorted_pages::entry_key;

impl SealedIndex {
    /// Reads and verifies the whole file, bypassing the cache.
    ///
    /// # Errors
    /// Fails at the first page that is corrupt or inconsistent with another.
    pub(crate) async fn check(&self) -> Result<(), IndexError> {
        self.check_pages().await?;
        self.check_events().await?;
        self.check_streams().await?;
        self.check_partitions().await?;
        self.check_log().await
    }

    /// Verifies the checksum and section tag of one page, bypassing the cache.
    ///
    /// # Errors
    /// Fails if the page is corrupt or unreadable.
    pub(crate) async fn check_page(&self, page: u32) -> Result<(), IndexError> {
        let has_it = |section: &Section| {
            let extent = self.footer.extent(*section);
            page.checked_sub(extent.first_page).is_some_and(|nth| nth < extent.pages)
        };
        let section = Section::IN_FOOTER.into_iter().find(has_it).unwrap_or(Section::Footer);
        self.pages.entries_uncached(section, page).await.map(drop)
    }

    /// Verifies the checksum and section tag of every page, including those that no other check reads.
    async fn check_pages(&self) -> Result<(), IndexError> {
        for section in Section::IN_FOOTER {
            let extent = self.footer.extent(section);
            let mut entries = 0;
            for page in extent.first_page..extent.first_page + extent.pages {
                let body = self.pages.entries_uncached(section, page).await?;
                entries += u64::try_from(body.len() / section.entry_len()).unwrap_or(0);
            }
            if entries != extent.entries {
                let what = "entry count differs from the footer";
                return Err(IndexError::invalid(section, extent.first_page, what));
            }
        }
        self.pages.entries_uncached(Section::Footer, self.pages.page_count() - 1).await.map(drop)
    }

    async fn check_events(&self) -> Result<(), IndexError> {
        let extent = self.footer.extent(Section::Events);
        let mask = (1_u64 << self.footer.offset_bits) - 1;
        let mut last = 0;
        for (page, fence) in (extent.first_page..).zip(&self.event_fences) {
            let wrong = |what| IndexError::invalid(Section::Events, page, what);
            let body = self.pages.entries_uncached(Section::Events, page).await?;
            let entries = body.as_chunks::<8>().0;
            if entries.first().map(|entry| hash_prefix(u64::from_le_bytes(*entry))) != Some(*fence)
            {
                return Err(wrong("first entry differs from its fence"));
            }
            for entry in entries {
                let entry = u64::from_le_bytes(*entry);
                if entry < last {
                    return Err(wrong("entries out of order"));
                }
                last = entry;
                self.checked_offset(Section::Events, page, entry & mask)?;
            }
        }
        Ok(())
    }

    async fn check_streams(&self) -> Result<(), IndexError> {
        let extent = self.footer.extent(Section::Streams);
        let filter = self.read_filter(KeyKind::Streams).await?;
        let (mut last, mut events) = (0, 0);
        for (page, fence) in (extent.first_page..).zip(&self.stream_fences) {
            let wrong = |what| IndexError::invalid(Section::Streams, page, what);
            let body = self.pages.entries_uncached(Section::Streams, page).await?;
            let entries = body.as_chunks::<32>().0;
            if entries.first().map(|entry| hash_prefix(entry_key(entry))) != Some(*fence) {
                return Err(wrong("first entry differs from its fence"));
            }
            for (hash, entry) in entries.iter().map(|it| decode_stream(it, self.footer.format)) {
                if hash < last {
                    return Err(wrong("entries out of order"));
                }
                last = hash;
                if filter.excludes(hash) {
                    return Err(wrong("a stream is missing from the filter"));
                }
                events += u64::from(entry.count);
                self.check_list(OffsetList::for_stream(&entry)).await?;
            }
        }
        if events == self.footer.events {
            return Ok(());
        }
        let what = "stream event counts do not add up to the total";
        Err(IndexError::invalid(Section::Streams, extent.first_page, what))
    }

    async fn check_partitions(&self) -> Result<(), IndexError> {
        let page = self.footer.extent(Section::Partitions).first_page;
        let wrong = |what| IndexError::invalid(Section::Partitions, page, what);
        if !self.partitions.is_sorted_by(|a, b| a.partition < b.partition) {
            return Err(wrong("entries out of order"));
        }
        let mut events = 0;
        for entry in &self.partitions {
            events += u64::from(entry.count);
            self.check_list(OffsetList::for_partition(entry)).await?;
        }
        if events == self.footer.events {
            return Ok(());
        }
        Err(wrong("partition event counts do not add up to the total"))
    }

    /// Checks that an offset list is sorted, and that each entry of its skip table agrees with a sequential read.
    async fn check_list(&self, list: OffsetList) -> Result<(), IndexError> {
        let mut nth = 0;
        let mut last = None;
        while nth < list.count {
            let offsets = self.offsets(list, nth, MAX_OFFSETS.min(list.count - nth)).await?;
            for offset in &offsets {
                if last.is_some_and(|last| *offset < last) {
                    let page = self.footer.extent(list.section).first_page;
                    let what = "unsorted offsets";
                    return Err(IndexError::invalid(list.section, page, what));
                }
                last = Some(*offset);
            }
            nth = nth.saturating_add(u32::try_from(offsets.len()).unwrap_or(u32::MAX));
        }
        self.check_skips(list).await
    }

    async fn check_skips(&self, list: OffsetList) -> Result<(), IndexError> {
        let mut nth = super::postings::SKIP_EVERY;
        while nth < list.count {
            let (jumped, walked) =
                (self.offsets(list, nth, 1).await?, self.offsets(list, nth - 1, 2).await?);
            if jumped.first() != walked.last() {
                let page = self.footer.extent(list.section).first_page;
                let what = "a skip entry points to the wrong position";
                return Err(IndexError::invalid(list.section, page, what));
            }
            nth = nth.saturating_add(super::postings::SKIP_EVERY);
        }
        Ok(())
    }

    async fn check_log(&self) -> Result<(), IndexError> {
        let extent = self.footer.extent(Section::Log);
        let mut last = None;
        for (page, fence) in (extent.first_page..).zip(&self.log_fences) {
            let wrong = |what| IndexError::invalid(Section::Log, page, what);
            let body = self.pages.entries_uncached(Section::Log, page).await?;
            let positions = body.as_chunks::<24>().0.iter().map(decode_log_position);
            let first = positions.clone().next().map(|position| position.index);
            if first != self.footer.first_index.checked_add(u64::from(*fence)) {
                return Err(wrong("first entry differs from its fence"));
            }
            for position in positions {
                let facts = (position.index, position.term, position.offset);
                let rises = last.is_none_or(|(index, term, offset)| {
                    facts.0 > index && facts.1 >= term && facts.2 > offset
                });
                if !rises {
                    return Err(wrong("entries out of order"));
                }
                last = Some(facts);
            }
        }
        Ok(())
    }
}
