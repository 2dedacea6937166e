//! Compares a cluster with one of three nodes that has the same buckets and partitions.

use super::nodes::{Client, Nodes, PARTITIONS, failed};
use super::run::{Run, highest, measure_alternately, median_value};
use crate::bench::load::StopCondition;
use crate::bench::page::Threshold;
use crate::bench::request::PAYLOAD_BYTES;
use crate::error::Failure;
use std::time::{Duration, Instant};

const REPLAY_MIN: f64 = 0.7;
/// The least capacity of nine nodes. Other sizes have no limit.
const CAPACITY_MIN: f64 = 2.5;

/// Replays all events with one subscription, through another node in each round.
pub(super) fn replay(run: &mut Run<'_>) -> Result<(), Failure> {
    let options = run.bench.options;
    let per_partition = options.streams / PARTITIONS as u64;
    let sides = start(run, Some(0))?;
    for nodes in &sides {
        nodes.fill(per_partition)?;
        nodes.delay(options.delay_ms);
    }
    let [many, three] = measure_alternately(options.round_count(5), &sides, |nodes, round| {
        let server = nodes.servers.iter().cycle().nth(round).expect("a cluster has nodes");
        let (mut client, start, mut events) = (Client::open(server)?, Instant::now(), 0);
        client.send_command("EPSUB * FROM 0")?;
        while events < per_partition * PARTITIONS as u64 {
            let pushed =
                client.connection.receive(|it| events += u64::from(it.len() == PAYLOAD_BYTES));
            pushed.map_err(failed(server.address))?;
        }
        nodes.check_proxies()?;
        Ok(events as f64 / start.elapsed().as_secs_f64())
    })?;
    let ratio = median_value(&many) / median_value(&three);
    let threshold = Some(Threshold::AtLeast(REPLAY_MIN));
    run.check_target("rate of `EPSUB *`, against three nodes", ratio, threshold);
    run.list("events/s in each round", &many);
    run.list("the same on three nodes", &three);
    Ok(())
}

/// With a machine for each node, the node with the most CPU time per append would limit the cluster.
pub(super) fn capacity(run: &mut Run<'_>) -> Result<(), Failure> {
    let options = run.bench.options;
    let until = StopCondition::after(options.round_time(Duration::from_secs(2)));
    let sides = start(run, None)?;
    let [many, three] = measure_alternately(options.round_count(5), &sides, |nodes, _| {
        let before = nodes.cpu_micros()?;
        let appends = nodes.append_to_leaders(until)?.all_replies as f64;
        let used = nodes.cpu_micros()?.into_iter().zip(before);
        let used = Vec::from_iter(used.map(|(now, then)| (now - then) / appends));
        run.list(&format!("CPU time per append of each of {} nodes, µs", used.len()), &used);
        Ok(highest(&used))
    })?;
    let mark = (run.count == 9).then_some(Threshold::AtLeast(CAPACITY_MIN));
    let ratio = median_value(&three) / median_value(&many);
    run.check_target("capacity by the busiest node, against three nodes", ratio, mark);
    if let Some(count) =
        sides.iter().map(|it| it.total("total_forwarded_requests")).sum::<Option<u64>>()
    {
        run.check_target("appends that missed the leader", count as f64, None);
    }
    Ok(())
}

fn start(run: &Run<'_>, round_trip_ms: Option<u32>) -> Result<[Nodes; 2], Failure> {
    Ok([
        Nodes::start(run.bench, run.count, round_trip_ms)?,
        Nodes::start(run.bench, 3, round_trip_ms)?,
    ])
}
