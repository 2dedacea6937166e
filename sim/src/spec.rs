//! The serialisable specification of a simulation with servers and clients. It is generated once from the seed. Random
//! choices made during the simulation use separate generators that are derived from the same seed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sierradb_io::sim::{
    ClockConfig, Latency, MetadataOrder, Perturbation, SectorWrites, SimConfig, SurvivalRate,
    TaskCleanup, YieldRate,
};

use crate::config::{FaultClass, LimitMode};
use crate::nemesis::act::{Act, ScheduledAct};
use crate::roles::Role;
use crate::workload::keyspace::KeyspaceSize;
use crate::workload::plan::{ClientPlan, Request};

/// The setting that selects the part of a stream id from which the default partition key is derived.
pub const KEY_RULE: &str = "partition.key_rule";

/// The setting that decides how long a trim can be undone.
pub const TRIM_GRACE: &str = "trim.grace_ms";

/// The setting that turns compression on.
pub const COMPRESS_AFTER: &str = "segment.compress_after_ms";

/// The number of nodes in the runs that lose a whole zone, which is the most that a run starts with.
pub const LARGE_NODES: u8 = 9;

/// The complete specification of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunSpec {
    /// The seed from which all of the simulation's random number generators are derived.
    #[serde(with = "hex")]
    pub seed: u64,
    /// The cluster size, server configuration and simulation timing.
    pub settings: Settings,
    /// Properties of the simulated machines.
    pub machine: Machine,
    /// The plan of each client.
    pub clients: Vec<ClientPlan>,
    /// The fault schedule.
    pub nemesis: Vec<ScheduledAct>,
    /// The plans of the operators and other roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Role>,
}

/// The cluster size, server configuration and timing of a simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The class of disk faults, which also determines the errors that checkers accept.
    pub trouble: FaultClass,
    /// Duration of the fault phase.
    pub faults_ms: u64,
    /// Duration of one simulation step.
    pub tick_ms: u64,
    /// Minimum network latency.
    pub latency_min_ms: u64,
    /// Maximum network latency.
    pub latency_max_ms: u64,
    /// Number of partitions in the database.
    pub partitions: u16,
    /// Number of buckets, which is a divisor of `partitions`.
    pub buckets: u16,
    /// Size limit of a segment.
    pub segment_size_bytes: u64,
    /// Maximum number of appends in flight per bucket.
    pub append_buffer_count: usize,
    /// Whether space is preallocated by writing zeros.
    pub is_zeroed: bool,
    /// Capacity of the block cache.
    pub cache_capacity_bytes: u64,
    /// Maximum size of the event data in one scan reply.
    pub reply_max_bytes: u64,
    /// Number of writer threads per server.
    pub write_threads: usize,
    /// Number of partition keys that the clients write to.
    pub keys: u32,
    /// Maximum number of streams per key.
    pub streams: u32,
    /// Initial number of servers. More than one form a cluster.
    #[serde(default = "default_nodes")]
    pub nodes: u8,
    /// The replication factor, capped at the number of servers.
    #[serde(default = "default_factor")]
    pub factor: u8,
    /// Number of spare machines. They run no server until a role starts one.
    #[serde(default)]
    pub spares: u8,
    /// Number of zones, to which the machines belong in turn. Zero means none. See [`RunSpec::has_zones`].
    #[serde(default)]
    pub zones: u8,
    /// Whether the nodes have names, and all have the same command line. See [`RunSpec::has_names`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_names: bool,
    /// Whether a node, at its very first start, waits to see if members of an existing cluster contact it. A node that
    /// restarts on an empty disk always waits.
    #[serde(default)]
    pub listens_at_first: bool,
    /// Whether the initial nodes create a new database, which shares ACL users between nodes automatically. If false,
    /// they behave like an upgraded database, in which each node has its own users.
    #[serde(default)]
    pub is_new_database: bool,
    /// Whether the run concentrates on one or two roles, which then prefer their rare options.
    #[serde(default)]
    pub is_focused: bool,
    /// Whether every other partition key is that of a tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tenants: bool,
    /// Additional settings for every server, as dotted keys with TOML values. They override the settings derived from
    /// this struct's other fields.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, String>,
    /// Text files, by absolute path, that the first nodes of a cluster have before they start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
    /// The user name and password that clients with full permissions log in with, if the servers require a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<(String, String)>,
}

fn default_nodes() -> u8 {
    1
}

fn default_factor() -> u8 {
    3
}

