//! The single definition of every metric: its name, labels, description and source.
//!
//! Label values are numbers, ids, addresses, fixed strings, group names and prefixes of retention rules. The encoder
//! escapes them.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use sierradb::internal::removal::RemovalStats;
use sierradb::{BucketStats, IndexStats, ScrubStats, Stats, StreamCacheStats};
use sierradb_cluster::{BucketView, NodeState, NodeView};
use sierradb_io::NodeId;
use sierradb_protocol::ErrorCode;

use crate::base::metrics::CommandStats;
use crate::base::process_usage::{self, ProcessUsage};
use crate::serve::shared::Shared;
use crate::serve::subscription::lag::{self, Lag};
use crate::services::groups::{self, Backlog};
use crate::services::removal::report::{self, RuleLag};

/// The definition of a metric.
pub struct Metric {
    /// The metric name, as used in queries.
    pub name: &'static str,
    /// Shown as `counter`, `gauge` or `histogram`.
    pub kind: Kind,
    /// The names of the metric's labels.
    pub labels: &'static [&'static str],
    /// A one-line description.
    pub help: &'static str,
    pub(super) read: fn(&Snapshot) -> Samples,
}

/// How the values of a metric behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases, counted since startup or `CONFIG RESETSTAT`.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Cumulative counts of durations up to each bucket's bound.
    Histogram,
}

/// The samples of a metric, as pairs of label values and value.
type Samples = Vec<(Vec<String>, Value)>;

pub(super) enum Value {
    Number(u64),
    Time(Duration),
    Latencies { sum: Duration, steps: Vec<(Option<Duration>, u64)> },
}

/// The server statistics that are collected once per scrape and shared by all metrics.
pub(super) struct Snapshot {
    server: Arc<Shared>,
    usage: ProcessUsage,
    stats: Stats,
    index: IndexStats,
    streams: StreamCacheStats,
    scrub: ScrubStats,
    removals: RemovalStats,
    /// The cluster's nodes. This list and `buckets` are empty on a single-node server.
    nodes: Vec<NodeView>,
    buckets: Vec<BucketView>,
    lags: Vec<Lag>,
    groups: Vec<Backlog>,
    rules: BTreeMap<String, RuleLag>,
}

const fn counter(name: &'static str, help: &'static str, read: fn(&Snapshot) -> Samples) -> Metric {
    Metric { name, kind: Kind::Counter, labels: &[], help, read }
}

const fn gauge(name: &'static str, help: &'static str, read: fn(&Snapshot) -> Samples) -> Metric {
    Metric { kind: Kind::Gauge, ..counter(name, help, read) }
}

