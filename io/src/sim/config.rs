//! The configuration of a simulated host. It uses no floats, so that runs are identical on all platforms.

use std::any::Any;
use std::collections::BTreeSet;

use super::fault::FaultRates;
use super::num::mix_seed;
use crate::Prng;

/// Reads a host's file like [`SimHost::read_current`](super::SimHost::read_current).
type ReadFile<'a> = &'a dyn Fn(&str, u64, &mut [u8]) -> Option<u64>;

/// Decodes the log of a bucket, or declines to. The last argument is a random number below the number of calls that the
/// call site has made, so a fixed bound on it makes the work grow only logarithmically.
type ReadLog = fn(ReadFile<'_>, u16, u64) -> Option<Box<dyn Any>>;

/// The settings of a simulated host, which are fixed before the run.
#[derive(Debug, Clone)]
pub struct SimConfig {
    /// The host's number in the simulation. It is mixed into the random seed, so that hosts that share a seed still
    /// make different random choices.
    pub host: u64,
    /// The sector size, 512 or 4096 bytes. Unsynced sectors survive a power loss independently of each other.
    pub sector_bytes: u32,
    /// Whether a power loss can tear a sector that has unsynced writes.
    pub sectors: SectorWrites,
    /// The contents of allocated but unwritten space after a power loss.
    pub unwritten: UnwrittenSpace,
    /// Whether changes of file names and lengths reach the disk in order.
    pub metadata: MetadataOrder,
    /// The share of unsynced data that survives a power loss.
    pub survival: SurvivalRate,
    /// Size of the disk in bytes.
    pub capacity_bytes: u64,
    /// The free bytes that a full disk needs before it accepts writes again (hysteresis).
    pub full_until_free_bytes: u64,
    /// The latency of disk operations. With `None`, they take no simulated time.
    pub latency: Option<Latency>,
    /// How often disk operations and task polls yield to other tasks.
    pub yields: YieldRate,
    /// The share of `try_read_at` calls that miss the page cache, in thousandths.
    pub cache_miss_permille: u32,
    /// The probabilities of random disk faults.
    pub rates: FaultRates,
    /// Whether a crash drops the host's tasks immediately.
    pub dead_tasks: TaskCleanup,
    /// One in this many polls of a dedicated task stalls for 1 to 50 ms. 0 disables the stalls.
    pub dedicated_stall_one_in: u32,
    /// Whether tasks that sync share a thread, as on a machine with few cores. Otherwise it reports four workers.
    pub syncs_share_thread: bool,
    /// Whether `Io::chaos` injects yields and delays at race-prone points.
    pub chaos: Perturbation,
    /// Whether `Io::knob` returns unusual values for sizes and timeouts.
    pub knobs: Perturbation,
    /// The names of the tunable sizes and timeouts for which `Io::knob` always returns the minimum.
    pub least_knobs: &'static [&'static str],
    /// Deliberate bugs switched on, without their `mutant/` prefix.
    pub mutants: BTreeSet<String>,
    /// The level of detail of the trace and its hash.
    pub trace: TraceLevel,
    /// How many of the last trace lines are kept as text; 0 keeps none.
    pub trace_lines: usize,
    /// The host's clocks.
    pub clock: ClockConfig,
    /// The maximum bytes per read or write on the in-memory network, or 0 for no limit.
    pub net_chunk_bytes: u32,
    /// The implementation of `Probe::log`. `Io::recompute` runs its checks only if this is set.
    pub read_log: Option<ReadLog>,
}

impl Default for SimConfig {
    /// Returns the configuration of a healthy machine without latency or faults. The seed determines how often tasks
    /// yield and how much unsynced data survives each power loss.
    fn default() -> Self {
        Self {
            host: 0,
            sector_bytes: 512,
            sectors: SectorWrites::Atomic,
            unwritten: UnwrittenSpace::Zeros,
            metadata: MetadataOrder::Journal,
            survival: SurvivalRate::Drawn,
            capacity_bytes: 1 << 40,
            full_until_free_bytes: 0,
            latency: None,
            yields: YieldRate::Drawn,
            cache_miss_permille: 100,
            rates: FaultRates::default(),
            dead_tasks: TaskCleanup::Abort,
            dedicated_stall_one_in: 0,
            syncs_share_thread: true,
            chaos: Perturbation::Off,
            knobs: Perturbation::Off,
            least_knobs: &[],
            mutants: BTreeSet::new(),
            trace: TraceLevel::Events,
            trace_lines: 0,
            clock: ClockConfig::default(),
            net_chunk_bytes: 0,
            read_log: None,
        }
    }
}

