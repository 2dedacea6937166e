//! The `umadb` benchmarks: appends, reads by tag and replays, against UmaDB or the `--beside` binary.
//!
//! UmaDB has no streams, so its appends carry the stream's name as a tag. For the reads, every event has one tag, and
//! the ten events of a tag are evenly spaced over the log. In SierraDB they belong to random streams, and therefore to
//! random partitions. A second server has them under one key, as an application does that checks conditions on tags.
//! A replay counts as one request per 1,000 events; UmaDB streams it in a single call, so its latency is that of the
//! whole replay.
//!
//! UmaDB inherits the caller's `UMADB_*` variables, which the report lists.

use super::grpc::Method;
use super::load::{self, Load, Source, StopCondition};
use super::node::Node;
use super::options::Setting;
use super::process::wait_after_appends;
use super::programs::{self, UMADB};
use super::protobuf::field;
use super::replays::{self, Reader};
use super::report::mib;
use super::request::{APPEND, EVENT_NAME, Kind, PAYLOAD_BYTES, Template, command};
use super::rounds::{Comparison, Results, Round, Sample};
use super::rows::{DEFAULT_ROUND_TIME, FEW_STREAMS, Group, LOAD, LOAD_EVENTS, MANY_APPENDS, Row};
use super::server::free_address;
use super::sides::Bench;
use super::streams::{NAME_LEN, Order, Requests, mix};
use crate::error::Failure;
use std::process::Command;
use std::time::Duration;

const WRITE: Method = Method { path: "/umadb.v1.DCB/Append", payloads: None };
const READ: Method = Method { path: "/umadb.v1.DCB/Read", payloads: Some(&[1, 2, 3]) };
const HEAD: Method = Method { path: "/umadb.v1.DCB/Head", payloads: None };
/// The number of events per request when UmaDB is filled.
const FILL_BATCH: u64 = 50;
const BY_TAG: Row = Row { clients: 1, rate_min: Some(1.5), ..LOAD };
const REPLAY: Row = Row { events: 1_000, ..BY_TAG };

const APPENDS: [(Row, Workload); 2] = [
    (Row { name: "write an event, 1 client", clients: 1, ..MANY_APPENDS }, Workload::Append),
    (Row { name: "write an event, 64 clients", ..MANY_APPENDS }, Workload::Append),
];
const READS: [(Row, Workload); 6] = [
    (Row { name: "read 10 events of one key by tag, 1 client", ..BY_TAG }, Workload::TagOfKey),
    (
        Row { name: "read 10 events of one key by tag, 16 clients", clients: 16, ..BY_TAG },
        Workload::TagOfKey,
    ),
    (Row { name: "read 10 events by tag, 1 client", ..BY_TAG }, Workload::Tag),
    (Row { name: "read 10 events by tag, 16 clients", rate_min: None, ..LOAD }, Workload::Tag),
    (Row { name: "read the log, per 1000 events", ..REPLAY }, Workload::Replay(Reader::Plain)),
    (
        Row { name: "read the log in order, per 1000 events", rate_min: Some(1.3), ..REPLAY },
        Workload::Replay(Reader::Ordered),
    ),
];

#[derive(Clone, Copy)]
enum Workload {
    Append,
    Tag,
    TagOfKey,
    Replay(Reader),
}

#[derive(Clone, Copy)]
enum Product {
    SierraDb { has_one_key: bool },
    UmaDb,
}

impl Product {
    fn takes_part(self, work: Workload) -> bool {
        match self {
            Self::SierraDb { has_one_key } => has_one_key == matches!(work, Workload::TagOfKey),
            Self::UmaDb => true,
        }
    }
}

struct Store {
    name: String,
    product: Product,
    node: Node,
    settings: Vec<Setting>,
}

struct FillRequests {
    product: Product,
    tags: u64,
    bytes: Vec<u8>,
}

/// Calls a method with an empty request, and expects this many events.
struct EmptyCall {
    method: Method,
    events: u64,
}

pub(super) fn rows() -> Vec<&'static Row> {
    APPENDS.iter().chain(&READS).map(|(row, _)| row).collect()
}

pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    // The reads get new servers, because the appends leave a different number of events in each one.
    compare(bench, &APPENDS, 0, results)?;
    compare(bench, &READS, bench.options.streams, results)
}

fn compare(
    bench: &Bench<'_>,
    rows: &'static [(Row, Workload)],
    tags: u64,
    results: &mut Results,
) -> Result<(), Failure> {
    let rows = Vec::from_iter(rows.iter().filter(|(row, _)| bench.options.selects(row)));
    let Some((last_row, _)) = rows.last().copied() else { return Ok(()) };
    let stores = start(bench, |it| rows.iter().any(|(_, work)| it.takes_part(*work)))?;
    if tags > 0 {
        stores.iter().try_for_each(|store| store.fill(tags))?;
    }
    let rounds = bench.options.round_count(Group::Umadb.default_rounds());
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    for (row, work) in rows {
        let compared = stores.iter().filter(|it| it.product.takes_part(*work));
        let sides = compared.map(|store| (store.name.clone(), store));
        results.compared.push(Comparison::measure_alternately(
            row,
            rounds,
            sides,
            |store, seed| {
                let order = Order::Random { seed };
                Round::measure(&store.node.process, || match work {
                    Workload::Append => {
                        let until = StopCondition::after(time);
                        let sample = store.run(row.clients, until, store.appends(order))?;
                        wait_after_appends(&[&store.node.process]).map(|()| sample)
                    }
                    Workload::Tag | Workload::TagOfKey => {
                        store.run(row.clients, StopCondition::after(time), store.reads(tags, order))
                    }
                    Workload::Replay(reader) => store.replay(*reader, tags * LOAD_EVENTS, time),
                })
            },
        )?);
    }
    for Store { name, node, settings, .. } in stores {
        let value = mib(node.process.resident_bytes()?) + &Setting::list(&settings);
        results.facts.push((format!("{name} after \"{}\"", last_row.name), value));
    }
    Ok(())
}

fn start(bench: &Bench<'_>, is_needed: impl Fn(Product) -> bool) -> Result<Vec<Store>, Failure> {
    bench.clear()?;
    let mut stores = Vec::new();
    for side in [bench.ours()?].into_iter().chain(bench.baseline()?) {
        for (has_one_key, suffix) in [(false, ""), (true, " with one key")] {
            let (product, name) = (Product::SierraDb { has_one_key }, side.name.clone() + suffix);
            if is_needed(product) {
                let settings = bench.settings([]);
                let node = Node::sierradb(side.start(&bench.dir.join(&name), &settings)?)?;
                stores.push(Store { name, product, node, settings });
            }
        }
    }
    if bench.options.beside.is_none() {
        let binary = UMADB.find(bench.root)?;
        let (address, log) = (free_address()?, bench.dir.join("umadb.log"));
        let mut command = Command::new(&binary);
        command.arg(format!("--listen={address}")).arg("--db-path").arg(bench.dir.join("uma.db"));
        let mut node = Node::spawn(&mut command, address, &log)?;
        node.wait("umadb", EmptyCall { method: HEAD, events: 0 }, &log)?;
        let variables = std::env::vars_os()
            .map(|(key, value)| Setting::new(&key.to_string_lossy(), value.display()));
        let settings = variables.filter(|it| it.key.starts_with("UMADB_")).collect();
        let name = programs::title(&binary);
        stores.push(Store { name, product: Product::UmaDb, node, settings });
    }
    Ok(stores)
}

impl Store {
    /// Writes the events, and warms the caches by reading each tag once.
    fn fill(&self, tags: u64) -> Result<(), Failure> {
        let events = tags * LOAD_EVENTS;
        println!("filling {} with {events} events", self.name);
        let (pipeline, requests) = match self.product {
            Product::SierraDb { .. } => (16, events),
            Product::UmaDb => (1, events.div_ceil(FILL_BATCH)),
        };
        let load = Load { clients: 64, pipeline, until: StopCondition::Requests(requests) };
        let mut fill = FillRequests { product: self.product, tags, bytes: Vec::new() };
        load::run(&[self.node.address], load, &mut fill)?;
        wait_after_appends(&[&self.node.process])?;
        self.run(LOAD.clients, StopCondition::Requests(tags), self.reads(tags, Order::InTurn))
            .map(drop)
    }

