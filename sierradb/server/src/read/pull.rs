//! EREAD, EALL and ESTREAMS: reads over several streams or partitions that return positions to resume from.
//!
//! These commands read as subscriptions do, but the client keeps the positions. They look up the ends of the partitions
//! first, so they see everything that was committed before the request arrived.
//!
//! If one source fails, the others are still read. The error is returned only when there is nothing else to return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::{join, join_all};
use sierradb::{EventRecord, ReadError, ReadRange, Source, Sources, Subject};
use sierradb_io::{Mono, mutant, mutant_flag};
use sierradb_net::{Dialect, Encoder};
use sierradb_protocol::command::{EAll, ERead, EStreams, ReadSources};
use sierradb_protocol::reply::{
    write_pulled_next, write_stream_page_head, write_trimmed_pulled_head,
};
use sierradb_protocol::{Cursor, CursorFault, PartitionId, Refusal};

use crate::base::blocking::time_left;
use crate::base::errors;
use crate::base::limits::{
    AHEAD_WAIT_MS, LIST_BATCH_EVENTS, LIST_SCANNED_BYTES, SUBSCRIPTION_BATCH_EVENTS,
};
use crate::read::ahead::{self, Ahead};
use crate::read::batch::{find_on, read_on, wait_for_events};
use crate::read::list::Listing;
use crate::read::meter::{LongRead, Meter, measured};
use crate::read::page::Page;
use crate::read::starts;
use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;

/// Starts an `EREAD`.
pub(crate) fn read(caller: &Caller<'_>, command: ERead) -> Work {
    pulled(caller, Asked::Read(command))
}

/// Starts an `EALL`.
pub(crate) fn all(caller: &Caller<'_>, command: EAll) -> Work {
    pulled(caller, Asked::All(command))
}

/// Starts an `ESTREAMS`.
pub(crate) fn streams(caller: &Caller<'_>, command: EStreams) -> Work {
    pulled(caller, Asked::Streams(command))
}

fn pulled(caller: &Caller<'_>, asked: Asked) -> Work {
    let (shared, dialect, now) = (Arc::clone(caller.shared), caller.state.dialect, caller.now);
    let output = shared.output.clone();
    let future = Box::pin(measured(output, Pull { shared, dialect, now, asked }));
    Work::Read { future, partition: None }
}

/// A pending `EREAD`, `EALL` or `ESTREAMS` request.
struct Pull {
    shared: Arc<Shared>,
    dialect: Dialect,
    /// The time at which the request arrived.
    now: Mono,
    asked: Asked,
}

enum Asked {
    Read(ERead),
    All(EAll),
    Streams(EStreams),
}

impl LongRead for Pull {
    async fn read(&self, meter: &mut Meter) -> Reply {
        let made = match &self.asked {
            Asked::Read(command) => self.events(command, meter).await,
            Asked::All(command) => self.page(command, meter).await,
            Asked::Streams(command) => self.streams(command).await,
        };
        meter.admit(made)
    }
}

impl Pull {
    async fn events(&self, command: &ERead, meter: &mut Meter) -> Result<Reply, Refusal> {
        let mut metered = Metered { page: Page::new(self.dialect), meter };
        let (sources, ahead) = pull(&self.shared, command, self.now, &mut metered).await?;
        let trimmed = metered.page.trimmed;
        Ok(metered.page.finish(
            |sink, events| write_trimmed_pulled_head(sink, events, !ahead.is_empty(), trimmed),
            |sink| {
                let next: Vec<_> = sources.iter().map(|it| (ahead::name(it), it.next)).collect();
                write_pulled_next(sink, next.into_iter(), Ahead::told(&ahead));
            },
        ))
    }

