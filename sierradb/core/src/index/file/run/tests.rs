use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use proptest::prelude::*;
use sierradb_io::sim::search_size;
use sierradb_io::{File, Prng};

use super::footer::RunFooter;
use super::*;
use crate::base::feed::Feed;
use crate::base::hash::{event_id_hash, stream_hash};
use crate::cache::testing::{MemDisk, MemFile};
use crate::index::file::entries::StreamEntry;
use crate::index::file::footer::{FooterError, Format};
use crate::index::file::page::{KeyKind, PAGE_LEN, PageId};
use crate::index::file::page_reader::IndexError;
use crate::index::lookup::file_search::FileSearch;
use crate::index::lookup::sources::{IndexFile, IndexSource, SealedSegments};
use crate::index::lookup::{DataFile, SealedSegment, SegmentSet, Segments};
use crate::index::testing::{SEED, Sample, Shape, cache, open, poll_once};
use crate::segment::view::SegmentView;

const SMALL: Shape = Shape { frames: 100, partitions: 3, streams: 40, events_per_frame: 3 };
const ALL: Span = Span { first: 1, last: 4 };

impl MergeOutput for MemFile {
    async fn put(&mut self, pages: Bytes) -> Result<(), MergeError> {
        self.change(|bytes| bytes.extend_from_slice(&pages));
        Ok(())
    }

    fn file(&self) -> &dyn File {
        self
    }
}

/// Builds sample segments 1 to `count` with their indexes. Segment 2's index has format 1. If `seed` is odd, segment
/// 3's index stores only 32-bit id hashes.
fn segments(seed: u64, count: u64, shape: Shape) -> (Vec<Sample>, SealedSegments) {
    let made = (1..=count).map(|number| {
        let mut sample = Sample::new(seed.wrapping_mul(1_000).wrapping_add(number), shape);
        sample.options.segment_number = number;
        match number {
            2 => sample.options.format = Format::V1,
            3 if seed % 2 == 1 => sample.options.segment_size = 1 << 35,
            _ => {}
        }
        let raw = Arc::new(MemFile::new(Vec::new()));
        let file = DataFile::new(number, SegmentView::new(raw), cache(0), 0);
        let index = open(sample.build(), None).1.unwrap();
        (sample, Arc::new(SealedSegment { file, index }))
    });
    let (samples, segments) = made.unzip();
    (samples, SealedSegments::new(segments))
}

fn merged(sealed: &SealedSegments, span: Span) -> Vec<u8> {
    let mut file = MemFile::new(Vec::new());
    poll_once(merge(sealed, span, &mut file)).unwrap();
    file.content()
}

/// Opens `bytes` as a merged index file, loads its readable filters, and adds it to `sealed`.
fn add(sealed: &mut SealedSegments, span: Span, bytes: Vec<u8>) -> Result<(), IndexError> {
    let disk = MemDisk::default();
    disk.put(format!("/b/{}", span.file_name()), bytes);
    let segments = sealed.segments_in(span).unwrap();
    let run = poll_once(Run::open(&disk, Path::new("/b"), span, segments, cache(64 << 20)))?;
    let mut source = IndexSource::new(IndexFile::Run(Arc::new(run)));
    for keys in KeyKind::ALL {
        source.set_filter(keys, poll_once(source.index.read_filter(keys)).ok());
    }
    assert!(sealed.add(source));
    Ok(())
}

/// Completes one search step, which may yield once.
fn run_step<T>(step: impl Future<Output = T>) -> T {
    let mut step = std::pin::pin!(step);
    step.as_mut().now_or_never().unwrap_or_else(|| poll_once(step))
}

/// Lookup results in two maps: from stream hash to (segment, stream entry) pairs, and from event id hash to (segment,
/// frame offset) pairs.
type LookupResults = (BTreeMap<u64, Vec<(u64, StreamEntry)>>, BTreeMap<u64, Vec<(u64, u64)>>);

