//! Fuzzes operations and crashes on the embedded store, using the same checkers as the `disk` simulation.
//!
//! A script boots one store repeatedly on a simulated disk. After each shutdown or crash, the simulator's own log
//! parser checks the durable data. At the end, all events are read back and compared with the reference model. The same
//! input always gives the same execution.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::slice::Iter;
use std::time::Duration;

use arbitrary::{Arbitrary, Unstructured};
use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, Preallocate};
use sierradb_io::sim::{
    CrashKind, CrashPoint, SectorWrites, SimConfig, SimHost, SurvivalRate, run_with,
};
use sierradb_io::{Io, Prng};
use sim::config::{DiskSpec, FaultClass};
use sim::disk_observer::DiskObserver;
use sim::lane::verify;
use sim::oracle::recovery;
use sim::violation::{CheckResult, Violation};
use sim::workload::checks::Oracle;
use sim::workload::client::Client;

use crate::appends::Appends;
use crate::script::{
    CorruptionKind, Crash, CrashTrigger, FileCorruption, Reopen, Scan, Script, Step, StopKind,
    StoreOptions,
};

const DIR: &str = "/data";
/// The maximum number of files to corrupt between two boots. Further corruptions in a fuzz script are ignored.
const MAX_CORRUPTIONS: usize = 8;
/// The sector size, which is the unit of a lost write.
const SECTOR_BYTES: u64 = 512;
/// The maximum number of attempts at the final verification of all events. Retries are needed because a crash that the
/// script scheduled earlier can interrupt the verification.
const MAX_FINAL_BOOTS: u32 = 3;

/// Decodes the input as a script and runs it.
///
/// # Panics
///
/// Panics if a checker finds a violation.
pub fn disk_ops(bytes: &[u8]) {
    if let Ok(script) = Script::arbitrary_take_rest(Unstructured::new(bytes)) {
        run_script(&script);
    }
}

/// Runs a fuzz script to its end. Returns the simulated machine, which has recorded the trace and the code paths
/// reached.
fn run_script(script: &Script) -> SimHost {
    let spec = spec(script);
    run_with(spec.seed, spec.machine.clone(), |host| async move {
        match Run::new(host.clone(), &spec, script.shape).execute(script).await {
            Ok(()) => host,
            Err(violation) => report_violation(&violation, script),
        }
    })
}

#[expect(clippy::panic, reason = "a fuzz target fails by panicking")]
fn report_violation(violation: &Violation, script: &Script) -> ! {
    panic!("{violation}\n{script:#?}")
}

/// The simulation state and database options of a running fuzz script.
struct Run {
    world: Oracle,
    options: DatabaseOptions,
}

impl Run {
    fn new(host: SimHost, spec: &DiskSpec, shape: StoreOptions) -> Self {
        let dir = Path::new(DIR);
        host.make_dir(dir);
        let world = Oracle::new(host, dir, spec.trouble, spec.buckets, spec.keyspace_size());
        let options = DatabaseOptions {
            partition_count: spec.partitions,
            bucket_count: spec.buckets,
            segment_size_bytes: spec.segment_size_bytes,
            cache_capacity_bytes: spec.cache_capacity_bytes,
            min_free_bytes: 0,
            preallocate: if shape.is_zeroed { Preallocate::Zero } else { Preallocate::Reserve },
            ..DatabaseOptions::default()
        };
        Self { world, options }
    }

    async fn execute(&self, script: &Script) -> CheckResult {
        let mut steps = script.steps.iter();
        while !steps.as_slice().is_empty() {
            let reopen = self.run_boot(&mut steps).await?;
            self.prepare_reboot(reopen)?;
        }
        for _ in 0..MAX_FINAL_BOOTS {
            if self.read_back().await? {
                return Ok(());
            }
        }
        recovery::check_opened(Some("the last lives ended by crashes that nobody ordered"))
    }

