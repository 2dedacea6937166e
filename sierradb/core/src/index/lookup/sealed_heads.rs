//! Finds the head of a stream in the sealed segments, using the head cache, the filters and then the index files.

use bytes::Bytes;
use sierradb_protocol::StreamId;
use uuid::Uuid;

use super::SegmentSet;
use super::file_search::FileSearch;
use super::head_cache::StreamHead;
use super::identify_stream::StreamQuery;
use super::sources::SealedSegments;
use crate::base::error::ReadError;
use crate::base::hash::{check_word, stream_hash};
use crate::base::knobs::{INLINE_FILTERS, PREFETCHED_INDEX_PAGES};
use crate::index::file::entries::decode_stream;
use crate::index::file::footer::Format;
use crate::index::file::page::{KeyKind, PAGE_LEN, Section, entries};

impl SegmentSet {
    /// Returns the head of a stream in `sealed`. A cached head may also include segments that were sealed later.
    pub(crate) async fn sealed_head(
        &self,
        sealed: &SealedSegments,
        wanted: &StreamQuery<'_>,
    ) -> Result<Option<StreamHead>, ReadError> {
        if let Some(head) = self.cached_head(wanted) {
            return Ok(head);
        }
        let mut search = FileSearch::new(self, sealed);
        let mut was_read = false;
        while let Some(parts) = search.next_parts(wanted.hash).await? {
            was_read = true;
            for part in parts.iter().rev() {
                if let Some(partition_key) = self.identify_stream(part, wanted, None).await? {
                    let next_version = part.entry.versions().end;
                    let check = check_word(wanted.second_hash, Some(&partition_key));
                    self.heads.insert(sealed.last_number(), wanted.hash, check, next_version);
                    return Ok(Some(StreamHead { next_version, partition_key }));
                }
            }
        }
        if was_read {
            self.heads.insert(sealed.last_number(), wanted.hash, wanted.check, 0);
        }
        Ok(None)
    }

    /// Returns the next version of a stream in `sealed`, or 0 if it has no events. This is for readers, which can only
    /// guess the partition key.
    pub(crate) async fn sealed_next_version(
        &self,
        sealed: &SealedSegments,
        wanted: &StreamQuery<'_>,
        needs_all: bool,
    ) -> Result<u64, ReadError> {
        if let Some(next_version) = self.cached_next_version(sealed, wanted) {
            return Ok(next_version);
        }
        if needs_all {
            FileSearch::new(self, sealed).prefetch_parts(wanted.hash, PREFETCHED_INDEX_PAGES.get());
        }
        let any_key = check_word(wanted.second_hash, None);
        let Some(head) = self.sealed_head(sealed, wanted).await? else { return Ok(0) };
        if head.partition_key != wanted.key {
            // The stream's partition key differs from the assumed key, so the lookup had to read a possibly large
            // frame. Cache the head independently of the key, because subscriptions repeat this lookup.
            self.heads.insert(sealed.last_number(), wanted.hash, any_key, head.next_version);
        }
        Ok(head.next_version)
    }

    /// Like [`Self::sealed_next_version`], but returns `None` if a disk read would be needed.
    pub(super) fn cached_next_version(
        &self,
        sealed: &SealedSegments,
        wanted: &StreamQuery<'_>,
    ) -> Option<u64> {
        self.heads.get(wanted.hash, check_word(wanted.second_hash, None)).or_else(|| {
            Some(self.try_sealed_head(sealed, wanted)?.map_or(0, |head| head.next_version))
        })
    }

    /// Like [`Self::sealed_head`], without I/O. The outer `None` means that a disk read is needed.
    pub(crate) fn try_sealed_head(
        &self,
        sealed: &SealedSegments,
        wanted: &StreamQuery<'_>,
    ) -> Option<Option<StreamHead>> {
        self.cached_head(wanted).or_else(|| {
            let sources = sealed.sources();
            let is_new = sources.len() <= INLINE_FILTERS.get()
                && sources.iter().rev().all(|source| source.lacks_stream(wanted.hash));
            is_new.then_some(None)
        })
    }

    /// Loads the head of a stream into the cache, if that does not block. An append calls this before it takes the
    /// admission lock, because files are never read under that lock. A cache miss there makes the append wait for a
    /// background read, which delays later appends to its partition.
    pub(crate) fn prefetch_head(&self, partition: u16, stream_id: &StreamId, key: Uuid) {
        let segments = self.read();
        if !(1..=INLINE_FILTERS.get()).contains(&segments.sealed.sources().len()) {
            return;
        }
        let hash = stream_hash(self.hash_seed(), partition, stream_id.as_bytes());
        if segments.live_stream(partition, stream_id.as_bytes(), hash).is_some() {
            return;
        }
        let wanted = self.stream_query(partition, stream_id, key);
        if self.cached_head(&wanted).is_some() {
            return;
        }
        let sealed = segments.sealed.clone();
        drop(segments);
        if let Some(next_version) = self.try_next_version(&sealed, &wanted) {
            self.heads.insert(sealed.last_number(), wanted.hash, wanted.check, next_version);
        }
    }

    /// Updates the stream head cache from the `pages` of a segment's new index file. Call this before lookups switch
    /// from the segment's in-memory index to that file.
    pub(crate) fn refresh_heads(&self, segment: u64, pages: &[Bytes]) {
        self.heads.begin_segment(segment);
        let pages = pages.iter().flat_map(|pages| pages.chunks(PAGE_LEN));
        for page in pages.filter_map(|page| entries(page, Section::Streams).ok()) {
            for bytes in page.as_chunks::<{ Section::Streams.entry_len() }>().0 {
                let (hash, entry) = decode_stream(bytes, Format::V2);
                self.heads.refresh(hash, entry.check, entry.versions().end);
            }
        }
    }

    fn cached_head(&self, wanted: &StreamQuery<'_>) -> Option<Option<StreamHead>> {
        let next_version = self.heads.get(wanted.hash, wanted.check)?;
        Some((next_version > 0).then_some(StreamHead { next_version, partition_key: wanted.key }))
    }

    /// Looks up a stream's next version without blocking. Returns `None` if an index page is not in memory, or if a
    /// frame must be read to confirm the stream's identity.
    fn try_next_version(&self, sealed: &SealedSegments, wanted: &StreamQuery<'_>) -> Option<u64> {
        let asked = sealed.sources().iter().rev().filter(|it| !it.lacks_stream(wanted.hash));
        for source in asked {
            let read = |bytes: &[u8]| decode_stream(bytes, source.index.format()).1;
            if let Some(entry) =
                source.index.sorted_pages(KeyKind::Streams).try_last(wanted.hash, read)?
            {
                return (entry.check == wanted.check).then(|| entry.versions().end);
            }
        }
        Some(0)
    }
}
