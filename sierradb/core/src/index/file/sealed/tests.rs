use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use proptest::prelude::*;
use sierradb_io::Prng;

use super::super::layout::hash_prefix;
use super::super::page::PAGE_LEN;
use super::super::sorted_pages::candidate_pages;
use super::*;
use crate::base::hash::{check_word, event_id_hash, second_hash, stream_hash};
use crate::index::testing::{KEY, SEED, Sample, Shape, open, poll_once};

const SMALL: Shape = Shape { frames: 150, partitions: 3, streams: 20, events_per_frame: 4 };
/// A segment large enough that the main sections of its index span several pages.
const LARGE: Shape = Shape { frames: 12_000, partitions: 5, streams: 900, events_per_frame: 3 };

fn shapes() -> impl Strategy<Value = Shape> {
    (0_u64..400, 1_u64..6, 1_u64..200, 1_u64..12).prop_map(
        |(frames, partitions, streams, events_per_frame)| Shape {
            frames,
            partitions,
            streams,
            events_per_frame,
        },
    )
}

fn ids_agree(index: &SealedIndex, sample: &Sample) -> Result<(), IndexError> {
    for (hash, offsets) in sample.hashes() {
        let found = poll_once(index.event_offsets(hash))?;
        assert_eq!(found, offsets.into_iter().collect::<Vec<_>>(), "hash {hash:x}");
    }
    Ok(())
}

/// Checks each stream's entry against the sample, as well as its whole offset list and a random slice of it.
fn streams_agree(index: &SealedIndex, sample: &Sample, prng: &mut Prng) -> Result<(), IndexError> {
    for ((partition, id), (first_version, offsets)) in sample.streams() {
        let hash = stream_hash(SEED, partition, &id);
        let found = poll_once(index.stream_entries(hash))?;
        let [entry] = found[..] else { panic!("one entry for {id:?}, not {found:?}") };
        let count = u32::try_from(offsets.len()).unwrap();
        assert_eq!((entry.first_version, entry.count), (first_version, count));
        let check = check_word(second_hash(SEED, partition, &id), Some(&KEY));
        assert_eq!((entry.first_offset, entry.check), (offsets[0], check));
        assert_eq!(poll_once(index.stream_offsets(&entry, 0, u32::MAX))?, offsets);
        let (from, want) = (prng.below(u64::from(count) + 2), prng.below(300));
        let from = u32::try_from(from).unwrap();
        let found = poll_once(index.stream_offsets(&entry, from, u32::try_from(want).unwrap()))?;
        let expected = offsets.iter().skip(usize::try_from(from).unwrap());
        let expected: Vec<u64> = expected.take(usize::try_from(want).unwrap()).copied().collect();
        assert_eq!(found, expected);
        assert!(poll_once(index.stream_entries(stream_hash(SEED, partition + 1, &id)))?.is_empty());
    }
    Ok(())
}

fn partitions_agree(
    index: &SealedIndex,
    sample: &Sample,
    prng: &mut Prng,
) -> Result<(), IndexError> {
    let partitions = sample.partitions();
    for number in 0..20 {
        let Some((first_sequence, offsets)) = partitions.get(&number) else {
            assert_eq!(index.partition(number), None);
            continue;
        };
        let entry = index.partition(number).unwrap();
        let count = u32::try_from(offsets.len()).unwrap();
        assert_eq!((entry.first_sequence, entry.count), (*first_sequence, count));
        assert_eq!(entry.first_offset, offsets[0]);
        let mut found = Vec::new();
        while found.len() < offsets.len() {
            let from = u32::try_from(found.len()).unwrap();
            let want = u32::try_from(prng.between(1, 700)).unwrap();
            found.extend(poll_once(index.partition_offsets(&entry, from, want))?);
        }
        assert_eq!(&found, offsets);
        assert!(poll_once(index.partition_offsets(&entry, count, 9))?.is_empty());
    }
    Ok(())
}

fn log_agrees(index: &SealedIndex, sample: &Sample) -> Result<(), IndexError> {
    for (frame, _) in &sample.frames {
        let found = poll_once(index.log_position(frame.index))?.expect("the segment has the index");
        assert!(found.index <= frame.index && frame.index - found.index < 64);
        assert_eq!(found.term, frame.term);
        let nth = usize::try_from(found.index - sample.options.first_index).unwrap();
        assert_eq!(found.offset, sample.frames[nth].0.offset);
    }
    assert_eq!(poll_once(index.log_position(sample.options.first_index - 1))?, None);
    assert_eq!(poll_once(index.log_position(sample.end.last_index + 1))?, None);
    Ok(())
}

