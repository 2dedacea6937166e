use std::cell::Cell;
use std::future::{pending, ready};

use futures_util::FutureExt;
use proptest::prelude::*;

use super::*;

const BLOCK: u64 = 4096;

fn cache(blocks: u64) -> BlockCache {
    let capacity_bytes = blocks * (BLOCK + ENTRY_OVERHEAD);
    BlockCache::new(CacheOptions { capacity_bytes, block_bytes: 4096 })
}

fn block(tag: u8) -> Bytes {
    Bytes::from(vec![tag; 4096])
}

fn key(file: u64, block: u64) -> BlockKey {
    BlockKey { file: FileId(file), block }
}

#[test]
fn frames_of_one_file_spread_over_all_shards_and_invalidation_removes_them_all() {
    let cache = cache(1_024);
    for nth in 0..4_096 {
        load_now(&cache, key(0, (1 << 63) | (nth * 448)), 1);
    }
    assert_eq!((cache.shards.len() as u64, cache.stats().entries), (MAX_CACHE_SHARDS.get(), 1_024));
    cache.invalidate(FileId(0));
    assert_eq!((cache.stats().entries, cache.stats().bytes), (0, 0));
}

fn load_now(cache: &BlockCache, key: BlockKey, tag: u8) -> Bytes {
    let load = || ready(Ok::<_, ()>(block(tag)));
    cache.get_or_load(key, load).now_or_never().expect("nothing to wait for").unwrap()
}

#[test]
fn a_cached_block_is_not_loaded_again() {
    let cache = cache(4);
    assert_eq!(load_now(&cache, key(1, 1), 7), block(7));
    assert_eq!(load_now(&cache, key(1, 1), 8), block(7), "the second load must not run");
    assert_eq!(cache.get(key(1, 2)), None);
    let stats = cache.stats();
    assert_eq!((stats.hits, stats.misses, stats.entries), (1, 1, 1));
    assert_eq!(stats.bytes, BLOCK + ENTRY_OVERHEAD);
}

#[test]
fn eviction_prefers_a_block_without_a_recent_hit() {
    let cache = cache(2);
    load_now(&cache, key(1, 0), 0);
    load_now(&cache, key(1, 1), 1);
    assert!(cache.get(key(1, 0)).is_some());
    load_now(&cache, key(1, 2), 2);
    assert!(cache.get(key(1, 0)).is_some(), "touched");
    assert!(cache.get(key(1, 1)).is_none(), "untouched");
    assert_eq!(cache.stats().evictions, 1);
}

#[test]
fn concurrent_misses_share_one_load() {
    let cache = cache(4);
    let BlockLookup::Load(flight) = cache.get_or_claim(key(1, 1)) else {
        panic!("nobody loads it yet")
    };
    let loads = Cell::new(0);
    let load = || {
        loads.set(loads.get() + 1);
        ready(Ok::<_, ()>(block(9)))
    };
    let mut second = Box::pin(cache.get_or_load(key(1, 1), load));
    let mut third = Box::pin(cache.get_or_load(key(1, 1), load));
    assert_eq!((second.as_mut().now_or_never(), third.as_mut().now_or_never()), (None, None));
    flight.complete(block(5));
    assert_eq!(second.now_or_never(), Some(Ok(block(5))));
    assert_eq!(third.now_or_never(), Some(Ok(block(5))));
    assert_eq!((loads.get(), cache.stats().joins), (0, 2));
}

#[test]
fn another_reader_loads_the_block_after_a_failed_or_cancelled_load() {
    let cache = cache(4);
    let failed = cache.get_or_load(key(1, 1), || ready(Err::<Bytes, _>("disk")));
    assert_eq!(failed.now_or_never(), Some(Err("disk")));

    let mut dropped = Box::pin(cache.get_or_load(key(1, 1), pending::<Result<Bytes, ()>>));
    assert_eq!(dropped.as_mut().now_or_never(), None);
    let mut waiting = Box::pin(cache.get_or_load(key(1, 1), || ready(Ok::<_, ()>(block(3)))));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    drop(dropped);
    assert_eq!(waiting.now_or_never(), Some(Ok(block(3))));
}

#[test]
fn block_load_started_before_a_file_invalidation_is_not_cached() {
    let cache = cache(4);
    load_now(&cache, key(1, 0), 1);
    load_now(&cache, key(2, 0), 2);
    let BlockLookup::Load(old) = cache.get_or_claim(key(1, 1)) else {
        panic!("nobody loads it yet")
    };
    cache.invalidate(FileId(1));
    let BlockLookup::Load(new) = cache.get_or_claim(key(1, 1)) else {
        panic!("the old load is void")
    };
    old.complete(block(8));
    assert_eq!(cache.get(key(1, 1)), None, "landed with bytes from before");
    new.complete(block(9));
    assert_eq!(cache.get(key(1, 1)), Some(block(9)));
    assert_eq!(cache.get(key(1, 0)), None);
    assert_eq!(cache.get(key(2, 0)), Some(block(2)));
    assert_eq!(cache.stats().entries, 2);
}

#[test]
fn a_cache_smaller_than_a_block_still_serves_reads() {
    let cache = BlockCache::new(CacheOptions { capacity_bytes: 100, block_bytes: 1 });
    assert_eq!(cache.block_len(), 4096);
    assert_eq!(load_now(&cache, key(1, 1), 7), block(7));
    assert_eq!(load_now(&cache, key(1, 1), 8), block(8));
    assert_eq!(cache.stats().bytes, 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn lookups_return_the_loaded_bytes_and_memory_stays_within_capacity(
        blocks in 1_u64..200,
        steps in prop::collection::vec((0_u64..3, 0_u64..60, 0_u8..12), 1..300),
    ) {
        let cache = cache(blocks);
        let capacity = blocks * (BLOCK + ENTRY_OVERHEAD);
        for (file, number, action) in steps {
            let tag = u8::try_from(file * 60 + number).unwrap();
            match action {
                0 => cache.invalidate(FileId(file)),
                1..=4 => if let Some(found) = cache.get(key(file, number)) {
                    prop_assert_eq!(found, block(tag));
                },
                _ => prop_assert_eq!(load_now(&cache, key(file, number), tag), block(tag)),
            }
            let stats = cache.stats();
            prop_assert!(stats.bytes <= capacity);
            prop_assert_eq!(stats.bytes, stats.entries * (BLOCK + ENTRY_OVERHEAD));
        }
    }
}
