//! Reads and subscribes with filters. [`crate::oracle::filter`] compares the results with the log.

use sierradb_io::Prng;
use sierradb_protocol::command::{Command, EAll, EPSub, ERead, ReadSources};
use sierradb_protocol::reply::{EventPage, Frame, PulledEvents};
use sierradb_protocol::{Cursor, Key, Value};

use super::pick;
use super::vocabulary::Vocabulary;
use crate::history::SeenEvent;
use crate::oracle::filter::{ReadFilter, SequenceSpan};
use crate::roles::split_args as split;
use crate::violation::{CheckResult, require};
use crate::workload::context::now_ms;
use crate::workload::replies;

/// The maximum number of pages per read, and of events per subscription.
const READ_LIMIT: (usize, usize) = (6, 150);
/// The maximum wait for a page of results or a subscription frame while the cluster is healthy.
const TIMEOUT_MS: u64 = 10_000;
/// How long a subscription waits for new events.
const LISTEN_MS: u64 = 500;

#[derive(Debug, Clone)]
enum ReadKind {
    Key(Key),
    Partitions,
    All,
    Ordered,
}

/// Picks a start position for each of `partitions`: either the beginning, or a short distance before the end.
fn random_starts(
    words: &Vocabulary<'_>,
    partitions: impl Iterator<Item = u16>,
    rng: &mut Prng,
) -> Vec<SequenceSpan> {
    let back = pick(rng, &[5, 60, u64::MAX, u64::MAX]);
    let span = |partition| {
        let start =
            words.observed_end(partition).saturating_sub(rng.between(back / 2, back / 2 + 3));
        SequenceSpan { partition, start, next: start }
    };
    partitions.map(span).collect()
}

fn build_epsub(spans: &[SequenceSpan]) -> EPSub {
    let positions: Vec<_> =
        spans.iter().map(|it| format!("{}={}", it.partition, it.next)).collect();
    let names: Vec<_> = spans.iter().map(|it| it.partition.to_string()).collect();
    let line = format!("EPSUB {} FROM MAP {} PUSH event", names.join(","), positions.join(" "));
    match Command::from_args(&split(&line)) {
        Ok(Command::EPSub(command)) => command,
        other => unreachable!("{line} is {other:?}"),
    }
}

fn build_request(
    form: &ReadKind,
    wanted: &ReadFilter,
    spans: &[SequenceSpan],
    turn: u16,
    rng: &mut Prng,
) -> (Command, u64) {
    let (filter, count) = (wanted.filter.clone(), pick(rng, &[1, 3, 20, 20, 100]));
    let (bytes, block_ms) = (rng.chance(1, 5).then_some(2_000), rng.chance(1, 6).then_some(100));
    let sources = match form {
        ReadKind::Key(key) => {
            ReadSources::Key { key: key.clone(), from: spans.first().map(|it| it.next) }
        }
        ReadKind::Partitions => {
            let EPSub { partitions, from, .. } = build_epsub(spans);
            ReadSources::Partitions { partitions, from }
        }
        ReadKind::All | ReadKind::Ordered => {
            let cursor = Cursor { turn, next: spans.iter().map(|it| it.next).collect() };
            let is_ordered = matches!(form, ReadKind::Ordered);
            let all = EAll {
                cursor,
                filter,
                count: Some(count),
                is_ordered,
                bytes,
                block_ms,
                ..EAll::default()
            };
            return (Command::EAll(all), count);
        }
    };
    let read = ERead { filter, count: Some(count), bytes, block_ms, ..ERead::new(sources) };
    (Command::ERead(read), count)
}

fn check_event(
    words: &Vocabulary<'_>,
    wanted: &ReadFilter,
    event: SeenEvent,
) -> CheckResult<SeenEvent> {
    let world = &words.env.ctx.world;
    let seen = wanted.check_and_fill(world, event)?;
    words.env.ctx.count("find: matches");
    world.check_event(&seen).map(|_| seen)
}

