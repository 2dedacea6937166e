//! Simulates one embedded store that crashes and recovers repeatedly (`--lane disk`).
//!
//! A simulation is a series of boots. Each boot opens the store, checks the recovered state, runs clients, and ends
//! with a crash at any point (including startup and close), a kill or a clean close. The last boot has no faults: all
//! data is read back and compared with the model and with the output of the simulator's own log parser.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::{Database, DatabaseOptions, PartitionId, Preallocate};
use sierradb_io::sim::{CrashKind, Fault, SimHost, Survival};
use sierradb_io::{Prng, Site};

use super::{verify, world_sleep};
use crate::campaign::Tally;
use crate::config::{DiskSpec, Trouble};
use crate::oracle::fallbacks::{self, Cause};
use crate::oracle::ghost::Ghost;
use crate::oracle::{index_scan, recovery, space, syncs};
use crate::violation::{Checked, Violation};
use crate::watch::Watch;
use crate::workload::client::Client;
use crate::workload::judge::World;

/// The data directory on the simulated machine.
const DIR: &str = "/data";

/// Bytes that startup reads for the header of each segment.
const HEADER_READ_BYTES: u64 = 4 << 10;

/// Bytes that startup reads to find the last frame covered by a checkpoint. A longer frame is read again in full.
const LAST_FRAME_READ_BYTES: u64 = 4 << 10;

/// Allowance for extra reads during a frame scan, which reads in chunks and rereads where a frame crosses a chunk
/// boundary.
const SCAN_READS_BYTES: u64 = 256 << 10;

/// Number of events looked up by id when the final verification reopens the store for a second check.
const SECOND_LOOK_IDS: usize = 50;

/// Maximum number of attempts to open the store at the end of a simulation. Retries are needed because a fault that was
/// scheduled earlier may still trigger.
const LAST_OPENS: u32 = 12;

/// The time in which an idle store finishes its background work.
const IDLE_TIME: Duration = Duration::from_secs(3);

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
    pub fn tally(self) -> Tally {
        let counts = [
            ("boots", self.cycles),
            ("power-losses", self.power_losses),
            ("acks", self.acks),
            ("events", self.events),
            ("torn", self.torn),
        ];
        Tally { counts: counts.into(), marks: self.marks, ..Tally::default() }
    }
}

/// The state of a running simulation of an embedded store.
pub(super) struct Run<'a> {
    pub(super) spec: &'a DiskSpec,
    pub(super) world: World,
    pub(super) options: DatabaseOptions,
    pub(super) dir: PathBuf,
    pub(super) draw: Prng,
    report: Report,
    /// If `Some(n)`, a power loss interrupts sync number `n`, counting from when the store has opened.
    pub(super) torn_sync: Option<u64>,
    /// Whether the last boot ended by an orderly close.
    was_closed: bool,
}

/// Runs `spec` on `host` to completion.
///
/// # Errors
/// Returns the first violation.
pub async fn run(host: SimHost, spec: &DiskSpec) -> Checked<Report> {
    let mut run = Run::new(host, spec);
    let outcome = run.cycles().await;
    let report = Report {
        torn: run.world.host.mark_hits("recovery.torn_tail_zeroed"),
        marks: run.world.host.marks(),
        ..run.report
    };
    outcome.map(|()| report).map_err(|violation| Violation {
        detail: format!(
            "[{}, boot {}] {}",
            spec.trouble.name(),
            run.world.host.boots(),
            violation.detail
        ),
        ..violation
    })
}

impl<'a> Run<'a> {
    fn new(host: SimHost, spec: &'a DiskSpec) -> Self {
        let dir = PathBuf::from(DIR);
        host.put_file(dir.join("placeholder"), &[]);
        host.remove_file(dir.join("placeholder"));
        let world = World::new(host, &dir, spec.trouble, spec.buckets, spec.places());
        let draw = Prng::new(spec.seed ^ 0x6e65_6d65_7369_7321);
        let (options, report) = (options(spec), Report::default());
        Self { spec, world, options, dir, draw, report, torn_sync: None, was_closed: false }
    }

    async fn cycles(&mut self) -> Checked {
        for cycle in 0..self.spec.cycles {
            self.cycle(cycle).await?;
        }
        self.finish().await?;
        syncs::check(&self.world.host)?;
        let causes = [Cause::of(self.spec.trouble), vec![Cause::Restart]].concat();
        fallbacks::explained(&self.world.host.marks(), &causes)
    }

