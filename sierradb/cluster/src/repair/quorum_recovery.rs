//! The last resort after a quorum is permanently lost: builds the directory of a single server from the surviving
//! directories.
//!
//! For each bucket, the most advanced log is taken whole: its last entries may have been acknowledged although no copy here
//! knows it. Every entry that is kept is [verified](super::integrity) first. The result is a new database, as after a restore:
//! it has a new id and a file `history`, and no node of the old cluster can meet it. While this is in progress, the
//! [record](crate::peers::cluster_file) says so, and no server starts there.
//!
//! `history` counts only entries that are known to be committed, because the lost nodes may have replaced later ones.

use std::path::{Path, PathBuf};

use sierradb::backup::Fork;
use sierradb::internal::Feature;
use sierradb::internal::replica::{
    LogStart, Membership, Order, ReplicaEntry, ReplicaLog, Standing,
};
use sierradb::repair::{RepairError, accept_log_end, renew_identity};
use sierradb::{OpenError, PartitionId, ReadError, VerifyError};
use sierradb_io::{DiskError, Io};
use uuid::Uuid;

use super::integrity::{
    Corruption, IntegrityReport, ProgressMeter, RecoveryProgress, ScanResult, fetch_committed,
    repair_holes, scan_segment,
};
use super::recovery_input::{RecoveryInput, term_of};
use crate::peers::{ClusterFile, ClusterFileError};

/// Why a recovery failed or did not finish.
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
    #[error("{dir} is not the data directory of a cluster node. Leave it out if it was started empty. If an earlier recovery has finished, it is that of a single-node server now", dir = dir.display())]
    NoMember { dir: PathBuf },
    #[error("{} belongs to a different cluster than {}; omit it", dir.display(), first.display())]
    OtherCluster { dir: PathBuf, first: PathBuf },
    #[error("{} and {} are the same directory; pass it once", first.display(), dir.display())]
    SameDirectory { dir: PathBuf, first: PathBuf },
    #[error("{} is in use by another process: stop all nodes of the cluster first", dir.display())]
    Running { dir: PathBuf },
    #[error(
        "{} and {} hold different histories of bucket {bucket}, starting at entry {index}; omit the one whose events you want to discard",
        first.display(), dir.display()
    )]
    Diverged { dir: PathBuf, first: PathBuf, bucket: u16, index: u64 },
    #[error(
        "{dir} has the longest log of a bucket, but that log is corrupt: {cause}. Either recover {dir} instead and pass the others with --with, or omit it",
        dir = dir.display()
    )]
    CorruptSource { dir: PathBuf, cause: String },
    #[error(transparent)]
    Verify(#[from] VerifyError),
    #[error(transparent)]
    Repair(#[from] RepairError),
}

impl From<ClusterFileError> for RecoveryError {
    fn from(error: ClusterFileError) -> Self {
        Self::Failed { cause: error.to_string() }
    }
}

/// The recoverable state of one bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketRecovery {
    /// The bucket number.
    pub bucket: u16,
    /// The directory with the bucket's most advanced log; `None` if no directory has a log for it.
    pub source: Option<PathBuf>,
    /// The last index of the source log.
    pub last: u64,
    /// The last index that is known to be committed. Later entries may or may not have been committed.
    pub committed: u64,
    /// The highest index that the bucket is known to have committed. Set only if the source log ends before that index,
    /// because the log was still being copied or is corrupt.
    pub reached: Option<u64>,
    /// Whether the source log belongs to a learner or a removed replica. Such a log may lack acknowledged events,
    /// because appends did not wait for it.
    pub is_non_voter: bool,
    /// Whether the source log is in the directory being recovered and has a corrupt tail, which `sierradb repair` must
    /// remove afterwards.
    pub ends_in_corruption: bool,
}

/// An offline recovery from the surviving directories of a cluster that has lost its majority.
pub struct QuorumRecovery {
    io: Io,
    /// The open directories. The first is the one being recovered.
    inputs: Vec<RecoveryInput>,
}

impl QuorumRecovery {
    /// Opens `dir`, the directory to recover, and `others`. Torn log tails are truncated in all of them, as at any
    /// startup. After that, only [`Self::repair_logs`] writes to `others`.
    ///
    /// # Errors
    /// Fails with a [`RecoveryError`] if a directory cannot be opened or does not match the others.
    pub async fn open(io: &Io, dir: &Path, others: &[PathBuf]) -> Result<Self, RecoveryError> {
        let mut recovery = Self { io: io.clone(), inputs: Vec::new() };
        for dir in [dir].into_iter().chain(others.iter().map(PathBuf::as_path)) {
            if let Err(error) = recovery.add_directory(dir).await {
                recovery.close().await;
                return Err(error);
            }
        }
        Ok(recovery)
    }

