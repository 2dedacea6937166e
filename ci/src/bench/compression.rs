//! The `compression` benchmarks: the size of compressed orders, the cost of loading them, and the effect of a running
//! compression on appends. Each compares two copies of one database, which `sierradb/examples/orders.py` fills.
//!
//! The stream cache is off, because a load from it never reads a segment. Segments are small, so that most are sealed.

use super::load::{self, Load, Source, StopCondition};
use super::options::Setting;
use super::page::Threshold;
use super::process::{StopKind, wait_after_appends};
use super::request::{APPEND, Kind, Operation, encode};
use super::rounds::{Comparison, Results, Round, TargetMetric};
use super::rows::{DEFAULT_ROUND_TIME, FEW_STREAMS, Group, LOAD, LOAD_EVENTS, MANY_APPENDS, Row};
use super::server::{START_TIMEOUT, STREAM_CACHE_KEY, Server};
use super::sides::Bench;
use super::streams::{Order, Requests, mix};
use crate::error::Failure;
use crate::shell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const EVENTS: u64 = 300_000;
const BYTES_PER_EVENT_MAX: f64 = 240.0;
/// The events have more bytes than this on average, so shorter replies lack events.
const EVENT_BYTES_MIN: u64 = 350;
const SIDES: [&str; 2] = ["compressed", "plain"];

const COMPRESSED_LOAD: Row = Row { rate_min: None, cpu_max: Some(3.5), ..LOAD };

/// The loads, each with the size of its block cache. The smaller one holds the indexes, but few decoded blocks.
const LOADS: [(Row, u64); 2] = [
    (
        Row { name: "load of compressed orders, block cache of 256 MiB", ..COMPRESSED_LOAD },
        256 << 20,
    ),
    (Row { name: "load of compressed orders, block cache of 8 MiB", ..COMPRESSED_LOAD }, 8 << 20),
];
const APPENDS: Row =
    Row { name: "append during compression, 64 clients", rate_min: Some(0.9), ..MANY_APPENDS };

/// One request for each complete order. They are sent in a random order.
struct Loads {
    requests: Vec<Vec<u8>>,
    received_bytes: u64,
}

pub(super) fn rows() -> Vec<&'static Row> {
    LOADS.iter().map(|it| &it.0).chain([&APPENDS]).collect()
}

pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    let mut loads = import(bench)?;
    results.limited.push(compress(bench)?);
    let rounds = bench.options.round_count(Group::Compression.default_rounds());
    let load_of = |row: &Row, until| Load { clients: row.clients, pipeline: row.pipeline, until };
    let until = StopCondition::after(bench.options.round_time(DEFAULT_ROUND_TIME));
    for (row, cache_bytes) in LOADS.iter().filter(|it| bench.options.selects(&it.0)) {
        let mut sides = Vec::new();
        for name in SIDES {
            loads.received_bytes = 0;
            let server =
                start(bench, name, Some(Setting::new("cache.capacity_bytes", cache_bytes)))?;
            let until = StopCondition::Requests(EVENTS / LOAD_EVENTS);
            load::run(&[server.address], load_of(row, until), &mut loads)?;
            if loads.received_bytes < EVENTS * EVENT_BYTES_MIN {
                let what = "the replies lack events".to_owned();
                return Err(Failure::Output { command: "ESCAN".to_owned(), what });
            }
            sides.push((name.to_owned(), server));
        }
        results.compared.push(Comparison::measure_alternately(row, rounds, sides, |server, _| {
            Round::measure(&server.process, || {
                Ok(load::run(&[server.address], load_of(row, until), &mut loads)?.into())
            })
        })?);
    }
    if bench.options.selects(&APPENDS) {
        let sides = SIDES.map(str::to_owned).into_iter().zip([Some(compression()), None]);
        results.compared.push(Comparison::measure_alternately(
            &APPENDS,
            rounds,
            sides,
            |setting, seed| append_round(bench, setting.clone(), load_of(&APPENDS, until), seed),
        )?);
    }
    Ok(())
}

fn compression() -> Setting {
    Setting::new("segment.compress_after_ms", 0)
}

fn start(bench: &Bench<'_>, name: &str, setting: Option<Setting>) -> Result<Server, Failure> {
    let mut settings =
        vec![Setting::new("segment.size_bytes", 8 << 20), Setting::new(STREAM_CACHE_KEY, 0)];
    settings.extend(setting.into_iter().chain(bench.options.set.iter().cloned()));
    bench.ours()?.start(&bench.dir.join(name), &settings)
}

fn copy_plain(bench: &Bench<'_>, name: &str) -> Result<(), Failure> {
    shell::output(&bench.dir, "cp", &["-R", "plain", name])?;
    shell::output(&bench.dir, "sync", &[]).map(drop)
}

