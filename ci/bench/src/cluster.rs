//! `cargo ci bench --cluster`: compares appends on three nodes with puts on three etcd nodes and with a single node, or
//! with three nodes of the `--beside` binary.
//!
//! All nodes share this machine's cores and disk, so a cluster is slower here than it would be on three machines.
//! Clients are spread evenly over the nodes without regard to leaders. The CPU time is the sum over the nodes.

use crate::context::{Bench, Row, row};
use crate::load::{Load, Sample, Until};
use crate::node::{Node, processes};
use crate::programs::ETCD;
use crate::rounds::Round;
use crate::streams;
use crate::usage::{cap_memory, cpu_time, wait_after_appends};
use anyhow::Result;
use std::time::Duration;

const NODES: u16 = 3;
/// The period over which the CPU usage of idle nodes is measured.
const IDLE: Duration = Duration::from_secs(10);

const ROWS: [Row<Peer>; 3] = [
    row("replicated append, 1 client", 1, 1, Peer::Etcd),
    row("replicated append, 64 clients", 64, 1, Peer::Etcd),
    row("replicated append, 64 clients x pipeline 16", 64, 16, Peer::SingleNode),
];

#[derive(PartialEq, Eq)]
enum Peer {
    Etcd,
    SingleNode,
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    for rows in ROWS.chunk_by(|a, b| a.work == b.work) {
        let Some(rows) = bench.begin(rows)? else { continue };
        let has_single_node = rows[0].work == Peer::SingleNode && bench.options.beside.is_none();
        let clusters = if has_single_node {
            let ours = bench.ours()?;
            vec![
                bench.start_cluster(&ours, NODES)?,
                vec![bench.start(&ours.named("one node"), &[])?],
            ]
        } else {
            let sides = bench.sides(|root| ETCD.side(root))?;
            sides.iter().map(|side| bench.start_cluster(side, NODES)).collect::<Result<_>>()?
        };
        let all = processes(clusters.iter().flatten());
        all.iter().try_for_each(|process| cap_memory(process))?;
        wait_after_appends(&all)?;
        for row in rows {
            let sides = clusters.iter().map(|nodes| (&nodes[0].name, nodes));
            bench.compare(row.name, sides, |nodes, seed| {
                Round::measure(&processes(*nodes), || append(bench, row, nodes, seed))
            })?;
        }
        if has_single_node {
            let percent = idle_cpu_percent(&clusters[0])?;
            bench.figure("CPU time of an idle node", format!("{percent:.1} % of a core"));
        }
    }
    Ok(())
}

fn append(bench: &Bench, row: &Row<Peer>, nodes: &[Node], seed: u64) -> Result<Sample> {
    let mut addresses = Vec::from_iter(nodes.iter().map(|node| node.address));
    // A single client spends the same time on each node, so the result does not depend on which node leads.
    let parts = if row.clients == 1 { NODES.into() } else { 1 };
    let load = Load { until: Until::after(bench.options.time() / parts), ..bench.load(row) };
    let mut sample = Sample::default();
    for _ in 0..parts {
        sample.add(&streams::append(nodes[0].product, &addresses, load, seed)?);
        addresses.rotate_left(1);
    }
    wait_after_appends(&processes(nodes))?;
    Ok(sample)
}

fn idle_cpu_percent(nodes: &[Node]) -> Result<f64> {
    let before = cpu_time(&processes(nodes))?;
    std::thread::sleep(IDLE);
    let used = cpu_time(&processes(nodes))? - before;
    Ok(100.0 * used.div_duration_f64(IDLE) / nodes.len() as f64)
}