/// Properties of a simulated machine. The default is healthy and has no unusual behaviour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Machine {
    /// Sectors of 4 KiB instead of 512 bytes.
    pub has_large_sectors: bool,
    /// Whether directory entries and file lengths may be persisted out of order.
    pub is_loose: bool,
    /// A torn sector may hold garbage.
    pub tears_sectors: bool,
    /// Unsynced sectors per 1,000 that survive a power loss; random each time if `None`.
    pub survival_permille: Option<u32>,
    /// Disk latency in microseconds, as `[base latency, latency per MiB, tail latency]`.
    pub latency_us: Option<[u64; 3]>,
    /// How many of 1,000 reads miss the page cache.
    pub cache_miss_permille: u32,
    /// Each poll of a task on a dedicated thread stalls with a probability of 1 in this number. Zero disables stalls.
    pub stall_one_in: u32,
    /// Each poll yields to other tasks with a probability of 1 in this number. Zero disables yields.
    pub yield_one_in: u32,
    /// Whether random delays are injected at race-prone points.
    pub has_chaos: bool,
    /// Whether internal tunables get unusual values.
    pub has_knobs: bool,
    /// Which constant limits are lowered.
    pub limits: LimitMode,
    /// Whether tasks that call fsync run on the same thread as all other tasks.
    pub shares_thread: bool,
    /// Clock drift in parts per million.
    pub drift_ppm: i32,
    /// Offset of the wall clock from true time.
    pub offset_ms: i64,
    /// Maximum size of one socket read. Zero means no limit.
    pub chunk_bytes: u32,
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            has_large_sectors: false,
            is_loose: false,
            tears_sectors: false,
            survival_permille: None,
            latency_us: None,
            cache_miss_permille: 0,
            stall_one_in: 0,
            yield_one_in: 0,
            has_chaos: false,
            has_knobs: false,
            limits: LimitMode::Usual,
            shares_thread: true,
            drift_ppm: 0,
            offset_ms: 0,
            chunk_bytes: 0,
        }
    }
}

/// The setting `storage.min_free_bytes` of all servers.
pub(crate) const RESERVE_BYTES: u64 = 1 << 20;

const DISK_BYTES: u64 = 1 << 30;

impl Machine {
    /// Returns the `SimConfig` for simulated host `number`.
    pub fn config(&self, number: u64) -> SimConfig {
        let seeded = |is_on: bool| if is_on { Perturbation::On } else { Perturbation::Off };
        let [base_us, per_mib_us, tail_us] = self.latency_us.unwrap_or_default();
        SimConfig {
            host: number,
            sector_bytes: if self.has_large_sectors { 4096 } else { 512 },
            sectors: if self.tears_sectors { SectorWrites::Torn } else { SectorWrites::Atomic },
            metadata: if self.is_loose { MetadataOrder::Loose } else { MetadataOrder::Journal },
            survival: self.survival_permille.map_or(SurvivalRate::Drawn, SurvivalRate::Permille),
            capacity_bytes: DISK_BYTES,
            latency: self.latency_us.map(|_| Latency { base_us, per_mib_us, tail_us }),
            yields: match self.yield_one_in {
                0 => YieldRate::Never,
                count => YieldRate::OneIn(count),
            },
            cache_miss_permille: self.cache_miss_permille,
            dead_tasks: TaskCleanup::Hold,
            dedicated_stall_one_in: self.stall_one_in,
            syncs_share_thread: self.shares_thread,
            chaos: seeded(self.has_chaos),
            knobs: seeded(self.has_knobs),
            least_knobs: if self.has_knobs { crate::config::EARLY_MERGES } else { &[] },
            clock: ClockConfig {
                drift_ppm: self.drift_ppm,
                offset_ms: self.offset_ms,
                ..ClockConfig::default()
            },
            ..SimConfig::default()
        }
    }
}

/// A run parameter that is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} is {found}; it must be between 1 and {limit}")]
pub struct SpecError {
    /// The name of the parameter.
    pub what: &'static str,
    /// The actual value.
    pub found: u64,
    /// The maximum allowed value.
    pub limit: u64,
}

