//! INFO and DBSIZE: the state of the server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sierradb::{DamagedPlace, Stats};
use sierradb_cluster::BucketView;
use sierradb_io::Mono;
use sierradb_protocol::reply::{InfoSelection, InfoText};

use crate::base::errors;
use crate::base::limits::INFO_CORRUPT_RANGES;
use crate::base::process_usage::{self, ProcessUsage};
use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;
use crate::serve::subscription::lag;

/// The Redis version whose conventions the server follows. Clients use it to detect features.
const REDIS_VERSION: &str = "7.4.0";

/// How long `INFO` waits for the stream count, which must be read from index files after a restart. On timeout, `INFO`
/// omits the count, because health checks and scrapers must not wait. The next request resumes counting.
const STREAM_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The sections of `INFO`, in output order.
const SECTIONS: [&str; 18] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Commandstats",
    "Latencystats",
    "Errorstats",
    "Cluster",
    "Keyspace",
    "Partitions",
    "Segments",
    "Subscriptions",
    "Consensus",
    "Cache",
    "Index",
];

pub(crate) fn info(caller: &Caller<'_>, sections: &[Bytes]) -> Work {
    let asked = InfoSelection::of(sections);
    let (shared, now) = (Arc::clone(caller.shared), caller.now);
    let future = async move {
        let usage = process_usage::read_usage(&shared.io).await;
        let streams =
            if asked.includes("Keyspace") { try_count_streams(&shared).await } else { None };
        let stats = shared.database.local().stats();
        let report = InfoReport { shared: &shared, now, usage, stats, streams };
        let mut text = report.render(&asked);
        // Build the `Subscribers` section last, so that its reads from the store do not affect the cache statistics in
        // this reply.
        if asked.includes("Subscribers") {
            write_subscribers(&shared, &mut text).await;
        }
        Reply::bulk(text.finish())
    };
    Work::Read { future: Box::pin(future), partition: None }
}

/// Runs `DBSIZE`, which returns the number of streams in the buckets that this node stores.
pub(crate) fn db_size(caller: &Caller<'_>) -> Work {
    let shared = Arc::clone(caller.shared);
    let future = async move {
        match shared.database.local().stream_count().await {
            Ok(count) => Reply::integer(count),
            Err(error) => errors::read_refusal(error).into(),
        }
    };
    Work::Read { future: Box::pin(future), partition: None }
}

async fn write_subscribers(shared: &Shared, text: &mut InfoText) {
    let lags = lag::measure(shared).await;
    text.section("Subscribers");
    for lag in lags {
        let (client, events) = (lag.client_id, lag.unconfirmed_events);
        let age_ms = lag.unconfirmed_age.as_millis();
        let name = format!("subscription_{}", lag.subscription);
        text.line(&name, format_args!("client={client},lag={events},lag_ms={age_ms}"));
    }
}

async fn try_count_streams(shared: &Shared) -> Option<u64> {
    shared.io.timeout(STREAM_COUNT_TIMEOUT, shared.database.local().stream_count()).await?.ok()
}

struct InfoReport<'a> {
    shared: &'a Shared,
    now: Mono,
    usage: ProcessUsage,
    stats: Stats,
    /// The number of streams, or `None` if the count was not requested, failed or timed out.
    streams: Option<u64>,
}

