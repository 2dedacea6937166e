use bytes::Bytes;
use proptest::prelude::*;
use sierradb_protocol::PartitionId;
use uuid::Uuid;

use super::*;
use crate::base::event::{EventBatch, EventRecord, EventRef, EventVisitor};

const NAME: StreamName<'static> = StreamName { partition: 3, stream_id: b"order", hash: 7 };

fn cache(max_bytes: u64) -> StreamCache {
    let cache = StreamCache::default();
    cache.set_max_bytes(max_bytes);
    cache
}

fn event(version: u64, len: usize) -> EventRecord {
    EventRecord {
        event_id: Uuid::from_u64_pair(1, version),
        partition_key: Uuid::from_u128(5),
        partition_id: PartitionId::new(NAME.partition),
        transaction_id: Uuid::from_u64_pair(2, version),
        partition_sequence: 3 * version,
        stream_version: version,
        timestamp_ns: 1_000 + version,
        stream_id: Bytes::from_static(NAME.stream_id),
        event_name: format!("Event{version}").into(),
        metadata: vec![1; usize::try_from(version % 3).unwrap()].into(),
        payload: vec![version.to_le_bytes()[0]; len].into(),
        extensions: vec![2; usize::try_from(version % 2).unwrap()].into(),
    }
}

impl EventVisitor for FillBuffer<'_> {
    fn expect(&mut self, _: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.add(event);
    }
}

fn fill(cache: &StreamCache, events: impl Iterator<Item = EventRecord>) {
    EventBatch { events: events.collect(), has_more: false }
        .show(&mut FillBuffer::new(cache, NAME));
}

fn cached(cache: &StreamCache, version: u64) -> Option<EventRecord> {
    cache.get(NAME, version)?.events(version..u64::MAX).next().map(|event| event.to_record())
}

#[test]
fn adjacent_reads_merge_into_one_cache_entry_per_64_versions() {
    let cache = cache(1 << 20);
    fill(&cache, (10..20).map(|it| event(it, 9)));
    fill(&cache, (20..70).rev().map(|it| event(it, 9)));
    fill(&cache, (5..12).map(|it| event(it, 9)));
    let held = |version| cache.get(NAME, version).map(|entry| entry.versions());
    assert_eq!([4, 5, 63, 64, 70].map(held), [None, Some(5..64), Some(5..64), Some(64..70), None]);
    let extends = [0, 63, 64, 70, 71].map(|it| cache.should_extend(NAME.hash, it));
    assert_eq!(extends, [false, false, true, true, false]);
}

#[test]
fn commits_extend_a_cache_entry_at_most_eight_times_between_reads() {
    let cache = cache(1 << 20);
    fill(&cache, (0..3).map(|it| event(it, 9)));
    let extend_from = |first: u64| {
        let awaited = (first..1_000).take_while(|it| cache.should_extend(NAME.hash, *it));
        awaited.map(|it| fill(&cache, [event(it, 9)].into_iter())).count()
    };
    assert_eq!(extend_from(3), 8);
    assert!(cached(&cache, 10).is_some());
    assert_eq!(extend_from(11), 8);
}

#[test]
fn stream_hash_collision_is_a_cache_miss() {
    let cache = cache(1 << 20);
    fill(&cache, (0..3).map(|it| event(it, 9)));
    assert!(cache.get(StreamName { partition: 4, ..NAME }, 0).is_none());
    assert!(cache.get(StreamName { stream_id: b"orders", ..NAME }, 0).is_none());
}

#[test]
fn cache_entry_keeps_the_events_that_precede_an_oversized_event() {
    let cache = cache(1 << 20);
    fill(&cache, (0..66).map(|it| event(it, if it == 2 { 70_000 } else { 9 })));
    let is_cached = [1, 2, 3, 64].map(|it| cached(&cache, it).is_some());
    assert_eq!(is_cached, [true, false, false, true]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn stream_cache_returns_events_unchanged_and_stays_within_its_memory_budget(
        reads in prop::collection::vec((0..200_u64, 1..80_u64, any::<bool>()), 1..12),
        (scale, max_bytes) in (0..400_usize, 0..600_000_u64),
    ) {
        let cache = cache(max_bytes);
        let event = |version| event(version, scale * usize::try_from(version % 11).unwrap());
        for (first, count, is_backward) in reads {
            let versions = first..first + count;
            match is_backward {
                true => fill(&cache, versions.rev().map(event)),
                false => fill(&cache, versions.map(event)),
            }
        }
        for version in 0..280 {
            prop_assert!(cached(&cache, version).is_none_or(|it| it == event(version)));
        }
        let mut stats = StreamCacheStats::default();
        cache.add_stats(&mut stats);
        prop_assert!(stats.bytes <= max_bytes);
        cache.set_max_bytes(0);
        prop_assert!((0..280).all(|version| cached(&cache, version).is_none()));
    }
}