impl Metric {
    const fn with_labels(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

/// The labels of the consumer lag metrics. `client_id` and `client_address` match `id` and `addr` in `CLIENT LIST`.
const CONSUMER_LABELS: &[&str] = &["subscription", "client_id", "client_address"];

/// All metrics that `/metrics` exposes.
pub const METRICS: &[Metric] = &[
    gauge("sierradb_build_info", "Always 1.", |_| vec![labelled(env!("CARGO_PKG_VERSION"), 1_u64)])
        .with_labels(&["version"]),
    gauge("sierradb_uptime_seconds", "Seconds since the server became ready.", |it| {
        scalar(it.server.io.clock().now().since(it.server.metrics.started))
    }),
    counter("process_cpu_seconds_total", "User and system CPU time in seconds.", |it| {
        scalar(it.usage.user_time + it.usage.system_time)
    }),
    gauge("process_resident_memory_bytes", "Resident memory.", |it| scalar(it.usage.resident_bytes)),
    Metric {
        name: "sierradb_command_duration_seconds",
        kind: Kind::Histogram,
        labels: &["command"],
        help: "Time from the start of a request to its reply, including fsync, replication and \
               the wait of a blocking read.",
        read: |it| it.server.metrics.commands().map(latency_sample).collect(),
    },
    counter("sierradb_errors_total", "Error replies, by error code.", |it| {
        let sent: Vec<_> = it.server.metrics.error_counts().collect();
        let count = |code| sent.iter().find(|it| it.0 == code).map_or(0, |it| it.1);
        ErrorCode::ALL.into_iter().map(|code| labelled(code, count(code))).collect()
    })
    .with_labels(&["code"]),
    gauge("sierradb_connections", "Open client connections.", |it| scalar(it.server.counts.open())),
    gauge("sierradb_connections_limit", "Maximum number of client connections.", |it| {
        scalar(it.server.config.network.max_clients)
    }),
    counter("sierradb_connections_refused_total", "Connections refused because network.max_clients was reached.", |it| {
        scalar(it.server.counts.rejected())
    }),
    counter("sierradb_logins_refused_total", "Failed logins.", |it| {
        scalar(it.server.logins.refused.get())
    }),
    counter(
        "sierradb_tls_refused_total",
        "Connections refused because the TLS handshake failed or the client did not use TLS.",
        |it| scalar(it.server.tls.as_ref().map_or(0, |tls| tls.refused.get())),
    ),
    gauge(
        "sierradb_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate in use, or one of its intermediate CAs, expires. Absent without TLS.",
        |it| it.server.tls.iter().flat_map(|tls| scalar(tls.validity().not_after_secs)).collect(),
    ),
    counter("sierradb_received_bytes_total", "Bytes received from clients.", |it| {
        scalar(it.server.metrics.input_bytes.get())
    }),
    counter("sierradb_sent_bytes_total", "Bytes sent to clients.", |it| {
        scalar(it.server.metrics.output_bytes.get())
    }),
    counter(
        "sierradb_forwarded_requests_total",
        "Requests for one stream, key or partition that reached a node which did not lead its bucket.",
        |it| scalar(it.server.metrics.forwarded.get()),
    ),
    counter(
        "sierradb_dropped_replies_total",
        "Replies to other nodes that were dropped because their links stayed full.",
        |it| scalar(it.server.database.node().map_or(0, |node| node.dropped_replies())),
    ),
    gauge("sierradb_output_buffer_bytes", "Memory for output not yet read by clients.", |it| {
        scalar(it.server.output.used_bytes())
    }),
    counter("sierradb_slow_clients_closed_total", "Slow clients that were disconnected.", |it| {
        scalar(it.server.metrics.closed_slow.get())
    }),
    gauge("sierradb_append_buffer_bytes", "Bytes of in-flight and MULTI-queued appends.", |it| {
        scalar(it.server.budget.used_bytes())
    }),
    gauge("sierradb_appends_in_flight", "Appends waiting for fsync or a quorum.", |it| {
        scalar(it.sum_buckets(|bucket| bucket.append_in_flight))
    }),
    gauge(
        "sierradb_buckets_refusing",
        "Buckets that refuse appends through this server, because of a disk problem or a missing leader.",
        |it| scalar(it.server.database.refusal_reasons(&it.stats).len()),
    ),
    gauge(
        "sierradb_disk_refusing",
        "1 if the local disk refuses appends because it is full, has reached a file size limit or has failed; otherwise 0.",
        |it| scalar(u64::from(it.stats.buckets.iter().any(|bucket| bucket.refusing.is_some()))),
    ),
    gauge("sierradb_replicas_stuck", "Replicas on this server that have stopped storing entries, because the disk is full or has failed.", |it| {
        scalar(it.server.database.stuck_buckets().len())
    }),
    counter("sierradb_syncs_total", "Fsyncs of bucket logs.", |it| {
        scalar(it.sum_buckets(|bucket| bucket.syncs))
    }),
    gauge("sierradb_events", "Events stored on this server.", |it| scalar(it.stats.events())),
    gauge("sierradb_log_bytes", "Size of the bucket logs before compression and compaction. Subtract sierradb_compaction_saved_bytes for their size on disk.", |it| {
        scalar(it.sum_buckets(|bucket| bucket.log_bytes))
    }),
    gauge("sierradb_order_clock_ahead_seconds", "Whole seconds by which append times are ahead of the wall clock.", |it| {
        scalar(it.server.database.local().order_clock_ahead().as_secs())
    }),
    gauge("sierradb_disk_free_bytes", "Free space on the data file system.", |it| {
        scalar(it.stats.disk_free_bytes)
    }),
    gauge("sierradb_disk_min_free_bytes", "Free space below which appends are refused.", |it| {
        scalar(it.server.database.local().reserve_bytes())
    }),
    gauge(
        "sierradb_damaged_places",
        "Known corrupt ranges, found at startup, by a read or by the scrub. INFO segments lists them.",
        |it| scalar(it.sum_buckets(|bucket| bucket.damaged_ranges)),
    ),
    counter("sierradb_scrub_read_bytes_total", "Bytes read by the scrub.", |it| {
        scalar(it.scrub.read_bytes)
    }),
    gauge("sierradb_last_backup_age_seconds", "Age of the newest backup of any kind. Absent until a backup reports, and after EBACKUP FORGET.", |it| {
        it.server.database.local().last_backups().any.iter().flat_map(|it| scalar(it.age)).collect()
    }),
    gauge("sierradb_last_followed_backup_age_seconds", "Age of the newest continuous backup. Absent until one reports, and after EBACKUP FORGET.", |it| {
        it.server.database.local().last_backups().followed.iter().flat_map(|it| scalar(it.age)).collect()
    }),
    gauge("sierradb_erased_events", "Erased events in the buckets of this node.", |it| scalar(it.removals.erased)),
    gauge("sierradb_unredacted_events", "Erased events whose content this node has not overwritten yet.", |it| scalar(it.removals.unredacted)),
    gauge("sierradb_trimmed_events", "Trimmed events in the buckets of this node.", |it| scalar(it.removals.trimmed)),
    gauge("sierradb_undoable_events", "Trimmed events whose grace period has not ended.", |it| scalar(it.removals.undoable)),
    gauge("sierradb_compacted_segments", "Segments that this node has compacted.", |it| scalar(it.removals.compacted_segments)),
    gauge("sierradb_compaction_saved_bytes", "Disk space that compaction has freed on this node.", |it| scalar(it.removals.saved_bytes)),
    gauge("sierradb_trim_grace_seconds", "The current trim.grace_ms of this node, in seconds.", |it| scalar(it.server.settings.trim_grace())),
    gauge("sierradb_retention_lag_seconds", "Time for which a retention rule has had expired events or an unfinished pass, in the buckets that this node leads.", |it| {
        it.rules.iter().map(|(prefix, rule)| labelled(prefix, rule.lag)).collect()
    })
    .with_labels(&["prefix"]),
    gauge("sierradb_retention_held", "1 for each consumer group that holds a retention rule back, in the buckets that this node leads.", |it| {
        it.rules.iter().flat_map(held_by_samples).collect()
    })
    .with_labels(&["prefix", "group"]),
    counter("sierradb_cache_hits_total", "Block cache hits.", |it| scalar(it.stats.cache.hits)),
    counter("sierradb_cache_misses_total", "Block cache misses.", |it| {
        scalar(it.stats.cache.misses)
    }),
    counter("sierradb_stream_cache_hits_total", "Stream cache hits.", |it| scalar(it.streams.hits)),
    counter("sierradb_stream_cache_misses_total", "Stream cache misses.", |it| {
        scalar(it.streams.misses)
    }),
    gauge("sierradb_index_merges_due", "Pending merges of index files.", |it| {
        scalar(it.index.merges_due)
    }),
    gauge("sierradb_subscriptions", "Active subscriptions, including pub/sub.", |it| {
        scalar(it.server.clients.subscription_count())
    }),
    counter("sierradb_subscription_events_total", "Events sent to subscribers.", |it| {
        scalar(it.server.metrics.events_sent.get())
    }),
    counter(
        "sierradb_subscription_throttled_total",
        "Times that a subscription waited for its client to read. Waits for EACK are not counted.",
        |it| scalar(it.server.metrics.throttled.get()),
    ),
    gauge("sierradb_subscription_lag_events", "Committed events that a subscription has not yet queued for its client.", |it| {
        it.lags.iter().map(|lag| labelled(lag.subscription, lag.unsent_events)).collect()
    })
    .with_labels(&["subscription"]),
    gauge(
        "sierradb_subscription_lag_seconds",
        "Age, by its timestamp, of a subscription's next unsent event in the stream or partition with the largest lag.",
        |it| it.lags.iter().map(|lag| labelled(lag.subscription, lag.unsent_age)).collect(),
    )
    .with_labels(&["subscription"]),
    gauge(
        "sierradb_consumer_lag_events",
        "Events that a subscriber has not acknowledged with EACK. If it uses neither a window nor EACK, events not yet written to its socket.",
        |it| it.lags.iter().map(|lag| consumer_sample(lag, lag.unconfirmed_events)).collect(),
    )
    .with_labels(CONSUMER_LABELS),
    gauge(
        "sierradb_consumer_lag_seconds",
        "Approximate age of the oldest event that sierradb_consumer_lag_events counts, by its timestamp.",
        |it| it.lags.iter().map(|lag| consumer_sample(lag, lag.unconfirmed_age)).collect(),
    )
    .with_labels(CONSUMER_LABELS),
    gauge("sierradb_group_lag_events", "Events after the positions of a consumer group, whether or not they pass its filter, in the buckets that this node leads.", |it| {
        it.groups.iter().map(|it| labelled(&it.group, it.lag)).collect()
    })
    .with_labels(&["group"]),
    gauge("sierradb_group_parked_streams", "Parked streams of a consumer group, in the buckets that this node leads.", |it| {
        it.groups.iter().map(|it| labelled(&it.group, it.parked)).collect()
    })
    .with_labels(&["group"]),
    gauge("sierradb_group_oldest_waiting_seconds", "Time for which the oldest matching event outside parked streams has waited for a consumer group beyond its DELAY, in the buckets that this node leads.", |it| {
        it.groups.iter().map(|it| labelled(&it.group, it.waited)).collect()
    })
    .with_labels(&["group"]),
    gauge("sierradb_group_paused", "1 if a consumer group is paused.", |it| {
        it.groups.iter().map(|it| labelled(&it.group, u64::from(it.is_paused))).collect()
    })
    .with_labels(&["group"]),
    gauge("sierradb_node_up", "1 if the node in the label is reachable and not refused, otherwise 0.", |it| {
        it.nodes.iter().map(|node| labelled(node_index(node.node), u64::from(node.is_up))).collect()
    })
    .with_labels(&["node"]),
    gauge("sierradb_node_drained", "1 if the node in the label is drained and holds no replica, so that it may be stopped, otherwise 0.", |it| {
        it.nodes.iter().map(|node| labelled(node_index(node.node), u64::from(is_drained(node, &it.buckets)))).collect()
    })
    .with_labels(&["node"]),
    gauge("sierradb_buckets_led", "Buckets that this node leads. 0 on a single-node server.", |it| {
        scalar(it.led_buckets().count())
    }),
    gauge("sierradb_buckets_moving", "Buckets whose replicas are moving.", |it| {
        scalar(it.server.database.node().map_or(0, |node| node.moves().len()))
    }),
    gauge(
        "sierradb_replication_lag_entries",
        "Log entries by which a replica lags the most advanced replica. Only the bucket's leader reports it.",
        |it| it.led_buckets().flat_map(replication_lags).collect(),
    )
    .with_labels(&["bucket", "node"]),
];

impl Snapshot {
    pub(super) async fn take(server: Arc<Shared>) -> Self {
        // This search can take half a second, so it comes before the counters are read.
        let groups = groups::backlogs(&server.groups).await;
        let (usage, lags) =
            (process_usage::read_usage(&server.io).await, lag::measure(&server).await);
        let store = &server.database;
        let (nodes, buckets) =
            store.node().map(|it| (it.nodes(), it.buckets())).unwrap_or_default();
        Self {
            stats: store.local().stats(),
            index: store.local().index_stats(),
            scrub: store.local().scrub_stats(),
            streams: store.local().stream_cache_stats(),
            removals: store.local().removal_stats(),
            rules: report::rule_lags(&server.removals),
            server,
            usage,
            nodes,
            buckets,
            lags,
            groups,
        }
    }

    fn sum_buckets(&self, of: fn(&BucketStats) -> u64) -> u64 {
        self.stats.buckets.iter().map(of).sum()
    }

    fn led_buckets(&self) -> impl Iterator<Item = &BucketView> {
        let own = self.server.database.node().map(|node| node.id());
        self.buckets.iter().filter(move |it| it.leader.map(|(leader, _)| leader) == own)
    }
}

fn latency_sample(stats: &CommandStats) -> (Vec<String>, Value) {
    let (sum, steps) = (Duration::from_micros(stats.micros.get()), stats.fixed_histogram());
    (vec![stats.name.to_ascii_lowercase()], Value::Latencies { sum, steps })
}

fn consumer_sample(lag: &Lag, value: impl Into<Value>) -> (Vec<String>, Value) {
    let Lag { subscription, client_id, client_address, .. } = lag;
    let labels = vec![subscription.to_string(), client_id.to_string(), client_address.to_string()];
    (labels, value.into())
}

fn held_by_samples((prefix, rule): (&String, &RuleLag)) -> Samples {
    let sample = |group: &String| (vec![prefix.clone(), group.clone()], Value::Number(1));
    rule.held_by.iter().map(sample).collect()
}

fn replication_lags(bucket: &BucketView) -> Samples {
    // A node that has lost its disk is temporarily listed as both a voter and a learner. Each node may have only one
    // sample, so the learner's entry overrides the voter's.
    let by_node: BTreeMap<_, _> = bucket.replicas.iter().chain(&bucket.learners).copied().collect();
    let replicas = || by_node.iter();
    // Measure each replica's lag against the longest replica log. `bucket.applied` is unsuitable, because it was
    // sampled at a different time.
    let longest = replicas().filter_map(|(_, has)| *has).max();
    let lag = |(node, has): (&NodeId, &Option<u64>)| {
        let labels = vec![bucket.bucket.to_string(), node_index(*node).to_string()];
        // Report no lag for a replica with match index 0, which is the value that a new leader assumes until the
        // replica responds.
        Some((labels, Value::Number(longest? - has.filter(|has| *has > 0)?)))
    };
    replicas().filter_map(lag).collect()
}

fn is_drained(node: &NodeView, buckets: &[BucketView]) -> bool {
    let mut replicas = buckets.iter().flat_map(|it| it.replicas.iter().chain(&it.learners));
    matches!(node.state, NodeState::Draining | NodeState::Leaving)
        && replicas.all(|(holder, _)| *holder != node.node)
}

/// Converts a node id to the zero-based index that operators see.
fn node_index(node: NodeId) -> u32 {
    node.0.saturating_sub(1)
}

fn scalar(value: impl Into<Value>) -> Samples {
    vec![(Vec::new(), value.into())]
}

fn labelled(label: impl Display, value: impl Into<Value>) -> (Vec<String>, Value) {
    (vec![label.to_string()], value.into())
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Self {
        Self::Number(count as u64)
    }
}

impl From<Duration> for Value {
    fn from(time: Duration) -> Self {
        Self::Time(time)
    }
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn node_listed_as_both_voter_and_learner_reports_only_the_learners_replication_lag() {
        let bucket = BucketView {
            bucket: 3,
            leader: Some((NodeId(1), 2)),
            applied: 9,
            replicas: vec![(NodeId(1), Some(9)), (NodeId(2), Some(7))],
            learners: vec![(NodeId(2), Some(4))],
            takes_part: true,
        };
        let lags = replication_lags(&bucket);
        assert!(matches!(&lags[..], [(_, Value::Number(0)), (_, Value::Number(5))]));
    }
}
