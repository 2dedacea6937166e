//! Corrupts one page of an index file, and checks that stream reads and searches still return every event.
//!
//! A stream read prefetches index pages through a different code path than blocking lookups, so that path must verify
//! the pages too.

use std::collections::BTreeMap;

use sierradb::{Database, PartitionId, ReadRange, Search, StreamId};
use sierradb_protocol::Selector;

use super::bench::Bench;
use super::check::{same_items, succeeds};
use super::database::{open, seen};
use super::directory::{Directory, PAGE, span, used_len, wide};
use super::formats::{Log, Sizes, flip};
use crate::history::Seen;
use crate::oracle::filter::selects;
use crate::violation::Checked;

/// The number of rounds, each of which corrupts one index page.
const ROUNDS: usize = 4;
/// The number of bits flipped in the corrupted page.
const FLIPS: usize = 6;
/// The number of searches to run after reading all streams.
const SEARCHES: usize = 6;

pub(super) async fn drill(bench: &mut Bench, original: &Directory, logs: &[Log]) -> Checked {
    let names: Vec<&String> = original
        .files
        .keys()
        .filter(|name| name.ends_with(".idx") || name.ends_with(".sdx"))
        .collect();
    for _ in 0..ROUNDS {
        let Some(name) = bench.draw.pick(&names) else { return Ok(()) };
        let bytes = original.bytes(name);
        let page = bench.draw.below((wide(bytes.len()) / PAGE).max(1)) * PAGE;
        let used = used_len(span(bytes, page, PAGE / 2)).max(1);
        let mut copy = original.clone();
        for _ in 0..FLIPS {
            let (at, bit) = (page + bench.draw.below(used), bench.draw.below(8));
            copy.edit(name, |file| flip(file, at, bit));
        }
        bench.load(&copy);
        load_streams(bench, Sizes::of(original), logs).await?;
    }
    Ok(())
}

async fn load_streams(bench: &mut Bench, sizes: Sizes, logs: &[Log]) -> Checked {
    let mut streams: BTreeMap<_, Vec<Seen>> = BTreeMap::new();
    for event in logs.iter().flat_map(Log::visible_events) {
        streams.entry((event.partition, &event.stream)).or_default().push(event.clone());
    }
    let database = succeeds("index-page/open", open(bench, sizes).await)?;
    for ((partition, stream), stored) in streams {
        let Ok(stream) = StreamId::from_bytes(stream.clone()) else { continue };
        let mut found = Vec::new();
        // Read in a loop, because a batch may end early at the corrupt index page. The next read then rebuilds the
        // index.
        loop {
            let rest = ReadRange::from(wide(found.len()), usize::MAX);
            let batch = database.read_stream(PartitionId::new(partition), &stream, rest).await;
            let batch = succeeds("index-page/read", batch)?;
            let is_last = !batch.has_more || batch.events.is_empty();
            found.extend(batch.events.into_iter().map(seen));
            if is_last {
                break;
            }
        }
        same_items("index-page/events", &found, &stored)?;
    }
    for _ in 0..SEARCHES {
        let Some(log) = bench.draw.pick(logs) else { break };
        let events: Vec<&Seen> = log.visible_events().collect();
        let Some(sample) = bench.draw.pick(&events) else { continue };
        let mut selector = Selector::new();
        match sample.tags.first() {
            Some(tag) => selector.tags.push(tag.clone()),
            None if bench.draw.chance(1, 2) => selector.names.push(sample.name.clone()),
            None => selector.prefixes.push(sample.stream.clone()),
        }
        let is_match = |it: &&Seen| it.partition == sample.partition && selects(&selector, it);
        let stored: Vec<Seen> = events.iter().copied().filter(is_match).cloned().collect();
        same_items(
            "index-page/matches",
            &search(&database, sample.partition, selector).await?,
            &stored,
        )?;
    }
    database.close().await;
    Ok(())
}

async fn search(database: &Database, partition: u16, selector: Selector) -> Checked<Vec<Seen>> {
    let (search, mut found, mut next) = (Search::new(selector), Vec::new(), 0);
    loop {
        let page = database
            .search(PartitionId::new(partition), &search, ReadRange::from(next, usize::MAX))
            .await;
        let page = succeeds("index-page/search", page)?;
        found.extend(page.events.into_iter().map(seen));
        if !page.has_more || page.next <= std::mem::replace(&mut next, page.next) {
            return Ok(found);
        }
    }
}
