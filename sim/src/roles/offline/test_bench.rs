//! The operator's machine, on which the offline tools run.
//!
//! It has its own runtime and clock, so the tools' long pauses and power losses do not advance the servers' simulated
//! time. Simulating idle servers for that long would cost more CPU than running the tools.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use sierradb_io::sim::{
    CrashKind, CrashPoint, Fault, MetadataOrder, OpFault, SimConfig, SimHost, Target,
};
use sierradb_io::{DiskOp, Io, Prng};

use super::check::{ensure_eq, violation};
use super::directory::Directory;
use crate::oracle::syncs;
use crate::roles::scratch::run_isolated;
use crate::violation::CheckResult;

/// The path of the directory that the tools work on.
pub(super) const DIR: &str = "/copy";

/// Sets of internal tuning parameters. One set is chosen at random, and its parameters are lowered to their minimum.
/// `index.run_inputs` is the number of index files per merge, and `verify.entries_per_pass` is the number of event ids
/// per pass of `verify`.
const KNOBS: [&[&str]; 4] = [
    &[],
    &["index.run_inputs"],
    &["index.run_inputs"],
    &["index.run_inputs", "verify.entries_per_pass"],
];

pub(super) fn dir() -> &'static Path {
    Path::new(DIR)
}

pub(super) struct TestBench {
    pub(super) host: SimHost,
    pub(super) io: Io,
    pub(super) rng: Prng,
    /// Descriptions of the changes made to the directory under test, for inclusion in violation messages.
    pub(super) actions: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    /// The result of checking the syncs on the earlier contents of the disk.
    synced: CheckResult,
}

pub(super) struct RunResult<T> {
    pub(super) result: CheckResult<T>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) trace_hash: u128,
}

/// Runs `work` on a new machine, and returns when it has ended.
pub(super) fn run<T: Send>(
    seed: u64,
    mutants: &BTreeSet<String>,
    work: impl AsyncFnOnce(&mut TestBench) -> CheckResult<T> + Send,
) -> RunResult<T> {
    let mut rng = Prng::new(seed);
    let config = SimConfig {
        sector_bytes: if rng.chance(1, 2) { 512 } else { 4_096 },
        metadata: if rng.chance(1, 2) { MetadataOrder::Journal } else { MetadataOrder::Loose },
        least_knobs: rng.pick(&KNOBS).copied().unwrap_or_default(),
        mutants: mutants.clone(),
        ..SimConfig::default()
    };
    let body = |host: SimHost| async move {
        let (io, actions, counts) = (host.boot(), Vec::new(), BTreeMap::new());
        let mut bench = TestBench { host, io, rng, actions, counts, synced: Ok(()) };
        let result = Box::pin(work(&mut bench)).await;
        let result = result.and_then(|it| bench.check_syncs().map(|()| it)).map_err(|mut found| {
            found.detail = format!("{}; after: {}", found.detail, bench.actions.join("; "));
            found
        });
        RunResult { result, counts: bench.counts, trace_hash: bench.host.trace_hash() }
    };
    run_isolated(seed, config, body).unwrap_or_else(|text| RunResult {
        result: Err(violation("panic", text)),
        counts: BTreeMap::new(),
        trace_hash: 0,
    })
}

impl TestBench {
    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn check_syncs(&self) -> CheckResult {
        self.synced.clone().and(syncs::check(&self.host))
    }

    /// Empties the disk, and puts `directory` at [`DIR`].
    pub(super) fn load(&mut self, directory: &Directory) {
        self.synced = self.check_syncs();
        self.host.clear_faults();
        self.host.wipe();
        self.io = self.host.boot();
        directory.write(&self.host, DIR);
    }

    pub(super) fn snapshot(&self) -> Directory {
        Directory::read(&self.host, DIR)
    }

    pub(super) fn require_unchanged(&self, code: &str, directory: &Directory) -> CheckResult {
        ensure_eq(code, self.snapshot().differences(directory), Vec::new())
    }

    pub(super) fn power_cycle(&mut self) {
        self.host.clear_faults();
        self.host.power_loss();
        self.io = self.host.boot();
    }

    /// Returns a random fault that fails an upcoming write, sync or rename. The caller injects it.
    pub(super) fn random_disk_error(&mut self) -> Fault {
        let ops = [DiskOp::Write, DiskOp::Sync, DiskOp::Rename, DiskOp::SyncDir];
        let op = self.rng.pick(&ops).copied().unwrap_or(DiskOp::Write);
        let fault = if op == DiskOp::Write { OpFault::NoSpace } else { OpFault::Eio };
        let fault = Fault::On { op, target: Target::Any, after: self.rng.below(4), fault };
        self.actions.push(format!("{fault:?}"));
        fault
    }

    /// Schedules a power loss or a disk error within the next `operations` disk operations. Late operations are
    /// favoured, because the tools do most of their reading before they write.
    pub(super) fn arm_interruption(&mut self, operations: u64) {
        let rng = &mut self.rng;
        let point = match rng.below(6) {
            0 => CrashPoint::Completion(rng.between(1, operations.max(1))),
            1 => CrashPoint::Sync(rng.between(1, 6)),
            2..5 => CrashPoint::Completion(operations.saturating_sub(rng.below(60)).max(1)),
            _ => {
                let fault = self.random_disk_error();
                return self.host.inject(fault);
            }
        };
        self.actions.push(format!("power loss at {point:?} of {operations}"));
        self.host.crash_at(point, CrashKind::Power);
    }
}