    async fn page(&self, command: &EAll, meter: &mut Meter) -> Result<Reply, Refusal> {
        let shared = &self.shared;
        let mut metered = Metered { page: Page::new(self.dialect), meter };
        let sources = read_all(shared, command, &mut metered).await?;
        let feed = shared.database.local().watch_all();
        let has_more = sources.is_behind(|partition| feed.watermark(partition));
        let skipped = u64::from(has_more && mutant!(shared.io, page_passes_one));
        let goes_on = |source: &Source| source.is_behind(feed.watermark(source.partition));
        let next = sources.iter().map(|it| it.next + if goes_on(it) { skipped } else { 0 });
        let next = next.collect();
        let turn = u16::try_from(sources.turn()).unwrap_or(0);
        let cursor = Cursor::sealed(turn, next, shared.database.identity());
        Ok(metered.page.finish_at(&cursor, has_more))
    }

    async fn streams(&self, command: &EStreams) -> Result<Reply, Refusal> {
        let mut page = Page::new(self.dialect);
        let (cursor, has_more) = list(&self.shared, command, &mut page).await?;
        let place = (&cursor, has_more);
        Ok(page.finish(|sink, streams| write_stream_page_head(sink, place, streams), |_| {}))
    }
}

/// A page together with the meter that limits its memory.
pub(super) struct Metered<'a> {
    pub(super) page: Page,
    pub(super) meter: &'a mut Meter,
}

impl Metered<'_> {
    pub(super) fn allows(&mut self, events: &[EventRecord]) -> bool {
        let more: usize = events.iter().map(EventRecord::data_len).sum();
        self.meter.allows(self.page.len() + more)
    }
}

/// Writes the events of an `EREAD` to `page`. Returns the advanced sources, and the sources whose position is beyond
/// their end.
async fn pull(
    shared: &Shared,
    command: &ERead,
    now: Mono,
    page: &mut Metered<'_>,
) -> Result<(Sources, Vec<Ahead>), Refusal> {
    let (io, database) = (&shared.io, &shared.database);
    let (count, bytes, wait) = (command.count(), command.bytes, command.block_ms);
    let sources = match &command.sources {
        ReadSources::Streams(streams) => starts::streams(io, database, streams).await?,
        ReadSources::Partitions(partitions) => starts::partitions(database, partitions).await?,
    };
    let first = first_source(&sources);
    let mut sources = sources.beginning_with(first);
    let reply_max = shared.config.network.reply_max_bytes;
    let max_bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(reply_max);
    let room = Room::new(count, max_bytes.min(reply_max));
    let begun: Vec<u64> = sources.iter().map(|source| source.next).collect();
    learn_ends(shared, &mut sources).await;
    let wait = wait.map(|ms| if mutant!(io, block_ends_early) { ms.div_ceil(2) } else { ms });
    let _blocked = wait.map(|_| shared.metrics.block());
    let mut is_first = true;
    loop {
        gather(shared, &mut sources, room, page).await;
        if page.meter.is_short() {
            return Ok((sources, Vec::new())); // the read is retried when there is memory
        }
        let is_empty = page.page.items() == 0;
        if std::mem::take(&mut is_first) {
            look_for_cuts(shared, &mut sources).await;
        }
        if is_empty && let Some(error) = sources.take_error() {
            return Err(errors::of_read(error));
        }
        // A source that has advanced cannot be beyond its end.
        let waiting = sources.iter().zip(&begun).filter(|(source, begun)| source.next == **begun);
        let ahead = ahead::find(database, waiting.map(|(source, _)| source)).await;
        // A position beyond the end may never be reached, so shorten the wait and report it soon.
        let wait = if ahead.is_empty() { wait } else { wait.map(shortened) };
        let Some(left) = time_left(io, wait, now).filter(|_| is_empty && count > 0) else {
            return Ok((sources, ahead));
        };
        // Only the wait may be cancelled, not the read, which has already advanced the positions.
        if !wait_at_most(shared, &sources, left).await.map_err(errors::of_read)? {
            return Ok((sources, ahead));
        }
    }
}

