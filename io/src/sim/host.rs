//! A simulated machine, whose disk persists across boots.

mod inspect;

use std::any::Any;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::clock::{HostClock, SimClock, sim_sleep};
use super::config::{SimConfig, TaskCleanup};
use super::crash::{ArmedCrash, CrashKind, CrashPoint};
use super::directory_tree::Tree;
use super::disk::SimDisk;
use super::entropy::{SimEntropy, stream_seed};
use super::fault::{ArmedFault, Fault, OpFault, Target};
use super::inode::Inode;
use super::net::{MemNet, Sockets};
use super::num::mix_seed;
use super::op::OpRunner;
use super::probe::{HostProbe, SimProbe};
use super::state::DiskState;
use super::task::{PollGate, SimSpawner, TaskTable};
use crate::file_cache::FileCache;
use crate::limits::MIN_CLOSABLE_FILES;
use crate::{Io, Prng, TaskName};

/// The state of a host that persists across boots. At most one of its locks is held at a time.
pub(crate) struct HostState {
    pub(crate) seed: u64,
    pub(crate) root: u64,
    pub(crate) config: Arc<SimConfig>,
    pub(crate) clock: HostClock,
    pub(crate) probe: HostProbe,
    disk: Mutex<DiskState>,
    tasks: Mutex<TaskTable>,
    boot_state: Mutex<BootState>,
    sockets: Arc<Sockets>,
    died: Notify,
}

/// The host's boot count, the `PollGate` that can suspend the current boot's tasks, and the messages of task panics.
#[derive(Debug, Default)]
struct BootState {
    boots: u64,
    gate: Option<Arc<PollGate>>,
    panics: Vec<String>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HostState {
    pub(crate) fn disk(&self) -> MutexGuard<'_, DiskState> {
        lock(&self.disk)
    }

    pub(crate) fn tasks(&self) -> MutexGuard<'_, TaskTable> {
        lock(&self.tasks)
    }

    pub(crate) fn is_running(&self, boot: u64) -> bool {
        self.disk().is_running(boot)
    }

    /// Triggers the earliest `CrashPoint::Time` crash if its time has been reached.
    pub(crate) fn crash_if_due(&self) {
        let Some((at, kind)) = self.disk().crash_time() else { return };
        if Duration::from_nanos(self.clock.sim_ns()) >= at {
            self.crash(kind);
        }
    }

    /// Records that the code reached the `Io::mark` site `name`, and triggers the faults and the crash that wait for it.
    pub(crate) fn trigger_mark(&self, name: &str) {
        let faults = self.disk().take_mark_faults(name);
        for fault in faults {
            let now_ns = self.clock.sim_ns();
            self.disk().inject(fault, now_ns);
        }
        let due = self.disk().crash_at_mark(name);
        if let Some(kind) = due {
            self.crash(kind);
        }
    }

    /// Applies a crash of the given kind to the disk, and stops the running boot's clock, tasks and listeners.
    fn crash(&self, kind: CrashKind) {
        let was_running = {
            let mut disk = self.disk();
            let was_running = disk.running_boot().is_some();
            if was_running || kind == CrashKind::Power {
                disk.crash(kind);
            }
            was_running
        };
        if was_running {
            self.end_boot(kind);
        }
    }

    /// Stops the clock, tasks and listeners of a boot whose disk has already crashed.
    pub(crate) fn end_boot(&self, kind: CrashKind) {
        let name = match kind {
            CrashKind::Kill => "host.kill",
            CrashKind::Power => "host.power_loss",
        };
        self.probe.record(self.clock.sim_ns() / 1_000, name, &[("host", self.config.host)]);
        self.clock.end_boot();
        let gate = lock(&self.boot_state).gate.take();
        if let Some(gate) = gate {
            gate.close();
        }
        if self.config.dead_tasks == TaskCleanup::Abort {
            let dead = self.tasks().handles();
            for task in dead {
                task.abort();
            }
        }
        self.sockets.close();
        self.died.notify_waiters();
    }

    /// Records a task's panic message. Any recorded panic fails the simulation.
    pub(crate) fn record_panic(&self, name: TaskName, payload: &(dyn Any + Send)) {
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "panic without a message".to_owned());
        lock(&self.boot_state).panics.push(format!("task {name}: {text}"));
        self.died.notify_waiters();
    }
}

/// A simulated machine whose disk persists across reboots. Clones are cheap and refer to the same machine.
#[derive(Clone)]
pub struct SimHost {
    shared: Arc<HostState>,
}

impl std::fmt::Debug for SimHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimHost").field("seed", &self.shared.seed).finish_non_exhaustive()
    }
}