fn everything_agrees(index: &SealedIndex, sample: &Sample, seed: u64) -> Result<(), IndexError> {
    let mut prng = Prng::new(seed);
    ids_agree(index, sample)?;
    streams_agree(index, sample, &mut prng)?;
    partitions_agree(index, sample, &mut prng)?;
    log_agrees(index, sample)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn index_lookups_match_a_reference_map(seed: u64, shape in shapes()) {
        let sample = Sample::new(seed, shape);
        let (_, index) = open(sample.build(), Some(sample.expected_segment()));
        let index = index.unwrap();
        everything_agrees(&index, &sample, seed).unwrap();
        prop_assert_eq!(poll_once(index.check()), Ok(()));
        let footer = index.footer();
        prop_assert_eq!(footer.frames, shape.frames);
        prop_assert_eq!(footer.events, sample.event_count());
        let times = sample.frames.iter().filter(|(_, events)| !events.is_empty());
        let times: Vec<u64> = times.map(|(frame, _)| frame.append_time_ns).collect();
        prop_assert_eq!(footer.min_append_ns, times.first().copied().unwrap_or(0));
        prop_assert_eq!(footer.max_append_ns, times.last().copied().unwrap_or(0));
    }

    #[test]
    fn index_lookups_after_any_bit_flip_either_fail_or_return_correct_results(
        seed in 0_u64..4, at in any::<prop::sample::Index>(), bit in 0_u8..8,
    ) {
        let sample = Sample::new(seed, SMALL);
        let mut bytes = sample.build();
        let at = at.index(bytes.len());
        bytes[at] ^= 1_u8 << bit;
        let (_, index) = open(bytes, Some(sample.expected_segment()));
        let Ok(index) = index else { return Ok(()) };
        prop_assert!(poll_once(index.check()).is_err(), "byte {} is in no page that is checked", at);
        // The helpers assert that every successful lookup is correct.
        let mut prng = Prng::new(seed);
        let page = u32::try_from(at / PAGE_LEN).unwrap();
        let answers = [
            ids_agree(&index, &sample),
            streams_agree(&index, &sample, &mut prng),
            partitions_agree(&index, &sample, &mut prng),
            log_agrees(&index, &sample),
        ];
        for error in answers.into_iter().filter_map(Result::err) {
            let IndexError::Corrupt { page: named, section, .. } = error else {
                panic!("{error}: not a damaged page");
            };
            prop_assert_eq!(named, page, "section {}", section);
        }
    }

    #[test]
    fn forged_pages_with_valid_checksums_do_not_cause_a_panic(
        seed in 0_u64..4,
        page in any::<prop::sample::Index>(),
        edits in prop::collection::vec((8_usize..200, any::<u8>()), 1..40),
    ) {
        let sample = Sample::new(seed, SMALL);
        let mut bytes = sample.build();
        let page = page.index(bytes.len() / PAGE_LEN - 1);
        let body = &mut bytes[page * PAGE_LEN..][..PAGE_LEN];
        edits.iter().for_each(|(at, byte)| body[*at] = *byte);
        let place = [&7_u64.to_le_bytes()[..], &u32::try_from(page).unwrap().to_le_bytes()].concat();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&place), &body[4..]);
        body[..4].copy_from_slice(&crc.to_le_bytes());
        let (_, index) = open(bytes, None);
        let Ok(index) = index else { return Ok(()) };
        // Results from a forged page may be wrong, so ignore them. This test only checks that the lookups do not panic.
        drop(poll_once(index.check()));
        for hash in sample.hashes().into_keys() {
            drop(poll_once(index.event_offsets(hash)));
        }
        for (partition, id) in sample.streams().into_keys() {
            let hash = stream_hash(SEED, partition, &id);
            for entry in poll_once(index.stream_entries(hash)).unwrap_or_default() {
                drop(poll_once(index.stream_offsets(&entry, 3, 1000)));
            }
            if let Some(entry) = index.partition(partition) {
                drop(poll_once(index.partition_offsets(&entry, 200, 1000)));
            }
        }
        drop(poll_once(index.log_position(sample.end.last_index)));
    }
}

#[test]
fn lookups_in_a_large_index_match_a_reference_map() {
    let sample = Sample::new(1, LARGE);
    let bytes = sample.build();
    let (_, index) = open(bytes, Some(sample.expected_segment()));
    let index = index.unwrap();
    for section in [Section::Events, Section::Streams, Section::StreamPostings, Section::Log] {
        assert!(index.footer().extent(section).pages > 1, "{section} has one page only");
    }
    everything_agrees(&index, &sample, 1).unwrap();
    assert_eq!(poll_once(index.check()), Ok(()));
}

