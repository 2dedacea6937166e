//! The last resort once a majority is lost for good: what is left of a cluster becomes the directory of one server.
//!
//! Of each bucket the most advanced log among the directories that are left is taken, whole: its last entries may have been
//! answered although no copy here knows it. The directory forgets its cluster, so no node of that one ever meets it. While
//! this is at work the [record](crate::membership::record) says so, and no server starts there.

use std::path::{Path, PathBuf};

use sierradb::replica::{LogStart, Members, Membership, Order, ReplicaEntry, ReplicaLog, Standing};
use sierradb::{Database, OpenError, ReadError};
use sierradb_io::{DiskError, Io};

use crate::limits::FETCH_BYTES;
use crate::membership::record::{Record, RecordError};

/// Why nothing was recovered, or not all.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum RecoveryError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{cause}")]
    Failed { cause: String },
    #[error("{dir} is no data directory of a cluster's node", dir = dir.display())]
    NoMember { dir: PathBuf },
    #[error("{dir} is of another cluster", dir = dir.display())]
    OtherCluster { dir: PathBuf },
}

impl From<RecordError> for RecoveryError {
    fn from(error: RecordError) -> Self {
        Self::Failed { cause: error.to_string() }
    }
}

/// What is left of one bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Salvage {
    /// Its number.
    pub bucket: u16,
    /// The directory with its most advanced log; `None` if none has any.
    pub source: Option<PathBuf>,
    /// The last entry of that log.
    pub last: u64,
    /// The last entry that is known to be committed. Nobody can prove those behind it.
    pub committed: u64,
    /// The last entry that is known to have been committed, if that log ends before it: it was being copied, or is damaged.
    pub reached: Option<u64>,
    /// Whether that log is of a learner, or of a replica that was removed: appends did not wait for it.
    pub is_bystander: bool,
    /// Why that log may have gone on.
    pub damage: Option<String>,
}

/// Directories of a cluster that has lost its majority, open and not served.
pub struct Recovery {
    io: Io,
    /// First the one that is recovered.
    remains: Vec<Remains>,
}

/// One of them.
struct Remains {
    dir: PathBuf,
    record: Record,
    database: Database,
    logs: Vec<(ReplicaLog, LogStart)>,
}

impl Recovery {
    /// Opens `dir`, which may be recovered, and `others`, which are only read. A torn end is cut in each, as by any start.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub async fn open(io: &Io, dir: &Path, others: &[PathBuf]) -> Result<Self, RecoveryError> {
        let mut recovery = Self { io: io.clone(), remains: Vec::new() };
        for dir in [dir].into_iter().chain(others.iter().map(PathBuf::as_path)) {
            let identity = recovery.remains.first().map(|first| first.record.identity());
            match Remains::open(io, dir, identity).await {
                Ok(remains) => recovery.remains.push(remains),
                Err(error) => {
                    recovery.close().await;
                    return Err(error);
                }
            }
        }
        Ok(recovery)
    }

    /// What each bucket would hold.
    pub fn salvage(&self) -> Vec<Salvage> {
        let count = self.remains.first().map_or(0, |first| first.database.bucket_count());
        let of = |bucket| {
            let best = self.best(bucket).and_then(|at| self.remains.get(at));
            let start = best.and_then(|it| it.log(bucket)).map(|(_, start)| start);
            let all = self.remains.iter().filter_map(|it| it.log(bucket));
            let last = start.map_or(1, |start| start.last.0);
            let members =
                all.clone().map(|(log, _)| log.members_at_start()).max_by_key(|it| it.index);
            let committed = all.map(|(_, start)| start.committed).max().unwrap_or(1);
            let reached = members.map_or(1, |members| members.index).max(committed);
            let is_out = |(start, members): (&LogStart, &Membership)| {
                !members.voters.is_empty()
                    && start.replica != 0
                    && !members.voters.contains(&start.replica)
            };
            Salvage {
                bucket,
                source: best.map(|it| it.dir.clone()),
                last,
                committed: committed.min(last),
                reached: (reached > last).then_some(reached),
                is_bystander: start.zip(members).is_some_and(is_out),
                damage: start.and_then(|start| match &start.standing {
                    Standing::Damaged { cause } => Some(cause.clone()),
                    Standing::Sound | Standing::Forgotten => None,
                }),
            }
        };
        (0..count).map(of).collect()
    }

    /// Makes the first directory that of a server which is alone, with that. A bucket that nobody has begins empty.
    ///
    /// # Errors
    /// [`RecoveryError`]; it can be repeated, and until then no server starts there.
    pub async fn carry_out(mut self) -> Result<(), RecoveryError> {
        let done = self.take_all().await;
        let (io, dir) = (self.io.clone(), self.remains.first().map(|first| first.dir.clone()));
        self.close().await;
        done?;
        Ok(Record::remove(&io, &dir.unwrap_or_default()).await?)
    }

    /// Releases all directories.
    pub async fn close(self) {
        for remains in self.remains {
            remains.database.close().await;
        }
    }

    /// Which of them has the most advanced log of a bucket; of equal ones the first. A later term alone does not make one
    /// so: an earlier entry may have been committed later still.
    fn best(&self, bucket: u16) -> Option<usize> {
        let logs = || {
            self.remains.iter().enumerate().filter_map(|(at, it)| Some((at, &it.log(bucket)?.1)))
        };
        let (_, surest) = logs().max_by_key(|(_, start)| start.committed)?;
        let holds_all = |start: &LogStart| {
            let terms = term_of(start, surest.committed).zip(term_of(surest, surest.committed));
            start.last.0 >= surest.committed && terms.is_none_or(|(own, sure)| own == sure)
        };
        let end =
            |(at, start): &(usize, &LogStart)| (start.last.1, start.last.0, std::cmp::Reverse(*at));
        logs().filter(|(_, start)| holds_all(start)).max_by_key(end).map(|(at, _)| at)
    }

    async fn take_all(&mut self) -> Result<(), RecoveryError> {
        let plan: Vec<_> =
            self.salvage().into_iter().map(|it| (self.best(it.bucket), it)).collect();
        let Some((own, others)) = self.remains.split_first_mut() else { return Ok(()) };
        own.record.begin_recovery();
        own.record.store(&self.io, &own.dir).await?;
        own.logs.clear();
        for (best, Salvage { bucket, last, .. }) in plan {
            // Changes of the old cluster are passed over.
            let members = Membership { index: last, ..Membership::first(vec![1]) };
            let log = own.database.add_replica(bucket, 1, members).await?;
            let start = log.take_start().ok_or(OpenError::Interrupted)?;
            let source = best.and_then(|at| others.get(at.checked_sub(1)?)?.log(bucket));
            match source {
                Some(source) => copy(source, (&log, &start)).await?,
                None => log.commit(start.last.0),
            }
        }
        Ok(())
    }
}

