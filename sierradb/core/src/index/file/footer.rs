//! The last page of an `.idx` file: what it indexes, and where its sections lie.
//!
//! | Off | Size | Field | | Off | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 8 | `SIERRIDX` | | 80 | 8 | events |
//! | 8 | 2+2 | major 1 or 2, minor 0 | | 88 | 8 | frames |
//! | 12 | 1+3 | offset bits; 0 | | 96 | 4 | end chain: header checksum of the last frame |
//! | 16 | 8 | segment number | | 100 | 4 | pages of the file, this one included |
//! | 24 | 8 | hash seed | | 104 | 16 | xxh3-128 of the `.seg` file |
//! | 32 | 8 | first index | | 120 | 20 | event filter: seed u64, segment length, segments' length, fingerprints u32 |
//! | 40 | 8 | last index | | 140 | 20 | stream filter, likewise; no fingerprints = no filter |
//! | 48 | 8 | last term | | 160 | 9 × 16 | sections by tag: first page u32, pages u32, entries u64 |
//! | 56 | 8 | smallest append time, ns | | 304 | 4 + n × 16 | from major 2 on: [times of ids](IdTimeRanges::encode) |
//! | 64 | 8 | largest append time, ns | | | | |
//! | 72 | 8 | used length of the segment | | | | |

use super::build::MAX_OFFSET_BITS;
use super::filter::FilterShape;
use super::id_times::IdTimeRanges;
use super::page::{Extent, PAGE_LEN, PageError, PageId, Section, entries, take};

const MAGIC: [u8; 8] = *b"SIERRIDX";
/// The major version, raised for changes that older releases cannot read.
const MAJOR: u16 = 2;
/// The minor version, raised for backward-compatible additions.
const MINOR: u16 = 0;

/// The major version of an index file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Stream entries end with the partition and the id length. Written only to verify or rebuild a file of this
    /// format.
    V1 = 1,
    /// Stream entries end with a 32-bit hash that confirms the stream's identity, and the footer stores the timestamp
    /// ranges of the segment's UUIDv7 event ids.
    V2 = 2,
}

/// The metadata of an `.idx` file and its segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) format: Format,
    /// The number of low bits of an event entry that store the frame offset, in 8-byte units.
    pub(crate) offset_bits: u8,
    pub(crate) segment_number: u64,
    pub(crate) hash_seed: u64,
    pub(crate) first_index: u64,
    /// Log index of the last frame; `first_index - 1` if there is none.
    pub(crate) last_index: u64,
    /// Term of the last frame; 0 if there is none.
    pub(crate) last_term: u64,
    /// Smallest append time of an event in nanoseconds; 0 if there is none.
    pub(crate) min_append_ns: u64,
    /// Largest append time of an event in nanoseconds; 0 if there is none.
    pub(crate) max_append_ns: u64,
    /// Length of the sealed segment in bytes.
    pub(crate) used_len: u64,
    pub(crate) events: u64,
    pub(crate) frames: u64,
    /// Header checksum of the last frame.
    pub(crate) end_chain: u32,
    pub(crate) pages: u32,
    /// xxh3-128 of the segment file.
    pub(crate) segment_digest: u128,
    /// The filter over the hashes in the events section. With `None`, lookups must search the section.
    pub(crate) event_filter: Option<FilterShape>,
    /// The filter over the hashes in the streams section. With `None`, lookups must search the section.
    pub(crate) stream_filter: Option<FilterShape>,
    /// The page range and entry count of each section, in the order of [`Section::IN_FOOTER`].
    pub(crate) sections: [Extent; 9],
    pub(crate) id_times: IdTimeRanges,
}

impl Footer {
    /// Returns the extent of a section, which is empty for the footer itself.
    pub(crate) fn extent(&self, section: Section) -> Extent {
        let at = usize::from(section.tag()).wrapping_sub(1);
        self.sections.get(at).copied().unwrap_or_default()
    }

