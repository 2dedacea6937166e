//! Simulates one embedded store that crashes and recovers repeatedly (`--lane disk`).
//!
//! A simulation is a series of boots. Each boot opens the store, checks the recovered state, runs clients, and ends
//! with a crash at any point (including startup and close), a kill or a clean close. The last boot has no faults: all
//! data is read back and compared with the model and with the output of the simulator's own log parser.
//!
//! A run has up to 32 boots. Half of the runs then continue with `disk_jobs`.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, PartitionId, Preallocate};
use sierradb_io::sim::{CrashKind, Fault, SimHost, SurvivalRate, run_with};
use sierradb_io::{Prng, Site};

use super::everything::Options;
use super::replica::now_us;
use super::{disk_jobs, global_sleep, verify};
use crate::campaign::{Outcome, RunStats, panic_text};
use crate::config::{DiskSpec, FaultClass};
use crate::disk_observer::DiskObserver;
use crate::oracle::disk_log::DiskLog;
use crate::oracle::fallbacks::{self, Cause};
use crate::oracle::{full_disk, index_scan, recovery, syncs};
use crate::shrink::Shrinker;
use crate::trace::{Trace, TraceMode, keep_lines};
use crate::violation::{CheckResult, Violation};
use crate::workload::checks::Oracle;
use crate::workload::client::Client;

const DIR: &str = "/data";

/// Bytes that startup reads for the header of each segment.
const HEADER_READ_BYTES: u64 = 4 << 10;

/// Bytes that startup reads to find the last frame covered by a checkpoint. A longer frame is read again in full.
const LAST_FRAME_READ_BYTES: u64 = 4 << 10;

/// Allowance for extra reads during a frame scan, which reads in chunks and rereads where a frame crosses a chunk
/// boundary.
const SCAN_READS_BYTES: u64 = 256 << 10;

/// Number of events looked up by id when the final verification reopens the store for a second check.
const RECHECKED_IDS: usize = 50;

/// Maximum number of attempts to open the store at the end of a simulation. Retries are needed because a fault that was
/// scheduled earlier may still trigger.
const FINAL_OPEN_ATTEMPTS: u32 = 12;

/// The time in which an idle store finishes its background work.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// The parts of a [`DiskSpec`] that can shrink. The seed gives the rest, and the faults of each boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskPlan {
    pub(super) seed: u64,
    /// One number for each boot, which selects its requests.
    pub(super) boots: Vec<u32>,
    pub(super) clients: u32,
    pub(super) operations: u32,
}

impl DiskPlan {
    pub(super) fn generate(seed: u64) -> Self {
        let DiskSpec { cycles, clients, operations, .. } = DiskSpec::new(seed, &BTreeSet::new());
        Self { seed, boots: (0..cycles).collect(), clients, operations }
    }

    pub(super) fn spec(&self, options: &Options) -> DiskSpec {
        let mut spec = DiskSpec::new(self.seed, &options.mutants);
        if options.keeps_events {
            keep_lines(&mut spec.machine);
        }
        DiskSpec { clients: self.clients, operations: self.operations, ..spec }
    }

    pub(super) fn run(&self, options: &Options) -> Outcome {
        let (spec, mut machine) = (self.spec(options), None);
        let body = |host: SimHost| {
            machine = Some(host.clone());
            run(host, &spec, &self.boots)
        };
        let result =
            catch_unwind(AssertUnwindSafe(|| run_with(self.seed, spec.machine.clone(), body)))
                .unwrap_or_else(|it| Err(Violation::new("panic", "core", panic_text(it.as_ref()))));
        let lines = machine.as_ref().map(SimHost::trace_lines);
        Outcome {
            result: result.map(Report::into_stats),
            trace_hash: machine.as_ref().map_or(0, SimHost::trace_hash),
            end_us: machine.as_ref().map_or(0, now_us),
            requests: self.boots.len() * (self.clients * self.operations) as usize,
            events: Trace::new(TraceMode::Events).merge_host_traces(lines.as_slice()),
        }
    }

