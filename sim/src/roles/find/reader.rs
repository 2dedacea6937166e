//! Reads and subscribes with filters. [`crate::oracle::filter`] compares the results with the log.

use sierradb_io::Prng;
use sierradb_protocol::command::{
    AnyCommand, Command, EAll, EAllFiltered, EPSub, EPSubFiltered, EReadFiltered, FilteredSources,
    PushKind,
};
use sierradb_protocol::reply::{FoundEvents, FoundPage, TrimmedFrame};
use sierradb_protocol::{Cursor, Key, Value};

use super::pick;
use super::vocabulary::Vocabulary;
use crate::history::Seen;
use crate::oracle::filter::{Span, Wanted};
use crate::roles::words as split;
use crate::violation::{Checked, require};
use crate::workload::answer;
use crate::workload::stage::now_ms;

/// The maximum number of pages per read, and of events per subscription.
const MOST: (usize, usize) = (6, 150);
/// The maximum wait for a page of results or a subscription frame while the cluster is healthy.
const PATIENCE_MS: u64 = 10_000;
/// How long a subscription waits for new events.
const LISTEN_MS: u64 = 500;

/// The kind of command that a filtered read uses.
#[derive(Debug, Clone)]
enum Form {
    Key(Key),
    Partitions,
    All,
    Ordered,
}

/// Picks a start position for each of `partitions`: either the beginning, or a short distance before the end.
fn starts(
    words: &Vocabulary<'_>,
    partitions: impl Iterator<Item = u16>,
    draw: &mut Prng,
) -> Vec<Span> {
    let back = pick(draw, &[5, 60, u64::MAX, u64::MAX]);
    let span = |partition| {
        let start = words.floor(partition).saturating_sub(draw.between(back / 2, back / 2 + 3));
        Span { partition, start, next: start }
    };
    partitions.map(span).collect()
}

/// Builds an `EPSUB` that starts each partition of `spans` at its next position.
fn partitions(spans: &[Span]) -> EPSub {
    let positions: Vec<_> =
        spans.iter().map(|it| format!("{}={}", it.partition, it.next)).collect();
    let names: Vec<_> = spans.iter().map(|it| it.partition.to_string()).collect();
    let line = format!("EPSUB {} FROM MAP {} PUSH event", names.join(","), positions.join(" "));
    match Command::from_args(&split(&line)) {
        Ok(Command::EPSub(command)) => command,
        other => unreachable!("{line} is {other:?}"),
    }
}

fn request(
    form: &Form,
    wanted: &Wanted,
    spans: &[Span],
    turn: u16,
    draw: &mut Prng,
) -> (AnyCommand, u64) {
    let (filter, count) = (wanted.filter.clone(), pick(draw, &[1, 3, 20, 20, 100]));
    let (bytes, block_ms) = (draw.chance(1, 5).then_some(2_000), draw.chance(1, 6).then_some(100));
    let sources = match form {
        Form::Key(key) => {
            FilteredSources::Key { key: key.clone(), from: spans.first().map(|it| it.next) }
        }
        Form::Partitions => {
            FilteredSources::Partitions(EPSub { push: PushKind::default(), ..partitions(spans) })
        }
        Form::All | Form::Ordered => {
            let cursor = Cursor { turn, next: spans.iter().map(|it| it.next).collect() };
            let mut all = EAllFiltered::new(EAll { cursor, count: Some(count) }, filter);
            (all.is_ordered, all.bytes, all.block_ms) =
                (matches!(form, Form::Ordered), bytes, block_ms);
            return (AnyCommand::EAllFiltered(all), count);
        }
    };
    let mut read = EReadFiltered::new(sources, filter);
    (read.count, read.bytes, read.block_ms) = (Some(count), bytes, block_ms);
    (AnyCommand::EReadFiltered(read), count)
}

/// Checks a received event against the filter and the model, and records it.
fn take(words: &Vocabulary<'_>, wanted: &Wanted, event: Seen) -> Checked<Seen> {
    let world = &words.seat.stage.world;
    let seen = wanted.complete(world, event)?;
    words.seat.stage.count("find: matches");
    world.event(&seen).map(|_| seen)
}

