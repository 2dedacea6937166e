//! Compares all of `INFO` and `/metrics` of the idle sandbox server with the model and with its disk.

use std::collections::BTreeMap;

use serde_json::json;
use sierradb_io::Prng;

use super::clock::SECOND;
use super::lifecycle::{MEMORY_BYTES, MIN_FREE_BYTES, PROCESS_ID};
use super::model::Calls;
use super::{CONTROL, PORT, Sandbox};
use crate::roles::monitor::compare::{ensure, same, text};
use crate::roles::monitor::figures::{Figures, ratio};
use crate::roles::monitor::http;
use crate::violation::{Checked, Violation};

const DURATION: &str = "sierradb_command_duration_seconds";

impl Sandbox {
    /// Checks every figure.
    pub(super) async fn verify(&mut self, draw: &mut Prng) -> Checked {
        // This counts the streams, so that INFO does not change the figures of the cache after the scrape.
        self.expect(CONTROL, "DBSIZE", json!(self.holdings.streams())).await?;
        let metrics = self.scrape(draw).await?;
        self.check_metrics(&metrics)?;
        self.check_lags(&metrics)?;
        let sent_bytes = self.process.counters.output_bytes;
        let pending = self
            .send(CONTROL, if draw.chance(1, 2) { "INFO all" } else { "INFO everything" })
            .await?;
        let (reply, _) = self.reply(CONTROL).await?;
        let info = Figures::of_info(text(&reply))?;
        info.check_info()?;
        info.expect("stats.total_net_output_bytes", sent_bytes)?;
        metrics.check_agreement(&info, &[])?;
        self.check_process(&info)?;
        self.check_counters(&info)?;
        self.check_commands(&info)?;
        self.check_store(&info)?;
        self.check_subscribers(&info, &metrics)?;
        self.record(pending, &reply);
        Ok(())
    }

    /// Scrapes `/metrics` in a drawn format.
    pub(super) async fn scrape(&mut self, draw: &mut Prng) -> Result<Figures, Violation> {
        let (accept, is_open_metrics) = http::draw_accept(draw);
        http::samples(&self.http("GET /metrics", accept).await?, is_open_metrics)
    }

    /// Checks the figures of the index if its merges finish soon. Each write of a merge waits for the clock to advance.
    pub(super) async fn verify_index(&mut self) -> Checked {
        for _ in 0..20 {
            self.advance(SECOND).await?;
            self.holdings.refresh(&self.host);
            let info = Figures::of_info(text(&self.ask(CONTROL, "INFO index").await?))?;
            if info.number("index.index_merges_due")? == 0 {
                return self.holdings.check_index(&info);
            }
        }
        Ok(())
    }

    fn check_process(&self, info: &Figures) -> Checked {
        let [run_id, database_id, peer_id] = &self.identity;
        let [anonymous, resident, peak] = MEMORY_BYTES;
        let texts = [
            ("server.run_id", run_id.as_str()),
            ("server.database_id", database_id),
            ("server.config_file", self.setup.file_name()),
            ("consensus.peer_id", peer_id),
            ("memory.mem_fragmentation_ratio", "1.666"),
            ("cpu.used_cpu_user", "1.500000"),
            ("cpu.used_cpu_sys", "0.070000"),
        ];
        texts.iter().try_for_each(|(name, value)| info.expect(name, value))?;
        let setting = |name| self.setup.number(name);
        info.expect_all(&[
            ("server.process_id", PROCESS_ID.into()),
            ("server.tcp_port", PORT.into()),
            ("server.uptime_in_seconds", self.uptime_us() / SECOND),
            ("clients.maxclients", self.setup.max_clients),
            ("memory.used_memory", anonymous),
            ("memory.used_memory_rss", resident),
            ("memory.used_memory_peak", peak),
            ("memory.output_buffer_max_bytes", setting("network.output_max_bytes")),
            ("partitions.count", setting("partition.count")),
            ("partitions.buckets", setting("bucket.count")),
            ("partitions.led", setting("partition.count")),
            ("partitions.held", setting("partition.count")),
            ("partitions.max_transaction_bytes", setting("append.max_transaction_bytes")),
            ("cache.max_bytes", setting("cache.capacity_bytes")),
            ("cache.stream_cache_max_bytes", setting("cache.stream_bytes")),
            ("index.index_filter_max_bytes", setting("cache.filter_bytes")),
            ("index.index_head_max_bytes", setting("cache.head_bytes")),
            ("consensus.node_index", 0),
            ("consensus.node_count", 1),
            ("consensus.peers_connected", 0),
        ])
    }