    pub(crate) fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        let Self { boots, clients, operations, .. } = shrinker.best.clone();
        shrinker.shrink_list(boots, |it, boots| it.boots = boots.to_vec());
        for count in 1..clients.max(operations) {
            shrinker.try_change(|it| it.clients = it.clients.min(count));
            shrinker.try_change(|it| it.operations = it.operations.min(count));
        }
    }
}

/// The statistics of one simulation of an embedded store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of completed boots.
    pub cycles: u64,
    /// Number of boots that ended in a power loss.
    pub power_losses: u64,
    /// Number of acknowledged appends.
    pub acks: u64,
    /// Number of durable events at the end of the simulation.
    pub events: u64,
    /// Number of torn tails that recovery found.
    pub torn: u64,
    /// How often each coverage mark (instrumented code location) was reached.
    pub marks: BTreeMap<Site, u64>,
}

impl Report {
    /// Converts the report to named counters.
    pub fn into_stats(self) -> RunStats {
        let counts = [
            ("boots", self.cycles),
            ("power-losses", self.power_losses),
            ("acks", self.acks),
            ("events", self.events),
            ("torn", self.torn),
        ];
        RunStats { counts: counts.into(), marks: self.marks, ..RunStats::default() }
    }
}

pub(super) struct DiskRun<'a> {
    pub(super) spec: &'a DiskSpec,
    pub(super) world: Oracle,
    pub(super) options: DatabaseOptions,
    pub(super) dir: PathBuf,
    pub(super) rng: Prng,
    report: Report,
    /// If `Some(n)`, a power loss interrupts sync number `n`, counting from when the store has opened.
    pub(super) torn_sync: Option<u64>,
    /// Whether the last boot ended by an orderly close.
    was_closed: bool,
}

async fn run(host: SimHost, spec: &DiskSpec, boots: &[u32]) -> CheckResult<Report> {
    let mut run = DiskRun::new(host, spec);
    let outcome = run.run_boots(boots).await;
    let torn = run.world.host.mark_hits("recovery.torn_tail_zeroed");
    let report = Report { torn, marks: run.world.host.marks(), ..run.report };
    outcome.map(|()| report).map_err(|violation| {
        let (class, boot) = (spec.trouble.name(), run.world.host.boot_count());
        Violation { detail: format!("[{class}, boot {boot}] {}", violation.detail), ..violation }
    })
}

impl<'a> DiskRun<'a> {
    fn new(host: SimHost, spec: &'a DiskSpec) -> Self {
        let dir = PathBuf::from(DIR);
        host.put_file(dir.join("placeholder"), &[]);
        host.remove_file(dir.join("placeholder"));
        let world = Oracle::new(host, &dir, spec.trouble, spec.buckets, spec.keyspace_size());
        let rng = Prng::new(spec.seed ^ 0x6e65_6d65_7369_7321);
        let (options, report) = (database_options(spec), Report::default());
        Self { spec, world, options, dir, rng, report, torn_sync: None, was_closed: false }
    }

    async fn run_boots(&mut self, boots: &[u32]) -> CheckResult {
        for &cycle in boots {
            self.run_boot(cycle).await?;
        }
        self.run_final_boots().await?;
        syncs::check(&self.world.host)?;
        let causes = [Cause::from_fault_class(self.spec.trouble), vec![Cause::Restart]].concat();
        fallbacks::check_explained(&self.world.host.marks(), &causes)?;
        // A deliberate bug must prove that its own checker works.
        if matches!(self.spec.trouble, FaultClass::Crashes | FaultClass::Derived)
            && self.spec.machine.mutants.is_empty()
        {
            Box::pin(disk_jobs::run(&self.world.host, self.options.clone(), self.spec.seed))
                .await?;
        }
        Ok(())
    }

