//! Compares a cluster with one of three nodes that has the same buckets and partitions.

use super::nodes::{Nodes, PARTITIONS, connect};
use super::run::{Run, highest};
use crate::load::Until;
use crate::request::PAYLOAD_BYTES;
use crate::rounds::median;
use anyhow::Result;
use std::time::{Duration, Instant};

/// Replays all events with one subscription, through another node in each round.
pub(super) fn replay(run: &Run<'_>) -> Result<()> {
    let options = &run.bench.options;
    let per_partition = options.streams / PARTITIONS as u64;
    let sides = start(run, Some(0))?;
    for nodes in &sides {
        nodes.fill(per_partition)?;
        nodes.delay(options.delay_ms);
    }
    let [many, three] = run.alternate(5, &sides, |nodes, round| {
        let server = nodes.servers.iter().cycle().nth(round).expect("a cluster has nodes");
        let (mut client, start, mut events) = (connect(server)?, Instant::now(), 0);
        client.call("EPSUB * FROM 0")?;
        while events < per_partition * PARTITIONS as u64 {
            client.receive(|it| events += u64::from(it.len() == PAYLOAD_BYTES))?;
        }
        nodes.check_proxies()?;
        Ok(events as f64 / start.elapsed().as_secs_f64())
    })?;
    let ratio = median(many.iter().copied()) / median(three.iter().copied());
    run.report("rate of `EPSUB *`, against three nodes", &[ratio]);
    run.report("events/s in each round", &many);
    run.report("the same on three nodes", &three);
    Ok(())
}

/// With a machine for each node, the node with the most CPU time per append would limit the cluster.
pub(super) fn capacity(run: &Run<'_>) -> Result<()> {
    let options = &run.bench.options;
    let until = Until::after(options.time_or(Duration::from_secs(2)));
    let sides = start(run, None)?;
    let [many, three] = run.alternate(5, &sides, |nodes, _| {
        let before = nodes.cpu_micros()?;
        let appends = nodes.append_to_leaders(until)?.requests as f64;
        let used = nodes.cpu_micros()?.into_iter().zip(before);
        let used = Vec::from_iter(used.map(|(now, then)| (now - then) / appends));
        run.report(&format!("CPU time per append of each of {} nodes, µs", used.len()), &used);
        Ok(highest(&used))
    })?;
    let ratio = median(three) / median(many);
    run.report("capacity by the busiest node, against three nodes", &[ratio]);
    let forwarded =
        sides.iter().map(|it| it.total("total_forwarded_requests")).sum::<Result<u64>>()?;
    run.report("appends that missed the leader", &[forwarded as f64]);
    Ok(())
}

fn start(run: &Run<'_>, round_trip_ms: Option<u32>) -> Result<[Nodes; 2]> {
    Ok([
        Nodes::start(run.bench, run.count, round_trip_ms)?,
        Nodes::start(run.bench, 3, round_trip_ms)?,
    ])
}
