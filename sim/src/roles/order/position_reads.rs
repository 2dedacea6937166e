//! Reads from the position of a random event, through all partitions or within its key, and compares the pages with the
//! log.

use sierradb_io::Prng;
use sierradb_protocol::command::{AllStart, EAll, EGet, ERead, ReadSources};
use sierradb_protocol::reply::{Event, EventPage, Fields, PulledEvents};
use sierradb_protocol::{Command, Filter, Key, Position, Selector, Value};
use uuid::Uuid;

use crate::history::SeenEvent;
use crate::oracle::filter::{ReadFilter, SequenceSpan};
use crate::oracle::order::{check_position, position};
use crate::roles::{ActorEnv, Link, pick, to_usize};
use crate::violation::{CheckResult, require};
use crate::workload::replies;

/// The maximum number of pages of one read.
const PAGES: usize = 4;

struct PositionReader<'a> {
    env: &'a ActorEnv,
    link: Link,
    wanted: ReadFilter,
    count: u64,
    bytes: Option<u64>,
    is_whole: bool,
    is_reversed: bool,
}

pub(super) async fn run(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    // Connect first, so that the event belongs to the database at the other end.
    let Some(link) = env.connect_any(rng).await else { return Ok(()) };
    let disk_log = &env.ctx.world.disk_log;
    let floors: Vec<(u16, u64)> = (0..).zip(env.observed_ends()).filter(|it| it.1 > 0).collect();
    let Some(&(partition, floor)) = rng.pick(&floors) else { return Ok(()) };
    let event = disk_log.borrow().events_from(partition, rng.below(floor)).next().cloned();
    let Some(event) = event else { return Ok(()) };
    let start = position(&disk_log.borrow(), &event);
    let mut selector = Selector::new();
    match rng.below(3) {
        0 => selector.names.push(event.name.clone()),
        1 => selector.prefixes.push(event.stream.clone()),
        _ => {}
    }
    let filter = if selector.is_empty() { Filter::default() } else { selector.into() };
    let wanted = ReadFilter { filter, key: None };
    let (count, bytes) = (pick(rng, &[1, 2, 5, 30]), pick(rng, &[None, None, Some(1), Some(600)]));
    let (is_whole, is_reversed) = pick(rng, &[(false, false), (true, false), (false, true)]);
    let mut browser = PositionReader { env, link, wanted, count, bytes, is_whole, is_reversed };
    let get = EGet { with_position: true, ..EGet::new(Uuid::from_u128(event.id)) };
    if let Some(reply @ Value::Map(_)) = browser.request(Command::EGet(get)).await? {
        check_position(&disk_log.borrow(), event.id, &reply)?;
    }
    browser.read_all(start).await?;
    browser.wanted.key = Some(event.partition_key);
    browser.read_key(&event).await
}