    fn run(
        &self,
        clients: usize,
        until: StopCondition,
        mut requests: impl Source,
    ) -> Result<Sample, Failure> {
        let load = Load { clients, pipeline: 1, until };
        load::run(&[self.node.address], load, &mut requests).map(Sample::from)
    }

    fn appends(&self, order: Order) -> Requests {
        match self.product {
            Product::SierraDb { .. } => Requests::new(Kind::SierraDb, APPEND, FEW_STREAMS, order),
            Product::UmaDb => Requests::from_template(Template::new(event), FEW_STREAMS, order)
                .with_grpc_method(WRITE),
        }
    }

    fn reads(&self, tags: u64, order: Order) -> Requests {
        let from =
            |template| Requests::from_template(template, tags, order).expect_events(LOAD_EVENTS);
        match self.product {
            Product::SierraDb { has_one_key: true } => from(Template::new(|tag| {
                command(&["EREAD", "KEY", "all", "FROM", "0", "TAG", tag])
            })),
            Product::SierraDb { .. } => {
                from(Template::new(|tag| command(&["EALL", "0", "TAG", tag])))
            }
            // The request has a query, which has one item, which has one tag.
            Product::UmaDb => {
                from(Template::new(|tag| field(1, field(1, field(2, tag))))).with_grpc_method(READ)
            }
        }
    }

    /// Reads all `events`, and repeats that until `time` has passed.
    fn replay(&self, reader: Reader, events: u64, time: Duration) -> Result<Sample, Failure> {
        let address = self.node.address;
        if let Product::SierraDb { .. } = self.product {
            return replays::replay(address, reader, REPLAY.events, events, time)
                .map_err(|source| Failure::Load { addresses: vec![address], source });
        }
        let once = Load { clients: 1, pipeline: 1, until: StopCondition::Requests(1) };
        let read_all = || load::run(&[address], once, &mut EmptyCall { method: READ, events });
        let mut measured = read_all()?;
        while measured.elapsed < time {
            measured.add(&read_all()?);
        }
        measured.replies = measured.all_replies * events / REPLAY.events;
        measured.all_replies = measured.replies;
        Ok(measured.into())
    }
}

/// Encodes one event of an UmaDB append request.
fn event(tag: &str) -> Vec<u8> {
    field(1, [field(1, EVENT_NAME), field(2, tag), field(3, [b'x'; PAYLOAD_BYTES])].concat())
}

impl Source for FillRequests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let name = |number: u64| format!("{:0NAME_LEN$}", number % self.tags);
        self.bytes = match self.product {
            Product::SierraDb { has_one_key } => {
                let key = if has_one_key { " KEY all" } else { "" };
                let (stream, tag, payload) =
                    (name(mix(sent)), name(sent), "x".repeat(PAYLOAD_BYTES));
                let line = format!(
                    "EWRITE *{key} EVENT {stream} {EVENT_NAME} TAG {tag} PAYLOAD {payload}"
                );
                command(&Vec::from_iter(line.split(' ')))
            }
            Product::UmaDb => {
                let end = ((sent + 1) * FILL_BATCH).min(self.tags * LOAD_EVENTS);
                (sent * FILL_BATCH..end).flat_map(|nth| event(&name(nth))).collect()
            }
        };
        &self.bytes
    }

    fn grpc_method(&self) -> Option<Method> {
        matches!(self.product, Product::UmaDb).then_some(WRITE)
    }
}

impl Source for EmptyCall {
    fn request(&mut self, _: u64, _: usize) -> &[u8] {
        &[]
    }

    fn events_per_reply(&self) -> Option<usize> {
        usize::try_from(self.events).ok()
    }

    fn grpc_method(&self) -> Option<Method> {
        Some(self.method)
    }
}
