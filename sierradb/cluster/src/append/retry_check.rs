//! Before appends are retried, asks the leader whether they, and the appends queued after them, are already stored.
//!
//! Suppose that a leader rightly refuses append A, stores the later append B, and is deposed before its reply arrives.
//! A retry of A might now succeed, because B has changed the stream, and the two would be stored in the wrong order. So
//! an append is not retried once a later one is stored. If A is missing when B is stored, A will never be stored: a
//! leader stores appends in order, and a log has no gaps.
//!
//! The current leader can answer reliably, because it has every committed entry of earlier terms, and no other entries
//! of those terms can appear later. Before answering, it finishes the appends that it has received itself. An append
//! that timed out may still commit if followers are slow, so the leader also waits for all its pending log entries.
//!
//! An append that must not be retried fails with `TRYAGAIN`.

use std::sync::Arc;

use sierradb::PartitionId;
use sierradb_io::{NodeId, site};

use super::forward::{AppendRouter, ForwardedBatch};
use crate::base::limits::CALL_TIMEOUT;
use crate::message::{AppendId, Rpc};

impl AppendRouter {
    /// Asks `leader` which appends are stored, and fails each unstored append of `forwarded` that a later append has
    /// overtaken. Returns `false` if `leader` cannot answer for `term`.
    pub(super) async fn check_before_retry(
        self: &Arc<Self>,
        forwarded: &mut ForwardedBatch,
        leader: NodeId,
        term: u64,
    ) -> bool {
        let marks = forwarded.place.append_ids();
        let Some(stored) =
            self.query_stored(leader, term, forwarded.bucket_id, marks.clone()).await
        else {
            return false;
        };
        let is_outrun = |number: usize| {
            let (partition, _) = *marks.get(number)?;
            let mut behind = marks.iter().zip(&stored).skip(number);
            let is_lost = behind.next().is_some_and(|(_, is_stored)| !is_stored);
            let is_late = is_lost
                && (forwarded.place.is_overtaken(partition)
                    || behind.any(|((other, _), is_stored)| *other == partition && *is_stored));
            is_late.then_some(partition)
        };
        let unanswered = forwarded.unanswered();
        let outrun: Vec<(usize, u16)> =
            unanswered.filter_map(|number| Some((number, is_outrun(number)?))).collect();
        if !outrun.is_empty() {
            self.cx.io.mark(site!("append.outrun"));
            forwarded.fail_overtaken(&outrun);
        }
        true
    }

    /// Waits until the entries that the leader of a bucket has planned so far are committed. Returns false after a failure.
    pub(crate) async fn settle(self: &Arc<Self>, bucket_id: u16) -> bool {
        self.leaders.discover_leader(bucket_id).await;
        let Some((node, term)) = self.leaders.active_leader(bucket_id) else { return false };
        self.query_stored(node, term, bucket_id, Vec::new()).await.is_some()
    }

    async fn query_stored(
        self: &Arc<Self>,
        node: NodeId,
        term: u64,
        bucket_id: u16,
        marks: Vec<AppendId>,
    ) -> Option<Vec<bool>> {
        let count = marks.len();
        let stored = if node == self.cx.id {
            self.find_stored(node, bucket_id, term, marks).await?
        } else {
            let told =
                self.peers.calls.request(node, Rpc::Stored { bucket_id, term, marks }).ok()?;
            let told = tokio::select! {
                biased; // prefer a reply that has already arrived
                told = self.cx.io.timeout(CALL_TIMEOUT, told) => told,
                () = self.leaders.wait_for_new_leader(bucket_id, term) => None,
            };
            match told {
                Some(Ok(Rpc::StoredAre(stored))) => stored?,
                _ => return None,
            }
        };
        (stored.len() == count).then_some(stored)
    }

    /// Returns, for each append of `node` that `marks` identifies, whether it is stored. Returns `None` if this node
    /// does not lead the bucket in `term`, or cannot read its log.
    pub(crate) async fn find_stored(
        self: &Arc<Self>,
        node: NodeId,
        bucket_id: u16,
        term: u64,
        marks: Vec<AppendId>,
    ) -> Option<Vec<bool>> {
        let handle = self.replicas.handle(bucket_id)?;
        let leads = || handle.status().planning == Some(term);
        if !leads() {
            return None;
        }
        self.peers.calls.wait_for_batches(node, bucket_id).await;
        // Wait for all pending log entries, because an append that has already failed with a timeout may still commit.
        self.cx.io.timeout(self.cx.append_timeout, handle.log.settled()).await?;
        if !leads() {
            return None;
        }
        // The answer is valid only if a quorum confirms that this node still leads.
        if self.cx.io.timeout(self.cx.append_timeout, handle.catch_up()).await != Some(true) {
            return None;
        }
        // Check in reverse: once an append is found, every earlier one that was stored is visible too.
        let mut stored = Vec::with_capacity(marks.len());
        for (partition, event_id) in marks.into_iter().rev() {
            // Give up on a read error, because either guess could reorder appends: "stored" allows a retry of this
            // append, and "not stored" allows a retry of earlier appends.
            stored.push(handle.log.holds_event(PartitionId::new(partition), event_id).await.ok()?);
        }
        stored.reverse();
        leads().then_some(stored)
    }
}