impl InfoReport<'_> {
    fn render(&self, asked: &InfoSelection) -> InfoText {
        let mut text = InfoText::default();
        for title in SECTIONS.into_iter().filter(|title| asked.includes(title)) {
            text.section(title);
            self.write_section(title, &mut text);
        }
        text
    }

    fn write_section(&self, name: &str, text: &mut InfoText) {
        match name {
            "Server" => self.write_server(text),
            "Clients" => self.write_clients(text),
            "Memory" => self.write_memory(text),
            "Persistence" => self.write_persistence(text),
            "Stats" => self.write_stats(text),
            "Replication" => self.write_replication(text),
            "CPU" => self.write_cpu(text),
            "Commandstats" => self.write_commands(text),
            "Latencystats" => self.write_latencies(text),
            "Errorstats" => self.write_errors(text),
            "Cluster" => text.line("cluster_enabled", "0"),
            "Keyspace" => {
                if let Some(streams) = self.streams {
                    text.line("db0", format_args!("keys={streams},expires=0"));
                }
            }
            "Partitions" => self.write_partitions(text),
            "Segments" => self.write_segments(text),
            "Subscriptions" => self.write_subscriptions(text),
            "Consensus" => self.write_consensus(text),
            "Index" => self.write_index(text),
            _ => self.write_cache(text),
        }
    }

    fn write_server(&self, text: &mut InfoText) {
        let uptime = self.now.since(self.shared.metrics.started).as_secs();
        let config = &self.shared.config;
        text.line("redis_version", REDIS_VERSION);
        text.line("sierradb_version", env!("CARGO_PKG_VERSION"));
        text.line("redis_mode", "standalone");
        text.line("os", std::env::consts::OS);
        text.line("arch_bits", usize::BITS);
        text.line("process_id", config.process_id);
        text.line("run_id", &self.shared.run_id);
        text.line("database_id", self.shared.database.database_id());
        text.line("tcp_port", self.shared.addr.port());
        text.line("uptime_in_seconds", uptime);
        text.line("uptime_in_days", uptime / 86_400);
        text.line("config_file", &config.config_file);
        text.line("features", self.shared.database.local().features());
        text.line("key_rule", self.shared.database.key_rule().name());
        text.line("users_version", self.shared.users.version());
        let clock_ahead = self.shared.database.local().order_clock_ahead();
        text.line("order_clock_ahead_ms", clock_ahead.as_millis());
        if let Some(tls) = &self.shared.tls {
            text.line("tls_certificate_expiry", tls.validity().not_after_secs);
        }
    }

    fn write_clients(&self, text: &mut InfoText) {
        let clients = &self.shared.clients;
        text.line("connected_clients", self.shared.counts.open());
        text.line("blocked_clients", self.shared.metrics.blocked_count());
        text.line("pubsub_clients", clients.subscribed_count());
        text.line("maxclients", self.shared.config.network.max_clients);
    }

    fn write_memory(&self, text: &mut InfoText) {
        let usage = &self.usage;
        text.line("used_memory", usage.memory_bytes);
        text.line("used_memory_rss", usage.resident_bytes);
        text.line("used_memory_peak", usage.peak_bytes);
        text.line("maxmemory", "0");
        text.line("maxmemory_policy", "noeviction");
        let ratio = format_ratio(usage.resident_bytes, usage.memory_bytes);
        text.line("mem_fragmentation_ratio", ratio);
        text.line("output_buffer_bytes", self.shared.output.used_bytes());
        text.line("output_buffer_max_bytes", self.shared.config.network.output_max_bytes);
        text.line("append_buffer_bytes", self.shared.budget.used_bytes());
    }

    fn write_persistence(&self, text: &mut InfoText) {
        let has_failed = self.stats.buckets.iter().any(|bucket| bucket.refusing.is_some());
        let status = if has_failed { "err" } else { "ok" };
        text.line("loading", "0");
        text.line("async_loading", "0");
        text.line("rdb_last_bgsave_status", "ok");
        text.line("aof_enabled", "1");
        text.line("aof_last_write_status", status);
        let refusing = self.shared.database.refusal_reasons(&self.stats);
        text.line("append_refusing_buckets", refusing.len());
        if let Some(cause) = refusing.first() {
            text.line("append_refusing_cause", cause.replace(['\r', '\n'], " "));
        }
        text.line("stuck_replicas", self.shared.database.stuck_buckets().len());
        let removals = self.shared.database.local().removal_stats();
        text.line("erased_events", removals.erased);
        text.line("unredacted_events", removals.unredacted);
        text.line("trimmed_events", removals.trimmed);
        text.line("undoable_events", removals.undoable);
        text.line("compacted_segments", removals.compacted_segments);
        text.line("compaction_saved_bytes", removals.saved_bytes);
        let backups = self.shared.database.local().last_backups();
        if let Some(backup) = backups.any {
            text.line("last_backup_time", backup.time_ms / 1_000);
            text.line("last_backup_age_seconds", backup.age.as_secs());
        }
        if let Some(backup) = backups.followed {
            text.line("last_followed_backup_time", backup.time_ms / 1_000);
            text.line("last_followed_backup_age_seconds", backup.age.as_secs());
        }
    }

    fn write_stats(&self, text: &mut InfoText) {
        let metrics = &self.shared.metrics;
        let errors: u64 = metrics.error_counts().map(|(_, count)| count).sum();
        text.line("total_connections_received", self.shared.counts.accepted());
        text.line("total_commands_processed", metrics.commands.get());
        text.line("instantaneous_ops_per_sec", metrics.request_rate());
        text.line("total_net_input_bytes", metrics.input_bytes.get());
        text.line("total_net_output_bytes", metrics.output_bytes.get());
        text.line("rejected_connections", self.shared.counts.rejected());
        text.line("acl_access_denied_auth", self.shared.logins.refused.get());
        text.line("acl_access_denied_cmd", self.shared.denials.commands.get());
        text.line("acl_access_denied_key", self.shared.denials.streams.get());
        text.line("client_query_buffer_limit_disconnections", metrics.closed_uploads.get());
        text.line("client_output_buffer_limit_disconnections", metrics.closed_slow.get());
        text.line("total_error_replies", errors);
        text.line("total_forwarded_requests", metrics.forwarded.get());
        let dropped = self.shared.database.node().map_or(0, |it| it.dropped_replies());
        text.line("total_dropped_replies", dropped);
    }

    fn write_replication(&self, text: &mut InfoText) {
        text.line("role", "master");
        text.line("connected_slaves", "0");
        text.line("master_replid", &self.shared.run_id);
        text.line("master_repl_offset", self.stats.events());
    }

    fn write_cpu(&self, text: &mut InfoText) {
        let seconds = |time: Duration| format!("{}.{:06}", time.as_secs(), time.subsec_micros());
        text.line("used_cpu_sys", seconds(self.usage.system_time));
        text.line("used_cpu_user", seconds(self.usage.user_time));
    }

    fn write_commands(&self, text: &mut InfoText) {
        for stats in self.shared.metrics.commands() {
            let (calls, micros) = (stats.calls.get(), stats.micros.get());
            let value = format_args!(
                "calls={calls},usec={micros},usec_per_call={},rejected_calls={},failed_calls={}",
                format_ratio(micros, calls),
                stats.rejected.get(),
                stats.failed.get(),
            );
            text.line(&format!("cmdstat_{}", stats.name.to_ascii_lowercase()), value);
        }
    }

    fn write_latencies(&self, text: &mut InfoText) {
        for stats in self.shared.metrics.commands() {
            let [half, most, nearly_all] =
                [500, 990, 999].map(|permille| stats.percentile(permille));
            let name = format!("latency_percentiles_usec_{}", stats.name.to_ascii_lowercase());
            text.line(&name, format_args!("p50={half},p99={most},p99.9={nearly_all}"));
        }
    }

    fn write_errors(&self, text: &mut InfoText) {
        for (code, count) in self.shared.metrics.error_counts() {
            text.line(&format!("errorstat_{code}"), format_args!("count={count}"));
        }
    }

    fn write_partitions(&self, text: &mut InfoText) {
        let database = &self.shared.database;
        let partitions = database.partition_count();
        let in_flight: u64 = self.stats.buckets.iter().map(|bucket| bucket.append_in_flight).sum();
        text.line("count", partitions);
        text.line("buckets", database.bucket_count());
        let (led, held) = self.bucket_counts();
        let per_bucket = u64::from(partitions) / u64::from(database.bucket_count().max(1));
        text.line("led", led * per_bucket);
        text.line("held", held * per_bucket);
        text.line("events", self.stats.events());
        text.line("append_in_flight", in_flight);
        text.line("max_transaction_bytes", database.local().max_transaction_bytes());
    }

    fn write_segments(&self, text: &mut InfoText) {
        let buckets = &self.stats.buckets;
        text.line("count", buckets.iter().map(|b| b.segments).sum::<u64>());
        text.line("bytes", buckets.iter().map(|b| b.log_bytes).sum::<u64>());
        text.line("sealed", buckets.iter().map(|b| b.sealed).sum::<u64>());
        text.line("live_events", buckets.iter().map(|b| b.live_events).sum::<u64>());
        text.line("live_index_bytes", buckets.iter().map(|b| b.live_index_bytes).sum::<u64>());
        text.line("disk_free_bytes", self.stats.disk_free_bytes);
        // Get the corrupt locations with their bucket ids from the database. An index into `buckets` is not a bucket
        // id, because a node may store only some buckets.
        let places = self.shared.database.local().damaged_places();
        text.line("quarantined", places.len());
        for (nth, (bucket_id, place)) in places.iter().take(INFO_CORRUPT_RANGES).enumerate() {
            let DamagedPlace { segment, offset, cause } = place;
            let cause = cause.replace(['\r', '\n'], " ");
            text.line(
                &format!("damaged_{nth}"),
                format_args!("bucket={bucket_id},segment={segment},offset={offset},cause={cause}"),
            );
        }
    }

    fn write_index(&self, text: &mut InfoText) {
        let stats = self.shared.database.local().index_stats();
        text.line("index_sources", stats.sources);
        text.line("index_runs", stats.runs);
        text.line("index_run_bytes", stats.run_bytes);
        text.line("index_merges_due", stats.merges_due);
        text.line("index_merged_bytes", stats.merged_bytes);
        text.line("index_filter_bytes", stats.filter_bytes);
        text.line("index_filter_wanted_bytes", stats.filter_wanted_bytes);
        text.line("index_filter_max_bytes", stats.filter_max_bytes);
        text.line("index_heads", stats.heads);
        text.line("index_head_bytes", stats.head_bytes);
        text.line("index_head_max_bytes", stats.head_max_bytes);
        text.line("index_pinned_bytes", stats.pinned_bytes);
    }

    fn write_subscriptions(&self, text: &mut InfoText) {
        let metrics = &self.shared.metrics;
        text.line("count", self.shared.clients.subscription_count());
        text.line("events_sent", metrics.events_sent.get());
        text.line("bytes_sent", metrics.push_bytes.get());
        text.line("throttled", metrics.throttled.get());
    }

    /// Returns the number of buckets that this node leads, and the number of buckets of which it has a replica.
    fn bucket_counts(&self) -> (u64, u64) {
        let Some(node) = self.shared.database.node() else {
            let all = self.shared.database.bucket_count().into();
            return (all, all);
        };
        let (own, buckets) = (node.id(), node.buckets());
        let is_led = |it: &&BucketView| it.leader.is_some_and(|(leader, _)| leader == own);
        let is_held = |it: &&BucketView| it.replicas.iter().any(|(holder, _)| *holder == own);
        let count = |is: &dyn Fn(&&BucketView) -> bool| buckets.iter().filter(is).count() as u64;
        (count(&is_led), count(&is_held))
    }

    fn write_consensus(&self, text: &mut InfoText) {
        let refusing = self.stats.buckets.iter().filter(|b| b.refusing.is_some()).count();
        let node = self.shared.database.node();
        let nodes = node.map(|node| node.nodes()).unwrap_or_default();
        let own = node.map_or(0, |node| node.id().0.saturating_sub(1));
        let unavailable = self.shared.database.refusal_reasons(&self.stats).len();
        text.line("node_index", own);
        text.line("node_count", nodes.len().max(1));
        text.line("peer_id", &self.shared.peer_id);
        let connected = nodes.iter().filter(|it| it.is_up && it.node.0 != own + 1).count();
        text.line("peers_connected", connected);
        text.line("leader_buckets", self.bucket_counts().0);
        text.line("unavailable_buckets", refusing.max(unavailable));
    }

    fn write_cache(&self, text: &mut InfoText) {
        let cache = &self.stats.cache;
        text.line("hits", cache.hits);
        text.line("misses", cache.misses);
        let ratio = format_ratio(cache.hits, cache.hits + cache.misses);
        text.line("hit_ratio", ratio);
        text.line("entries", cache.entries);
        text.line("memory_bytes", cache.memory_bytes);
        text.line("max_bytes", cache.max_bytes);
        text.line("block_size_bytes", cache.block_size_bytes);
        text.line("evictions", cache.evictions);
        let streams = self.shared.database.local().stream_cache_stats();
        text.line("stream_cache_hits", streams.hits);
        text.line("stream_cache_misses", streams.misses);
        text.line("stream_cache_entries", streams.entries);
        text.line("stream_cache_bytes", streams.bytes);
        text.line("stream_cache_max_bytes", streams.max_bytes);
        text.line("stream_cache_evictions", streams.evictions);
    }
}

/// Formats `part / whole` with three decimals. `0 / 0` gives `0.000`.
fn format_ratio(part: u64, whole: u64) -> String {
    let scaled = u128::from(part) * 1000 / u128::from(whole.max(1));
    format!("{}.{:03}", scaled / 1000, scaled % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_have_three_decimals() {
        assert_eq!(format_ratio(2, 3), "0.666");
        assert_eq!(format_ratio(7, 2), "3.500");
        assert_eq!(format_ratio(0, 0), "0.000");
    }
}
