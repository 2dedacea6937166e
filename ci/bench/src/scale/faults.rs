//! Measures a cluster with a frozen node, a slow node, or an overloaded link.

use super::nodes::{Nodes, SETTLE, append, connect, followed_and_absent, scan};
use super::run::{Run, highest};
use crate::connection::REQUEST_TIMEOUT;
use crate::load::{self, Load, Until};
use crate::request::command;
use crate::rounds::median;
use anyhow::{Context, Result, bail};
use ci::server::Server;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// A freeze outlasts the timeout of a link.
const FREEZE: Duration = Duration::from_secs(5);
const APPEND_INTERVAL: Duration = Duration::from_millis(25);
/// A slow node alternates between these two times.
const SLOW_STOPPED: Duration = Duration::from_millis(600);
const SLOW_RUNNING: Duration = Duration::from_millis(100);
/// Each read of a turn leases another partition.
const GROUP_READS: usize = 16;
const READERS: usize = 512;

/// Freezes a leader while every other node takes appends to each of its buckets.
pub(super) fn freeze(run: &Run<'_>) -> Result<()> {
    let (nodes, mut pauses) = (Nodes::start(run.bench, run.count, None)?, Vec::new());
    for round in 0..run.bench.options.rounds_or(3) as usize {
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
            writers.into_iter().map(join).collect::<Result<Vec<_>>>()
        })?;
        pauses.push(highest(&longest));
        thread::sleep(SETTLE);
    }
    run.report("longest pause of appends through any node, s", &[highest(&pauses)]);
    run.report("in each round", &pauses);
    Ok(())
}

/// Appends until one append succeeds after `end`. Returns the most seconds between two acknowledgements.
fn longest_pause(server: &Server, partition: usize, end: Instant) -> Result<f64> {
    let (mut client, mut last, mut longest) = (connect(server)?, Instant::now(), Duration::ZERO);
    while last < end {
        match client.call(&append(partition)) {
            Ok(_) => (longest, last) = (longest.max(last.elapsed()), Instant::now()),
            Err(failure) if last.elapsed() > REQUEST_TIMEOUT => return Err(failure),
            Err(_) => {} // the retry is part of the pause
        }
        thread::sleep(APPEND_INTERVAL);
    }
    Ok(longest.as_secs_f64())
}

/// Reads a group's backlog through the healthy nodes, from the moment at which a leader becomes slow.
pub(super) fn slow_node(run: &Run<'_>) -> Result<()> {
    let options = &run.bench.options;
    let nodes = Nodes::start(run.bench, run.count, Some(options.delay_ms))?;
    nodes.fill(1)?;
    let mut longest = Vec::new();
    let [healthy, slow] = run.alternate(3, &[false, true], |&is_slow, round| {
        let leaders = nodes.leaders()?;
        let victim = leaders.iter().cycle().nth(round).expect("a cluster has buckets");
        let group = format!("{round}-{is_slow}");
        connect(victim)?.call(&format!("EGROUP CREATE {group} FROM 0"))?;
        thread::sleep(SETTLE);
        let read = |(nth, server)| {
            // Without a pause, most reads would fall into the time in which the slow node runs.
            thread::sleep(SLOW_RUNNING);
            time_to_batch(server, &format!("EGROUP READ {group} worker-{nth}"))
        };
        let others = nodes.servers.iter().filter(|it| it.address != victim.address).cycle();
        let times: Vec<f64> = thread::scope(|scope| {
            let reader =
                scope.spawn(|| (0..GROUP_READS).zip(others).map(read).collect::<Result<_>>());
            while is_slow && !reader.is_finished() {
                victim.pause(SLOW_STOPPED)?;
                thread::sleep(SLOW_RUNNING);
            }
            join(reader)
        })?;
        longest.extend(is_slow.then(|| highest(&times)));
        nodes.check_proxies().map(|()| median(times))
    })?;
    let ratio = median(slow.iter().copied()) / median(healthy.iter().copied());
    run.report("`EGROUP READ` beside a slow node, against none", &[ratio]);
    run.report("p50 in each round without a slow node, ms", &healthy);
    run.report("p50 with a slow node, ms", &slow);
    run.report("longest with a slow node, ms", &longest);
    Ok(())
}

/// Returns the milliseconds until `read` gets a batch. A read that has searched for a second may return none.
fn time_to_batch(server: &Server, read: &str) -> Result<f64> {
    let (mut client, start) = (connect(server)?, Instant::now());
    while client.call(read)?.text("delivery").is_empty() {
        if start.elapsed() > REQUEST_TIMEOUT {
            bail!("`{read}` returns no batch");
        }
    }
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Reads one stream with many pipelining clients, through a node that has no replica of it.
pub(super) fn overload_link(run: &Run<'_>) -> Result<()> {
    let nodes = Nodes::start(run.bench, run.count, None)?;
    nodes.fill(1)?;
    let server = nodes.servers.first().expect("a cluster has nodes");
    let [_, absent] = followed_and_absent(server, 0)?;
    let partition = absent.last().context("the node holds every bucket; raise --nodes")?;
    let until = Until::after(run.bench.options.time_or(Duration::from_secs(5)));
    let load = Load { clients: READERS, pipeline: 16, until };
    let request = command(&scan(*partition));
    let sample = load::resp(&[server.address], load, Some(1), |_, out| out.extend(&request));
    // A dropped reply can fail the reads, so the count comes first.
    run.report("dropped replies", &[nodes.total("total_dropped_replies")? as f64]);
    run.report("reads/s", &[sample?.rate()]);
    Ok(())
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
