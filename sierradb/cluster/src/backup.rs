//! Serves a backup of the whole cluster through any one node.
//!
//! The committed events of all buckets are counted twice. If both counts agree, they are a consistent snapshot: an
//! event in the first count was sent before the second count began, so everything acknowledged before that event is in
//! the second. This does not depend on leaders or clocks. To make the counts agree under load, all nodes are asked to
//! [hold](crate::append::pause) new appends meanwhile.

use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::backup::{BackupError, Frames, LogPlace};
use sierradb::{Feature, PartitionId, ReadError};
use sierradb_io::{NodeId, mutant, site};

use crate::append::AppendRouter;
use crate::base::NodeContext;
use crate::base::limits::{HOLD_TIMEOUT, HOLDS};
use crate::message::Content;
use crate::peers::Peers;
use crate::read::ReadRouter;
use crate::replication::Replicas;

/// A guard that reopens the append gates of all nodes when dropped.
struct Hold<'a>(&'a Backups);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.set_gates(false);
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
    pub(crate) async fn frames(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let error = match self.frames_here(place).await {
            Ok(frames) => return Ok(frames),
            Err(error) => error,
        };
        let LogPlace { bucket_id, segment, offset, index } = place;
        let found = |told| match told {
            Content::Copied(Some((segment, bytes))) => Some(Frames { segment, bytes }),
            _ => None,
        };
        let question = Content::Copy { bucket_id, segment, offset, index };
        self.ask_holders(bucket_id, question, found).await.ok_or(error)
    }

    /// Counts the committed events of all buckets until two consecutive counts agree, and returns the counts. Pauses
    /// appends if needed.
    pub(crate) async fn still_counts(&self) -> Result<Vec<u64>, BackupError> {
        let first = self.counts().await?;
        if mutant!(self.cx.io, moment_not_confirmed) || first == self.counts().await? {
            return Ok(first);
        }
        for attempt in 0..HOLDS.0 {
            if attempt > 0 {
                self.cx.io.sleep(HOLDS.1).await;
            }
            let _hold = Hold(self);
            self.set_gates(true);
            if let Some(counts) = self.cx.io.timeout(HOLD_TIMEOUT, self.count_until_still()).await {
                return Ok(counts?);
            }
            self.cx.io.mark(site!("backup.hold_too_short"));
        }
        Err(BackupError::NoMoment)
    }

    /// Counts the committed events of all buckets repeatedly, until the same result appears twice in a row. Counts
    /// never decrease, so no bucket has changed in between.
    async fn count_until_still(&self) -> Result<Vec<u64>, ReadError> {
        let mut before = self.counts().await?;
        loop {
            let counts = self.counts().await?;
            if counts == before {
                return Ok(counts);
            }
            before = counts;
        }
    }

    fn set_gates(&self, is_on: bool) {
        self.appends.gate.set(&self.cx.io, is_on);
        let nodes: Vec<NodeId> = self.peers.views().keys().copied().collect();
        for node in nodes.into_iter().filter(|node| self.knows_backups(*node)) {
            // Ignore send errors. A lost message only makes this snapshot attempt fail, or pauses the peer's appends a
            // little longer.
            self.peers.send(node, Content::Hold { is_on });
        }
    }

    fn knows_backups(&self, node: NodeId) -> bool {
        node != self.cx.id
            && self.peers.views().get(&node).is_some_and(|it| it.is_up && !it.is_outdated)
    }

    async fn counts(&self) -> Result<Vec<u64>, ReadError> {
        let count = async |bucket_id| {
            let error = match self.count_here(bucket_id).await {
                Ok(count) => return Ok(count),
                Err(error) => error,
            };
            let found = |told| if let Content::Counted(count) = told { count } else { None };
            self.ask_holders(bucket_id, Content::Count { bucket_id }, found).await.ok_or(error)
        };
        try_join_all((0..self.cx.database.bucket_count()).map(count)).await
    }

    pub(crate) async fn count_here(&self, bucket_id: u16) -> Result<u64, ReadError> {
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        self.reads.caught_up(PartitionId::new(bucket_id), true).await?;
        let count = self.cx.database.count_events(bucket_id)?;
        // If the replica was replaced meanwhile, the count may come from the new, still empty replica, so discard it.
        if handle.retired.is_cancelled() {
            Err(ReadError::NoLeader { bucket_id })
        } else {
            Ok(count)
        }
    }

    pub(crate) async fn frames_here(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let bucket_id = place.bucket_id;
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        // With redaction enabled, catch up before reading: a lagging replica may have the frames but not yet the
        // tombstones that erase them.
        if !self.cx.database.features().contains(Feature::Redaction)
            && let Ok(frames) = self.cx.database.frames_at(place).await
        {
            return Ok(frames);
        }
        self.reads.caught_up(PartitionId::new(bucket_id), true).await?;
        let frames = self.cx.database.frames_at(place).await;
        // If the replica was replaced meanwhile, the frames may come from the new replica, which has not caught up.
        if handle.retired.is_cancelled() {
            Err(ReadError::NoLeader { bucket_id }.into())
        } else {
            frames
        }
    }

    /// Sends `question` to the other nodes with a replica of the bucket, one at a time. Returns the first reply that
    /// `found` accepts.
    async fn ask_holders<T>(
        &self,
        bucket_id: u16,
        question: Content,
        found: impl Fn(Content) -> Option<T>,
    ) -> Option<T> {
        for node in self.replicas.others(bucket_id) {
            if self.knows_backups(node)
                && let Some(reply) = self.peers.calls.call(node, question.clone()).await
                && let Some(found) = found(reply)
            {
                return Some(found);
            }
        }
        None
    }
}
