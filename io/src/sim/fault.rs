//! Injectable disk faults: their kinds, triggers and probabilities.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

use super::num::{hash_below, mix_seed, to_usize};
use crate::{DiskOp, Prng};

/// A disk fault that a test can inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// A future operation fails or misbehaves.
    On {
        /// The kind of operation to affect.
        op: DiskOp,
        /// The files to affect.
        target: Target,
        /// The number of matching operations to skip first. With 0, the next one is affected.
        after: u64,
        /// The effect on the operation.
        fault: OpFault,
    },
    /// Bits of one durable sector flip permanently.
    BitRot {
        /// The file to corrupt.
        path: PathBuf,
        /// Any offset within the sector.
        offset: u64,
        /// The number of bits to flip, from 1 to 8.
        bits: u32,
    },
    /// Reads of the 4 KiB page that contains `offset` fail with EIO until the page is rewritten.
    LatentSector {
        /// The affected file.
        path: PathBuf,
        /// Any offset within the page.
        offset: u64,
    },
    /// Another program fills the disk, leaving at most `free_bytes` until [`Fault::Free`].
    Fill {
        /// The remaining free space.
        free_bytes: u64,
    },
    /// Frees the space used by `Fill`, and lets a full disk accept writes again without waiting for
    /// `full_until_free_bytes`.
    Free,
    /// No operation completes for this long.
    Stall(Duration),
    /// No operation on the files below `dir` completes for `duration`.
    StallDir {
        /// The directory whose files stall.
        dir: PathBuf,
        /// The duration of the stall.
        duration: Duration,
    },
    /// A fault that is injected when the code reaches an `Io::mark` site.
    AtMark {
        /// Selects one eighth of all sites.
        group: u8,
        /// The fault to inject.
        fault: Box<Self>,
    },
    /// For `duration`, disk operations take `factor` times as long, and at least `factor` milliseconds.
    Slow {
        /// The latency multiplier.
        factor: u32,
        /// The duration of the slowdown.
        duration: Duration,
    },
}

/// The files that a fault applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// All files.
    Any,
    /// Only the file with this path. For an open file, the path that it was opened with is compared.
    Path(PathBuf),
    /// All files whose path has this suffix, such as `.seg`.
    Suffix(String),
}

impl Target {
    /// Returns whether the target includes `path`.
    pub fn matches(&self, path: &Path) -> bool {
        match self {
            Self::Any => true,
            Self::Path(wanted) => wanted == path,
            Self::Suffix(suffix) => {
                path.as_os_str().as_encoded_bytes().ends_with(suffix.as_bytes())
            }
        }
    }
}

/// The effect of a fault on one operation. A fault that does not apply to the kind of operation is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpFault {
    /// The operation fails with EIO. A write is partly applied and poisons the file. A sync poisons the file and marks
    /// its pages clean, so a later sync would return `Ok` without writing them.
    Eio,
    /// The operation fails with this errno, such as 24 (EMFILE) or 13 (EACCES) for an open. A write may be partly
    /// applied.
    Errno(i32),
    /// The operation fails with ENOSPC although space is free. A write may be partly applied.
    NoSpace,
    /// A write and the following sync both succeed, but the data never reaches the device.
    Phantom,
    /// A write goes to the wrong location on the device, and the intended location keeps its old bytes.
    Misdirected {
        /// The file that receives the data, or `None` for the file being written.
        path: Option<PathBuf>,
        /// The offset that receives the data.
        offset: u64,
    },
    /// A sync returns `Ok` without writing anything. The data stays unsynced until the next sync.
    LyingFlush,
    /// The first sector of a read becomes unreadable, for this read and later ones.
    LatentSector,
    /// Between 1 and 8 bits flip in a durable sector within the range of a read.
    BitRot,
    /// The operation takes this much longer.
    Stall(Duration),
}

impl OpFault {
    pub(crate) fn counter_name(&self) -> &'static str {
        match self {
            Self::Eio => "eio",
            Self::Errno(_) => "errno",
            Self::NoSpace => "no-space",
            Self::Phantom => "phantom",
            Self::Misdirected { .. } => "misdirected",
            Self::LyingFlush => "lying-flush",
            Self::LatentSector => "latent-sector",
            Self::BitRot => "bit-rot",
            Self::Stall(_) => "stall",
        }
    }

    /// Returns the errno that the operation fails with, or `None` for other kinds of fault.
    pub(crate) fn errno(&self) -> Option<Errno> {
        match self {
            Self::Eio => Some(Errno::IO),
            Self::Errno(errno) => Some(Errno::from_raw_os_error(*errno)),
            Self::NoSpace => Some(Errno::NOSPC),
            Self::Phantom
            | Self::Misdirected { .. }
            | Self::LyingFlush
            | Self::LatentSector
            | Self::BitRot
            | Self::Stall(_) => None,
        }
    }
}

