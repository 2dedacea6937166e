//! Compares `INFO` and `/metrics` of the idle sandbox server with the model and with its disk.

use serde_json::json;
use sierradb_io::Prng;

use super::clock::SECOND;
use super::lifecycle::MIN_FREE_BYTES;
use super::{CONTROL, Sandbox};
use crate::roles::monitor::compare::ensure;
use crate::roles::monitor::http;
use crate::roles::monitor::stats::Stats;
use crate::violation::CheckResult;

impl Sandbox {
    /// Checks the `INFO` fields and metrics that depend on faults, restarts and stored data.
    pub(super) async fn verify(&mut self, rng: &mut Prng) -> CheckResult {
        // Make the server count its streams now. Otherwise `INFO` would count them and change the cache statistics
        // after the scrape.
        self.expect_reply(CONTROL, "DBSIZE", json!(self.contents.stream_count())).await?;
        let metrics = self.scrape(rng).await?;
        let info = self.info(if rng.chance(1, 2) { "all" } else { "everything" }).await?;
        info.check_info()?;
        metrics.check_agreement(&info, &[])?;
        self.check_process(&info, &metrics)?;
        self.check_store(&info)
    }

    fn check_process(&self, info: &Stats, metrics: &Stats) -> CheckResult {
        let ids = ["server.run_id", "server.database_id", "consensus.peer_id"];
        ids.iter().zip(&self.identity).try_for_each(|(name, id)| info.expect_value(name, id))?;
        info.expect_all(&[
            ("server.uptime_in_seconds", self.uptime_us() / SECOND),
            ("clients.maxclients", self.settings.max_clients),
            ("clients.connected_clients", self.connections.len() as u64),
            ("memory.output_buffer_bytes", 0),
            ("memory.append_buffer_bytes", 0),
            ("partitions.append_in_flight", 0),
            ("partitions.led", self.settings.number("partition.count")),
        ])?;
        let process = &self.process;
        metrics.expect_value("sierradb_scrub_read_bytes_total", process.scrub_bytes)?;
        metrics.expect_between("sierradb_syncs_total", process.appends, process.appends + 1)
    }

    pub(super) async fn scrape(&mut self, rng: &mut Prng) -> CheckResult<Stats> {
        let (accept, is_open_metrics) = http::random_accept(rng);
        http::parse_scrape(&self.http_request("GET /metrics", accept).await?, is_open_metrics)
    }

    /// Waits up to 20 seconds for index merges to finish, then checks the index statistics. The clock must be advanced,
    /// because merges pause after each write.
    pub(super) async fn verify_index(&mut self) -> CheckResult {
        for _ in 0..20 {
            self.advance_clock(SECOND).await?;
            self.contents.refresh(&self.host);
            let info = self.info("index").await?;
            if info.number("index.index_merges_due")? == 0 {
                return self.contents.check_index(&info);
            }
        }
        Ok(())
    }

    fn check_store(&self, info: &Stats) -> CheckResult {
        let process = &self.process;
        // Compare with the disk only if no bucket refuses appends, because a failed fsync may have left an
        // unacknowledged frame.
        if process.refusing == 0 {
            self.contents.check(info, false)?;
            info.expect_value("server.features", "")?;
            // Check `order_clock_ahead_ms` against a range instead of an exact value. An append refused by a full disk
            // also advances the order clock (the source of append times), but leaves nothing in the log.
            let ahead_us = (self.contents.newest_ns / 1_000).saturating_sub(self.clock.wall_us());
            let most_ms = self.clock.wall_lag_us().div_ceil(1_000);
            info.expect_between("server.order_clock_ahead_ms", ahead_us / 1_000, most_ms)?;

            let most = (1 << 30) - HEADROOM_BYTES;
            info.expect_between("segments.disk_free_bytes", most - 16 * MIN_FREE_BYTES, most)?;
        }
        let status = if process.refusing > 0 { "err" } else { "ok" };
        info.expect_value("persistence.aof_last_write_status", status)?;
        if let Some((bucket, segment, offset)) = process.corrupt {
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
            ("partitions.events", self.contents.events.len() as u64),
            ("persistence.append_refusing_buckets", process.refusing as u64),
            ("consensus.unavailable_buckets", process.refusing as u64),
            ("segments.quarantined", process.corrupt.is_some().into()),
            ("cache.evictions", 0),
            ("index.index_filter_bytes", info.number("index.index_filter_wanted_bytes")?),
        ])
    }
}

/// The minimum disk space used by a data directory.
const HEADROOM_BYTES: u64 = 4_096;
