//! Measures a cluster with a frozen node, a slow node, or an overloaded link.

use super::nodes::{Client, Nodes, RequestLists, SETTLE, append, encode, invalid, scan};
use super::run::{Run, highest, measure_alternately, median_value};
use crate::bench::load::{self, Load, StopCondition};
use crate::bench::page::Threshold;
use crate::bench::server::{REQUEST_TIMEOUT, Server};
use crate::error::Failure;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// A freeze outlasts the timeout of a link.
const FREEZE: Duration = Duration::from_secs(5);
const PAUSE_MAX_SECONDS: f64 = 2.0;
const APPEND_INTERVAL: Duration = Duration::from_millis(25);
/// A slow node alternates between these two times.
const SLOW_STOPPED: Duration = Duration::from_millis(600);
const SLOW_RUNNING: Duration = Duration::from_millis(100);
/// Each read of a turn leases another partition.
const GROUP_READS: usize = 16;
const SLOWDOWN_MAX: f64 = 2.0;
const READERS: usize = 512;

/// Freezes a leader while every other node takes appends to each of its buckets.
pub(super) fn freeze(run: &mut Run<'_>) -> Result<(), Failure> {
    let (nodes, mut pauses) = (Nodes::start(run.bench, run.count, None)?, Vec::new());
    for round in 0..run.bench.options.round_count(3) {
        let leaders = nodes.leaders()?;
        let victim = leaders.iter().cycle().nth(round).expect("a cluster has buckets");
        let end = Instant::now() + SETTLE + FREEZE;
        let longest = thread::scope(|scope| {
            let mut writers = Vec::new();
            for (bucket, _) in
                leaders.iter().enumerate().filter(|(_, it)| it.address == victim.address)
            {
                let others = nodes.servers.iter().filter(|it| it.address != victim.address);
                writers
                    .extend(others.map(|it| scope.spawn(move || longest_pause(it, bucket, end))));
            }
            thread::sleep(SETTLE);
            victim.pause(FREEZE)?;
            writers.into_iter().map(join).collect::<Result<Vec<_>, _>>()
        })?;
        pauses.push(highest(&longest));
        thread::sleep(SETTLE);
    }
    let mark = Some(Threshold::AtMost(PAUSE_MAX_SECONDS));
    run.check_target("longest pause of appends through any node, s", highest(&pauses), mark);
    run.list("in each round", &pauses);
    Ok(())
}

/// Appends until one append succeeds after `end`. Returns the most seconds between two acknowledgements.
fn longest_pause(server: &Server, partition: usize, end: Instant) -> Result<f64, Failure> {
    let (mut client, mut last, mut longest) =
        (Client::open(server)?, Instant::now(), Duration::ZERO);
    while last < end {
        match client.send_command(&append(partition)) {
            Ok(_) => (longest, last) = (longest.max(last.elapsed()), Instant::now()),
            Err(failure) if last.elapsed() > REQUEST_TIMEOUT => return Err(failure),
            Err(_) => {} // the retry is part of the pause
        }
        thread::sleep(APPEND_INTERVAL);
    }
    Ok(longest.as_secs_f64())
}

/// Reads a group's backlog through the healthy nodes, from the moment at which a leader becomes slow.
pub(super) fn slow_node(run: &mut Run<'_>) -> Result<(), Failure> {
    let options = run.bench.options;
    let nodes = Nodes::start(run.bench, run.count, Some(options.delay_ms))?;
    nodes.fill(1)?;
    let mut longest = Vec::new();
    let [healthy, slow] =
        measure_alternately(options.round_count(3), &[false, true], |&is_slow, round| {
            let leaders = nodes.leaders()?;
            let victim = leaders.iter().cycle().nth(round).expect("a cluster has buckets");
            let group = format!("{round}-{is_slow}");
            victim.send_command(&["EGROUP", "CREATE", &group, "FROM", "0"])?;
            thread::sleep(SETTLE);
            let read = |(nth, server)| {
                // Without a pause, most reads would fall into the time in which the slow node runs.
                thread::sleep(SLOW_RUNNING);
                time_to_batch(server, &format!("EGROUP READ {group} worker-{nth}"))
            };
            let others = nodes.servers.iter().filter(|it| it.address != victim.address).cycle();
            let times: Vec<f64> = thread::scope(|scope| {
                let reader = scope
                    .spawn(|| (0..GROUP_READS).zip(others).map(read).collect::<Result<_, _>>());
                while is_slow && !reader.is_finished() {
                    victim.pause(SLOW_STOPPED)?;
                    thread::sleep(SLOW_RUNNING);
                }
                join(reader)
            })?;
            longest.extend(is_slow.then(|| highest(&times)));
            nodes.check_proxies().map(|()| median_value(&times))
        })?;
    let ratio = median_value(&slow) / median_value(&healthy);
    let threshold = Some(Threshold::AtMost(SLOWDOWN_MAX));
    run.check_target("`EGROUP READ` beside a slow node, against none", ratio, threshold);
    run.list("p50 in each round without a slow node, ms", &healthy);
    run.list("p50 with a slow node, ms", &slow);
    run.list("longest with a slow node, ms", &longest);
    Ok(())
}

/// Returns the milliseconds until `read` gets a batch. A read that has searched for a second may return none.
fn time_to_batch(server: &Server, read: &str) -> Result<f64, Failure> {
    let (mut client, start) = (Client::open(server)?, Instant::now());
    while client.send_command(read)?.text("delivery").is_empty() {
        if start.elapsed() > REQUEST_TIMEOUT {
            return Err(invalid(format!("`{read}` returns no batch")));
        }
    }
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Reads one stream with many pipelining clients, through a node that has no replica of it.
pub(super) fn overload_link(run: &mut Run<'_>) -> Result<(), Failure> {
    let nodes = Nodes::start(run.bench, run.count, None)?;
    nodes.fill(1)?;
    let server = nodes.servers.first().expect("a cluster has nodes");
    let [_, absent] = Client::open(server)?.followed_and_absent(0)?;
    let partition =
        absent.last().ok_or_else(|| invalid("the node holds every bucket; raise --nodes"))?;
    let until = StopCondition::after(run.bench.options.round_time(Duration::from_secs(5)));
    let load = Load { clients: READERS, pipeline: 16, until };
    match load::run(
        &[server.address],
        load,
        &mut RequestLists(vec![vec![encode(&scan(*partition))]]),
    ) {
        Ok(measured) => {
            run.list("reads/s", &[measured.rate()]);
            run.list("p99, ms", &[measured.latency.p99().as_secs_f64() * 1e3]);
        }
        Err(failure) => run.fail("reads/s", &failure),
    }
    let field = "total_dropped_replies";
    let count =
        nodes.total(field).ok_or_else(|| invalid(format!("a node does not report {field}")))?;
    run.check_target("dropped replies", count as f64, Some(Threshold::AtMost(0.0)));
    Ok(())
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
