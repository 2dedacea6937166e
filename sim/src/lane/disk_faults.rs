//! Fault injection for the simulation of an embedded store: crashes, failing disk operations and corrupted bytes.

use std::path::Path;

use sierradb_io::sim::{CrashKind, CrashPoint, Fault, OpFault, Target};
use sierradb_io::{DiskOp, Prng};

use super::disk::DiskRun;
use crate::config::FaultClass;

/// Names of the instrumented code locations at which the simulator may crash the store.
const CRASH_MARKS: [&str; 8] = [
    "segment.roll",
    "segment.sealed",
    "recovery.torn_tail_zeroed",
    "recovery.index_rebuilt",
    "checkpoint.extended",
    "append.group_commit",
    "index.run_written",
    "index.merged",
];

/// Size of an index page, and of the largest sector.
const PAGE_BYTES: u64 = 4 << 10;

const FRAME_HEADER_BYTES: u64 = 64;

/// Number of consecutive syncs that falsely report success in a boot.
const LYING_SYNCS: u64 = 40;

impl DiskRun<'_> {
    /// Chooses the kind of crash that ends the current boot, and whether the store is closed first.
    pub(super) fn choose_shutdown(&mut self) -> (CrashKind, bool) {
        self.torn_sync = None;
        // Close cleanly and then cut the power, so that the recorded end of the log is beyond the data that the lying
        // disk really persisted.
        if self.spec.trouble == FaultClass::Lying && self.rng.chance(1, 2) {
            return (CrashKind::Power, true);
        }
        let kind = if self.rng.chance(1, 4) { CrashKind::Kill } else { CrashKind::Power };
        self.arm_crash(kind);
        (kind, self.rng.chance(1, 4))
    }

    fn arm_crash(&mut self, kind: CrashKind) {
        let rng = &mut self.rng;
        let far = rng.below(5);
        let point = match rng.below(20) {
            // Crash at an arbitrary operation, including during startup.
            0..2 => CrashPoint::Completion(rng.between(1, 60)),
            2..5 => CrashPoint::Completion(60 + rng.below(60 << far)),
            5..8 => CrashPoint::Sync(rng.between(2, 30)),
            8..10 => {
                let mark = rng.pick(&CRASH_MARKS).copied().unwrap_or("segment.roll");
                CrashPoint::Mark(mark, rng.between(1, 3))
            }
            10..16 => {
                self.torn_sync = Some(rng.between(1, 4));
                return;
            }
            _ => return,
        };
        self.world.host.crash_at(point, kind);
    }

    /// Schedules a power loss during the sync of a batch, to leave a partly written log tail. Called only once the
    /// store is open, because startup only rewrites existing data, which cannot tear.
    pub(super) fn arm_torn_sync(&mut self) {
        if let Some(nth) = self.torn_sync.take() {
            self.world.host.crash_at(CrashPoint::Unsynced(".seg", nth), CrashKind::Power);
        }
    }

    /// Schedules I/O errors or falsely successful syncs for this boot, depending on the simulation's fault class.
    pub(super) fn inject_errors(&mut self, closes: bool) {
        match self.spec.trouble {
            FaultClass::Errors => {
                let choice = self.random_op_fault();
                self.maybe_inject_fault(choice);
                self.maybe_inject_fault((DiskOp::Sync, OpFault::Eio, ".seg"));
                self.fail_index_reads();
            }
            // Let syncs falsely report success mostly in boots that end with a clean close, which writes a checkpoint.
            // Losing data that no checkpoint covers would leave the log permanently corrupt.
            FaultClass::Lying if closes || self.rng.chance(1, 4) => self.inject_lying_syncs(),
            FaultClass::Lying
            | FaultClass::Crashes
            | FaultClass::Derived
            | FaultClass::Full
            | FaultClass::Rot
            | FaultClass::Garbage => {}
        }
    }

    fn random_op_fault(&mut self) -> (DiskOp, OpFault, &'static str) {
        let rng = &mut self.rng;
        let (op, fault) = match rng.below(6) {
            0 => (DiskOp::Sync, OpFault::Eio),
            1 => (DiskOp::Write, OpFault::Eio),
            2 => (DiskOp::Open, OpFault::Errno(24)),
            3 | 4 => (DiskOp::Write, OpFault::NoSpace),
            _ => (DiskOp::Allocate, OpFault::NoSpace),
        };
        let targets = [".seg", ".seg", ".seg", ".ckp", "state", ".idx.tmp"];
        (op, fault, rng.pick(&targets).unwrap_or(&".seg"))
    }

    /// With probability 2/3, schedules `fault` for a future `op` on a file whose name ends in `suffix`.
    fn maybe_inject_fault(&mut self, (op, fault, suffix): (DiskOp, OpFault, &str)) {
        let far = self.rng.below(4);
        let after = self.rng.below(4 << far);
        if self.rng.chance(2, 3) {
            self.inject_fault((op, fault), suffix, after);
        }
    }

    /// In some boots, makes several consecutive opens or reads of index files fail, including files that were just
    /// rebuilt.
    fn fail_index_reads(&self) {
        let key = self.world.host.boot_count().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut rng = Prng::new(self.spec.seed ^ key);
        let is_index = |path: &Path| path.extension().is_some_and(|it| it == "idx");
        // Arm these faults only once an index file exists. Otherwise they would pile up and all hit the first index
        // file.
        let is_met = self.world.host.files().iter().any(|(path, _)| is_index(path));
        if is_met && rng.chance(2, 3) {
            let failure = match rng.chance(1, 2) {
                true => (DiskOp::Read, OpFault::Eio),
                false => (DiskOp::Open, OpFault::Errno(24)),
            };
            let first = rng.below(2);
            for after in first..first + rng.between(1, 4) {
                self.inject_fault(failure.clone(), ".idx", after);
            }
        }
    }

    /// With probability 2/3, makes one or many upcoming segment syncs report success without persisting anything.
    fn inject_lying_syncs(&mut self) {
        let after = self.rng.below(8);
        if self.rng.chance(2, 3) {
            let count = if self.rng.chance(1, 4) { 1 } else { LYING_SYNCS };
            for _ in 0..count {
                self.inject_fault((DiskOp::Sync, OpFault::LyingFlush), ".seg", after);
            }
        }
    }

    fn inject_fault(&self, (op, fault): (DiskOp, OpFault), suffix: &str, after: u64) {
        let target = Target::Suffix(suffix.to_owned());
        self.world.host.inject(Fault::On { op, target, after, fault });
    }

    /// Corrupts files while the host is down.
    pub(super) fn corrupt_files(&mut self) {
        match self.spec.trouble {
            FaultClass::Derived => self.corrupt_derived_files(),
            FaultClass::Rot if self.rng.chance(1, 2) => self.inject_bit_rot(),
            FaultClass::Crashes
            | FaultClass::Errors
            | FaultClass::Full
            | FaultClass::Rot
            | FaultClass::Garbage
            | FaultClass::Lying => {}
        }
    }

    /// Removes or corrupts index and checkpoint files, which the store must tolerate.
    fn corrupt_derived_files(&mut self) {
        let is_derived = |path: &Path| {
            path.extension().is_some_and(|ext| ext == "idx" || ext == "sdx" || ext == "ckp")
        };
        for (path, len) in self.world.host.files() {
            // Target the first page of a merged index, which contains the event ids. Startup reads most other pages of
            // a small index, but only lookups read the first.
            let is_run = path.file_name().is_some_and(|name| name.to_string_lossy().contains('-'));
            if is_run && len >= PAGE_BYTES && self.rng.chance(1, 2) {
                self.flip_bits(&path, 0..PAGE_BYTES);
                continue;
            }
            if !is_derived(&path) || !self.rng.chance(2, 5) || len == 0 {
                continue;
            }
            match self.rng.below(8) {
                0 => {
                    self.world.host.remove_file(&path);
                }
                1 => {
                    let len = self.rng.below(len);
                    self.world.host.truncate_file(&path, len);
                }
                2 => {
                    self.flip_bits(&path, 0..len);
                }
                _ => self.corrupt_page(&path, len),
            }
        }
    }

    /// Corrupts a page with a lost write, a misdirected write, or bit flips in its used part.
    fn corrupt_page(&mut self, path: &Path, len: u64) {
        let pages = len / PAGE_BYTES;
        let Some(image) = self.world.host.durable_image(path).filter(|_| pages > 0) else { return };
        let mut page_at = || {
            let offset = self.rng.below(pages) * PAGE_BYTES;
            let start = usize::try_from(offset).unwrap_or(0);
            (offset, image.get(start..start + 4_096).unwrap_or_default())
        };
        let ((offset, page), (_, other)) = (page_at(), page_at());
        match self.rng.below(4) {
            0 => {
                self.world.host.overwrite(path, offset, &[0; 512]);
            }
            1 => {
                self.world.host.overwrite(path, offset, other);
            }
            _ => {
                let used = page.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
                self.flip_bits(path, offset..offset + used as u64);
            }
        }
    }

    /// Flips up to four bits in `range`. Returns whether any flip was applied.
    fn flip_bits(&mut self, path: &Path, range: std::ops::Range<u64>) -> bool {
        let mut is_done = false;
        let count = if range.end - range.start == 1 { 1 } else { self.rng.between(1, 4) };
        for _ in 0..count {
            let offset = range.start + self.rng.below(range.end - range.start);
            let bit = u8::try_from(self.rng.below(8)).unwrap_or(0);
            is_done |= self.world.host.flip_bit(path, offset, bit);
        }
        is_done
    }

    /// Flips bits in a durable frame, or one bit in its header. Half of the time, targets one of the last three frames.
    fn inject_bit_rot(&mut self) {
        let (path, place) = {
            let disk_log = self.world.disk_log.borrow();
            let frames = disk_log.frames();
            let tail = frames.get(frames.len().saturating_sub(3)..).unwrap_or_default();
            let choice = if self.rng.chance(1, 2) { tail } else { frames };
            let Some(place) = self.rng.pick(choice) else { return };
            let Some(path) = disk_log.segment_path(place) else { return };
            (path, place.clone())
        };
        let is_done = if self.rng.chance(1, 2) {
            let offset = place.offset + self.rng.below(FRAME_HEADER_BYTES);
            self.flip_bits(&path, offset..offset + 1)
        } else {
            self.flip_bits(&path, place.offset..place.offset + place.len)
        };
        if is_done {
            self.world.corruption.borrow_mut().insert(place.bucket);
        }
    }
}