    /// Boots the store and runs steps until a [`Step::Reopen`], a crash or the end of the script.
    async fn run_boot<'s>(
        &self,
        steps: &mut Iter<'s, Step>,
    ) -> Result<Option<&'s Reopen>, Violation> {
        let watch = DiskObserver::default();
        let io = watch.wrap_io(&self.world.host.boot());
        let life = async {
            let db = self.open(io.clone()).await?;
            verify::check_heads(&self.world, &db, &watch).await?;
            let client = Client::new(&self.world, &db, &watch, Prng::new(0));
            for step in steps.by_ref() {
                if let Step::Reopen(reopen) = step {
                    if reopen.end == StopKind::Close {
                        db.close().await;
                    }
                    return Ok(Some(reopen));
                }
                self.step(step, &client, &io).await?;
                watch.check()?;
            }
            Ok(None)
        };
        let lived = self.world.host.until_crash(life).await;
        watch.check()?;
        lived.unwrap_or(Ok(None))
    }

    async fn open(&self, io: Io) -> Result<Engine, Violation> {
        let opened = Engine::open_with(io, Path::new(DIR), self.options.clone()).await;
        let db = opened.map_err(|error| {
            Violation::new("recovery", "not-opened", format!("{error}: {error:?}"))
        })?;
        db.guard_stream_ids();
        for (bucket, stats) in db.stats().buckets.iter().enumerate() {
            recovery::check_writable(bucket, stats.refusing.as_deref())?;
        }
        Ok(db)
    }

    async fn step(&self, step: &Step, client: &Client<'_>, io: &Io) -> CheckResult {
        let appends = Appends { world: &self.world, client };
        match step {
            Step::Append(append) => appends.submit_concurrently([append]).await,
            Step::Together(first, more) => {
                appends.submit_concurrently([first].into_iter().chain(more)).await
            }
            Step::Many(count, event) => appends.submit_many(*count, *event).await,
            Step::Again(nth) => appends.retry(*nth).await,
            Step::Conflict(nth) => appends.submit_conflicting(*nth).await,
            Step::ReadEvent(nth) => {
                let id = pick(self.world.ledger.borrow().ids(), *nth).copied();
                client.read_event(id.unwrap_or_default()).await.map(drop)
            }
            Step::ReadPartition(scan) => {
                let Scan { place, start, count, is_backward } = *scan;
                let (partition, _) = appends.stream(place);
                let (start, count) = (start.into(), usize::from(count).max(1));
                client.scan_partition(partition, start, count, is_backward).await.map(drop)
            }
            Step::ReadStream(scan) => {
                let Scan { place, start, count, is_backward } = *scan;
                let (start, count) = (start.into(), usize::from(count).max(1));
                let stream = appends.stream(place);
                client.scan_stream(&stream, start, count, is_backward).await.map(drop)
            }
            Step::Ends(place) => {
                let stream = appends.stream(*place);
                client.partition_end(stream.0)?;
                client.stream_end(&stream).await.map(drop)
            }
            Step::Wait(tens) => {
                let deadline = io.clock().now() + Duration::from_millis(10 * u64::from(*tens));
                io.clock().sleep_until(deadline).await;
                Ok(())
            }
            Step::CrashSoon(crash) => {
                self.arm_crash(*crash);
                Ok(())
            }
            Step::Reopen(_) => Ok(()), // handled by `run_boot`
        }
    }

    /// Stops the machine if it is still running, checks the disk, and injects the faults for the next boot.
    fn prepare_reboot(&self, reopen: Option<&Reopen>) -> CheckResult {
        let host = &self.world.host;
        match reopen.map_or(StopKind::PowerLoss, |reopen| reopen.end) {
            StopKind::Close | StopKind::Kill => host.kill(),
            StopKind::PowerLoss => host.power_loss(),
        }
        self.check_after_stop()?;
        let Some(reopen) = reopen else { return Ok(()) };
        reopen.losses.iter().take(MAX_CORRUPTIONS).for_each(|loss| self.corrupt_file(*loss));
        if let Some(crash) = reopen.crash {
            self.arm_crash(crash);
        }
        Ok(())
    }

    /// Records the shutdown in the model, checks the durable log against the model, and checks that sealed segments
    /// have their final length.
    fn check_after_stop(&self) -> CheckResult {
        let Oracle { host, ledger, disk_log, .. } = &self.world;
        ledger.borrow_mut().record_crash(host.boot_count());
        let mut disk_log = disk_log.borrow_mut();
        disk_log.read_new_frames(host, &ledger.borrow())?;
        disk_log.check_sealed_segments(host)
    }

    /// Checks that every event that was acknowledged or read is still stored. Returns false if a crash interrupts the
    /// check.
    async fn read_back(&self) -> Result<bool, Violation> {
        let watch = DiskObserver::default();
        let io = watch.wrap_io(&self.world.host.boot());
        let life = async {
            let db = self.open(io).await?;
            verify::check_all_data(&self.world, &db, &watch, usize::MAX).await?;
            db.close().await;
            Ok(true)
        };
        let lived = self.world.host.until_crash(life).await;
        watch.check()?;
        self.world.host.kill();
        self.check_after_stop()?;
        lived.unwrap_or(Ok(false))
    }

    fn arm_crash(&self, crash: Crash) {
        let kind = if crash.is_power_loss { CrashKind::Power } else { CrashKind::Kill };
        let nth = |count: u8| u64::from(count).max(1);
        let point = match crash.point {
            CrashTrigger::Operation(count) => CrashPoint::Completion(nth(count)),
            CrashTrigger::Sync(count) => CrashPoint::Sync(nth(count)),
            CrashTrigger::Torn(count) => CrashPoint::Unsynced(".seg", nth(count % 8)),
            CrashTrigger::Roll => CrashPoint::Mark("segment.roll", 1),
            CrashTrigger::Sealed => CrashPoint::Mark("segment.sealed", 1),
            CrashTrigger::Checkpoint => CrashPoint::Mark("checkpoint.extended", 1),
        };
        self.world.host.crash_at(point, kind);
    }

    fn corrupt_file(&self, loss: FileCorruption) {
        let host = &self.world.host;
        let is_derived =
            |path: &PathBuf| path.extension().is_some_and(|ext| ext == "idx" || ext == "ckp");
        let files: Vec<_> = host.files().into_iter().filter(|(path, _)| is_derived(path)).collect();
        let Some((path, len)) = pick(&files, loss.file) else { return };
        // It does not matter whether the fault changed the file.
        let _changed: bool = match loss.kind {
            CorruptionKind::Removed => host.remove_file(path),
            CorruptionKind::Cut(at) => {
                host.truncate_file(path, u64::from(at) % len.saturating_add(1))
            }
            CorruptionKind::Flipped(at, bit) => {
                host.flip_bit(path, u64::from(at) % len.max(&1), bit % 8)
            }
            CorruptionKind::Zeroed(sector) => {
                let sectors = (len / SECTOR_BYTES).max(1);
                host.overwrite(path, u64::from(sector) % sectors * SECTOR_BYTES, &[0; 512])
            }
        };
    }
}

