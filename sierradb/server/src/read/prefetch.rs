//! Reads the next streams or partitions from other nodes while a reader is still busy with the current one.
//!
//! Each read runs in its own task, and reserves output memory first. A result that is not taken within
//! [`PREFETCH_TTL`] is dropped, so a slow client holds neither memory nor content that has since been erased. Whatever
//! is not prefetched is read in its turn.

use std::sync::Arc;

use sierradb::internal::{Source, Sources, Subject};
use sierradb::{EventRecord, ReadError};
use sierradb_io::{TaskName, site};
use tokio::sync::oneshot;

use super::batch::{SourceBatch, read_batch};
use super::plan::ReadContext;
use crate::base::filter_budget::BudgetedSearch;
use crate::base::knobs::{PREFETCH_READS, REMOTE_BATCH_EVENTS, SUBSCRIPTION_BATCH_BYTES};
use crate::base::limits::PREFETCH_TTL;

type BatchResult = Result<SourceBatch, ReadError>;

/// The reads that one request or subscription has started early. Dropping it cancels them.
pub(crate) struct Prefetcher<'a> {
    reader: &'a Arc<ReadContext>,
    search: Option<&'a BudgetedSearch>,
    pending: Vec<Prefetch>,
    /// The size of the last batch. It is the estimate for sources whose backlog is unknown.
    last_events: usize,
}

struct Prefetch {
    source: Source,
    /// The watermark of the partition before the read.
    watermark: u64,
    /// Tells the task where to send its result.
    claim: oneshot::Sender<oneshot::Sender<BatchResult>>,
}

impl<'a> Prefetcher<'a> {
    pub(crate) fn new(reader: &'a Arc<ReadContext>, search: Option<&'a BudgetedSearch>) -> Self {
        Self { reader, search, pending: Vec::new(), last_events: usize::MAX }
    }

    /// Starts reading the remote sources that follow the next one, until they probably supply `wanted` events.
    pub(crate) fn start(&mut self, sources: &Sources, mut wanted: usize) {
        let store = &self.reader.database;
        if store.node().is_none() {
            return;
        }
        let (feed, turn) = (store.local().watch_all(), sources.turn());
        let in_turn = sources.iter().skip(turn).chain(sources.iter().take(turn));
        let behind =
            in_turn.filter(|it| !it.is_cut() && it.is_behind(feed.watermark(it.partition)));
        for (nth, source) in behind.take(4 * PREFETCH_READS.get()).enumerate() {
            if wanted == 0 || self.pending.len() >= PREFETCH_READS.get() {
                return;
            }
            let watermark = feed.watermark(source.partition);
            let max_events = wanted.min(REMOTE_BATCH_EVENTS.get());
            if nth > 0 && !self.is_pending(source) && store.is_remote(source.partition) {
                let prefetch = self.spawn(source, watermark, max_events);
                self.pending.extend(prefetch);
            }
            let expected = match (&source.subject, self.search) {
                (Subject::Partition, None) => {
                    usize::try_from(watermark.saturating_sub(source.next)).unwrap_or(usize::MAX)
                }
                _ => self.last_events,
            };
            wanted -= expected.min(max_events);
        }
    }

    fn is_pending(&self, source: &Source) -> bool {
        self.pending.iter().any(|it| it.source == *source)
    }

    fn spawn(&self, source: &Source, watermark: u64, max_events: usize) -> Option<Prefetch> {
        let ReadContext { io, output, .. } = &**self.reader;
        // Replies keep at least half of the memory that is granted without waiting.
        let spare_bytes = output.available_bytes().checked_sub(output.max_bytes() / 4)?;
        let max_bytes = SUBSCRIPTION_BATCH_BYTES.get() / 2;
        let lease = (max_bytes <= spare_bytes).then(|| output.try_reserve(max_bytes))??;
        let (claim, mut claimed) = oneshot::channel::<oneshot::Sender<BatchResult>>();
        let (reader, search, from) =
            (Arc::clone(self.reader), self.search.cloned(), source.clone());
        let task = async move {
            let _lease = lease;
            let mut read =
                Box::pin(read_batch(&reader, &from, search.as_deref(), max_events, max_bytes));
            let (outcome, taker) = tokio::select! {
                biased; // a cancelled read should not begin
                taker = &mut claimed => {
                    let Ok(mut taker) = taker else { return };
                    tokio::select! {
                        biased; // the reader can also be cancelled while it waits for the result
                        () = taker.closed() => return,
                        outcome = &mut read => (outcome, taker),
                    }
                }
                outcome = &mut read => {
                    // A single event can be larger than the lease.
                    if outcome.as_ref().is_ok_and(|it| size_bytes(it) > max_bytes) {
                        return;
                    }
                    let Some(Ok(taker)) = reader.io.timeout(PREFETCH_TTL, claimed).await else { return };
                    (outcome, taker)
                }
            };
            drop(taker.send(outcome)); // the reader may have ended
        };
        let name = TaskName { role: "prefetch", key: source.partition.get().into() };
        io.spawner().spawn(name, Box::pin(task));
        Some(Prefetch { source: source.clone(), watermark, claim })
    }

    /// Like [`read_batch`], but uses a prefetched batch if there is one.
    pub(crate) async fn read(
        &mut self,
        source: &Source,
        max_events: usize,
        max_bytes: usize,
    ) -> BatchResult {
        let early = self.take(source).await.transpose()?;
        let batch = match early.and_then(|it| truncate_batch(it, source, max_events, max_bytes)) {
            Some(batch) => batch,
            None => {
                let search = self.search.map(|it| &**it);
                read_batch(self.reader, source, search, max_events, max_bytes).await?
            }
        };
        self.last_events = batch.events.len();
        Ok(batch)
    }

    async fn take(&mut self, source: &Source) -> Option<BatchResult> {
        let at = self.pending.iter().position(|it| it.source == *source)?;
        let Prefetch { watermark, claim, .. } = self.pending.swap_remove(at);
        let ReadContext { io, database, .. } = &**self.reader;
        // The caller assumes that a complete batch reaches the current watermark.
        let is_overtaken = database.watermark(source.partition) > watermark;
        let (taker, taken) = oneshot::channel();
        claim.send(taker).ok()?;
        let outcome = taken.await.ok()?;
        io.mark(site!("read.prefetched"));
        Some(outcome.map(|it| SourceBatch { has_more: it.has_more || is_overtaken, ..it }))
    }
}

fn size_bytes(batch: &SourceBatch) -> usize {
    batch.events.iter().map(EventRecord::data_len).sum()
}

/// Cuts a batch down to the limits of a read. Returns `None` if its count of trimmed events would then be unknown.
fn truncate_batch(
    mut batch: SourceBatch,
    source: &Source,
    max_events: usize,
    max_bytes: usize,
) -> Option<SourceBatch> {
    let mut bytes = 0;
    let first_excess = batch.events.iter().enumerate().find(|(nth, event)| {
        bytes += event.data_len();
        *nth >= max_events || (*nth > 0 && bytes > max_bytes)
    });
    let Some((kept, event)) = first_excess else { return Some(batch) };
    let next = match source.subject {
        Subject::Stream(_) => event.stream_version,
        Subject::Partition => event.partition_sequence,
    };
    batch.events.truncate(kept);
    (batch.trimmed == 0).then_some(SourceBatch { next, has_more: true, ..batch })
}
