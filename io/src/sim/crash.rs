//! Simulated crashes: when they happen, and which sectors, names and file lengths survive.

use std::path::Path;
use std::time::Duration;

use super::config::{MetadataOrder, SectorWrites, SimConfig, SurvivalRate, UnwrittenSpace};
use super::directory_tree::Tree;
use super::inode::{Inode, SectorOutcome, SurvivorPolicy};
use super::num::{hash_below, mix_seed, to_u64, to_usize};

/// The kind of a simulated crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. All of its writes survive, including those in the page cache.
    Kill,
    /// The machine loses power. Unsynced changes survive or are lost at random.
    Power,
}

/// The trigger of a scheduled crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// When the n-th disk operation from now completes, counting from 1. It is random whether the operation takes
    /// effect, and it never returns to its caller.
    Completion(u64),
    /// Like `Completion`, but counts only `sync_data` calls.
    Sync(u64),
    /// Crashes during the n-th `sync_data` that could tear a write, before the sync takes effect. Only syncs of at
    /// least two sectors, on a file whose name has the given suffix, are counted.
    Unsynced(&'static str, u64),
    /// At this simulated time. The crash is triggered by the next disk operation, or by a task that waits in
    /// [`SimHost::wait_for_crash`](super::SimHost::wait_for_crash) or [`SimHost::until_crash`](super::SimHost::until_crash).
    Time(Duration),
    /// Crashes when the code calls `Io::mark` with this site name for the n-th time from now, counting from 1.
    Mark(&'static str, u64),
    /// Crashes a given number of disk operations after the code reaches a coverage mark (an `Io::mark` call). Marks are
    /// hashed by name into eight groups and only one group is watched, so that frequent marks do not crowd out rare
    /// ones.
    AfterMark {
        /// Selects which of the eight groups of `Io::mark` sites to watch, modulo eight.
        group: u8,
        /// The countdown to the crash starts at the `nth` call of `Io::mark` for a site in `group`, counting from 1.
        nth: u64,
        /// The number of disk operations (at least 1) that complete between the triggering `Io::mark` call and the
        /// crash.
        operation: u64,
    },
}

impl CrashPoint {
    /// Returns the number of syncs left until the crash, if this is a `CrashPoint::Unsynced` whose suffix matches
    /// `path`.
    pub(super) fn syncs_left(&mut self, path: &Path) -> Option<&mut u64> {
        match self {
            Self::Unsynced(suffix, left) => path.to_str()?.ends_with(*suffix).then_some(left),
            Self::Completion(_)
            | Self::Sync(_)
            | Self::Time(_)
            | Self::Mark(..)
            | Self::AfterMark { .. } => None,
        }
    }
}

/// A scheduled crash that has not triggered yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ArmedCrash {
    pub(crate) point: CrashPoint,
    pub(crate) kind: CrashKind,
}

/// Chooses at random which sectors survive a power loss. Each choice is seeded by the crash, the file and the sector.
struct PowerLossSurvivors<'a> {
    key: u64,
    permille: u64,
    torn: SectorWrites,
    lengths: &'a MetadataSurvivors,
}

/// Chooses which changes of file names and lengths survive a power loss.
#[derive(Debug)]
struct MetadataSurvivors {
    key: u64,
    permille: u64,
    metadata: MetadataOrder,
    /// With `MetadataOrder::Journal`, the sequence number of the first metadata change that is lost.
    cut: u64,
}

impl MetadataSurvivors {
    fn survives(&self, seq: u64) -> bool {
        match self.metadata {
            MetadataOrder::Journal => seq < self.cut,
            MetadataOrder::Loose => hash_below(mix_seed(self.key, seq), 1_000) < self.permille,
        }
    }
}

