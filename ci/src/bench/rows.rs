//! The benchmark workloads, and SierraDB's performance targets relative to the servers that it is compared with.

use super::request::{APPEND, Operation};
use super::{compression, conditions, groups, replays, umadb};
use std::time::Duration;

/// The default duration of one measurement on one server. `--seconds` overrides it.
pub(super) const DEFAULT_ROUND_TIME: Duration = Duration::from_millis(1_500);
/// Number of streams in the groups `appends` and `reads`.
pub(super) const FEW_STREAMS: u64 = 1_000;
/// The number of events per stream in the `reads` benchmarks. Each request reads only part of a stream.
pub(super) const READ_STREAM_EVENTS: u64 = 200;
/// The number of events per stream in the benchmarks whose stream count is set by `--streams`.
pub(super) const LOAD_EVENTS: u64 = 10;

/// A group of benchmarks that use the same data. With the default options, a group runs for a few minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Group {
    /// Appends, against the faster of Redis and Valkey
    Appends,
    /// Reads from a small database, against Redis
    Reads,
    /// Loads of streams that were loaded before, against Redis
    Warm,
    /// The same loads with FIELDS
    Fields,
    /// Loading ten events and appending with an expected version, against Redis
    Cycle,
    /// Loads from the disk, against PostgreSQL
    Cold,
    /// Loads among ten times as many events, from the page cache and from the disk, against PostgreSQL
    Large,
    /// EWRITE with tags and conditions, against EAPPEND and PostgreSQL
    Conditions,
    /// EALL with ORDERED against plain EALL, and with a large filter against a small one
    Replays,
    /// Consumer groups: a backlog against Redis, latency against ESUB, and the cost of idle groups
    Groups,
    /// Appends, reads by tag and replays, against UmaDB
    Umadb,
    /// The size and the loads of compressed orders, and appends during compression, against plain segments
    Compression,
}

/// A benchmark workload with its performance targets, shown as one row of the report.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) client: Client,
    pub(super) clients: usize,
    pub(super) pipeline: usize,
    pub(super) question: Operation,
    /// The number of events that each reply must hold.
    pub(super) events: u64,
    /// The minimum throughput, relative to the compared server.
    pub(super) rate_min: Option<f64>,
    /// The maximum CPU time per request, relative to the compared server.
    pub(super) cpu_max: Option<f64>,
}

/// A benchmark that compares two named variants. Results for the first variant are reported relative to the second.
pub(super) struct Pair<S> {
    pub(super) row: Row,
    pub(super) sides: [(&'static str, S); 2],
}

/// The client program that sends a benchmark's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// Our load generator.
    Light,
    /// Our load generator, which follows each reply with an append to the same stream.
    Cycle,
    /// `redis-benchmark`, which builds an object for each value, as client libraries do.
    RedisBenchmark,
}

impl Group {
    pub(super) fn rows(self) -> Vec<&'static Row> {
        match self {
            Self::Appends => APPENDS.iter().collect(),
            Self::Reads => READS.iter().collect(),
            Self::Warm => WARM.iter().collect(),
            Self::Fields => FIELDS.iter().collect(),
            Self::Cycle => CYCLE.iter().collect(),
            Self::Umadb => umadb::rows(),
            Self::Cold => COLD.iter().collect(),
            Self::Large => vec![&LARGE_WARM, &LARGE_COLD],
            Self::Conditions => conditions::PAIRS.iter().map(|pair| &pair.row).collect(),
            Self::Replays => replays::PAIRS.iter().map(|pair| &pair.row).collect(),
            Self::Groups => groups::rows(),
            Self::Compression => compression::rows(),
        }
    }

    /// Returns the default number of measurements per server. Write benchmarks are repeated less often, because each of
    /// their measurements must wait for SierraDB's background work.
    pub(super) fn default_rounds(self) -> usize {
        match self {
            Self::Appends | Self::Conditions | Self::Groups | Self::Umadb => 3,
            _ => 5,
        }
    }
}