/// The source that an EREAD reads first.
///
/// The server keeps nothing between requests, so the choice is a hash of the positions. It changes whenever the client
/// makes progress, and so a source that could fill every reply does not starve the others.
pub(super) fn first_source(sources: &Sources) -> usize {
    let progress = sources.iter().fold(0u64, |sum, source| sum.wrapping_add(source.next));
    let hash = xxhash_rust::xxh3::xxh3_64(&progress.to_le_bytes());
    if progress == 0 { 0 } else { usize::try_from(hash >> 32).unwrap_or(0) }
}

/// Caps the `BLOCK` time of an `EREAD` whose position is beyond the next event. A `wait_ms` of 0 means unlimited.
pub(super) fn shortened(wait_ms: u64) -> u64 {
    if wait_ms == 0 { AHEAD_WAIT_MS } else { wait_ms.min(AHEAD_WAIT_MS) }
}

/// Waits up to `left` for new events in `sources`. Returns false on timeout or shutdown.
pub(super) async fn wait_at_most(
    shared: &Shared,
    sources: &Sources,
    left: Duration,
) -> Result<bool, ReadError> {
    let feed = shared.database.local().watch_all();
    let news = wait_for_events(&shared.database, sources, &feed);
    tokio::select! {
        biased; // check for shutdown first, so that blocked clients get a reply
        () = shared.stopping.cancelled() => Ok(false),
        found = async {
            match left {
                Duration::MAX => Some(news.await),
                left => shared.io.timeout(left, news).await,
            }
        } => found.transpose().map(|found| found.is_some()),
    }
}

async fn read_all(
    shared: &Shared,
    command: &EAll,
    page: &mut Metered<'_>,
) -> Result<Sources, Refusal> {
    let mut sources = sources_at(shared, &command.cursor).await?;
    learn_ends(shared, &mut sources).await;
    refuse_ahead(shared, &sources).await?;
    let room = Room::new(command.count(), shared.config.network.reply_max_bytes);
    gather(shared, &mut sources, room, page).await;
    look_for_cuts(shared, &mut sources).await;
    match page.page.items() {
        0 => sources.take_error().map_or(Ok(sources), |error| Err(errors::of_read(error))),
        _ => Ok(sources),
    }
}

/// Returns a source for each partition, positioned at `cursor`.
pub(super) async fn sources_at(shared: &Shared, cursor: &Cursor) -> Result<Sources, Refusal> {
    let count = shared.database.partition_count();
    let next = match cursor.positions(shared.database.identity(), count) {
        Err(CursorFault::Database) => Ok(inherited(shared, cursor).await?),
        found => found,
    };
    let next = next.map_err(|fault| match fault {
        CursorFault::Partitions(cursor) => Refusal::OtherDatabase { cursor, count },
        CursorFault::Database => Refusal::ForeignCursor,
        CursorFault::Changed => Refusal::ChangedCursor,
    })?;
    let next = next.iter().copied().chain(std::iter::repeat(0));
    let all = (0..count).zip(next);
    let all = all.map(|(id, next)| Source::new(PartitionId::new(id), Subject::Partition, next));
    Ok(Sources::new(all.collect()).beginning_with(cursor.turn.into()))
}

/// Returns the positions of a cursor issued by the database that this one was restored from. Fails if any position is
/// past the fork point.
async fn inherited<'a>(shared: &Shared, cursor: &'a Cursor) -> Result<&'a [u64], Refusal> {
    let fork = match (&shared.fork, shared.database.node()) {
        (None, Some(node)) => node.fork().await,
        (fork, _) => fork.clone(),
    };
    let fork = fork.ok_or(Refusal::ForeignCursor)?;
    let next = cursor.positions(fork.parent, shared.database.partition_count());
    let next = next.map_err(|_| Refusal::ForeignCursor)?;
    let common: Vec<u64> =
        next.iter().zip(&fork.next_sequences).map(|(next, end)| *next.min(end)).collect();
    if common == next || mutant!(shared.io, late_cursor_accepted) {
        return Ok(next);
    }
    let back = Cursor::sealed(0, common, shared.database.identity());
    Err(Refusal::CursorUndone { back: back.to_string() })
}