    /// Boots the host, opens the store, and runs the workload until the store crashes or closes.
    async fn run_boot(&mut self, cycle: u32) -> CheckResult {
        self.corrupt_files();
        self.set_clock_back();
        let watch = DiskObserver::default();
        let io = watch.wrap_io(&self.world.host.boot());
        let (kind, closes) = self.choose_shutdown();
        self.inject_errors(closes);
        let host = self.world.host.clone();
        let lives = async {
            let Some(db) = self.open(io, &watch).await? else { return Ok(()) };
            self.arm_torn_sync();
            self.run_workload(&db, &watch, cycle).await?;
            if closes {
                db.close().await;
            }
            Ok(())
        };
        let ended = host.until_crash(lives).await;
        self.was_closed = matches!(ended, Some(Ok(()))) && closes;
        ended.unwrap_or(Ok(()))?;
        watch.check()?;
        let kind = self.choose_crash_kind(kind, &watch);
        if self.world.host.is_up() {
            match kind {
                CrashKind::Kill => self.world.host.kill(),
                CrashKind::Power => self.world.host.power_loss(),
            }
        }
        self.world.host.inject(Fault::Free);
        *self.world.is_full.borrow_mut() = false;
        self.report.cycles += 1;
        self.report.power_losses += u64::from(kind == CrashKind::Power);
        self.check_after_shutdown()
    }

    /// Occasionally sets the wall clock back while the store is down.
    fn set_clock_back(&self) {
        let key = self.world.host.boot_count().wrapping_mul(0x636c_6f63_6b21);
        let mut rng = Prng::new(self.spec.seed ^ key);
        if rng.chance(1, 6) {
            self.world.host.clock_jump(-i64::try_from(rng.below(60_000)).unwrap_or(0));
        }
    }

    /// Chooses how the boot ends. A store that is poisoned by a failed sync is usually restarted without a power loss,
    /// so that recovery sees data that exists only in the page cache.
    fn choose_crash_kind(&self, kind: CrashKind, watch: &DiskObserver) -> CrashKind {
        let is_poisoned = (0..self.spec.buckets).any(|bucket| watch.is_poisoned(bucket));
        let key = self.world.host.boot_count().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let is_restarted = Prng::new(self.spec.seed ^ key).chance(7, 8);
        if is_poisoned && is_restarted && self.world.host.is_up() { CrashKind::Kill } else { kind }
    }

    /// After the host goes down, checks the durable log against the clients' history, and checks that sealed segments
    /// have their final length.
    fn check_after_shutdown(&self) -> CheckResult {
        self.world.ledger.borrow_mut().record_crash(self.world.host.boot_count());
        if self.world.trouble == FaultClass::Lying {
            return Ok(());
        }
        let mut disk_log = self.world.disk_log.borrow_mut();
        disk_log.read_new_frames(&self.world.host, &self.world.ledger.borrow())?;
        disk_log.check_sealed_segments(&self.world.host)
    }

    /// Opens the store. Returns `None` if opening fails and an injected fault can explain it.
    async fn open(&self, io: sierradb_io::Io, watch: &DiskObserver) -> CheckResult<Option<Engine>> {
        let is_bounded = self.spec.trouble == FaultClass::Crashes;
        let read_limit = if is_bounded { self.startup_read_limit() } else { u64::MAX };
        // Only the reads of recovery count. Background tasks start after it, while the store still reads its features.
        let recoveries = || {
            self.world
                .host
                .marks()
                .into_iter()
                .find(|it| it.0.name() == "recovery.finished")
                .map(|it| it.1)
        };
        let (before, mut read_bytes) = (recoveries(), 0);
        let mut open = std::pin::pin!(Engine::open_with(io, &self.dir, self.options.clone()));
        let opened = std::future::poll_fn(|context| {
            if recoveries() == before {
                read_bytes = watch.segment_bytes_read();
            }
            open.as_mut().poll(context)
        })
        .await;
        let is_healthy = matches!(self.spec.trouble, FaultClass::Crashes | FaultClass::Derived);
        let db = match opened {
            Ok(db) => db,
            Err(error) => {
                if is_healthy {
                    recovery::check_opened(Some(&error.to_string()))?;
                }
                return Ok(None);
            }
        };
        if is_healthy {
            for (bucket, stats) in db.stats().buckets.iter().enumerate() {
                recovery::check_writable(bucket, stats.refusing.as_deref())?;
            }
            recovery::check_bytes_read(read_bytes, read_limit)?;
        }
        db.guard_stream_ids();
        Ok(Some(db))
    }