/// Creates the database `plain`.
fn import(bench: &Bench<'_>) -> Result<Loads, Failure> {
    println!("filling SierraDB with {EVENTS} events");
    let script = "sierradb/examples/orders.py";
    let lines = shell::output(bench.root, "python3", &[script, &EVENTS.to_string()])?;
    let (file, server) = (bench.dir.join("orders.jsonl"), start(bench, "plain", None)?);
    std::fs::write(&file, &lines).map_err(Failure::file(&file))?;
    let arguments = ["import", &file.to_string_lossy(), "--server", &server.address.to_string()];
    shell::output(bench.root, &bench.ours()?.binary.to_string_lossy(), &arguments)?;
    wait_after_appends(&[&server.process])?;
    server.stop(StopKind::Polite)?;
    let mut lengths = BTreeMap::<&str, u64>::new();
    // The stream id is the first value of each line.
    let stream_ids = lines.lines().filter_map(|line| line.split('"').nth(3));
    stream_ids.for_each(|id| *lengths.entry(id).or_default() += 1);
    lengths.retain(|_, len| *len == LOAD_EVENTS);
    let requests = lengths.keys().map(|id| encode(Kind::SierraDb, Operation::Load, id)).collect();
    Ok(Loads { requests, received_bytes: 0 })
}

/// Creates the database `compressed`, and returns the size of its sealed segments and their indexes per event.
fn compress(bench: &Bench<'_>) -> Result<TargetMetric, Failure> {
    copy_plain(bench, "compressed")?;
    let (server, began) = (start(bench, "compressed", Some(compression()))?, Instant::now());
    while uncompressed_segments(&server)? > 0 && began.elapsed() < START_TIMEOUT {
        std::thread::sleep(Duration::from_millis(100));
    }
    let (seconds, events) =
        (began.elapsed().as_secs(), EVENTS - server.info_number("all", "live_events")?);
    server.stop(StopKind::Polite)?;
    let [compressed, plain] = SIDES.map(|name| {
        let dir = bench.dir.join(name).join("buckets");
        sealed_bytes(&dir).map(|bytes| bytes as f64 / events as f64).map_err(Failure::file(&dir))
    });
    let (value, name) = (compressed?, "bytes per compressed order event, with indexes".to_owned());
    let text = format!("{value:.0} (plain: {:.0}; compressed in {seconds} s)", plain?);
    Ok(TargetMetric { name, text, value, mark: Threshold::AtMost(BYTES_PER_EVENT_MAX) })
}

fn uncompressed_segments(server: &Server) -> Result<u64, Failure> {
    Ok(server
        .info_number("all", "sealed")?
        .saturating_sub(server.info_number("all", "compacted_segments")?))
}

/// Adds up the files of all buckets whose names begin with the number of a sealed segment.
fn sealed_bytes(buckets: &Path) -> std::io::Result<u64> {
    let mut bytes = 0;
    for bucket in std::fs::read_dir(buckets)? {
        for file in std::fs::read_dir(bucket?.path())? {
            let file = file?;
            let index_name = format!("{:.10}.idx", file.file_name().to_string_lossy());
            if file.path().with_file_name(index_name).exists() {
                bytes += file.metadata()?.len();
            }
        }
    }
    Ok(bytes)
}

/// Measures appends on a new copy of the plain database.
fn append_round(
    bench: &Bench<'_>,
    setting: Option<Setting>,
    load: Load,
    seed: u64,
) -> Result<Round, Failure> {
    copy_plain(bench, "round")?;
    let (compresses, server) = (setting.is_some(), start(bench, "round", setting)?);
    let (before, mut appends) = (
        server.process.cpu_time()?,
        Requests::new(server.kind, APPEND, FEW_STREAMS, Order::Random { seed }),
    );
    let measured = load::run(&[server.address], load, &mut appends)?;
    let used = server.process.cpu_time()?.saturating_sub(before);
    if compresses
        && (uncompressed_segments(&server)? == 0
            || !server.send_command(&["INFO", "server"])?.contains(" compression"))
    {
        let what = "compression did not run during the whole round; lower --seconds".to_owned();
        return Err(Failure::Output { command: "INFO".to_owned(), what });
    }
    server.stop(StopKind::Kill)?;
    let dir = bench.dir.join("round");
    std::fs::remove_dir_all(&dir).map_err(Failure::file(&dir))?;
    let cpu_micros = used.as_secs_f64() * 1e6 / measured.all_replies.max(1) as f64;
    Ok(Round { sample: measured.into(), cpu_micros })
}

impl Source for Loads {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let nth = usize::try_from(mix(sent) % self.requests.len() as u64).unwrap_or(0);
        self.requests.get(nth).map_or(&[], Vec::as_slice)
    }

    fn observe_bytes(&mut self, bytes: &[u8]) {
        self.received_bytes += bytes.len() as u64;
    }
}
