//! EREAD and EALL with a filter, in no particular order between partitions.
//!
//! A position advances past the events that were examined and did not match. A read searches up to the ends that the
//! partitions had when it began, or until its [time](SearchTime) is used up, so its reply can be empty although more
//! matches follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sierradb::{Source, Sources};
use sierradb_io::{Io, Mono, site};
use sierradb_net::Dialect;
use sierradb_protocol::command::{EAllFiltered, EReadFiltered, FilteredSources};
use sierradb_protocol::reply::{write_found_head, write_found_next};
use sierradb_protocol::{Cursor, Filter, PartitionId, Refusal};

use super::meter::{LongRead, Meter, measured};
use super::page::Page;
use super::pull::{
    Metered, Room, first_source, learn_ends, look_for_cuts, refuse_ahead, repeat_turn, shortened,
    sources_at, wait_at_most,
};
use crate::base::blocking::time_left;
use crate::base::errors;
use crate::base::filters::HeldSearch;
use crate::base::limits::{SEARCH_TIME_MS, SUBSCRIPTION_BATCH_EVENTS};
use crate::read::ahead::{self, Ahead};
use crate::read::batch::find_on;
use crate::read::starts;
use crate::serve::handler::{Caller, mistakes};
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;

/// Starts a filtered EREAD.
pub(crate) fn read(caller: &Caller<'_>, command: EReadFiltered) -> Work {
    let limits = Limits::new(caller, command.count(), command.bytes, command.block_ms);
    let (mut search, mut sources) = match hold(caller, &command.filter) {
        Ok(search) => (search, command.sources),
        Err(refusal) => return Work::Done(refusal.into()),
    };
    if let FilteredSources::Key { key, .. } = &mut sources {
        *key = caller.shared.database.key_rule().resolve(key);
        search = search.with_key(key.clone());
    }
    start(caller, Start::Sources(sources), search, limits)
}

/// Starts a filtered EALL without ORDERED.
pub(crate) fn all(caller: &Caller<'_>, command: EAllFiltered) -> Work {
    let limits = Limits::new(caller, command.all.count(), command.bytes, command.block_ms);
    match hold(caller, &command.filter) {
        Ok(search) => start(caller, Start::Cursor(command.all.cursor), search, limits),
        Err(refusal) => Work::Done(refusal.into()),
    }
}

/// Builds the search of a read or a subscription, if there is memory for its filter.
pub(crate) fn hold(caller: &Caller<'_>, filter: &Filter) -> Result<HeldSearch, Refusal> {
    mistakes::check_selectors(caller, filter.alternatives.iter());
    caller.shared.filters.hold(filter)
}

fn start(caller: &Caller<'_>, start: Start, search: HeldSearch, limits: Limits) -> Work {
    let (shared, dialect) = (Arc::clone(caller.shared), caller.state.dialect);
    let read = Filtered { shared, dialect, start, search, limits };
    Work::Read { future: Box::pin(measured(caller.shared.output.clone(), read)), partition: None }
}

/// The COUNT, BYTES and BLOCK of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) count: u64,
    pub(crate) max_bytes: usize,
    pub(crate) block_ms: Option<u64>,
    /// The time from which BLOCK counts.
    pub(crate) received: Mono,
}

impl Limits {
    pub(crate) fn new(
        caller: &Caller<'_>,
        count: u64,
        bytes: Option<u64>,
        block_ms: Option<u64>,
    ) -> Self {
        let reply_max = caller.shared.config.network.reply_max_bytes;
        let asked = bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(reply_max);
        Self { count, max_bytes: asked.min(reply_max), block_ms, received: caller.now }
    }
}

/// The time for which a read may search. A blocking read that has found nothing starts a new one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchTime {
    started: Mono,
    limit: Duration,
}

impl SearchTime {
    pub(crate) fn start(io: &Io) -> Self {
        let limit = Duration::from_millis(io.knob(site!("search.time_ms"), SEARCH_TIME_MS, 0));
        Self { started: io.clock().now(), limit }
    }

    pub(crate) fn is_over(self, io: &Io) -> bool {
        io.clock().now().since(self.started) >= self.limit
    }
}

/// The positions at which a read begins. They also decide the form of its reply.
enum Start {
    Sources(FilteredSources),
    Cursor(Cursor),
}

struct Filtered {
    shared: Arc<Shared>,
    dialect: Dialect,
    start: Start,
    search: HeldSearch,
    limits: Limits,
}

/// The watermarks of the partitions when a search began.
///
/// A search stops there. Otherwise a steady flow of events that do not match would delay every reply by the full search
/// time, and `has_more` would never be false.
struct Ends(BTreeMap<PartitionId, u64>);

impl Ends {
    fn now(shared: &Shared, sources: &Sources) -> Self {
        let feed = shared.database.local().watch_all();
        Self(sources.iter().map(|it| (it.partition, feed.watermark(it.partition))).collect())
    }

    fn of(&self, partition: PartitionId) -> u64 {
        self.0.get(&partition).copied().unwrap_or(0)
    }
}

impl LongRead for Filtered {
    async fn read(&self, meter: &mut Meter) -> Reply {
        let page = Metered { page: Page::new(self.dialect), meter };
        let reply = match &self.start {
            Start::Sources(sources) => self.read_sources(sources, page).await,
            Start::Cursor(cursor) => self.read_all(cursor, page).await,
        };
        meter.admit(reply)
    }
}

