//! Reads this role's streams with every read command. Each reply must reflect all removals acknowledged before the
//! request was sent.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::reply::{
    Event, EventPage, Fields, Frame, PulledEvents, StreamInfo, read_position,
};
use sierradb_protocol::{Cursor, Value};
use uuid::Uuid;

use self::ReadKind::{All, Get, Info, Ordered, Pull, Reversed, Rows, Scan, Seek, Tagged};
use super::client::{Client, Stream, require_reply};
use super::pick;
use crate::history::SeenEvent;
use crate::oracle::removals::{RemovalCounts, RemovalWindow};
use crate::oracle::trimmed::{ReadChecker, ScanSummary};
use crate::roles::reply::field;
use crate::roles::split_args;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::replies::{self, parse_violation};

const PIPELINE: usize = 3;

/// How long a subscription waits for its next frame.
const LISTEN_MS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadKind {
    Scan,
    Reversed,
    Rows,
    Pull,
    All,
    Ordered,
    Tagged,
    Get,
    Info,
    Seek,
}

/// A read request, with the model's state at the time it was sent.
#[derive(Debug)]
struct Query<'a> {
    kind: ReadKind,
    stream: &'a Stream,
    /// The stream id, or `None` if the read covers the whole partition.
    stream_id: Option<&'a Bytes>,
    /// The event that the read looks for or starts at.
    event: SeenEvent,
    /// The positions that a scan asks for.
    range: std::ops::Range<u64>,
    count: u64,
    floors: RemovalCounts,
    /// The number of events known to be committed in the stream or partition when the read was sent.
    least: u64,
    /// The start sequence of each partition, for the `EALL` cursor.
    cursor: Vec<u64>,
}

impl Query<'_> {
    fn request_line(&self) -> String {
        let (Stream { name, key, partition, .. }, start, count) =
            (self.stream, self.range.start, self.count);
        let (stream, last) = (format!("{name} PARTITION_KEY {key}"), self.range.end - 1);
        let cursor = Cursor { turn: 0, next: self.cursor.clone() };
        let scan = |rest: &str| match self.stream_id {
            Some(_) => {
                format!("ESCAN {name} {start} {last} PARTITION_KEY {key} COUNT {count}{rest}")
            }
            None => format!("EPSCAN {partition} {start} {last} COUNT {count}{rest}"),
        };
        match self.kind {
            Scan => scan(""),
            Reversed => scan(" REV"),
            Rows => scan(" FIELDS 4 stream_version payload metadata tags"),
            Pull if self.stream_id.is_some() => {
                format!("EREAD STREAMS {stream} FROM {start} COUNT {count}")
            }
            Pull => format!("EREAD PARTITIONS {partition} FROM {start} COUNT {count}"),
            All => format!("EALL {cursor} COUNT {count}"),
            Ordered => format!("EALL {cursor} ORDERED COUNT {count}"),
            Tagged => {
                format!("EREAD PARTITIONS {partition} FROM {start} TAG a COUNT {count}")
            }
            Get => format!("EGET {}", Uuid::from_u128(self.event.id)),
            Info => format!("ESINFO {stream}"),
            Seek => format!(
                "ESEEK {name} TIME {} PARTITION_KEY {key}",
                self.event.timestamp_ns / 1_000_000
            ),
        }
    }
}

