//! Measures the round trips between nodes that each command takes, and states their limits.

use std::time::Duration;

use futures_util::future::try_join_all;
use sierradb_protocol::Value;
use sierradb_protocol::id::uuid_v7_with_partition_hash_from;

use super::cluster::{
    Client, Cluster, EVENTS, Role, SETTLE, append_request, scale_violation, scan_request,
};
use super::net::ROUND_TRIP;
use super::report::Measurement;
use crate::roles::reply::{field, items, text};
use crate::violation::{CheckResult, require};

/// Each command's name, and the most round trips that it may take on nine nodes without faults.
const ROUND_TRIP_LIMITS: [(&str, u8, TimedCommand); 13] = [
    // This comes first, because an append would be new.
    (
        "EGROUP READ with nothing new",
        5,
        TimedCommand::Plain { line: "EGROUP READ new worker", events: 0 },
    ),
    ("EAPPEND", 3, TimedCommand::Append),
    ("ESCAN", 2, TimedCommand::Scan),
    ("EGET", 3, TimedCommand::Get),
    ("EGET of an unknown id", 3, TimedCommand::GetUnknown),
    ("ESCAN on a follower, 32 clients", 3, TimedCommand::CrowdedScan),
    ("ESCAN after READONLY", 0, TimedCommand::LocalScan),
    ("EALL with nothing new", 5, TimedCommand::Poll),
    ("EALL LATEST", 5, TimedCommand::Plain { line: "EALL LATEST", events: 0 }),
    (
        "EREAD FROM LATEST",
        5,
        TimedCommand::Plain { line: "EREAD PARTITIONS * FROM LATEST", events: 0 },
    ),
    ("EPSUB FROM LATEST", 5, TimedCommand::Plain { line: "EPSUB * FROM LATEST", events: 0 }),
    (
        "EALL ORDERED COUNT 100",
        8,
        TimedCommand::Plain { line: "EALL 0 ORDERED COUNT 100", events: 100 },
    ),
    ("EGROUP READ", 5, TimedCommand::Plain { line: "EGROUP READ all worker-# COUNT 1", events: 1 }),
];

/// Commands go through one node at a time. In a larger cluster, they go through this many evenly spaced nodes.
const ENTRY_NODES_MAX: u16 = 9;
const CONCURRENT_CLIENTS: u64 = 32;

/// How a command is prepared and sent.
#[derive(Clone, Copy)]
enum TimedCommand {
    Append,
    Scan,
    Get,
    GetUnknown,
    CrowdedScan,
    LocalScan,
    Poll,
    /// A `#` in the line stands for the index of the node.
    Plain {
        line: &'static str,
        events: usize,
    },
}

/// Returns the round trips of each command through the slowest node of a new cluster, each with its promised limit.
///
/// # Errors
/// Fails if the cluster does not start, or a server panics.
pub fn round_trips(seed: u64, nodes: u8) -> CheckResult<Vec<(Measurement, u8)>> {
    Cluster::run(seed, nodes, measure)
}

pub(super) async fn measure(cluster: &Cluster) -> CheckResult<Vec<(Measurement, u8)>> {
    let mut client = cluster.connect(0).await?;
    client.request("EGROUP CREATE all FROM 0").await?;
    client.request("EGROUP CREATE new FROM LATEST").await?;
    cluster.sleep(SETTLE).await;
    let mut figures = Vec::new();
    for (name, limit, probe) in ROUND_TRIP_LIMITS {
        let value = probe.max_duration(cluster).await.map(|it| it.div_duration_f64(ROUND_TRIP));
        figures.push((Measurement { name, value }, limit));
    }
    Ok(figures)
}

impl TimedCommand {
    async fn max_duration(self, cluster: &Cluster) -> CheckResult<Duration> {
        let (count, mut slowest) = (cluster.nodes.min(ENTRY_NODES_MAX), None);
        for node in (0..count).map(|nth| nth * cluster.nodes / count) {
            let mut partitions = Vec::new();
            match self {
                Self::Append | Self::Scan | Self::Get => {
                    for role in [Role::Leader, Role::Follower, Role::NoReplica] {
                        partitions.extend(cluster.find_partition(node, role).await?);
                    }
                }
                Self::CrowdedScan | Self::LocalScan => {
                    partitions.extend(cluster.find_partition(node, Role::Follower).await?);
                }
                Self::GetUnknown | Self::Poll | Self::Plain { .. } => partitions.push(node),
            }
            for partition in partitions {
                slowest = slowest.max(Some(self.send(cluster, node, partition).await?));
            }
        }
        slowest.ok_or_else(|| scale_violation("no node is a follower"))
    }

    async fn send(self, cluster: &Cluster, node: u16, partition: u16) -> CheckResult<Duration> {
        let mut client = cluster.connect(node).await?;
        let (line, events) = match self {
            Self::Append => (append_request(partition), 1),
            Self::Scan => (scan_request(partition), EVENTS),
            Self::Get => {
                let page = client.request(&scan_request(partition)).await?;
                let event = items(field(&page, "events")).first().unwrap_or(&Value::Null);
                (format!("EGET {}", text(field(event, "event_id"))), 1)
            }
            Self::GetUnknown => {
                (format!("EGET {}", uuid_v7_with_partition_hash_from(1, 1, 1, partition)), 0)
            }
            Self::CrowdedScan => {
                // The reads start a millisecond apart, so that each finds others in flight.
                let read = async |nth| {
                    cluster.sleep(Duration::from_millis(nth)).await;
                    let client = cluster.connect(node).await?;
                    time_request(cluster, client, &scan_request(partition), EVENTS).await
                };
                let times = try_join_all((0..CONCURRENT_CLIENTS).map(read)).await?;
                return Ok(times.into_iter().max().unwrap_or_default());
            }
            Self::LocalScan => {
                client.request("READONLY").await?;
                (scan_request(partition), EVENTS)
            }
            Self::Poll => {
                let page = client.request("EALL LATEST").await?;
                (format!("EALL {}", text(field(&page, "cursor"))), 0)
            }
            Self::Plain { line, events } => (line.replace('#', &node.to_string()), events),
        };
        time_request(cluster, client, &line, events).await
    }
}

/// Returns the duration of a request, whose reply must describe this many events.
async fn time_request(
    cluster: &Cluster,
    mut client: Client,
    line: &str,
    events: usize,
) -> CheckResult<Duration> {
    let start = cluster.now();
    let reply = client.request(line).await?;
    let is_event = *field(&reply, "event_id") != Value::Null;
    let found = items(field(&reply, "events")).len() + usize::from(is_event);
    require(found == events, "scale", "events", || {
        format!("`{line}` returned {found} events instead of {events}")
    })?;
    Ok(cluster.now() - start)
}
