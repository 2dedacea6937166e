//! How fast the workers of a new consumer group drain a backlog, in SierraDB and in Redis.
//!
//! Batches can be smaller than `COUNT`, so the rate is the events per second divided by `COUNT`.
//!
//! The benchmark fails unless each event arrives exactly once. The guarantees differ: Redis syncs every read and
//! acknowledgement, while SierraDB saves positions every 5 seconds.

use super::worker::{self, Worker};
use crate::context::{Bench, Row, row};
use crate::load::{self, Load, Sample};
use crate::node::{Node, Product, processes};
use crate::streams::LOAD_EVENTS;
use crate::usage::wait_after_appends;
use anyhow::{Result, ensure};
use ci::random::mix;
use std::thread;
use std::time::{Duration, Instant};

/// The work is the options that only SierraDB gets. These fields correspond to the id, field and value of a Redis entry.
const ROWS: [Row<&str>; 2] = [
    row("group backlog, 4 workers, COUNT 100", 4, 1, ""),
    row(
        "group backlog, FIELDS, 4 workers, COUNT 100",
        4,
        1,
        "FIELDS 3 partition_sequence event_name payload",
    ),
];
const GROUP: &str = "backlog";
const COUNT: u64 = 100;

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let (streams, mut nodes) = (bench.options.streams, Vec::new());
    let stored = streams * LOAD_EVENTS;
    for side in bench.sides_with_redis()? {
        let node = bench.start(&side, &[])?;
        println!("filling {} with {stored} events", node.name);
        load::resp(&[node.address], Load::fill(stored), None, |sent, out| {
            out.extend(worker::append(
                node.product,
                &format!("order-{}", mix(sent) % streams),
                sent,
            ));
        })?;
        nodes.push(node);
    }
    wait_after_appends(&processes(&nodes))?;
    for row in rows {
        // Warm up with an untimed drain, so that the first round does not run on cold caches.
        nodes.iter().try_for_each(|node| turn(node, row, stored, Duration::ZERO).map(drop))?;
        bench.compare_nodes(row.name, &nodes, |node, _| {
            turn(node, row, stored, bench.options.time())
        })?;
    }
    Ok(())
}

/// Lets new groups read all `stored` events, until their reads have taken `time`.
fn turn(node: &Node, row: &Row<&str>, stored: u64, time: Duration) -> Result<Sample> {
    let mut sample = Sample::default();
    while sample.requests == 0 || sample.elapsed < time {
        worker::create_group(node, GROUP)?;
        sample.elapsed += drain(node, row, stored)?;
        sample.requests += stored / COUNT;
        worker::delete_group(node, GROUP)?;
    }
    Ok(Sample { replies: sample.requests, ..sample })
}

/// Runs each worker in a thread of its own, and returns the time until the last one has finished.
fn drain(node: &Node, row: &Row<&str>, stored: u64) -> Result<Duration> {
    let fields = if node.product == Product::SierraDb { row.work } else { "" };
    let options = format!("COUNT {COUNT} {fields}");
    let workers = (0..row.clients).map(|number| Worker::connect(node, GROUP, number, &options));
    let mut workers = workers.collect::<Result<Vec<_>>>()?;
    let since = Instant::now();
    thread::scope(|scope| {
        let threads = Vec::from_iter(workers.iter_mut().map(|it| scope.spawn(|| work(it))));
        threads.into_iter().try_for_each(|thread| thread.join().expect("a worker does not panic"))
    })?;
    let elapsed = since.elapsed();
    require_each_once(workers.into_iter().flat_map(|it| it.received).collect(), stored)?;
    Ok(elapsed)
}

/// Reads until a reply is empty. Any events that are left then belong to partitions that other workers are reading.
fn work(worker: &mut Worker) -> Result<()> {
    loop {
        worker.request_batch()?;
        if !worker.receive_batch()? {
            return Ok(());
        }
    }
}

fn require_each_once(mut received: Vec<u64>, stored: u64) -> Result<()> {
    received.sort_unstable();
    let is_right = received.iter().copied().eq(0..stored);
    ensure!(is_right, "received {} events, but not each of {stored} once", received.len());
    Ok(())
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
