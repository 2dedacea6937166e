//! Serves a backup of the whole cluster through any one node.
//!
//! A backup is [cut](sierradb::backup::Cut) at the closed time of an ordered read. Counts that are consistent without
//! such a time are two successive counts that agree: an event in the first was sent before the second began, so
//! everything acknowledged before that event is in the second. That needs no append, but a moment without any.
//!
//! A backup reports its progress to one node, which sends it on to the others. Every node also sends what it knows after
//! each greeting and at an interval, so that the report reaches nodes that were down or join later.

use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::backup::{BackupError, Frames, LogPlace};
use sierradb::internal::{BackupReports, Feature};
use sierradb::{PartitionId, ReadError};
use sierradb_io::NodeId;

use crate::base::NodeContext;
use crate::base::limits::{LAST_BACKUPS_INTERVAL, STABLE_COUNT_TIMEOUT};
use crate::message::Rpc;
use crate::peers::Peers;
use crate::read::ReadRouter;
use crate::replication::Replicas;

/// Takes the snapshots of backups, and reads their frames.
pub(crate) struct Backups {
    cx: Arc<NodeContext>,
    peers: Arc<Peers>,
    replicas: Arc<Replicas>,
    reads: Arc<ReadRouter>,
}

impl Backups {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        reads: Arc<ReadRouter>,
    ) -> Arc<Self> {
        Arc::new(Self { cx, peers, replicas, reads })
    }

    /// Reads the frames at `place` from the local replica, or else from another node.
    pub(crate) async fn read_frames(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let error = match self.local_frames(place).await {
            Ok(frames) => return Ok(frames),
            Err(error) => error,
        };
        let LogPlace { bucket_id, segment, offset, index } = place;
        let found = |told| match told {
            Rpc::Copied(Some((segment, bytes))) => Some(Frames { segment, bytes }),
            _ => None,
        };
        let question = Rpc::Copy { bucket_id, segment, offset, index };
        self.call_voters(bucket_id, question, found).await.ok_or(error)
    }

    /// Counts the committed events of all buckets until two consecutive counts agree. Counts never decrease, so no bucket
    /// has changed in between.
    pub(crate) async fn stable_counts(&self) -> Result<Vec<u64>, BackupError> {
        let stable = async {
            let mut before = self.event_counts().await?;
            loop {
                let counts = self.event_counts().await?;
                if counts == before {
                    return Ok(counts);
                }
                before = counts;
            }
        };
        self.cx.io.timeout(STABLE_COUNT_TIMEOUT, stable).await.ok_or(BackupError::NoSnapshot)?
    }

    fn supports_backups(&self, node: NodeId) -> bool {
        node != self.cx.id && self.peers.node_views().get(&node).is_some_and(|it| it.is_up)
    }

    /// Counts the committed events of each bucket once. Every count is linearizable, but together they are no snapshot.
    pub(crate) async fn event_counts(&self) -> Result<Vec<u64>, ReadError> {
        let count = async |bucket_id| {
            let error = match self.local_event_count(bucket_id).await {
                Ok(count) => return Ok(count),
                Err(error) => error,
            };
            let found = |told| if let Rpc::Counted(count) = told { count } else { None };
            self.call_voters(bucket_id, Rpc::Count { bucket_id }, found).await.ok_or(error)
        };
        try_join_all((0..self.cx.database.bucket_count()).map(count)).await
    }

    pub(crate) async fn local_event_count(&self, bucket_id: u16) -> Result<u64, ReadError> {
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        self.reads.await_read_index(PartitionId::new(bucket_id), true).await?;
        let count = self.cx.database.count_events(bucket_id)?;
        // If the replica was replaced meanwhile, the count may come from the new, still empty replica, so discard it.
        if handle.retired.is_cancelled() {
            Err(ReadError::NoLeader { bucket_id })
        } else {
            Ok(count)
        }
    }

    pub(crate) async fn local_frames(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let bucket_id = place.bucket_id;
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        // With redaction enabled, catch up before reading: a lagging replica may have the frames but not yet the
        // tombstones that erase them.
        if !self.cx.database.features().contains(Feature::Redaction)
            && let Ok(frames) = self.cx.database.frames_at(place).await
        {
            return Ok(frames);
        }
        self.reads.await_read_index(PartitionId::new(bucket_id), true).await?;
        let frames = self.cx.database.frames_at(place).await;
        // If the replica was replaced meanwhile, the frames may come from the new replica, which has not caught up.
        if handle.retired.is_cancelled() {
            Err(ReadError::NoLeader { bucket_id }.into())
        } else {
            frames
        }
    }

    /// Sends the times of the last backups to `nodes`, unless nothing was ever reported.
    pub(crate) fn send_last_backups(&self, nodes: &[NodeId]) {
        let reports = self.cx.database.backup_reports();
        if reports == BackupReports::default() {
            return;
        }
        for node in nodes {
            self.peers.send(*node, Rpc::LastBackups(reports));
        }
    }

    pub(crate) async fn resend_last_backups(self: Arc<Self>) {
        loop {
            self.cx.io.sleep(LAST_BACKUPS_INTERVAL).await;
            self.send_last_backups(&self.peers.connected());
        }
    }

    /// Sends `question` to the other nodes with a replica of the bucket, one at a time. Returns the first reply that
    /// `found` accepts.
    async fn call_voters<T>(
        &self,
        bucket_id: u16,
        question: Rpc,
        found: impl Fn(Rpc) -> Option<T>,
    ) -> Option<T> {
        for node in self.replicas.other_voters(bucket_id) {
            if self.supports_backups(node)
                && let Some(reply) = self.peers.calls.call(node, question.clone()).await
                && let Some(found) = found(reply)
            {
                return Some(found);
            }
        }
        None
    }
}
