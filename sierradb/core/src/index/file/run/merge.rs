//! Merges segment indexes, or smaller merged indexes, into one merged index file (a run).
//!
//! Keys are hashes, so a key range contains a predictable share of all entries. The merge reads one range at a time
//! from all inputs, sorts it and writes it. Filters are then built range by range from the output. Apart from the
//! fences (each page's first key prefix), memory use does not depend on the size of the run.
//!
//! The output depends only on the segments, not on intermediate runs, so a run can be verified by rebuilding it.

use bytes::Bytes;
use sierradb_io::{DiskError, File};

use super::footer::{KeySections, RunFooter, inputs_hash};
use super::span::Span;
use crate::base::knobs::{FILTER_PART_ENTRIES, MERGE_STEP_ENTRIES};
use crate::index::file::entries::{CHECK_WORD_AT, segment_in_run};
use crate::index::file::filter::{self, FilterShape, hash_range_index};
use crate::index::file::footer::Format;
use crate::index::file::layout::{hash_prefix, put_prefix_group};
use crate::index::file::page::{Extent, KeyKind, PAGE_LEN, PageWriter, Section};
use crate::index::file::page_reader::{IndexError, SectionReader};
use crate::index::file::sorted_pages::entry_key;
use crate::index::lookup::sources::{IndexFile, IndexSource, SealedSegments};

/// The total read-ahead budget of all inputs.
const READ_AHEAD_BYTES: usize = 4 << 20;

pub(crate) trait MergeOutput {
    fn put(&mut self, pages: Bytes) -> impl Future<Output = Result<(), MergeError>> + Send;

    /// Returns a file from which the pages written so far can be read back.
    fn file(&self) -> &dyn File;
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    #[error("the index of segments {span} cannot be read")]
    Input {
        span: Span,
        #[source]
        source: IndexError,
    },
    #[error("the merged index cannot be read")]
    Output(#[from] IndexError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{why}")]
    GivenUp { why: &'static str },
}

/// Merges the index files in `sealed` that cover the segments in `span`, and writes the result to `output`.
///
/// # Errors
/// Fails with [`MergeError`], after which the output must be discarded.
pub(crate) async fn merge(
    sealed: &SealedSegments,
    span: Span,
    output: &mut impl MergeOutput,
) -> Result<(), MergeError> {
    let found = sealed.sources_in(span).zip(sealed.segments_in(span));
    let (inputs, segments) = found.ok_or(MergeError::GivenUp { why: "its inputs have changed" })?;
    // Use the widest offset field of all inputs. A wider offset leaves fewer hash bits, and the merged file can keep
    // only the hash bits that every input has. Widths differ if a segment was indexed with corrupt frames.
    let offset_bits = inputs.iter().map(|input| input.index.offset_bits()).max().unwrap_or(0);
    let writer = PageWriter::new(span.checksum_id());
    let mut merge = Merge { inputs, span, offset_bits, writer, output };
    let events = merge.put_sections::<{ Section::RunEvents.entry_len() }>(KeyKind::Events).await?;
    let streams =
        merge.put_sections::<{ Section::RunStreams.entry_len() }>(KeyKind::Streams).await?;
    let footer = RunFooter { offset_bits, origin: inputs_hash(segments), events, streams };
    merge.put_section(Section::Footer, &footer.encode()).await.map(drop)
}

struct Merge<'a, O> {
    /// The indexes to merge, oldest first.
    inputs: &'a [IndexSource],
    span: Span,
    offset_bits: u8,
    writer: PageWriter,
    output: &'a mut O,
}

impl<O: MergeOutput> Merge<'_, O> {
    /// Writes all sections for `keys`, whose entries have `N` bytes.
    async fn put_sections<const N: usize>(
        &mut self,
        keys: KeyKind,
    ) -> Result<KeySections, MergeError> {
        let (entries, fences) = self.put_entries::<N>(keys).await?;
        let (fingerprints, shapes) = self.put_filter(keys, entries).await?;
        let shapes = self.put_section(Section::FilterShapes, &shapes).await?;
        let fences: Vec<u8> = fences.into_iter().flat_map(u32::to_le_bytes).collect();
        let fences = self.put_section(Section::Fences, &fences).await?;
        Ok(KeySections { entries, fingerprints, shapes, fences })
    }

    /// Writes the merged entries. Returns their page range and their fences (the first key prefix of each page).
    async fn put_entries<const N: usize>(
        &mut self,
        keys: KeyKind,
    ) -> Result<(Extent, Vec<u32>), MergeError> {
        let (mut cursors, mut count) = (Vec::new(), 0);
        for input in self.inputs {
            let sorted = input.index.sorted_pages(keys);
            count += sorted.extent.entries;
            let reader = sorted.pages.section_reader(sorted.section, sorted.extent);
            cursors.push(Cursor::new(
                reader.with_read_limit(READ_AHEAD_BYTES / PAGE_LEN / self.inputs.len()),
            ));
        }
        let steps = count.div_ceil(MERGE_STEP_ENTRIES.get());
        let (mut fences, mut entries) = (Vec::new(), Vec::<[u8; N]>::new());
        self.writer.begin_section(keys.run_section());
        for step in 0..steps {
            entries.clear();
            for (input, cursor) in self.inputs.iter().zip(&mut cursors) {
                let (index, span) = (&input.index, input.index.span());
                let change = EntryConverter::new(index, keys, self.span, self.offset_bits);
                let file = index.sorted_pages(keys).pages.file();
                let taken =
                    cursor.visit_range(file, step, steps, |it| entries.push(change.convert(it)));
                taken.await.map_err(|source| MergeError::Input { span, source })?;
            }

            entries.sort_by_key(|entry| (entry_key(entry), segment_in_run(entry)));
            for equal in
                entries.chunk_by(|a, b| hash_prefix(entry_key(a)) == hash_prefix(entry_key(b)))
            {
                let equal = equal.iter().map(|entry| (hash_prefix(entry_key(entry)), *entry));
                put_prefix_group(&mut self.writer, &mut fences, equal);
            }
            self.flush().await?;
        }
        let extent = self.writer.end_section();
        self.flush().await?;
        Ok((extent, fences))
    }

