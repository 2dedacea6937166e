//! The state of a simulated disk: its contents, its free space, and the pending faults and crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;

use super::config::{SimConfig, YieldRate};
use super::crash::{self, ArmedCrash, CrashKind, CrashPoint};
use super::directory_tree::{NodeId, Tree};
use super::fault::{ArmedFault, Fault, OpFault};
use super::inode::Inode;
use super::num::{hash_below, mix_seed};
use super::op::{DiskConditions, OpPlan, OpRequest, choose_latency};
use crate::{DiskError, DiskErrorKind, DiskOp, Entry, EntryKind, OpenMode, OpenOptions};

/// The contents of a simulated disk, with its scheduled faults and crashes.
#[derive(Debug)]
pub(crate) struct DiskState {
    pub(crate) config: Arc<SimConfig>,
    pub(crate) tree: Tree,
    /// The number of the running boot, or `None` while the machine is down.
    boot: Option<u64>,
    key: u64,
    seq: u64,
    crashes: u64,
    completions: u64,
    name_ordinals: BTreeMap<u64, u64>,
    locks: BTreeSet<NodeId>,
    armed_crashes: Vec<ArmedCrash>,
    pub(crate) faults: Vec<ArmedFault>,
    /// The faults that wait for a mark, each with its group of marks.
    at_marks: Vec<(u8, Fault)>,
    fault_counts: BTreeMap<&'static str, u64>,
    yield_one_in: u32,
    filled_bytes: u64,
    full: bool,
    /// When the stall of each directory ends. The empty path stands for the whole disk.
    stalled_until_ns: BTreeMap<PathBuf, u64>,
    slow_until_ns: u64,
    slow_factor: u32,
}

impl DiskState {
    /// Creates an empty disk whose random choices all derive from `key`.
    pub(crate) fn new(config: Arc<SimConfig>, key: u64) -> Self {
        let yields: YieldRate = config.yields;
        Self {
            tree: Tree::new(),
            boot: None,
            key,
            seq: 0,
            crashes: 0,
            completions: 0,
            name_ordinals: BTreeMap::new(),
            locks: BTreeSet::new(),
            armed_crashes: Vec::new(),
            faults: Vec::new(),
            at_marks: Vec::new(),
            fault_counts: BTreeMap::new(),
            yield_one_in: yields.one_in(key),
            filled_bytes: 0,
            full: false,
            stalled_until_ns: BTreeMap::new(),
            slow_until_ns: 0,
            slow_factor: 1,
            config,
        }
    }

    pub(crate) fn is_running(&self, boot: u64) -> bool {
        self.boot == Some(boot)
    }

    pub(crate) fn running_boot(&self) -> Option<u64> {
        self.boot
    }

    pub(crate) fn start(&mut self, boot: u64) {
        self.boot = Some(boot);
    }

    /// Returns the number of completed disk operations, over all boots.
    pub(crate) fn op_count(&self) -> u64 {
        self.completions
    }

    pub(crate) fn change_count(&self) -> u64 {
        self.seq
    }

