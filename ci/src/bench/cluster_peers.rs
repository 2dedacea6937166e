//! Compares appends on three nodes with puts on three etcd nodes, or with three nodes of the `--beside` binary.
//!
//! Each client has its own connection, and clients are spread evenly over the nodes without regard to leaders. The CPU
//! time is the sum over the nodes.

use super::cluster::{NODES, ROUND_TIME};
use super::etcd;
use super::load::{self, Load, StopCondition};
use super::node::Node;
use super::options::{Options, Setting};
use super::process::wait_after_appends;
use super::programs::{self, ETCD};
use super::request::{APPEND, Kind};
use super::rounds::{Comparison, Results, Round, Sample};
use super::rows::{FEW_STREAMS, MANY_APPENDS, Row};
use super::server::start_cluster;
use super::sides::Bench;
use super::streams::{Order, Requests};
use crate::error::Failure;
use std::time::Duration;

const ROUNDS: usize = 3;
const ROWS: [Row; 3] = [
    Row { name: "replicated append, 1 client", clients: 1, rate_min: Some(1.5), ..MANY_APPENDS },
    Row { name: "replicated append, 64 clients", rate_min: Some(3.0), ..MANY_APPENDS },
    Row { name: "replicated append, 64 clients x pipeline 16", pipeline: 16, ..MANY_APPENDS },
];

struct Cluster {
    name: String,
    nodes: Vec<Node>,
    requests: fn(Order) -> Requests,
}

/// Returns the selected rows. Pipelines need `--beside`, because a gRPC connection has only one call in flight here.
pub(super) fn rows(options: &Options) -> Vec<&'static Row> {
    let possible = ROWS.iter().filter(|row| row.pipeline == 1 || options.beside.is_some());
    possible.filter(|row| options.selects(row)).collect()
}

pub(super) fn measure(bench: &Bench<'_>) -> Result<Results, Failure> {
    let (options, clusters) = (bench.options, start(bench)?);
    wait_after_appends(&Vec::from_iter(
        clusters.iter().flat_map(|it| &it.nodes).map(|node| &node.process),
    ))?;
    let (rounds, time) = (options.round_count(ROUNDS), options.round_time(ROUND_TIME));
    let mut results = Results::default();
    for row in rows(options) {
        let sides = clusters.iter().map(|cluster| (cluster.name.clone(), cluster));
        results.compared.push(Comparison::measure_alternately(
            row,
            rounds,
            sides,
            |cluster, seed| {
                let processes = Vec::from_iter(cluster.nodes.iter().map(|node| &node.process));
                Round::measure_all(&processes, || {
                    let sample = cluster.append(row, time, seed)?;
                    wait_after_appends(&processes).map(|()| sample)
                })
            },
        )?);
    }
    let setup = format!("{NODES} nodes on this machine{}", Setting::list(&options.set));
    results.facts.push(("SierraDB".to_owned(), setup));
    Ok(results)
}

fn start(bench: &Bench<'_>) -> Result<Vec<Cluster>, Failure> {
    let mut clusters = Vec::new();
    for side in [bench.ours()?].into_iter().chain(bench.baseline()?) {
        let dir = bench.dir.join(&side.name);
        let servers = start_cluster(&side.binary, &dir, NODES, &bench.options.set)?;
        let nodes = servers.into_iter().map(Node::sierradb).collect::<Result<_, _>>()?;
        let requests = |order| Requests::new(Kind::SierraDb, APPEND, FEW_STREAMS, order);
        clusters.push(Cluster { name: side.name, nodes, requests });
    }
    if bench.options.beside.is_none() {
        let binary = ETCD.find(bench.root)?;
        let nodes = etcd::start(&binary, &bench.dir.join("etcd"), NODES)?;
        clusters.push(Cluster { name: programs::title(&binary), nodes, requests: etcd::puts });
    }
    Ok(clusters)
}

impl Cluster {
    fn append(&self, row: &Row, time: Duration, seed: u64) -> Result<Sample, Failure> {
        let mut addresses = Vec::from_iter(self.nodes.iter().map(|node| node.address));
        let mut requests = (self.requests)(Order::Random { seed });
        // A single client spends the same time on each node, so the result does not depend on which node leads.
        let parts = if row.clients == 1 { NODES.into() } else { 1 };
        let until = StopCondition::after(time / parts);
        let load = Load { clients: row.clients, pipeline: row.pipeline, until };
        let mut measured = load::run(&addresses, load, &mut requests)?;
        for _ in 1..parts {
            addresses.rotate_left(1);
            measured.add(&load::run(&addresses, load, &mut requests)?);
        }
        Ok(measured.into())
    }
}
