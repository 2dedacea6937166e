//! Appends, reads by tag and replays, against UmaDB or the `--beside` binary.
//!
//! UmaDB has no streams, so its appends carry the stream's name as a tag. For the reads, every event has one tag, and
//! the ten events of a tag are evenly spaced over the log. In SierraDB they belong to random streams, and therefore to
//! random partitions, or else they have one key, as in an application that checks conditions on tags.
//! A replay counts as one request per 1,000 events, but its latency is that of the whole replay.

use crate::context::{Bench, Row, row};
use crate::grpc::Client;
use crate::load::{self, Load, Sample, Until, expect_events};
use crate::node::{Node, Product, Side};
use crate::programs::UMADB;
use crate::replays;
use crate::request::{EVENT_NAME, PAYLOAD, PAYLOAD_BYTES, command};
use crate::streams::{self, LOAD_EVENTS, NAME_LEN, Streams};
use crate::usage::{cap_memory, memory, wait_after_appends};
use anyhow::Result;
use ci::random::mix;
use ci::server::free_address;
use prost::bytes::Bytes;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

const APPENDS: [Row<()>; 2] =
    [row("write an event, 1 client", 1, 1, ()), row("write an event, 64 clients", 64, 1, ())];
const READS_OF_ONE_KEY: [Row<Read>; 2] = [
    row("read 10 events of one key by tag, 1 client", 1, 1, Read::Tag),
    row("read 10 events of one key by tag, 16 clients", 16, 1, Read::Tag),
];
const READS: [Row<Read>; 4] = [
    row("read 10 events by tag, 1 client", 1, 1, Read::Tag),
    row("read 10 events by tag, 16 clients", 16, 1, Read::Tag),
    row("read the log, per 1000 events", 1, 1, Read::Replay("COUNT 1000")),
    row("read the log in order, per 1000 events", 1, 1, Read::Replay("ORDERED COUNT 1000")),
];
/// The number of events that count as one request of a replay.
const REPLAY_EVENTS: u64 = 1_000;
/// The number of events per request when UmaDB is filled. It divides the number of events.
const FILL_BATCH: u64 = LOAD_EVENTS;

