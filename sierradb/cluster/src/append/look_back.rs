//! Before a retry, asks the leader which of the appends, and of those queued after them, are already stored.
//!
//! Two appends went to a leader, which refused the first for good reasons and stored the second. Then it was deposed, and
//! its answer was lost. Tried again, the first might be welcome: the second has changed what it is judged by. It would be
//! stored behind it, as if they had come in the other order. So it is not tried again once any append behind it is stored.
//! That it was not stored itself is certain: a leader stores what it takes in order, and whatever is in a log, all before
//! it is there too.
//!
//! Whoever leads by now tells what is stored. It holds all that was stored in earlier terms and nothing of them can come
//! later. What it got itself it answers first. Where that took too long the answer is that nobody knows, and the entry may
//! be committed yet, if other replicas are slow to store what they get: so it waits for all that it has planned.

use std::sync::Arc;

use sierradb::PartitionId;
use sierradb_io::{NodeId, mutant, site};

use crate::append::batch::Mark;
use crate::append::forward::ForwardedAppend;
use crate::limits::CALL_TIMEOUT;
use crate::message::rpc::Content;
use crate::node::Shared;

impl Shared {
    /// Ends the appends of `forwarded` for which it is too late. `false` if `leader`, a node and its term, cannot tell.
    pub(crate) async fn look_back(
        self: &Arc<Self>,
        forwarded: &mut ForwardedAppend,
        leader: (NodeId, u64),
    ) -> bool {
        if mutant!(self.io, retry_outruns) {
            return true;
        }
        let marks = forwarded.place.marks();
        let Some(stored) = self.ask_stored(leader, forwarded.bucket_id, marks.clone()).await else {
            return false;
        };
        let is_outrun = |number: usize| {
            let (partition, _) = *marks.get(number)?;
            let mut behind = marks.iter().zip(&stored).skip(number);
            let is_lost = behind.next().is_some_and(|(_, is_stored)| !is_stored);
            let is_late = is_lost
                && (forwarded.place.is_outrun(partition)
                    || behind.any(|((other, _), is_stored)| *other == partition && *is_stored));
            is_late.then_some(partition)
        };
        let outrun: Vec<(usize, u16)> =
            forwarded.open().filter_map(|number| Some((number, is_outrun(number)?))).collect();
        if !outrun.is_empty() {
            self.io.mark(site!("append.outrun"));
            forwarded.end_outrun(&outrun);
        }
        true
    }

    async fn ask_stored(
        self: &Arc<Self>,
        (node, term): (NodeId, u64),
        bucket_id: u16,
        marks: Vec<Mark>,
    ) -> Option<Vec<bool>> {
        let count = marks.len();
        let stored = if node == self.id() {
            self.find_stored(node, (bucket_id, term), marks).await?
        } else {
            let told = self.calls.ask(node, Content::Stored { bucket_id, term, marks }).ok()?;
            let told = tokio::select! {
                biased; // an answer that is there counts
                told = self.io.timeout(CALL_TIMEOUT, told) => told,
                () = self.led_anew(bucket_id, term) => None,
            };
            match told {
                Some(Ok(Content::StoredAre(stored))) => stored?,
                _ => return None,
            }
        };
        (stored.len() == count).then_some(stored)
    }

    /// Which of `marks`, appends of `node`, are stored; `None` if this node does not lead the bucket in this term, or
    /// cannot read what would tell.
    async fn find_stored(
        self: &Arc<Self>,
        node: NodeId,
        (bucket_id, term): (u16, u64),
        marks: Vec<Mark>,
    ) -> Option<Vec<bool>> {
        let handle = self.replicas.handle(bucket_id)?;
        let leads = || handle.status().planning == Some(term);
        if !leads() {
            return None;
        }
        self.calls.worked_off(node, bucket_id).await;
        // What took too long was answered before that was known.
        if !mutant!(self.io, unsettled_forgotten) {
            self.io.timeout(self.append_timeout, handle.log.settled()).await?;
        }
        if !leads() {
            return None;
        }
        // Certain only if nobody else leads by now.
        if self.io.timeout(self.append_timeout, handle.committed()).await != Some(true) {
            return None;
        }
        // From the last one on: if one is there, what stands before it has been there already.
        let mut stored = Vec::with_capacity(marks.len());
        for (partition, event_id) in marks.into_iter().rev() {
            // No guess is safe: one that is taken for stored is tried again, and one taken for lost lets others pass.
            stored.push(handle.log.holds_event(PartitionId::new(partition), event_id).await.ok()?);
        }
        stored.reverse();
        leads().then_some(stored)
    }
}

/// Tells another node which of its appends are stored.
pub(crate) fn answer(
    shared: &Arc<Shared>,
    (peer, number): (NodeId, u64),
    (bucket_id, term): (u16, u64),
    marks: Vec<Mark>,
) {
    let node = Arc::clone(shared);
    let body = async move {
        let shared = &node;
        let stored = shared.find_stored(peer, (bucket_id, term), marks).await;
        shared.calls.answer(peer, number, Content::StoredAre(stored));
    };
    shared.serve("look-back", peer, body);
}
