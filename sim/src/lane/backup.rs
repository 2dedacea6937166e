//! The backup lane (5): backups and restores during appends, under the faults of lane 2. In half of the runs each machine has a database
//! of its own, in the others they are one cluster.
//!
//! Every machine keeps a mirror and restores it after each run, and often loses its power in the middle of either. Clients
//! send each event behind the answer to the one before, to any bucket, so a moment that is none shows.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb::backup::{BackupError, Moment, Origin, Pace, back_up, check, restore};
use sierradb::{
    AppendError, AppendResult, Database, DatabaseOptions, ExpectedVersion, NewEvent, OpenError,
    PartitionId, ReadRange, Soundness, StreamId, Transaction, VerifyOptions, verify,
};
use sierradb_cluster::{Beginning, Node, NodeOptions};
use sierradb_io::Prng;
use sierradb_io::sim::{CrashKind, CrashPoint, SimHost};
use uuid::Uuid;

use super::replica::{self, ReplicaSpec, Seat};
use crate::campaign::{Outcome, Tally};
use crate::oracle::moment::{Appends, Stored};
use crate::violation::{Checked, Violation, require};

const DIR: &str = "/data";
const MIRROR: &str = "/mirror";
const PARTITIONS: u16 = 6;
const CLIENTS: u64 = 2;

/// What outlives the machines.
#[derive(Default)]
struct Book {
    /// By database: one for a cluster, else one for each machine.
    appends: BTreeMap<usize, Appends>,
    /// By machine, the last moment that a backup has promised.
    promised: BTreeMap<usize, Moment>,
    /// By machine, where a restore of that moment has begun.
    restoring: BTreeMap<usize, PathBuf>,
    counts: BTreeMap<&'static str, u64>,
    violation: Option<Violation>,
}

/// One life of a machine.
struct Life<'a> {
    seat: Seat,
    book: &'a RefCell<Book>,
    /// Its number, and that of its database.
    machine: usize,
    database: usize,
    /// Names this life.
    key: u64,
}

/// What was drawn for a seed.
pub fn settings(seed: u64) -> String {
    format!("cluster: {}, {:?}", is_cluster(seed), spec(seed))
}

fn is_cluster(seed: u64) -> bool {
    seed % 2 == 1
}

fn spec(seed: u64) -> ReplicaSpec {
    let mut draw = Prng::new(seed ^ 0x6261_636b_7570_0005);
    let nodes = if is_cluster(seed) && draw.chance(1, 3) { 5 } else { 3 };
    ReplicaSpec::draw_on(seed, nodes, &mut draw)
}