/// Reads and checks the first pages of a random filtered read on `machine`.
pub(super) async fn read(words: &Vocabulary<'_>, machine: usize, draw: &mut Prng) -> Checked {
    let (world, topic) = (&words.seat.stage.world, words.topic(draw));
    let Some(mut link) = words.seat.connect(machine).await else { return Ok(()) };
    let key = Form::Key(words.key(topic, draw));
    let form = pick(draw, &[key.clone(), key, Form::Partitions, Form::All, Form::Ordered]);
    let mut wanted = Wanted { filter: words.filter(draw), key: None };
    if matches!(form, Form::Key(_)) {
        wanted.key = Some(topic.key.as_u128());
        wanted.filter = if draw.chance(1, 3) { Default::default() } else { wanted.filter };
    }
    let is_read = |it: &u16| wanted.key.is_none() || *it == topic.partition;
    let (mut spans, mut turn, mut idle) =
        (starts(words, (0..world.partitions).filter(is_read), draw), 0, 0);
    for _ in 0..MOST.0 {
        let floors: Vec<u64> = spans.iter().map(|it| words.floor(it.partition)).collect();
        let ((command, count), since_ms) =
            (request(&form, &wanted, &spans, turn, draw), words.seat.healthy_since_ms());
        let Some(reply) = link.ask(command.to_args()).await else { return Ok(()) };
        if let Value::Error { code, text } = &reply {
            return words.excuse(since_ms, *code, text);
        }
        let unreadable = answer::unreadable(&reply);
        let (events, next, has_more) = if matches!(form, Form::All | Form::Ordered) {
            let page = FoundPage::read(&reply).map_err(unreadable)?;
            turn = page.cursor.turn;
            (page.events, page.cursor.next, page.has_more)
        } else {
            let page = FoundEvents::read(&reply).map_err(unreadable)?;
            (page.events, page.next.iter().map(|it| it.1).collect(), page.has_more)
        };
        let events = events
            .iter()
            .map(|it| take(words, &wanted, answer::seen(it)))
            .collect::<Result<Vec<_>, _>>()?;
        spans
            .iter_mut()
            .zip(&next)
            .for_each(|(span, next)| (span.start, span.next) = (span.next, *next));
        wanted.check_page(world, &spans, &events)?;
        if matches!(form, Form::Ordered) {
            wanted.check_order(world, &spans, &events)?;
        }
        let detail = || {
            format!(
                "{command:?} to n{} got {spans:?} and has_more {has_more}; clients had seen {floors:?}",
                machine + 1
            )
        };
        let is_well_formed = events.len() as u64 <= count && next.len() >= spans.len();
        require(is_well_formed, "filter", "page", detail)?;
        let has_all = spans.iter().zip(&floors).all(|(span, floor)| span.next >= *floor);
        require(has_more || has_all, "filter", "stale", detail)?;
        words.seat.stage.count("find: pages");
        if !has_more {
            break;
        }
        idle += u32::from(
            spans.iter().all(|it| it.start == it.next) && words.has_stayed_calm(since_ms),
        );
        require(idle < 3, "filter", "stuck", detail)?;
    }
    Ok(())
}

/// Subscribes briefly with a random filter. In a healthy cluster, the subscription must deliver every matching event
/// that clients had already seen.
pub(super) async fn follow(words: &Vocabulary<'_>, machine: usize, draw: &mut Prng) -> Checked {
    let (world, since_ms) = (&words.seat.stage.world, words.seat.healthy_since_ms());
    let Some(mut link) = words.seat.connect(machine).await else { return Ok(()) };
    let wanted = Wanted { filter: words.filter(draw), key: None };
    let mut spans = starts(words, 0..world.partitions, draw);
    let floors: Vec<u64> = spans.iter().map(|it| words.floor(it.partition)).collect();
    let command = EPSubFiltered::new(partitions(&spans), wanted.filter.clone());
    match link.ask(AnyCommand::EPSubFiltered(command).to_args()).await {
        Some(Value::Error { code, text }) => return words.excuse(since_ms, code, &text),
        Some(_) => {}
        None => return Ok(()),
    }
    let until_ms = now_ms() + LISTEN_MS;
    for _ in 0..MOST.1 {
        let mut rest = spans.iter().zip(&floors).map(|(it, floor)| Span {
            start: it.next,
            next: *floor,
            ..*it
        });
        let owed = since_ms.and_then(|_| rest.find(|it| !wanted.sequences(world, *it).is_empty()));
        let wait_ms = if owed.is_some() { PATIENCE_MS } else { until_ms.saturating_sub(now_ms()) };
        let Some(frame) = link.next(wait_ms).await else {
            world.advance()?;
            let is_late = owed.is_some_and(|it| !wanted.sequences(world, it).is_empty())
                && link.is_open()
                && words.has_stayed_calm(since_ms);
            return require(!is_late, "filter", "undelivered", || {
                format!("{wanted:?} in {owed:?}")
            });
        };
        if TrimmedFrame::read(&frame).is_ok_and(|it| it.is_some()) {
            continue;
        }
        let Some(event) = answer::pushed(&frame)? else {
            // This frame ends the subscription. It is not checked here, because the `commands` role covers such frames.
            return Ok(());
        };
        let seen = take(words, &wanted, event)?;
        let Some(span) = spans.get_mut(usize::from(seen.partition)) else { break };
        (span.start, span.next) = (span.next, seen.sequence + 1);
        wanted.check_page(world, &[*span], &[seen])?;
    }
    Ok(())
}