    /// Returns the maximum number of segment bytes that the next startup may read.
    ///
    /// For a sealed segment, startup may read only the header. For an unsealed segment, it may also read the last
    /// frame, and the space after that frame twice (to look for frames and to classify the tail). After an unclean
    /// stop, it may read all frames of unsealed segments. An indexed segment counts as unsealed if no later segment has
    /// a frame, because it becomes active again when its successor's torn first batch is truncated. It then
    /// stays unsealed until its index file is written again.
    fn startup_read_limit(&self) -> u64 {
        let disk_log = self.world.disk_log.borrow();
        let mut limit = 0;
        for (path, len) in &self.world.host.files() {
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let number = stem.and_then(|stem| stem.parse::<u64>().ok());
            let (true, Some(number)) = (path.extension().is_some_and(|ext| ext == "seg"), number)
            else {
                continue;
            };
            let has_index = disk_log.has_current_index(&self.world.host, path);
            limit += HEADER_READ_BYTES;
            limit += match disk_log.log_tip(path) {
                Some(log) if log.segment == number && self.was_closed => {
                    2 * len.saturating_sub(log.end) + LAST_FRAME_READ_BYTES + log.last_frame_len
                }
                Some(log) if has_index && number < log.segment => 0,
                _ if self.was_closed => 2 * len,
                _ => 2 * len + SCAN_READS_BYTES,
            };
        }
        limit
    }

