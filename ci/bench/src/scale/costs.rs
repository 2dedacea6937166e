//! Measures what one request costs: round trips, TCP segments and CPU time.

use super::nodes::{Nodes, PARTITIONS, SETTLE, append, connect, followed_and_absent, key, scan};
use super::run::{Run, highest};
use crate::connection::Connection;
use crate::request::EVENT_NAME;
use anyhow::{Result, bail, ensure};
use ci::server::Server;
use ci::shell;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Prepares a connection, and returns the request to time. The number is the partition to use.
type Prepare = fn(&mut Connection, usize) -> Result<String>;

const LOCAL_SCAN: &str = "ESCAN after READONLY";

/// Each command's name in `sim scale`, and the events in its reply.
const COMMANDS: [(&str, usize, Prepare); 8] = [
    ("EAPPEND", 0, |_, partition| Ok(append(partition))),
    ("ESCAN", 1, |_, partition| Ok(scan(partition))),
    ("EGET", 1, |client, partition| {
        Ok(format!("EGET {}", client.call(&scan(partition))?.text("event_id")))
    }),
    ("EGET of an unknown id", 0, |_, partition| Ok(format!("EGET {}", key(partition)))),
    ("EALL with nothing new", 0, |client, _| {
        Ok(format!("EALL {}", client.call("EALL LATEST")?.text("cursor")))
    }),
    ("EPSUB FROM LATEST", 0, |_, _| Ok("EPSUB * FROM LATEST".to_owned())),
    ("EALL ORDERED COUNT 100", 100, |_, _| Ok("EALL 0 ORDERED COUNT 100".to_owned())),
    (LOCAL_SCAN, 1, |client, partition| client.call("READONLY").map(|_| scan(partition))),
];

/// Commands are timed through this many evenly spaced nodes.
const ENTRY_NODES: usize = 3;
const APPEND_INTERVAL: Duration = Duration::from_millis(5);

/// Times each command with and without the delay. The difference leaves out the time of CPUs and disks.
pub(super) fn round_trips(run: &Run<'_>) -> Result<()> {
    let delay_ms = run.bench.options.delay_ms;
    let nodes = Nodes::start(run.bench, run.count, Some(0))?;
    nodes.fill(8)?;
    for (name, events, prepare) in COMMANDS {
        let through = |(index, server): (usize, &Server)| {
            let [followed, absent] = followed_and_absent(server, index)?;
            let partition = absent.last().filter(|_| name != LOCAL_SCAN).or(followed.last());
            let Some(partition) = partition else { return Ok(None) };
            let [with, without] = run.alternate(7, &[delay_ms, 0], |delay_ms, _| {
                nodes.delay(0);
                let mut client = connect(server)?;
                let line = prepare(&mut client, *partition)?;
                nodes.delay(*delay_ms);
                time(&mut client, &line, events)
            })?;
            // Other work on the machine only adds time, so the fastest round is the most accurate.
            let fastest = |times: Vec<f64>| times.into_iter().fold(f64::INFINITY, f64::min);
            Ok(Some((fastest(with) - fastest(without)) / f64::from(delay_ms)))
        };
        let entries =
            nodes.servers.iter().enumerate().step_by(nodes.servers.len().div_ceil(ENTRY_NODES));
        let trips: Vec<f64> =
            entries.filter_map(|it| through(it).transpose()).collect::<Result<_>>()?;
        nodes.check_proxies()?;
        ensure!(!trips.is_empty(), "no chosen node is a follower");
        run.report(name, &[highest(&trips).round()]);
    }
    Ok(())
}

/// Returns the milliseconds that a request takes. Its reply must contain this many events.
fn time(client: &mut Connection, line: &str, events: usize) -> Result<f64> {
    let start = Instant::now();
    let found = client.call(line)?.0.iter().filter(|it| *it == EVENT_NAME).count();
    ensure!(found == events, "`{line}` returned {found} events instead of {events}");
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Sends single appends through all nodes in turn, and subtracts what an idle cluster uses in the same time.
pub(super) fn segments(run: &Run<'_>) -> Result<()> {
    let time = run.bench.options.time_or(Duration::from_secs(6));
    let nodes = Nodes::start(run.bench, run.count, None)?;
    nodes.fill(1)?;
    let mut clients = nodes.servers.iter().map(connect).collect::<Result<Vec<_>>>()?;
    thread::sleep(SETTLE);
    let first = Usage::read(&nodes)?;
    thread::sleep(time);
    let (second, mut appends) = (Usage::read(&nodes)?, 0);
    while second.at.elapsed() < time {
        for client in &mut clients {
            client.call(&append(appends as usize % PARTITIONS))?;
            appends += 1;
            thread::sleep((APPEND_INTERVAL * appends).saturating_sub(second.at.elapsed()));
        }
    }
    let third = Usage::read(&nodes)?;
    let rate = f64::from(appends) / (third.at - second.at).as_secs_f64();
    let (idle, busy) = (second.rates_since(&first), third.rates_since(&second));
    let extra = Vec::from_iter(busy.iter().zip(&idle).map(|(busy, idle)| (busy - idle) / rate));
    if let ([all, with_data, cpu @ ..], [idle, ..]) = (extra.as_slice(), idle.as_slice()) {
        run.report("TCP segments per append, above the idle rate", &[*all]);
        run.report("those that carry data", &[*with_data]);
        run.report("CPU time of each node per append, above the idle rate, µs", cpu);
        run.report("idle TCP segments/s", &[*idle]);
        run.report("appends/s", &[rate]);
    }
    Ok(())
}

/// What a cluster has used so far.
struct Usage {
    at: Instant,
    /// All TCP segments between the nodes, those with data, and then the CPU time of each node.
    counters: Vec<f64>,
}

impl Usage {
    fn read(nodes: &Nodes) -> Result<Self> {
        // The accepting socket of each link counts the segments of both directions.
        let ports = Vec::from_iter(nodes.ports.iter().map(|it| format!("sport = :{it}")));
        let filter = format!("( {} )", ports.join(" or "));
        let text =
            shell::output(Path::new("."), "ss", &["-tinH", "state", "established", &filter])?;
        let values = |key: &str| {
            Vec::from_iter(
                text.split_whitespace().filter_map(|it| it.strip_prefix(key)?.parse::<f64>().ok()),
            )
        };
        let (links, pairs) = (values("segs_in:").len(), (0..ports.len()).sum::<usize>());
        if links != pairs {
            bail!("`ss` shows {links} links instead of {pairs}");
        }
        let keys = [["segs_in:", "segs_out:"], ["data_segs_in:", "data_segs_out:"]];
        let segments = keys.map(|keys| keys.into_iter().flat_map(values).sum::<f64>());
        Ok(Self { at: Instant::now(), counters: [segments.to_vec(), nodes.cpu_micros()?].concat() })
    }

    fn rates_since(&self, earlier: &Self) -> Vec<f64> {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let pairs = self.counters.iter().zip(&earlier.counters);
        pairs.map(|(now, then)| (now - then) / seconds).collect()
    }
}