/// Reads and checks the first pages of a random filtered read on `machine`.
pub(super) async fn read(words: &Vocabulary<'_>, machine: usize, rng: &mut Prng) -> CheckResult {
    let (world, topic) = (&words.env.ctx.world, words.random_key_group(rng));
    let Some(mut link) = words.env.connect(machine).await else { return Ok(()) };
    let key = ReadKind::Key(words.random_key_form(topic, rng));
    let form =
        pick(rng, &[key.clone(), key, ReadKind::Partitions, ReadKind::All, ReadKind::Ordered]);
    let mut wanted = ReadFilter { filter: words.random_filter(rng), key: None };
    if matches!(form, ReadKind::Key(_)) {
        wanted.key = Some(topic.key.as_u128());
        wanted.filter = if rng.chance(1, 3) { Default::default() } else { wanted.filter };
    }
    let is_read = |it: &u16| wanted.key.is_none() || *it == topic.partition;
    let (mut spans, mut turn, mut idle) =
        (random_starts(words, (0..world.partitions).filter(is_read), rng), 0, 0);
    for _ in 0..READ_LIMIT.0 {
        let floors: Vec<u64> = spans.iter().map(|it| words.observed_end(it.partition)).collect();
        let ((command, count), since_ms) =
            (build_request(&form, &wanted, &spans, turn, rng), words.env.healthy_since_ms());
        let Some(reply) = link.request(command.to_args()).await else { return Ok(()) };
        if let Value::Error { code, text } = &reply {
            return words.check_read_error(since_ms, *code, text);
        }
        let unreadable = replies::parse_violation(&reply);
        let (events, next, has_more) = if matches!(form, ReadKind::All | ReadKind::Ordered) {
            let page = EventPage::read(&reply).map_err(unreadable)?;
            turn = page.cursor.turn;
            (page.events, page.cursor.next, page.has_more)
        } else {
            let page = PulledEvents::read(&reply).map_err(unreadable)?;
            (page.events, page.next.iter().map(|it| it.1).collect(), page.has_more)
        };
        let events = events.iter().map(replies::to_seen_event);
        let events: Vec<_> =
            events.map(|it| check_event(words, &wanted, it)).collect::<Result<_, _>>()?;
        for (span, next) in spans.iter_mut().zip(&next) {
            (span.start, span.next) = (span.next, *next);
        }
        wanted.check_page(world, &spans, &events)?;
        if matches!(form, ReadKind::Ordered) {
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
        words.env.ctx.count("find: pages");
        if !has_more {
            break;
        }
        let is_idle = spans.iter().all(|it| it.start == it.next);
        idle += u32::from(is_idle && words.has_stayed_healthy(since_ms));
        require(idle < 3, "filter", "stuck", detail)?;
    }
    Ok(())
}

/// Subscribes briefly with a random filter. In a healthy cluster, the subscription must deliver every matching event
/// that clients had already seen.
pub(super) async fn test_subscription(
    words: &Vocabulary<'_>,
    machine: usize,
    rng: &mut Prng,
) -> CheckResult {
    let (world, since_ms) = (&words.env.ctx.world, words.env.healthy_since_ms());
    let Some(mut link) = words.env.connect(machine).await else { return Ok(()) };
    let wanted = ReadFilter { filter: words.random_filter(rng), key: None };
    let mut spans = random_starts(words, 0..world.partitions, rng);
    let floors: Vec<u64> = spans.iter().map(|it| words.observed_end(it.partition)).collect();
    let command = EPSub { filter: wanted.filter.clone(), ..build_epsub(&spans) };
    match link.request(Command::EPSub(command).to_args()).await {
        Some(Value::Error { code, text }) => return words.check_read_error(since_ms, code, &text),
        Some(_) => {}
        None => return Ok(()),
    }
    let until_ms = now_ms() + LISTEN_MS;
    for _ in 0..READ_LIMIT.1 {
        let ends = spans.iter().zip(&floors);
        let mut rest = ends.map(|(it, floor)| SequenceSpan { start: it.next, next: *floor, ..*it });
        let owed = since_ms
            .and_then(|_| rest.find(|it| !wanted.required_sequences(world, *it).is_empty()));
        let wait_ms = if owed.is_some() { TIMEOUT_MS } else { until_ms.saturating_sub(now_ms()) };
        let Some(frame) = link.next(wait_ms).await else {
            world.read_disks()?;
            let is_late = owed.is_some_and(|it| !wanted.required_sequences(world, it).is_empty())
                && link.is_open()
                && words.has_stayed_healthy(since_ms);
            return require(!is_late, "filter", "undelivered", || {
                format!("{wanted:?} in {owed:?}")
            });
        };
        if matches!(Frame::read(&frame), Ok(Frame::Trimmed { .. })) {
            continue;
        }
        let Some(event) = replies::pushed_event(&frame)? else {
            // This frame ends the subscription. It is not checked here, because the `commands` role covers such frames.
            return Ok(());
        };
        let seen = check_event(words, &wanted, event)?;
        let Some(span) = spans.get_mut(usize::from(seen.partition)) else { break };
        (span.start, span.next) = (span.next, seen.sequence + 1);
        wanted.check_page(world, &[*span], &[seen])?;
    }
    Ok(())
}