impl SimConfig {
    /// Derives a random configuration from `seed`: sector size, metadata mode, latency, yields, injected delays and
    /// clock. Disk faults stay disabled; use [`FaultRates::random`] to add them.
    pub fn swarm(seed: u64) -> Self {
        let mut draw = Prng::new(mix_seed(seed, 0x5157));
        Self {
            sector_bytes: if draw.chance(1, 2) { 512 } else { 4096 },
            sectors: if draw.chance(1, 4) { SectorWrites::Torn } else { SectorWrites::Atomic },
            metadata: if draw.chance(1, 2) { MetadataOrder::Journal } else { MetadataOrder::Loose },
            latency: draw.chance(1, 2).then(|| Latency {
                base_us: draw.between(20, 2_000),
                per_mib_us: draw.between(200, 10_000),
                tail_us: draw.between(0, 20_000),
            }),
            cache_miss_permille: u32::try_from(draw.pick(&[0, 50, 300, 1_000]).map_or(50, |p| *p))
                .unwrap_or(50),
            dedicated_stall_one_in: if draw.chance(1, 4) { 64 } else { 0 },
            chaos: if draw.chance(1, 2) { Perturbation::On } else { Perturbation::Off },
            knobs: if draw.chance(1, 2) { Perturbation::On } else { Perturbation::Off },
            clock: ClockConfig {
                drift_ppm: i32::try_from(draw.below(1_001)).unwrap_or(0) - 500,
                offset_ms: i64::try_from(draw.below(60_001)).unwrap_or(0) - 30_000,
                ..ClockConfig::default()
            },
            net_chunk_bytes: if draw.chance(1, 2) { 7 } else { 0 },
            syncs_share_thread: draw.chance(1, 2),
            ..Self::default()
        }
    }
}

/// The effect of a power loss on a sector that has unsynced writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SectorWrites {
    /// The sector holds one complete version of its contents.
    Atomic,
    /// Each unsynced sector that reaches the device has a one-in-eight chance of containing garbage.
    Torn,
}

/// The contents of allocated but unwritten space after a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnwrittenSpace {
    /// Unwritten space reads as zeros, as ext4 and XFS guarantee.
    Zeros,
    /// Some sectors hold garbage.
    Garbage,
}

/// The order in which changes of file names and lengths reach the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataOrder {
    /// A prefix of all pending changes survives a power loss.
    Journal,
    /// Each change survives a power loss independently of the others.
    Loose,
}

/// The share of unsynced data that survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SurvivalRate {
    /// The surviving share of unsynced data is 0, 30, 70, 95 or 100 %, chosen at random for each power loss.
    Drawn,
    /// A fixed share of unsynced data survives, given in thousandths.
    Permille(u32),
}

/// The latency of a disk operation. Timers have millisecond resolution, so fractions are rounded up or down at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency {
    /// The fixed latency of every operation.
    pub base_us: u64,
    /// The additional latency per MiB transferred.
    pub per_mib_us: u64,
    /// The maximum additional tail latency. It is scaled by the cube of a uniform number in `0..1`, so it is usually
    /// small.
    pub tail_us: u64,
}

/// How often disk operations and task polls yield to other tasks. This adds interleavings that the runtime's queue
/// alone would not produce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YieldRate {
    /// The yield probability is chosen by the seed: 0, 1/2, 1/4 or 1/16.
    Drawn,
    /// No yields are injected.
    Never,
    /// One in this many operations and polls yields.
    OneIn(u32),
}

impl YieldRate {
    /// Returns `n` such that one poll in `n` yields, or 0 if none does.
    pub(crate) fn one_in(self, seed: u64) -> u32 {
        match self {
            Self::Never => 0,
            Self::OneIn(count) => count,
            Self::Drawn => {
                Prng::new(mix_seed(seed, 0x7969)).pick(&[0, 2, 4, 16]).copied().unwrap_or_default()
            }
        }
    }
}

/// When the tasks of a crashed host are dropped. With either option, they are never polled again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskCleanup {
    /// The tasks are dropped at the moment of the crash. The `disk` simulation uses this.
    Abort,
    /// The tasks are kept until their runtime is dropped. Dropping them earlier would close sockets, which a power loss
    /// does not do.
    Hold,
}

/// Whether the simulator perturbs calls of `Io::chaos` (with delays) or `Io::knob` (with unusual values).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Perturbation {
    /// No call site is perturbed, as in production.
    Off,
    /// A quarter of the call sites, chosen by the seed, are perturbed.
    On,
}

/// The level of detail of the trace and its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceLevel {
    /// Traces `Io::event` calls, crashes and boots.
    Events,
    /// Traces `Io::event` calls, crashes, boots and every disk operation.
    Disk,
}

/// The drift, offset and start time of a host's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockConfig {
    /// The drift relative to simulated time, in parts per million, within ±500. Positive values run fast.
    pub drift_ppm: i32,
    /// The offset of the wall clock in milliseconds.
    pub offset_ms: i64,
    /// The wall-clock time at the start of the simulation, in milliseconds since 1970.
    pub epoch_ms: u64,
}

impl Default for ClockConfig {
    /// Returns a clock without drift or offset that starts at 2026-01-01T00:00:00Z.
    fn default() -> Self {
        Self { drift_ppm: 0, offset_ms: 0, epoch_ms: 1_767_225_600_000 }
    }
}
