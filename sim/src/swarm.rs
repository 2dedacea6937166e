//! Generates a `RunSpec` from a seed: server settings, machine properties, client plans and the fault schedule.

use std::collections::BTreeMap;

use sierradb_io::Prng;

use crate::config::{FaultClass, LimitMode};
use crate::nemesis::act::{Act, ScheduledAct};
use crate::nemesis::corruption;
use crate::nemesis::recipe::{self, RecipeParams};
use crate::nemesis::timing;
use crate::roles::{self, RoleKind, pick};
use crate::spec::{LARGE_NODES, Machine, RESERVE_BYTES, RunSpec, Settings};
use crate::workload::random_plan;

/// The time during which the recipes inject faults. A role may extend the fault phase for its own faults.
const FAULTS_MS: u64 = 12_000;

/// Choices for the initial number of servers. Repeated values are picked more often.
const NODES: [u8; 16] = [1, 1, 1, 1, 1, 1, 1, 1, 2, 3, 3, 3, 3, 3, 4, 5];

/// Overrides for simulation parameters that are otherwise chosen at random from the seed.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    /// The initial number of servers.
    pub nodes: Option<u8>,
    /// The roles to run.
    pub roles: Option<Vec<RoleKind>>,
    /// Whether the run concentrates on these roles. See [`Settings::is_focused`].
    pub is_focused: bool,
}

impl Overrides {
    /// Returns overrides for a simulation with one server, ordinary clients and no roles.
    pub fn single_server() -> Self {
        Self { nodes: Some(1), roles: Some(Vec::new()), is_focused: false }
    }

    /// Returns the choices for a large cluster that loses a zone, if nothing is fixed and `seed` is one of the few that
    /// get one. Such runs are costly.
    fn large_cluster(&self, seed: u64) -> Option<Self> {
        let is_free = self.nodes.is_none()
            && self.roles.is_none()
            && !random_plan::has_huge_transactions(seed);
        (is_free && Prng::new(seed ^ 0x6e69_6e65_0200).chance(1, 50)).then(|| Self {
            nodes: Some(LARGE_NODES),
            roles: Some(vec![RoleKind::Members]),
            is_focused: false,
        })
    }
}

impl RunSpec {
    /// Generates the run for `seed`.
    pub fn generate(seed: u64) -> Self {
        Self::generate_with(seed, &Overrides::default())
    }

    /// Generates the run for `seed` with fixed `choices`. In a cluster, only one server has disk errors.
    pub fn generate_with(seed: u64, choices: &Overrides) -> Self {
        let choices = choices.large_cluster(seed).unwrap_or_else(|| choices.clone());
        let nodes = pick(&mut Prng::new(seed ^ 0x006e_6f64_6573), &NODES);
        // Use a single server for most seeds that have transactions of thousands of events, because replicating such
        // transactions is slow.
        let is_crowded = random_plan::has_huge_transactions(seed);
        let nodes =
            choices.nodes.unwrap_or(if is_crowded && !seed.is_multiple_of(5) { 1 } else { nodes });
        let mut rng = Prng::new(seed ^ 0x6c61_6e65_0000_0003);
        let trouble = match rng.below(100) {
            0..60 => FaultClass::Crashes,
            60..75 => FaultClass::Errors,
            75..87 => FaultClass::Full,
            87..97 => FaultClass::Rot,
            _ => FaultClass::Lying,
        };
        // Exclude faults that a cluster cannot tolerate. Disks that lie about fsync are used only with a single server,
        // because replication assumes that synced data is durable. Bit rot is not used with two nodes, because one
        // corrupt voter would prevent the election of a leader that could repair it.
        let is_bearable = match trouble {
            _ if nodes == LARGE_NODES => false, // the loss of a zone leaves no spare replica
            FaultClass::Lying => nodes == 1,
            FaultClass::Rot => nodes != 2,
            _ => true,
        };
        let trouble = if is_bearable { trouble } else { FaultClass::Crashes };
        let factor = replication_factor(seed, nodes, trouble);
        let mut settings = Settings { nodes, factor, ..random_settings(&mut rng, trouble) };
        if is_crowded {
            settings.segment_size_bytes = if seed.is_multiple_of(2) { 1 << 20 } else { 4 << 20 };
            settings.latency_max_ms = settings.latency_min_ms.max(5);
        }
        if nodes == LARGE_NODES {
            (settings.factor, settings.buckets, settings.partitions) = (3, 6, 6);
        }
        shrink_budgets(seed, &mut settings);
        let clients = pick(&mut rng, &[1, 2, 3, 3, 3, 5]);
        settings.is_focused = choices.is_focused;
        settings.listens_at_first = rng.chance(1, 8);
        settings.is_new_database = Prng::new(seed ^ 0x0075_7067_7261_6465).chance(2, 3);
        settings.has_tenants = Prng::new(seed ^ 0x0074_656e_616e_7473).chance(1, 3);
        let mut spec = Self {
            seed,
            machine: random_machine(seed, trouble),
            clients: random_plan::client_plans(seed, clients, &settings),
            nemesis: Vec::new(),
            roles: Vec::new(),
            settings,
        };
        if spec.machine.has_knobs {
            spec.lower_limits(LimitMode::random_lowered(seed));
        }
        let with_corruption = add_corruption(&mut spec, choices.roles.as_deref());
        let trouble = if with_corruption.is_some() { FaultClass::Crashes } else { trouble };
        if !is_crowded || choices.roles.is_some() || rng.chance(1, 4) {
            roles::add_roles(&mut spec, with_corruption.as_deref().or(choices.roles.as_deref()));
        }
        // Each role adds a host, and every host costs CPU time in every tick, so most runs with roles use 10 ms ticks.
        if !spec.roles.is_empty() && rng.chance(7, 8) {
            spec.settings.tick_ms = 10;
        }
        let scene = RecipeParams {
            faults_ms: FAULTS_MS,
            nodes: spec.machines(),
            clients: u8::try_from(spec.clients.len() + spec.roles.len()).unwrap_or(u8::MAX),
        };
        spec.nemesis.extend(recipe::plan_faults(seed, trouble, &scene));
        shrink_disks(&mut spec);
        timing::adjust(&mut spec);
        spec.nemesis.sort_by_key(|act| act.at_ms);
        spec
    }