impl SimHost {
    /// Creates a powered-off machine with an empty disk. All hosts of a simulation share `seed`, and differ in
    /// [`SimConfig::host`].
    pub fn new(seed: u64, config: SimConfig) -> Self {
        let config = Arc::new(config);
        let root = mix_seed(seed, config.host);
        let shared = HostState {
            seed,
            root,
            clock: HostClock::new(&config.clock),
            probe: HostProbe::new(&config),
            disk: Mutex::new(DiskState::new(Arc::clone(&config), stream_seed(root, "disk", 0))),
            tasks: Mutex::new(TaskTable::default()),
            boot_state: Mutex::new(BootState::default()),
            sockets: Sockets::new(root, config.net_chunk_bytes),
            died: Notify::new(),
            config,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Boots the machine and returns the `Io` for this boot. A running boot is killed first. The handles, locks and
    /// tasks of earlier boots are invalid, and their operations stay pending forever.
    pub fn boot(&self) -> Io {
        self.kill();
        let gate = Arc::new(PollGate::open());
        let boot = {
            let mut power = lock(&self.shared.boot_state);
            power.boots += 1;
            power.gate = Some(Arc::clone(&gate));
            power.boots
        };
        self.shared.disk().start(boot);
        let time_us = self.shared.clock.sim_ns() / 1_000;
        self.shared.probe.record(time_us, "host.boot", &[("boot", boot)]);
        let mut draw = Prng::new(stream_seed(self.shared.root, "boot", boot));
        let base_ns = draw.between(1, 1 << 50);
        let host = || Arc::clone(&self.shared);
        let disk: Arc<dyn crate::Disk> = Arc::new(SimDisk::new(OpRunner { host: host(), boot }));
        let clock = Arc::new(SimClock::new(host(), base_ns));
        let io = Io::new(
            Arc::clone(&disk),
            Arc::new(self.net()),
            clock.clone(),
            Arc::new(SimEntropy::new(self.shared.seed, self.shared.config.host, boot)),
            Arc::new(SimSpawner::new(host(), gate, boot)),
        )
        .with_probe(Arc::new(SimProbe::new(host(), boot)));
        let capacity = io.knob(crate::site!("disk.closable_files"), 1_024, MIN_CLOSABLE_FILES);

        io.with_disk(Arc::new(FileCache::new(disk, clock, capacity)))
    }

    /// Like `boot`, but first sets the simulated time. Use this if each boot has its own runtime, and so its own clock.
    pub fn boot_at(&self, world: Duration) -> Io {
        self.shared.clock.set_sim_time(world);
        self.boot()
    }

    /// Cuts the power. The boot ends, and unsynced changes survive or are lost at random.
    pub fn power_loss(&self) {
        self.shared.crash(CrashKind::Power);
    }

    /// Kills the process. The boot ends, and every completed operation stays visible.
    pub fn kill(&self) {
        self.shared.crash(CrashKind::Kill);
    }

    /// Schedules a crash for the current boot, or for the next boot if the machine is down. If several crashes are
    /// scheduled, the first to trigger cancels the rest.
    pub fn crash_at(&self, point: CrashPoint, kind: CrashKind) {
        self.shared.disk().arm_crash(ArmedCrash { point, kind });
    }

    /// Returns the host's configuration.
    pub fn config(&self) -> &SimConfig {
        &self.shared.config
    }

    /// Returns whether the machine is running.
    pub fn is_up(&self) -> bool {
        self.shared.disk().running_boot().is_some()
    }

    /// Waits until the current boot ends. Returns immediately if the machine is down.
    pub async fn wait_for_crash(&self) {
        let boot = self.shared.disk().running_boot();
        loop {
            let died = self.shared.died.notified();
            self.shared.crash_if_due();
            if boot.is_none_or(|boot| !self.shared.is_running(boot)) {
                return;
            }
            let time = self.shared.disk().crash_time();
            match time {
                None => died.await,
                Some((at, _)) => {
                    let now = Duration::from_nanos(self.shared.clock.sim_ns());
                    tokio::select! {
                        biased; // skip the timer if the host has already crashed
                        () = died => {}
                        () = sim_sleep(at.saturating_sub(now)) => {}
                    }
                }
            }
        }
    }

    /// Runs `body` until it completes, or returns `None` if the machine crashes first. A result that coincides with the
    /// crash is discarded, because no client could have received it.
    pub async fn until_crash<T>(&self, body: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased; // a crash takes precedence over a result
            () = self.wait_for_crash() => None,
            done = body => self.is_up().then_some(done),
        }
    }

    /// Drops the remaining tasks of a crashed boot, in the order in which they started. This is for hosts with one
    /// runtime per boot ([`TaskCleanup::Hold`]). Call it in this host's context, before or right after the boot's runtime
    /// is dropped.
    pub fn drop_tasks(&self) {
        let bodies = self.shared.tasks().take_futures();
        drop(bodies);
    }

    /// Suspends all tasks of the running boot.
    pub fn pause(&self) {
        if let Some(gate) = &lock(&self.shared.boot_state).gate {
            gate.pause();
        }
    }

    /// Resumes the tasks that `pause` suspended.
    pub fn resume(&self) {
        let gate = lock(&self.shared.boot_state).gate.clone();
        if let Some(gate) = gate {
            gate.resume();
        }
    }

    /// Suspends one task until `duration` from now, while all others keep running. `role` selects one of the roles that
    /// have ever had a task, modulo their number. After `polls` more polls of that role's tasks, the next one to be polled
    /// is suspended, so it can be a short-lived task, or one in the middle of its work.
    pub fn stall_task(&self, role: usize, polls: u64, duration: Duration) {
        let until = self.sim_time() + duration;
        self.shared.tasks().arm_stall(role, polls, until);
    }

    /// Holds tasks for 10 to 640 ms at random polls and calls of `Io::chaos`, until `duration` from now. `seed` selects
    /// the roles and sites. With `late_start`, it instead holds new tasks for that long before their first poll.
    pub fn jitter(&self, seed: u64, late_start: Option<Duration>, duration: Duration) {
        let until = self.sim_time() + duration;
        self.shared.tasks().jitter = Some(super::jitter::Jitter::new(seed, late_start, until));
    }

    /// Returns the number of boots so far.
    pub fn boot_count(&self) -> u64 {
        lock(&self.shared.boot_state).boots
    }

    /// Returns the panic messages of this host's tasks, oldest first.
    pub fn panics(&self) -> Vec<String> {
        lock(&self.shared.boot_state).panics.clone()
    }

    /// Waits until a task has panicked.
    pub async fn wait_for_panic(&self) {
        loop {
            let told = self.shared.died.notified();
            if !lock(&self.shared.boot_state).panics.is_empty() {
                return;
            }
            told.await;
        }
    }
}

impl SimHost {
    /// Injects a fault. It takes effect immediately, or at the operation that it specifies.
    pub fn inject(&self, fault: Fault) {
        if fault != Fault::Free {
            self.trace_text("host.inject", || format!("{fault:?}"));
        }
        let now_ns = self.shared.clock.sim_ns();
        self.shared.disk().inject(fault, now_ns);
    }