impl RunSpec {
    /// Rejects runs that would take too long or use too many resources.
    ///
    /// # Errors
    /// Fails on the first parameter that is out of range.
    pub fn check(&self) -> Result<(), SpecError> {
        let settings = &self.settings;
        let steps = || self.clients.iter().flat_map(|client| &client.steps);
        let waits_ms = self
            .clients
            .iter()
            .map(|it| it.steps.iter().fold(0, |all: u64, it| all.saturating_add(it.wait_ms)));
        let mut longest_act_ms = 0;
        let mut latest_act_ms = 0;
        for it in &self.nemesis {
            longest_act_ms = longest_act_ms.max(it.act.duration_ms());
            latest_act_ms = latest_act_ms.max(it.at_ms);
        }
        let sizes = steps().flat_map(|step| &step.requests).map(Request::payload_bytes);
        let bytes: u64 = sizes.fold(0, u64::saturating_add);
        let requests = steps().map(|step| step.requests.len() as u64).sum();
        let limits = [
            ("settings.faults_ms", settings.faults_ms, 600_000),
            ("settings.tick_ms", settings.tick_ms, 1_000),
            ("settings.latency_max_ms", settings.latency_max_ms, 10_000),
            ("settings.latency_min_ms", settings.latency_min_ms, settings.latency_max_ms),
            ("settings.keys", settings.keys.into(), 10_000),
            ("settings.streams", settings.streams.into(), 10_000),
            ("settings.buckets", settings.buckets.into(), 64),
            ("settings.nodes", settings.nodes.into(), LARGE_NODES.into()),
            ("settings.factor", settings.factor.into(), 5),
            ("settings.spares", settings.spares.into(), 4),
            ("the number of roles", self.roles.len() as u64, 100),
            ("the number of steps of roles", self.role_steps() as u64, 100_000),
            ("settings.partitions", settings.partitions.into(), 1_024),
            ("settings.segment_size_bytes", settings.segment_size_bytes, 64 << 20),
            ("settings.write_threads", settings.write_threads as u64, 64),
            ("the number of clients", self.clients.len() as u64, 100),
            ("the number of acts", self.nemesis.len() as u64, 100_000),
            ("the number of requests", requests, 1_000_000),
            ("the total payload size", bytes, 256 << 20),
            ("the longest act", longest_act_ms, 600_000),
            ("the time of the last act", latest_act_ms, 600_000),
            ("a client's waiting time", waits_ms.max().unwrap_or(0), 3_000_000),
        ];
        let least = [
            ("settings.tick_ms", settings.tick_ms),
            ("settings.keys", settings.keys.into()),
            ("settings.streams", settings.streams.into()),
            ("settings.buckets", settings.buckets.into()),
            ("settings.nodes", settings.nodes.into()),
            ("settings.factor", settings.factor.into()),
            ("settings.partitions", settings.partitions.into()),
            ("settings.write_threads", settings.write_threads as u64),
        ];
        if let Some((what, found)) = least.into_iter().find(|(_, found)| *found == 0) {
            return Err(SpecError { what, found, limit: 1_000 });
        }
        match limits.into_iter().find(|(_, found, limit)| found > limit) {
            Some((what, found, limit)) => Err(SpecError { what, found, limit }),
            None => Ok(()),
        }
    }

    /// Returns the number of scheduled faults and the number of requests.
    pub fn size(&self) -> (usize, usize) {
        let steps = self.clients.iter().flat_map(|client| &client.steps);
        let requests: usize = steps.map(|step| step.requests.len()).sum();
        (self.nemesis.len(), requests + self.role_steps())
    }

    fn role_steps(&self) -> usize {
        self.roles.iter().map(Role::step_count).sum()
    }

    /// The number of server machines, including the spare ones.
    pub fn machines(&self) -> u8 {
        self.settings.nodes.saturating_add(self.settings.spares)
    }

    /// Whether no fault of this run can destroy acknowledged events.
    pub fn is_lossless(&self) -> bool {
        match self.settings.trouble {
            FaultClass::Rot => {
                self.settings.factor.min(self.settings.nodes) > 1 || self.undoes_corruption()
            }
            FaultClass::Garbage | FaultClass::Lying => false,
            FaultClass::Crashes | FaultClass::Derived | FaultClass::Errors | FaultClass::Full => {
                true
            }
        }
    }

    /// Returns whether this is a single server whose corruption is undone when the faults end.
    pub fn undoes_corruption(&self) -> bool {
        self.settings.nodes == 1
            && self.nemesis.iter().any(|it| matches!(it.act, Act::Corrupt { .. }))
    }

    /// Returns whether the simulation has the `groups` role. Without that role no consumer groups are created, so that
    /// logs without internal records are tested too.
    pub fn has_groups(&self) -> bool {
        self.roles.iter().any(|role| matches!(role, Role::Groups(_)))
    }