    /// Lowers the product's limits, unless the run has huge transactions.
    pub(crate) fn lower_limits(&mut self, limits: LimitMode) {
        if random_plan::has_huge_transactions(self.seed) {
            return;
        }
        self.machine.limits = limits;
        // Small batches need many round trips, which would exceed the time bounds on the slowest network.
        self.settings.latency_max_ms = self.settings.latency_max_ms.min(50);
        // Without a cache, they also read each frame many times, which takes too long on a slow disk.
        if self.machine.latency_us.is_some() {
            self.settings.cache_capacity_bytes = self.settings.cache_capacity_bytes.max(1 << 16);
        }
    }
}

/// In most runs with bit rot, replaces the rot anywhere on one server by recoverable corruption on all servers. Returns
/// the roles of such a run. `members` and `offline` give up disks, which may have the only good copy.
fn add_corruption(spec: &mut RunSpec, only: Option<&[RoleKind]>) -> Option<Vec<RoleKind>> {
    use RoleKind::{Backup, Commands, Dump, Find, Forget, Groups, Members, Offline, Order, Users};
    let Settings { trouble, nodes, buckets, faults_ms, .. } = spec.settings;
    let rng = &mut Prng::new(spec.seed ^ 0x0072_6f74);
    let mut drawn = vec![Backup, Commands, Dump, Find, Forget, Groups, Order, Users];
    // A single server needs sealed segments, which `forget` fills.
    drawn.retain(|it| rng.chance(1, 3) || (*it, nodes) == (Forget, 1));
    let roles = only.map_or(drawn, <[_]>::to_vec);
    let loses_disks = roles.iter().any(|it| matches!(it, Members | Offline));
    if trouble != FaultClass::Rot || loses_disks || rng.chance(1, 3) {
        return None;
    }
    spec.nemesis.extend(corruption::plan(rng, nodes, buckets, faults_ms));
    Some(roles)
}

/// In most full-disk simulations, limits the free space of one or all machines to roughly `storage.min_free_bytes`
/// until the faults end. The servers then fill the disk themselves, and must trim, erase and compact within that space.
fn shrink_disks(spec: &mut RunSpec) {
    let mut rng = Prng::new(spec.seed ^ 0x736d_616c_6c21);
    if spec.settings.trouble != FaultClass::Full || rng.chance(1, 3) {
        return;
    }
    spec.nemesis.retain(|it| !matches!(it.act, Act::Fill { .. }));
    let (machines, faults_ms) = (spec.machines(), spec.settings.faults_ms);
    let only = rng.chance(1, 2).then(|| rng.below(spec.settings.nodes.into()));
    let at_ms = rng.between(faults_ms / 8, faults_ms / 2);
    for node in (0..machines).filter(|node| only.is_none_or(|it| it == u64::from(*node))) {
        let free_bytes = Some(rng.between(RESERVE_BYTES / 2, RESERVE_BYTES * 5 / 4));
        let act = Act::Fill { node, for_ms: faults_ms - at_ms, free_bytes };
        spec.nemesis.push(ScheduledAct { at_ms, act });
    }
}