impl PositionReader<'_> {
    /// Returns `None` if no reply arrives, or an error that a fault explains.
    async fn request(&mut self, command: Command) -> CheckResult<Option<Value>> {
        if !self.link.is_open() {
            return Ok(None);
        }
        let since_ms = self.env.healthy_since_ms();
        let reply = self.link.request(command.to_args()).await;
        let Some(Value::Error { code, text }) = &reply else { return Ok(reply) };
        let was_healthy = since_ms.is_some() && since_ms == self.env.healthy_since_ms();
        let is_explained = self.env.allows_read_error(*code, text, was_healthy)?;
        require(is_explained, "order", "refused", || format!("{command:?} got {code} {text}"))
            .map(|()| None)
    }

    async fn read_all(&mut self, start: Position) -> CheckResult {
        let world = &self.env.ctx.world;
        let mut read =
            EAll { filter: self.wanted.filter.clone(), count: Some(self.count), ..EAll::default() };
        (read.start, read.bytes) = (Some(AllStart::Position(start)), self.bytes);
        (read.is_ordered, read.with_position, read.is_whole) = (true, true, self.is_whole);
        read.is_reversed = self.is_reversed;
        for _ in 0..PAGES {
            let floors = self.env.observed_ends();
            let Some(reply) = self.request(Command::EAll(read.clone())).await? else {
                break;
            };
            let page = EventPage::read(&reply).map_err(replies::parse_violation(&reply))?;
            let events = self.check_events(&page.events)?;
            let maps = Fields::of(&reply).and_then(|it| it.get("events")?.items());
            for (event, map) in events.iter().zip(maps.map_err(replies::parse_violation(&reply))?) {
                let found = check_position(&world.disk_log.borrow(), event.id, map)?;
                // Undoing a trim can reveal an earlier event to a cursor.
                let is_beyond = if self.is_reversed {
                    found < start
                } else {
                    found > start || event.is_removable()
                };
                require(is_beyond, "order", "repeated", || {
                    format!("{read:?} from {start:?} got {found:?}")
                })?;
            }
            let span = |(partition, &next): (u16, &u64)| {
                let from = read.cursor.next.get(usize::from(partition)).copied();
                let start =
                    from.unwrap_or_else(|| self.first_page_start(partition, start, next, &events));
                SequenceSpan { partition, start, next }
            };
            let spans: Vec<SequenceSpan> =
                (0..world.partitions).zip(&page.cursor.next).map(span).collect();
            self.check_page(&spans, &events, page.has_more, &floors)
                .map_err(|it| it.with_context(format!("{read:?}")))?;
            if !page.has_more {
                break;
            }
            (read.start, read.cursor) = (None, page.cursor);
        }
        Ok(())
    }

    /// Returns the sequence at which the first page of a read from `origin` began, given that it ended at `next`. The log
    /// can end with uncommitted events, so their number alone does not tell.
    fn first_page_start(
        &self,
        partition: u16,
        origin: Position,
        next: u64,
        events: &[SeenEvent],
    ) -> u64 {
        let disk_log = self.env.ctx.world.disk_log.borrow();
        let stored = disk_log.events_from(partition, 0);
        if self.is_reversed {
            let early = stored.take_while(|it| position(&disk_log, it) < origin);
            let floor = self.env.ctx.world.ledger.borrow().sequence_floor(partition);
            return (early.count() as u64).min(floor).max(next);
        }
        let early = stored.take_while(|it| position(&disk_log, it) <= origin);
        let first = events.iter().find(|it| it.partition == partition);
        (early.count() as u64).min(first.map_or(next, |it| it.sequence))
    }

    async fn read_key(&mut self, event: &SeenEvent) -> CheckResult {
        let (key, mut start) = (Uuid::from_u128(event.partition_key), event.sequence);
        for _ in 0..PAGES {
            let sources = ReadSources::Key { key: Key::Uuid(key), from: Some(start) };
            let mut read = ERead { filter: self.wanted.filter.clone(), ..ERead::new(sources) };
            (read.count, read.bytes, read.is_whole) = (Some(self.count), self.bytes, self.is_whole);
            read.is_reversed = self.is_reversed;
            let floors = self.env.observed_ends();
            let Some(reply) = self.request(Command::ERead(read.clone())).await? else {
                break;
            };
            let page = PulledEvents::read(&reply).map_err(replies::parse_violation(&reply))?;
            let (events, next) =
                (self.check_events(&page.events)?, page.next.first().map_or(0, |it| it.1));
            let span = SequenceSpan { partition: event.partition, start, next };
            self.check_page(&[span], &events, page.has_more, &floors)
                .map_err(|it| it.with_context(format!("{read:?}")))?;
            if !page.has_more {
                break;
            }
            start = next;
        }
        Ok(())
    }

    fn check_events(&self, events: &[Event]) -> CheckResult<Vec<SeenEvent>> {
        let world = &self.env.ctx.world;
        world.read_disks()?;
        let take = |event| {
            let seen = self.wanted.check_and_fill(world, replies::to_seen_event(event))?;
            world.check_event(&seen).map(|_| seen)
        };
        events.iter().map(take).collect()
    }

    /// Checks a page. `floors` has the number of events that clients had seen in each partition before its request.
    fn check_page(
        &self,
        spans: &[SequenceSpan],
        events: &[SeenEvent],
        has_more: bool,
        floors: &[u64],
    ) -> CheckResult {
        let world = &self.env.ctx.world;
        self.env.ctx.count("order: pages from positions");
        let is_one =
            events.first().map(|it| it.transaction_id) == events.last().map(|it| it.transaction_id);
        let fits = events.len() as u64 <= self.count || (self.is_whole && is_one);
        require(fits, "order", "page", || format!("got {} events", events.len()))?;
        if self.is_reversed {
            return self.check_backward(spans, events, has_more);
        }
        self.wanted.check_page(world, spans, events)?;
        let has_all =
            spans.iter().all(|it| floors.get(usize::from(it.partition)) <= Some(&it.next));
        require(has_more || has_all, "order", "stale", || {
            format!("{spans:?} end before {floors:?}")
        })?;
        self.wanted.check_order(world, spans, events)?;
        let Some(last) = events.last().filter(|_| self.is_whole) else { return Ok(()) };
        let disk_log = world.disk_log.borrow();
        let time_ns = position(&disk_log, last).time_ns;
        let left = disk_log
            .events_from(last.partition, last.sequence + 1)
            .take_while(|it| position(&disk_log, it).time_ns == time_ns)
            .find(|it| self.wanted.must_return(&disk_log, it));
        require(left.is_none(), "order", "split", || {
            format!("the page ends at {:?}, inside a transaction", last.position())
        })
    }

    /// Checks that a backward page is the reverse of the forward read from its end to its start.
    fn check_backward(
        &self,
        spans: &[SequenceSpan],
        events: &[SeenEvent],
        has_more: bool,
    ) -> CheckResult {
        let world = &self.env.ctx.world;
        let forward: Vec<SequenceSpan> =
            spans.iter().map(|it| SequenceSpan { start: it.next, next: it.start, ..*it }).collect();
        let events: Vec<SeenEvent> = events.iter().rev().cloned().collect();
        self.wanted.check_page(world, &forward, &events)?;
        let disk_log = world.disk_log.borrow();
        let left = spans
            .iter()
            .flat_map(|it| disk_log.events_from(it.partition, 0).take(to_usize(it.next)));
        let left = left.filter(|it| self.wanted.must_return(&disk_log, it));
        let mut positions = Vec::from_iter(left.map(|it| position(&disk_log, it)).max());
        positions.extend(events.iter().map(|it| position(&disk_log, it)));
        let is_right = positions.is_sorted() && has_more == spans.iter().any(|it| it.next > 0);
        require(is_right, "order", "backward", || {
            format!("{spans:?} with has_more {has_more} has {positions:?}")
        })
    }
}