#[derive(Clone, Copy)]
enum Read {
    Tag,
    /// Reads all events, in SierraDB with these options of `EALL`.
    Replay(&'static str),
}

/// The keys of the events in SierraDB.
#[derive(Clone, Copy)]
enum Keys {
    One,
    OfStreams,
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    if let Some(rows) = bench.begin(&APPENDS)? {
        let nodes = start_both(bench)?;
        for row in rows {
            let load = bench.load(row);
            bench.compare_nodes(row.name, &nodes, |node, seed| {
                streams::append_turn(node, load, seed)
            })?;
        }
    }
    compare_reads(bench, &READS_OF_ONE_KEY, Keys::One)?;
    compare_reads(bench, &READS, Keys::OfStreams)
}

fn start_both(bench: &Bench) -> Result<Vec<Node>> {
    let sides = bench.sides(|root| UMADB.side(root))?;
    let nodes = sides.iter().map(|side| bench.start(side, &[])).collect::<Result<Vec<_>>>()?;
    nodes.iter().try_for_each(|node| cap_memory(&node.process))?;
    Ok(nodes)
}

fn compare_reads(bench: &Bench, rows: &[Row<Read>], keys: Keys) -> Result<()> {
    let Some(rows) = bench.begin(rows)? else { return Ok(()) };
    let (nodes, tags, time) = (start_both(bench)?, bench.options.streams, bench.options.time());
    nodes.iter().try_for_each(|node| fill(node, keys, tags))?;
    let events = tags * LOAD_EVENTS;
    for row in &rows {
        bench.compare_nodes(row.name, &nodes, |node, seed| {
            let replayed = match (row.work, node.product) {
                (Read::Tag, _) => {
                    return read_tags(node, keys, bench.load(row), Streams::random(tags, seed));
                }
                (Read::Replay(_), Product::UmaDb) => {
                    read(node.address, Load::serial(Until::at_least(time)), events, |_| None)
                }
                (Read::Replay(options), _) => replays::replay(node.address, options, events, time),
            };
            Ok(replayed?.times(events / REPLAY_EVENTS))
        })?;
    }
    for node in &nodes {
        let name = format!("memory of {} after \"{}\"", node.name, rows[rows.len() - 1].name);
        bench.figure(name, memory(&node.process, "VmRSS")?);
    }
    Ok(())
}

/// Writes the events, and warms the caches by reading each tag once.
fn fill(node: &Node, keys: Keys, tags: u64) -> Result<()> {
    let events = tags * LOAD_EVENTS;
    println!("filling {} with {events} events", node.name);
    let load =
        |pipeline, requests| Load { clients: 64, pipeline, until: Until::Requests(requests) };
    if node.product == Product::UmaDb {
        append(&[node.address], load(1, events / FILL_BATCH), FILL_BATCH, Streams::in_turn(tags))?;
    } else {
        let key = match keys {
            Keys::One => "KEY all",
            Keys::OfStreams => "",
        };
        load::resp(&[node.address], load(16, events), None, |sent, out| {
            let (stream, tag) = (mix(sent) % tags, sent % tags);
            out.extend(command(&format!(
                "EWRITE * {key} EVENT {stream:0NAME_LEN$} {EVENT_NAME} TAG {tag:0NAME_LEN$} PAYLOAD {PAYLOAD}"
            )));
        })?;
    }
    wait_after_appends(&[&node.process])?;
    read_tags(node, keys, Load { clients: 16, ..load(1, tags) }, Streams::in_turn(tags)).map(drop)
}

fn read_tags(node: &Node, keys: Keys, load: Load, tags: Streams) -> Result<Sample> {
    if node.product == Product::UmaDb {
        return read(node.address, load, LOAD_EVENTS, |sent| {
            Some(Query { items: vec![QueryItem { tags: vec![tags.name(sent).to_vec()] }] })
        });
    }
    tags.send_line(&[node.address], load, LOAD_EVENTS, |tag| match keys {
        Keys::One => format!("EREAD KEY all FROM 0 TAG {tag}"),
        Keys::OfStreams => format!("EALL 0 TAG {tag}"),
    })
}

/// Starts UmaDB with its default settings.
pub(crate) fn start(side: &Side, dir: &Path) -> Result<Node> {
    let (address, log) = (free_address()?, dir.join("log"));
    let mut command = Command::new(&side.binary);
    command.env_clear().arg(format!("--listen={address}")).arg("--db-path").arg(dir.join("uma.db"));
    let mut node = side.spawn(&mut command, address, &log)?;
    node.wait(&log, |address| {
        load::run(
            &[address],
            Load::serial(Until::Requests(1)),
            Client::connect,
            async |client, _| client.call("/umadb.v1.DCB/Head", ()).await,
        )
    })?;
    Ok(node)
}

/// Sends appends of `batch` events to UmaDB.
pub(crate) fn append(
    addresses: &[SocketAddr],
    load: Load,
    batch: u64,
    tags: Streams,
) -> Result<Sample> {
    assert_eq!(load.pipeline, 1, "a client has one call in flight");
    load::run(addresses, load, Client::connect, async |client, sent| {
        let events = (sent.start * batch..sent.end * batch).map(|nth| NewEvent {
            event_type: EVENT_NAME.into(),
            tags: vec![tags.name(nth).to_vec()],
            data: PAYLOAD.into(),
        });
        client.call("/umadb.v1.DCB/Append", AppendRequest { events: events.collect() }).await
    })
}

/// Sends reads to UmaDB, each of which must return `events` events.
fn read(
    address: SocketAddr,
    load: Load,
    events: u64,
    query: impl Fn(u64) -> Option<Query>,
) -> Result<Sample> {
    assert_eq!(load.pipeline, 1, "a client has one call in flight");
    load::run(&[address], load, Client::connect, async |client, sent| {
        let request = ReadRequest { query: query(sent.start) };
        let mut responses = client.stream::<ReadResponse>("/umadb.v1.DCB/Read", request).await?;
        let mut found = 0;
        while let Some(response) = responses.message().await? {
            let events = response.events.iter().flat_map(|it| &it.event);
            found += events.filter(|event| event.data.len() == PAYLOAD_BYTES).count() as u64;
        }
        expect_events(found, events)
    })
}

// The messages of UmaDB's API. Strings have the encoding of bytes.

#[derive(prost::Message)]
struct AppendRequest {
    #[prost(message, repeated, tag = "1")]
    events: Vec<NewEvent>,
}

#[derive(prost::Message)]
struct NewEvent {
    #[prost(bytes = "bytes", tag = "1")]
    event_type: Bytes,
    #[prost(bytes = "vec", repeated, tag = "2")]
    tags: Vec<Vec<u8>>,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(prost::Message)]
struct ReadRequest {
    #[prost(message, optional, tag = "1")]
    query: Option<Query>,
}

#[derive(prost::Message)]
struct Query {
    #[prost(message, repeated, tag = "1")]
    items: Vec<QueryItem>,
}

#[derive(prost::Message)]
struct QueryItem {
    #[prost(bytes = "vec", repeated, tag = "2")]
    tags: Vec<Vec<u8>>,
}

#[derive(prost::Message)]
struct ReadResponse {
    #[prost(message, repeated, tag = "1")]
    events: Vec<SequencedEvent>,
}

#[derive(prost::Message)]
struct SequencedEvent {
    #[prost(message, optional, tag = "2")]
    event: Option<StoredEvent>,
}

#[derive(prost::Message)]
struct StoredEvent {
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}
