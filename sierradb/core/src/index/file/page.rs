//! The 4 KiB page, which is the unit of I/O and of checksumming in `.idx` files.
//!
//! | Off | Size | Field |
//! |--:|--:|---|
//! | 0 | 4 | CRC32C of segment number (u64), page number (u32) and bytes 4..4096 |
//! | 4 | 1 | section |
//! | 5 | 1 | page version, 1 |
//! | 6 | 2 | entries in the page; for sections of bytes: bytes used |
//! | 8 | 4088 | entries, then zeros |
//!
//! The segment and page numbers are checksummed but not stored. A page that was written to or read from the wrong
//! location therefore fails its checksum.

use bytes::{Bytes, BytesMut};

use super::filter::SHAPE_LEN;
use crate::index::secondary::postings::POSTING_LEN;
use crate::index::secondary::rows::CHUNK_LEN;

pub(crate) const PAGE_LEN: usize = 4096;
pub(crate) const HEADER_LEN: usize = 8;
/// The space for entries in a page.
pub(crate) const BODY_LEN: usize = PAGE_LEN - HEADER_LEN;
/// Version of the page header and of all entry layouts.
const PAGE_VERSION: u8 = 1;
/// The number of pages per output chunk while a file is built.
const CHUNK_PAGES: usize = 256;

const _: () = assert!(BODY_LEN.is_multiple_of(8));
const _: () = assert!(BODY_LEN <= 65_535);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Section {
    /// Maps the hashes of event ids and idempotency keys to frame offsets.
    Events,
    /// Maps each stream's hash to its first version, its event count and the position of its frame offset list.
    Streams,
    /// Frame offsets per stream.
    StreamPostings,
    /// Frame offsets per partition.
    PartitionPostings,
    /// Log index → term and offset.
    Log,
    /// The fingerprints of the membership filter for the hashes in [`Section::Events`].
    EventFilter,
    /// The fingerprints of the membership filter for the hashes in [`Section::Streams`].
    StreamFilter,
    /// For each partition: its first sequence, its event count and the position of its frame offset list.
    Partitions,
    /// A 32-bit prefix of the first key on each sorted page. A lookup searches these prefixes to find the page to read.
    Fences,
    /// The file's metadata and the extents of its sections.
    Footer,
    /// Like [`Section::Events`] in a merged file (a run), where each entry also names its segment.
    RunEvents,
    /// Like [`Section::Streams`] in a merged file (a run), where each entry also names its segment.
    RunStreams,
    /// In a merged index file: the parameters (`FilterShape`) of each part of a filter.
    FilterShapes,
    /// In a secondary index: the event sequences at which each tag and partition key occurs.
    Postings,
    /// In a secondary index: the names and categories of events.
    Rows,
    /// In a secondary index: its dictionaries, partitions and fences.
    Directory,
}

/// The kinds of keys that are looked up by hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Streams,
    Events,
}

impl KeyKind {
    /// Both kinds of keys, in priority order: a stream filter is more useful to keep in memory than an event filter.
    pub(crate) const ALL: [Self; 2] = [Self::Streams, Self::Events];

    /// Returns the section that stores this kind of key in a run (merged index file).
    pub(crate) const fn run_section(self) -> Section {
        match self {
            Self::Streams => Section::RunStreams,
            Self::Events => Section::RunEvents,
        }
    }

    pub(crate) const fn filter_section(self) -> Section {
        match self {
            Self::Streams => Section::StreamFilter,
            Self::Events => Section::EventFilter,
        }
    }

    /// Returns how many low bits of an entry's key store a frame offset instead of hash bits: the file's offset width
    /// `of_file` for events, and 0 for streams.
    pub(crate) const fn offset_bits(self, of_file: u8) -> u8 {
        match self {
            Self::Streams => 0,
            Self::Events => of_file,
        }
    }
}

impl Section {
    /// All sections of a segment's index but the footer, in the order of their tags.
    pub(crate) const IN_FOOTER: [Self; 9] = [
        Self::Events,
        Self::Streams,
        Self::StreamPostings,
        Self::PartitionPostings,
        Self::Log,
        Self::EventFilter,
        Self::StreamFilter,
        Self::Partitions,
        Self::Fences,
    ];