    pub(crate) fn fault_counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.fault_counts
    }

    pub(crate) fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    pub(crate) fn file_mut(
        &mut self,
        node: NodeId,
        error: impl FnOnce(Errno) -> DiskError,
    ) -> Result<&mut Inode, DiskError> {
        self.tree.file_mut(node).ok_or_else(|| error(Errno::BADF))
    }

    /// Returns whether a stall or slowdown was injected, so that operations need the current time.
    pub(crate) fn needs_time(&self) -> bool {
        !self.stalled_until_ns.is_empty() || self.slow_until_ns > 0
    }

    /// Chooses the latency, fault and crash for an operation. Returns `None` if its boot has ended.
    pub(crate) fn plan_op(
        &mut self,
        boot: u64,
        subject: OpRequest<'_>,
        now_ns: u64,
    ) -> Option<OpPlan> {
        if !self.is_running(boot) {
            return None;
        }
        let key = self.next_op_seed(subject);
        let fault = self.fault_for(subject, key);
        let stalls = self.stalled_until_ns.iter().filter(|(dir, _)| subject.path.starts_with(dir));
        let until_ns = stalls.map(|(_, until_ns)| *until_ns).max().unwrap_or(0);
        let mut stalled = Duration::from_nanos(until_ns.saturating_sub(now_ns));
        if let Some(OpFault::Stall(duration)) = fault {
            stalled = stalled.max(duration);
        }
        let slow_factor = if now_ns < self.slow_until_ns { self.slow_factor } else { 1 };
        let conditions = DiskConditions { yield_one_in: self.yield_one_in, slow_factor, stalled };
        let (wait, yields) = choose_latency(&self.config, key, subject.bytes, &conditions);
        let crash = self.crash_during_sync(subject);
        let plan = OpPlan::new(subject.op, key, self.seq + 1, fault);
        Some(plan.with_delay(wait, yields).with_crash(crash))
    }

    fn next_op_seed(&mut self, subject: OpRequest<'_>) -> u64 {
        let (key, ordinal) = match subject.node.and_then(|node| self.tree.file_mut(node)) {
            Some(file) => (file.key, &mut file.ordinal),
            None => {
                let key = xxhash_rust::xxh3::xxh3_64(subject.path.as_os_str().as_encoded_bytes());
                (key, self.name_ordinals.entry(key).or_default())
            }
        };
        *ordinal += 1;
        mix_seed(mix_seed(self.key, key), *ordinal)
    }

    fn fault_for(&mut self, subject: OpRequest<'_>, key: u64) -> Option<OpFault> {
        let mut found = None;
        for (place, armed) in self.faults.iter_mut().enumerate() {
            if armed.op == subject.op
                && armed.target.matches(subject.path)
                && (armed.task.is_none() || armed.is_for_current_task())
            {
                if armed.after == 0 && found.is_none() {
                    found = Some(place);
                }
                armed.after = armed.after.saturating_sub(1);
            }
        }
        let fault = match found {
            Some(place) => Some(self.faults.remove(place).fault),
            None if self.config.rates.is_zero() => None,
            None => self.config.rates.random_fault(subject.op, key),
        };
        if let Some(fault) = &fault {
            *self.fault_counts.entry(fault.counter_name()).or_default() += 1;
        }
        fault
    }

    /// Injects `fault`. `Fault::On` is deferred until a matching operation runs, and `Fault::AtMark` until its mark is
    /// reached. All other faults apply immediately.
    pub(crate) fn inject(&mut self, fault: Fault, now_ns: u64) {
        let until = |duration: Duration| {
            now_ns + u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX / 2)
        };
        let class = match fault {
            Fault::On { op, target, after, fault } => {
                self.faults.push(ArmedFault { op, target, after, fault, task: None });
                return;
            }
            Fault::AtMark { group, fault } => return self.at_marks.push((group, *fault)),
            Fault::BitRot { path, offset, bits } => {
                self.inject_bit_rot(&path, offset, bits);
                "bit-rot"
            }
            Fault::LatentSector { path, offset } => {
                if let Some(file) = self.file_at(&path) {
                    file.make_unreadable(offset);
                }
                "latent-sector"
            }
            Fault::Fill { free_bytes } => {
                let used = self.tree.used_bytes().saturating_add(free_bytes);
                self.filled_bytes = self.config.capacity_bytes.saturating_sub(used);
                "fill"
            }
            Fault::Free => {
                self.filled_bytes = 0;
                self.full = false;
                "free"
            }
            Fault::Stall(duration) => {
                return self.inject(Fault::StallDir { dir: PathBuf::new(), duration }, now_ns);
            }
            Fault::StallDir { dir, duration } => {
                let until_ns = self.stalled_until_ns.entry(dir).or_default();
                *until_ns = until(duration).max(*until_ns);
                "stall"
            }
            Fault::Slow { factor, duration } => {
                self.slow_factor = factor;
                self.slow_until_ns = until(duration);
                "slow"
            }
        };
        *self.fault_counts.entry(class).or_default() += 1;
    }

    /// Looks up the file at `path` in the current directory entries, falling back to the durable directory entries.
    pub(crate) fn file_at(&mut self, path: &Path) -> Option<&mut Inode> {
        let node = self.tree.find(path).or_else(|_| self.tree.find_durable(path)).ok()?;
        self.tree.file_mut(node)
    }

    fn inject_bit_rot(&mut self, path: &Path, offset: u64, bits: u32) {
        let key = mix_seed(mix_seed(self.key, 0x726f), offset);
        let sector_len = u64::from(self.config.sector_bytes);
        if let Some(file) = self.file_at(path) {
            flip_sector_bits(file, offset / sector_len * sector_len, sector_len, key, bits);
        }
    }

    /// Fails with ENOSPC unless `more` bytes fit. A full disk stays full until `full_until_free_bytes` are free.
    pub(crate) fn check_space(&mut self, more: u64) -> Result<(), Errno> {
        if self.config.capacity_bytes >= UNLIMITED && self.filled_bytes == 0 && !self.full {
            return Ok(());
        }
        let free = self.free_bytes();
        if self.full && free >= self.config.full_until_free_bytes.max(1) {
            self.full = false;
        }
        if self.full || more > free {
            self.full = true;
            return Err(Errno::NOSPC);
        }
        Ok(())
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let used = self.tree.used_bytes().saturating_add(self.filled_bytes);
        self.config.capacity_bytes.saturating_sub(used)
    }

    pub(crate) fn arm_crash(&mut self, armed: ArmedCrash) {
        self.armed_crashes.push(armed);
    }

    /// Counts a completed operation, and returns the crash that it triggers, if any.
    pub(crate) fn complete_op(&mut self, op: DiskOp) -> Option<CrashKind> {
        self.completions += 1;
        self.count_down_crashes(|point| match point {
            CrashPoint::Completion(left) => Some(left),
            CrashPoint::Sync(left) if op == DiskOp::Sync => Some(left),
            CrashPoint::Sync(_)
            | CrashPoint::Unsynced(..)
            | CrashPoint::Time(_)
            | CrashPoint::Mark(..)
            | CrashPoint::AfterMark { .. } => None,
        })
    }

    /// Advances the `CrashPoint::Unsynced` countdowns if `subject` is a sync of several sectors. Returns the crash that
    /// should interrupt this sync, if any.
    fn crash_during_sync(&mut self, subject: OpRequest<'_>) -> Option<CrashKind> {
        let mut points = self.armed_crashes.iter_mut().map(|armed| &mut armed.point);
        if subject.op != DiskOp::Sync || !points.any(|it| it.syncs_left(subject.path).is_some()) {
            return None;
        }
        let file = subject.node.and_then(|node| self.tree.file(node))?;
        if !file.spans_sectors(self.config.sector_bytes) {
            return None;
        }
        self.count_down_crashes(|point| point.syncs_left(subject.path))
    }

    pub(crate) fn take_mark_faults(&mut self, name: &str) -> Vec<Fault> {
        let due = self.at_marks.extract_if(.., |(group, _)| is_in_group(name, *group));
        due.map(|(_, fault)| fault).collect()
    }

    /// Records that the code reached the `Io::mark` site `name`, and returns the scheduled crash that this triggers, if
    /// any.
    pub(crate) fn crash_at_mark(&mut self, name: &str) -> Option<CrashKind> {
        for ArmedCrash { point, .. } in &mut self.armed_crashes {
            if let CrashPoint::AfterMark { group, nth, operation } = point
                && is_in_group(name, *group)
            {
                *nth = nth.saturating_sub(1);
                if *nth == 0 {
                    *point = CrashPoint::Completion(*operation);
                }
            }
        }
        self.count_down_crashes(|point| match point {
            CrashPoint::Mark(wanted, left) if *wanted == name => Some(left),
            CrashPoint::Mark(..)
            | CrashPoint::AfterMark { .. }
            | CrashPoint::Completion(_)
            | CrashPoint::Sync(_)
            | CrashPoint::Unsynced(..)
            | CrashPoint::Time(_) => None,
        })
    }

    fn count_down_crashes(
        &mut self,
        counter: impl Fn(&mut CrashPoint) -> Option<&mut u64>,
    ) -> Option<CrashKind> {
        let mut due = None;
        for armed in &mut self.armed_crashes {
            if let Some(left) = counter(&mut armed.point) {
                *left = left.saturating_sub(1);
                if *left == 0 {
                    due = due.or(Some(armed.kind));
                }
            }
        }
        due
    }

    /// Cancels all scheduled faults and crashes, and returns a full, slow or stalled disk to normal.
    pub(crate) fn clear_faults(&mut self) {
        self.armed_crashes.clear();
        self.faults.clear();
        (self.filled_bytes, self.full) = (0, false);
        self.at_marks.clear();
        self.stalled_until_ns.clear();
        self.slow_until_ns = 0;
    }

    /// Returns the time and kind of the earliest scheduled `CrashPoint::Time` crash.
    pub(crate) fn crash_time(&self) -> Option<(Duration, CrashKind)> {
        let times = self.armed_crashes.iter().filter_map(|armed| match armed.point {
            CrashPoint::Time(at) => Some((at, armed.kind)),
            CrashPoint::Completion(_)
            | CrashPoint::Sync(_)
            | CrashPoint::Unsynced(..)
            | CrashPoint::Mark(..)
            | CrashPoint::AfterMark { .. } => None,
        });
        times.min_by_key(|(at, _)| *at)
    }

    /// Applies a crash to the disk, releases all locks and cancels the other scheduled crashes.
    pub(crate) fn crash(&mut self, kind: CrashKind) {
        self.boot = None;
        self.locks.clear();
        self.armed_crashes.clear();
        self.crashes += 1;
        match kind {
            CrashKind::Kill => {
                for file in self.tree.files_mut() {
                    file.end_process();
                }
                self.tree.end_process();
            }
            CrashKind::Power => {
                let config = Arc::clone(&self.config);
                let key = mix_seed(mix_seed(self.key, 0x706f_7765), self.crashes);
                crash::lose_power(&mut self.tree, &config, key);
            }
        }
    }

    pub(crate) fn try_lock(&mut self, node: NodeId) -> bool {
        self.locks.insert(node)
    }

    pub(crate) fn unlock(&mut self, node: NodeId) {
        self.locks.remove(&node);
    }

    pub(crate) fn open(&mut self, path: &Path, options: OpenOptions) -> Result<NodeId, Errno> {
        let node = match (self.tree.find(path), options.mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(Errno::EXIST),
            (Ok(node), OpenMode::Existing | OpenMode::OpenOrCreate) => node,
            (Err(Errno::NOENT), OpenMode::CreateNew | OpenMode::OpenOrCreate) => {
                self.tree.parent(path)?;
                self.check_space(1)?;
                let seq = self.next_seq();
                self.tree.create_file(seq, path)?
            }
            (Err(errno), _) => return Err(errno),
        };
        let file = self.tree.file_mut(node).ok_or(Errno::ISDIR)?;
        file.handles += 1;
        Ok(node)
    }

    pub(crate) fn list(&self, dir: &Path) -> Result<Vec<Entry>, Errno> {
        let node = self.tree.find(dir)?;
        let names = &self.tree.dir(node).ok_or(Errno::NOTDIR)?.current;
        let entry = |(name, node): (&String, &NodeId)| match self.tree.file(*node) {
            Some(file) => Entry { name: name.clone(), kind: EntryKind::File, len: file.len() },
            None => Entry { name: name.clone(), kind: EntryKind::Dir, len: 0 },
        };
        Ok(names.iter().map(entry).collect())
    }
}