    /// Verifies the recovered state, then runs the clients for one boot.
    async fn run_workload(&self, db: &Engine, watch: &DiskObserver, cycle: u32) -> CheckResult {
        if self.spec.trouble == FaultClass::Lying {
            self.check_recovered_ends(db)?;
        }
        verify::check_heads(&self.world, db, watch).await?;
        let client = |number: u32| {
            let key = (u64::from(cycle) << 32) | u64::from(number);
            let rng = Prng::new(self.spec.seed ^ key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            Client::new(&self.world, db, watch, rng)
        };
        let clients = (0..self.spec.clients).map(|number| {
            let mut client = client(number);
            async move { client.run(self.spec.operations).await }
        });
        futures_util::future::try_join_all(clients).await?;
        if self.spec.trouble == FaultClass::Full {
            self.test_full_disk(db, watch, &mut client(1_000)).await?;
        }
        Ok(())
    }

    /// Checks that recovery reports no sequence beyond the end of the log. The check runs only if the disk loses all
    /// data that it falsely reported as synced, so that a prefix of the log remains. Buckets with sealed segments are
    /// skipped, because startup trusts their index files.
    fn check_recovered_ends(&self, db: &Engine) -> CheckResult {
        if self.spec.machine.survival != SurvivalRate::Permille(0) {
            return Ok(());
        }
        let files = self.world.host.files();
        let is_index = |path: &Path| path.extension().is_some_and(|it| it == "idx");
        let disk_log = self.world.disk_log.borrow();
        let is_sealed = |partition: u16| {
            let dir = disk_log.bucket_dir(partition % self.spec.buckets);
            files
                .iter()
                .any(|(path, _)| is_index(path) && dir.is_some_and(|it| path.starts_with(it)))
        };
        let stored = DiskLog::count_visible(&self.dir, self.spec.buckets, &self.world.host);
        for partition in (0..self.spec.partitions).filter(|it| !is_sealed(*it)) {
            // Ignore errors, which are expected from a bucket that has detected corruption.
            if let Ok(Some(last)) = db.partition_sequence(PartitionId(partition)) {
                let found = stored.get(&partition).copied().unwrap_or(0);
                index_scan::check_recovered_len(partition, last + 1, found)?;
            }
        }
        Ok(())
    }

    /// Fills the disk, continues the workload, frees the space, and checks that appends succeed again.
    async fn test_full_disk(
        &self,
        db: &Engine,
        watch: &DiskObserver,
        client: &mut Client<'_>,
    ) -> CheckResult {
        self.world.host.inject(Fault::Fill { free_bytes: 4_096 });
        *self.world.is_full.borrow_mut() = true;
        client.run(self.spec.operations).await?;
        // Give the store time to check the free space.
        global_sleep(Duration::from_secs(2)).await;
        client.run(2 * self.spec.operations).await?;
        self.world.host.inject(Fault::Free);
        global_sleep(Duration::from_secs(5)).await;
        *self.world.is_full.borrow_mut() = false;
        for bucket in 0..self.spec.buckets {
            if !watch.is_poisoned(bucket) {
                let refusing =
                    db.stats().buckets.get(usize::from(bucket)).and_then(|b| b.refusing.clone());
                full_disk::check_append_resumed(bucket, refusing.as_deref())?;
            }
        }
        client.run(self.spec.operations / 2 + 1).await
    }

    /// Runs the final boots, which inject no new faults and read all data back.
    async fn run_final_boots(&mut self) -> CheckResult {
        for attempt in 0..FINAL_OPEN_ATTEMPTS {
            if attempt + 1 == FINAL_OPEN_ATTEMPTS {
                // Every attempt so far hit a previously armed fault. Clear the faults for the last attempt.
                self.world.host.clear_faults();
            }
            let watch = DiskObserver::default();
            let io = watch.wrap_io(&self.world.host.boot());
            let Some(db) = self.open(io, &watch).await? else { continue };
            verify::check_all_data(&self.world, &db, &watch, usize::MAX).await?;
            global_sleep(IDLE_TIME).await;
            db.close().await;
            self.was_closed = true;
            self.world.host.kill();
            self.check_after_shutdown()?;
            // Open and verify again: the writes of the first recovery must not change the result of the second.
            if attempt + 1 < FINAL_OPEN_ATTEMPTS && self.spec.trouble == FaultClass::Crashes {
                fallbacks::check_index_files_exist(&self.world.host)?;
                let active = fallbacks::active_segments(&self.world.host);
                fallbacks::check_saved(&self.world.host, &active)?;
                let marks = self.world.host.marks();
                let io = watch.wrap_io(&self.world.host.boot());
                if let Some(db) = self.open(io, &DiskObserver::default()).await? {
                    verify::check_all_data(&self.world, &db, &watch, RECHECKED_IDS).await?;
                    global_sleep(IDLE_TIME).await;
                    db.close().await;
                    fallbacks::check_reused(&self.world.host, &marks)?;
                }
                self.test_missing_bucket().await?;
            }
            self.report.acks = self.world.ledger.borrow().acks;
            self.report.events = self.world.disk_log.borrow().events().len() as u64;
            return Ok(());
        }
        if matches!(self.spec.trouble, FaultClass::Rot | FaultClass::Garbage | FaultClass::Lying) {
            return Ok(());
        }
        recovery::check_opened(Some("every final attempt without faults failed"))
    }
}

fn database_options(spec: &DiskSpec) -> DatabaseOptions {
    DatabaseOptions {
        partition_count: spec.partitions,
        bucket_count: spec.buckets,
        segment_size_bytes: spec.segment_size_bytes,
        append_buffer_count: spec.append_buffer_count,
        write_threads: Some(spec.write_threads),
        cache_capacity_bytes: spec.cache_capacity_bytes,
        cache_block_bytes: spec.cache_block_bytes,
        min_free_bytes: 1 << 20,
        preallocate: if spec.is_zeroed { Preallocate::Zero } else { Preallocate::Reserve },
        ..DatabaseOptions::default()
    }
}
