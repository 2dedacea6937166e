//! Benchmarks loading streams that are not in the server's own cache, against PostgreSQL.
//!
//! Before each measurement, the server is restarted, and then its files are dropped from the page cache. A measurement
//! loads one stream in a hundred, so that no load finds its events in a page that an earlier load has read. Index pages
//! do get cached during a measurement. The first load opens the connection and is not timed.
//!
//! For the one warm row, the files are read into the page cache instead, and the clients load random streams.
//!
//! Data that a server reads into its own memory at startup is not evicted, and the host of a virtual machine may still
//! cache the disk for both servers.

use super::load::{self, Load, StopCondition};
use super::options::Setting;
use super::postgres::{self, Postgres};
use super::process::{Process, StopKind, wait_after_appends, wait_until_idle};
use super::request::APPEND;
use super::rounds::{Comparison, IDLE_TIME, Results, Round, Sample};
use super::rows::{DEFAULT_ROUND_TIME, Group, LARGE_WARM, LOAD_EVENTS, Row};
use super::sides::{Bench, Side, second_instance_name};
use super::streams::{Order, Requests};
use crate::error::Failure;
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Each measurement loads one out of every `SAMPLE_STEP` streams.
const SAMPLE_STEP: u64 = 100;
/// With segments of this size, most events are in sealed segments, whose indexes are on the disk as in a large database.
const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// The group `large` has this many times the streams of `--streams`.
const LARGE_FACTOR: u64 = 10;
/// SierraDB's memory limit in the group `large`. Its block cache and its stream cache get an eighth each.
const LARGE_MEMORY_BYTES: u64 = 2 << 30;
/// PostgreSQL's buffers in the group `large`, which equal those two caches.
const LARGE_BUFFER_BYTES: u64 = LARGE_MEMORY_BYTES / 4;
/// The time in which both servers fill their caches before a warm measurement.
const WARM_UP: Duration = Duration::from_secs(3);

enum Engine {
    SierraDb(Side),
    Postgres(PathBuf),
}

/// The data directory of one server for one benchmark. The server runs only while it is being filled or measured.
struct Database<'a> {
    engine: &'a Engine,
    dir: PathBuf,
    settings: &'a [Setting],
    streams: u64,
    /// The number of events in each stream.
    events: u64,
}

/// Runs the selected rows of the group `cold` or `large`, on new databases that are filled with the same events.
pub(super) fn measure(
    bench: &Bench<'_>,
    group: Group,
    results: &mut Results,
) -> Result<(), Failure> {
    let engines = engines(bench)?;
    let (size, factor, buffer_bytes) = match group {
        Group::Large => {
            let memory = Setting::new("memory.limit_bytes", LARGE_MEMORY_BYTES);
            (memory, LARGE_FACTOR, Some(LARGE_BUFFER_BYTES))
        }
        _ => (Setting::new("segment.size_bytes", SEGMENT_BYTES), 1, None),
    };
    // Disable scrubbing, which would read the files back into the page cache.
    let settings = &bench.settings([size, Setting::new("scrub.interval_hours", 0)]);
    let rounds = bench.options.round_count(group.default_rounds());
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    for rows in bench.options.rows(group).chunk_by(|a, b| a.events == b.events) {
        bench.clear()?;
        let events = rows.first().map_or(LOAD_EVENTS, |row| row.events);
        let streams = factor * bench.options.streams * LOAD_EVENTS / events;
        let mut sides = Vec::new();
        for (nth, (name, engine)) in engines.iter().enumerate() {
            println!("filling {name} with {} events", streams * events);
            let dir = bench.dir.join(nth.to_string());
            let database = Database { engine, dir, settings, streams, events };
            database.fill(buffer_bytes)?;
            sides.push((name, database));
        }
        for row in rows {
            let sides = sides.iter().map(|(name, database)| ((*name).clone(), database));
            let compared = Comparison::measure_alternately(row, rounds, sides, |side, seed| {
                match row.name == LARGE_WARM.name {
                    true => side.measure_warm(row, time, seed),
                    false => side.measure_cold(row),
                }
            });
            results.compared.push(compared?);
        }
    }
    let name = format!("settings of SierraDB in the group {}", format!("{group:?}").to_lowercase());
    results.facts.push((name, format!("defaults{}", Setting::list(settings))));
    Ok(())
}