    /// Returns the byte that identifies the section in a page header.
    pub(crate) const fn tag(self) -> u8 {
        match self {
            Self::Events => 1,
            Self::Streams => 2,
            Self::StreamPostings => 3,
            Self::PartitionPostings => 4,
            Self::Log => 5,
            Self::EventFilter => 6,
            Self::StreamFilter => 7,
            Self::Partitions => 8,
            Self::Fences => 9,
            Self::Footer => 10,
            Self::RunEvents => 11,
            Self::RunStreams => 12,
            Self::FilterShapes => 13,
            Self::Postings => 14,
            Self::Rows => 15,
            Self::Directory => 16,
        }
    }

    pub(crate) const fn entry_len(self) -> usize {
        match self {
            Self::Events => 8,
            Self::Streams => 32,
            Self::RunEvents => 10,
            Self::RunStreams => 34,
            Self::FilterShapes => SHAPE_LEN,
            Self::Postings => POSTING_LEN,
            Self::Rows => CHUNK_LEN,
            Self::Log | Self::Partitions => 24,
            Self::Fences => 4,
            Self::StreamPostings
            | Self::PartitionPostings
            | Self::EventFilter
            | Self::StreamFilter
            | Self::Directory
            | Self::Footer => 1,
        }
    }

    /// Returns the maximum number of entries in a page.
    pub(crate) const fn capacity(self) -> usize {
        BODY_LEN / self.entry_len()
    }
}

impl std::fmt::Display for Section {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Events | Self::RunEvents => "events",
            Self::Streams | Self::RunStreams => "streams",
            Self::FilterShapes => "filter shapes",
            Self::Postings => "postings",
            Self::Rows => "rows",
            Self::Directory => "directory",
            Self::StreamPostings => "stream postings",
            Self::PartitionPostings => "partition postings",
            Self::Log => "log",
            Self::EventFilter => "event filter",
            Self::StreamFilter => "stream filter",
            Self::Partitions => "partitions",
            Self::Fences => "fences",
            Self::Footer => "footer",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PageError {
    #[error("truncated page: only {available} of {PAGE_LEN} bytes")]
    Short { available: usize },
    #[error("checksum mismatch (stored {stored:#010x}, actual {computed:#010x})")]
    Checksum { stored: u32, computed: u32 },
    #[error("unsupported page version {found}, expected {PAGE_VERSION}")]
    Version { found: u8 },
    #[error("section {found}, expected {expected}")]
    OtherSection { expected: u8, found: u8 },
    #[error("{found} entries exceed the page capacity of {capacity}")]
    Entries { found: usize, capacity: usize },
    #[error("{what}")]
    Content { what: &'static str },
}

pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = bytes.split_first_chunk::<N>()?;
    *bytes = tail;
    Some(*head)
}

/// The expected location of a page, which its checksum covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageId {
    /// The number of the segment that the index file belongs to, or `Span::checksum_id` for a merged index file.
    pub(crate) segment_number: u64,
    /// Number of the page in the file, from 0.
    pub(crate) page: u32,
}

impl PageId {
    /// Checksum of a page's bytes after the checksum field.
    fn checksum(self, rest: &[u8]) -> u32 {
        let mut place = [0; 12];
        if let Some((segment, page)) = place.split_first_chunk_mut::<8>() {
            *segment = self.segment_number.to_le_bytes();
            page.copy_from_slice(&self.page.to_le_bytes());
        }
        crc32c::crc32c_append(crc32c::crc32c(&place), rest)
    }

    pub(crate) fn write_checksum(self, page: &mut [u8]) {
        if let Some((crc, rest)) = page.split_first_chunk_mut::<4>() {
            *crc = self.checksum(rest).to_le_bytes();
        }
    }

    /// Verifies a page's length, checksum and version, but not its section.
    ///
    /// # Errors
    /// Fails with the first check that does not hold.
    pub(crate) fn verify(self, bytes: &[u8]) -> Result<(), PageError> {
        let short = PageError::Short { available: bytes.len() };
        if bytes.len() != PAGE_LEN {
            return Err(short);
        }
        let mut rest = bytes;
        let stored = u32::from_le_bytes(take(&mut rest).ok_or(short)?);
        let computed = self.checksum(rest);
        if stored != computed {
            return Err(PageError::Checksum { stored, computed });
        }
        match rest.get(1) {
            Some(&PAGE_VERSION) => Ok(()),
            found => Err(PageError::Version { found: found.copied().unwrap_or(0) }),
        }
    }
}

