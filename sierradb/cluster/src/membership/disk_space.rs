//! Tells all nodes which nodes are low on disk space, and helps full replicas to free space.
//!
//! A node that is low on space says so in its [report](crate::message::report). Every node then decides for each of its
//! buckets whether a majority can still store appends. A full replica cannot store the log entries that would trim its
//! events, so it reads those trim notes from other nodes and can then compact.
//!
//! A replica stops at three quarters of its reserve and waits for compaction, except during shutdown. If the voters
//! with room are no majority, the leader refuses appends and reports its last index. The voters store the entries up to
//! that index from their reserve, so that a new retention rule can be committed.

use std::sync::Arc;

use sierradb::internal::note::NoteStream;
use sierradb::{AppendError, ReadError, ReadRange};
use sierradb_io::site;

use super::{Reconciler, ReplicaHost};
use crate::base::knobs::PREVIEW_NOTES;
use crate::base::limits::PREVIEW_INTERVAL;
use crate::base::node_of;
use crate::message::DiskProblems;
use crate::peers::Reports;
use crate::read::ReadMode;
use crate::replication::ReplicaHandle;

impl Reconciler {
    pub(super) fn disk_problems(&self) -> DiskProblems {
        let handles = self.replicas.all();
        let buckets = |is_it: fn(&ReplicaHandle) -> bool| {
            handles.iter().filter(|it| is_it(it)).map(|it| it.log.bucket_id()).collect()
        };
        let grant = |it: &Arc<ReplicaHandle>| {
            let status = it.status();
            let is_refusing = status.leadership.leader == it.id && it.log.has_quorum_refusal();
            is_refusing.then_some((it.log.bucket_id(), status.last_index))
        };
        DiskProblems {
            shortage: self.cx.database.disk_shortage(),
            out_of_space: buckets(|it| it.log.is_out_of_space()),
            stuck: buckets(|it| it.status().is_stuck),
            reserve_grants: handles.iter().filter_map(grant).collect(),
        }
    }

    /// Tells a replica which voters are low on disk space and which entries may use the reserve. Makes it refuse appends
    /// if full disks leave the bucket without a majority.
    pub(super) fn apply_disk_reports(&self, handle: &ReplicaHandle, reports: &Reports) {
        let (bucket_id, voters) = (handle.log.bucket_id(), handle.members().voters);
        let disk_of = |id: &u64| reports.get(node_of(*id)).map(|it| &it.disk);
        let is_short = |id: &&u64| disk_of(id).is_some_and(|it| it.shortage.is_some());
        handle.set_low_space_voters(voters.iter().filter(is_short).copied().collect());
        let grants = voters.iter().filter_map(|id| disk_of(id)?.reserve_grants.get(&bucket_id));
        handle.log.grant_reserve(grants.max().copied().unwrap_or(0));
        let up = || voters.iter().filter(|id| self.peers.is_up(node_of(**id)));
        let full = up().filter_map(disk_of).filter(|it| it.out_of_space.contains(&bucket_id));
        let full: Vec<_> = full.filter_map(|it| it.shortage).collect();
        let is_majority = |count: usize| 2 * count > voters.len();
        let is_blocked = is_majority(up().count()) && !is_majority(up().count() - full.len());
        let refusal = full.into_iter().min().filter(|_| is_blocked);
        let to_error =
            |(free_bytes, needed_bytes)| AppendError::DiskFull { free_bytes, needed_bytes };
        handle.log.set_quorum_refusal(refusal.map(to_error));
    }
}

impl ReplicaHost {
    /// For each local replica that is out of disk space, periodically fetches the log records of trims and erasures
    /// from other nodes, so that the replica can compact its log. Runs until the node stops.
    pub(crate) async fn poll_removals(self: Arc<Self>) {
        loop {
            self.cx.io.sleep(PREVIEW_INTERVAL).await;
            let mut handles = self.replicas.all();
            handles.retain(|it| it.log.is_out_of_space());
            for handle in &handles {
                let previewed =
                    handle.retired.run_until_cancelled(self.prefetch_removals(handle)).await;
                if let Some(Err(error)) = previewed {
                    tracing::debug!(bucket = handle.log.bucket_id(), %error, "failed to read the trims that this replica lacks; retrying");
                }
            }
        }
    }

    async fn prefetch_removals(&self, handle: &Arc<ReplicaHandle>) -> Result<(), ReadError> {
        let hidden = self.cx.database.hidden_partition(handle.log.bucket_id());
        while let Some(hidden) = hidden.filter(|_| self.reads.is_removal_enabled()) {
            let range = ReadRange::from(handle.log.previewed_notes(), PREVIEW_NOTES.get());
            let stream = NoteStream::Removals.id();
            let read = self.reads.read_stream(ReadMode::Linearizable, hidden, &stream, range);
            let notes = Box::pin(read).await?;
            if !notes.events.is_empty() {
                self.cx.io.mark(site!("replica.previewed_trims"));
                handle.log.preview_notes(&notes.events);
            }
            if !notes.has_more {
                break;
            }
        }
        Ok(())
    }
}
