//! The cluster, storage and workload parameters of the replication simulation.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb::DatabaseOptions;
use sierradb_io::Prng;

use super::data_loss::DataLoss;
use crate::lane::replica::{NodeEnv, ReplicaSpec};
use crate::spec::SpecError;

/// The cluster, storage and workload parameters of one simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::lane) struct RunParams {
    pub(super) buckets: u16,
    pub(super) partitions: u16,
    pub(super) segment_size_bytes: u64,
    pub(super) factor: u16,
    /// Minimum and maximum payload size.
    pub(super) payload_bytes: (u64, u64),
    /// The number of streams that all clients write to.
    pub(super) streams: u64,
    /// Number of clients per node, and their maximum pause between requests in milliseconds.
    pub(super) clients: (u64, u64),
    /// A machine whose disk loses durable data, and the kind of loss.
    pub(super) victim: Option<(u8, DataLoss)>,
    /// Whether disk reads sometimes fail during append planning, while clients check the order of pipelined appends.
    pub(super) is_unreadable: bool,
    /// Whether the nodes run frequent scrubs (background checksum scans). If so, clients skip their final read of all
    /// data, so that the scrub must find the corruption.
    pub(super) is_scrubbed: bool,
    /// Whether clients also read streams, which fills the stream caches.
    pub(super) reads_streams: bool,
    /// If set, clients send requests during the faults only in these seconds and on these nodes. The shrinker sets it.
    pub(super) busy_seconds: Option<Vec<(u64, u32)>>,
}

impl RunParams {
    /// Returns whether the shrinker has removed the requests that this node's clients would send now.
    pub(super) fn is_silent(&self, env: &NodeEnv) -> bool {
        let (Some(busy), Some(machine)) = (&self.busy_seconds, env.machines.first()) else {
            return false;
        };
        !env.calm.is_cancelled()
            && !busy.contains(&(machine.sim_time().as_secs(), env.link.local().0))
    }

    /// Rejects runs that would take too long or use too many resources.
    pub(in crate::lane) fn check(&self, spec: &ReplicaSpec) -> Result<(), SpecError> {
        let ends_ms = spec.nemesis.iter().map(|it| it.at_ms.saturating_add(it.act.duration_ms()));
        SpecError::check_ranges(&[
            ("spec.nodes", spec.nodes.into(), 9),
            ("spec.faults_ms", spec.faults_ms, 600_000),
            ("spec.quiet_ms", spec.quiet_ms, 600_000),
            ("the end of the last act", ends_ms.fold(1, u64::max), 1_200_000),
            ("sizes.buckets", self.buckets.into(), 64),
            ("sizes.partitions", self.partitions.into(), 1_024),
            ("sizes.segment_size_bytes", self.segment_size_bytes, 64 << 20),
            ("sizes.payload_bytes", self.payload_bytes.1, 1 << 20),
            ("sizes.streams", self.streams, 10_000),
            ("sizes.clients", self.clients.0, 255),
        ])
    }

    pub(super) fn database_options(&self) -> DatabaseOptions {
        DatabaseOptions {
            partition_count: self.partitions,
            bucket_count: self.buckets,
            segment_size_bytes: self.segment_size_bytes,
            min_free_bytes: 0,
            append_timeout: Duration::from_secs(4),
            ..DatabaseOptions::default()
        }
    }

    pub(super) fn generate(seed: u64, nodes: u8) -> Self {
        let mut rng = Prng::new(seed ^ 0x6772_6f75_7000_0001);
        let buckets = rng.pick(&[1, 1, 2]).copied().unwrap_or(1);
        let mut sizes = Self {
            buckets,
            partitions: buckets * rng.pick(&[1, 2]).copied().unwrap_or(1),
            segment_size_bytes: rng
                .pick(&[64 << 10, 64 << 10, 1 << 20])
                .copied()
                .unwrap_or(1 << 20),
            factor: rng.pick(&[3, u16::from(nodes)]).copied().unwrap_or(3),
            payload_bytes: (0, rng.pick(&[100, 4_000, 12_000]).copied().unwrap_or(100)),
            streams: rng.pick(&[4, 16]).copied().unwrap_or(4),
            clients: rng.pick(&[(2, 120), (10, 2_500), (24, 4_000)]).copied().unwrap_or((2, 120)),
            victim: rng.chance(1, 4).then(|| {
                let number = u8::try_from(rng.below(nodes.into())).unwrap_or(0);
                (number, DataLoss::generate(seed, &mut rng))
            }),
            is_unreadable: false,
            is_scrubbed: Prng::new(seed ^ 0x0073_6372_7562).chance(1, 4),
            reads_streams: seed % 2 == 1,
            busy_seconds: None,
        };
        if rng.chance(1, 4) {
            // Use large events in small segments, so that rolled-back entries are often the first in a segment. Slow
            // the clients down, because a slow disk can create only two segments per second.
            (sizes.segment_size_bytes, sizes.payload_bytes) = (64 << 10, (12_000, 15_500));
            sizes.clients = (2, 2_000);
            sizes.is_unreadable = sizes.victim.is_none() && rng.chance(1, 2);
        }
        sizes
    }
}