    /// Like [`Fault::On`] for any file, but counts only the operations of tasks with the role `task`. This reaches rare
    /// work on files that other tasks use all the time.
    pub fn fail_in_task(&self, task: &str, op: crate::DiskOp, after: u64, fault: OpFault) {
        let (target, task) = (Target::Any, Some(task.to_owned()));
        self.shared.disk().faults.push(ArmedFault { op, target, after, fault, task });
    }

    /// Cancels all scheduled faults and crashes, and returns a full, slow or stalled disk to normal.
    pub fn clear_faults(&self) {
        self.shared.disk().clear_faults();
        self.shared.tasks().jitter = None;
    }

    /// Shifts the wall clock by `by_ms` milliseconds, which may be negative.
    pub fn clock_jump(&self, by_ms: i64) {
        self.shared.clock.jump(by_ms);
    }

    /// Sets the drift of the monotonic and wall clocks, in parts per million within ±500. Positive values run fast.
    pub fn clock_drift(&self, ppm: i32) {
        self.shared.clock.set_drift(ppm);
    }

    /// Stops the wall clock for a while; it catches up afterwards.
    pub fn clock_freeze(&self, duration: Duration) {
        self.shared.clock.freeze_wall(duration);
    }

    /// Replaces the disk by an empty one. A running boot is killed.
    pub fn wipe(&self) {
        self.kill();
        self.trace_text("host.wipe", String::new);
        let mut disk = self.shared.disk();
        disk.tree = Tree::new();
    }

    /// Exchanges the disks of two machines. Running boots are killed.
    pub fn swap_disks(&self, other: &Self) {
        self.kill();
        other.kill();
        let own = std::mem::replace(&mut self.shared.disk().tree, Tree::new());
        let theirs = std::mem::replace(&mut other.shared.disk().tree, own);
        self.shared.disk().tree = theirs;
    }

    /// Returns the time since the start of the simulation.
    pub fn sim_time(&self) -> Duration {
        Duration::from_nanos(self.shared.clock.sim_ns())
    }