/// Returns the entry bytes of a page of `section`. The caller must have verified the page's checksum.
///
/// # Errors
/// Fails if the page is truncated, belongs to another section, or has an entry count above its capacity.
pub(crate) fn entries(bytes: &[u8], section: Section) -> Result<&[u8], PageError> {
    let short = PageError::Short { available: bytes.len() };
    let (head, body) = bytes.split_first_chunk::<HEADER_LEN>().ok_or(short)?;
    let [_, _, _, _, found, _, low, high] = *head;
    if found != section.tag() {
        return Err(PageError::OtherSection { expected: section.tag(), found });
    }
    let count = usize::from(u16::from_le_bytes([low, high]));
    let too_many = PageError::Entries { found: count, capacity: section.capacity() };
    if count > section.capacity() {
        return Err(too_many);
    }
    body.get(..count * section.entry_len()).ok_or(too_many)
}

/// Where a section lies in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Extent {
    pub(crate) first_page: u32,
    pub(crate) pages: u32,
    /// The number of entries in the section. For a section that stores raw bytes, this is its length in bytes.
    pub(crate) entries: u64,
}

impl Extent {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.first_page.to_le_bytes());
        out.extend(self.pages.to_le_bytes());
        out.extend(self.entries.to_le_bytes());
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            first_page: take(bytes).map(u32::from_le_bytes)?,
            pages: take(bytes).map(u32::from_le_bytes)?,
            entries: take(bytes).map(u64::from_le_bytes)?,
        })
    }

    /// Maps a position in a byte section to a page number and an offset in that page's body. The position is not
    /// checked against the section's end.
    pub(crate) fn locate(&self, position: u32) -> (u32, usize) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let page = u32::try_from(position / BODY_LEN).unwrap_or(u32::MAX);
        (self.first_page.saturating_add(page), position % BODY_LEN)
    }
}

/// Makes the pages of one file, section after section.
pub(crate) struct PageWriter {
    segment_number: u64,
    /// Finished chunks of encoded pages that the caller has not taken yet.
    done: Vec<Bytes>,
    chunk: BytesMut,
    next_page: u32,
    /// The encoded entries of the page that is currently being filled.
    body: Vec<u8>,
    section: Section,
    extent: Extent,
}

impl PageWriter {
    pub(crate) fn new(segment_number: u64) -> Self {
        Self {
            segment_number,
            done: Vec::new(),
            chunk: BytesMut::new(),
            next_page: 0,
            body: Vec::with_capacity(BODY_LEN),
            section: Section::Events,
            extent: Extent::default(),
        }
    }

    /// Starts writing `section`. The previous section must have been finished with `end_section`.
    pub(crate) fn begin_section(&mut self, section: Section) {
        assert!(self.body.is_empty(), "section {} has an open page", self.section);
        self.section = section;
        self.extent = Extent { first_page: self.next_page, pages: 0, entries: 0 };
    }

    pub(crate) fn has_room(&self, count: usize) -> bool {
        count.saturating_mul(self.section.entry_len()) <= BODY_LEN - self.body.len()
    }

    pub(crate) fn at_page_start(&self) -> bool {
        self.body.is_empty()
    }

    /// Appends one entry, on a new page if the open one is full.
    pub(crate) fn put_entry(&mut self, entry: &[u8]) {
        assert_eq!(entry.len(), self.section.entry_len(), "entry of section {}", self.section);
        self.body.extend_from_slice(entry);
        self.extent.entries += 1;
        if !self.has_room(1) {
            self.close_page();
        }
    }

    /// Appends `bytes` to the current section, which must store raw bytes. Continues on new pages as needed.
    pub(crate) fn put_bytes(&mut self, mut bytes: &[u8]) {
        assert_eq!(self.section.entry_len(), 1, "section {} has entries", self.section);
        while !bytes.is_empty() {
            let room = BODY_LEN - self.body.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.body.extend_from_slice(now);
            self.extent.entries += u64::try_from(now.len()).unwrap_or(0);
            bytes = later;
            if !self.has_room(1) {
                self.close_page();
            }
        }
    }

    /// Finishes the current page, if it has any entries, by adding its header and checksum.
    pub(crate) fn close_page(&mut self) {
        if self.body.is_empty() {
            return;
        }
        let count = self.body.len() / self.section.entry_len();
        let count = u16::try_from(count).expect("at most 4088, asserted above");
        let mut page = [0; PAGE_LEN];
        if let Some((head, body)) = page.split_first_chunk_mut::<HEADER_LEN>() {
            let [low, high] = count.to_le_bytes();
            *head = [0, 0, 0, 0, self.section.tag(), PAGE_VERSION, low, high];
            for (to, from) in body.iter_mut().zip(&self.body) {
                *to = *from;
            }
        }
        let place = PageId { segment_number: self.segment_number, page: self.next_page };
        place.write_checksum(&mut page);
        if self.chunk.capacity() == 0 {
            self.chunk.reserve(CHUNK_PAGES * PAGE_LEN);
        }
        self.chunk.extend_from_slice(&page);
        if self.chunk.len() == CHUNK_PAGES * PAGE_LEN {
            self.done.push(std::mem::take(&mut self.chunk).freeze());
        }
        self.body.clear();
        self.next_page += 1;
        self.extent.pages += 1;
    }