impl Remains {
    async fn open(
        io: &Io,
        dir: &Path,
        identity: Option<uuid::Uuid>,
    ) -> Result<Self, RecoveryError> {
        let no_member = || RecoveryError::NoMember { dir: dir.to_owned() };
        let options = Database::sizes_of(io, dir).await?.ok_or_else(no_member)?;
        let record =
            Record::load(io, dir).await?.filter(Record::is_formed).ok_or_else(no_member)?;
        if identity.is_some_and(|identity| identity != record.identity()) {
            return Err(RecoveryError::OtherCluster { dir: dir.to_owned() });
        }
        let members = Members { own: 0, voters: std::collections::BTreeMap::new() };
        let (database, logs) =
            Database::open_all_replicas(io.clone(), dir, options, members).await?;
        let logs = logs.into_iter().filter_map(|log| log.take_start().map(|it| (log, it)));
        Ok(Self { dir: dir.to_owned(), record, database, logs: logs.collect() })
    }

    fn log(&self, bucket: u16) -> Option<&(ReplicaLog, LogStart)> {
        self.logs.iter().find(|(log, _)| log.bucket_id() == bucket)
    }
}

/// The term of an entry in a log; `None` if damage hides it.
fn term_of(start: &LogStart, index: u64) -> Option<u64> {
    start.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
}

/// Gives a log all that a more advanced one holds behind what it knows to be committed. Durable on return.
async fn copy(
    (source, whole): &(ReplicaLog, LogStart),
    (log, start): (&ReplicaLog, &LogStart),
) -> Result<(), RecoveryError> {
    let mut next = start.committed + 1;
    let is_damaged = start.standing != Standing::Sound;
    let mut order = Order {
        clears_damage: is_damaged,
        cut_from: (!start.open.is_empty()).then_some(next),
        ..Order::default()
    };
    for ticket in 1.. {
        let entries: Vec<ReplicaEntry> = match next <= whole.committed {
            true => source.fetch(next, whole.committed + 1, FETCH_BYTES).await?,
            false => whole.open.iter().filter(|entry| entry.index >= next).cloned().collect(),
        };
        let is_last = next > whole.committed;
        next = entries.last().map_or(next, |last| last.index + 1);
        let ends_repair = is_last && is_damaged;
        log.store(Order { ticket, entries, ends_repair, ..std::mem::take(&mut order) });
        log.stored(ticket - 1).await.map_err(|cause| RecoveryError::Failed { cause })?;
        log.commit(next - 1);
        if is_last {
            break;
        }
    }
    Ok(())
}