    /// Boots the host, opens the store, and runs the workload until the store crashes or closes.
    async fn cycle(&mut self, cycle: u32) -> Checked {
        self.damage_files();
        self.set_clock_back();
        let watch = Watch::default();
        let io = watch.listen(&self.world.host.boot());
        let (kind, closes) = self.arm_end();
        self.inject_errors(closes);
        let host = self.world.host.clone();
        let lives = async {
            let Some(db) = self.open(io, &watch).await? else { return Ok(()) };
            self.arm_torn_sync();
            self.work(&db, &watch, cycle).await?;
            if closes {
                db.close().await;
            }
            Ok(())
        };
        let ended = host.until_crash(lives).await;
        self.was_closed = matches!(ended, Some(Ok(()))) && closes;
        ended.unwrap_or(Ok(()))?;
        watch.check()?;
        let kind = self.after_faults(kind, &watch);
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
        self.boundary()
    }

    /// Occasionally sets the wall clock back while the store is down.
    fn set_clock_back(&self) {
        let key = self.world.host.boots().wrapping_mul(0x636c_6f63_6b21);
        let mut draw = Prng::new(self.spec.seed ^ key);
        if draw.chance(1, 6) {
            self.world.host.clock_jump(-i64::try_from(draw.below(60_000)).unwrap_or(0));
        }
    }

    /// Chooses how the boot ends. A store that is poisoned by a failed sync is usually restarted without a power loss,
    /// so that recovery sees data that exists only in the page cache.
    fn after_faults(&self, kind: CrashKind, watch: &Watch) -> CrashKind {
        let is_poisoned = (0..self.spec.buckets).any(|bucket| watch.is_poisoned(bucket));
        let key = self.world.host.boots().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let is_restarted = Prng::new(self.spec.seed ^ key).chance(7, 8);
        if is_poisoned && is_restarted && self.world.host.is_up() { CrashKind::Kill } else { kind }
    }

    /// After the host goes down, checks the durable log against the clients' history, and checks that sealed segments
    /// have their final length.
    fn boundary(&self) -> Checked {
        self.world.ledger.borrow_mut().crashed(self.world.host.boots());
        if self.world.trouble == Trouble::Lying {
            return Ok(());
        }
        let mut ghost = self.world.ghost.borrow_mut();
        ghost.advance(&self.world.host, &self.world.ledger.borrow())?;
        ghost.sealed_are_final(&self.world.host)
    }

    /// Opens the store. Returns `None` if opening fails and an injected fault can explain it.
    async fn open(&self, io: sierradb_io::Io, watch: &Watch) -> Checked<Option<Database>> {
        let is_bounded = self.spec.trouble == Trouble::Crashes;
        let read_limit = if is_bounded { self.start_limit() } else { u64::MAX };
        let opened = Database::open_with(io, &self.dir, self.options.clone()).await;
        let is_healthy = matches!(self.spec.trouble, Trouble::Crashes | Trouble::Derived);
        let db = match opened {
            Ok(db) => db,
            Err(error) => {
                if is_healthy {
                    recovery::opened(Some(&error.to_string()))?;
                }
                return Ok(None);
            }
        };
        if is_healthy {
            for (bucket, stats) in db.stats().buckets.iter().enumerate() {
                recovery::healthy(bucket, stats.refusing.as_deref())?;
            }
            recovery::bounded(watch.segment_bytes_read(), read_limit)?;
        }
        Ok(Some(db))
    }

