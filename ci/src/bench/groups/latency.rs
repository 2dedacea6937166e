//! The time from sending an append to receiving its event, through a blocked `EGROUP READ` and through `ESUB`.

use super::worker::{self, Worker};
use crate::bench::connection::Connection;
use crate::bench::histogram::Histogram;
use crate::bench::page::Threshold;
use crate::bench::request::{Kind, command};
use crate::bench::rounds::{Comparison, Results, Round, Sample, TargetMetric};
use crate::bench::rows::{DEFAULT_ROUND_TIME, Group, LOAD, Row};
use crate::bench::server::Server;
use crate::bench::sides::Bench;
use crate::error::Failure;
use std::time::{Duration, Instant};
use std::{io, thread};

const GROUP: &str = "live";
const STREAM: &str = "order-1";
/// The highest acceptable ratio of the median `EGROUP READ` latency to the median `ESUB` latency.
const P50_MAX: f64 = 1.5;
/// The pause before each append, which gives the reader's request time to block on the server.
const PAUSE: Duration = Duration::from_millis(1);

pub(super) const ROW: Row =
    Row { name: "append to blocked EGROUP READ", clients: 1, events: 1, rate_min: None, ..LOAD };

/// The connection that waits for the next event.
enum Reader {
    Worker(Worker),
    Subscriber(Connection),
}

/// Compares the delivery latency of `EGROUP READ` and `ESUB`, each on its own server.
pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    let start = |name| bench.ours()?.start(&bench.dir.join(name), &bench.options.set);
    let (grouped, plain) = (start("group")?, start("subscription")?);
    worker::create_group(&grouped, GROUP)?;
    let failed =
        |server: &Server, source| Failure::Load { addresses: vec![server.address], source };
    let worker = Reader::worker(&grouped).map_err(|source| failed(&grouped, source))?;
    let subscriber = Reader::subscriber(&plain).map_err(|source| failed(&plain, source))?;
    let sides =
        [("EGROUP READ".to_owned(), (&grouped, worker)), ("ESUB".to_owned(), (&plain, subscriber))];
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    let rounds = bench.options.round_count(Group::Groups.default_rounds());
    let compared = Comparison::measure_alternately(&ROW, rounds, sides, |(server, reader), _| {
        Round::measure(&server.process, || {
            measure_round(server, reader, time).map_err(|source| failed(server, source))
        })
    })?;
    let [ours, peer] = [&compared.ours, &compared.best].map(|it| it.latency(|sample| sample.p50));
    let (name, value) =
        (format!("{}: p50 relative to ESUB", ROW.name), ours.div_duration_f64(peer));
    let text = format!("{value:.2}");
    results.limited.push(TargetMetric { name, text, value, mark: Threshold::AtMost(P50_MAX) });
    results.compared.push(compared);
    Ok(())
}

/// Appends one event at a time and measures its delivery latency. The rate excludes the pauses between appends.
fn measure_round(server: &Server, reader: &mut Reader, time: Duration) -> io::Result<Sample> {
    let mut writer = Connection::open(server.address)?;
    let (since, mut latency) = (Instant::now(), Histogram::new());
    let (mut waited, mut requests) = (Duration::ZERO, 0);
    while requests == 0 || since.elapsed() < time {
        let append = worker::append(Kind::SierraDb, STREAM, requests);
        if let Reader::Worker(worker) = reader {
            worker.request_batch()?;
        }
        thread::sleep(PAUSE);
        let sent_at = Instant::now();
        writer.send(&append)?;
        let received = reader.receive()?;
        let elapsed = sent_at.elapsed();
        writer.receive(|_| {})?;
        if received != [requests] {
            return Err(io::Error::other(format!("received {received:?}, expected [{requests}]")));
        }
        latency.record(elapsed);
        (waited, requests) = (waited + elapsed, requests + 1);
    }
    // Acknowledge the last batch, or its lease could expire while the `ESUB` server is being measured.
    if let Reader::Worker(worker) = reader {
        worker.acknowledge()?;
    }
    let rate = requests as f64 / waited.as_secs_f64();
    Ok(Sample { rate, p50: latency.p50(), p99: latency.p99(), requests })
}

impl Reader {
    fn worker(server: &Server) -> io::Result<Self> {
        Worker::connect(server, GROUP, 0, "BLOCK 0").map(Self::Worker)
    }

    fn subscriber(server: &Server) -> io::Result<Self> {
        let mut connection = Connection::open(server.address)?;
        connection.send(&command(&["ESUB", STREAM, "FROM", "0", "PUSH", "EVENT"]))?;
        connection.receive(|_| {})?;
        Ok(Self::Subscriber(connection))
    }

    /// Waits for one consumer group batch or subscription push, and returns the serial number in each event's payload.
    fn receive(&mut self) -> io::Result<Vec<u64>> {
        match self {
            Self::Worker(worker) => {
                worker.receive_batch()?;
                Ok(std::mem::take(&mut worker.received))
            }
            Self::Subscriber(connection) => {
                let mut received = Vec::new();
                connection.receive(|value| received.extend(worker::event_number(value)))?;
                Ok(received)
            }
        }
    }
}
