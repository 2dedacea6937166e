//! Parses `INFO` and `/metrics`, and checks that they agree with each other and with `metrics.md`.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::compare::{ensure, ensure_eq, violation};
use crate::violation::CheckResult;

const METRICS_PAGE: &str = include_str!("../../../../sierradb/docs/reference/metrics.md");

/// Fields of `INFO`, each with the field that states its limit.
const LIMITS: [(&str, &str); 3] = [
    ("cache.memory_bytes", "cache.max_bytes"),
    ("cache.stream_cache_bytes", "cache.stream_cache_max_bytes"),
    ("index.index_head_bytes", "index.index_head_max_bytes"),
];

/// Metrics, each with the field of `INFO` that has the same value while the server is idle.
const SAME_IN_INFO: [(&str, &str); 27] = [
    ("sierradb_replicas_stuck", "persistence.stuck_replicas"),
    ("sierradb_erased_events", "persistence.erased_events"),
    ("sierradb_unredacted_events", "persistence.unredacted_events"),
    ("sierradb_trimmed_events", "persistence.trimmed_events"),
    ("sierradb_undoable_events", "persistence.undoable_events"),
    ("process_resident_memory_bytes", "memory.used_memory_rss"),
    ("sierradb_connections", "clients.connected_clients"),
    ("sierradb_connections_limit", "clients.maxclients"),
    ("sierradb_connections_refused_total", "stats.rejected_connections"),
    ("sierradb_logins_refused_total", "stats.acl_access_denied_auth"),
    ("sierradb_output_buffer_bytes", "memory.output_buffer_bytes"),
    ("sierradb_slow_clients_closed_total", "stats.client_output_buffer_limit_disconnections"),
    ("sierradb_append_buffer_bytes", "memory.append_buffer_bytes"),
    ("sierradb_appends_in_flight", "partitions.append_in_flight"),
    ("sierradb_buckets_refusing", "persistence.append_refusing_buckets"),
    ("sierradb_events", "partitions.events"),
    ("sierradb_log_bytes", "segments.bytes"),
    ("sierradb_disk_free_bytes", "segments.disk_free_bytes"),
    ("sierradb_damaged_places", "segments.quarantined"),
    ("sierradb_cache_hits_total", "cache.hits"),
    ("sierradb_cache_misses_total", "cache.misses"),
    ("sierradb_stream_cache_hits_total", "cache.stream_cache_hits"),
    ("sierradb_stream_cache_misses_total", "cache.stream_cache_misses"),
    ("sierradb_index_merges_due", "index.index_merges_due"),
    ("sierradb_subscriptions", "subscriptions.count"),
    ("sierradb_subscription_events_total", "subscriptions.events_sent"),
    ("sierradb_subscription_throttled_total", "subscriptions.throttled"),
];

/// The values parsed from `INFO` or `/metrics`, by name. An `INFO` field is named `section.field`. A metric sample's
/// name includes its labels.
#[derive(Debug, Clone, Default)]
pub(super) struct Stats {
    /// The sections of `INFO` in lower case, in the order of the reply.
    pub(super) sections: Vec<String>,
    values: BTreeMap<String, String>,
}

impl Stats {
    pub(super) fn parse_info(text: &str) -> CheckResult<Self> {
        let mut figures = Self::default();
        for block in text.split("\r\n\r\n").filter(|block| !block.is_empty()) {
            let malformed = || violation("info/syntax", format!("INFO has the section {block:?}"));
            let mut lines = block.split_terminator("\r\n");
            let title = lines.next().and_then(|line| line.strip_prefix("# "));
            let section = title.ok_or_else(malformed)?.to_lowercase();
            for line in lines {
                let (name, value) = line.split_once(':').ok_or_else(malformed)?;
                figures.insert(format!("{section}.{name}"), value)?;
            }
            figures.sections.push(section);
        }
        Ok(figures)
    }