    /// Returns the maximum number of segment bytes that the next startup may read.
    ///
    /// For a sealed segment, startup may read only the header. For an unsealed segment, it may also read the last
    /// frame, and the space after that frame twice (to look for frames and to classify the tail). After an unclean
    /// stop, it may read all frames of unsealed segments. An indexed segment counts as unsealed if no later segment has
    /// a frame, because it becomes active again when its successor's torn first batch is truncated.
    fn start_limit(&self) -> u64 {
        let ghost = self.world.ghost.borrow();
        let files = self.world.host.files();
        let mut limit = 0;
        for (path, len) in &files {
            let has_index = files.iter().any(|(other, _)| *other == path.with_extension("idx"));
            let number = path
                .file_stem()
                .and_then(|stem| stem.to_str())
                .and_then(|stem| stem.parse::<u64>().ok());
            let (true, Some(number)) = (path.extension().is_some_and(|ext| ext == "seg"), number)
            else {
                continue;
            };
            limit += HEADER_READ_BYTES;
            limit += match ghost.log_of(path) {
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
    async fn work(&self, db: &Database, watch: &Watch, cycle: u32) -> Checked {
        if self.spec.trouble == Trouble::Lying {
            self.nothing_beyond_the_log(db)?;
        }
        verify::heads(&self.world, db, watch).await?;
        let client = |number: u32| {
            let key = (u64::from(cycle) << 32) | u64::from(number);
            let draw = Prng::new(self.spec.seed ^ key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            Client::new(&self.world, db, watch, draw)
        };
        let clients = (0..self.spec.clients).map(|number| {
            let mut client = client(number);
            async move { client.work(self.spec.operations).await }
        });
        futures_util::future::try_join_all(clients).await?;
        if self.spec.trouble == Trouble::Full {
            self.fill(db, watch, &mut client(1_000)).await?;
        }
        Ok(())
    }

    /// Checks that recovery reports no sequence beyond the end of the log. The check runs only if the disk loses all
    /// data that it falsely reported as synced, so that a prefix of the log remains. Buckets with sealed segments are
    /// skipped, because startup trusts their index files.
    fn nothing_beyond_the_log(&self, db: &Database) -> Checked {
        if self.spec.machine.survival != Survival::Permille(0) {
            return Ok(());
        }
        let files = self.world.host.files();
        let is_index = |path: &Path| path.extension().is_some_and(|it| it == "idx");
        let ghost = self.world.ghost.borrow();
        let is_sealed = |partition: u16| {
            let dir = ghost.bucket_dir(partition % self.spec.buckets);
            files
                .iter()
                .any(|(path, _)| is_index(path) && dir.is_some_and(|it| path.starts_with(it)))
        };
        let stored = Ghost::count_seen(&self.dir, self.spec.buckets, &self.world.host);
        for partition in (0..self.spec.partitions).filter(|it| !is_sealed(*it)) {
            // Ignore errors, which are expected from a bucket that has detected corruption.
            if let Ok(Some(last)) = db.partition_sequence(PartitionId(partition)) {
                let found = stored.get(&partition).copied().unwrap_or(0);
                index_scan::start_claims(partition, last + 1, found)?;
            }
        }
        Ok(())
    }

    /// Fills the disk, continues the workload, frees the space, and checks that appends succeed again.
    async fn fill(&self, db: &Database, watch: &Watch, client: &mut Client<'_>) -> Checked {
        self.world.host.inject(Fault::Fill { free_bytes: 4_096 });
        *self.world.is_full.borrow_mut() = true;
        client.work(self.spec.operations).await?;
        // Give the store time to check the free space.
        world_sleep(Duration::from_secs(2)).await;
        client.work(2 * self.spec.operations).await?;
        self.world.host.inject(Fault::Free);
        world_sleep(Duration::from_secs(5)).await;
        *self.world.is_full.borrow_mut() = false;
        for bucket in 0..self.spec.buckets {
            if !watch.is_poisoned(bucket) {
                let refusing =
                    db.stats().buckets.get(usize::from(bucket)).and_then(|b| b.refusing.clone());
                space::append_works_again(bucket, refusing.as_deref())?;
            }
        }
        client.work(self.spec.operations / 2 + 1).await
    }

    /// Runs the final boots, which inject no new faults and read all data back.
    async fn finish(&mut self) -> Checked {
        for attempt in 0..LAST_OPENS {
            if attempt + 1 == LAST_OPENS {
                // Every attempt so far hit a previously armed fault. Clear the faults for the last attempt.
                self.world.host.heal();
            }
            let watch = Watch::default();
            let io = watch.listen(&self.world.host.boot());
            let Some(db) = self.open(io, &watch).await? else { continue };
            verify::everything(&self.world, &db, &watch, usize::MAX).await?;
            world_sleep(IDLE_TIME).await;
            db.close().await;
            self.was_closed = true;
            self.world.host.kill();
            self.boundary()?;
            // Open and verify again: the writes of the first recovery must not change the result of the second.
            if attempt + 1 < LAST_OPENS && self.spec.trouble == Trouble::Crashes {
                fallbacks::indexed(&self.world.host)?;
                fallbacks::saved(&self.world.host, &fallbacks::active_segments(&self.world.host))?;
                let marks = self.world.host.marks();
                let io = watch.listen(&self.world.host.boot());
                if let Some(db) = self.open(io, &Watch::default()).await? {
                    verify::everything(&self.world, &db, &watch, SECOND_LOOK_IDS).await?;
                    world_sleep(IDLE_TIME).await;
                    db.close().await;
                    fallbacks::reused(&self.world.host, &marks)?;
                }
                self.left_out().await?;
            }
            self.report.acks = self.world.ledger.borrow().acks;
            self.report.events = self.world.ghost.borrow().events().len() as u64;
            return Ok(());
        }
        if matches!(self.spec.trouble, Trouble::Rot | Trouble::Garbage | Trouble::Lying) {
            return Ok(());
        }
        recovery::opened(Some("every final attempt without faults failed"))
    }
}

fn options(spec: &DiskSpec) -> DatabaseOptions {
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
