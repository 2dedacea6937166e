//! Runs `dump`. With exit code 0, it must have printed every event that clients had seen, once, in order and in whole
//! transactions. Otherwise, its output must not look complete.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use sierradb_io::Prng;
use sierradb_protocol::Position;
use sierradb_server::tool::{DumpFilter, run_dump_events_on};
use uuid::Uuid;

use super::process::{self, ToolRun};
use crate::history::SeenEvent;
use crate::oracle::disk_log::DiskLog;
use crate::oracle::order::position;
use crate::oracle::provenance;
use crate::oracle::removals::RemovalCounts;
use crate::roles::ActorEnv;
use crate::violation::{CheckResult, Violation, require};

/// The versions that a dump's trim lines stand in for, by partition key and stream.
type TrimmedVersions = BTreeMap<(Option<u128>, Vec<u8>), Vec<Range<u64>>>;

/// A database with more pages is dumped only from a recent position, and its dumps may be slow.
const MAX_PAGES: usize = 100;

/// A dump, and what clients had seen when it began.
struct Dump<'a> {
    env: &'a ActorEnv,
    filter: DumpFilter,
    floors: Vec<u64>,
    removals: RemovalCounts,
}

pub(super) async fn run(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    let after = (is_large(env) || rng.chance(1, 3)).then(|| recent_position(env, rng)).flatten();
    let ordered = after.is_some() || rng.chance(1, 2);
    let trimmed = after.is_none() && rng.chance(1, 2);
    let prefix = Vec::from_iter(rng.chance(1, 5).then(|| format!("k{}", rng.below(3))));
    let what = format!("dump (ordered {ordered}, after {after:?}, trimmed {trimmed}, {prefix:?})");
    env.set_activity(&what);
    let filter = DumpFilter {
        prefix,
        unordered: !ordered,
        after,
        no_trims: !trimmed,
        ..DumpFilter::default()
    };
    let (floors, removals) = (env.observed_ends(), env.ctx.world.acknowledged_removals());
    let dump = Dump { env, filter, floors, removals };
    let run = process::run(env, "", 0..8, rng, async |io, server, output| {
        run_dump_events_on(io, &server, &dump.filter, output).await
    });
    run.await?.map_or(Ok(()), |run| dump.check(&run)).map_err(|it| it.with_context(what))
}

fn is_large(env: &ActorEnv) -> bool {
    let page_events = if env.spec().settings.reply_max_bytes > 1 << 20 { 8 } else { 1 };
    env.ctx.world.disk_log.borrow().events().len() > MAX_PAGES * page_events
}

fn recent_position(env: &ActorEnv, rng: &mut Prng) -> Option<Position> {
    let log = env.ctx.world.disk_log.borrow();
    let seen = (0..).zip(env.observed_ends()).filter(|(_, end)| *end > 0);
    let recent = seen.filter_map(|(partition, end)| {
        log.events_from(partition, end.saturating_sub(rng.between(1, 10))).next()
    });
    recent.map(|event| position(&log, event)).max()
}

