//! Measures the messages that appends cause, and how long appends pause when a node fails.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use sierradb_io::Prng;
use sierradb_io::sim::SimHost;

use super::cluster::{Cluster, append_request, scale_violation};
use super::net::ROUND_TRIP;
use crate::roles::reply::number;
use crate::violation::CheckResult;

/// The promised time from the failure of one node until all other nodes accept appends to all buckets.
pub const FAILOVER_MAX: Duration = Duration::from_secs(2);

/// A client stops retrying after this time.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The time for which messages are counted. It is a multiple of the periods of the nodes' timers, so that an idle
/// window and a busy one have the same periodic messages.
const WINDOW: Duration = Duration::from_secs(6);

/// The appends through each node in a window. They are so few that they seldom share a message.
const APPENDS: u32 = 120;

pub(super) struct MessageRates {
    pub(super) idle_per_node_and_second: f64,
    /// The messages above the idle rate.
    pub(super) per_append: f64,
}

pub(super) async fn measure_messages(cluster: &Cluster) -> CheckResult<MessageRates> {
    let take = || cluster.net.messages.swap(0, Ordering::Relaxed) as f64;
    take();
    cluster.sleep(WINDOW).await;
    let (idle_rate, start) = (take() / WINDOW.as_secs_f64(), cluster.now());
    try_join_all((0..cluster.nodes).map(|node| append_for_a_window(cluster, node))).await?;
    let extra = take() - idle_rate * (cluster.now() - start).as_secs_f64();
    let nodes = f64::from(cluster.nodes);
    let per_append = extra / nodes / f64::from(APPENDS);
    Ok(MessageRates { idle_per_node_and_second: idle_rate / nodes, per_append })
}

async fn append_for_a_window(cluster: &Cluster, node: u16) -> CheckResult {
    let (mut client, mut rng) = (cluster.connect(node).await?, Prng::new(node.into()));
    let start = cluster.now();
    for count in 1..=APPENDS {
        cluster.sleep(Duration::from_millis(rng.below(20))).await;
        let partition =
            u16::try_from(rng.below(cluster.partitions().into())).map_err(scale_violation)?;
        client.request(&append_request(partition)).await?;
        cluster.sleep((start + WINDOW * count / APPENDS).saturating_sub(cluster.now())).await;
    }
    Ok(())
}

/// Applies `fault` to the leader of bucket `seed`, modulo the bucket count. Returns the time until every other node has
/// acknowledged an append to every bucket. Clients wait for each reply, and retry after an error.
///
/// # Errors
/// Fails if the cluster does not start, or if appends do not resume.
pub fn measure_failover(seed: u64, nodes: u8, fault: fn(&SimHost)) -> CheckResult<Duration> {
    Cluster::run(seed, nodes, async |cluster| {
        // These appends make every node remember the old leaders.
        append_everywhere(cluster, None).await?;
        cluster.sleep(Duration::from_millis(Prng::new(seed).below(1_000))).await;
        let request = format!("ECLUSTER WHERE {}", seed % u64::from(cluster.buckets));
        let victim = number(&cluster.connect(0).await?.request(&request).await?, "leader");
        let host = victim.and_then(|it| cluster.hosts.get(it));
        fault(host.ok_or_else(|| scale_violation("a bucket has no leader"))?);
        append_everywhere(cluster, victim).await
    })
}

async fn append_everywhere(cluster: &Cluster, except: Option<usize>) -> CheckResult<Duration> {
    let start = cluster.now();
    let retry = async |node, bucket| {
        let mut client = cluster.connect(node).await?;
        loop {
            match client.request(&append_request(bucket)).await {
                Err(_) if cluster.now() < start + RETRY_MAX => cluster.sleep(ROUND_TRIP).await,
                result => return result,
            }
        }
    };
    let nodes = (0..cluster.nodes).filter(|node| Some(usize::from(*node)) != except);
    let pairs = nodes.flat_map(|node| (0..cluster.buckets).map(move |bucket| (node, bucket)));
    try_join_all(pairs.map(|(node, bucket)| retry(node, bucket))).await?;
    Ok(cluster.now() - start)
}
