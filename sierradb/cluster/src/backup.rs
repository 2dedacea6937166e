//! Serves a backup of the whole cluster through any one node.
//!
//! The committed events of all buckets are counted twice. If both counts agree, they are a consistent snapshot: an
//! event in the first count was sent before the second count began, so everything acknowledged before that event is in
//! the second. This does not depend on leaders or clocks. To make the counts agree under load, all nodes are asked to
//! [hold](crate::append::gate) new appends meanwhile.

use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::backup::{BackupError, Frames, LogPlace, Moment, Origin};
use sierradb::{Feature, PartitionId, ReadError};
use sierradb_io::{Class, NodeId, mutant, site};

use crate::base::limits::{CALL_TIMEOUT, HOLD_TIMEOUT, HOLDS};
use crate::message::rpc::{Content, Envelope};
use crate::node::handle::{Node, Shared};
use crate::peers::calls::CallId;

impl Origin for Node {
    async fn moment(&mut self) -> Result<Moment, BackupError> {
        let events = self.shared.still_counts().await?;
        Ok(Moment { database: self.identity(), ..self.shared.database.moment_of(events) })
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let shared = &self.shared;
        let error = match shared.frames_here(place).await {
            Ok(frames) => return Ok(frames),
            Err(error) => error,
        };
        let LogPlace { bucket_id, segment, offset, index } = place;
        let found = |told| match told {
            Content::Copied(Some((segment, bytes))) => Some(Frames { segment, bytes }),
            _ => None,
        };
        let question = Content::Copy { bucket_id, segment, offset, index };
        shared.ask_holders(bucket_id, question, found).await.ok_or(error)
    }
}

/// A guard that reopens the append gates of all nodes when dropped.
struct Hold<'a>(&'a Shared);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.set_gates(false);
    }
}

impl Shared {
    /// Counts the committed events of all buckets until two consecutive counts agree, and returns the counts. Pauses
    /// appends if needed.
    async fn still_counts(&self) -> Result<Vec<u64>, BackupError> {
        let first = self.counts().await?;
        if mutant!(self.io, moment_not_confirmed) || first == self.counts().await? {
            return Ok(first);
        }
        for attempt in 0..HOLDS.0 {
            if attempt > 0 {
                self.io.sleep(HOLDS.1).await;
            }
            let _hold = Hold(self);
            self.set_gates(true);
            if let Some(counts) = self.io.timeout(HOLD_TIMEOUT, self.count_until_still()).await {
                return Ok(counts?);
            }
            self.io.mark(site!("backup.hold_too_short"));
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
        self.gate.set(&self.io, is_on);
        let nodes: Vec<NodeId> = self.peers().keys().copied().collect();
        for node in nodes.into_iter().filter(|node| self.knows_backups(*node)) {
            let hold = Envelope { number: 0, content: Content::Hold { is_on } };
            // Ignore send errors. A lost message only makes this snapshot attempt fail, or pauses the peer's appends a
            // little longer.
            self.link.try_send(node, Class::Rpc, hold.encode()).unwrap_or_default();
        }
    }

    fn knows_backups(&self, node: NodeId) -> bool {
        node != self.id() && self.peers().get(&node).is_some_and(|it| it.is_up && !it.is_outdated)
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
        try_join_all((0..self.database.bucket_count()).map(count)).await
    }

    async fn count_here(&self, bucket_id: u16) -> Result<u64, ReadError> {
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        self.caught_up(PartitionId::new(bucket_id), true).await?;
        let count = self.database.count_events(bucket_id)?;
        // If the replica was replaced meanwhile, the count may come from the new, still empty replica, so discard it.
        if handle.retired.is_cancelled() {
            Err(ReadError::NoLeader { bucket_id })
        } else {
            Ok(count)
        }
    }

    async fn frames_here(&self, place: LogPlace) -> Result<Frames, BackupError> {
        let bucket_id = place.bucket_id;
        let handle = self.replicas.active(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        // With redaction enabled, catch up before reading: a lagging replica may have the frames but not yet the
        // tombstones that erase them.
        if !self.database.features().contains(Feature::Redaction)
            && let Ok(frames) = self.database.frames_at(place).await
        {
            return Ok(frames);
        }
        self.caught_up(PartitionId::new(bucket_id), true).await?;
        let frames = self.database.frames_at(place).await;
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
            let asked = self.knows_backups(node).then(|| self.calls.ask(node, question.clone()));
            let Some(Ok(told)) = asked else { continue };
            if let Some(Ok(told)) = self.io.timeout(CALL_TIMEOUT, told).await
                && let Some(found) = found(told)
            {
                return Some(found);
            }
        }
        None
    }
}

/// Handles another node's request to count the events of a bucket.
pub(crate) fn answer_count(shared: &Arc<Shared>, id: CallId, bucket_id: u16) {
    let node = Arc::clone(shared);
    shared.serve("count", id.peer, async move {
        let count = node.count_here(bucket_id).await.ok();
        node.calls.answer(id, Content::Counted(count));
    });
}

/// Handles another node's request for log frames to back up.
pub(crate) fn answer_copy(shared: &Arc<Shared>, id: CallId, place: LogPlace) {
    let node = Arc::clone(shared);
    shared.serve("copy", id.peer, async move {
        let frames = node.frames_here(place).await.ok().map(|it| (it.segment, it.bytes));
        node.calls.answer(id, Content::Copied(frames));
    });
}
