//! Derives a simulation's storage and workload sizes, machine and fault class from its seed. All other random choices
//! are made during the simulation, from keyed random streams.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_io::sim::{Knobs, Perturbation, SectorWrites, SimConfig, SurvivalRate};

use crate::roles::pick;
use crate::workload::keyspace::KeyspaceSize;

/// The class of disk faults that a run injects in addition to crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultClass {
    /// No extra disk faults: only power losses, process kills, slow disks and unusual task schedules.
    Crashes,
    /// Index and checkpoint files are corrupted, truncated or removed while the host is down.
    Derived,
    /// Reads, writes and syncs fail.
    Errors,
    /// The disk fills up.
    Full,
    /// Bits in segments flip while the host is down. A store without other replicas may then return errors, but never
    /// wrong results.
    Rot,
    /// A sector that is being written during a power loss may contain garbage, even where it held synced bytes. The
    /// store may then return errors, but never wrong results.
    Garbage,
    /// Some syncs report success without persisting data. Data loss is allowed, but fabricated data is not.
    Lying,
}

impl FaultClass {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crashes => "crashes",
            Self::Derived => "derived",
            Self::Errors => "errors",
            Self::Full => "full",
            Self::Rot => "rot",
            Self::Garbage => "garbage",
            Self::Lying => "lying",
        }
    }
}

/// The parameters of a simulation of one embedded store (`Lane::Disk`).
#[derive(Debug, Clone)]
pub struct DiskSpec {
    /// The seed that generated these parameters.
    pub seed: u64,
    /// The class of faults injected in addition to crashes.
    pub trouble: FaultClass,
    /// Number of boots. Each ends in a crash or a clean close.
    pub cycles: u32,
    /// Number of partitions.
    pub partitions: u16,
    /// Number of buckets, which is a divisor of `partitions`.
    pub buckets: u16,
    /// Size limit of a segment.
    pub segment_size_bytes: u64,
    /// Maximum number of appends in flight per bucket.
    pub append_buffer_count: usize,
    /// Whether space is preallocated by writing zeros instead of reserving it.
    pub is_zeroed: bool,
    /// Capacity of the block cache.
    pub cache_capacity_bytes: u64,
    /// Size of a cache block.
    pub cache_block_bytes: usize,
    /// Number of writer threads.
    pub write_threads: usize,
    /// Number of concurrent clients.
    pub clients: u32,
    /// Maximum number of operations per client and boot.
    pub operations: u32,
    /// Number of partition keys that the workload uses.
    pub keys: u32,
    /// Maximum number of streams per key.
    pub streams: u32,
    /// Maximum payload size of an ordinary event.
    pub payload_bytes: u64,
    /// Maximum number of events in an ordinary transaction.
    pub events: u64,
    /// Whether some transactions have hundreds of events, mostly in distinct streams.
    pub is_crowded: bool,
    /// Configuration of the simulated machine.
    pub machine: SimConfig,
}

/// Choices for the maximum payload size and event count of ordinary transactions. Some fill segments with many small
/// events, others with a few large ones.
const LOADS: [(u64, u64); 8] =
    [(16, 3), (40, 40), (200, 1), (200, 10), (600, 3), (1_500, 2), (4_200, 1), (4_200, 3)];

/// Names of the tuning knobs that are set to their minimum to merge index files two at a time. Few simulations write
/// enough segments to trigger the default merge of 16 files.
pub const EARLY_MERGES: &[&str] = &["index.run_inputs", "secondary.fan_in"];

/// Returns the tuning knobs to set to their minimum in simulations other than `Lane::Everything`. Three seeds out of
/// four get [`EARLY_MERGES`]. Odd seeds get `replica.whole_piece`, which adds a step to replica repair.
pub fn minimised_knobs(seed: u64) -> &'static [&'static str] {
    match (Prng::new(seed ^ 0x6d65_7267_6573).chance(3, 4), seed % 2 == 1) {
        (true, true) => &["index.run_inputs", "secondary.fan_in", "replica.whole_piece"],
        (true, false) => EARLY_MERGES,
        (false, true) => &["replica.whole_piece"],
        (false, false) => &[],
    }
}

/// Which of the product's constant limits (`knobs.rs` in each crate) a run lowers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LimitMode {
    /// All limits have their production values.
    #[default]
    Usual,
    /// A quarter of the limits are small.
    Mixed,
    /// All limits have their least values.
    Least,
}

impl LimitMode {
    /// Chooses `Mixed` or `Least`, for the half of the runs whose machines vary `Io::knob`.
    pub fn random_lowered(seed: u64) -> Self {
        if Prng::new(seed ^ 0x6c69_6d69_7473).chance(1, 2) { Self::Least } else { Self::Mixed }
    }

    /// Chooses the limits for a seed of a lane other than `everything`.
    pub fn for_small_lane(seed: u64) -> Self {
        let is_lowered = SimConfig::swarm(seed).knobs == Perturbation::On;
        if is_lowered { Self::random_lowered(seed) } else { Self::Usual }
    }

