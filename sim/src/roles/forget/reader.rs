//! Reads this role's streams with every read command. Each reply must reflect all removals acknowledged before the
//! request was sent.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::reply::{
    FoundEvents, FoundPage, StreamInfo, TaggedEvent, TrimmedFrame, read_first_version,
    read_position, read_trimmed,
};
use sierradb_protocol::{Cursor, Value};
use uuid::Uuid;

use super::client::{Client, Stream, require_reply};
use super::pick;
use crate::history::Seen;
use crate::oracle::removals::{Floors, Window};
use crate::oracle::trimmed::{Read, Scanned};
use crate::roles::reply::field;
use crate::roles::words;
use crate::violation::{Checked, Violation, require};
use crate::workload::answer::{self, unreadable};

/// The number of reads in one pipeline.
const PIPELINE: usize = 3;

/// How long a subscription waits for its next frame.
const LISTEN_MS: u64 = 100;

/// The read command that a query uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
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
    form: Form,
    stream: &'a Stream,
    /// The stream id, or `None` if the read covers the whole partition.
    only: Option<&'a Bytes>,
    /// The event that the read looks for or starts at.
    event: Seen,
    /// The positions that a scan asks for.
    range: std::ops::Range<u64>,
    count: u64,
    floors: Floors,
    /// The number of events known to be committed in the stream or partition when the read was sent.
    least: u64,
    /// The start sequence of each partition, for the `EALL` cursor.
    cursor: Vec<u64>,
}

impl Query<'_> {
    fn line(&self) -> String {
        let (Stream { name, key, partition, .. }, start, count) =
            (self.stream, self.range.start, self.count);
        let (stream, last) = (format!("{name} PARTITION_KEY {key}"), self.range.end - 1);
        let cursor = Cursor { turn: 0, next: self.cursor.clone() };
        let scan = |rest: &str| match self.only {
            Some(_) => {
                format!("ESCAN {name} {start} {last} PARTITION_KEY {key} COUNT {count}{rest}")
            }
            None => format!("EPSCAN {partition} {start} {last} COUNT {count}{rest}"),
        };
        match self.form {
            Form::Scan => scan(""),
            Form::Reversed => scan(" REV"),
            Form::Rows => scan(" FIELDS 4 stream_version payload metadata tags"),
            Form::Pull if self.only.is_some() => {
                format!("EREAD STREAMS {stream} FROM {start} COUNT {count}")
            }
            Form::Pull => format!("EREAD PARTITIONS {partition} FROM {start} COUNT {count}"),
            Form::All => format!("EALL {cursor} COUNT {count}"),
            Form::Ordered => format!("EALL {cursor} ORDERED COUNT {count}"),
            Form::Tagged => {
                format!("EREAD PARTITIONS {partition} FROM {start} TAG a COUNT {count}")
            }
            Form::Get => format!("EGET {}", Uuid::from_u128(self.event.id)),
            Form::Info => format!("ESINFO {stream}"),
            Form::Seek => format!(
                "ESEEK {name} TIME {} PARTITION_KEY {key}",
                self.event.timestamp_ns / 1_000_000
            ),
        }
    }
}

