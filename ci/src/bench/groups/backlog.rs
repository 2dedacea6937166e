//! Benchmarks how fast the workers of a new consumer group drain a backlog, in SierraDB and in Redis.
//!
//! Batches can be smaller than `COUNT`, so the request rate is computed as events per second divided by `COUNT`.
//!
//! The benchmark fails unless each event arrives exactly once. The guarantees differ: Redis syncs every read and
//! acknowledgement, while SierraDB saves positions every 5 seconds.

use super::worker::{self, Worker};
use crate::bench::histogram::Histogram;
use crate::bench::load::{self, Load, Source, StopCondition};
use crate::bench::process::wait_after_appends;
use crate::bench::request::{Kind, Operation};
use crate::bench::rounds::{Comparison, Results, Round, Sample};
use crate::bench::rows::{DEFAULT_ROUND_TIME, Group, LOAD, LOAD_EVENTS, Row};
use crate::bench::server::Server;
use crate::bench::sides::Bench;
use crate::bench::streams::mix;
use crate::error::Failure;
use std::time::{Duration, Instant};
use std::{io, thread};

const GROUP: &str = "backlog";
/// Selects the event fields that correspond to the id, field and value of a Redis stream entry.
const FIELDS: &str = "FIELDS 3 partition_sequence event_name payload";
const DRAIN: Row = Row { clients: 4, events: 100, ..LOAD };

pub(super) const ROWS: [Row; 2] = [
    Row { name: "group backlog, 4 workers, COUNT 100", rate_min: None, ..DRAIN },
    Row {
        name: "group backlog, FIELDS, 4 workers, COUNT 100",
        question: Operation::LoadFields,
        rate_min: Some(1.0),
        ..DRAIN
    },
];

struct FillRequests {
    kind: Kind,
    streams: u64,
    bytes: Vec<u8>,
}

pub(super) fn measure(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    bench.clear()?;
    let (streams, mut servers) = (bench.options.streams, Vec::new());
    let stored = streams * LOAD_EVENTS;
    for (nth, side) in bench.pair()?.into_iter().enumerate() {
        let server = side.start(&bench.dir.join(nth.to_string()), &bench.options.set)?;
        println!("filling {} with {stored} events", side.name);
        let load = Load { clients: 16, pipeline: 64, until: StopCondition::Requests(stored) };
        let mut fill = FillRequests { kind: side.kind, streams, bytes: Vec::new() };
        load::run(&[server.address], load, &mut fill)?;
        servers.push((side.name, server));
    }
    wait_after_appends(&Vec::from_iter(servers.iter().map(|(_, server)| &server.process)))?;
    let time = bench.options.round_time(DEFAULT_ROUND_TIME);
    let rounds = bench.options.round_count(Group::Groups.default_rounds());
    for row in ROWS.iter().filter(|row| bench.options.selects(row)) {
        // Warm up with an untimed drain, so that the first round does not run on cold caches.
        for (_, server) in &servers {
            measure_round(server, row, stored, Duration::ZERO)?;
        }
        let sides = servers.iter().map(|(name, server)| (name.clone(), server));
        results.compared.push(Comparison::measure_alternately(row, rounds, sides, |server, _| {
            Round::measure(&server.process, || measure_round(server, row, stored, time))
        })?);
    }
    Ok(())
}

/// Measures how fast a new consumer group reads all `stored` events. Repeats until the total read time reaches `time`.
fn measure_round(
    server: &Server,
    row: &Row,
    stored: u64,
    time: Duration,
) -> Result<Sample, Failure> {
    let (mut elapsed, mut latency, mut requests) = (Duration::ZERO, Histogram::new(), 0);
    while requests == 0 || elapsed < time {
        worker::create_group(server, GROUP)?;
        elapsed += drain(server, row, stored, &mut latency)
            .map_err(|source| Failure::Load { addresses: vec![server.address], source })?;
        worker::delete_group(server, GROUP)?;
        requests += stored / row.events;
    }
    let rate = requests as f64 / elapsed.as_secs_f64();
    Ok(Sample { rate, p50: latency.p50(), p99: latency.p99(), requests })
}

/// Runs each worker in a thread of its own, and returns the time until the last one has finished.
fn drain(server: &Server, row: &Row, stored: u64, latency: &mut Histogram) -> io::Result<Duration> {
    let has_fields = server.kind == Kind::SierraDb && row.question == Operation::LoadFields;
    let options = format!("COUNT {} {}", row.events, if has_fields { FIELDS } else { "" });
    let workers = (0..row.clients).map(|number| Worker::connect(server, GROUP, number, &options));
    let mut workers = workers.collect::<io::Result<Vec<_>>>()?;
    let since = Instant::now();
    thread::scope(|scope| -> io::Result<()> {
        for thread in Vec::from_iter(workers.iter_mut().map(|it| scope.spawn(|| work(it)))) {
            latency.add(&thread.join().expect("a worker does not panic")?);
        }
        Ok(())
    })?;
    let elapsed = since.elapsed();
    require_each_once(workers.into_iter().flat_map(|it| it.received).collect(), stored)?;
    Ok(elapsed)
}

/// Reads until a reply is empty. Any events that are left then belong to partitions that other workers are reading.
fn work(worker: &mut Worker) -> io::Result<Histogram> {
    let mut latency = Histogram::new();
    loop {
        let sent_at = Instant::now();
        worker.request_batch()?;
        if !worker.receive_batch()? {
            return Ok(latency);
        }
        latency.record(sent_at.elapsed());
    }
}

fn require_each_once(mut received: Vec<u64>, stored: u64) -> io::Result<()> {
    received.sort_unstable();
    if received.iter().copied().eq(0..stored) {
        return Ok(());
    }
    let total = received.len();
    received.dedup();
    Err(io::Error::other(format!(
        "received {total} events, of which {} differ; expected each of {stored} once",
        received.len()
    )))
}

impl Source for FillRequests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let stream = format!("order-{}", mix(sent) % self.streams);
        self.bytes = worker::append(self.kind, &stream, sent);
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_check_rejects_missing_or_duplicated_events() {
        require_each_once(vec![2, 0, 1], 3).unwrap();
        for received in [vec![0, 1], vec![0, 1, 1], vec![0, 1, 2, 2]] {
            assert!(require_each_once(received, 3).is_err());
        }
    }
}