    /// Encodes the body of the footer page.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend(MAGIC);
        out.extend((self.format as u16).to_le_bytes());
        out.extend(MINOR.to_le_bytes());
        out.extend([self.offset_bits, 0, 0, 0]);
        let numbers = [
            self.segment_number,
            self.hash_seed,
            self.first_index,
            self.last_index,
            self.last_term,
            self.min_append_ns,
            self.max_append_ns,
            self.used_len,
            self.events,
            self.frames,
        ];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        out.extend(self.end_chain.to_le_bytes());
        out.extend(self.pages.to_le_bytes());
        out.extend(self.segment_digest.to_le_bytes());
        for filter in [self.event_filter, self.stream_filter] {
            FilterShape::encode(filter, &mut out);
        }
        self.sections.iter().for_each(|extent| extent.encode(&mut out));
        if self.format == Format::V2 {
            self.id_times.encode(&mut out);
        }
        out
    }

    /// Decodes and verifies the footer, the last page of an index file with `pages` pages.
    ///
    /// # Errors
    /// Fails if the page is corrupt, has a newer format, or has inconsistent fields.
    pub(crate) fn decode(page: &[u8], pages: u32) -> Result<Self, FooterError> {
        let mut body = entries(page, Section::Footer)?;
        let segment_number = body.get(16..24).and_then(|bytes| bytes.first_chunk::<8>());
        let segment_number = segment_number.map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let last = pages.checked_sub(1).ok_or(PageError::Short { available: 0 })?;
        PageId { segment_number, page: last }.verify(page)?;
        let magic: [u8; 8] = take(&mut body).unwrap_or_default();
        if magic != MAGIC {
            return Err(FooterError::Magic { found: magic });
        }
        let versions = take::<2>(&mut body).zip(take::<2>(&mut body));
        let Some((major, minor)) = versions else {
            return Err(PageError::Short { available: page.len() }.into());
        };
        let (major, minor) = (u16::from_le_bytes(major), u16::from_le_bytes(minor));
        let format = match major {
            1 => Format::V1,
            MAJOR => Format::V2,
            _ => return Err(FooterError::Version { major, minor }),
        };
        let footer = Self::decode_fields(format, &mut body);
        let footer = footer.ok_or(PageError::Short { available: page.len() })?;
        footer.check(pages)?;
        Ok(footer)
    }

    fn decode_fields(format: Format, body: &mut &[u8]) -> Option<Self> {
        let [offset_bits, ..] = take::<4>(body)?;
        Some(Self {
            format,
            offset_bits,
            segment_number: take(body).map(u64::from_le_bytes)?,
            hash_seed: take(body).map(u64::from_le_bytes)?,
            first_index: take(body).map(u64::from_le_bytes)?,
            last_index: take(body).map(u64::from_le_bytes)?,
            last_term: take(body).map(u64::from_le_bytes)?,
            min_append_ns: take(body).map(u64::from_le_bytes)?,
            max_append_ns: take(body).map(u64::from_le_bytes)?,
            used_len: take(body).map(u64::from_le_bytes)?,
            events: take(body).map(u64::from_le_bytes)?,
            frames: take(body).map(u64::from_le_bytes)?,
            end_chain: take(body).map(u32::from_le_bytes)?,
            pages: take(body).map(u32::from_le_bytes)?,
            segment_digest: take(body).map(u128::from_le_bytes)?,
            event_filter: FilterShape::decode(body)?,
            stream_filter: FilterShape::decode(body)?,
            sections: {
                let mut sections = [Extent::default(); 9];
                for extent in &mut sections {
                    *extent = Extent::decode(body)?;
                }
                sections
            },
            id_times: match format {
                Format::V1 => IdTimeRanges::all_times(),
                Format::V2 => IdTimeRanges::decode(body)?,
            },
        })
    }

    /// Checks the invariants that the builder guarantees and readers rely on.
    fn check(&self, pages: u32) -> Result<(), FooterError> {
        if self.pages != pages {
            return Err(FooterError::Length { expected: self.pages, found: pages });
        }
        if self.offset_bits > MAX_OFFSET_BITS {
            return Err(FooterError::Content { what: "more than 32 offset bits" });
        }
        for (section, extent) in Section::IN_FOOTER.iter().zip(self.sections) {
            let end = u64::from(extent.first_page) + u64::from(extent.pages);
            let most = u64::from(extent.pages) * u64::try_from(section.capacity()).unwrap_or(0);
            if end >= u64::from(pages) && extent.pages > 0 || extent.entries > most {
                return Err(FooterError::Content { what: "a section larger than the file" });
            }
        }
        let filters = [
            (self.event_filter, Section::EventFilter),
            (self.stream_filter, Section::StreamFilter),
        ];
        for (filter, section) in filters {
            let stored = self.extent(section).entries;
            let sound =
                filter.is_none_or(|shape| shape.is_valid() && u64::from(shape.len) == stored);
            if !sound {
                return Err(FooterError::Content { what: "invalid filter parameters" });
            }
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FooterError {
    #[error(transparent)]
    Page(#[from] PageError),
    #[error("wrong magic number {found:02x?}")]
    Magic { found: [u8; 8] },
    #[error("unsupported format {major}.{minor}; this version reads up to {MAJOR}.x")]
    Version { major: u16, minor: u16 },
    #[error("the file has {found} pages, but the footer says {expected}")]
    Length { expected: u32, found: u32 },
    #[error("{what}")]
    Content { what: &'static str },
}

const _: () = assert!(304 <= PAGE_LEN - 8);

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::super::page::PageWriter;
    use super::*;

    fn sample() -> Footer {
        let mut sections = [Extent::default(); 9];
        sections[0] = Extent { first_page: 0, pages: 2, entries: 600 };
        sections[5] = Extent { first_page: 2, pages: 1, entries: 12 };
        Footer {
            format: Format::V1,
            id_times: IdTimeRanges::all_times(),
            offset_bits: 25,
            segment_number: 7,
            hash_seed: 0x5eed,
            first_index: 2,
            last_index: 101,
            last_term: 3,
            min_append_ns: 1_000,
            max_append_ns: 2_000,
            used_len: 70_000,
            events: 600,
            frames: 100,
            end_chain: 0xc4a1,
            pages: 4,
            segment_digest: 0xd1_9e57,
            event_filter: Some(FilterShape {
                seed: 9,
                segment_length: 4,
                segment_count_length: 4,
                len: 12,
            }),
            stream_filter: None,
            sections,
        }
    }

    fn page_of(footer: &Footer) -> Vec<u8> {
        let mut writer = PageWriter::new(footer.segment_number);
        for page in 1..footer.pages {
            writer.begin_section(Section::Log);
            writer.put_entry(&[0; 24]);
            assert_eq!(writer.end_section().first_page, page - 1);
        }
        writer.begin_section(Section::Footer);
        writer.put_bytes(&footer.encode());
        writer.end_section();
        writer.finish().concat().split_off(usize::try_from(footer.pages - 1).unwrap() * PAGE_LEN)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn a_footer_round_trips_and_every_bit_flip_is_detected(
            numbers: [u64; 9], digest: u128, bit in 0..PAGE_LEN * 8,
        ) {
            let [segment_number, hash_seed, first_index, last_index, last_term, used_len, events,
                min_append_ns, max_append_ns] = numbers;
            let footer = Footer {
                segment_number, hash_seed, first_index, last_index, last_term, used_len, events,
                min_append_ns, max_append_ns, segment_digest: digest, ..sample()
            };
            let mut page = page_of(&footer);
            prop_assert_eq!(Footer::decode(&page, 4), Ok(footer));
            page[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Footer::decode(&page, 4).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_footer_fails_without_panicking(bytes in prop::collection::vec(any::<u8>(), 0..400), pages: u32) {
            let mut page = page_of(&sample());
            page[8..8 + bytes.len()].copy_from_slice(&bytes);
            prop_assert!(Footer::decode(&page, pages).is_err());
            prop_assert!(Footer::decode(&bytes, pages).is_err());
        }
    }

    #[test]
    fn footer_encoding_matches_the_pinned_bytes() {
        let bytes = sample().encode();
        assert_eq!(bytes.len(), 304);
        assert_eq!(crc32c::crc32c(&bytes), PINNED);
        assert_eq!(bytes[..16], *b"SIERRIDX\x01\0\0\0\x19\0\0\0");
    }

    #[test]
    fn inconsistent_footers_are_rejected() {
        let refused = |change: fn(&mut Footer)| {
            let mut footer = sample();
            change(&mut footer);
            Footer::decode(&page_of(&footer), footer.pages).unwrap_err()
        };
        let content = |what| FooterError::Content { what };
        assert_eq!(refused(|f| f.offset_bits = 33), content("more than 32 offset bits"));
        let large = content("a section larger than the file");
        assert_eq!(refused(|f| f.sections[0].pages = 9), large);
        assert_eq!(refused(|f| f.sections[4].entries = 1), large);
        assert_eq!(refused(|f| f.sections[5].entries = 11), content("invalid filter parameters"));
        let page = page_of(&sample());
        assert_matches!(Footer::decode(&page, 5), Err(FooterError::Page(_)));
    }

    #[test]
    fn a_newer_format_gives_a_version_error() {
        let footer = sample();
        let mut body = footer.encode();
        body[8] = 3;
        let mut writer = PageWriter::new(7);
        writer.begin_section(Section::Footer);
        writer.put_bytes(&body);
        writer.end_section();
        let page = writer.finish().concat();
        assert_eq!(Footer::decode(&page, 1), Err(FooterError::Version { major: 3, minor: 0 }));
    }

    const PINNED: u32 = 3_462_813_994;
}