/// An injected fault that is waiting for a matching disk operation.
#[derive(Debug, Clone)]
pub(crate) struct ArmedFault {
    pub(crate) op: DiskOp,
    pub(crate) target: Target,
    pub(crate) after: u64,
    pub(crate) fault: OpFault,
    /// The role of the tasks whose operations count, or `None` for all.
    pub(crate) task: Option<String>,
}

impl ArmedFault {
    /// Returns whether the fault is aimed at the task that is running.
    pub(crate) fn is_for_current_task(&self) -> bool {
        self.task.as_deref() == Some(super::task::current_role())
    }
}

/// The probability of each random fault, per million operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultRates {
    /// The number of syncs per million that fail with EIO.
    pub sync_eio: u32,
    /// The number of reads per million that hit an unreadable sector.
    pub read_latent: u32,
    /// The number of writes per million that fail with EIO after being partly applied.
    pub write_eio: u32,
    /// The number of reads per million that encounter bit rot in their range.
    pub bit_rot: u32,
    /// The number of writes per million that go to the wrong offset in their file.
    pub misdirected: u32,
    /// The number of writes per million that succeed but never reach the device.
    pub phantom: u32,
    /// The number of syncs per million that return `Ok` without writing anything.
    pub lying_flush: u32,
    /// The number of writes, allocations, file creations and renames per million that fail with ENOSPC.
    pub no_space: u32,
    /// The number of opens per million that fail with EIO, EMFILE or EACCES.
    pub open_error: u32,
    /// The number of directory listings per million that fail with EIO.
    pub list_error: u32,
    /// The number of renames per million that fail with EIO.
    pub rename_error: u32,
    /// The number of operations per million that stall for 0.2 to 5 s.
    pub stall: u32,
}

impl FaultRates {
    /// Returns random fault rates. Each kind of fault has a 50 % chance of being enabled, at a rate of up to 2 %.
    /// `lying_flush` is never enabled.
    pub fn random(seed: u64) -> Self {
        let draw = |class: u64| {
            let mut prng = Prng::new(mix_seed(mix_seed(seed, 0x0066_6c74), class));
            let rate = prng.between(100, 20_000);
            if prng.chance(1, 2) { u32::try_from(rate).unwrap_or(0) } else { 0 }
        };
        Self {
            sync_eio: draw(1),
            read_latent: draw(2),
            write_eio: draw(3),
            bit_rot: draw(4),
            misdirected: draw(5),
            phantom: draw(6),
            lying_flush: 0,
            no_space: draw(7),
            open_error: draw(8),
            list_error: draw(9),
            rename_error: draw(10),
            stall: draw(11),
        }
    }

    /// Whether every rate is zero.
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    /// Decides at random whether the operation `op` gets a fault, and returns that fault. The chance of each kind of
    /// fault is evaluated independently.
    pub(crate) fn random_fault(&self, op: DiskOp, key: u64) -> Option<OpFault> {
        let hit = |class: u64, rate: u32| {
            rate > 0 && hash_below(mix_seed(key, 0x100 + class), 1_000_000) < u64::from(rate)
        };
        if hit(11, self.stall) {
            let ms = 200 + hash_below(mix_seed(key, 0x200), 4_801);
            return Some(OpFault::Stall(Duration::from_millis(ms)));
        }
        match op {
            DiskOp::Sync if hit(1, self.sync_eio) => Some(OpFault::Eio),
            DiskOp::Sync if hit(12, self.lying_flush) => Some(OpFault::LyingFlush),
            DiskOp::Read if hit(2, self.read_latent) => Some(OpFault::LatentSector),
            DiskOp::Read if hit(4, self.bit_rot) => Some(OpFault::BitRot),
            DiskOp::Write if hit(3, self.write_eio) => Some(OpFault::Eio),
            DiskOp::Write if hit(5, self.misdirected) => {
                let offset = hash_below(mix_seed(key, 0x201), 1 << 20) / 512 * 512;
                Some(OpFault::Misdirected { path: None, offset })
            }
            DiskOp::Write if hit(6, self.phantom) => Some(OpFault::Phantom),
            DiskOp::Write | DiskOp::Allocate | DiskOp::Open | DiskOp::Rename
                if hit(7, self.no_space) =>
            {
                Some(OpFault::NoSpace)
            }
            DiskOp::Open if hit(8, self.open_error) => {
                let errno =
                    *[5, 24, 13].get(to_usize(hash_below(mix_seed(key, 0x202), 3))).unwrap_or(&5);
                Some(OpFault::Errno(errno))
            }
            DiskOp::List if hit(9, self.list_error) => Some(OpFault::Eio),
            DiskOp::Rename if hit(10, self.rename_error) => Some(OpFault::Eio),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
