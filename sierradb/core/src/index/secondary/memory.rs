//! The secondary index of one segment in memory.

use std::collections::BTreeMap;
use std::ops::Range;

use super::postings::{self, PostingKey};
use super::purge::RemovedTags;
use super::rows::{CHUNK_LEN, CHUNK_ROWS, Chunk, Dictionaries, RowQuery, locate_chunk, set_row};
use super::terms::IndexTerms;
use crate::index::file::page::Section;

const POSTING_MEMORY_BYTES: usize = 24;

/// The in-memory secondary index of one segment: each event's name and category codes, and the sequences at which each
/// tag and partition key occurs.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryIndex {
    pub(super) codes: Dictionaries,
    pub(super) partitions: BTreeMap<u16, PartitionRows>,
    pub(super) postings: BTreeMap<PostingKey, u8>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct PartitionRows {
    pub(super) sequences: Range<u64>,
    pub(super) chunks: Vec<Chunk>,
}

impl MemoryIndex {
    pub(crate) fn push(&mut self, partition: u16, first_sequence: u64, terms: &IndexTerms) {
        let rows = self.partitions.entry(partition).or_default();
        if rows.sequences.end != first_sequence {
            *rows = PartitionRows { sequences: first_sequence..first_sequence, chunks: Vec::new() };
        }
        for class in &terms.classes {
            let nth = (rows.sequences.end - rows.sequences.start) % CHUNK_ROWS as u64;
            if nth == 0 {
                rows.chunks.push([0; CHUNK_LEN]);
            }
            if let (Some(chunk), Ok(nth)) = (rows.chunks.last_mut(), usize::try_from(nth)) {
                set_row(chunk, nth, self.codes.add(*class), terms.newest_ns);
            }
            rows.sequences.end += 1;
        }
        let end = rows.sequences.end;
        for (hash, position) in &terms.tags {
            self.add_posting(*hash, first_sequence + u64::from(*position));
        }
        if let Some(hash) = terms.key {
            (first_sequence..end).for_each(|sequence| self.add_posting(hash, sequence));
        }
    }

    /// Reduces the index to what a file of version 1 holds. No transaction may be added afterwards.
    pub(crate) fn drop_id_ranges(&mut self) {
        self.codes.id_ranges.0.clear();
    }

    fn add_posting(&mut self, hash: u64, sequence: u64) {
        let mut count = 1;
        if let Some(before) = sequence.checked_sub(1).map(|it| PostingKey::new(hash, it))
            && self.postings.get(&before).is_some_and(|count| *count < u8::MAX)
        {
            count += self.postings.remove(&before).unwrap_or(0);
        }
        // Two tags of one event can have the same hash. Keep the existing posting then, because overwriting it would
        // reset its count and lose the earlier sequences.
        self.postings.entry(PostingKey::new(hash, sequence)).or_insert(count);
    }

    /// Removes these (tag hash, sequence) pairs, leaving the same postings as if the tags had never been indexed.
    pub(super) fn remove(&mut self, mut tags: RemovedTags) {
        tags.sort_unstable();
        for &(hash, sequence) in &tags {
            let Some(Range { start, mut end }) = self.take_posting(hash, sequence) else {
                continue;
            };
            while let Some(next) = self.take_posting(hash, end) {
                end = next.end;
            }
            (start..end)
                .filter(|it| tags.binary_search(&(hash, *it)).is_err())
                .for_each(|it| self.add_posting(hash, it));
        }
    }

    /// Removes the posting for `hash` that includes `sequence`, and returns the range of sequences that it covered.
    fn take_posting(&mut self, hash: u64, sequence: u64) -> Option<Range<u64>> {
        let (&key, &count) = self.postings.range(PostingKey::new(hash, sequence)..).next()?;
        let sequences = key.sequences(hash, count).filter(|it| it.contains(&sequence))?;
        self.postings.remove(&key);
        Some(sequences)
    }

    pub(crate) fn sequences(&self, partition: u16) -> Range<u64> {
        self.partitions.get(&partition).map_or(0..0, |rows| rows.sequences.clone())
    }

    /// Returns the first range of sequences at or after `next` whose events may have the tag or partition key with this
    /// hash. The index must cover `next`.
    pub(crate) fn find_by_term(&self, partition: u16, hash: u64, next: u64) -> Range<u64> {
        let first = self.postings.range(PostingKey::new(hash, next)..).next();
        let posting = first.and_then(|(key, count)| key.sequences(hash, *count));
        postings::clamp_posting(posting, next..self.sequences(partition).end)
    }

    /// Returns the first range of sequences at or after `next` whose events may match the names, categories and start
    /// time in `query`.
    pub(crate) fn find_by_rows(&self, partition: u16, query: &RowQuery, next: u64) -> Range<u64> {
        let rows = self.partitions.get(&partition).expect("the index covers the partition");
        let Range { start, end } = rows.sequences;
        let Some(test) = self.codes.compile(query) else { return end..end };
        let (nth, first) = locate_chunk(start, next);
        let chunks = rows.chunks.get(nth..).unwrap_or_default();
        // Scan at most one page's worth of chunks per lookup, because the caller holds the segment lock and so blocks
        // commits.
        let chunks = chunks.get(..Section::Rows.capacity()).unwrap_or(chunks);
        test.candidates(chunks, first, next..end)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let chunks: usize = self.partitions.values().map(|rows| rows.chunks.capacity()).sum();
        chunks * CHUNK_LEN + self.postings.len() * POSTING_MEMORY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_tags_gives_the_same_index_as_rebuilding_without_them() {
        let all = || {
            (0..900)
                .flat_map(|sequence| [(1 << 20, sequence), (2 << 20, sequence)])
                .filter(|it| it.1 != 700)
        };
        for sequences in [vec![0], vec![254, 255], vec![899, 3, 700], (0..900).collect()] {
            let removed: RemovedTags = sequences.into_iter().map(|it| (1 << 20, it)).collect();
            let (mut edited, mut rebuilt) = (MemoryIndex::default(), MemoryIndex::default());
            all().for_each(|(hash, sequence)| edited.add_posting(hash, sequence));
            all()
                .filter(|it| !removed.contains(it))
                .for_each(|(hash, sequence)| rebuilt.add_posting(hash, sequence));
            edited.remove(removed);
            assert_eq!(edited.postings, rebuilt.postings);
        }
    }
}
