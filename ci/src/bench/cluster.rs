//! `cargo ci bench --cluster`: compares a fully replicated three-node cluster with a single node. All nodes share this
//! machine's cores and disk, so the cluster is slower here than it would be on three machines.
//! `cluster_peers` has the comparisons with other clusters.

use super::cluster_peers;
use super::load::{self, Load, LoadResult, StopCondition};
use super::process::{Process, wait_after_appends};
use super::report::{self, machine, micros};
use super::request::{APPEND, Kind, PAYLOAD_BYTES};
use super::rounds::median;
use super::rows::FEW_STREAMS;
use super::server::{Server, start_cluster};
use super::sides::Bench;
use super::streams::{Order, Requests};
use crate::error::Failure;
use std::net::SocketAddr;
use std::time::Duration;

/// The name by which `--only` selects the comparison with a single node.
const SINGLE_NODE: &str = "single node";
pub(super) const NODES: u16 = 3;
pub(super) const ROUND_TIME: Duration = Duration::from_secs(3);
const LATENCY_ROUNDS: usize = 3;
/// The period over which the CPU usage of idle nodes is measured.
const IDLE: Duration = Duration::from_secs(10);
/// The minimum ratio of cluster throughput to single-node throughput, with many clients.
const RATE_FLOOR: f64 = 0.35;
/// The default number of throughput measurements. Three would be too few: background load makes measurements differ by
/// a third, so their median could still be off by 10 %.
const RATE_ROUNDS: usize = 9;
/// With one client, the cluster's append latency may be twice that of a single node, plus this margin.
const LATENCY_MARGIN: Duration = Duration::from_millis(1);
/// The maximum CPU usage of an idle node, in percent of one core.
const IDLE_MAX: f64 = 2.0;

/// The results of one workload, run alternately on the single node and on the cluster.
struct Comparison {
    alone: Vec<LoadResult>,
    cluster: Vec<LoadResult>,
}

impl Comparison {
    /// Returns the minimum, median and maximum ratio of cluster to single-node throughput. Each ratio compares two
    /// back-to-back measurements, because they ran under about the same background load.
    fn ratios(&self) -> [f64; 3] {
        let rounds = self.alone.iter().zip(&self.cluster);
        let ratios = rounds.map(|(alone, cluster)| cluster.rate() / alone.rate().max(1e-9));
        let mut ratios: Vec<f64> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        let last = ratios.len().saturating_sub(1);
        [0, last / 2, last].map(|at| ratios.get(at).copied().unwrap_or_default())
    }
}

/// Runs the selected cluster benchmarks. Returns the report and the number of missed performance targets.
pub(super) fn measure(bench: &Bench<'_>) -> Result<(String, usize), Failure> {
    let options = bench.options;
    let mut reports = Vec::new();
    if !cluster_peers::rows(options).is_empty() {
        reports.push(report::markdown(&cluster_peers::measure(bench)?, options));
    }
    if options.beside.is_none() && SINGLE_NODE.contains(options.only.as_deref().unwrap_or_default())
    {
        reports.push(against_single_node(bench)?);
    }
    if reports.is_empty() {
        return Err(Failure::NoRows);
    }
    let (texts, missed): (Vec<_>, Vec<_>) = reports.into_iter().unzip();
    Ok((texts.join("\n"), missed.iter().sum()))
}