#[test]
fn opening_an_index_reads_the_file_once_and_pins_little_memory() {
    let sample = Sample::new(1, LARGE);
    let (file, index) = open(sample.build(), Some(sample.expected_segment()));
    let index = index.unwrap();
    assert_eq!(file.reads(), 1);
    let events = usize::try_from(index.footer().events).unwrap();
    let growing = index.pinned_bytes() - size_of::<SealedIndex>();
    assert!(growing * 20 < events, "{growing} bytes pinned for {events} events");
}

#[test]
fn opening_an_index_with_many_partitions_takes_two_reads() {
    let shape = Shape { frames: 7_000, partitions: 5_000, streams: 2, events_per_frame: 1 };
    let sample = Sample::new(2, shape);
    let (file, index) = open(sample.build(), Some(sample.expected_segment()));
    let index = index.unwrap();
    assert_eq!(file.reads(), 2);
    partitions_agree(&index, &sample, &mut Prng::new(2)).unwrap();
    assert_eq!(poll_once(index.check()), Ok(()));
}

#[test]
fn filters_rule_out_most_absent_hashes() {
    let sample = Sample::new(1, LARGE);
    let (_, index) = open(sample.build(), None);
    let index = index.unwrap();
    let mut prng = Prng::new(77);
    let [of_streams, of_events] =
        KeyKind::ALL.map(|keys| poll_once(index.read_filter(keys)).unwrap());
    assert!(sample.hashes().into_keys().all(|hash| !of_events.excludes(hash)));
    let (mut events, mut streams) = (0, 0);
    for _ in 0..2_000 {
        let hash = prng.next_u64();
        events += usize::from(of_events.excludes(hash));
        streams += usize::from(of_streams.excludes(hash));
        assert_eq!(poll_once(index.event_offsets(hash)), Ok(vec![]));
        assert_eq!(poll_once(index.stream_entries(hash)), Ok(SmallVec::new()));
    }
    assert!(events > 1_970, "{events} of 2000 denied by the event filter");
    assert!(streams > 1_970, "{streams} of 2000 denied by the stream filter");
}

#[test]
fn uncached_lookup_of_an_existing_event_id_reads_one_page() {
    let sample = Sample::new(1, LARGE);
    let bytes = sample.build();
    let hashes: Vec<u64> = sample.hashes().into_keys().collect();
    // Reopen the index with an empty cache for each lookup, so that every read is cold.
    for hash in hashes.iter().step_by(100) {
        let (file, index) = open(bytes.clone(), None);
        let index = index.unwrap();
        let before = file.reads();
        assert_eq!(poll_once(index.event_offsets(*hash)).unwrap().len(), 1);
        assert_eq!(file.reads() - before, 1);
        assert_eq!(candidate_pages(&index.event_fences, hash_prefix(*hash)).len(), 1);
    }
}

#[test]
fn every_stored_event_hash_maps_to_exactly_one_index_page() {
    let sample = Sample::new(3, LARGE);
    let (_, index) = open(sample.build(), None);
    let index = index.unwrap();
    for hash in sample.hashes().into_keys() {
        assert_eq!(candidate_pages(&index.event_fences, hash_prefix(hash)).len(), 1, "{hash:x}");
    }
}

#[test]
fn lookup_finds_all_entries_of_a_repeated_event_id_across_several_pages() {
    let mut sample =
        Sample::new(4, Shape { frames: 1_500, partitions: 3, streams: 5, events_per_frame: 1 });
    let id = sample.frames.iter().find_map(|(_, events)| events.first()).unwrap().id;
    for (_, events) in &mut sample.frames {
        events.iter_mut().for_each(|event| event.id = id);
    }
    let (_, index) = open(sample.build(), None);
    let index = index.unwrap();
    let hash = event_id_hash(SEED, &id);
    assert!(candidate_pages(&index.event_fences, hash_prefix(hash)).len() > 1);
    ids_agree(&index, &sample).unwrap();
    assert_eq!(poll_once(index.check()), Ok(()));
}

#[test]
fn streams_whose_hashes_share_a_prefix_are_found_whichever_was_written_first() {
    let ids = ["stream-7303", "stream-55360"].map(str::as_bytes);
    let prefixes = ids.map(|id| hash_prefix(stream_hash(SEED, 0, id)));
    assert_eq!(prefixes[0], prefixes[1]);
    for renamed in [b"stream-0", b"stream-1"] {
        let mut sample = Sample::new(4, Shape { partitions: 1, streams: 2, ..SMALL });
        for event in sample.frames.iter_mut().flat_map(|(_, events)| events) {
            event.stream = ids[usize::from(event.stream == renamed)].to_vec();
        }
        let index = open(sample.build(), None).1.unwrap();
        everything_agrees(&index, &sample, 4).unwrap();
        assert_eq!(poll_once(index.check()), Ok(()));
    }
}