    /// Returns this machine's in-memory network, for clients that outlive its boots.
    pub fn net(&self) -> MemNet {
        MemNet::new(Arc::clone(&self.shared.sockets))
    }
}

/// Methods that let tests and checkers read and modify the disk directly, without latency or random faults.
impl SimHost {
    /// Returns the durable contents of a file, or `None` if the file has no durable directory entry.
    pub fn durable_image(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let disk = self.shared.disk();
        let node = disk.tree.find_durable(path.as_ref()).ok()?;
        Some(disk.tree.file(node)?.durable().to_vec())
    }

    /// Reads durable bytes at `offset` into `buf`, with zeros past the end. Returns the file's durable length, or
    /// `None` if its name is not durable.
    pub fn read_durable(&self, path: impl AsRef<Path>, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let disk = self.shared.disk();
        let node = disk.tree.find_durable(path.as_ref()).ok()?;
        let image = disk.tree.file(node)?.durable();
        image.read(offset, buf);
        Some(image.len())
    }

    /// Like [`read_durable`](Self::read_durable), but the contents and length include unsynced changes.
    pub fn read_current(&self, path: impl AsRef<Path>, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let disk = self.shared.disk();
        let node = disk.tree.find(path.as_ref()).ok()?;
        let image = disk.tree.file(node)?.current();
        image.read(offset, buf);
        Some(image.len())
    }

    /// Returns the contents of a file as processes see them, including unsynced changes.
    pub fn current_image(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let disk = self.shared.disk();
        let node = disk.tree.find(path.as_ref()).ok()?;
        Some(disk.tree.file(node)?.current().to_vec())
    }

    /// Returns the absolute path and length of every file, including unsynced changes, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.shared.disk().files()
    }

    /// Flips one bit on the device and in the cache; false if there is no such byte.
    pub fn flip_bit(&self, path: impl AsRef<Path>, offset: u64, bit: u8) -> bool {
        self.trace_corruption(path.as_ref(), offset);
        self.modify_file(path.as_ref(), |file| {
            let flipped = file.flip_bit(offset, bit);
            file.evict(offset, 1);
            flipped
        })
    }

    fn trace_corruption(&self, path: &Path, offset: u64) {
        self.trace_text("host.corrupt", || format!("path={} offset={offset}", path.display()));
    }

    /// Durably truncates a file or extends it with zeros. Returns false if it does not exist.
    pub fn truncate_file(&self, path: impl AsRef<Path>, len: u64) -> bool {
        self.trace_corruption(path.as_ref(), len);
        self.modify_file(path.as_ref(), |file| {
            file.force_len(len);
            true
        })
    }

    /// Overwrites bytes in a file's durable contents. Reads still return any unsynced writes to that range. Returns
    /// false if the file does not exist or the range exceeds its durable length.
    pub fn overwrite(&self, path: impl AsRef<Path>, offset: u64, bytes: &[u8]) -> bool {
        self.trace_corruption(path.as_ref(), offset);
        let len = super::num::len_u64(bytes);
        self.modify_file(path.as_ref(), |file| {
            if offset.saturating_add(len) > file.durable().len() {
                return false;
            }
            file.overwrite_device(offset, bytes);
            file.evict(offset, len);
            true
        })
    }

    fn modify_file(&self, path: &Path, with: impl FnOnce(&mut Inode) -> bool) -> bool {
        self.shared.disk().file_at(path).is_some_and(with)
    }

    /// Durably removes a file or an empty directory. Returns whether it was removed.
    pub fn remove_file(&self, path: impl AsRef<Path>) -> bool {
        let mut disk = self.shared.disk();
        let seq = disk.next_seq();
        let removed = disk.tree.remove(seq, path.as_ref()).is_ok();
        disk.tree.sync_ancestors(path.as_ref());
        disk.tree.collect_garbage();
        removed
    }

    /// Durably creates a directory and its missing ancestors.
    pub fn make_dir(&self, path: impl AsRef<Path>) {
        let mut disk = self.shared.disk();
        let dirs: Vec<&Path> = path.as_ref().ancestors().collect();
        for dir in dirs.into_iter().rev() {
            let seq = disk.next_seq();
            // Ignore errors, because most ancestors already exist.
            disk.tree.create_dir(seq, dir).unwrap_or_default();
        }
        disk.tree.sync_ancestors(path.as_ref());
    }

    /// Durably creates or overwrites a file, and creates its missing parent directories.
    pub fn put_file(&self, path: impl AsRef<Path>, bytes: &[u8]) {
        let path = path.as_ref();
        self.make_dir(path.parent().unwrap_or(Path::new("/")));
        let mut disk = self.shared.disk();
        let seq = disk.next_seq();
        disk.tree.create_file(seq, path).ok();
        if let Some(file) = disk.file_at(path) {
            file.replace(bytes);
        }
        disk.tree.sync_ancestors(path);
    }
}

#[cfg(test)]
mod tests;
