//! Corrupts one page of an index file, and checks that stream reads and searches still return every event.
//!
//! A stream read prefetches index pages through a different code path than blocking lookups, so that path must verify
//! the pages too.

use std::collections::BTreeMap;

use sierradb::internal::Engine;
use sierradb::{PartitionId, ReadRange, Search, StreamId};
use sierradb_protocol::Selector;

use super::check::{ensure_items_eq, ensure_ok};
use super::database::{open, to_seen_event};
use super::directory::{Directory, PAGE, clamped_slice, to_u64, used_len};
use super::formats::{Log, ManifestSizes, flip_bit};
use super::test_bench::TestBench;
use crate::history::SeenEvent;
use crate::oracle::filter::selector_matches;
use crate::violation::CheckResult;

/// The number of rounds, each of which corrupts one index page.
const ROUNDS: usize = 4;
const FLIPS: usize = 6;
const SEARCHES: usize = 6;

pub(super) async fn run(bench: &mut TestBench, original: &Directory, logs: &[Log]) -> CheckResult {
    let is_index = |name: &&String| name.ends_with(".idx") || name.ends_with(".sdx");
    let names: Vec<&String> = original.files.keys().filter(is_index).collect();
    for _ in 0..ROUNDS {
        let Some(name) = bench.rng.pick(&names) else { return Ok(()) };
        let bytes = original.bytes(name);
        let page = bench.rng.below((to_u64(bytes.len()) / PAGE).max(1)) * PAGE;
        let used = used_len(clamped_slice(bytes, page, PAGE / 2)).max(1);
        let mut copy = original.clone();
        for _ in 0..FLIPS {
            let (at, bit) = (page + bench.rng.below(used), bench.rng.below(8));
            copy.edit(name, |file| flip_bit(file, at, bit));
        }
        bench.load(&copy);
        check_reads(bench, ManifestSizes::read(original), logs).await?;
    }
    Ok(())
}

async fn check_reads(bench: &mut TestBench, sizes: ManifestSizes, logs: &[Log]) -> CheckResult {
    let mut streams: BTreeMap<_, Vec<SeenEvent>> = BTreeMap::new();
    for event in logs.iter().flat_map(Log::visible_events) {
        streams.entry((event.partition, &event.stream)).or_default().push(event.clone());
    }
    let database = ensure_ok("index-page/open", open(bench, sizes).await)?;
    for ((partition, stream), stored) in streams {
        let Ok(stream) = StreamId::from_bytes(stream.clone()) else { continue };
        let mut found = Vec::new();
        // Read in a loop, because a batch may end early at the corrupt index page. The next read then rebuilds the
        // index.
        loop {
            let rest = ReadRange::from(to_u64(found.len()), usize::MAX);
            let batch = database.read_stream(PartitionId::new(partition), &stream, rest).await;
            let batch = ensure_ok("index-page/read", batch)?;
            let is_last = !batch.has_more || batch.events.is_empty();
            found.extend(batch.events.into_iter().map(to_seen_event));
            if is_last {
                break;
            }
        }
        ensure_items_eq("index-page/events", &found, &stored)?;
    }
    for _ in 0..SEARCHES {
        let Some(log) = bench.rng.pick(logs) else { break };
        let events: Vec<&SeenEvent> = log.visible_events().collect();
        let Some(sample) = bench.rng.pick(&events) else { continue };
        let mut selector = Selector::new();
        match sample.tags.first() {
            Some(tag) => selector.tags.push(tag.clone()),
            None if bench.rng.chance(1, 2) => selector.names.push(sample.name.clone()),
            None => selector.prefixes.push(sample.stream.clone()),
        }
        let is_match =
            |it: &&SeenEvent| it.partition == sample.partition && selector_matches(&selector, it);
        let stored: Vec<SeenEvent> = events.iter().copied().filter(is_match).cloned().collect();
        let found = search(&database, sample.partition, selector).await?;
        ensure_items_eq("index-page/matches", &found, &stored)?;
    }
    database.close().await;
    Ok(())
}

async fn search(
    database: &Engine,
    partition: u16,
    selector: Selector,
) -> CheckResult<Vec<SeenEvent>> {
    let (search, mut found, mut next) = (Search::new(selector), Vec::new(), 0);
    loop {
        let rest = ReadRange::from(next, usize::MAX);
        let page = database.search(PartitionId::new(partition), &search, rest).await;
        let page = ensure_ok("index-page/search", page)?;
        found.extend(page.events.into_iter().map(to_seen_event));
        if !page.has_more || page.next <= std::mem::replace(&mut next, page.next) {
            return Ok(found);
        }
    }
}
