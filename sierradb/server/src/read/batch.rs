//! Reads the next events of a stream or partition, for subscriptions and EREAD.

use std::time::Duration;

use futures_util::FutureExt;
use sierradb::internal::{Source, Sources, Subject};
use sierradb::{EventBatch, EventRecord, Matches, ReadError, ReadRange, Search};
use sierradb_cluster::BucketWatch;
use sierradb_io::mutant;
use sierradb_protocol::PartitionId;

use super::plan::ReadContext;
use crate::base::knobs::{REMOTE_BATCH_EVENTS, SUBSCRIPTION_BATCH_EVENTS};
use crate::data::store::Store;
use crate::data::transaction_search::search_transactions;

/// The result of one read from a stream or partition, with or without a filter.
pub(crate) struct SourceBatch {
    pub(crate) events: Vec<EventRecord>,
    /// The position after the read. With a filter it can be far past the last returned event.
    pub(crate) next: u64,
    pub(crate) has_more: bool,
    /// The number of trimmed events that the read skipped before `next`.
    pub(crate) trimmed: u64,
}

pub(crate) fn max_batch_events(database: &Store, source: &Source) -> usize {
    match database.is_remote(source.partition) {
        true => REMOTE_BATCH_EVENTS.get(),
        false => SUBSCRIPTION_BATCH_EVENTS.get(),
    }
}

/// Reads the next events of a source, or its next matches if there is a `search`. Only partitions can be searched.
pub(crate) async fn read_batch(
    reader: &ReadContext,
    source: &Source,
    search: Option<&Search>,
    max_events: usize,
    max_bytes: usize,
) -> Result<SourceBatch, ReadError> {
    let range = ReadRange { max_bytes, ..ReadRange::from(source.next, max_events) };
    let Some(search) = search else {
        let batch =
            Box::pin(read_unfiltered(&reader.database, source, max_events, max_bytes)).await?;
        let (batch, next) = if batch.events.is_empty() && reader.database.may_have_trims() {
            Box::pin(skip_trimmed_end(&reader.database, source, range, batch)).await?
        } else {
            let next = source.next_after(&batch);
            (batch, next)
        };
        let trimmed = (next - source.next).saturating_sub(batch.events.len() as u64);

        return Ok(SourceBatch { events: batch.events, next, has_more: batch.has_more, trimmed });
    };

    let Matches { events, next, has_more, trimmed, .. } =
        search_partition(reader, source.partition, search, range).await?;
    Ok(SourceBatch { events, next, has_more, trimmed })
}

/// Like [`read_batch`] with a search, but never ends inside a transaction.
pub(super) async fn read_transactions(
    reader: &ReadContext,
    source: &Source,
    search: &Search,
    max_events: usize,
    max_bytes: usize,
) -> Result<SourceBatch, ReadError> {
    let range = ReadRange { max_bytes, ..ReadRange::from(source.next, max_events) };
    let Matches { events, next, has_more, trimmed, .. } =
        search_transactions(&reader.database, source.partition, search, range).await?;
    Ok(SourceBatch { events, next: next.max(source.next), has_more, trimmed })
}

/// Advances past trimmed events at the end of a stream or partition, after a read has returned the `empty` batch.
/// Returns a batch and the next position.
///
/// It looks up the end and then reads again. Jumping straight to the end could skip an event that was appended after
/// the first read.
async fn skip_trimmed_end(
    database: &Store,
    source: &Source,
    range: ReadRange,
    empty: EventBatch,
) -> Result<(EventBatch, u64), ReadError> {
    if !database.may_have_more(source).await {
        return Ok((empty, source.next));
    }
    let end = database.next_position(source.partition, &source.subject).await?;
    if end <= source.next {
        return Ok((empty, source.next));
    }
    let mut events = Vec::new();
    let visited = database.visit(source.partition, &source.subject, range, &mut events).await?;
    let batch = EventBatch { events, has_more: visited.has_more };
    let next = source.next_after(&batch).max(if batch.has_more { 0 } else { end });
    Ok((batch, next))
}

/// Runs one bounded step of a search. The returned position is never before the start of `range`.
pub(crate) async fn search_partition(
    reader: &ReadContext,
    partition: PartitionId,
    search: &Search,
    range: ReadRange,
) -> Result<Matches, ReadError> {
    let mut matches = reader.database.search(partition, search, range).await?;
    if matches.has_more && mutant!(reader.io, filter_next_jumps) {
        matches.next = matches.next.max(reader.database.watermark(partition));
    }
    matches.next = matches.next.max(range.start);
    Ok(matches)
}

/// Reads the next events of a stream or partition, up to the last event that this node knows to be committed.
pub(crate) async fn read_unfiltered(
    database: &Store,
    source: &Source,
    max_events: usize,
    max_bytes: usize,
) -> Result<EventBatch, ReadError> {
    let range = ReadRange { max_bytes, ..ReadRange::from(source.next, max_events) };
    match &source.subject {
        Subject::Stream(stream) => database.read_stream(source.partition, stream, range).await,
        Subject::Partition => database.read_partition(source.partition, range).await,
    }
}

/// Makes this node learn of new events in `sources` for as long as the result is kept.
pub(crate) fn watch_sources<'a>(database: &'a Store, sources: &Sources) -> Option<BucketWatch<'a>> {
    database.node().map(|node| node.watch_partitions(sources.iter().flat_map(Source::watched)))
}

/// Waits up to `left` for new events in `sources`. Returns false on timeout or shutdown.
pub(super) async fn wait_with_timeout(
    reader: &ReadContext,
    sources: &Sources,
    left: Duration,
) -> bool {
    let feed = reader.database.local().watch_all();
    let _watch = watch_sources(&reader.database, sources);
    let news = sources.changed(&feed);
    tokio::select! {
        biased; // check for shutdown first, so that blocked clients get a reply
        () = reader.stopping.cancelled() => false,
        is_found = async {
            match left {
                Duration::MAX => news.map(|()| true).await,
                left => reader.io.timeout(left, news).await.is_some(),
            }
        } => is_found,
    }
}