/// Refuses a cursor that points beyond the end of a partition. Such a cursor predates a restore, or belongs to another
/// database and has the older format without a database id.
pub(super) async fn refuse_ahead(shared: &Shared, sources: &Sources) -> Result<(), Refusal> {
    match ahead::find(&shared.database, sources.iter()).await.into_iter().next() {
        Some(Ahead { name, end, next }) => {
            let partition = String::from_utf8_lossy(&name).into_owned();
            Err(Refusal::CursorAhead { partition, next, end })
        }
        None => Ok(()),
    }
}

/// Updates the watermarks of `sources`, because a cluster node may not yet know of appends that other nodes have
/// acknowledged. Marks a source as cut if its lookup fails.
pub(super) async fn learn_ends(shared: &Shared, sources: &mut Sources) {
    if shared.database.node().is_none() || mutant!(shared.io, pull_stale) {
        return;
    }
    let learn = |partition: PartitionId| async move {
        let next = shared.database.next_sequence(partition).await?;
        shared.database.local().note_watermark(partition, next);
        Ok(())
    };
    let learn = |partition| async move { (partition, learn(partition).await) };
    let mut partitions: Vec<_> = sources.iter().map(|source| source.partition).collect();
    partitions.sort_unstable();
    partitions.dedup();
    let bucket_of = |partition: PartitionId| partition.get() % shared.database.bucket_count();
    let mut buckets = BTreeSet::new();
    if shared.database.may_have_removals() {
        buckets.extend(partitions.iter().copied().map(bucket_of));
    }
    let removals = join_all(buckets.iter().map(|it| shared.database.learn_removals(*it)));
    let (ends, removals) = join(join_all(partitions.into_iter().map(learn)), removals).await;
    for (bucket_id, learned) in buckets.into_iter().zip(removals) {
        if let Err(error) = learned {
            sources
                .iter_mut()
                .filter(|it| bucket_of(it.partition) == bucket_id)
                .for_each(Source::cut);
            sources.note_error(error);
        }
    }
    for (partition, learned) in ends {
        if let Err(error) = learned {
            let of_it = sources.iter_mut().filter(|source| source.partition == partition);
            of_it.for_each(Source::cut);
            sources.note_error(error);
        }
    }
}

/// Probes each source that appears fully read, and marks it as cut if it ends only because of corruption.
pub(super) async fn look_for_cuts(shared: &Shared, sources: &mut Sources) {
    let mut why = None;
    let feed = shared.database.local().watch_all();
    let has_ended = |source: &&mut Source| {
        !source.is_cut() && !source.is_behind(feed.watermark(source.partition))
    };
    for source in sources.iter_mut().filter(has_ended) {
        if let Err(error) = read_on(&shared.database, source, 1, 1).await {
            source.cut();
            why.get_or_insert(error);
        }
    }
    why.into_iter().for_each(|error| sources.note_error(error));
}

/// The number of events and bytes that still fit in a reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

impl Room {
    pub(super) fn new(count: u64, bytes: usize) -> Self {
        // Allow at least one byte, so that the first event is returned whatever its size and the read makes progress.
        Self { events: usize::try_from(count).unwrap_or(usize::MAX), bytes: bytes.max(1) }
    }