/// Chooses the replication factor, usually 3. If a disk may lose data, chooses at least 3, so that two other replicas
/// keep that data.
fn replication_factor(seed: u64, nodes: u8, trouble: FaultClass) -> u8 {
    let mut rng = Prng::new(seed ^ 0x0066_6163_746f_7221);
    let fewest = match trouble {
        FaultClass::Crashes | FaultClass::Full => 1,
        _ => 3,
    };
    let factor = if rng.chance(3, 5) { 3 } else { rng.between(fewest, 5) };
    u8::try_from(factor).unwrap_or(3).min(nodes)
}

fn random_settings(rng: &mut Prng, trouble: FaultClass) -> Settings {
    let buckets = pick(rng, &[1, 1, 2, 4]);
    let tick_ms = if rng.chance(1, 4) { 1 } else { 10 };
    let latency_min_ms = pick(rng, &[0, 1, 5]);
    Settings {
        trouble,
        faults_ms: FAULTS_MS,
        tick_ms,
        latency_min_ms,
        latency_max_ms: pick(rng, &[1, 10, 50, 300]).max(latency_min_ms),
        partitions: buckets * pick(rng, &[1, 2, 3]),
        buckets,
        segment_size_bytes: pick(rng, &[128 << 10, 128 << 10, 256 << 10, 1 << 20]),
        append_buffer_count: pick(rng, &[2, 16, 1_000]),
        is_zeroed: rng.chance(1, 2),
        cache_capacity_bytes: pick(rng, &[0, 1 << 16, 1 << 20, 256 << 20]),
        reply_max_bytes: pick(rng, &[1, 4_000, 1 << 24, 1 << 24]),
        write_threads: pick(rng, &[1, 2]),
        keys: pick(rng, &[1, 3, 8]),
        streams: pick(rng, &[1, 3]),
        nodes: 1,
        factor: 1,
        spares: 0,
        zones: 0,
        has_names: false,
        listens_at_first: false,
        is_new_database: true,
        has_tenants: false,
        is_focused: false,
        extra: BTreeMap::new(),
        files: BTreeMap::new(),
        login: None,
    }
}

/// Randomly lowers the cache sizes, so that even the small data set of a simulation fills the caches, and turns
/// on compression.
fn shrink_budgets(seed: u64, settings: &mut Settings) {
    let mut rng = Prng::new(seed ^ 0x0062_7564_6765_7473);
    for key in ["cache.head_bytes", "cache.filter_bytes"] {
        if rng.chance(1, 2) {
            settings.extra.insert(key.to_owned(), (256 << rng.below(5)).to_string());
        }
    }
    if rng.chance(1, 2) {
        let bytes = pick(&mut rng, &[0, 1 << 10, 32 << 10, 256 << 10]);
        settings.extra.insert("cache.stream_bytes".to_owned(), bytes.to_string());
    }
    if rng.chance(1, 3) {
        let age_ms = pick(&mut rng, &[0, 0, 300, 2_000]);
        settings.extra.insert(crate::spec::COMPRESS_AFTER.to_owned(), age_ms.to_string());
    }
}

fn random_machine(seed: u64, trouble: FaultClass) -> Machine {
    let mut rng = Prng::new(seed ^ 0x006d_6163_6869_6e65);
    let survival = pick(&mut rng, &[None, Some(300), Some(600), Some(900)]);
    let latency = [rng.between(20, 2_000), rng.between(200, 10_000), rng.between(0, 20_000)];
    Machine {
        has_large_sectors: rng.chance(1, 2),
        is_loose: rng.chance(1, 2),
        tears_sectors: false,
        survival_permille: if trouble == FaultClass::Lying { Some(0) } else { survival },
        latency_us: rng.chance(1, 2).then_some(latency),
        cache_miss_permille: pick(&mut rng, &[0, 50, 300, 1_000]),
        stall_one_in: if rng.chance(1, 4) { 64 } else { 0 },
        yield_one_in: pick(&mut rng, &[0, 2, 4, 16]),
        has_chaos: rng.chance(1, 2),
        has_knobs: rng.chance(1, 2),
        limits: LimitMode::Usual,
        shares_thread: rng.chance(1, 2),
        drift_ppm: i32::try_from(rng.below(1_001)).unwrap_or(0) - 500,
        offset_ms: i64::try_from(rng.below(60_001)).unwrap_or(0) - 30_000,
        chunk_bytes: pick(&mut rng, &[0, 0, 7, 200]),
    }
}
