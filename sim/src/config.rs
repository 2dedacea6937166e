//! One seed, expanded: sizes, machine, faults. Everything else is drawn from keyed streams while the run goes on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_io::sim::{SectorWrites, SimConfig, Survival};

use crate::workload::generate::PlacesSize;

/// Which persistent trouble a run of lane 1 has beside crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// None: crashes, kills, slow disks and odd schedules alone.
    Crashes,
    /// Index and checkpoint files are damaged, cut or removed while the host is down.
    Derived,
    /// Reads, writes and syncs fail.
    Errors,
    /// The disk runs full.
    Full,
    /// Bits of segments rot while the host is down: with one copy, refusals are allowed, wrong answers are not.
    Rot,
    /// A sector that is being written when the power goes may hold garbage, also where it held synced bytes: as after
    /// rot, refusals are allowed.
    Garbage,
    /// Some syncs lie: only inventions count.
    Lying,
}

impl Trouble {
    /// Its name in reports.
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

/// A run of lane 1.
#[derive(Debug, Clone)]
pub struct DiskSpec {
    /// The seed it was drawn from.
    pub seed: u64,
    /// What goes wrong beside crashes.
    pub trouble: Trouble,
    /// Boots that end in a crash or a close.
    pub cycles: u32,
    /// Partitions of the database.
    pub partitions: u16,
    /// Buckets; divide the partitions.
    pub buckets: u16,
    /// Size limit of a segment.
    pub segment_size_bytes: u64,
    /// Appends in work per bucket.
    pub append_buffer_count: usize,
    /// Whether space is made ready as zeros rather than reserved.
    pub is_zeroed: bool,
    /// Bytes of the block cache.
    pub cache_capacity_bytes: u64,
    /// Bytes of a block of it.
    pub cache_block_bytes: usize,
    /// Writer threads.
    pub write_threads: usize,
    /// Clients at once.
    pub clients: u32,
    /// Most operations of a client per boot.
    pub operations: u32,
    /// Partition keys in use.
    pub keys: u32,
    /// Most streams of a key.
    pub streams: u32,
    /// Largest usual payload.
    pub payload_bytes: u64,
    /// Most events of a usual transaction.
    pub events: u64,
    /// Whether some transactions have hundreds of events, most of them for streams of their own.
    pub is_crowded: bool,
    /// The machine.
    pub machine: SimConfig,
}

/// Largest usual payload, and most events of a usual transaction. Some fill segments with many small events, some with
/// few large ones.
const LOADS: [(u64, u64); 8] =
    [(16, 3), (40, 40), (200, 1), (200, 10), (600, 3), (1_500, 2), (4_200, 1), (4_200, 3)];

/// Knobs with which two index files make a run: few simulations get as far as 16 segments.
pub const EARLY_MERGES: &[&str] = &["index.run_inputs", "secondary.fan_in"];

/// The knobs that have their least value in a small lane: [`EARLY_MERGES`] for three seeds of four. With an odd seed,
/// the repair of a replica also takes an extra step.
pub fn least_knobs(seed: u64) -> &'static [&'static str] {
    match (Prng::new(seed ^ 0x6d65_7267_6573).chance(3, 4), seed % 2 == 1) {
        (true, true) => &["index.run_inputs", "secondary.fan_in", "replica.whole_piece"],
        (true, false) => EARLY_MERGES,
        (false, true) => &["replica.whole_piece"],
        (false, false) => &[],
    }
}

impl DiskSpec {
    /// The run of `seed`, with these deliberate bugs switched on.
    pub fn new(seed: u64, mutants: &BTreeSet<String>) -> Self {
        let mut draw = Prng::new(seed ^ 0x6c61_6e65_0000_0001);
        let trouble = match draw.below(100) {
            0..37 => Trouble::Crashes,
            37..40 | 93.. => Trouble::Lying,
            40..53 => Trouble::Derived,
            53..71 => Trouble::Errors,
            71..79 => Trouble::Full,
            79..91 => Trouble::Rot,
            91..93 => Trouble::Garbage,
        };
        let buckets = pick(&mut draw, &[1, 1, 2, 4]);
        let partitions = buckets * pick(&mut draw, &[1, 2, 3]);
        let mut machine = SimConfig::swarm(seed);
        machine.mutants = mutants.clone();
        machine.least_knobs = least_knobs(seed);
        machine.capacity_bytes = 1 << 30;
        machine.survival = pick(
            &mut draw,
            &[
                Survival::Drawn,
                Survival::Permille(300),
                Survival::Permille(600),
                Survival::Permille(900),
            ],
        );
        if trouble == Trouble::Lying && draw.chance(7, 8) {
            machine.survival = Survival::Permille(0);
        }
        machine.sectors = match trouble {
            Trouble::Garbage => SectorWrites::Torn,
            _ => SectorWrites::Atomic,
        };
        let (payload_bytes, events) = pick(&mut draw, &LOADS);
        let is_crowded = Prng::new(seed ^ 0x0063_726f_7764_6564).chance(1, 25);
        let mut spec = Self {
            seed,
            trouble,
            cycles: pick(&mut draw, &[8, 16, 32]),
            partitions,
            buckets,
            segment_size_bytes: pick(&mut draw, segment_sizes(trouble)),
            append_buffer_count: pick(&mut draw, &[2, 16, 1_000]),
            is_zeroed: draw.chance(1, 2),
            cache_capacity_bytes: pick(&mut draw, &[1 << 16, 1 << 20, 256 << 20]),
            cache_block_bytes: pick(&mut draw, &[4 << 10, 4 << 10, 16 << 10, 64 << 10]),
            write_threads: pick(&mut draw, &[1, 2]),
            clients: pick(&mut draw, &[1, 3, 5, 10]),
            operations: pick(&mut draw, &[2, 4, 9]),
            keys: pick(&mut draw, &[1, 3, 8]),
            streams: pick(&mut draw, &[1, 3]),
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
    /// Where its events go.
    pub fn places(&self) -> PlacesSize {
        PlacesSize {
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

/// Whether one log is to fill enough segments for several levels of merged index files.
fn has_many_segments(seed: u64, trouble: Trouble) -> bool {
    let mut draw = Prng::new(seed ^ 0x0067_726f_776e);
    match trouble {
        Trouble::Derived => draw.chance(1, 2),
        Trouble::Crashes | Trouble::Errors | Trouble::Full | Trouble::Rot => draw.chance(1, 12),
        Trouble::Garbage | Trouble::Lying => false,
    }
}

/// Size limits of segments. What a start claims beyond its log shows only while nothing is sealed: runs with lying
/// disks, which look for that, mostly have large ones.
fn segment_sizes(trouble: Trouble) -> &'static [u64] {
    match trouble {
        Trouble::Lying => &[64 << 10, 256 << 10, 256 << 10, 256 << 10],
        Trouble::Crashes
        | Trouble::Derived
        | Trouble::Errors
        | Trouble::Full
        | Trouble::Rot
        | Trouble::Garbage => &[64 << 10, 64 << 10, 64 << 10, 128 << 10, 256 << 10],
    }
}

fn pick<T: Copy>(draw: &mut Prng, items: &[T]) -> T {
    *draw.pick(items).expect("a choice has items")
}