    pub(super) fn take(&mut self, events: &[EventRecord]) {
        self.events = self.events.saturating_sub(events.len());
        let bytes: usize = events.iter().map(EventRecord::data_len).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Writes available events to `page`, reading the sources round-robin until `room` is used up.
async fn gather(shared: &Shared, sources: &mut Sources, mut room: Room, page: &mut Metered<'_>) {
    let feed = shared.database.local().watch_all();
    let whole = room.bytes;
    while room.events > 0 && room.bytes > 0 {
        let Some(turn) = sources.next_turn(&feed) else { break };
        let events = room.events.min(SUBSCRIPTION_BATCH_EVENTS);
        let batch = match find_on(shared, turn.source(), None, (events, room.bytes)).await {
            Ok(batch) => batch,
            Err(error) => {
                turn.failed(error);
                continue;
            }
        };
        // A read returns its first event however large it is, but only the first event of a reply may exceed the limit.
        if page.page.items() > 0
            && batch.events.first().is_some_and(|it| it.data_len() > room.bytes)
        {
            return repeat_turn(sources);
        }
        turn.passed(batch.next, batch.has_more);
        page.page.trimmed += batch.trimmed;
        room.take(&batch.events);
        if !page.allows(&batch.events) {
            page.meter.allows(whole); // the read is retried with this much memory
            return;
        }
        page.page.add(&batch.events);
        drop(batch);
        page.page.take_turn().await;
    }
}

/// Gives the source that was read last the next turn, so that its large event starts the next page.
pub(super) fn repeat_turn(sources: &mut Sources) {
    let last = sources.turn() + sources.iter().count().saturating_sub(1);
    *sources = std::mem::replace(sources, Sources::new(Vec::new())).beginning_with(last);
}

/// Scans the partitions for the first events of streams, including trimmed events.
///
/// Returns the next cursor and whether more streams may follow. The final cursor can be used to list streams that are
/// created later.
async fn list(
    shared: &Shared,
    command: &EStreams,
    page: &mut Page,
) -> Result<(Cursor, bool), Refusal> {
    let count = usize::try_from(command.count()).unwrap_or(usize::MAX);
    let first = usize::from(command.cursor.turn);
    let sources = sources_at(shared, &command.cursor).await?;
    refuse_ahead(shared, &sources).await?;
    let mut next: Vec<u64> = sources.iter().map(|source| source.next).collect();
    let prefix = command.prefix.clone().filter(|_| !mutant!(shared.io, prefix_ignored));
    let mut listing = Listing::new(prefix.unwrap_or_default(), count, page);
    listing.passes_over = mutant_flag!(shared.io, listed_stream_lost);
    let mut cut = None;
    for (turn, next) in next.iter_mut().enumerate().skip(first) {
        let partition = PartitionId::new(u16::try_from(turn).unwrap_or(u16::MAX));
        loop {
            listing.begin(*next);
            let range = ReadRange::from(*next, LIST_BATCH_EVENTS);
            let read = shared
                .database
                .visit_with_trimmed(partition, &Subject::Partition, range, &mut listing)
                .await;
            let has_more = match read {
                Ok(read) => read.has_more,
                Err(error) => {
                    cut.get_or_insert((turn, error));
                    break;
                }
            };
            *next = listing.next();
            if listing.is_full() || (has_more && listing.scanned_bytes() > LIST_SCANNED_BYTES) {
                listing.stop_at(turn);
                break;
            }
            if !has_more {
                break;
            }
        }
        if listing.is_stopped() {
            break;
        }
    }
    match cut {
        Some((_, error)) if listing.is_empty() && !listing.is_stopped() => {
            return Err(errors::of_read(error));
        }
        Some((turn, _)) => listing.stop_at(turn), // the next page starts at the failed partition
        None => {}
    }
    let turn = listing.stopped_at().and_then(|turn| u16::try_from(turn).ok());
    let cursor = Cursor::sealed(turn.unwrap_or(0), next, shared.database.identity());
    Ok((cursor, listing.is_stopped()))
}

pub(crate) fn encoded(dialect: Dialect, write: impl FnOnce(&mut Encoder<'_>)) -> Reply {
    let mut bytes = BytesMut::new();
    write(&mut Encoder::new(&mut bytes, dialect));
    Reply::Encoded(bytes)
}
