//! The workloads of the `--grown` benchmark, and the performance targets for the large database.

use super::options::Scale;
use super::plan::Set;
use crate::bench::page::Mark;

/// The minimum ratio of the large database's throughput to the small database's throughput.
const YOUNG_FLOOR: f64 = 0.8;
/// The maximum increase in single-client append latency from the small to the large database.
const LATENCY_MORE_MICROS: f64 = 30.0;
/// The minimum read throughput of the large database, relative to a peer such as Redis.
const PEER_LOAD_FLOOR: f64 = 0.8;
const PEER_APPEND_FLOOR: f64 = 1.5;

/// All workloads in execution order. Appends run last, because they change the databases.
pub(super) const ROWS: [Row; 6] = [
    Row { name: "load 10 events, scattered", work: Work::Load(Set::Scattered) },
    Row { name: "load 10 events, adjacent", work: Work::Load(Set::Adjacent) },
    Row { name: "load 100 events, scattered", work: Work::Load(Set::Hundred) },
    Row { name: "lookup by id", work: Work::LookUp },
    Row { name: "append, 1 client", work: Work::AppendAlone },
    Row { name: "append, 64 clients x pipeline 16", work: Work::AppendMany },
];

/// A named workload, shown as one row of the report.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) work: Work,
}

/// The kind of requests that a workload sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Load(Set),
    LookUp,
    /// Appends from one client. The result is the p50 latency in µs, while the other workloads report throughput.
    AppendAlone,
    AppendMany,
}

impl Work {
    pub(super) fn young_mark(self) -> Option<Mark> {
        match self {
            Self::Load(_) | Self::AppendMany => Some(Mark::AtLeast(YOUNG_FLOOR)),
            Self::AppendAlone => Some(Mark::AtMost(LATENCY_MORE_MICROS)),
            Self::LookUp => None,
        }
    }

    pub(super) fn peer_mark(self, scale: Scale) -> Option<Mark> {
        match self {
            Self::Load(Set::Scattered | Set::Adjacent) => Some(Mark::AtLeast(PEER_LOAD_FLOOR)),
            Self::AppendMany if scale == Scale::Full => Some(Mark::AtLeast(PEER_APPEND_FLOOR)),
            _ => None,
        }
    }
}
