//! The `replays` benchmarks: one client reads a whole database with `EALL`, in order or through a filter.
//!
//! Each benchmark compares two forms of `EALL` that read the same events from the same server. Replies can be smaller
//! than `COUNT`, so the request rate is computed as events per second divided by `COUNT`.

use super::histogram::Histogram;
use super::load::{self, Load, Source, StopCondition};
use super::pages::Pages;
use super::process::{StopKind, wait_after_appends};
use super::request::{PAYLOAD_BYTES, command};
use super::rounds::{Comparison, Results, Round, Sample};
use super::rows::{DEFAULT_ROUND_TIME, Group, LOAD, LOAD_EVENTS, Pair, Row};
use super::sides::Bench;
use super::streams::mix;
use crate::error::Failure;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The number of distinct event names. The `TagPerName` filter has one `OR` clause per name.
const NAMES: u64 = 10;
/// One in every `TAG_STEP` events is tagged with `TAG`.
const TAG_STEP: u64 = 10;
const TAG: &str = "region:north";
const REPLAY: Row = Row { clients: 1, rate_min: Some(0.7), ..LOAD };
const ORDERED_AND_PLAIN: [(&str, Reader); 2] =
    [("ORDERED", Reader::Ordered), ("plain EALL", Reader::Plain)];

pub(super) const PAIRS: [Pair<Reader>; 3] = [
    Pair {
        row: Row { name: "EALL ORDERED, COUNT 100", events: 100, ..REPLAY },
        sides: ORDERED_AND_PLAIN,
    },
    Pair {
        row: Row { name: "EALL ORDERED, COUNT 1000", events: 1_000, ..REPLAY },
        sides: ORDERED_AND_PLAIN,
    },
    Pair {
        row: Row {
            name: "EALL, 10 alternatives, COUNT 100",
            events: 100,
            rate_min: None,
            ..REPLAY
        },
        sides: [("10 alternatives", Reader::TagPerName), ("1 alternative", Reader::Tag)],
    },
];

/// A form of the `EALL` command to benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Plain,
    Ordered,
    /// Selects the events that are tagged with `TAG`.
    Tag,
    /// Selects the same events as `Tag`, but with one `OR` clause per event name.
    TagPerName,
}

struct FillRequests {
    streams: u64,
    bytes: Vec<u8>,
}

/// Fills one server with events, and runs the selected `EALL` benchmarks against it.
pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    let server = bench.ours()?.start(&bench.dir.join("replays"), &bench.options.set)?;
    let (streams, address) = (bench.options.streams, server.address);
    let events = streams * LOAD_EVENTS;
    println!("filling SierraDB with {events} events");
    let fill = Load { clients: 16, pipeline: 64, until: StopCondition::Requests(events) };
    load::run(&[address], fill, &mut FillRequests { streams, bytes: Vec::new() })?;
    wait_after_appends(&[&server.process])?;
    let rounds = bench.options.round_count(Group::Replays.default_rounds());
    for Pair { row, sides } in PAIRS.iter().filter(|pair| bench.options.selects(&pair.row)) {
        let turn = |reader: Reader, time| {
            replay(address, reader, row.events, events, time)
                .map_err(|source| Failure::Load { addresses: vec![address], source })
        };
        // Warm the caches with both readers, so that the reader measured first is not at a disadvantage.
        sides.iter().try_for_each(|(_, reader)| turn(*reader, Duration::ZERO).map(drop))?;
        let sides = sides.map(|(name, reader)| (name.to_owned(), reader));
        results.compared.push(Comparison::measure_alternately(row, rounds, sides, |reader, _| {
            Round::measure(&server.process, || {
                turn(*reader, bench.options.round_time(DEFAULT_ROUND_TIME))
            })
        })?);
    }
    server.stop(StopKind::Kill)
}

/// Reads a database of `stored` events from start to end, and repeats that until `time` has passed.
pub(super) fn replay(
    address: SocketAddr,
    reader: Reader,
    count: u64,
    stored: u64,
    time: Duration,
) -> io::Result<Sample> {
    let (options, expected) = match reader {
        Reader::Plain => (String::new(), stored),
        Reader::Ordered => ("ORDERED".to_owned(), stored),
        Reader::Tag => (format!("TAG {TAG}"), stored.div_ceil(TAG_STEP)),
        Reader::TagPerName => {
            let alternatives = (0..NAMES).map(|nth| format!("NAME Step{nth} TAG {TAG}"));
            (Vec::from_iter(alternatives).join(" OR "), stored.div_ceil(TAG_STEP))
        }
    };
    let mut pages = Pages::connect(address, format!("{options} COUNT {count}"))?;
    let (since, mut latency, mut events) = (Instant::now(), Histogram::new(), 0);
    while events == 0 || since.elapsed() < time {
        events += pages.read_all(expected, &mut latency)?;
    }
    let requests = events / count;
    let rate = requests as f64 / since.elapsed().as_secs_f64();
    Ok(Sample { rate, p50: latency.p50(), p99: latency.p99(), requests })
}

impl Source for FillRequests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let (stream, name) = (mix(sent) % self.streams, mix(mix(sent)) % NAMES);
        let event = format!("order-{stream} Step{name} PAYLOAD {}", "x".repeat(PAYLOAD_BYTES));
        let line = match sent % TAG_STEP {
            0 => format!("EWRITE * EVENT {event} TAG {TAG}"),
            _ => format!("EAPPEND {event}"),
        };
        self.bytes = command(&Vec::from_iter(line.split(' ')));
        &self.bytes
    }
}