impl Dump<'_> {
    fn check(&self, run: &ToolRun) -> CheckResult {
        let (env, detail) = (self.env, || format!("exit code {:?}: {}", run.code, run.err));
        require(!run.is_overdue || is_large(env), "dump", "hangs", detail)?;
        let log = env.ctx.world.disk_log.borrow();
        let mut lines =
            run.out.lines().map(|it| serde_json::from_str::<Json>(it).unwrap_or_default());
        if run.code != Some(0) {
            let has_new_trims = self.filter.has_trims() && log.removals.counts() != self.removals;
            require(run.may_fail || run.is_overdue || has_new_trims, "dump", "failed", detail)?;
            let is_marked =
                lines.next_back().map_or(run.code.is_none(), |it| it.get("stream_id").is_none());
            return require(
                is_marked && !run.out.contains(r#""dump_end":true"#),
                "dump",
                "looks-complete",
                detail,
            );
        }
        let (mut events, mut trims) = (Vec::new(), BTreeMap::new());
        let count = run.out.lines().count() as u64;
        for (number, line) in (1..).zip(lines) {
            let marks = (
                line.get("dump_line").and_then(Json::as_u64),
                line.get("dump_end").and_then(Json::as_bool),
            );
            require(marks == (Some(number), Some(number == count)), "dump", "marks", || {
                line.to_string()
            })?;
            if let Some(before) = line.get("trimmed_before").and_then(Json::as_u64) {
                let stream = (id_of(&line, "partition_key"), bytes_of(&line, "stream_id"));
                let from = line.get("trimmed_from").and_then(Json::as_u64).unwrap_or(0);
                trims.entry(stream).or_insert_with(Vec::new).push(from..before);
                continue;
            }
            let event = stored_event(&log, &line);
            let event =
                event.ok_or_else(|| Violation::new("dump", "invented", line.to_string()))?;
            log.removals.window_since(&self.removals).check(&event)?;
            events.push(event);
        }
        let key =
            |it: &SeenEvent| (self.filter.is_ordered().then(|| position(&log, it)), it.position());
        // Each trim during an unordered dump can begin another round through the partitions, which continues each of them.
        let has_rounds = !self.filter.is_ordered() && log.removals.counts() != self.removals;
        let later_rounds = if has_rounds { trims.values().map(Vec::len).sum() } else { 0 };
        let mut ends = BTreeMap::new();
        let is_in_order = events.chunk_by(|a, b| key(a) < key(b)).count() <= 1 + later_rounds
            && events.iter().all(|it| ends.insert(it.partition, it.sequence) < Some(it.sequence));
        require(is_in_order, "dump", "order", || {
            format!("{:?}", Vec::from_iter(events.iter().map(SeenEvent::position)))
        })?;
        if let Some((Some(last), _)) = events.last().map(key) {
            require(run.err.contains(&last.to_string()), "dump", "position", detail)?;
        }
        env.ctx.count("dump: dumps");
        self.check_complete(&log, &events, &trims)
    }

    fn check_complete(
        &self,
        log: &DiskLog,
        events: &[SeenEvent],
        trims: &TrimmedVersions,
    ) -> CheckResult {
        let DumpFilter { prefix, after, .. } = &self.filter;
        let (ordered, trimmed) = (self.filter.is_ordered(), self.filter.has_trims());
        let ledger = self.env.ctx.world.ledger.borrow();
        let printed: BTreeSet<_> = events.iter().map(|it| it.id).collect();
        let last = events.last().filter(|_| ordered).map(|it| position(log, it));
        for (partition, floor) in (0..).zip(&self.floors) {
            // The dump must reach the end of the last transaction that it has begun.
            let end = events.iter().rfind(|it| it.partition == partition).map_or(0, |it| {
                let origin = provenance::find_submission(&ledger, it);
                let rest =
                    origin.map_or(1, |(op, nth)| ledger.op(op).submission.events.len() - nth);
                it.sequence + rest as u64
            });
            for event in log.events_from(partition, 0) {
                let at = Some(position(log, event));
                let stream = (Some(event.partition_key), event.stream.to_vec());
                let is_selected = at > *after
                    && prefix.iter().all(|it| event.stream.starts_with(it.as_bytes()))
                    && trims
                        .get(&stream)
                        .is_none_or(|all| !all.iter().any(|it| it.contains(&event.version)));
                // The log can end with events that will never be committed.
                let is_due = event.sequence < end.max(*floor)
                    || at < last && event.sequence < ledger.sequence_floor(partition);
                let may_hide = log.removals.window_since(&self.removals).may_hide(event.position());
                let detail = || format!("{:?} of {:?}", event.position(), event.stream);
                match printed.contains(&event.id) {
                    true => require(is_selected, "dump", "extra", detail)?,
                    false if may_hide && !trimmed => {}
                    false => require(!(is_selected && is_due), "dump", "hole", detail)?,
                }
            }
        }
        Ok(())
    }
}

/// Returns the durable event that `line` shows, unless they differ.
fn stored_event(log: &DiskLog, line: &Json) -> Option<SeenEvent> {
    let event = log.events().get(&id_of(line, "event_id")?)?.clone();
    let event = if line.get("erased").is_some() { event.into_erased() } else { event };
    let texts = ["stream_id", "event_name", "payload", "metadata"].map(|it| bytes_of(line, it));
    let numbers = ["stream_version", "timestamp"].map(|it| line.get(it).and_then(Json::as_u64));
    let tags = line.get("tags").and_then(Json::as_array).map_or(0, Vec::len);
    let is_equal = texts
        == [&event.stream, &event.name, &event.payload, &event.metadata].map(|it| it.to_vec())
        && numbers == [event.version, event.timestamp_ns / 1_000_000].map(Some)
        && (id_of(line, "partition_key"), tags) == (Some(event.partition_key), event.tags.len());
    is_equal.then_some(event)
}

fn id_of(line: &Json, field: &str) -> Option<u128> {
    Some(Uuid::parse_str(line.get(field)?.as_str()?).ok()?.as_u128())
}

fn bytes_of(line: &Json, field: &str) -> Vec<u8> {
    let decoded = || STANDARD.decode(line.get(format!("{field}_base64"))?.as_str()?).ok();
    line.get(field).and_then(Json::as_str).map(Vec::from).or_else(decoded).unwrap_or_default()
}