    /// Finishes the current section and returns its page range and entry count.
    pub(crate) fn end_section(&mut self) -> Extent {
        self.close_page();
        self.extent
    }

    pub(crate) fn next_page(&self) -> u32 {
        self.next_page
    }

    /// Returns all remaining pages, in large chunks.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        assert!(self.body.is_empty(), "section {} has an open page", self.section);
        self.take_finished()
    }

    pub(crate) fn take_finished(&mut self) -> Vec<Bytes> {
        if !self.chunk.is_empty() {
            self.done.push(self.chunk.split().freeze());
        }
        std::mem::take(&mut self.done)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLACE: PageId = PageId { segment_number: 7, page: 0 };

    fn one_page(section: Section, entries: &[u8]) -> Vec<u8> {
        let mut writer = PageWriter::new(7);
        writer.begin_section(section);
        entries.chunks(section.entry_len()).for_each(|entry| writer.put_entry(entry));
        writer.end_section();
        writer.finish().concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn page_entries_round_trip_and_every_bit_flip_is_detected(
            hashes in prop::collection::vec(any::<u64>(), 1..511),
            bit in 0..PAGE_LEN * 8,
        ) {
            let body: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
            let mut page = one_page(Section::Events, &body);
            prop_assert_eq!(PLACE.verify(&page), Ok(()));
            prop_assert_eq!(entries(&page, Section::Events), Ok(body.as_slice()));
            page[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(PLACE.verify(&page).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_page_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..PAGE_LEN + 9)) {
            prop_assert!(PLACE.verify(&bytes).is_err());
            for section in Section::IN_FOOTER {
                if let Ok(found) = entries(&bytes, section) {
                    prop_assert!(found.len() <= BODY_LEN);
                }
            }
        }
    }

    #[test]
    fn page_with_the_wrong_page_number_segment_or_section_is_rejected() {
        let page = one_page(Section::Log, &[1; 24]);
        assert!(PageId { page: 1, ..PLACE }.verify(&page).is_err());
        assert!(PageId { segment_number: 8, ..PLACE }.verify(&page).is_err());
        let other_section = PageError::OtherSection { expected: 8, found: 5 };
        assert_eq!(entries(&page, Section::Partitions), Err(other_section));
    }

    #[test]
    fn a_newer_page_version_gives_a_version_error() {
        let mut page = one_page(Section::Log, &[1; 24]);
        page[5] = 2;
        let crc = PLACE.checksum(&page[4..]);
        page[..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(PLACE.verify(&page), Err(PageError::Version { found: 2 }));
    }

    #[test]
    fn page_encoding_matches_the_pinned_bytes() {
        let page = one_page(Section::Fences, &[0xa1, 0xa2, 0xa3, 0xa4]);
        assert_eq!(page[4..13], [9, 1, 1, 0, 0xa1, 0xa2, 0xa3, 0xa4, 0]);
        assert_eq!(page[..4], PINNED_CRC);
        assert!(page[13..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn byte_sections_span_pages_and_report_their_extent() {
        let mut writer = PageWriter::new(7);
        writer.begin_section(Section::StreamPostings);
        let bytes: Vec<u8> =
            (0..2 * BODY_LEN + 5).map(|i| u8::try_from(i % 253).unwrap()).collect();
        bytes.chunks(1000).for_each(|part| writer.put_bytes(part));
        assert_eq!(writer.end_section(), Extent { first_page: 0, pages: 3, entries: 2 * 4088 + 5 });
        writer.begin_section(Section::Log);
        assert_eq!(writer.end_section(), Extent { first_page: 3, pages: 0, entries: 0 });
        let file = writer.finish().concat();
        let mut read = Vec::new();
        for (number, page) in (0..).zip(file.chunks(PAGE_LEN)) {
            PageId { page: number, ..PLACE }.verify(page).unwrap();
            read.extend_from_slice(entries(page, Section::StreamPostings).unwrap());
        }
        assert_eq!(read, bytes);
    }

    const PINNED_CRC: [u8; 4] = [160, 89, 20, 27];
}
