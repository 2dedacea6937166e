//! The data directories that a [recovery](super::quorum_recovery) reads: opens them, refuses those that cannot be combined, and
//! warns of those that the cluster would not have accepted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sierradb::internal::Engine;
use sierradb::internal::replica::{LogStart, Members, ReplicaLog, Standing};
use sierradb::{DatabaseOptions, OpenError, VerifyDepth, VerifyOptions, verify};
use sierradb_io::{Io, NodeId};

use super::RecoveryError;
use super::compare_logs::{Comparison, LogPair};
use crate::base::{node_index, node_of};
use crate::peers::ClusterFile;

/// An open data directory of a node that is stopped.
pub(super) struct RecoveryInput {
    pub(super) dir: PathBuf,
    pub(super) record: ClusterFile,
    pub(super) database: Engine,
    pub(super) logs: Vec<(ReplicaLog, LogStart)>,
    /// For each log with a corrupt tail, the highest index that it is known to have reached.
    pub(super) reached: BTreeMap<u16, u64>,
    has_key: bool,
}

impl RecoveryInput {
    /// Opens `dir`, which must be another directory of the same cluster as those in `opened`.
    pub(super) async fn open(io: &Io, dir: &Path, opened: &[Self]) -> Result<Self, RecoveryError> {
        let no_member = || RecoveryError::NoMember { dir: dir.to_owned() };
        let options = Engine::sizes_of(io, dir).await?.ok_or_else(no_member)?;
        let record = ClusterFile::load(io, dir).await.map_err(|error| RecoveryError::Failed {
            cause: format!(
                "{}: {error}. Keep this directory, and recover the others without it",
                dir.display()
            ),
        })?;
        let record = record.filter(ClusterFile::has_cluster).ok_or_else(no_member)?;
        if let Some(first) = opened.first().filter(|first| !is_same_cluster(&first.record, &record))
        {
            let first = first.dir.clone();
            return Err(RecoveryError::OtherCluster { dir: dir.to_owned(), first });
        }
        let has_key = io.disk().list(dir).await?.iter().any(|entry| entry.name == "node.key");
        let (mut database, mut logs) = match open_logs(io, dir, &options).await {
            Err(OpenError::Locked { dir }) => {
                return Err(match opened.iter().find(|it| it.record == record) {
                    Some(first) => RecoveryError::SameDirectory { dir, first: first.dir.clone() },
                    None => RecoveryError::Running { dir },
                });
            }
            other => other?,
        };
        let corrupt =
            logs.iter().filter(|(_, start)| matches!(start.standing, Standing::Damaged { .. }));
        let mut reached: BTreeMap<_, _> =
            corrupt.map(|(log, start)| (log.bucket_id(), start.last.0 + 1)).collect();
        if !reached.is_empty() {
            // An opened log ends at the corruption. Close the database to release its lock, so that `verify` can scan
            // past the corruption and find the last index.
            drop(logs);
            database.close().await;
            for (bucket, reached) in &mut reached {
                let wanted = VerifyOptions { bucket_id: Some(*bucket), depth: VerifyDepth::Quick };
                let report = verify(io, dir, wanted, &mut |_| {}).await?;
                *reached = report.buckets.iter().map(|it| it.last_index).fold(*reached, u64::max);
            }
            (database, logs) = open_logs(io, dir, &options).await?;
        }
        Ok(Self { dir: dir.to_owned(), record, database, logs, reached, has_key })
    }

    pub(super) fn log(&self, bucket: u16) -> Option<&(ReplicaLog, LogStart)> {
        self.logs.iter().find(|(log, _)| log.bucket_id() == bucket)
    }

    pub(super) fn log_bytes(&self, bucket: u16) -> u64 {
        let Some((log, _)) = self.log(bucket) else { return 0 };
        log.segments().into_iter().map(|segment| log.segment_bytes(segment)).sum()
    }

