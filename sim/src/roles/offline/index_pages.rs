//! Corrupts one page of an index file, and requires that every stream still loads completely.
//!
//! A load requests its index pages ahead of time, on another path than lookups that wait. That path must verify them too.

use std::collections::BTreeMap;

use sierradb::{PartitionId, ReadRange, StreamId};

use super::bench::Bench;
use super::check::{same_items, succeeds};
use super::database::{open, seen};
use super::directory::{Directory, PAGE, span, used_len, wide};
use super::formats::{Log, Sizes, flip};
use crate::history::Seen;
use crate::violation::Checked;

/// The number of pages that one drill tries.
const ROUNDS: usize = 4;
/// The bits that are flipped in a page.
const FLIPS: usize = 6;

pub(super) async fn drill(bench: &mut Bench, original: &Directory, logs: &[Log]) -> Checked {
    let names: Vec<&String> = original.files.keys().filter(|name| name.ends_with(".idx")).collect();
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
    for event in logs.iter().flat_map(Log::events) {
        streams.entry((event.partition, &event.stream)).or_default().push(event.clone());
    }
    let database = succeeds("index-page/open", open(bench, sizes).await)?;
    for ((partition, stream), stored) in streams {
        let Ok(stream) = StreamId::from_bytes(stream.clone()) else { continue };
        let mut found = Vec::new();
        // A batch may end early at the corrupt page, which the next read rebuilds.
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
    database.close().await;
    Ok(())
}
