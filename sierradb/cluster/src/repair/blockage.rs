//! Tells all nodes when a bucket cannot be copied because its leader cannot read a part of the log.
//!
//! This uses a separate message, because earlier releases could not decode a new move stage in a
//! [report](crate::message::report).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::Mono;

use crate::base::ids::index_of;
use crate::base::limits::{REPORT_AGAIN, REPORT_STALE};
use crate::message::report::Stage;
use crate::message::rpc::{Content, RepairCall};
use crate::node::handle::{Node, Shared};
use crate::peers::calls::CallId;
use crate::replication::handle::ReplicaHandle;

/// The latest reason why each bucket cannot be copied, with the time when it was reported.
#[derive(Default)]
pub(crate) struct Blockages(Mutex<BTreeMap<u16, (Mono, String)>>);

impl Blockages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, (Mono, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// If corruption in the leader's log blocks a bucket's move, returns a message with the location of the corruption
    /// and the remedy. `stage` is the current stage of the move.
    pub fn blockage(&self, bucket_id: u16, stage: Stage) -> Option<String> {
        let (at, reason) = self.shared.repairs.blockages.lock().get(&bucket_id).cloned()?;
        let is_fresh = self.shared.io.clock().now().since(at) < REPORT_STALE;
        (is_fresh && stage == Stage::Copying).then_some(reason)
    }
}

impl Shared {
    pub(super) fn note_blockage(&self, bucket_id: u16, reason: Option<String>) {
        let mut blockages = self.repairs.blockages.lock();
        match reason {
            Some(reason) => blockages.insert(bucket_id, (self.io.clock().now(), reason)),
            None => blockages.remove(&bucket_id),
        };
    }

    /// Notifies all nodes whenever this leader cannot read entries that another replica needs. Never returns.
    pub(crate) async fn announce_blockages(&self, handle: &ReplicaHandle) {
        let (bucket_id, node) = (handle.log.bucket_id(), index_of(self.id()));
        loop {
            handle.until(|status| status.is_blocked).await;
            let place = handle.unreadable().filter(|_| handle.status().is_blocked);
            let remedy = match handle.members().voters.len() {
                1 => format!(
                    "If this persists, no other node has that entry: stop node {node} and run `sierradb repair <its data directory> --bucket {bucket_id}`"
                ),
                _ => "It will be repaired once a node with an intact copy is up".to_owned(),
            };
            self.announce(
                bucket_id,
                place.map(|place| format!("node {node} cannot read its log: {place}. {remedy}")),
            );
            if self
                .io
                .timeout(REPORT_AGAIN, handle.until(|status| !status.is_blocked))
                .await
                .is_some()
            {
                self.announce(bucket_id, None);
            }
        }
    }

    fn announce(&self, bucket_id: u16, reason: Option<String>) {
        let peers: Vec<_> = self.greetings().keys().copied().collect();
        for peer in peers.into_iter().filter(|peer| self.protocol_of(*peer) >= 1) {
            let call = RepairCall::Blocked { bucket_id, reason: reason.clone() };
            self.calls.notify(CallId { peer, number: 0 }, Content::Repair(call));
        }
        self.note_blockage(bucket_id, reason);
    }
}
