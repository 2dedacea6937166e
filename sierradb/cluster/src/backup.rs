//! Serves a backup of the whole cluster through any one node.
//!
//! The committed events of all buckets are counted twice. If both counts agree, they are a consistent snapshot: an
//! event in the first count was sent before the second count began, so everything acknowledged before that event is in
//! the second. This does not depend on leaders or clocks. To make the counts agree under load, all nodes are asked to
//! [hold](crate::append::pause) new appends meanwhile.
//!
//! A backup reports its progress to one node, which sends it on to the others. Every node also sends what it knows after
//! each greeting and at an interval, so that the report reaches nodes that were down or join later.

use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::backup::{BackupError, Frames, LogPlace};
use sierradb::{BackupReports, Feature, PartitionId, ReadError};
use sierradb_io::{NodeId, site};

use crate::append::AppendRouter;
use crate::base::NodeContext;
use crate::base::limits::{LAST_BACKUPS_INTERVAL, PAUSE_ATTEMPTS, PAUSE_TIMEOUT};
use crate::message::Rpc;
use crate::peers::Peers;
use crate::read::ReadRouter;
use crate::replication::Replicas;

const LAST_BACKUPS_SINCE_PROTOCOL: u32 = 4;

/// A guard that resumes appends on all nodes when dropped.
struct PauseGuard<'a>(&'a Backups);

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.set_appends_paused(false);
    }
}

/// Takes the snapshots of backups, and reads their frames.
pub(crate) struct Backups {
    cx: Arc<NodeContext>,
    peers: Arc<Peers>,
    replicas: Arc<Replicas>,
    appends: Arc<AppendRouter>,
    reads: Arc<ReadRouter>,
}

impl Backups {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        appends: Arc<AppendRouter>,
        reads: Arc<ReadRouter>,
    ) -> Arc<Self> {
        Arc::new(Self { cx, peers, replicas, appends, reads })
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

    /// Counts the committed events of all buckets until two consecutive counts agree, and returns the counts. Pauses
    /// appends if needed.
    pub(crate) async fn snapshot_counts(&self) -> Result<Vec<u64>, BackupError> {
        let first = self.event_counts().await?;
        if first == self.event_counts().await? {
            return Ok(first);
        }
        for attempt in 0..PAUSE_ATTEMPTS.0 {
            if attempt > 0 {
                self.cx.io.sleep(PAUSE_ATTEMPTS.1).await;
            }
            let _hold = PauseGuard(self);
            self.set_appends_paused(true);
            if let Some(counts) = self.cx.io.timeout(PAUSE_TIMEOUT, self.count_until_stable()).await
            {
                return Ok(counts?);
            }
            self.cx.io.mark(site!("backup.hold_too_short"));
        }
        Err(BackupError::NoMoment)
    }

    /// Counts the committed events of all buckets repeatedly, until the same result appears twice in a row. Counts
    /// never decrease, so no bucket has changed in between.
    async fn count_until_stable(&self) -> Result<Vec<u64>, ReadError> {
        let mut before = self.event_counts().await?;
        loop {
            let counts = self.event_counts().await?;
            if counts == before {
                return Ok(counts);
            }
            before = counts;
        }
    }

    fn set_appends_paused(&self, is_on: bool) {
        self.appends.pause.set_paused(&self.cx.io, is_on);
        let nodes: Vec<NodeId> = self.peers.node_views().keys().copied().collect();
        for node in nodes.into_iter().filter(|node| self.supports_backups(*node)) {
            // Ignore send errors. A lost message only makes this snapshot attempt fail, or pauses the peer's appends a
            // little longer.
            self.peers.send(node, Rpc::Hold { is_on });
        }
    }

    fn supports_backups(&self, node: NodeId) -> bool {
        node != self.cx.id
            && self.peers.node_views().get(&node).is_some_and(|it| it.is_up && !it.is_outdated)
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

    /// Sends the times of the last backups to those of `nodes` that understand them, unless nothing was ever reported.
    pub(crate) fn send_last_backups(&self, nodes: &[NodeId]) {
        let reports = self.cx.database.backup_reports();
        if reports == BackupReports::default() {
            return;
        }
        for node in nodes {
            if self.peers.protocol_of(*node) >= LAST_BACKUPS_SINCE_PROTOCOL {
                self.peers.send(*node, Rpc::LastBackups(reports));
            }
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