    /// Runs the simulation of `seed` with these limits.
    pub fn run_with<T>(self, seed: u64, simulation: impl FnOnce() -> T) -> T {
        let knobs = match self {
            Self::Usual => Knobs::Usual,
            Self::Mixed => Knobs::Mixed(seed),
            Self::Least => Knobs::Least,
        };
        knobs.apply_during(simulation)
    }
}

impl DiskSpec {
    /// Generates the simulation parameters for `seed`, with the deliberate bugs named in `mutants` enabled.
    pub fn new(seed: u64, mutants: &BTreeSet<String>) -> Self {
        let mut rng = Prng::new(seed ^ 0x6c61_6e65_0000_0001);
        let trouble = match rng.below(100) {
            0..37 => FaultClass::Crashes,
            37..40 | 93.. => FaultClass::Lying,
            40..53 => FaultClass::Derived,
            53..71 => FaultClass::Errors,
            71..79 => FaultClass::Full,
            79..91 => FaultClass::Rot,
            91..93 => FaultClass::Garbage,
        };
        let buckets = pick(&mut rng, &[1, 1, 2, 4]);
        let partitions = buckets * pick(&mut rng, &[1, 2, 3]);
        let mut machine = SimConfig::swarm(seed);
        machine.mutants = mutants.clone();
        machine.least_knobs = minimised_knobs(seed);
        machine.capacity_bytes = 1 << 30;
        // The checks add a sixth to a run of this lane, so only half of the runs have them.
        if !seed.is_multiple_of(2) {
            crate::reader::recompute::enable(&mut machine);
        }
        let [low, medium, high] = [300, 600, 900].map(SurvivalRate::Permille);
        machine.survival = pick(&mut rng, &[SurvivalRate::Drawn, low, medium, high]);
        if trouble == FaultClass::Lying && rng.chance(7, 8) {
            machine.survival = SurvivalRate::Permille(0);
        }
        machine.sectors = match trouble {
            FaultClass::Garbage => SectorWrites::Torn,
            _ => SectorWrites::Atomic,
        };
        let (payload_bytes, events) = pick(&mut rng, &LOADS);
        let is_crowded = Prng::new(seed ^ 0x0063_726f_7764_6564).chance(1, 25);
        let mut spec = Self {
            seed,
            trouble,
            cycles: pick(&mut rng, &[8, 16, 32]),
            partitions,
            buckets,
            segment_size_bytes: pick(&mut rng, segment_sizes(trouble)),
            append_buffer_count: pick(&mut rng, &[2, 16, 1_000]),
            is_zeroed: rng.chance(1, 2),
            cache_capacity_bytes: pick(&mut rng, &[1 << 16, 1 << 20, 256 << 20]),
            cache_block_bytes: pick(&mut rng, &[4 << 10, 4 << 10, 16 << 10, 64 << 10]),
            write_threads: pick(&mut rng, &[1, 2]),
            clients: pick(&mut rng, &[1, 3, 5, 10]),
            operations: pick(&mut rng, &[2, 4, 9]),
            keys: pick(&mut rng, &[1, 3, 8]),
            streams: pick(&mut rng, &[1, 3]),
            payload_bytes,
            events,
            is_crowded,
            machine,
        };
        if is_crowded {
            spec.segment_size_bytes = 512 << 10;
        } else if has_many_segments(seed, trouble) {
            (spec.buckets, spec.segment_size_bytes) = (1, 64 << 10);
            (spec.payload_bytes, spec.events) = (4_200, 3);
            (spec.clients, spec.operations) = (spec.clients.max(5), 9);
            spec.machine.least_knobs = EARLY_MERGES;
        }
        spec
    }
}

impl DiskSpec {
    /// Returns the parameters for generating the run's keys, streams and events.
    pub fn keyspace_size(&self) -> KeyspaceSize {
        KeyspaceSize {
            has_single_key: false,
            has_tenants: false,
            seed: self.seed,
            partitions: self.partitions,
            keys: self.keys,
            streams: self.streams,
            segment_size_bytes: self.segment_size_bytes,
            payload_bytes: self.payload_bytes,
            events: self.events,
            is_crowded: self.is_crowded,
        }
    }
}

/// Returns whether the simulation should write so many segments to one bucket that merged index files are merged again.
fn has_many_segments(seed: u64, trouble: FaultClass) -> bool {
    let mut rng = Prng::new(seed ^ 0x0067_726f_776e);
    match trouble {
        FaultClass::Derived => rng.chance(1, 2),
        FaultClass::Crashes | FaultClass::Errors | FaultClass::Full | FaultClass::Rot => {
            rng.chance(1, 12)
        }
        FaultClass::Garbage | FaultClass::Lying => false,
    }
}

/// Returns the segment sizes to choose from. `FaultClass::Lying` mostly gets large segments, because its check that
/// recovery reports no events beyond the end of the log works only while no segment is sealed.
fn segment_sizes(trouble: FaultClass) -> &'static [u64] {
    match trouble {
        FaultClass::Lying => &[64 << 10, 256 << 10, 256 << 10, 256 << 10],
        FaultClass::Crashes
        | FaultClass::Derived
        | FaultClass::Errors
        | FaultClass::Full
        | FaultClass::Rot
        | FaultClass::Garbage => &[64 << 10, 64 << 10, 64 << 10, 128 << 10, 256 << 10],
    }
}