    /// Returns a warning for each reason why the running cluster would have refused this directory or one of its
    /// replicas.
    pub(super) fn warnings(&self, all: &[Self]) -> Vec<String> {
        let (dir, own) = (self.dir.display(), NodeId(self.record.node));
        let (node, mut warnings) = (node_index(own), Vec::new());
        let others = || all.iter().filter(|other| other.dir != self.dir);
        let tables = all.iter().filter_map(|it| it.record.table.as_ref());
        let newest = tables.max_by_key(|it| it.version);
        if newest.is_some_and(|it| !it.has_incarnation(own, self.record.incarnation)) {
            warnings.push(format!("{dir} belonged to node {node}, which was removed or replaced, so it may lack later events"));
        } else if let Some(marker) = others().find(|other| self.is_stale_according_to(other)) {
            warnings.push(format!(
                "{dir} is an older copy of node {node}: {} has recorded a startup of that node that this copy lacks. Use that node's current directory if it still exists",
                marker.dir.display()
            ));
        }
        let mut earlier = all.iter().take_while(|other| other.dir != self.dir);
        if let Some(twin) = earlier.find(|it| it.record.incarnation == self.record.incarnation) {
            warnings.push(format!("{dir} and {} are both copies of node {node}, so they count only once toward a majority", twin.dir.display()));
        }
        let is_known_by_key = |other: &Self| {
            other.record.members.get(&own.0.to_string()).is_some_and(|it| !it.key.is_empty())
        };
        if !self.has_key && others().any(is_known_by_key) {
            warnings.push(format!("{dir} has no node.key, so it may be an incomplete copy"));
        }
        if self.record.is_outrun {
            warnings.push(format!("{dir} is a copy of node {node} that was refused because the original was still running, so it may lack later events"));
        }
        if self.record.is_recovering {
            warnings.push(format!("an earlier recovery of {dir} was interrupted"));
        }
        for (log, start) in &self.logs {
            let bucket = log.bucket_id();
            match &start.standing {
                Standing::Damaged { cause } => {
                    let last = start.last.0;
                    warnings.push(format!(
                        "bucket {bucket} in {dir} is unreadable after entry {last}: {cause}"
                    ));
                }
                Standing::Forgotten => {
                    warnings.push(format!("{dir} has no readable state file for bucket {bucket}"))
                }
                Standing::Sound if node_of(start.replica) != own && !self.record.is_recovering => {
                    warnings.push(format!(
                        "the directory of bucket {bucket} in {dir} comes from another node"
                    ));
                }
                Standing::Sound => {}
            }
        }
        warnings
    }

    /// Whether `other` has recorded a startup of this node that this directory's history lacks.
    fn is_stale_according_to(&self, other: &Self) -> bool {
        let ClusterFile { node, incarnation, boot, lives, .. } = &self.record;
        let known = match other.record.incarnation == *incarnation {
            true => Some((other.record.boot, other.record.lives.last().copied().unwrap_or(0))),
            false => {
                let member = other.record.members.get(&node.to_string());
                member.filter(|it| it.incarnation == *incarnation).map(|it| (it.boot, it.life))
            }
        };
        let Some((known_boot, known_life)) = known.filter(|(boot, _)| *boot > 0) else {
            return false;
        };
        let Some(since) = boot.checked_sub(known_boot) else { return true };
        let life = lives.iter().rev().nth(usize::try_from(since).unwrap_or(usize::MAX));
        life.is_some_and(|life| *life != known_life)
    }

    /// Fails if this directory and `other` hold different entries at the same log index, because such logs cannot be
    /// combined.
    pub(super) async fn require_same_history(&self, other: &Self) -> Result<(), RecoveryError> {
        for (log, start) in &self.logs {
            let bucket = log.bucket_id();
            let Some((other_log, other_start)) = other.log(bucket) else { continue };
            let (logs, committed) =
                (LogPair(log, other_log), start.committed.min(other_start.committed));
            // The last committed entries may be corrupt in either log, so step back until both logs have a readable
            // entry. Comparing that one entry is enough, because its chain checksum covers all earlier entries.
            let mut compared = Comparison::Unknown;
            let steps_back = (0..u64::BITS).map(|bit| (1 << bit) - 1);
            for index in
                steps_back.filter_map(|back| committed.checked_sub(back)).filter(|it| *it > 1)
            {
                compared = logs.compare_committed(index..=index).await;
                if compared != Comparison::Unknown {
                    break;
                }
            }
            if !matches!(compared, Comparison::Differs(_)) {
                compared = logs.compare_uncommitted(committed + 1..=start.last.0).await;
            }
            if let Comparison::Differs(index) = compared {
                let (dir, first) = (other.dir.clone(), self.dir.clone());
                return Err(RecoveryError::Diverged { dir, first, bucket, index });
            }
        }
        Ok(())
    }
}

/// Returns true if both records belong to the same cluster. The database id alone is not enough: clusters grown from
/// copies of one server share it, and differ only in their cluster id.
fn is_same_cluster(one: &ClusterFile, other: &ClusterFile) -> bool {
    let cluster = |record: &ClusterFile| record.table.as_ref().map(|table| table.charter.cluster);
    one.database_id() == other.database_id()
        && cluster(one).zip(cluster(other)).is_none_or(|(one, other)| one == other)
}

async fn open_logs(
    io: &Io,
    dir: &Path,
    options: &DatabaseOptions,
) -> Result<(Engine, Vec<(ReplicaLog, LogStart)>), OpenError> {
    let members = Members { own: 0, voters: BTreeMap::new() };
    let (database, logs) =
        Engine::open_all_replicas(io.clone(), dir, options.clone(), members).await?;
    let logs = logs.into_iter().filter_map(|log| log.take_start().map(|start| (log, start)));
    Ok((database, logs.collect()))
}

/// Returns the term of the entry at `index`, or `None` if the term is unknown because of corruption.
pub(super) fn term_of(start: &LogStart, index: u64) -> Option<u64> {
    start.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
}
