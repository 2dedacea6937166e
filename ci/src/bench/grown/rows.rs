//! The workloads of the `--grown` benchmark, and the performance targets for the large database.

use super::options::Scale;
use super::plan::StreamSet;
use crate::bench::page::Threshold;

/// The minimum ratio of the large database's throughput to the small database's throughput.
const YOUNG_FLOOR: f64 = 0.8;
/// The maximum increase in single-client append latency from the small to the large database.
const LATENCY_MORE_MICROS: f64 = 30.0;
/// The minimum read throughput of the large database, relative to a peer such as Redis.
const PEER_LOAD_FLOOR: f64 = 0.8;
const PEER_APPEND_FLOOR: f64 = 1.5;

/// All workloads in execution order. Appends run last, because they change the databases.
pub(super) const ROWS: [Row; 6] = [
    Row { name: "load 10 events, scattered", work: Workload::Load(StreamSet::Scattered) },
    Row { name: "load 10 events, adjacent", work: Workload::Load(StreamSet::Adjacent) },
    Row { name: "load 100 events, scattered", work: Workload::Load(StreamSet::Hundred) },
    Row { name: "lookup by id", work: Workload::LookUp },
    Row { name: "append, 1 client", work: Workload::AppendAlone },
    Row { name: "append, 64 clients x pipeline 16", work: Workload::AppendMany },
];

/// A named workload, shown as one row of the report.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) work: Workload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    Load(StreamSet),
    LookUp,
    /// Appends from one client. The result is the p50 latency in µs, while the other workloads report throughput.
    AppendAlone,
    AppendMany,
}

impl Workload {
    pub(super) fn small_db_target(self) -> Option<Threshold> {
        match self {
            Self::Load(_) | Self::AppendMany => Some(Threshold::AtLeast(YOUNG_FLOOR)),
            Self::AppendAlone => Some(Threshold::AtMost(LATENCY_MORE_MICROS)),
            Self::LookUp => None,
        }
    }

    pub(super) fn peer_target(self, scale: Scale) -> Option<Threshold> {
        match self {
            Self::Load(StreamSet::Scattered | StreamSet::Adjacent) => {
                Some(Threshold::AtLeast(PEER_LOAD_FLOOR))
            }
            Self::AppendMany if scale == Scale::Full => Some(Threshold::AtLeast(PEER_APPEND_FLOOR)),
            _ => None,
        }
    }
}
