//! Compares the databases, and then measures the large one's writes, memory, startup and secondary index.

use super::database::{self, Database, QUIET_TIME, RARE_NAME, RARE_TAG};
use super::plan::{PIPELINE, Plan, StreamSet};
use crate::cold::{NO_SCRUBBING, files};
use crate::connection::{call, info_number};
use crate::context::{Bench, Row, row};
use crate::load::{Load, Until};
use crate::node::{Node, Side};
use crate::programs::REDIS;
use crate::replays::replay;
use crate::rounds::Round;
use crate::usage::{self, memory, proc_field, wait_after_appends, wait_until_idle};
use anyhow::Result;
use ci::process::StopKind;
use std::time::{Duration, Instant};

/// Appends run last, because they change the databases.
const ROWS: [Row<Work>; 6] = [
    row("load 10 events, scattered", 16, 1, Work::Load(StreamSet::Scattered)),
    row("load 10 events, adjacent", 16, 1, Work::Load(StreamSet::Adjacent)),
    row("load 100 events, scattered", 16, 1, Work::Load(StreamSet::Hundred)),
    row("lookup by id", 16, 1, Work::LookUp),
    row("append, 1 client", 1, 1, Work::Append { per_million: 1_250 }),
    row("append, 64 clients x pipeline 16", 64, PIPELINE, Work::Append { per_million: 250_000 }),
];

/// The events of each database, and the streams that random appends go to, as multiples of `--streams`.
const GROWN_EVENTS: u64 = 200;
const YOUNG_EVENTS: u64 = 24;
const RANDOM_STREAMS: u64 = 50;
/// The small database is rebuilt before a turn if its event count has grown by more than this percentage.
const YOUNG_GAIN_MAX_PER_CENT: u64 = 5;
/// The number of events appended just before the server is killed, so that the restart has to run recovery.
const KILL_EVENTS: u64 = 20_000;
/// The percentage of free memory that Redis may use. It rejects writes above this limit, so the benchmark fails before
/// the machine runs out of memory.
const REDIS_MEMORY_PER_CENT: u64 = 80;
/// The Redis setting `stream-node-max-bytes`. Redis preallocates one node per stream, which for 20 million events uses
/// 23 GB with the default of 4 KiB and about 10 GB with this value.
const REDIS_NODE_BYTES: u64 = 1_024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Load(StreamSet),
    LookUp,
    /// Each turn appends this share of the small database's events.
    Append {
        per_million: u64,
    },
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let streams = bench.options.streams;
    let [plan, young_plan] =
        [GROWN_EVENTS, YOUNG_EVENTS].map(|it| Plan::new(it * streams, RANDOM_STREAMS * streams));
    let (grown_side, young_side) = (bench.ours()?.named("grown"), bench.ours()?.named("young"));
    // Start SierraDB first, so that an invalid setting fails early. Fill Redis first, so that its files, which are never
    // read, do not evict SierraDB's files from the page cache.
    let grown = bench.start(&grown_side, &[])?;
    let mut redis = Database::fill(bench, start_redis(bench)?, plan)?;
    let mut grown = Database::fill(bench, grown, plan)?;
    let log_bytes = report_files(bench, &grown)?;
    let mut young = Database::fill(bench, bench.start(&young_side, &[])?, young_plan)?;
    // Each row has its own seeds, so that it does not find the streams of the row before it in memory.
    for (first_seed, row) in (0..).step_by(1 << 32).zip(rows) {
        let mut sides = vec![&mut grown, &mut young];
        sides.extend((row.work != Work::LookUp).then_some(&mut redis));
        let sides = sides.into_iter().map(|it| (it.node.name.clone(), it));
        bench.compare(row.name, sides, |side, round| {
            let is_young = side.node.name == young_side.name;
            if is_young && side.gained * 100 > young_plan.events * YOUNG_GAIN_MAX_PER_CENT {
                side.node.process.stop(StopKind::Kill)?;
                std::fs::remove_dir_all(bench.dir.join(&young_side.name))?;
                **side = Database::fill(bench, bench.start(&young_side, &[])?, young_plan)?;
            }
            turn(bench, side, row, young_plan.events, first_seed + round)
        })?;
    }
    drop((young, redis));
    bench.figure("peak memory of grown", memory(&grown.node.process, "VmHWM")?);
    report_restarts(bench, &grown_side, grown.node, plan)?;
    report_searches(bench, &grown_side, plan, log_bytes)
}