impl Client<'_> {
    pub(super) async fn read(&mut self, stream: &Stream, rng: &mut Prng) -> CheckResult {
        let (events, mut queries) = (stream.committed_events(self.world), Vec::new());
        for _ in (0..PIPELINE).filter(|_| !events.is_empty()) {
            let forms = [
                Scan, Scan, Reversed, Reversed, Rows, Pull, Pull, All, Ordered, Tagged, Get, Get,
                Info, Seek,
            ];
            let form = pick(rng, &forms);
            let is_stream = match form {
                Scan | Reversed | Pull => rng.chance(2, 3),
                All | Ordered | Tagged => false,
                Rows | Get | Info | Seek => true,
            };
            let mut query = self.build_query(form, stream, is_stream, pick(rng, &events));
            query.range.start = query.range.start.saturating_sub(pick(rng, &[0, 0, 1, 5]));
            query.range.end = query.range.start + pick(rng, &[2, 6, 1_000_000]);
            query.count = pick(rng, &[1, 2, 3, 12]);
            queries.push(query);
        }
        self.run_queries(&queries).await?;
        if rng.chance(1, 8) { self.test_subscription(stream).await } else { Ok(()) }
    }

    pub(super) async fn read_from_start(&mut self, stream: &Stream) -> CheckResult {
        let Some(first) = stream.committed_events(self.world).into_iter().next() else {
            return Ok(());
        };
        let query = |form| self.build_query(form, stream, true, first.clone());
        let queries = [Scan, Info].map(query);
        self.run_queries(&queries).await
    }

    fn build_query<'s>(
        &self,
        kind: ReadKind,
        stream: &'s Stream,
        is_stream: bool,
        event: SeenEvent,
    ) -> Query<'s> {
        let floor = |partition| self.world.ledger.borrow().sequence_floor(partition);
        let position = |it| if it == stream.partition { event.sequence } else { floor(it) };
        let (start, least) = match is_stream {
            true => (event.version, stream.committed_events(self.world).len() as u64),
            false => (event.sequence, floor(stream.partition)),
        };
        let cursor = (0..self.world.partitions).map(position).collect();
        let floors = self.world.acknowledged_removals();
        let stream_id = is_stream.then_some(&stream.id);
        let range = start..1_000_000;
        Query { kind, stream, stream_id, event, range, count: 1_000, floors, least, cursor }
    }

    async fn run_queries(&mut self, queries: &[Query<'_>]) -> CheckResult {
        self.send(&queries.iter().map(|it| split_args(&it.request_line())).collect::<Vec<_>>())
            .await;
        for query in queries {
            let Some(reply) = self.next_outcome().await? else { continue };
            let judged = match query.kind {
                Scan | Reversed | Rows => self.check_scan(query, &reply),
                Pull | All | Ordered => self.check_page(query, &reply),
                Tagged => self.check_tagged(query, &reply),
                Get | Info | Seek => self.check_lookup(query, &reply),
            };
            judged.map_err(|it| it.with_context(query.request_line()))?;
            self.env.ctx.count("forget: reads");
        }
        Ok(())
    }

    fn check_events(&self, events: &[Event]) -> CheckResult<Vec<SeenEvent>> {
        let seen = events.iter().map(replies::to_seen_event);
        seen.map(|it| self.world.check_event(&it).map(|_| it)).collect()
    }

    fn check_scan(&self, query: &Query<'_>, reply: &Value) -> CheckResult {
        let (is_reversed, partition) = (query.kind == Reversed, query.stream.partition);
        let (events, has_more) = match query.kind {
            Rows => {
                match_rows(&query.stream.stored_events(self.world), reply).ok_or_else(|| {
                    Violation::new("erased", "rows", format!("{:.400}", format!("{reply:?}")))
                })?
            }
            _ => replies::parse_scan(reply, is_reversed)?,
        };
        if query.kind != Rows {
            events.iter().try_for_each(|it| self.world.check_event(it).map(drop))?;
        }
        let is_right = events.len() as u64 <= query.count && !(events.is_empty() && has_more);
        require_reply(is_right, "trimmed", "it", reply)?;
        let disk_log = &self.world.disk_log.borrow();
        let ends = (query.least, disk_log.event_ids(partition, query.stream_id).len() as u64);
        let trimmed = Fields::of(reply).and_then(|it| it.count("trimmed"));
        let trimmed = trimmed.map_err(parse_violation(reply))?;
        let scan = ScanSummary { range: query.range.clone(), is_reversed, ends, has_more, trimmed };
        ReadChecker { disk_log, floors: &query.floors, partition, stream: query.stream_id }
            .check_scan(&scan, &events)
    }

    fn check_page(&self, query: &Query<'_>, reply: &Value) -> CheckResult {
        let (events, spans, has_more, trimmed): (_, Vec<_>, _, _) = if query.kind == Pull {
            let page = PulledEvents::read(reply).map_err(parse_violation(reply))?;
            let spans =
                page.next.iter().map(|it| (query.stream.partition, query.range.start..it.1));
            (
                self.check_events(&page.events)?,
                spans.collect(),
                !page.events.is_empty(),
                page.trimmed,
            )
        } else {
            let page = EventPage::read(reply).map_err(parse_violation(reply))?;
            let ranges =
                query.cursor.iter().zip(&page.cursor.next).map(|(start, next)| *start..*next);
            (
                self.check_events(&page.events)?,
                (0..).zip(ranges).collect(),
                page.has_more,
                page.trimmed,
            )
        };
        let (disk_log, mut passed) = (&self.world.disk_log.borrow(), 0);
        let has_all =
            spans.iter().any(|it| it.0 == query.stream.partition && it.1.end >= query.least);
        for (partition, range) in spans {
            let read =
                ReadChecker { disk_log, floors: &query.floors, partition, stream: query.stream_id };
            passed +=
                read.check_span(range, events.iter().filter(|it| it.partition == partition))?;
        }
        let is_right = trimmed == passed && (has_more || has_all);
        require_reply(is_right, "trimmed", "it", reply)
    }

    fn check_tagged(&self, query: &Query<'_>, reply: &Value) -> CheckResult {
        let page = PulledEvents::read(reply).map_err(parse_violation(reply))?;
        let (events, next) =
            (self.check_events(&page.events)?, page.next.first().map_or(0, |it| it.1));
        let (disk_log, has_tag) =
            (self.world.disk_log.borrow(), |it: &SeenEvent| it.tags.iter().any(|tag| tag == "a"));
        let window = disk_log.removals.window_since(&query.floors);
        events.iter().try_for_each(|it| window.check(it))?;
        let (mut least, mut most) = (0, 0);
        let stored = disk_log.events_from(query.stream.partition, query.range.start);
        for event in stored.take_while(|it| it.sequence < next) {
            let at = event.position();
            let is_due = has_tag(event) && !window.may_hide(at) && !window.may_be_erased(at);
            let is_present_if_due = !is_due || events.iter().any(|it| it.id == event.id);
            require(is_present_if_due, "trimmed", "missing", || format!("{at:?}"))?;
            least += u64::from(!window.may_show(at));
            most += u64::from(window.may_hide(at));
        }
        let is_right = events.iter().all(has_tag)
            && (least..=most).contains(&page.trimmed)
            && (page.has_more || next >= query.least);
        require_reply(is_right, "trimmed", "it", reply)
    }

    fn check_lookup(&self, query: &Query<'_>, reply: &Value) -> CheckResult {
        let (fault, stream) = (parse_violation(reply), query.stream);
        let mut found = Vec::new();
        if query.kind == Get && *reply != Value::Null {
            found = self.check_events(&[Event::read(reply).map_err(fault)?])?;
        } else if query.kind == Info {
            let info = StreamInfo::read(reply).map_err(fault)?;
            let place = (stream.partition, stream.name.clone());
            self.world.check_stream_info(&place, info.as_ref(), query.least)?;
        }
        let (disk_log, mut events) =
            (self.world.disk_log.borrow(), stream.stored_events(self.world));
        let window = disk_log.removals.window_since(&query.floors);
        found.iter().try_for_each(|it| window.check(it))?;
        let first = match query.kind {
            Info => {
                let info = StreamInfo::read(reply).map_err(fault)?;
                let (first, last) = info.map_or((0, 0), |it| (it.first_version, it.stream_version));
                Some(first).filter(|first| *first != last + 1)
            }
            Seek => {
                let time_ms = query.event.timestamp_ns / 1_000_000;
                events.retain(|it| it.timestamp_ns / 1_000_000 >= time_ms);
                read_position(reply).map_err(fault)?
            }
            _ => {
                events.retain(|it| it.id == query.event.id);
                found.first().map(|it| if it.id == query.event.id { it.version } else { u64::MAX })
            }
        };
        require_reply(may_be_first(window, &events, first, query.least), "trimmed", "it", reply)
    }

    /// Subscribes briefly to a stream, and checks that a `trimmed` frame announces each gap in the versions.
    async fn test_subscription(&mut self, stream: &Stream) -> CheckResult {
        let Some(mut link) = self.link.take() else { return Ok(()) };
        // Require acknowledged removals to be visible only on a single server, because a cluster node may not have
        // applied them yet.
        let is_single = self.env.is_standalone(link.machine);
        let floors =
            &if is_single { self.world.acknowledged_removals() } else { RemovalCounts::new() };
        let line =
            format!("ESUB {} PARTITION_KEY {} FROM 0 WINDOW 8 PUSH event", stream.name, stream.key);
        link.request_line(&line).await;
        let (mut next, mut reported, mut passed) = (0, 0, 0);
        while let Some(frame) = link.next(LISTEN_MS).await {
            if let Frame::Trimmed { counts, .. } =
                Frame::read(&frame).map_err(parse_violation(&frame))?
            {
                reported += counts.iter().map(|it| it.1).sum::<u64>();
                continue;
            }
            let Some(event) = replies::pushed_event(&frame)? else { break };
            // A trim that is still in progress may have stored more records since the model last read the disks.
            self.world.read_disks()?;
            self.world.check_event(&event)?;
            let (disk_log, end) = (&self.world.disk_log.borrow(), event.version + 1);
            let partition = stream.partition;
            let read = ReadChecker { disk_log, floors, partition, stream: Some(&stream.id) };
            passed +=
                read.check_span(std::mem::replace(&mut next, end)..end, [&event].into_iter())?;
            require(passed == reported, "trimmed", "count", || {
                format!("{line} has passed {passed} events, and reported {reported}")
            })?;
        }
        Ok(())
    }
}