    /// Returns whether the servers have zones. They need the role `members`, which tracks the moves that zones cause.
    pub fn has_zones(&self) -> bool {
        self.settings.zones > 0 && self.roles.iter().any(|role| matches!(role, Role::Members(_)))
    }

    /// Returns whether the nodes have names. They need the role `members`, which tracks the changes of the node table.
    pub fn has_names(&self) -> bool {
        self.settings.has_names && self.roles.iter().any(|role| matches!(role, Role::Members(_)))
    }

    /// Returns whether the run has the role `users`.
    pub fn has_users(&self) -> bool {
        self.roles.iter().any(|role| matches!(role, Role::Users(_)))
    }

    /// Returns whether the simulation has the `forget` role, which erases and trims events.
    #[must_use]
    pub fn has_removals(&self) -> bool {
        self.roles.iter().any(|role| matches!(role, Role::Forget(_)))
    }

    /// Returns whether the servers compress old segments.
    pub fn has_compression(&self) -> bool {
        self.settings.extra.contains_key(COMPRESS_AFTER)
    }

    /// How long a trim can be undone.
    #[must_use]
    pub fn grace_ms(&self) -> u64 {
        self.settings.extra.get(TRIM_GRACE).and_then(|it| it.parse().ok()).unwrap_or(86_400_000)
    }

    /// Returns whether the run has the role `users`, and the database is new or gets `ACL SHARE` from that role.
    pub fn has_shared_users(&self) -> bool {
        self.roles.iter().any(|role| {
            matches!(role, Role::Users(script)
                if self.settings.is_new_database || script.iter().any(|it| it.step.is_upgrade()))
        })
    }

    /// Returns whether default partition keys come from the part of a stream id in braces.
    pub fn has_brace_keys(&self) -> bool {
        self.settings.extra.get(KEY_RULE).is_some_and(|rule| rule == "'braces'")
    }

    /// Returns whether all streams share one partition key.
    pub fn has_single_key(&self) -> bool {
        self.settings.extra.get(KEY_RULE).is_some_and(|rule| rule == "'single'")
    }

    /// Returns the name of the database's key rule.
    pub fn key_rule_name(&self) -> &'static str {
        if self.has_single_key() {
            "single"
        } else if self.has_brace_keys() {
            "braces"
        } else {
            "whole-name"
        }
    }

    /// Returns the parameters for generating the run's keys and streams.
    pub fn keyspace_size(&self) -> KeyspaceSize {
        KeyspaceSize {
            seed: self.seed,
            partitions: self.settings.partitions,
            keys: self.settings.keys,
            streams: self.settings.streams,
            segment_size_bytes: self.settings.segment_size_bytes,
            payload_bytes: 0,
            events: 1,
            is_crowded: false,
            has_single_key: self.has_single_key(),
            // Until an upgraded cluster has enabled its flags, such ids get the keys that 0.8.0 gives them.
            has_tenants: self.settings.has_tenants && self.settings.is_new_database,
        }
    }

    /// Returns the configuration that is common to all servers, as dotted keys with TOML values.
    pub fn server_settings(&self) -> BTreeMap<String, String> {
        let settings = &self.settings;
        let preallocate = if settings.is_zeroed { "'zero'" } else { "'reserve'" };
        let own = [
            ("dir", "'/data'".to_owned()),
            ("network.cluster_address", "'/ip4/0.0.0.0/tcp/9191'".to_owned()),
            ("network.reply_max_bytes", settings.reply_max_bytes.to_string()),
            ("bucket.count", settings.buckets.to_string()),
            ("partition.count", settings.partitions.to_string()),
            ("segment.size_bytes", settings.segment_size_bytes.to_string()),
            ("segment.preallocate", preallocate.to_owned()),
            ("storage.min_free_bytes", RESERVE_BYTES.to_string()),
            ("cache.capacity_bytes", settings.cache_capacity_bytes.to_string()),
            ("replication.buffer_size", settings.append_buffer_count.to_string()),
            ("threads.write", settings.write_threads.to_string()),
        ];
        let own = own.into_iter().map(|(key, value)| (key.to_owned(), value));
        own.chain(settings.extra.clone()).collect()
    }
}

/// Serialises seeds as hexadecimal strings, such as `"0x51f3"`.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::cli::parse_seed;

    pub(super) fn serialize<S: Serializer>(seed: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{seed:#x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        parse_seed(&String::deserialize(from)?).map_err(D::Error::custom)
    }
}