/// A disk with at least this capacity is treated as unlimited, which skips space accounting.
const UNLIMITED: u64 = 1 << 40;

fn is_in_group(mark: &str, group: u8) -> bool {
    mark.bytes().fold(group, u8::wrapping_add).is_multiple_of(8)
}

/// Flips up to `bits` random bits in the sector at `offset`.
pub(crate) fn flip_sector_bits(file: &mut Inode, offset: u64, len: u64, key: u64, bits: u32) {
    let len = len.min(file.durable().len().saturating_sub(offset));
    for number in 0..u64::from(bits.clamp(1, 8)) {
        let draw = mix_seed(key, number);
        let bit = u8::try_from(hash_below(mix_seed(draw, 1), 8)).unwrap_or(0);
        file.flip_bit(offset + hash_below(draw, len), bit);
    }
}

pub(crate) fn disk_error(op: DiskOp, path: &Path, offset: Option<u64>, errno: Errno) -> DiskError {
    let kind = match errno {
        Errno::NOENT => DiskErrorKind::NotFound,
        Errno::EXIST => DiskErrorKind::Exists,
        Errno::NOSPC | Errno::DQUOT => DiskErrorKind::NoSpace,
        Errno::IO => DiskErrorKind::Io,
        Errno::ROFS | Errno::ACCESS | Errno::PERM | Errno::BADF => DiskErrorKind::ReadOnly,
        Errno::AGAIN if op == DiskOp::Lock => DiskErrorKind::Locked,
        _ => DiskErrorKind::Other,
    };
    let errno = Some(errno.raw_os_error());
    DiskError { op, path: path.to_path_buf(), offset, kind, errno }
}

impl DiskState {
    pub(crate) fn close_handle(&mut self, node: NodeId) {
        if let Some(file) = self.tree.file_mut(node) {
            file.handles = file.handles.saturating_sub(1);
        }
    }

    pub(crate) fn open_handles(&self) -> u64 {
        self.tree.files().map(|file| u64::from(file.handles)).fold(0, u64::saturating_add)
    }

    /// Returns the current path and length of every file, sorted by path.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let mut found = Vec::new();
        let mut open = vec![(PathBuf::from("/"), super::directory_tree::ROOT)];
        while let Some((path, node)) = open.pop() {
            for (name, child) in self.tree.dir(node).into_iter().flat_map(|dir| &dir.current) {
                match self.tree.file(*child) {
                    Some(file) => found.push((path.join(name), file.len())),
                    None => open.push((path.join(name), *child)),
                }
            }
        }
        found.sort();
        found
    }
}
