//! Simulated crashes: when they happen, and which sectors, names and file lengths survive.

use std::path::Path;
use std::time::Duration;

use super::config::{Metadata, SectorWrites, SimConfig, Survival, UnwrittenSpace};
use super::inode::{Inode, SectorFate, Survivors};
use super::names::Tree;
use super::num::{below, mix};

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
    /// [`SimHost::crashed`](super::SimHost::crashed) or [`SimHost::until_crash`](super::SimHost::until_crash).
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
struct PowerDraws<'a> {
    key: u64,
    permille: u64,
    torn: SectorWrites,
    lengths: &'a Lengths,
}

/// Chooses which changes of file names and lengths survive a power loss.
#[derive(Debug)]
struct Lengths {
    key: u64,
    permille: u64,
    metadata: Metadata,
    /// With `Metadata::Journal`, the sequence number of the first metadata change that is lost.
    cut: u64,
}

impl Lengths {
    fn survives(&self, seq: u64) -> bool {
        match self.metadata {
            Metadata::Journal => seq < self.cut,
            Metadata::Loose => below(mix(self.key, seq), 1_000) < self.permille,
        }
    }
}

impl Survivors for PowerDraws<'_> {
    fn sector(&mut self, number: u64, versions: usize) -> SectorFate {
        let draw = mix(self.key, number);
        if self.permille < 1_000 && below(draw, 1_000) >= self.permille {
            return SectorFate::Version(0);
        }
        let draw = mix(draw, 1);
        if self.torn == SectorWrites::Torn && self.permille < 1_000 && below(draw, 8) == 0 {
            return SectorFate::Garbage(draw);
        }
        if self.permille == 1_000 {
            return SectorFate::Version(versions);
        }
        SectorFate::Version(pick_version(mix(draw, 2), versions))
    }

    fn length(&mut self, seq: u64) -> bool {
        self.lengths.survives(seq)
    }
}

/// Picks the surviving version of a sector: the newest half of the time, and otherwise any unsynced version.
fn pick_version(draw: u64, versions: usize) -> usize {
    if draw & 1 == 0 {
        return versions;
    }
    let any = below(mix(draw, 3), super::num::to_u64(versions));
    super::num::to_usize(any) + 1
}

/// Chooses the outcome of a failed sync: each sector reaches the device with a probability of one half.
pub(crate) struct HalfLands {
    /// The random seed of the sync operation.
    pub(crate) key: u64,
}

impl Survivors for HalfLands {
    fn sector(&mut self, number: u64, versions: usize) -> SectorFate {
        SectorFate::Version(if mix(self.key, number) & 1 == 0 { 0 } else { versions })
    }

    fn length(&mut self, _seq: u64) -> bool {
        false
    }
}

/// Applies a power loss to all files and directory entries.
pub(crate) fn lose_power(tree: &mut Tree, config: &SimConfig, key: u64) {
    let permille = match config.survival {
        Survival::Permille(permille) => u64::from(permille.min(1_000)),
        Survival::Drawn => *[0, 300, 700, 950, 1_000]
            .get(super::num::to_usize(below(mix(key, 1), 5)))
            .unwrap_or(&0),
    };
    let metadata_key = mix(key, 2);
    let lengths = Lengths {
        key: metadata_key,
        permille,
        metadata: config.metadata,
        cut: journal_cut(tree, permille, metadata_key),
    };
    for file in tree.files_mut() {
        let file_key = mix(mix(key, 3), file.key);
        let mut draws =
            PowerDraws { key: file_key, permille, torn: config.sectors, lengths: &lengths };
        file.lose_power(config.sector_bytes, &mut draws);
        if config.unwritten == UnwrittenSpace::Garbage {
            soil_unwritten(file, config.sector_bytes, mix(file_key, 4));
        }
    }
    tree.lose_power(|seq| lengths.survives(seq));
}

fn journal_cut(tree: &Tree, permille: u64, key: u64) -> u64 {
    let mut pending: Vec<u64> = tree.pending().collect();
    pending.extend(tree.files().flat_map(Inode::pending_lengths));
    pending.sort_unstable();
    let count = super::num::to_u64(pending.len());
    let kept = match permille {
        0 => 0,
        1_000 => count,
        _ => below(key, count + 1),
    };
    pending.get(super::num::to_usize(kept)).copied().unwrap_or(u64::MAX)
}

/// Fills up to four sectors of allocated but unwritten space with garbage. It starts with the first such sector, where
/// a log would continue.
fn soil_unwritten(file: &mut Inode, sector_bytes: u32, key: u64) {
    let sectors = file.unwritten_sectors(sector_bytes);
    for number in 0..below(key, 5) {
        let draw = mix(key, number + 1);
        let place = if number == 0 { 0 } else { below(draw, super::num::to_u64(sectors.len())) };
        if let Some(sector) = sectors.get(super::num::to_usize(place)) {
            file.soil(*sector, sector_bytes, draw);
        }
    }
}

#[cfg(test)]
mod tests;