/// Returns whether the model allows `version` to be the first untrimmed version among `events`. If `version` is `None`,
/// returns whether all versions below `least` may have been trimmed.
fn may_be_first(
    window: RemovalWindow<'_>,
    events: &[SeenEvent],
    version: Option<u64>,
    least: u64,
) -> bool {
    let mut earlier = events.iter().filter(|it| it.version < version.unwrap_or(least));
    earlier.all(|it| window.may_hide(it.position()))
        && version.is_none_or(|version| {
            events.iter().any(|it| it.version == version && window.may_show(it.position()))
        })
}

/// Matches the rows of a `FIELDS` reply to `stored` events, and returns them with `has_more`. Returns `None` unless
/// every row is either complete or fully erased.
fn match_rows(stored: &[SeenEvent], reply: &Value) -> Option<(Vec<SeenEvent>, bool)> {
    let event = |row: &Value| {
        let [version, payload, metadata, tags] = row.items().ok()? else { return None };
        let whole = stored.get(version.number::<usize>().ok()?)?.clone();
        let event = if *payload == Value::Null { whole.into_erased() } else { whole };
        let is_equal = payload.bytes().unwrap_or_default() == event.payload
            && metadata.bytes().ok()? == event.metadata
            && tags.items().ok()?.iter().flat_map(Value::bytes).eq(event.tags.clone());
        is_equal.then_some(event)
    };
    let events = field(reply, "events").items().ok()?.iter().map(event).collect::<Option<_>>()?;
    Some((events, field(reply, "has_more").boolean().ok()?))
}