    /// Builds a filter over `entries` and writes its fingerprints. Returns their page range and the encoded parameters
    /// of each sub-filter.
    async fn put_filter(
        &mut self,
        keys: KeyKind,
        entries: Extent,
    ) -> Result<(Extent, Vec<u8>), MergeError> {
        let mut cursor =
            Cursor::new(SectionReader::new(self.span.checksum_id(), keys.run_section(), entries));
        let parts = entries.entries.div_ceil(FILTER_PART_ENTRIES.get());
        let offset_bits = keys.offset_bits(self.offset_bits);
        let (mut shapes, mut hashes) = (Vec::new(), Vec::new());
        self.writer.begin_section(keys.filter_section());
        for part in 0..parts {
            hashes.clear();
            let keep = |entry: &[u8]| hashes.push(entry_key(entry) >> offset_bits);
            cursor.visit_range(self.output.file(), part, parts, keep).await?;
            let (shape, fingerprints) = filter::build(&mut hashes).unzip();
            FilterShape::encode(shape, &mut shapes);
            self.writer.put_bytes(&fingerprints.unwrap_or_default());
            self.flush().await?;
        }
        Ok((self.writer.end_section(), shapes))
    }

    async fn put_section(&mut self, section: Section, bytes: &[u8]) -> Result<Extent, MergeError> {
        self.writer.begin_section(section);
        bytes.chunks(section.entry_len()).for_each(|entry| self.writer.put_entry(entry));
        let extent = self.writer.end_section();
        self.flush().await?;
        Ok(extent)
    }

    async fn flush(&mut self) -> Result<(), MergeError> {
        for pages in self.writer.take_finished() {
            self.output.put(pages).await?;
        }
        Ok(())
    }
}

/// Converts the entries of one input index to the layout of the merged index.
struct EntryConverter {
    /// The number of segments in the merged index that come before this input's first segment.
    segments_before: u16,
    /// The key bits to clear: those that are hash bits in the input index, but part of the wider offset field in the
    /// merged index.
    cleared: u64,
    lacks_check_word: bool,
}

impl EntryConverter {
    fn new(input: &IndexFile, keys: KeyKind, run: Span, offset_bits: u8) -> Self {
        let below = |bits| (1_u64 << keys.offset_bits(bits)) - 1;
        Self {
            segments_before: u16::try_from(input.span().first - run.first)
                .expect("a run has at most 4,096 segments"),
            cleared: below(offset_bits) ^ below(input.offset_bits()),
            lacks_check_word: keys == KeyKind::Streams && input.format() == Format::V1,
        }
    }

    fn convert<const N: usize>(&self, input: &[u8]) -> [u8; N] {
        let mut entry = [0; N];
        entry.iter_mut().zip(input).for_each(|(to, from)| *to = *from);
        if let Some(key) = entry.first_chunk_mut() {
            *key = (entry_key(input) & !self.cleared).to_le_bytes();
        }
        if let Some(word) = entry.get_mut(CHECK_WORD_AT).filter(|_| self.lacks_check_word) {
            word.fill(0);
        }
        let segment = segment_in_run(&entry).saturating_add(self.segments_before);
        if let Some(last) = entry.last_chunk_mut() {
            *last = segment.to_le_bytes();
        }
        entry
    }
}

/// Iterates over the entries of a section, one key range at a time.
struct Cursor {
    reader: SectionReader,
    read: Vec<u8>,
    /// The number of bytes of `read` that have been consumed.
    taken: usize,
}

impl Cursor {
    fn new(reader: SectionReader) -> Self {
        Self { reader, read: Vec::new(), taken: 0 }
    }

    /// Divides the key space into `count` equal ranges, and calls `each` for every unconsumed entry up to the end of
    /// range `nth`.
    async fn visit_range(
        &mut self,
        file: &dyn File,
        nth: u64,
        count: u64,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), IndexError> {
        loop {
            let rest = self.read.get(self.taken..).unwrap_or_default();
            for entry in rest.chunks_exact(self.reader.entry_len()) {
                if hash_range_index(entry_key(entry), count) > nth {
                    return Ok(());
                }
                each(entry);
                self.taken += entry.len();
            }
            self.read.clear();
            self.taken = 0;
            if !self.reader.read(file, &mut self.read).await? {
                return Ok(());
            }
        }
    }
}