impl SurvivorPolicy for PowerLossSurvivors<'_> {
    fn sector_outcome(&mut self, number: u64, versions: usize) -> SectorOutcome {
        let draw = mix_seed(self.key, number);
        if self.permille < 1_000 && hash_below(draw, 1_000) >= self.permille {
            return SectorOutcome::Version(0);
        }
        let draw = mix_seed(draw, 1);
        if self.torn == SectorWrites::Torn && self.permille < 1_000 && hash_below(draw, 8) == 0 {
            return SectorOutcome::Garbage(draw);
        }
        if self.permille == 1_000 {
            return SectorOutcome::Version(versions);
        }
        SectorOutcome::Version(pick_version(mix_seed(draw, 2), versions))
    }

    fn keeps_length(&mut self, seq: u64) -> bool {
        self.lengths.survives(seq)
    }
}

/// Picks the surviving version of a sector: the newest half of the time, and otherwise any unsynced version.
fn pick_version(draw: u64, versions: usize) -> usize {
    if draw & 1 == 0 {
        return versions;
    }
    let any = hash_below(mix_seed(draw, 3), to_u64(versions));
    to_usize(any) + 1
}

/// Chooses the outcome of a failed sync: each sector reaches the device with a probability of one half.
pub(crate) struct FailedSyncSurvivors {
    pub(crate) key: u64,
}

impl SurvivorPolicy for FailedSyncSurvivors {
    fn sector_outcome(&mut self, number: u64, versions: usize) -> SectorOutcome {
        SectorOutcome::Version(if mix_seed(self.key, number) & 1 == 0 { 0 } else { versions })
    }

    fn keeps_length(&mut self, _seq: u64) -> bool {
        false
    }
}

/// Applies a power loss to all files and directory entries.
pub(crate) fn lose_power(tree: &mut Tree, config: &SimConfig, key: u64) {
    let permille = match config.survival {
        SurvivalRate::Permille(permille) => u64::from(permille.min(1_000)),
        SurvivalRate::Drawn => {
            *[0, 300, 700, 950, 1_000].get(to_usize(hash_below(mix_seed(key, 1), 5))).unwrap_or(&0)
        }
    };
    let metadata_key = mix_seed(key, 2);
    let cut = journal_cutoff(tree, permille, metadata_key);
    let lengths = MetadataSurvivors { key: metadata_key, permille, metadata: config.metadata, cut };
    for file in tree.files_mut() {
        let file_key = mix_seed(mix_seed(key, 3), file.key);
        let mut draws =
            PowerLossSurvivors { key: file_key, permille, torn: config.sectors, lengths: &lengths };
        file.lose_power(config.sector_bytes, &mut draws);
        if config.unwritten == UnwrittenSpace::Garbage {
            corrupt_unwritten(file, config.sector_bytes, mix_seed(file_key, 4));
        }
    }
    tree.lose_power(|seq| lengths.survives(seq));
}

fn journal_cutoff(tree: &Tree, permille: u64, key: u64) -> u64 {
    let mut pending: Vec<u64> = tree.pending_seqs().collect();
    pending.extend(tree.files().flat_map(Inode::pending_lengths));
    pending.sort_unstable();
    let count = to_u64(pending.len());
    let kept = match permille {
        0 => 0,
        1_000 => count,
        _ => hash_below(key, count + 1),
    };
    pending.get(to_usize(kept)).copied().unwrap_or(u64::MAX)
}

/// Fills up to four sectors of allocated but unwritten space with garbage. It starts with the first such sector, where
/// a log would continue.
fn corrupt_unwritten(file: &mut Inode, sector_bytes: u32, key: u64) {
    let sectors = file.unwritten_sectors(sector_bytes);
    for number in 0..hash_below(key, 5) {
        let draw = mix_seed(key, number + 1);
        let place = if number == 0 { 0 } else { hash_below(draw, to_u64(sectors.len())) };
        if let Some(sector) = sectors.get(to_usize(place)) {
            file.corrupt_sector(*sector, sector_bytes, draw);
        }
    }
}

#[cfg(test)]
mod tests;