    fn check_counters(&self, info: &Figures) -> Checked {
        let (process, counters) = (&self.process, &self.process.counters);
        let subscribed = || self.connections.values().map(|it| it.subscribed());
        let [logins, commands, streams] = process.denied;
        info.expect_all(&[
            ("clients.connected_clients", self.connections.len() as u64),
            ("clients.blocked_clients", process.blocked),
            ("clients.pubsub_clients", subscribed().filter(|count| *count > 0).count() as u64),
            ("memory.output_buffer_bytes", 0),
            ("memory.append_buffer_bytes", process.append_bytes),
            ("partitions.append_in_flight", process.appends_in_flight),
            ("stats.total_connections_received", process.accepted),
            ("stats.rejected_connections", process.rejected),
            ("stats.total_commands_processed", counters.requests),
            ("stats.instantaneous_ops_per_sec", process.requests_per_second),
            ("stats.total_net_input_bytes", counters.input_bytes),
            ("stats.acl_access_denied_auth", logins),
            ("stats.acl_access_denied_cmd", commands),
            ("stats.acl_access_denied_key", streams),
            ("stats.client_query_buffer_limit_disconnections", 0),
            ("stats.client_output_buffer_limit_disconnections", 0),
            ("subscriptions.count", subscribed().sum()),
            ("subscriptions.events_sent", counters.events_sent),
            ("subscriptions.bytes_sent", counters.push_bytes),
            ("subscriptions.throttled", 0),
        ])?;
        let errors =
            counters.errors.iter().map(|(code, count)| (code.as_str(), format!("count={count}")));
        same(
            "info/errorstats",
            "Errorstats",
            owned(info.below("errorstats.errorstat_")),
            errors.collect(),
        )
    }

    fn check_commands(&self, info: &Figures) -> Checked {
        let commands = &self.process.counters.commands;
        let line = |Calls { micros, rejected, failed }: &Calls| {
            let (calls, total) = (micros.len() as u64, micros.iter().sum());
            let average = ratio(total, calls);
            format!(
                "calls={calls},usec={total},usec_per_call={average},rejected_calls={rejected},failed_calls={failed}"
            )
        };
        let expected = commands.iter().map(|(name, calls)| (name.as_str(), line(calls))).collect();
        same(
            "info/commandstats",
            "Commandstats",
            owned(info.below("commandstats.cmdstat_")),
            expected,
        )?;
        let lines = info.below("latencystats.latency_percentiles_usec_");
        same("info/latencystats", "the number of lines", lines.len(), commands.len())?;
        for (name, calls) in commands {
            let line = lines.get(name.as_str()).copied().unwrap_or_default();
            let mut parts = line.split(',');
            for (label, permille) in [("p50=", 500), ("p99=", 990), ("p99.9=", 999)] {
                let rank = (calls.micros.len() * permille).div_ceil(1_000);
                let exact = calls.micros.get(rank.saturating_sub(1)).copied().unwrap_or(0);
                let found = parts.next().and_then(|it| it.strip_prefix(label)?.parse::<u64>().ok());
                let is_close = found.is_some_and(|it| (exact..=exact * 113 / 100).contains(&it));
                ensure(is_close, "info/latencystats", || {
                    format!("{name} has {line}; expected {label}{exact}")
                })?;
            }
        }
        Ok(())
    }