fn against_single_node(bench: &Bench<'_>) -> Result<(String, usize), Failure> {
    let (binary, dir) = (&bench.ours()?.binary, &bench.dir);
    let measured = bench.options.round_time(ROUND_TIME);
    let [rate_rounds, rounds] =
        [RATE_ROUNDS, LATENCY_ROUNDS].map(|it| bench.options.round_count(it));
    let nodes = start_cluster(binary, &dir.join("cluster"), NODES, &bench.options.set)?;
    let alone = bench.ours()?.start(&dir.join("alone"), &bench.options.set)?;
    let many = compare(&alone, &nodes, 64, 16, rate_rounds, measured)?;
    let one = compare(&alone, &nodes, 1, 1, rounds, measured)?;
    let idle = idle_cpu_percent(&nodes)?;
    let ratio = median_rate(&many.cluster) / median_rate(&many.alone).max(1e-9);
    let [lowest, middle, highest] = many.ratios();
    let latency = [&one.alone, &one.cluster]
        .map(|rounds| median(rounds, |it| it.latency.p50(), Duration::cmp));
    let [alone_p50, cluster_p50] = latency;
    let allowed = alone_p50 * 2 + LATENCY_MARGIN;
    let results = [ratio >= RATE_FLOOR, cluster_p50 <= allowed, idle <= IDLE_MAX];
    let [rate_word, latency_word, idle_word] =
        results.map(|holds| if holds { "" } else { " (missed)" });
    let text = format!(
        "# Three nodes vs. one\n\n{}\n\nAll nodes run on this machine. Medians of {rate_rounds} alternating rounds for throughput and {rounds} for latency, payload {PAYLOAD_BYTES} B. \
         Clients are spread over the nodes, which forward appends to the bucket's leader.\n\n\
         | | one node | three nodes | | limit |\n|---|--:|--:|--:|--:|\n\
         | append, 64 clients x pipeline 16, /s | {:.0} | {:.0} | **{ratio:.2}** | {RATE_FLOOR}{rate_word} |\n\
         | append, 1 client, p50 | {} | {} | | {}{latency_word} |\n\
         | idle CPU per node, % of a core | | {idle:.1} | | {IDLE_MAX}{idle_word} |\n\n\
         The per-round ratio ranged from {lowest:.2} to {highest:.2}, with a median of {middle:.2}.\n",
        machine(),
        median_rate(&many.alone),
        median_rate(&many.cluster),
        micros(alone_p50),
        micros(cluster_p50),
        micros(allowed),
    );
    Ok((text, results.iter().filter(|holds| !**holds).count()))
}

fn compare(
    alone: &Server,
    nodes: &[Server],
    clients: usize,
    pipeline: usize,
    rounds: usize,
    measured: Duration,
) -> Result<Comparison, Failure> {
    let load = Load { clients, pipeline, until: StopCondition::after(measured) };
    let mut compared = Comparison { alone: Vec::new(), cluster: Vec::new() };
    let mut cluster: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
    let all: Vec<&Process> = nodes.iter().chain([alone]).map(|node| &node.process).collect();
    for seed in 0..rounds as u64 {
        for (name, addresses, results) in [
            ("one node", &[alone.address][..], &mut compared.alone),
            ("three nodes", &cluster, &mut compared.cluster),
        ] {
            let mut requests =
                Requests::new(Kind::SierraDb, APPEND, FEW_STREAMS, Order::Random { seed });
            wait_after_appends(&all)?;
            let result = load::run(addresses, load, &mut requests)?;
            println!("{clients} clients x {pipeline}, {name}: {:.0}/s", result.rate());
            results.push(result);
        }
        cluster.rotate_left(1); // so that a single client uses a different node in each round
    }
    Ok(compared)
}

fn median_rate(rounds: &[LoadResult]) -> f64 {
    median(rounds, LoadResult::rate, f64::total_cmp)
}

/// Returns the average CPU usage of an idle node, in percent of one core.
fn idle_cpu_percent(nodes: &[Server]) -> Result<f64, Failure> {
    let used =
        || nodes.iter().map(|node| node.process.cpu_time()).sum::<Result<Duration, Failure>>();
    wait_after_appends(&Vec::from_iter(nodes.iter().map(|node| &node.process)))?;
    let before = used()?;
    std::thread::sleep(IDLE);
    let grown = used()?.saturating_sub(before);
    Ok(grown.as_secs_f64() / IDLE.as_secs_f64() * 100.0 / f64::from(NODES))
}
