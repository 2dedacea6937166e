//! One client reads a whole database with `EALL`, through a filter with ten alternatives or with one.
//!
//! Both filters select the same events of the same server. Pages can be smaller than `COUNT`, so the rate is the events
//! per second divided by `COUNT`. The latency is that of a whole replay.

use crate::context::{Bench, Row, row};
use crate::load::{self, LightClient, Load, Sample, Until, expect_events};
use crate::request::{PAYLOAD, command};
use crate::rounds::Round;
use crate::streams::LOAD_EVENTS;
use crate::usage::wait_after_appends;
use anyhow::Result;
use ci::random::mix;
use std::net::SocketAddr;
use std::time::Duration;

/// The work is the `COUNT`.
const ROWS: [Row<u64>; 1] = [row("EALL, 10 alternatives, COUNT 100", 1, 1, 100)];
/// The number of distinct event names. The large filter has an alternative for each.
const NAMES: u64 = 10;
/// One in every `TAG_STEP` events has the tag `TAG`.
const TAG_STEP: u64 = 10;
const TAG: &str = "region:north";
/// A page begins with these lines: the header of its map, and then `cursor` and `has_more` with their values.
const HEAD_LINES: usize = 5;

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let (node, streams) = (bench.start(&bench.ours()?, &[])?, bench.options.streams);
    println!("filling {} with {} events", node.name, streams * LOAD_EVENTS);
    load::resp(&[node.address], Load::fill(streams * LOAD_EVENTS), None, |sent, out| {
        let (stream, name) = (mix(sent) % streams, mix(mix(sent)) % NAMES);
        let event = format!("order-{stream} Step{name} PAYLOAD {PAYLOAD}");
        out.extend(command(&match sent % TAG_STEP {
            0 => format!("EWRITE * EVENT {event} TAG {TAG}"),
            _ => format!("EAPPEND {event}"),
        }));
    })?;
    wait_after_appends(&[&node.process])?;
    let many =
        Vec::from_iter((0..NAMES).map(|nth| format!("NAME Step{nth} TAG {TAG}"))).join(" OR ");
    let filters = [("10 alternatives", many), ("1 alternative", format!("TAG {TAG}"))];
    let tagged = (streams * LOAD_EVENTS).div_ceil(TAG_STEP);
    for row in rows {
        let turn = |filter: &str, time| -> Result<Sample> {
            let options = format!("{filter} COUNT {}", row.work);
            Ok(replay(node.address, &options, tagged, time)?.times(tagged / row.work))
        };
        // Warm the caches with both filters, so that the one measured first is not at a disadvantage.
        filters.iter().try_for_each(|(_, filter)| turn(filter, Duration::ZERO).map(drop))?;
        bench.compare(row.name, filters.clone(), |filter, _| {
            Round::measure(&[&node.process], || turn(filter, bench.options.time()))
        })?;
    }
    Ok(())
}

/// Follows the cursor of `EALL` with these options from the start to the end, which must give `events` events. Repeats
/// that until `time` has passed. Each replay counts as one request.
pub(crate) fn replay(
    address: SocketAddr,
    options: &str,
    events: u64,
    time: Duration,
) -> Result<Sample> {
    let load = Load::serial(Until::at_least(time));
    load::run(&[address], load, LightClient::connect, async |client, _| {
        let (mut next, mut found) = (Some("0".to_owned()), 0);
        while let Some(cursor) = next {
            client.out.extend(command(&format!("EALL {cursor} {options}")));
            let mut head = Vec::new();
            found += client.exchange(1, |bytes| extend_head(&mut head, bytes)).await?;
            next = next_cursor(str::from_utf8(&head)?).map(str::to_owned);
        }
        expect_events(found, events)
    })
}

/// Adds those of `bytes` to `head` that belong to the first lines of a page.
fn extend_head(head: &mut Vec<u8>, bytes: &[u8]) {
    let missing = HEAD_LINES - head.iter().filter(|byte| **byte == b'\n').count();
    head.extend(bytes.split_inclusive(|byte| *byte == b'\n').take(missing).flatten());
}

/// Returns the cursor of a page if more events follow.
fn next_cursor(head: &str) -> Option<&str> {
    let [_, _, cursor, _, has_more] = Vec::from_iter(head.lines())[..] else { return None };
    cursor.strip_prefix('+').filter(|_| matches!(has_more, "#t" | ":1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_a_next_cursor_only_if_more_events_follow() {
        for (has_more, cursor) in [("#t", Some("AQ")), ("#f", None)] {
            let page =
                format!("%3\r\n+cursor\r\n+AQ\r\n+has_more\r\n{has_more}\r\n+events\r\n*0\r\n");
            for size in 1..=page.len() {
                let mut head = Vec::new();
                page.as_bytes().chunks(size).for_each(|bytes| extend_head(&mut head, bytes));
                assert_eq!(next_cursor(str::from_utf8(&head).unwrap()), cursor);
            }
        }
    }
}