fn engines(bench: &Bench<'_>) -> Result<[(String, Engine); 2], Failure> {
    let sierradb = |side: Side| (side.name.clone(), Engine::SierraDb(side));
    if let Some(baseline) = bench.baseline()? {
        return Ok([bench.ours()?, baseline].map(sierradb));
    }
    let (name, binary) = postgres::find(bench.root)?;
    let measured = if bench.options.noise {
        (second_instance_name(&name), Engine::Postgres(binary.clone()))
    } else {
        sierradb(bench.ours()?)
    };
    Ok([measured, (name, Engine::Postgres(binary))])
}

impl Database<'_> {
    fn fill(&self, buffer_bytes: Option<u64>) -> Result<(), Failure> {
        match self.engine {
            Engine::SierraDb(side) => {
                let server = side.start(&self.dir, self.settings)?;
                let appends = Requests::new(side.kind, APPEND, self.streams, Order::InTurn);
                appends.send(&server, self.streams * self.events)?;
                wait_after_appends(&[&server.process])?;
                server.stop(StopKind::Polite)
            }
            Engine::Postgres(binary) => {
                let server = Postgres::create(binary, &self.dir)?;
                buffer_bytes.map_or(Ok(()), |bytes| server.set_buffers(bytes))?;
                server.fill(self.streams, self.events)
            }
        }
    }

    fn measure_warm(&self, row: &Row, time: Duration, seed: u64) -> Result<Round, Failure> {
        let read = |mut file: File| std::io::copy(&mut file, &mut std::io::sink()).map(drop);
        for_each_file(&self.dir, &read).map_err(Failure::file(&self.dir))?;
        match self.engine {
            Engine::SierraDb(side) => {
                let server = side.start(&self.dir, self.settings)?;
                wait_until_idle(&[&server.process], IDLE_TIME)?;
                let order = Order::Random { seed };
                let requests = Requests::new(side.kind, row.question, self.streams, order);
                let mut requests = requests.expect_events(self.events);
                let until = StopCondition::Time { warm_up: WARM_UP, measured: time };
                let load = Load { clients: row.clients, pipeline: 1, until };
                let round = Round::measure(&server.process, || {
                    load::run(&[server.address], load, &mut requests).map(Sample::from)
                })?;
                server.stop(StopKind::Polite).map(|()| round)
            }
            Engine::Postgres(binary) => {
                let server = Postgres::start(binary, &self.dir)?;
                Round::measure(&server.process, || {
                    server.load_at_random(self.streams, self.events, row.clients, WARM_UP, time)
                })
            }
        }
    }

    fn measure_cold(&self, row: &Row) -> Result<Round, Failure> {
        let loads = (self.streams.div_ceil(SAMPLE_STEP) + 1).next_multiple_of(row.clients as u64);
        match self.engine {
            Engine::SierraDb(side) => self.measure_sierradb(side, row, loads),
            Engine::Postgres(binary) => {
                let server = Postgres::start(binary, &self.dir)?;
                self.make_cold(&server.process)?;
                Round::measure(&server.process, || {
                    server.load(self.streams, self.events, row.clients, loads)
                })
            }
        }
    }

    fn measure_sierradb(&self, side: &Side, row: &Row, loads: u64) -> Result<Round, Failure> {
        let server = side.start(&self.dir, self.settings)?;
        self.make_cold(&server.process)?;
        let requests = Requests::new(side.kind, row.question, self.streams, Order::Spread);
        let mut requests = requests.expect_events(self.events);
        let until = StopCondition::RequestsAfterFirst(loads);
        let load = Load { clients: row.clients, pipeline: 1, until };
        let read_bytes = || server.process.proc_field("io", "read_bytes");
        let before = read_bytes()?;
        let round = Round::measure(&server.process, || {
            load::run(&[server.address], load, &mut requests).map(Sample::from)
        })?;
        if read_bytes()? == before {
            return Err(Failure::NotCold { path: self.dir.clone() });
        }
        server.stop(StopKind::Polite)?;
        Ok(round)
    }

    /// Evicts the database from the page cache once the server is idle, because startup reads files too.
    fn make_cold(&self, server: &Process) -> Result<(), Failure> {
        wait_until_idle(&[server], IDLE_TIME)?;
        // Sync first, because the kernel does not evict dirty pages.
        let evict = |file: File| {
            file.sync_data()?;
            Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
        };
        for_each_file(&self.dir, &evict).map_err(Failure::file(&self.dir))
    }
}

fn for_each_file(dir: &Path, visit: &dyn Fn(File) -> std::io::Result<()>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            for_each_file(&entry.path(), visit)?;
        } else if kind.is_file() {
            visit(File::open(entry.path())?)?;
        }
    }
    Ok(())
}