impl Row {
    pub(super) fn has_appends(&self) -> bool {
        self.client == Client::Cycle || matches!(self.question, Operation::Append { .. })
    }
}

pub(super) const LOAD: Row = Row {
    name: "",
    client: Client::Light,
    clients: 16,
    pipeline: 1,
    question: Operation::Load,
    events: LOAD_EVENTS,
    rate_min: Some(1.0),
    cpu_max: None,
};
const LOAD_FIELDS: Row = Row { question: Operation::LoadFields, ..LOAD };
pub(super) const MANY_APPENDS: Row = Row { clients: 64, question: APPEND, events: 0, ..LOAD };

const APPENDS: [Row; 3] = [
    Row { name: "append, 1 client", clients: 1, rate_min: Some(1.05), ..MANY_APPENDS },
    Row { name: "append, 64 clients", rate_min: None, ..MANY_APPENDS },
    Row { name: "append, 64 clients x pipeline 16", pipeline: 16, rate_min: None, ..MANY_APPENDS },
];

const READS: [Row; 2] = [
    Row {
        name: "read 100 events, 64 clients",
        clients: 64,
        question: Operation::Scan { count: 100 },
        events: 100,
        rate_min: Some(0.6),
        ..LOAD
    },
    Row {
        name: "stream version, 64 clients",
        clients: 64,
        question: Operation::Head,
        events: 0,
        rate_min: Some(0.7),
        ..LOAD
    },
];

const WARM: [Row; 4] = [
    Row { name: "warm load, 16 clients", rate_min: Some(1.1), cpu_max: Some(0.9), ..LOAD },
    Row {
        name: "warm load, 16 clients x pipeline 16",
        pipeline: 16,
        rate_min: Some(1.15),
        cpu_max: Some(0.85),
        ..LOAD
    },
    Row {
        name: "warm load, redis-benchmark, 16 clients",
        client: Client::RedisBenchmark,
        rate_min: Some(0.55),
        ..LOAD
    },
    Row {
        name: "warm load, redis-benchmark, 16 clients x pipeline 16",
        client: Client::RedisBenchmark,
        pipeline: 16,
        rate_min: Some(0.42),
        ..LOAD
    },
];

const FIELDS: [Row; 4] = [
    Row {
        name: "FIELDS load, 16 clients",
        rate_min: Some(1.1),
        cpu_max: Some(0.85),
        ..LOAD_FIELDS
    },
    Row {
        name: "FIELDS load, 16 clients x pipeline 16",
        pipeline: 16,
        rate_min: Some(1.15),
        cpu_max: Some(0.65),
        ..LOAD_FIELDS
    },
    Row {
        name: "FIELDS load, redis-benchmark, 16 clients",
        client: Client::RedisBenchmark,
        rate_min: Some(0.9),
        ..LOAD_FIELDS
    },
    Row {
        name: "FIELDS load, redis-benchmark, 16 clients x pipeline 16",
        client: Client::RedisBenchmark,
        pipeline: 16,
        rate_min: Some(1.3),
        ..LOAD_FIELDS
    },
];

const CYCLE: [Row; 1] = [Row {
    name: "load, then append, Zipf, 64 clients",
    client: Client::Cycle,
    clients: 64,
    question: Operation::Latest { count: LOAD_EVENTS },
    rate_min: Some(0.95),
    cpu_max: Some(1.1),
    ..LOAD
}];

pub(super) const LARGE_WARM: Row =
    Row { name: "large database, warm load, 16 clients", rate_min: Some(2.0), ..LOAD };
const LARGE_COLD: Row =
    Row { name: "large database, cold load, 16 clients", rate_min: Some(1.6), ..LOAD };

const COLD: [Row; 2] = [
    Row { name: "cold load of 10 events, 1 client", clients: 1, rate_min: Some(1.7), ..LOAD },
    Row {
        name: "cold load of 100 events, 1 client",
        clients: 1,
        events: 100,
        rate_min: Some(1.7),
        ..LOAD
    },
];