fn options() -> DatabaseOptions {
    DatabaseOptions {
        partition_count: PARTITIONS,
        bucket_count: 3,
        segment_size_bytes: 64 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

/// Runs the seed once.
pub fn run(seed: u64, mutants: &BTreeSet<String>) -> Outcome {
    let spec = ReplicaSpec { mutants: mutants.clone(), ..spec(seed) };
    let (book, lives) = (RefCell::new(Book::default()), Cell::new(0_u64));
    let program = |seat: Seat| {
        let machine = usize::try_from(seat.link.local().0 - 1).unwrap_or(0);
        let database = if is_cluster(seed) { 0 } else { machine };
        let key = lives.replace(lives.get() + 1);
        Life { seat, book: &book, machine, database, key }.live(seed)
    };
    let outcome = replica::run(&spec, &(), program, |_| {
        let book = book.borrow();
        book.violation.clone().map_or(Ok(()), Err)?;
        require(book.counts.contains_key("calm backups"), "liveness", "no-backup", || {
            "no backup succeeded after the faults ended".to_owned()
        })
    });
    let mut counts = book.into_inner().counts;
    counts.insert("boots", outcome.boots);
    let result = outcome.result.map(|()| Tally { counts, marks: outcome.marks });
    Outcome { result, trace_hash: outcome.trace_hash, trace: Vec::new() }
}

impl Life<'_> {
    async fn live(self, seed: u64) {
        let stop = self.seat.stop.clone();
        if let Some(Err(violation)) = stop.run_until_cancelled(self.start(seed)).await {
            self.book.borrow_mut().violation.get_or_insert(violation);
        }
    }

    async fn start(&self, seed: u64) -> Checked {
        let Seat { io, link, nodes, .. } = &self.seat;
        let no_start = |cause: String| Violation::new("recovery", "no-start", cause);
        if !is_cluster(seed) {
            let database = Database::open_with(io.clone(), Path::new(DIR), options()).await;
            let database = database.map_err(|error| no_start(error.to_string()))?;
            return self
                .work(seed, database.clone(), async |it| database.append_events(it).await)
                .await;
        }
        let nodes = u16::try_from(nodes.len()).unwrap_or(u16::MAX);
        let options = NodeOptions::new(
            DIR.into(),
            options(),
            Beginning::Together { nodes, factor: 3, cluster: 1 },
        );
        let node = Node::start(io.clone(), link.clone(), options).await;
        let node = node.map_err(|error| no_start(error.to_string()))?;
        self.work(seed, node.clone(), async |it| node.append_events(it).await).await
    }

    /// Ends only with a violation.
    async fn work(
        &self,
        seed: u64,
        origin: impl Origin,
        append: impl AsyncFn(Transaction) -> Result<AppendResult, AppendError>,
    ) -> Checked {
        let draw = |number: u64| {
            Prng::new(seed ^ (self.key << 8 | number).wrapping_mul(0x9e37_79b9_7f4a_7c15))
        };
        let clients = (0..CLIENTS).map(|number| self.client(number, draw(number), &append));
        tokio::select! {
            biased; // clients never end
            _ = futures_util::future::join_all(clients) => Ok(()),
            broken = self.keep_mirror(origin, draw(CLIENTS)) => broken,
        }
    }

    async fn client(
        &self,
        client: u64,
        mut draw: Prng,
        append: &impl AsyncFn(Transaction) -> Result<AppendResult, AppendError>,
    ) {
        for number in 0_u64.. {
            if draw.chance(1, 6) {
                self.seat.io.sleep(Duration::from_millis(draw.below(1_500))).await;
            }
            let event_id = Uuid::from_u64_pair(self.key << 8 | client, number);
            let partition_key = Uuid::from_u64_pair(draw.next_u64(), draw.next_u64());
            let event = NewEvent {
                event_id,
                stream_id: StreamId::new(event_id.to_string()).expect("a valid id"),
                stream_version: ExpectedVersion::Any,
                event_name: "Placed".to_owned(),
                timestamp: 1,
                payload: vec![
                    u8::from(draw.chance(3, 4));
                    usize::try_from(draw.below(1_500)).unwrap_or(0)
                ],
                metadata: Vec::new(),
            };
            let partition = PartitionId::of_key(partition_key, PARTITIONS);
            let transaction =
                Transaction::new(partition_key, partition, [event]).expect("a valid transaction");
            self.appends(|appends| appends.sent(event_id));
            match append(transaction).await {
                Ok(it) => {
                    self.appends(|appends| {
                        appends.answered(event_id, (partition.get(), it.first_partition_sequence))
                    });
                    self.count("acks");
                }
                Err(_) => self.seat.io.sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn keep_mirror(&self, mut origin: impl Origin, mut draw: Prng) -> Checked {
        let io = &self.seat.io;
        self.look_at_remains().await?;
        loop {
            io.sleep(Duration::from_millis(draw.between(500, 4_000))).await;
            let (began, is_calm) = (self.appends(Appends::now), self.seat.calm.is_cancelled());
            self.may_lose_power(&mut draw);
            let moment =
                match back_up(io, &mut origin, Path::new(MIRROR), Pace::default(), &mut |_| {})
                    .await
                {
                    Ok(done) => done.moment,
                    Err(BackupError::Read(_) | BackupError::NoMoment) => {
                        self.count("refused");
                        continue;
                    }
                    Err(error) => {
                        return Err(Violation::new("backup", "failed", error.to_string()));
                    }
                };
            self.count(if is_calm { "calm backups" } else { "backups" });
            let dir = PathBuf::from(format!("/restored-{}-{began}", self.key));
            self.book.borrow_mut().promised.insert(self.machine, moment.clone());
            self.book.borrow_mut().restoring.insert(self.machine, dir.clone());
            self.may_lose_power(&mut draw);
            self.restore(&dir).await?;
            let stored = self.read_restored(&dir, &moment).await?;
            self.appends(|appends| appends.check_moment(&stored, began))?;
            self.forget_restored(&dir);
        }
    }

    fn may_lose_power(&self, draw: &mut Prng) {
        if !self.seat.calm.is_cancelled() && draw.chance(1, 5) {
            let kind = if draw.chance(3, 4) { CrashKind::Power } else { CrashKind::Kill };
            self.host().crash_at(CrashPoint::Completion(draw.between(1, 120)), kind);
        }
    }

    /// Whatever the last life was doing: what it has promised is there, and nothing that is half done passes for whole.
    async fn look_at_remains(&self) -> Checked {
        let io = &self.seat.io;
        let promised = self.book.borrow().promised.get(&self.machine).cloned();
        let moments = match check(io, Path::new(MIRROR), &mut |_| {}).await {
            Err(BackupError::NoBackup { .. }) => Vec::new(),
            checked => {
                checked.map_err(|error| Violation::new("backup", "unsound", error.to_string()))?
            }
        };
        let Some(promised) = promised else { return Ok(()) };
        require(moments.iter().any(|it| it.events == promised.events), "backup", "lost", || {
            format!("the mirror has {moments:?} but lost the completed backup {promised:?}")
        })?;
        let Some(dir) = self.book.borrow().restoring.get(&self.machine).cloned() else {
            return Ok(());
        };
        if let Ok(None) | Err(OpenError::Restoring { .. }) = Database::sizes_of(io, &dir).await {
            self.count("restores repeated");
            self.restore(&dir).await?;
        }
        let stored = self.read_restored(&dir, &promised).await?;
        self.appends(|appends| appends.check_moment(&stored, 0))?;
        self.forget_restored(&dir);
        Ok(())
    }

    /// What it leaves must verify.
    async fn restore(&self, dir: &Path) -> Checked {
        let io = &self.seat.io;
        let failed = |cause: String| Violation::new("backup", "not-restored", cause);
        restore(io, Path::new(MIRROR), dir, None, &mut |_| {})
            .await
            .map_err(|it| failed(it.to_string()))?;
        let report = verify(io, dir, VerifyOptions::default(), &mut |_| {})
            .await
            .map_err(|it| failed(it.to_string()))?;
        require(report.soundness == Soundness::Sound, "backup", "unverified", || {
            format!("{:?}", report.findings)
        })
    }

    /// The events of a restored directory, which must be another database, and have as many as `moment`.
    async fn read_restored(&self, dir: &Path, moment: &Moment) -> Result<Stored, Violation> {
        let io = &self.seat.io;
        let unread = |error: &dyn std::error::Error| {
            Violation::new("backup", "unreadable", error.to_string())
        };
        let database =
            Database::open_with(io.clone(), dir, options()).await.map_err(|it| unread(&it))?;
        require(database.identity() != moment.database, "backup", "same-history", || {
            "a restored database has the identity of the original".to_owned()
        })?;
        let mut stored = Stored::new();
        for partition in 0..PARTITIONS {
            let (mut next, mut has_more) = (0, true);
            while has_more {
                let read = database
                    .read_partition(PartitionId::new(partition), ReadRange::from(next, 10_000))
                    .await;
                let batch = read.map_err(|it| unread(&it))?;
                stored.extend(
                    batch.events.iter().map(|it| (it.event_id, (partition, it.partition_sequence))),
                );
                (next, has_more) = (next + batch.events.len() as u64, batch.has_more);
            }
        }
        database.close().await;
        require(stored.len() as u64 == moment.event_count(), "backup", "half-restored", || {
            format!("{} of {} events were restored", stored.len(), moment.event_count())
        })?;
        Ok(stored)
    }

    fn forget_restored(&self, dir: &Path) {
        self.book.borrow_mut().restoring.remove(&self.machine);
        for (path, _) in self.host().files().iter().filter(|(path, _)| path.starts_with(dir)) {
            self.host().remove_file(path);
        }
    }

    fn host(&self) -> &SimHost {
        self.seat.machines.get(self.machine).expect("it is one of them")
    }

    fn appends<T>(&self, with: impl FnOnce(&mut Appends) -> T) -> T {
        with(self.book.borrow_mut().appends.entry(self.database).or_default())
    }

    fn count(&self, what: &'static str) {
        *self.book.borrow_mut().counts.entry(what).or_default() += 1;
    }
}
