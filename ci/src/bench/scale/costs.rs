//! Measures what one request costs: round trips, TCP segments and CPU time.

use super::nodes::{Client, Nodes, PARTITIONS, SETTLE, append, invalid, key, scan};
use super::run::{Run, highest, measure_alternately};
use crate::bench::page::Threshold;
use crate::bench::server::Server;
use crate::error::Failure;
use crate::shell;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Prepares a connection, and returns the request to time. The number is the partition to use.
type Prepare = fn(&mut Client, usize) -> Result<String, Failure>;

const LOCAL_SCAN: &str = "ESCAN after READONLY";

/// Each command's name in `sim scale`, its limit of round trips, and the events in its reply.
const COMMANDS: [(&str, Option<f64>, usize, Prepare); 8] = [
    ("EAPPEND", None, 0, |_, partition| Ok(append(partition))),
    ("ESCAN", None, 1, |_, partition| Ok(scan(partition))),
    ("EGET", Some(3.0), 1, |client, partition| {
        Ok(format!("EGET {}", client.send_command(&scan(partition))?.text("event_id")))
    }),
    ("EGET of an unknown id", Some(3.0), 0, |_, partition| Ok(format!("EGET {}", key(partition)))),
    ("EALL with nothing new", Some(5.0), 0, |client, _| {
        Ok(format!("EALL {}", client.send_command("EALL LATEST")?.text("cursor")))
    }),
    ("EPSUB FROM LATEST", Some(5.0), 0, |_, _| Ok("EPSUB * FROM LATEST".to_owned())),
    ("EALL ORDERED COUNT 100", Some(8.0), 100, |_, _| Ok("EALL 0 ORDERED COUNT 100".to_owned())),
    (LOCAL_SCAN, Some(0.0), 1, |client, partition| {
        client.send_command("READONLY").map(|_| scan(partition))
    }),
];

/// Commands are timed through this many evenly spaced nodes.
const ENTRY_NODES: usize = 3;
const APPEND_INTERVAL: Duration = Duration::from_millis(5);
const SEGMENTS_MAX: f64 = 12.0;

/// Times each command with and without the delay. The difference leaves out the time of CPUs and disks.
pub(super) fn round_trips(run: &mut Run<'_>) -> Result<(), Failure> {
    let (delay_ms, rounds) = (run.bench.options.delay_ms, run.bench.options.round_count(7));
    let nodes = Nodes::start(run.bench, run.count, Some(0))?;
    nodes.fill(8)?;
    for (name, limit, events, prepare) in COMMANDS {
        let through = |(index, server): (usize, &Server)| {
            let [followed, absent] = Client::open(server)?.followed_and_absent(index)?;
            let partition = absent.last().filter(|_| name != LOCAL_SCAN).or(followed.last());
            let Some(partition) = partition else { return Ok(None) };
            let [with, without] = measure_alternately(rounds, &[delay_ms, 0], |delay_ms, _| {
                nodes.delay(0);
                let mut client = Client::open(server)?;
                let line = prepare(&mut client, *partition)?;
                nodes.delay(*delay_ms);
                client.time(&line, events)
            })?;
            // Other work on the machine only adds time, so the fastest round is the most accurate.
            let fastest = |times: Vec<f64>| times.into_iter().fold(f64::INFINITY, f64::min);
            Ok(Some((fastest(with) - fastest(without)) / f64::from(delay_ms)))
        };
        let entries =
            nodes.servers.iter().enumerate().step_by(nodes.servers.len().div_ceil(ENTRY_NODES));
        let trips: Result<Vec<f64>, Failure> =
            entries.filter_map(|it| through(it).transpose()).collect();
        nodes.check_proxies()?;
        match trips {
            Ok(trips) if trips.is_empty() => {
                run.fail(name, &invalid("no chosen node is a follower"))
            }
            Ok(trips) => {
                run.check_target(name, highest(&trips).round(), limit.map(Threshold::AtMost));
                run.plot(name, highest(&trips).round());
            }
            Err(failure) => run.fail(name, &failure),
        }
    }
    Ok(())
}

/// Sends single appends through all nodes in turn, and subtracts what an idle cluster uses in the same time.
pub(super) fn segments(run: &mut Run<'_>) -> Result<(), Failure> {
    let time = run.bench.options.round_time(Duration::from_secs(6));
    let nodes = Nodes::start(run.bench, run.count, None)?;
    nodes.fill(1)?;
    let mut clients = nodes.servers.iter().map(Client::open).collect::<Result<Vec<_>, _>>()?;
    thread::sleep(SETTLE);
    let first = Usage::read(&nodes)?;
    thread::sleep(time);
    let (second, mut appends) = (Usage::read(&nodes)?, 0);
    while second.at.elapsed() < time {
        for client in &mut clients {
            client.send_command(&append(appends as usize % PARTITIONS))?;
            appends += 1;
            thread::sleep((APPEND_INTERVAL * appends).saturating_sub(second.at.elapsed()));
        }
    }
    let third = Usage::read(&nodes)?;
    let rate = f64::from(appends) / (third.at - second.at).as_secs_f64();
    let (idle, busy) = (second.rates_since(&first), third.rates_since(&second));
    let extra = Vec::from_iter(busy.iter().zip(&idle).map(|(busy, idle)| (busy - idle) / rate));
    if let ([all, with_data, cpu @ ..], [idle, ..]) = (extra.as_slice(), idle.as_slice()) {
        let threshold = Some(Threshold::AtMost(SEGMENTS_MAX));
        run.check_target("TCP segments per append, above the idle rate", *all, threshold);
        run.list("those that carry data", &[*with_data]);
        run.plot("messages per append", *with_data);
        run.list("CPU time of each node per append, above the idle rate, µs", cpu);
        run.list("idle TCP segments/s", &[*idle]);
        run.list("appends/s", &[rate]);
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
    fn read(nodes: &Nodes) -> Result<Self, Failure> {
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
            return Err(invalid(format!("`ss` shows {links} links instead of {pairs}")));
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
