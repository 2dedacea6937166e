//! The flags of `cargo ci bench`.

use super::grown::GrownOptions;
use super::rows::{Group, Row};
use clap::ValueEnum;
use std::path::PathBuf;
use std::time::Duration;

/// The options of `cargo ci bench`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// Run only these groups of rows, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["cluster", "grown"])]
    group: Vec<Group>,
    /// Run only the rows whose name contains this text, for example `pipeline`
    #[arg(long)]
    pub(super) only: Option<String>,
    /// Rounds per row and server; the report shows their median [default: 5; 3 for appends, conditions, groups, umadb, --grown and --cluster; 9 for the throughput of a cluster against a single node]
    #[arg(long)]
    pub(super) rounds: Option<usize>,
    /// Measured seconds per round [default: 1.5; 2 with --grown at the small scale; 3 at the full scale and with --cluster]
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of streams of ten events in the groups warm, fields, cycle, cold, replays and groups, and of tags in umadb; the group large has ten times as many; with --nodes, the number of events to replay
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    pub(super) streams: u64,
    /// Measure this server binary instead of building one
    #[arg(long)]
    pub(super) binary: Option<PathBuf>,
    /// A setting of SierraDB, for example segment.preallocate=reserve; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = Setting::parse, conflicts_with = "nodes")]
    pub(super) set: Vec<Setting>,
    /// A Redis-compatible server to compare with; may be repeated. Appends and --grown use all of them, other rows the first [default: Redis, and for appends also Valkey]
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["cluster", "beside"])]
    pub(super) peer: Vec<PathBuf>,
    /// Output directory for bench.md and bench.svg
    #[arg(long, default_value = "target/bench")]
    pub(super) out: PathBuf,
    /// Compare with this SierraDB binary instead of the peers, for example a build of an earlier commit
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["nodes", "noise"])]
    pub(super) beside: Option<PathBuf>,
    /// Fail if a result misses its limit
    #[arg(long)]
    pub(super) enforce: bool,
    /// Compare a three-node cluster with three etcd nodes (--only replicated) and with a single node (--only single), or with a cluster of the --beside binary
    #[arg(long)]
    pub(super) cluster: bool,
    /// With --cluster, measure clusters of these sizes instead, for example 9,3,24. The rows round-trips and segments use each size; replay, capacity, freeze, slow-node and dropped use the first
    #[arg(long, requires = "cluster", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(3..=32))]
    pub(super) nodes: Vec<u16>,
    /// With --nodes, the milliseconds that a proxy adds to each round trip between nodes
    #[arg(long, requires = "nodes", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=200))]
    pub(super) delay_ms: u32,
    /// With --nodes, add the figures from `sim scale --out FILE` to the chart scale.svg
    #[arg(long, requires = "nodes", value_name = "FILE")]
    pub(super) simulated: Option<PathBuf>,
    /// Compare the peer with itself, to see how far noise moves the ratio from 1.0 on this machine
    #[arg(long, conflicts_with_all = ["cluster", "binary"])]
    pub(super) noise: bool,
    /// Compare a large ("grown") database of many streams with a small ("young") one, and with Redis holding the same events
    #[arg(long, conflicts_with_all = ["cluster", "noise", "beside", "streams"])]
    pub(super) grown: bool,
    #[command(flatten)]
    pub(super) growth: GrownOptions,
}

impl Options {
    pub(super) fn round_time(&self, default: Duration) -> Duration {
        self.seconds.map_or(default, |seconds| Duration::from_secs_f64(seconds.max(0.01)))
    }

    pub(super) fn round_count(&self, default: usize) -> usize {
        self.rounds.unwrap_or(default).max(1)
    }

    pub(super) fn groups(&self) -> &[Group] {
        if self.group.is_empty() { Group::value_variants() } else { &self.group }
    }

    /// Returns the benchmarks in `group` whose name matches `--only`.
    pub(super) fn rows(&self, group: Group) -> Vec<&'static Row> {
        group.rows().into_iter().filter(|row| self.selects(row)).collect()
    }

    pub(super) fn selects(&self, row: &Row) -> bool {
        row.name.contains(self.only.as_deref().unwrap_or_default())
    }
}

/// A key of a server's configuration with its value.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
}

impl Setting {
    pub(super) fn new(key: &str, value: impl ToString) -> Self {
        Self { key: key.to_owned(), value: value.to_string() }
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        text.split_once('=').map(|(key, value)| Self::new(key, value)).ok_or("expected KEY=VALUE")
    }

    /// Returns the name of the environment variable for this setting.
    pub(super) fn variable(&self) -> String {
        format!("SIERRA_{}", self.key.to_uppercase().replace('.', "__"))
    }

    /// Formats the settings for the report, each preceded by a comma.
    pub(super) fn list(settings: &[Self]) -> String {
        settings.iter().map(|it| format!(", `{}={}`", it.key, it.value)).collect()
    }
}