impl Client<'_> {
    pub(super) async fn read(&mut self, stream: &Stream, draw: &mut Prng) -> Checked {
        use Form::{All, Get, Info, Ordered, Pull, Reversed, Rows, Scan, Seek, Tagged};
        let (events, mut queries) = (stream.committed(self.world), Vec::new());
        for _ in (0..PIPELINE).filter(|_| !events.is_empty()) {
            let form = pick(
                draw,
                &[
                    Scan, Scan, Reversed, Reversed, Rows, Pull, Pull, All, Ordered, Tagged, Get,
                    Get, Info, Seek,
                ],
            );
            let is_stream = match form {
                Scan | Reversed | Pull => draw.chance(2, 3),
                All | Ordered | Tagged => false,
                Rows | Get | Info | Seek => true,
            };
            let mut query = self.query(form, stream, is_stream, pick(draw, &events));
            query.range.start = query.range.start.saturating_sub(pick(draw, &[0, 0, 1, 5]));
            query.range.end = query.range.start + pick(draw, &[2, 6, 1_000_000]);
            query.count = pick(draw, &[1, 2, 3, 12]);
            queries.push(query);
        }
        self.run(&queries).await?;
        if draw.chance(1, 8) { self.follow(stream).await } else { Ok(()) }
    }

    /// Reads a stream from its first version.
    pub(super) async fn read_whole(&mut self, stream: &Stream) -> Checked {
        let Some(first) = stream.committed(self.world).into_iter().next() else { return Ok(()) };
        self.run(
            &[Form::Scan, Form::Info].map(|form| self.query(form, stream, true, first.clone())),
        )
        .await
    }

    fn query<'s>(&self, form: Form, stream: &'s Stream, is_stream: bool, event: Seen) -> Query<'s> {
        let floor = |partition| self.world.ledger.borrow().sequence_floor(partition);
        let position = |it| if it == stream.partition { event.sequence } else { floor(it) };
        let (start, least) = match is_stream {
            true => (event.version, stream.committed(self.world).len() as u64),
            false => (event.sequence, floor(stream.partition)),
        };
        let (cursor, floors) = (
            (0..self.world.partitions).map(position).collect(),
            self.world.acknowledged_removals(),
        );
        let only = is_stream.then_some(&stream.id);
        Query {
            form,
            stream,
            only,
            event,
            range: start..1_000_000,
            count: 1_000,
            floors,
            least,
            cursor,
        }
    }

    async fn run(&mut self, queries: &[Query<'_>]) -> Checked {
        self.send(&queries.iter().map(|it| words(&it.line())).collect::<Vec<_>>()).await;
        for query in queries {
            let Some(reply) = self.outcome().await? else { continue };
            let judged = match query.form {
                Form::Scan | Form::Reversed | Form::Rows => self.judge_scan(query, &reply),
                Form::Pull | Form::All | Form::Ordered => self.judge_page(query, &reply),
                Form::Tagged => self.judge_tagged(query, &reply),
                Form::Get | Form::Info | Form::Seek => self.judge_lookup(query, &reply),
            };
            judged.map_err(|it| it.during(query.line()))?;
            self.seat.stage.count("forget: reads");
        }
        Ok(())
    }

    /// Checks received events against the model, and records them.
    fn take(&self, events: &[TaggedEvent]) -> Checked<Vec<Seen>> {
        events.iter().map(answer::seen).map(|it| self.world.event(&it).map(|_| it)).collect()
    }

    fn judge_scan(&self, query: &Query<'_>, reply: &Value) -> Checked {
        let (is_reversed, partition) = (query.form == Form::Reversed, query.stream.partition);
        let (events, has_more) = match query.form {
            Form::Rows => rows(&query.stream.stored(self.world), reply).ok_or_else(|| {
                Violation::new("erased", "rows", format!("{:.400}", format!("{reply:?}")))
            })?,
            _ => answer::batch(reply, is_reversed)?,
        };
        if query.form != Form::Rows {
            events.iter().try_for_each(|it| self.world.event(it).map(drop))?;
        }
        require_reply(
            events.len() as u64 <= query.count && !(events.is_empty() && has_more),
            "trimmed",
            "it",
            reply,
        )?;
        let ghost = &self.world.ghost.borrow();
        let ends = (query.least, ghost.ids_of(partition, query.only).len() as u64);
        let trimmed = read_trimmed(reply).map_err(unreadable(reply))?;
        let scan = Scanned { range: query.range.clone(), is_reversed, ends, has_more, trimmed };
        Read { ghost, floors: &query.floors, partition, stream: query.only }
            .check_scan(&scan, &events)
    }

    fn judge_page(&self, query: &Query<'_>, reply: &Value) -> Checked {
        let (events, spans, has_more): (_, Vec<_>, _) = if query.form == Form::Pull {
            let page = FoundEvents::read(reply).map_err(unreadable(reply))?;
            let spans =
                page.next.iter().map(|it| (query.stream.partition, query.range.start..it.1));
            (self.take(&page.events)?, spans.collect(), !page.events.is_empty())
        } else {
            let page = FoundPage::read(reply).map_err(unreadable(reply))?;
            let ranges =
                query.cursor.iter().zip(&page.cursor.next).map(|(start, next)| *start..*next);
            (self.take(&page.events)?, (0..).zip(ranges).collect(), page.has_more)
        };
        let (ghost, mut passed) = (&self.world.ghost.borrow(), 0);
        let has_all =
            spans.iter().any(|it| it.0 == query.stream.partition && it.1.end >= query.least);
        for (partition, range) in spans {
            let read = Read { ghost, floors: &query.floors, partition, stream: query.only };
            passed +=
                read.check_span(range, events.iter().filter(|it| it.partition == partition))?;
        }
        require_reply(
            read_trimmed(reply) == Ok(passed) && (has_more || has_all),
            "trimmed",
            "it",
            reply,
        )
    }

    fn judge_tagged(&self, query: &Query<'_>, reply: &Value) -> Checked {
        let page = FoundEvents::read(reply).map_err(unreadable(reply))?;
        let (events, next) = (self.take(&page.events)?, page.next.first().map_or(0, |it| it.1));
        let (ghost, has_tag) =
            (self.world.ghost.borrow(), |it: &Seen| it.tags.iter().any(|tag| tag == "a"));
        let window = ghost.removals.since(&query.floors);
        events.iter().try_for_each(|it| window.check(it))?;
        let (mut least, mut most) = (0, 0);
        for event in ghost
            .events_from(query.stream.partition, query.range.start)
            .take_while(|it| it.sequence < next)
        {
            let at = event.position();
            let is_due = has_tag(event) && !window.may_hide(at) && !window.may_blank(at);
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

    fn judge_lookup(&self, query: &Query<'_>, reply: &Value) -> Checked {
        let (fault, stream) = (unreadable(reply), query.stream);
        let mut found = Vec::new();
        if query.form == Form::Get && *reply != Value::Null {
            found = self.take(&[TaggedEvent::read(reply).map_err(fault)?])?;
        } else if query.form == Form::Info {
            let info = StreamInfo::read(reply).map_err(fault)?;
            self.world.described(
                &(stream.partition, stream.name.clone()),
                info.as_ref(),
                query.least,
            )?;
        }
        let (ghost, mut events) = (self.world.ghost.borrow(), stream.stored(self.world));
        let window = ghost.removals.since(&query.floors);
        found.iter().try_for_each(|it| window.check(it))?;
        let first = match query.form {
            Form::Info => {
                let last =
                    StreamInfo::read(reply).map_err(fault)?.map_or(0, |it| it.stream_version);
                Some(read_first_version(reply).map_err(fault)?).filter(|first| *first != last + 1)
            }
            Form::Seek => {
                events.retain(|it| {
                    it.timestamp_ns / 1_000_000 >= query.event.timestamp_ns / 1_000_000
                });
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
    async fn follow(&mut self, stream: &Stream) -> Checked {
        let Some(mut link) = self.link.take() else { return Ok(()) };
        // Require acknowledged removals to be visible only on a single server, because a cluster node may not have
        // applied them yet.
        let is_single = self.seat.is_single(link.machine);
        let floors = &if is_single { self.world.acknowledged_removals() } else { Floors::new() };
        let line =
            format!("ESUB {} PARTITION_KEY {} FROM 0 WINDOW 8 PUSH event", stream.name, stream.key);
        link.ask_line(&line).await;
        let (mut next, mut reported, mut passed) = (0, 0, 0);
        while let Some(frame) = link.next(LISTEN_MS).await {
            if let Some(gap) = TrimmedFrame::read(&frame).map_err(unreadable(&frame))? {
                reported += gap.counts.iter().map(|it| it.1).sum::<u64>();
                continue;
            }
            let Some(event) = answer::pushed(&frame)? else { break };
            // A trim that is still in progress may have stored more records since the model last read the disks.
            self.world.advance()?;
            self.world.event(&event)?;
            let (ghost, end) = (&self.world.ghost.borrow(), event.version + 1);
            let read =
                Read { ghost, floors, partition: stream.partition, stream: Some(&stream.id) };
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
fn may_be_first(window: Window<'_>, events: &[Seen], version: Option<u64>, least: u64) -> bool {
    let mut earlier = events.iter().filter(|it| it.version < version.unwrap_or(least));
    earlier.all(|it| window.may_hide(it.position()))
        && version.is_none_or(|version| {
            events.iter().any(|it| it.version == version && window.may_show(it.position()))
        })
}

/// Matches the rows of a `FIELDS` reply to `stored` events, and returns them with `has_more`. Returns `None` unless
/// every row is either complete or fully erased.
fn rows(stored: &[Seen], reply: &Value) -> Option<(Vec<Seen>, bool)> {
    let event = |row: &Value| {
        let [version, payload, metadata, tags] = row.items().ok()? else { return None };
        let whole = stored.get(version.number::<usize>().ok()?)?.clone();
        let event = if *payload == Value::Null { whole.erased() } else { whole };
        let is_equal = payload.bytes().unwrap_or_default() == event.payload
            && metadata.bytes().ok()? == event.metadata
            && tags.items().ok()?.iter().flat_map(Value::bytes).eq(event.tags.clone());
        is_equal.then_some(event)
    };
    let events = field(reply, "events").items().ok()?.iter().map(event).collect::<Option<_>>()?;
    Some((events, field(reply, "has_more").boolean().ok()?))
}
