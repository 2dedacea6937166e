//! Runs the warm-cache benchmarks, in which servers are not restarted between measurements.
//!
//! Before stream reads are measured, each stream is read once to fill a stream cache that is large enough for all
//! streams. Clients then read random streams, each with ten events scattered over the log.

use super::cycle::Cycles;
use super::load::{self, Load, StopCondition};
use super::options::Setting;
use super::process::{StopKind, wait_after_appends};
use super::programs::REDIS_BENCHMARK;
use super::redis_benchmark;
use super::report::mib;
use super::request::{APPEND, Kind};
use super::rounds::{Comparison, Results, Round, Sample};
use super::rows::{
    Client, DEFAULT_ROUND_TIME, FEW_STREAMS, Group, LOAD_EVENTS, READ_STREAM_EVENTS, Row,
};
use super::server::{STREAM_CACHE_KEY, Server};
use super::sides::{Bench, Side};
use super::streams::{Order, Requests};
use crate::error::Failure;
use std::path::Path;

/// The stream cache size, which is large enough for all streams at the default value of `--streams`.
const STREAM_CACHE_BYTES: u64 = 512 * 1024 * 1024;

/// A closure that measures one server once. Its argument is the index of the repetition.
type MeasureRound<'a> = Box<dyn FnMut(u64) -> Result<Sample, Failure> + 'a>;

struct FilledServer {
    name: String,
    server: Server,
    settings: Vec<Setting>,
    streams: u64,
}

/// Starts and fills the servers for `group`, and runs the group's selected benchmarks.
pub(super) fn measure(
    bench: &Bench<'_>,
    group: Group,
    results: &mut Results,
) -> Result<(), Failure> {
    let rows = bench.options.rows(group);
    let Some(first_row) = rows.first() else { return Ok(()) };
    let sides = if group == Group::Appends { bench.all_sides()? } else { bench.pair()? };
    bench.clear()?;
    let mut servers = Vec::new();
    for (nth, side) in sides.iter().enumerate() {
        servers.push(fill(bench, group, side, &bench.dir.join(nth.to_string()))?);
    }
    wait_after_appends(&Vec::from_iter(servers.iter().map(|filled| &filled.server.process)))?;
    if group != Group::Appends {
        for FilledServer { server, streams, .. } in &servers {
            let loads = Requests::new(server.kind, first_row.question, *streams, Order::InTurn);
            loads.expect_events(first_row.events).send(server, *streams)?;
        }
    }
    for row in rows {
        results.compared.push(compare(bench, group, row, &servers)?);
    }
    for FilledServer { name, server, settings, .. } in servers {
        let group = format!("{group:?}").to_lowercase();
        let (memory, settings) = (mib(server.process.resident_bytes()?), Setting::list(&settings));
        results.facts.push((format!("{name} after the group {group}"), memory + &settings));
        server.stop(StopKind::Kill)?;
    }
    Ok(())
}

fn fill(bench: &Bench<'_>, group: Group, side: &Side, dir: &Path) -> Result<FilledServer, Failure> {
    let (streams, events) = match group {
        Group::Appends => (FEW_STREAMS, 0),
        Group::Reads => (FEW_STREAMS, READ_STREAM_EVENTS),
        _ => (bench.options.streams, LOAD_EVENTS),
    };
    let is_sierradb = side.kind == Kind::SierraDb;
    let mut settings = if is_sierradb { bench.settings([]) } else { Vec::new() };
    let mut server = side.start(dir, &settings)?;
    // Set the stream cache size only if the server knows the setting. Older builds would refuse to start with it.
    if is_sierradb && events == LOAD_EVENTS && server.setting(STREAM_CACHE_KEY)?.is_some() {
        server.stop(StopKind::Polite)?;
        settings = bench.settings([Setting::new(STREAM_CACHE_KEY, STREAM_CACHE_BYTES)]);
        server = side.start(dir, &settings)?;
    }
    if events > 0 {
        println!("filling {} with {} events", side.name, streams * events);
        Requests::new(side.kind, APPEND, streams, Order::InTurn).send(&server, streams * events)?;
    }
    Ok(FilledServer { name: side.name.clone(), server, settings, streams })
}

fn compare(
    bench: &Bench<'_>,
    group: Group,
    row: &'static Row,
    servers: &[FilledServer],
) -> Result<Comparison, Failure> {
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    let load =
        Load { clients: row.clients, pipeline: row.pipeline, until: StopCondition::after(time) };
    let mut sides: Vec<(String, (&Server, MeasureRound<'_>))> = Vec::new();
    for FilledServer { name, server, streams, .. } in servers {
        let (kind, address, streams) = (server.kind, [server.address], *streams);
        let turn: MeasureRound<'_> = match row.client {
            Client::Light => Box::new(move |seed| {
                let requests = Requests::new(kind, row.question, streams, Order::Random { seed });
                load::run(&address, load, &mut requests.expect_events(row.events)).map(Sample::from)
            }),
            Client::Cycle => {
                let mut cycles = Cycles::new(kind, row, streams);
                Box::new(move |_| load::run(&address, load, &mut cycles).map(Sample::from))
            }
            Client::RedisBenchmark => {
                let program = REDIS_BENCHMARK.find(bench.root)?;
                Box::new(move |_| redis_benchmark::run(&program, server, row, streams, time))
            }
        };
        sides.push((name.clone(), (server, turn)));
    }
    let rounds = bench.options.round_count(group.default_rounds());
    Comparison::measure_alternately(row, rounds, sides, |(server, turn), round| {
        Round::measure(&server.process, || {
            let sample = turn(round)?;
            if row.has_appends() && server.kind == Kind::SierraDb {
                wait_after_appends(&[&server.process])?;
            }
            Ok(sample)
        })
    })
}