    fn check_store(&self, info: &Figures) -> Checked {
        let process = &self.process;
        // The disk already has the frame of an append that waits for its fsync, and perhaps a new segment.
        if process.appends_in_flight == 0 && process.refusing == 0 {
            self.holdings.check(info, false)?;
            info.expect("server.features", "")?;
            // An append that a full disk has refused has raised the clock too.
            let ahead_us = (self.holdings.newest_ns / 1_000).saturating_sub(self.clock.wall_us());
            let most_ms = self.clock.set_back_us().div_ceil(1_000);
            info.expect_between("server.order_clock_ahead_ms", ahead_us / 1_000, most_ms)?;

            let most = (1 << 30) - HEADROOM_BYTES;
            info.expect_between("segments.disk_free_bytes", most - 16 * MIN_FREE_BYTES, most)?;
        }
        info.expect(
            "persistence.aof_last_write_status",
            if process.refusing > 0 { "err" } else { "ok" },
        )?;
        if let Some((bucket, segment, offset)) = process.damaged {
            let line = info.get("segments.damaged_0").unwrap_or_default();
            let place = format!("bucket={bucket},segment={segment},offset={offset},cause=");
            ensure(line.starts_with(&place), "info/damaged", || {
                format!("damaged_0 is {line}; expected {place}")
            })?;
        }
        let (entries, block_bytes) =
            (info.number("cache.entries")?, info.number("cache.block_size_bytes")?);
        info.expect_between("cache.memory_bytes", entries, entries * 2 * block_bytes)?;
        info.expect_all(&[
            ("partitions.events", self.holdings.events.len() as u64),
            ("persistence.append_refusing_buckets", process.refusing),
            ("consensus.unavailable_buckets", process.refusing),
            ("segments.quarantined", process.damaged.is_some().into()),
            ("cache.evictions", 0),
            ("index.index_filter_bytes", info.number("index.index_filter_wanted_bytes")?),
        ])
    }

    fn check_metrics(&self, metrics: &Figures) -> Checked {
        let (process, counters) = (&self.process, &self.process.counters);
        metrics.expect_all(&[
            ("sierradb_received_bytes_total", counters.input_bytes),
            ("sierradb_sent_bytes_total", counters.output_bytes),
            ("sierradb_disk_min_free_bytes", MIN_FREE_BYTES),
            ("sierradb_scrub_read_bytes_total", process.scrub_bytes),
            ("sierradb_tls_refused_total", 0),
            ("sierradb_buckets_led", 0),
            ("sierradb_buckets_moving", 0),
        ])?;
        metrics.expect_between("sierradb_syncs_total", process.appends, process.appends + 1)?;
        let times = (
            metrics.micros("sierradb_uptime_seconds")?,
            metrics.micros("process_cpu_seconds_total")?,
        );
        same("metrics/time", "the uptime and the CPU time", times, (self.uptime_us(), 1_570_000))?;
        for absent in ["sierradb_node_up", "sierradb_replication_lag", "sierradb_tls_certificate"] {
            same("metrics/absent", absent, metrics.below(absent).len(), 0)?;
        }
        same(
            "metrics/errors",
            "the number of codes",
            metrics.below("sierradb_errors_total").len(),
            16,
        )?;
        let buckets = metrics.below(&format!("{DURATION}_bucket"));
        same(
            "metrics/histogram",
            "the number of steps",
            buckets.len(),
            21 * counters.commands.len(),
        )?;
        for (name, calls) in &counters.commands {
            metrics
                .expect(&format!("{DURATION}_count{{command=\"{name}\"}}"), calls.micros.len())?;
            let sum = metrics.micros(&format!("{DURATION}_sum{{command=\"{name}\"}}"))?;
            same("metrics/histogram", name, sum, calls.micros.iter().sum())?;
        }
        for (labels, count) in buckets {
            let label = |name| labels.split_once(name).and_then(|(_, rest)| rest.split('"').next());
            let limit: f64 = label("le=\"").and_then(|it| it.parse().ok()).unwrap_or(0.0);
            let calls = label("command=\"").and_then(|name| counters.commands.get(name));
            let below = calls
                .map(|it| it.micros.partition_point(|micros| (*micros as f64 + 0.5) / 1e6 < limit));
            same("metrics/histogram", labels, count.parse().ok(), below)?;
        }
        Ok(())
    }
}

/// The files of a data directory take at least this much of the disk.
const HEADROOM_BYTES: u64 = 4_096;

fn owned<'a>(values: BTreeMap<&'a str, &str>) -> BTreeMap<&'a str, String> {
    values.into_iter().map(|(name, value)| (name, value.to_owned())).collect()
}
