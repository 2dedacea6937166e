//! The directory and the footer of an `.sdx` file. Numbers are little-endian.
//!
//! The directory has four lists, each after its length (u32): the names and the categories (hash u32, code u8), the
//! partitions (id u16, first and next sequence u64, first chunk u32), and the key of the last posting of each page.
//! Version 2 adds a fifth list, the ranges of stream ids. A file without ranges, such as a merged one, has version 1.
//!
//! The footer is the last page: `SIERRSDX`, the version (u16), the identity of the segments (u128), and the extents of the
//! postings, the rows and the directory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::id_ranges::IdRange;
use super::postings::{KEY_LEN, PostingKey, SEQUENCE_MASK};
use super::rows::Dictionaries;
use crate::checkpoint::delta::LogPosition;
use crate::index::file::footer::Footer;
use crate::index::file::page::{Extent, take};
use crate::index::lookup::SealedSegment;

const MAGIC: [u8; 8] = *b"SIERRSDX";
const LATEST_VERSION: u16 = 2;

/// A fingerprint of the segments that a secondary index file was built from, used to detect a stale file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SourceHash(u128);

impl SourceHash {
    pub(crate) fn from_segments(segments: &[Arc<SealedSegment>]) -> Self {
        let mut hash = Xxh3::new();
        for segment in segments {
            let &Footer { hash_seed, last_index, used_len, end_chain, segment_digest, .. } =
                segment.index.footer();
            for number in [hash_seed, last_index, used_len, end_chain.into()] {
                hash.update(&number.to_le_bytes());
            }
            hash.update(&segment_digest.to_le_bytes());
        }
        Self(hash.digest128())
    }

    /// Returns the fingerprint of an unsealed segment's frames up to `end`. The upper 64 bits are the offset of the
    /// last frame, and the lower 64 bits are a hash.
    pub(super) fn for_unsealed(end: LogPosition, hash_seed: u64) -> Self {
        let mut hash = Xxh3::new();
        for number in [hash_seed, end.end_offset, end.chain.into()] {
            hash.update(&number.to_le_bytes());
        }
        Self(u128::from(end.last_frame_offset) << 64 | u128::from(hash.digest()))
    }

    /// Extracts the offset of the last indexed frame from a fingerprint created by [`Self::for_unsealed`].
    pub(super) fn last_frame_offset(self) -> u64 {
        u64::try_from(self.0 >> 64).unwrap_or(u64::MAX)
    }

    pub(crate) fn to_le_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }
}

/// The last page of a secondary index file, which identifies the indexed segments and locates the file's sections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SecondaryFooter {
    pub(super) version: u16,
    pub(super) identity: SourceHash,
    pub(super) postings: Extent,
    pub(super) rows: Extent,
    pub(super) directory: Extent,
}

impl SecondaryFooter {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.extend(self.version.to_le_bytes());
        out.extend(self.identity.to_le_bytes());
        [self.postings, self.rows, self.directory].into_iter().for_each(|it| it.encode(&mut out));
        out
    }

    /// Decodes the footer in page number `page`. The sections must fill the pages before it.
    pub(crate) fn decode(mut bytes: &[u8], page: u32) -> Option<Self> {
        let bytes = &mut bytes;
        let (magic, version) = (take(bytes)?, u16::from_le_bytes(take(bytes)?));
        let is_known = magic == MAGIC && (1..=LATEST_VERSION).contains(&version);
        let identity = SourceHash(u128::from_le_bytes(take(bytes)?));
        let (postings, rows) = (Extent::decode(bytes)?, Extent::decode(bytes)?);
        let directory = Extent::decode(bytes)?;
        let end = [postings, rows, directory].into_iter().try_fold(0, |end, extent| {
            extent.first_page.checked_add(extent.pages).filter(|_| extent.first_page == end)
        });
        let is_valid = is_known && end == Some(page);
        is_valid.then_some(Self { version, identity, postings, rows, directory })
    }
}

/// The sequences of one partition that a secondary index file covers.
#[derive(Debug, Clone)]
pub(super) struct PartitionRange {
    pub(super) sequences: Range<u64>,
    /// The index of the partition's first chunk in the `Rows` section. Unused in merged files, where that section is
    /// empty.
    pub(super) first_chunk: u32,
}

/// The table of contents of a secondary index file, which stays in memory while the file is open.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(super) codes: Dictionaries,
    pub(super) partitions: BTreeMap<u16, PartitionRange>,
    pub(super) fences: Vec<PostingKey>,
}

impl Directory {
    /// Returns the oldest format version that can hold this directory.
    pub(super) fn version(&self) -> u16 {
        if self.codes.id_ranges.is_empty() { 1 } else { LATEST_VERSION }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let length = |len: usize| u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes();
        let mut out = Vec::new();
        for dictionary in [&self.codes.names.0, &self.codes.categories.0] {
            out.extend(length(dictionary.len()));
            for (hash, code) in dictionary {
                out.extend(hash.to_le_bytes());
                out.push(*code);
            }
        }
        out.extend(length(self.partitions.len()));
        for (partition, PartitionRange { sequences, first_chunk }) in &self.partitions {
            out.extend(partition.to_le_bytes());
            out.extend([sequences.start, sequences.end].into_iter().flat_map(u64::to_le_bytes));
            out.extend(first_chunk.to_le_bytes());
        }
        out.extend(length(self.fences.len()));
        self.fences.iter().for_each(|fence| fence.encode(&mut out));
        if let ranges @ [_, ..] = self.codes.id_ranges.0.as_slice() {
            out.extend(length(ranges.len()));
            ranges.iter().for_each(|range| range.encode(&mut out));
        }
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let code =
            |it: &mut &[u8]| Some((u32::from_le_bytes(take(it)?), u8::from_le_bytes(take(it)?)));
        let mut codes = Dictionaries::default();
        codes.names.0 = decode_list(bytes, code)?;
        codes.categories.0 = decode_list(bytes, code)?;
        let partitions = decode_list(bytes, |it| {
            let partition = u16::from_le_bytes(take(it)?);
            let sequences = u64::from_le_bytes(take(it)?)..u64::from_le_bytes(take(it)?);
            let covered = PartitionRange { sequences, first_chunk: u32::from_le_bytes(take(it)?) };
            (covered.sequences.end <= SEQUENCE_MASK).then_some((partition, covered))
        })?;
        let fences = decode_list(bytes, |it| Some(PostingKey::decode(&take::<KEY_LEN>(it)?)))?;
        if !bytes.is_empty() {
            codes.id_ranges.0 = decode_list(bytes, IdRange::decode)?;
        }
        bytes.is_empty().then_some(Self { codes, partitions, fences })
    }
}

fn decode_list<T, C: FromIterator<T>>(
    bytes: &mut &[u8],
    item: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<C> {
    (0..u32::from_le_bytes(take(bytes)?)).map(|_| item(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_footer_needs_the_magic_a_known_version_and_sections_that_end_at_its_page() {
        let [postings, rows, directory] =
            [0, 1, 2].map(|first_page| Extent { first_page, pages: 1, entries: 1 });
        for (version, is_known) in [(0, false), (1, true), (2, true), (3, false)] {
            let footer =
                SecondaryFooter { version, identity: SourceHash(7), postings, rows, directory };
            let mut bytes = footer.encode();
            assert_eq!(SecondaryFooter::decode(&bytes, 3).is_some(), is_known, "{version}");
            assert!(SecondaryFooter::decode(&bytes, 4).is_none());
            bytes[0] ^= 1;
            assert!(SecondaryFooter::decode(&bytes, 3).is_none());
        }
    }
}