fn start_redis(bench: &Bench) -> Result<Node> {
    let node = bench.start(&REDIS.side(&bench.root)?, &[])?;
    let free_bytes = usage::parse_field(&usage::read("/proc/meminfo")?, "MemAvailable")? * 1024;
    let max_bytes = free_bytes * REDIS_MEMORY_PER_CENT / 100;
    let line = format!("CONFIG SET maxmemory {max_bytes} stream-node-max-bytes {REDIS_NODE_BYTES}");
    call(node.address, &line)?;
    Ok(node)
}

fn turn(
    bench: &Bench,
    side: &mut Database,
    row: &Row<Work>,
    young_events: u64,
    seed: u64,
) -> Result<Round> {
    let (node, load) = (&side.node, bench.load(row));
    let round = Round::measure(&[&node.process], || {
        let sample = match row.work {
            Work::Load(set) => database::send(node, side.plan, set, load, seed),
            Work::LookUp => side.look_up(load, seed),
            Work::Append { per_million } => {
                let until = Until::Requests(young_events * per_million / 1_000_000);
                database::send(node, side.plan, StreamSet::Random, Load { until, ..load }, seed)
            }
        }?;
        wait_until_idle(&[&node.process], QUIET_TIME)?;
        Ok(sample)
    })?;
    if let Work::Append { .. } = row.work {
        side.gained += round.sample.requests;
    }
    Ok(round)
}

/// Reports what the server has written while it was filled, and returns the size of its log.
fn report_files(bench: &Bench, Database { node, plan, .. }: &Database) -> Result<u64> {
    let log_bytes = info_number(node.address, "segments", "bytes")?;
    // `wchar` excludes replies, which use `send`. `write_bytes` counts a page in full each time that it gets dirty.
    for field in ["wchar", "write_bytes"] {
        let share = proc_field(&node.process, "io", field)? as f64 / log_bytes as f64;
        bench.figure(format!("written per byte of log (`{field}`)"), format!("{share:.2}"));
    }
    let mut index_bytes = 0;
    for path in files(&bench.dir.join(&node.name))? {
        if path.extension().is_some_and(|it| it == "sdx") && !path.ends_with("unsealed.sdx") {
            index_bytes += path.metadata()?.len();
        }
    }
    let sealed_events = plan.events - info_number(node.address, "segments", "live_events")?;
    if sealed_events > 0 {
        let each = index_bytes as f64 / sealed_events as f64;
        bench.figure("bytes of secondary index per event in sealed segments", format!("{each:.2}"));
    }
    Ok(log_bytes)
}

/// Reports the time from starting the server to its first load.
fn report_restarts(bench: &Bench, side: &Side, mut node: Node, plan: Plan) -> Result<()> {
    for (end, name) in [(StopKind::Polite, "a clean shutdown"), (StopKind::Kill, "kill -9")] {
        if end == StopKind::Kill {
            let load =
                Load { clients: 64, pipeline: PIPELINE, until: Until::Requests(KILL_EVENTS) };
            database::send(&node, plan, StreamSet::Random, load, u64::MAX)?;
        }
        node.stop(end)?;
        let since = Instant::now();
        node = bench.start(side, &[])?;
        database::send(&node, plan, StreamSet::Scattered, Load::serial(Until::Requests(1)), 0)?;
        bench.figure(format!("startup after {name}"), format!("{:.2?}", since.elapsed()));
    }
    node.stop(StopKind::Polite)
}

/// Reports how much a server with empty caches reads to find the events with the rare name or tag. The page cache may
/// be warm, because the kernel's `rchar` includes the reads that it serves.
fn report_searches(bench: &Bench, side: &Side, plan: Plan, log_bytes: u64) -> Result<()> {
    for filter in [format!("NAME {RARE_NAME}"), format!("TAG {RARE_TAG}")] {
        let (node, events) = (bench.start(side, &[NO_SCRUBBING])?, plan.rare_count());
        wait_after_appends(&[&node.process])?;
        let before = proc_field(&node.process, "io", "rchar")?;
        replay(node.address, &filter, events, Duration::ZERO)?;
        let read = proc_field(&node.process, "io", "rchar")? - before;
        let name = format!("share of the log that is read for the {events} events of `{filter}`");
        bench.figure(name, format!("{:.2} %", 100.0 * read as f64 / log_bytes as f64));
        node.stop(StopKind::Polite)?;
    }
    Ok(())
}
