//! Reads the next events of a stream or partition, for subscriptions and EREAD.

use sierradb::{Direction, EventBatch, ReadError, ReadRange, Source, Sources, Subject, WatchAll};

use crate::store::Store;

/// The next events of a source, up to the watermark known here.
pub(crate) async fn read_on(
    database: &Store,
    source: &Source,
    max_events: usize,
    max_bytes: usize,
) -> Result<EventBatch, ReadError> {
    let range = ReadRange {
        start: source.next,
        end: u64::MAX,
        direction: Direction::Forward,
        max_events,
        max_bytes,
    };
    match &source.subject {
        Subject::Stream(stream) => database.read_stream(source.partition, stream, range).await,
        Subject::Partition => database.read_partition(source.partition, range).await,
    }
}

/// Waits until one of `sources` may have something to read.
pub(crate) async fn wait_for_events(
    database: &Store,
    sources: &Sources,
    feed: &WatchAll,
) -> Result<(), ReadError> {
    match sources.only() {
        Some((partition, seen)) => drop(database.watch(partition)?.past(seen).await),
        None => feed.until(|feed| sources.is_behind(|partition| feed.watermark(partition))).await,
    }
    Ok(())
}