impl Filtered {
    async fn read_sources(
        &self,
        asked: &FilteredSources,
        mut page: Metered<'_>,
    ) -> Result<Reply, Refusal> {
        let database = &self.shared.database;
        let sources = match asked {
            FilteredSources::Partitions(it) => starts::partitions(database, it).await?,
            FilteredSources::Key { key, from } => starts::key(database, key.uuid(), *from).await?,
        };
        let first = first_source(&sources);
        let mut sources = sources.beginning_with(first);
        learn_ends(&self.shared, &mut sources).await;
        let (has_more, ahead) = self.fill(&mut sources, &mut page).await?;
        let next: Vec<_> = sources.iter().map(|it| (ahead::name(it), it.next)).collect();
        let trimmed = page.page.trimmed;
        Ok(page.page.finish(
            |sink, events| write_found_head(sink, events, !ahead.is_empty(), trimmed),
            |sink| write_found_next(sink, next.into_iter(), Ahead::told(&ahead), has_more),
        ))
    }

    async fn read_all(&self, cursor: &Cursor, mut page: Metered<'_>) -> Result<Reply, Refusal> {
        let shared = &self.shared;
        let mut sources = sources_at(shared, cursor).await?;
        learn_ends(shared, &mut sources).await;
        refuse_ahead(shared, &sources).await?;
        let (has_more, _) = self.fill(&mut sources, &mut page).await?;
        let turn = u16::try_from(sources.turn()).unwrap_or(0);
        let next = sources.iter().map(|source| source.next).collect();
        let cursor = Cursor::sealed(turn, next, shared.database.identity());
        Ok(page.page.finish_at(&cursor, has_more))
    }

    /// Writes matches to `page`, and waits for one if the request blocks.
    ///
    /// Returns whether events are left to examine, and the sources that end before their position.
    async fn fill(
        &self,
        sources: &mut Sources,
        page: &mut Metered<'_>,
    ) -> Result<(bool, Vec<Ahead>), Refusal> {
        let (shared, Limits { count, block_ms, received, .. }) = (&*self.shared, self.limits);
        let _blocked = block_ms.map(|_| shared.metrics.block());
        let (mut is_first, mut ahead) = (true, Vec::new());
        loop {
            let ends = Ends::now(shared, sources);
            self.gather(sources, &ends, page).await;
            if page.meter.is_short() {
                return Ok((true, ahead)); // the read is repeated when there is memory
            }
            if is_first {
                look_for_cuts(shared, sources).await;
            }
            // An error is reported only when the other sources have nothing left.
            let is_empty = page.page.items() == 0;
            let can_go_on = |it: &Source| !it.is_cut() && it.is_behind(ends.of(it.partition));
            if is_empty
                && !sources.iter().any(can_go_on)
                && let Some(error) = sources.take_error()
            {
                return Err(errors::of_read(error));
            }
            if std::mem::take(&mut is_first) || !ahead.is_empty() {
                ahead = ahead::find(&shared.database, sources.iter()).await;
            }
            let wait = if ahead.is_empty() { block_ms } else { block_ms.map(shortened) };
            let left = time_left(&shared.io, wait, received).filter(|_| is_empty && count > 0);
            let goes_on = match left {
                Some(left) => wait_at_most(shared, sources, left).await.map_err(errors::of_read)?,
                None => false,
            };
            if !goes_on {
                return Ok((sources.is_behind(|partition| ends.of(partition)), ahead));
            }
        }
    }

    /// Searches the sources in turn until the page is full, all have reached `ends`, or the time is used up.
    async fn gather(&self, sources: &mut Sources, ends: &Ends, page: &mut Metered<'_>) {
        let shared = &*self.shared;
        let mut room = Room::new(self.limits.count, self.limits.max_bytes);
        let (time, whole) = (SearchTime::start(&shared.io), room.bytes);
        while room.events > 0 && room.bytes > 0 {
            let Some(source) = sources.next_behind(|partition| ends.of(partition)) else { return };
            let batch = (room.events.min(SUBSCRIPTION_BATCH_EVENTS), room.bytes);
            let found = match find_on(shared, source, Some(&self.search), batch).await {
                Ok(found) => found,
                Err(error) => {
                    source.cut();
                    sources.note_error(error);
                    continue;
                }
            };
            // Only the first event of a reply may exceed the limit.
            let is_too_large = found.events.first().is_some_and(|it| it.data_len() > room.bytes);
            if is_too_large && page.page.items() > 0 {
                return repeat_turn(sources);
            }
            let end = ends.of(source.partition);
            source.advance(found.next, found.has_more && found.next < end, end);
            page.page.trimmed += found.trimmed;
            room.take(&found.events);
            if !page.allows(&found.events) {
                page.meter.allows(whole); // the read is repeated with this much memory
                return;
            }
            page.page.add(&found.events);
            drop(found);
            // A search can take long although it adds nothing to the page.
            tokio::task::yield_now().await;
            // This check comes last, so that every request makes progress.
            if time.is_over(&shared.io) {
                return;
            }
        }
    }
}