#[test]
fn index_that_does_not_match_its_segment_or_hash_seed_is_rejected() {
    let sample = Sample::new(1, SMALL);
    let bytes = sample.build();
    let good = sample.expected_segment();
    let refused = |expect| match open(bytes.clone(), Some(expect)).1 {
        Err(IndexError::Mismatch { field, .. }) => field,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(ExpectedSegment { segment_number: 8, ..good }), "segment number");
    assert_eq!(refused(ExpectedSegment { hash_seed: 1, ..good }), "hash seed");
    assert_eq!(refused(ExpectedSegment { used_len: good.used_len + 8, ..good }), "used length");
    assert_eq!(refused(ExpectedSegment { last_index: good.last_index + 1, ..good }), "last index");
    assert_eq!(refused(ExpectedSegment { end_chain: good.end_chain ^ 1, ..good }), "end chain");
}

#[test]
fn truncated_or_extended_index_file_is_rejected() {
    let bytes = Sample::new(1, SMALL).build();
    for len in (0..bytes.len()).step_by(1000).chain([bytes.len() - PAGE_LEN]) {
        assert!(open(bytes[..len].to_vec(), None).1.is_err(), "cut to {len}");
    }
    for more in [1, PAGE_LEN, 2 * PAGE_LEN] {
        let mut longer = bytes.clone();
        longer.resize(bytes.len() + more, 0);
        assert!(open(longer, None).1.is_err(), "{more} more");
    }
}

#[test]
fn swapped_pages_are_refused() {
    let sample = Sample::new(1, LARGE);
    let mut bytes = sample.build();
    let (left, right) = bytes.split_at_mut(PAGE_LEN);
    left.swap_with_slice(&mut right[..PAGE_LEN]);
    let (_, index) = open(bytes, Some(sample.expected_segment()));
    let index = index.unwrap();
    let corrupt = poll_once(index.check());
    assert_matches!(corrupt, Err(IndexError::Corrupt { section: Section::Events, page: 0, .. }));
    assert!(ids_agree(&index, &sample).is_err());
}

#[test]
fn read_failures_and_truncation_after_opening_give_errors() {
    let sample = Sample::new(1, SMALL);
    let (file, index) = open(sample.build(), None);
    let index = index.unwrap();
    let hash = *sample.hashes().first_key_value().unwrap().0;
    file.broken.store(true, SeqCst);
    assert_matches!(poll_once(index.event_offsets(hash)), Err(IndexError::Disk(_)));
    assert_matches!(poll_once(index.read_filter(KeyKind::Events)), Err(IndexError::Disk(_)));
    file.broken.store(false, SeqCst);
    file.change(|bytes| bytes.truncate(PAGE_LEN - 1));
    assert_matches!(poll_once(index.event_offsets(hash)), Err(IndexError::Corrupt { .. }));
}

#[test]
fn corrupt_index_page_does_not_affect_lookups_on_other_pages() {
    let sample = Sample::new(1, LARGE);
    let mut bytes = sample.build();
    bytes[100] ^= 1;
    let (_, index) = open(bytes, None);
    let index = index.unwrap();
    let (mut good, mut bad) = (0, 0);
    for (hash, offsets) in sample.hashes() {
        match poll_once(index.event_offsets(hash)) {
            Ok(found) => {
                assert_eq!(found, offsets.into_iter().collect::<Vec<_>>());
                good += 1;
            }
            Err(IndexError::Corrupt { section: Section::Events, page: 0, .. }) => bad += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!((400..=511).contains(&bad), "{bad} on the bad page");
    assert!(good > 10 * bad);
}

#[test]
fn dropping_an_index_removes_its_pages_from_the_block_cache() {
    let sample = Sample::new(1, SMALL);
    let cache = crate::index::testing::cache(1 << 20);
    let disk = crate::cache::testing::MemDisk::default();
    disk.put(crate::index::testing::PATH, sample.build());
    let path = Path::new(crate::index::testing::PATH);
    let index = poll_once(SealedIndex::open_from_disk(&disk, path, None, cache.clone())).unwrap();
    ids_agree(&index, &sample).unwrap();
    assert!(cache.stats().entries > 0);
    drop(index);
    assert_eq!(cache.stats().entries, 0);
}

#[test]
fn an_index_written_to_a_real_directory_opens_again() {
    let sample = Sample::new(6, SMALL);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(super::super::index_file::file_name(7));
    let index = sierradb_io::os::wait(async {
        let io = Io::os();
        let pages = vec![sample.build().into()];
        super::super::index_file::write(&io, dir.path(), 7, pages).await.unwrap();
        let cache = crate::index::testing::cache(1 << 20);
        let index =
            SealedIndex::open(&io, &path, Some(sample.expected_segment()), cache).await.unwrap();
        index.check().await.unwrap();
        index
    });
    assert_eq!(index.footer().events, sample.event_count());
}