    /// Parses a `/metrics` response, and checks that it declares exactly the metric names and types in `metrics.md`.
    pub(super) fn parse_metrics(text: &str) -> CheckResult<Self> {
        let (mut figures, mut types) = (Self::default(), Vec::new());
        for line in text.lines() {
            if let Some(declared) = line.strip_prefix("# TYPE ") {
                types.push(declared);
            } else if !line.starts_with('#') {
                let malformed = || violation("metrics/syntax", format!("a scrape has {line:?}"));
                let (name, value) = line.rsplit_once(' ').ok_or_else(malformed)?;
                figures.insert(name.to_owned(), value)?;
            }
        }
        let documented = METRICS_PAGE.lines().filter_map(|row| {
            let (name, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
            Some(format!("{name} {}", rest.split(' ').next()?))
        });
        let documented: Vec<String> = documented.collect();
        ensure_eq("metrics/types", "the list of metrics", types.join(","), documented.join(","))?;
        Ok(figures)
    }

    fn insert(&mut self, name: String, value: &str) -> CheckResult {
        ensure(!self.values.contains_key(&name), "figure/twice", || format!("{name} is repeated"))?;
        self.values.insert(name, value.to_owned());
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> CheckResult<u64> {
        let parsed = self.get(name).and_then(|value| value.parse().ok());
        parsed.ok_or_else(|| violation("figure/missing", format!("{name} is {:?}", self.get(name))))
    }

    /// Returns the values whose names start with `prefix`, keyed by the name without the prefix.
    pub(super) fn with_prefix(&self, prefix: &str) -> BTreeMap<&str, &str> {
        let from = self.values.range(prefix.to_owned()..);
        from.map_while(|(name, value)| Some((name.strip_prefix(prefix)?, value.as_str()))).collect()
    }

    pub(super) fn expect_value(&self, name: &str, expected: impl Display) -> CheckResult {
        let expected = expected.to_string();
        ensure(self.get(name) == Some(&expected), &violation_code(name), || {
            format!("{name} is {:?}; expected {expected}", self.get(name))
        })
    }

    pub(super) fn expect_all(&self, expected: &[(&str, u64)]) -> CheckResult {
        expected.iter().try_for_each(|(name, value)| self.expect_value(name, value))
    }

    /// Checks that a number is within inclusive bounds.
    pub(super) fn expect_between(&self, name: &str, low: u64, high: u64) -> CheckResult {
        let found = self.number(name)?;
        ensure((low..=high).contains(&found), &violation_code(name), || {
            format!("{name} is {found}; expected {low} to {high}")
        })
    }

    pub(super) fn check_info(&self) -> CheckResult {
        for (name, limit) in LIMITS {
            self.expect_between(name, 0, self.number(limit)?)?;
        }
        let listed = self.with_prefix("segments.damaged_").len() as u64;
        let quarantined = self.number("segments.quarantined")?;
        ensure_eq("info/damaged", "listed ranges", listed, quarantined.min(16))?;
        let has_cause = self.get("persistence.append_refusing_cause").is_some();
        let is_refusing = self.number("persistence.append_refusing_buckets")? > 0;
        ensure_eq("info/cause", "the presence of append_refusing_cause", has_cause, is_refusing)
    }

    /// Checks that these metrics, except `skipped`, agree with `info`. The server must have been idle between the
    /// scrape and the `INFO` request.
    pub(super) fn check_agreement(&self, info: &Self, skipped: &[&str]) -> CheckResult {
        for (metric, name) in SAME_IN_INFO.iter().filter(|(it, _)| !skipped.contains(it)) {
            self.expect_value(metric, info.number(name)?)?;
        }
        for (label, count) in self.with_prefix("sierradb_errors_total{code=\"") {
            let name = format!("errorstats.errorstat_{}", label.trim_end_matches("\"}"));
            let in_info = info.get(&name).unwrap_or("count=0");
            ensure_eq("metrics/errors", &name, format!("count={count}").as_str(), in_info)?;
        }
        let has_failed = info.get("persistence.aof_last_write_status") == Some("err");
        self.expect_value("sierradb_disk_refusing", u64::from(has_failed))
    }
}

fn violation_code(name: &str) -> String {
    format!("figure/{}", name.split('{').next().unwrap_or_default())
}
