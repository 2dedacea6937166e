//! Benchmarks loading streams from disk with a cold page cache.
//!
//! Before each measurement, the server is restarted, and then its files are dropped from the page cache. A measurement
//! loads one stream in a hundred, so that no load finds its events in a page that an earlier load has read. Index pages
//! do get cached during a measurement. The first load opens the connection and is not timed.
//!
//! Data that a server reads into its own memory at startup is not evicted, and the host of a virtual machine may still
//! cache the disk for both servers.

use super::load::{self, Load, StopCondition};
use super::options::Setting;
use super::postgres::{self, Postgres};
use super::process::{Process, StopKind, wait_after_appends, wait_until_idle};
use super::request::APPEND;
use super::rounds::{Comparison, IDLE_TIME, Results, Round, Sample};
use super::rows::{Group, LOAD_EVENTS, Row};
use super::sides::{Bench, Side, second_instance_name};
use super::streams::{Order, Requests};
use crate::error::Failure;
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::path::{Path, PathBuf};

/// Each measurement loads one out of every `SAMPLE_STEP` streams.
const SAMPLE_STEP: u64 = 100;
/// With segments of this size, most events are in sealed segments, whose indexes are on the disk as in a large database.
const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

enum Engine {
    SierraDb(Side),
    Postgres(PathBuf),
}

/// The data directory of one server for one benchmark. The server runs only while it is being filled or measured.
struct Database<'a> {
    engine: &'a Engine,
    dir: PathBuf,
    settings: &'a [Setting],
    row: &'static Row,
    streams: u64,
}

/// Runs each selected cold-cache benchmark on new databases that are filled with the same number of events.
pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    let engines = engines(bench)?;
    // Disable scrubbing, which would read the files back into the page cache.
    let scrub = Setting::new("scrub.interval_hours", 0);
    let settings = &bench.settings([Setting::new("segment.size_bytes", SEGMENT_BYTES), scrub]);
    for row in bench.options.rows(Group::Cold) {
        bench.clear()?;
        let streams = bench.options.streams * LOAD_EVENTS / row.events;
        let mut sides = Vec::new();
        for (nth, (name, engine)) in engines.iter().enumerate() {
            println!("filling {name} with {} events", streams * row.events);
            let dir = bench.dir.join(nth.to_string());
            let database = Database { engine, dir, settings, row, streams };
            database.fill()?;
            sides.push((name.clone(), database));
        }
        let rounds = bench.options.round_count(Group::Cold.default_rounds());
        results.compared.push(Comparison::measure_alternately(row, rounds, sides, |side, _| {
            side.measure_round()
        })?);
    }
    let settings = format!("defaults{}", Setting::list(settings));
    results.facts.push(("settings of SierraDB in the group cold".to_owned(), settings));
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
    fn fill(&self) -> Result<(), Failure> {
        match self.engine {
            Engine::SierraDb(side) => {
                let server = side.start(&self.dir, self.settings)?;
                let appends = Requests::new(side.kind, APPEND, self.streams, Order::InTurn);
                appends.send(&server, self.streams * self.row.events)?;
                wait_after_appends(&[&server.process])?;
                server.stop(StopKind::Polite)
            }
            Engine::Postgres(binary) => {
                Postgres::create(binary, &self.dir)?.fill(self.streams, self.row.events)
            }
        }
    }

    fn measure_round(&self) -> Result<Round, Failure> {
        let loads = self.streams.div_ceil(SAMPLE_STEP) + 1;
        match self.engine {
            Engine::SierraDb(side) => self.measure_sierradb(side, loads),
            Engine::Postgres(binary) => {
                let server = Postgres::start(binary, &self.dir)?;
                self.make_cold(&server.process)?;
                Round::measure(&server.process, || {
                    server.load(self.streams, self.row.events, loads)
                })
            }
        }
    }

    fn measure_sierradb(&self, side: &Side, loads: u64) -> Result<Round, Failure> {
        let server = side.start(&self.dir, self.settings)?;
        self.make_cold(&server.process)?;
        let requests = Requests::new(side.kind, self.row.question, self.streams, Order::Spread);
        let mut requests = requests.expect_events(self.row.events);
        let load =
            Load { clients: 1, pipeline: 1, until: StopCondition::RequestsAfterFirst(loads) };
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
        evict(&self.dir).map_err(Failure::file(&self.dir))
    }
}

/// Drops all files below `dir` from the page cache.
fn evict(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            evict(&entry.path())?;
        } else if kind.is_file() {
            let file = File::open(entry.path())?;
            // Sync first, because the kernel does not evict dirty pages.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