    async fn add_directory(&mut self, dir: &Path) -> Result<(), RecoveryError> {
        let input = RecoveryInput::open(&self.io, dir, &self.inputs).await?;
        self.inputs.push(input);
        let Some((added, earlier)) = self.inputs.split_last() else { return Ok(()) };
        for input in earlier {
            input.require_same_history(added).await?;
        }
        Ok(())
    }

    /// Restores the corrupt parts at which logs stop, in all directories, so that the intact entries after them are kept.
    /// As at the startup of a node, a log takes only copies that its own checksums prove. Call this before
    /// [`Self::plan`], unless nothing may be written. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error, or like [`Self::open`]. The directories are then closed, and the call can be repeated.
    pub async fn repair_logs(self) -> Result<Self, RecoveryError> {
        let repaired = repair_holes(&self.inputs).await;
        let dirs: Vec<PathBuf> = self.inputs.iter().map(|it| it.dir.clone()).collect();
        let Some((dir, others)) = dirs.split_first().filter(|_| repaired != Ok(false)) else {
            return Ok(self);
        };
        let io = self.io.clone();
        self.close().await;
        repaired?;
        // Opening also compares the histories again, now with the entries that the corruption had hidden.
        Self::open(&io, dir, others).await
    }

    /// Returns a warning for each input directory or replica that the running cluster would have refused.
    pub fn warnings(&self) -> Vec<String> {
        self.inputs.iter().flat_map(|input| input.warnings(&self.inputs)).collect()
    }

    /// Returns the state that each bucket would be recovered to.
    pub fn plan(&self) -> Vec<BucketRecovery> {
        let count = self.inputs.first().map_or(0, |first| first.database.bucket_count());
        let of = |bucket| {
            let best = self.best_input(bucket).and_then(|at| self.inputs.get(at));
            let start = best.and_then(|it| it.log(bucket)).map(|(_, start)| start);
            let all = self.inputs.iter().filter_map(|it| it.log(bucket));
            let last = start.map_or(1, |start| start.last.0);
            let members =
                all.clone().map(|(log, _)| log.members_at_start()).max_by_key(|it| it.index);
            let committed = all.map(|(_, start)| start.committed).max().unwrap_or(1);
            let reached = members.map_or(1, |members| members.index).max(committed);
            let past_corruption = self.inputs.iter().filter_map(|it| it.reached.get(&bucket));
            let reached = past_corruption.copied().fold(reached, u64::max);
            let is_out = |(start, members): (&LogStart, &Membership)| {
                !members.voters.is_empty()
                    && start.replica != 0
                    && !members.voters.contains(&start.replica)
            };
            BucketRecovery {
                bucket,
                source: best.map(|it| it.dir.clone()),
                last,
                committed: committed.min(last),
                reached: (reached > last).then_some(reached),
                is_non_voter: start.zip(members).is_some_and(is_out),
                ends_in_corruption: self.copy_source(bucket).is_none()
                    && best.is_some_and(|it| {
                        it.database.refusal(bucket).is_some() && it.reached.contains_key(&bucket)
                    }),
            }
        };
        (0..count).map(of).collect()
    }

    /// Checks every log entry that the recovery would keep for corruption, without changing anything.
    ///
    /// # Errors
    /// Fails on a disk error, or with [`RecoveryError::CorruptSource`] if no directory has an intact copy of an entry
    /// that must be copied.
    pub async fn verify(
        &self,
        on_progress: &mut (dyn FnMut(RecoveryProgress) + Send),
    ) -> Result<IntegrityReport, RecoveryError> {
        let mut integrity = IntegrityReport::default();
        let Some((own, others)) = self.inputs.split_first() else { return Ok(integrity) };
        let buckets = 0..own.database.bucket_count();
        let total_bytes =
            buckets.clone().map(|it| own.log_bytes(it) + self.bytes_to_copy(it)).sum();
        let progress = RecoveryProgress { done_bytes: 0, total_bytes };
        let mut meter = ProgressMeter { progress, on_progress };
        for bucket in buckets {
            let mut next = 2;
            if let Some((log, start)) = own.log(bucket) {
                next = start.committed + 1;
                for segment in log.segments() {
                    let scanned = match log.segment_repair(segment).await {
                        Some(segment_repair) => {
                            scan_segment(segment_repair.dry_run(), start, bucket, others).await?
                        }
                        None => ScanResult::Unrepairable(0),
                    };
                    let place =
                        |offset| Corruption { dir: own.dir.clone(), bucket, segment, offset };
                    match scanned {
                        ScanResult::Intact => {}

                        ScanResult::Repaired(offset) => integrity.repairable.push(place(offset)),
                        ScanResult::Unrepairable(offset) => {
                            integrity.unrepairable.push(place(offset))
                        }
                    }
                    meter.add(log.segment_bytes(segment));
                }
            }
            let Some(source) = self.copy_source(bucket) else { continue };
            while source.log(bucket).is_some_and(|(_, whole)| next <= whole.committed) {
                let own = own.log(bucket).map(|(log, _)| log);
                let entries = fetch_committed(source, bucket, next, own, others).await?;
                next = entries.last().map_or(next, |last| last.index + 1);
                meter.add(entries.iter().map(ReplicaEntry::stored_len).sum());
            }
        }
        Ok(integrity)
    }

