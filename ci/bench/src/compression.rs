//! The size of compressed orders, the cost of loading them, and the effect of a running compression on appends. Each
//! row compares two copies of one database, which `sierradb/examples/orders.py` fills.
//!
//! The stream cache is off, because a load from it never reads a segment. Segments are small, so that most are sealed.

use crate::cold::files;
use crate::connection::{call, info_number};
use crate::context::{Bench, Row, Setting, row};
use crate::load::{self, LightClient, Load, Sample, Until};
use crate::node::{Node, Product};
use crate::request::{Operation, command};
use crate::rounds::Round;
use crate::streams::{self, LOAD_EVENTS};
use crate::usage::{cpu_time, wait_after_appends};
use anyhow::{Result, ensure};
use ci::process::StopKind;
use ci::random::mix;
use ci::server::START_TIMEOUT;
use ci::shell;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// The smaller block cache holds the indexes, but few decoded blocks.
const ROWS: [Row<Work>; 3] = [
    row(
        "load of compressed orders, block cache of 256 MiB",
        16,
        1,
        Work::Load { cache_bytes: 256 << 20 },
    ),
    row(
        "load of compressed orders, block cache of 8 MiB",
        16,
        1,
        Work::Load { cache_bytes: 8 << 20 },
    ),
    row("append during compression, 64 clients", 64, 1, Work::Append),
];
const EVENTS: u64 = 300_000;
/// The events have more bytes than this on average, so shorter replies lack events.
const EVENT_BYTES_MIN: u64 = 350;
const SIDES: [&str; 2] = ["compressed", "plain"];
const COMPRESSION: Setting = ("segment.compress_after_ms", 0);

enum Work {
    Load { cache_bytes: u64 },
    Append,
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let requests = import(bench)?;
    compress(bench)?;
    for row in rows {
        let load = bench.load(row);
        match row.work {
            Work::Load { cache_bytes } => {
                let mut nodes = Vec::new();
                for name in SIDES {
                    let node = start(bench, name, Some(("cache.capacity_bytes", cache_bytes)))?;
                    let until = Until::Requests(EVENTS / LOAD_EVENTS);
                    load_orders(&node, Load { until, ..load }, &requests)?;
                    nodes.push(node);
                }
                bench.compare_nodes(row.name, &nodes, |node, _| {
                    load_orders(node, load, &requests)
                })?;
            }
            Work::Append => {
                let sides = SIDES.into_iter().zip([Some(COMPRESSION), None]);
                bench.compare(row.name, sides, |setting, seed| {
                    append(bench, *setting, load, seed)
                })?;
            }
        }
    }
    Ok(())
}

fn start(bench: &Bench, name: &str, setting: Option<Setting>) -> Result<Node> {
    let settings = [("segment.size_bytes", 8 << 20), ("cache.stream_bytes", 0)];
    bench.start(&bench.ours()?.named(name), &Vec::from_iter(settings.into_iter().chain(setting)))
}

fn copy_plain(bench: &Bench, name: &str) -> Result<()> {
    shell::output(&bench.dir, "cp", &["-R", "plain", name])?;
    shell::output(&bench.dir, "sync", &[])?;
    Ok(())
}

/// Creates the database `plain`, and returns a request that loads each complete order.
fn import(bench: &Bench) -> Result<Vec<Vec<u8>>> {
    println!("filling SierraDB with {EVENTS} events");
    let script = "sierradb/examples/orders.py";
    let lines = shell::output(&bench.root, "python3", &[script, &EVENTS.to_string()])?;
    let node = start(bench, "plain", None)?;
    std::fs::write(bench.dir.join("orders.jsonl"), &lines)?;
    let arguments = ["import", "orders.jsonl", "--server", &node.address.to_string()];
    shell::output(&bench.dir, &bench.ours()?.binary.to_string_lossy(), &arguments)?;
    wait_after_appends(&[&node.process])?;
    node.stop(StopKind::Polite)?;
    let mut lengths = BTreeMap::<&str, u64>::new();
    // The stream id is the first value of each line.
    let stream_ids = lines.lines().filter_map(|line| line.split('"').nth(3));
    stream_ids.for_each(|id| *lengths.entry(id).or_default() += 1);
    lengths.retain(|_, len| *len == LOAD_EVENTS);
    Ok(lengths.keys().map(|id| command(&Operation::Load.line(Product::SierraDb, id))).collect())
}

/// Creates the database `compressed`, and reports the size of its sealed segments and their indexes per event.
fn compress(bench: &Bench) -> Result<()> {
    copy_plain(bench, "compressed")?;
    let (node, since) = (start(bench, "compressed", Some(COMPRESSION))?, Instant::now());
    while uncompressed_segments(&node)? > 0 {
        ensure!(since.elapsed() < START_TIMEOUT, "the compression did not end");
        std::thread::sleep(Duration::from_millis(100));
    }
    bench.figure("time to compress the orders", format!("{:.1?}", since.elapsed()));
    let events = EVENTS - info_number(node.address, "all", "live_events")?;
    node.stop(StopKind::Polite)?;
    for name in SIDES {
        let bytes = sealed_bytes(&bench.dir.join(name).join("buckets"))?;
        let each = bytes as f64 / events as f64;
        bench.figure(format!("bytes per {name} order event, with indexes"), each.round());
    }
    Ok(())
}

fn uncompressed_segments(node: &Node) -> Result<u64> {
    let sealed = info_number(node.address, "all", "sealed")?;
    Ok(sealed.saturating_sub(info_number(node.address, "all", "compacted_segments")?))
}

/// Adds up the files whose names begin with the number of a sealed segment.
fn sealed_bytes(buckets: &Path) -> Result<u64> {
    let mut bytes = 0;
    for path in files(buckets)? {
        let index_name =
            format!("{:.10}.idx", path.file_name().unwrap_or_default().to_string_lossy());
        if path.with_file_name(index_name).exists() {
            bytes += path.metadata()?.len();
        }
    }
    Ok(bytes)
}

/// Loads random orders.
fn load_orders(node: &Node, load: Load, requests: &[Vec<u8>]) -> Result<Sample> {
    let received = Cell::new(0);
    let sample = load::run(&[node.address], load, LightClient::connect, async |client, sent| {
        client.out.extend(&requests[mix(sent.start) as usize % requests.len()]);
        client.exchange(1, |bytes| received.update(|sum| sum + bytes.len() as u64)).await.map(drop)
    })?;
    ensure!(
        received.get() >= sample.requests * LOAD_EVENTS * EVENT_BYTES_MIN,
        "the replies lack events"
    );
    Ok(sample)
}

/// Measures appends on a new copy of the plain database.
fn append(bench: &Bench, setting: Option<Setting>, load: Load, seed: u64) -> Result<Round> {
    copy_plain(bench, "round")?;
    let node = start(bench, "round", setting)?;
    let before = cpu_time(&[&node.process])?;
    let sample = streams::append(node.product, &[node.address], load, seed)?;
    let round = Round::new(sample, cpu_time(&[&node.process])? - before);
    if setting.is_some() {
        let is_on = call(node.address, "INFO server")?.0.concat().contains(" compression");
        ensure!(
            is_on && uncompressed_segments(&node)? > 0,
            "the compression did not run during the whole round; lower --seconds"
        );
    }
    node.stop(StopKind::Kill)?;
    std::fs::remove_dir_all(bench.dir.join("round"))?;
    Ok(round)
}
