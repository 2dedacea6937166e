//! The rows against Redis, whose servers keep running and have all data in their caches.
//!
//! Before reads are measured, each stream is read once. Clients then read random streams, whose events are scattered
//! over the log.

use crate::context::{Bench, Row, Setting, row};
use crate::load::Load;
use crate::node::{Node, processes};
use crate::programs::{REDIS_BENCHMARK, VALKEY};
use crate::request::Operation;
use crate::streams::{self, FEW_STREAMS, LOAD_EVENTS, Streams};
use crate::usage::{memory, wait_after_appends};
use crate::{disk, redis_benchmark};
use anyhow::Result;

/// A stream cache that is large enough for all streams at the default value of `--streams`.
pub(crate) const STREAM_CACHE: Setting = ("cache.stream_bytes", 512 << 20);
/// The number of events per stream in the group `reads`. Each request reads only part of a stream.
const LONG_STREAM_EVENTS: u64 = 200;

const APPENDS: [Row<()>; 3] = [
    row("append, 1 client", 1, 1, ()),
    row("append, 64 clients", 64, 1, ()),
    row("append, 64 clients x pipeline 16", 64, 16, ()),
];
const READS: [Row<Read>; 2] = [
    row("read 100 events, 64 clients", 64, 1, light(Operation::Scan { count: 100 }, 100)),
    row("stream version, 64 clients", 64, 1, light(Operation::Head, 0)),
];
pub(crate) const LOADS: [Row<Read>; 4] = [
    row("warm load, 16 clients", 16, 1, LOAD),
    row("warm load, 16 clients x pipeline 16", 16, 16, LOAD),
    row("warm load, redis-benchmark, 16 clients", 16, 1, parsed(LOAD)),
    row("warm load, redis-benchmark, 16 clients x pipeline 16", 16, 16, parsed(LOAD)),
];
pub(crate) const FIELDS: [Row<Read>; 4] = [
    row("FIELDS load, 16 clients", 16, 1, LOAD_FIELDS),
    row("FIELDS load, 16 clients x pipeline 16", 16, 16, LOAD_FIELDS),
    row("FIELDS load, redis-benchmark, 16 clients", 16, 1, parsed(LOAD_FIELDS)),
    row("FIELDS load, redis-benchmark, 16 clients x pipeline 16", 16, 16, parsed(LOAD_FIELDS)),
];
const LOAD: Read = light(Operation::Load, LOAD_EVENTS);
const LOAD_FIELDS: Read = light(Operation::LoadFields, LOAD_EVENTS);

#[derive(Clone, Copy)]
pub(crate) struct Read {
    operation: Operation,
    /// The number of events that each reply must have.
    events: u64,
    /// Whether the client is `redis-benchmark`, which builds an object for each value, as client libraries do.
    is_parsed: bool,
}

pub(crate) const fn light(operation: Operation, events: u64) -> Read {
    Read { operation, events, is_parsed: false }
}

const fn parsed(read: Read) -> Read {
    Read { is_parsed: true, ..read }
}

pub(crate) fn appends(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&APPENDS)? else { return Ok(()) };
    let mut sides = bench.sides_with_redis()?;
    if bench.options.beside.is_none() {
        sides.push(VALKEY.side(&bench.root)?);
    }
    disk::measure(bench)?;
    let nodes = sides.iter().map(|side| bench.start(side, &[])).collect::<Result<Vec<_>>>()?;
    wait_after_appends(&processes(&nodes))?;
    for row in rows {
        let load = bench.load(row);
        bench
            .compare_nodes(row.name, &nodes, |node, seed| streams::append_turn(node, load, seed))?;
    }
    Ok(())
}

pub(crate) fn reads(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&READS)? else { return Ok(()) };
    let nodes = start(bench, &[], FEW_STREAMS, LONG_STREAM_EVENTS, rows[0].work)?;
    compare(bench, &rows, &nodes, FEW_STREAMS)
}

pub(crate) fn loads(bench: &Bench, rows: &[Row<Read>]) -> Result<()> {
    let Some(rows) = bench.begin(rows)? else { return Ok(()) };
    let nodes = start(bench, &[STREAM_CACHE], bench.options.streams, LOAD_EVENTS, rows[0].work)?;
    compare(bench, &rows, &nodes, bench.options.streams)
}

/// Starts both servers, appends `events` events to each of their streams, and sends `read` to each stream once.
pub(crate) fn start(
    bench: &Bench,
    settings: &[Setting],
    streams: u64,
    events: u64,
    read: Read,
) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for side in bench.sides_with_redis()? {
        let node = bench.start(&side, settings)?;
        streams::fill(&node, streams, events)?;
        Streams::in_turn(streams).send(&node, Load::fill(streams), read.operation, read.events)?;
        nodes.push(node);
    }
    Ok(nodes)
}

fn compare(bench: &Bench, rows: &[&Row<Read>], nodes: &[Node], streams: u64) -> Result<()> {
    for row in rows {
        let (Read { operation, events, is_parsed }, load) = (row.work, bench.load(row));
        let program = is_parsed.then(|| REDIS_BENCHMARK.side(&bench.root)).transpose()?;
        bench.compare_nodes(row.name, nodes, |node, seed| match &program {
            Some(it) => redis_benchmark::run(
                &it.binary,
                node,
                row,
                operation,
                streams,
                bench.options.time(),
            ),
            None => Streams::random(streams, seed).send(node, load, operation, events),
        })?;
    }
    for node in nodes {
        let name = format!("memory of {} after \"{}\"", node.name, rows[rows.len() - 1].name);
        bench.figure(name, memory(&node.process, "VmRSS")?);
    }
    Ok(())
}