fn look_up_all(samples: &[Sample], sealed: &SealedSegments, step: usize) -> LookupResults {
    let none = Segments::default();
    let set = SegmentSet::new(0, 1, SEED, Arc::new(Feed::new(1)), none);
    let (mut streams, mut ids) = LookupResults::default();
    for (frame, events) in samples.iter().flat_map(|sample| &sample.frames).step_by(step) {
        for event in events {
            let hash = stream_hash(SEED, frame.partition, &event.stream);
            let (mut search, mut parts) = (FileSearch::new(&set, sealed), Vec::new());
            while let Some(found) = run_step(search.next_parts(hash)).unwrap() {
                parts.extend(found.iter().rev().map(|it| (it.segment.file.number, it.entry)));
            }
            streams.insert(hash, parts);
            let (mut search, hash) =
                (FileSearch::new(&set, sealed), event_id_hash(SEED, &event.id));
            while let Some(found) = run_step(search.next_frames(&event.id, hash)).unwrap() {
                let found = found.iter().map(|(segment, offset)| (segment.file.number, *offset));
                ids.entry(hash).or_default().extend(found);
            }
        }
    }
    (streams, ids)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(search_size(8, 32)) })]
    #[test]
    fn merging_in_stages_preserves_lookups_and_gives_the_same_file_as_one_merge(seed: u64, frames in 0_u64..200) {
        let (samples, mut sealed) = segments(seed, 5, Shape { frames, ..SMALL });
        let (expected, direct) = (look_up_all(&samples, &sealed, 1), merged(&sealed, ALL));
        for span in [Span { first: 3, last: 4 }, Span { first: 1, last: 2 }, ALL] {
            prop_assert_eq!(sealed.mergeable_spans(2).next(), Some(span));
            let bytes = merged(&sealed, span);
            prop_assert!(span != ALL || bytes == direct);
            add(&mut sealed, span, bytes).unwrap();
            prop_assert!(look_up_all(&samples, &sealed, 1) == expected);
            prop_assert!(sealed.runs().all(|run| !run.has_failed()));
        }
        prop_assert_eq!((sealed.sources().len(), sealed.mergeable_spans(2).next()), (2, None));
    }

    #[test]
    fn bit_flip_in_a_merged_index_never_changes_a_lookup_result(at: prop::sample::Index, bit in 0_u8..8) {
        let (samples, mut sealed) = segments(1, 4, SMALL);
        let (expected, mut bytes) = (look_up_all(&samples, &sealed, 1), merged(&sealed, ALL));
        *at.get_mut(&mut bytes) ^= 1_u8 << bit;
        if add(&mut sealed, ALL, bytes).is_ok() {
            prop_assert!(look_up_all(&samples, &sealed, 1) == expected);
            let lacks_filter = KeyKind::ALL.iter().any(|keys| !sealed.sources()[0].has_filter(*keys));
            prop_assert!(lacks_filter || sealed.runs().all(|run| run.has_failed()), "not noticed");
        }
    }

    #[test]
    fn forged_pages_with_valid_checksums_do_not_cause_a_panic(
        page: prop::sample::Index,
        edits in prop::collection::vec((6_usize..170, any::<u8>()), 1..8),
    ) {
        let (samples, mut sealed) = segments(1, 4, SMALL);
        let mut bytes = merged(&sealed, ALL);
        let page = page.index(bytes.len() / PAGE_LEN);
        let forged = &mut bytes[page * PAGE_LEN..][..PAGE_LEN];
        edits.iter().for_each(|(at, byte)| forged[*at] = *byte);
        PageId { segment_number: ALL.checksum_id(), page: page.try_into().unwrap() }.write_checksum(forged);
        if add(&mut sealed, ALL, bytes).is_ok() {
            look_up_all(&samples, &sealed, 1); // results from a forged page may be wrong
        }
    }
}

#[test]
fn a_multi_part_filter_has_no_false_negatives_and_few_false_positives() {
    let (samples, mut sealed) =
        segments(2, 4, Shape { frames: 2_000, streams: 3_000, events_per_frame: 40, ..SMALL });
    assert!(samples.iter().map(Sample::event_count).sum::<u64>() > 140_000);
    let (expected, bytes) = (look_up_all(&samples, &sealed, 50), merged(&sealed, ALL));
    add(&mut sealed, ALL, bytes).unwrap();
    assert!(look_up_all(&samples, &sealed, 50) == expected);
    let filter = poll_once(sealed.sources()[0].index.read_filter(KeyKind::Events)).unwrap();
    assert!(samples.iter().flat_map(Sample::hashes).all(|(hash, _)| !filter.excludes(hash)));
    let mut prng = Prng::new(1);
    assert!((0..10_000).filter(|_| !filter.excludes(prng.next_u64())).count() < 80);
}

#[test]
fn the_entries_of_one_stream_can_span_several_pages() {
    let (samples, mut sealed) =
        segments(2, 256, Shape { frames: 3, partitions: 1, streams: 2, ..SMALL });
    let expected = look_up_all(&samples, &sealed, 100);
    assert!(expected.0.values().all(|parts| parts.len() > 200));
    while let Some(span) = { sealed.mergeable_spans(16).next() } {
        let bytes = merged(&sealed, span);
        add(&mut sealed, span, bytes).unwrap();
    }
    assert_eq!(sealed.sources().len(), 1);
    assert!(look_up_all(&samples, &sealed, 100) == expected);
}

#[test]
fn footer_with_too_many_offset_bits_or_a_section_outside_the_file_is_rejected() {
    let bytes = merged(&segments(1, 4, SMALL).1, ALL);
    let last = bytes.len() / PAGE_LEN - 1;
    let place = PageId { segment_number: ALL.checksum_id(), page: last.try_into().unwrap() };
    // After the 8-byte page header: the offset bits, and the high byte of the first section's page count.
    for at in [8 + 12, 8 + 31] {
        let mut page = bytes[last * PAGE_LEN..].to_vec();
        page[at] = 33;
        place.write_checksum(&mut page);
        let invalid = FooterError::Content { what: "invalid sizes" };
        assert_eq!(RunFooter::decode(&page, place), Err(invalid));
    }
}

#[test]
fn merged_index_is_rejected_if_its_source_index_files_differ() {
    let ((_, mut sealed), (_, mut other)) = (segments(1, 4, SMALL), segments(2, 4, SMALL));
    let bytes = merged(&sealed, ALL);
    assert_matches!(add(&mut other, ALL, bytes.clone()), Err(IndexError::Mismatch { .. }));
    add(&mut sealed, ALL, bytes).unwrap();
    sealed.replace(&segments(1, 4, SMALL).1[2]);
    assert!(!sealed.runs().next().unwrap().has_failed(), "the same file again");
    sealed.replace(&other[2]);
    assert!(sealed.runs().next().unwrap().has_failed());
}

#[test]
fn merged_index_encoding_matches_the_pinned_hash() {
    let bytes = merged(&segments(1, 4, SMALL).1, ALL);
    assert_eq!(xxhash_rust::xxh3::xxh3_64(&bytes), 885_434_079_275_430_223);
}

#[test]
fn only_valid_merged_index_file_names_are_parsed() {
    assert_eq!(Span::parse("0000000001-0000000004.idx"), Some(ALL));
    for name in
        ["0000000001.idx", "1-4.idx", "0000000004-0000000001.idx", "0000000001-0000070000.idx"]
    {
        assert_eq!(Span::parse(name), None, "{name}");
    }
}