    /// Converts the first directory to a single server, and returns its new database id. Repairs the corruption that
    /// [`Self::verify`] found repairable, and leaves the rest in place. A bucket that no directory holds starts empty.
    ///
    /// # Errors
    /// Fails with a [`RecoveryError`]. The recovery can be repeated, and until then no server starts in the directory.
    pub async fn run(
        mut self,
        integrity: &IntegrityReport,
        on_progress: &mut (dyn FnMut(RecoveryProgress) + Send),
    ) -> Result<Uuid, RecoveryError> {
        // Only a loss that the operator was told about counts as accepted.
        let mut shortened = self.plan();
        shortened.retain(|it| it.reached.is_some() && self.copy_source(it.bucket).is_some());
        let done = self.recover_buckets(integrity, on_progress).await;
        let (io, dir) = (self.io.clone(), self.inputs.first().map(|first| first.dir.clone()));
        self.close().await;
        done?;
        let dir = dir.unwrap_or_default();
        for BucketRecovery { bucket, last, .. } in shortened {
            accept_log_end(&io, &dir, bucket, last).await?;
        }
        let identity = renew_identity(&io, &dir).await?;
        ClusterFile::remove(&io, &dir).await?;
        Ok(identity)
    }

    /// Closes the database in each data directory, which releases the directory locks.
    pub async fn close(self) {
        for remains in self.inputs {
            remains.database.close().await;
        }
    }

    /// Returns the index in `inputs` of the first directory with the most advanced log of a bucket. Only logs that
    /// hold all committed entries qualify. The log with the highest last term may not, because an entry of an older
    /// term can be committed later.
    fn best_input(&self, bucket: u16) -> Option<usize> {
        let logs =
            || self.inputs.iter().enumerate().filter_map(|(at, it)| Some((at, &it.log(bucket)?.1)));
        let (_, surest) = logs().max_by_key(|(_, start)| start.committed)?;
        let holds_all = |start: &LogStart| {
            let terms = term_of(start, surest.committed).zip(term_of(surest, surest.committed));
            start.last.0 >= surest.committed && terms.is_none_or(|(own, sure)| own == sure)
        };
        let end =
            |(at, start): &(usize, &LogStart)| (start.last.1, start.last.0, std::cmp::Reverse(*at));
        logs().filter(|(_, start)| holds_all(start)).max_by_key(end).map(|(at, _)| at)
    }

    /// Returns the directory from which to copy a bucket's last entries, or `None` if the directory being recovered
    /// needs none.
    fn copy_source(&self, bucket: u16) -> Option<&RecoveryInput> {
        self.inputs.get(self.best_input(bucket).filter(|at| *at > 0)?)
    }

    fn bytes_to_copy(&self, bucket: u16) -> u64 {
        let own = self.inputs.first().map_or(0, |own| own.log_bytes(bucket));
        self.copy_source(bucket).map_or(0, |source| source.log_bytes(bucket).saturating_sub(own))
    }

    /// Returns the point at which the recovered database forks from the old database. Only entries known to be
    /// committed are common to both, because the lost nodes may have committed and served different entries after that
    /// point.
    async fn fork_point(&self, own: &RecoveryInput) -> Fork {
        let parent = own.record.database_id();
        // An earlier, interrupted recovery may have marked every entry that it kept as committed. So cap each
        // directory's watermarks at the fork point that the earlier recovery saved there.
        let mut limits = Vec::new();
        for input in &self.inputs {
            let earlier = Fork::load(&self.io, &input.dir).await;
            limits.push(earlier.filter(|fork| fork.parent == parent));
        }
        let next = |partition: u16| {
            let committed = |(input, limit): (&RecoveryInput, &Option<Fork>)| {
                let limit =
                    limit.as_ref().and_then(|it| it.next_sequences.get(usize::from(partition)));
                let watermark = input.database.watch_all().watermark(PartitionId::new(partition));
                limit.map_or(watermark, |limit| watermark.min(*limit))
            };
            self.inputs.iter().zip(&limits).map(committed).max().unwrap_or(0)
        };
        Fork { parent, next_sequences: (0..own.database.partition_count()).map(next).collect() }
    }