/// Returns the item at `nth` modulo the length, or `None` if there are no items.
pub(crate) fn pick<T>(items: &[T], nth: u8) -> Option<&T> {
    items.get(usize::from(nth).checked_rem(items.len())?)
}

/// Returns the machine and database settings for a script.
fn spec(script: &Script) -> DiskSpec {
    let seed = u64::from(script.seed);
    let buckets = if script.shape.has_two_buckets { 2 } else { 1 };
    let is_cache_tiny = script.shape.is_cache_tiny;
    let machine = SimConfig::swarm(seed);
    DiskSpec {
        trouble: FaultClass::Derived,
        partitions: 2 * buckets,
        buckets,
        segment_size_bytes: 64 << 10,
        cache_capacity_bytes: if is_cache_tiny { 16 << 10 } else { 16 << 20 },
        keys: 4,
        streams: 3,
        machine: SimConfig {
            capacity_bytes: 1 << 30,
            survival: SurvivalRate::Drawn,
            sectors: SectorWrites::Atomic,
            // Disable disk latency if the cache is tiny. Each append then reads from every segment, so with latency, 64
            // appends would exceed the client timeout.
            latency: machine.latency.filter(|_| !is_cache_tiny),
            ..machine
        },
        ..DiskSpec::new(seed, &BTreeSet::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The input length in bytes, which is enough for a few dozen steps.
    const SCRIPT_LEN: usize = 1_500;

    fn script(seed: u64) -> Script {
        let mut bytes = vec![0; SCRIPT_LEN];
        Prng::new(seed).fill(&mut bytes);
        Script::arbitrary_take_rest(Unstructured::new(&bytes)).unwrap()
    }

    #[test]
    fn fuzz_script_trace_is_identical_for_equal_inputs_and_differs_otherwise() {
        let trace = |seed| run_script(&script(seed)).trace_hash();
        assert_eq!(trace(1), trace(1));
        assert_ne!(trace(1), trace(2));
    }

    #[test]
    fn random_scripts_exercise_segment_sealing_torn_write_recovery_and_index_rebuilds() {
        let hosts: Vec<_> = (0..sierradb_io::sim::search_size(20, 60))
            .map(|seed| run_script(&script(seed)))
            .collect();
        for mark in ["segment.sealed", "recovery.torn_tail_zeroed", "recovery.index_rebuilt"] {
            let hits: u64 = hosts.iter().map(|host| host.mark_hits(mark)).sum();
            assert!(hits > 0, "no script reaches {mark}");
        }
    }
}