    async fn recover_buckets(
        &mut self,
        integrity: &IntegrityReport,
        on_progress: &mut (dyn FnMut(RecoveryProgress) + Send),
    ) -> Result<(), RecoveryError> {
        let Some(own) = self.inputs.first() else { return Ok(()) };
        let fork = self.fork_point(own).await;
        let plan: Vec<_> =
            self.plan().into_iter().map(|it| (self.best_input(it.bucket), it)).collect();
        let total_bytes = plan.iter().map(|(_, it)| self.bytes_to_copy(it.bucket)).sum();
        let progress = RecoveryProgress { done_bytes: 0, total_bytes };
        let mut meter = ProgressMeter { progress, on_progress };
        let Some((own, others)) = self.inputs.split_first_mut() else { return Ok(()) };
        // Enable redaction and trimming if any other directory has them enabled. Entries copied from there may be
        // redacted or trimmed, and the log records that enabled these features may have been lost with bucket 0.
        for feature in [Feature::Redaction, Feature::Trim] {
            if others.iter().any(|other| other.database.features().contains(feature)) {
                own.database.require_features(feature.into()).await?;
            }
        }
        // With the feature flag `compression`, copied logs are compressed too, so that they fit the same disk.
        own.database.compress_after(std::time::Duration::ZERO);
        repair_entries(own, others, integrity).await?;
        own.record.begin_recovery();
        own.record.store(&self.io, &own.dir).await?;
        fork.store(&self.io, &own.dir).await?;
        own.logs.clear();
        for (best, BucketRecovery { bucket, last, .. }) in plan {
            // Setting `index` to the last entry makes the replica ignore the old cluster's membership changes.
            let members = Membership { index: last, ..Membership::first(vec![1]) };
            let log = own.database.add_replica(bucket, 1, members).await?;
            let start = log.take_start().ok_or(OpenError::Interrupted)?;
            match best.and_then(|at| others.get(at.checked_sub(1)?)) {
                Some(source) => copy_entries(source, others, &log, &start, &mut meter).await?,
                None => log.commit(start.last.0),
            }
        }
        Ok(())
    }
}

/// Rewrites the corrupt entries of `own` that `others` have intact. Durable on return.
async fn repair_entries(
    own: &RecoveryInput,
    others: &[RecoveryInput],
    integrity: &IntegrityReport,
) -> Result<(), RecoveryError> {
    for place in integrity.repairable.iter().chain(&integrity.unrepairable) {
        let Some((log, start)) = own.log(place.bucket) else { continue };
        let scanned = match log.segment_repair(place.segment).await {
            Some(segment_repair) => {
                scan_segment(segment_repair, start, place.bucket, others).await?
            }
            None => ScanResult::Unrepairable(0),
        };
        if matches!(scanned, ScanResult::Unrepairable(_)) && integrity.repairable.contains(place) {
            return Err(RecoveryError::Failed { cause: format!("failed to repair {place}") });
        }
    }
    Ok(())
}

/// Copies all entries after the commit index of `log` from the more advanced `source`. Durable on return.
async fn copy_entries(
    source: &RecoveryInput,
    others: &[RecoveryInput],
    log: &ReplicaLog,
    start: &LogStart,
    meter: &mut ProgressMeter<'_>,
) -> Result<(), RecoveryError> {
    let bucket = log.bucket_id();
    let Some((_, whole)) = source.log(bucket) else { return Ok(()) };
    let mut next = start.committed + 1;
    let is_damaged = start.standing != Standing::Sound;
    let cut_from = (!start.open.is_empty()).then_some(next);
    let mut order = Order { clears_damage: is_damaged, cut_from, ..Order::default() };
    for ticket in 1.. {
        let entries: Vec<ReplicaEntry> = match next <= whole.committed {
            true => fetch_committed(source, bucket, next, Some(log), others).await?,
            false => whole.open.iter().filter(|entry| entry.index >= next).cloned().collect(),
        };
        let is_last = next > whole.committed;
        next = entries.last().map_or(next, |last| last.index + 1);
        meter.add(entries.iter().map(ReplicaEntry::stored_len).sum());
        let ends_repair = is_last && is_damaged;
        log.submit(Order { ticket, entries, ends_repair, ..std::mem::take(&mut order) });
        log.stored(ticket - 1).await.map_err(|cause| RecoveryError::Failed { cause })?;
        log.commit(next - 1);
        if is_last {
            break;
        }
    }
    Ok(())
}
