//! The latest [`Report`] from each node. Reports are hints: a stale one can waste work but cannot lose data.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sierradb_io::{LinkEpoch, Mono, NodeId};
use tokio::sync::Notify;

use crate::base::limits::REPORT_STALE;
use crate::base::{lock, node_of};
use crate::message::{CopyBytes, Held, Lead, Report};

/// The latest reports of all nodes, including this one.
#[derive(Default)]
pub(crate) struct Gossip {
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    /// Notified when a report arrives. Only one task may wait on it.
    pub(crate) came: Notify,
}

struct Heard {
    /// The report's connection epoch and sequence number. They determine which of two reports from one node is newer.
    place: (LinkEpoch, u64),
    at: Mono,
    report: Arc<Report>,
}

/// A snapshot of the reports that are not stale.
pub(crate) struct Reports(BTreeMap<NodeId, Arc<Report>>);

impl Gossip {
    /// Stores a report, unless a newer one has already arrived.
    pub(crate) fn hear(&self, node: NodeId, place: (LinkEpoch, u64), at: Mono, report: Report) {
        let mut heard = lock(&self.heard);
        if heard.get(&node).is_none_or(|known| known.place < place) {
            heard.insert(node, Heard { place, at, report: Arc::new(report) });
            self.came.notify_one();
        }
    }

    /// Discards the report of a node that is down or was replaced.
    pub(crate) fn forget(&self, node: NodeId) {
        lock(&self.heard).remove(&node);
    }

    pub(crate) fn fresh(&self, now: Mono) -> Reports {
        let heard = lock(&self.heard);
        let fresh = heard.iter().filter(|(_, it)| now.since(it.at) < REPORT_STALE);
        Reports(fresh.map(|(node, it)| (*node, Arc::clone(&it.report))).collect())
    }
}

impl Reports {
    pub(crate) fn of(&self, node: NodeId) -> Option<&Report> {
        self.0.get(&node).map(Arc::as_ref)
    }

    /// Returns the total and remaining bytes that a bucket's learners must copy from the leader. Returns `None` if a
    /// node involved does not report log sizes.
    pub(crate) fn copy_bytes(&self, leader: &Held) -> Option<CopyBytes> {
        let bucket_id = leader.bucket_id;
        let size = |id: u64| match self.of(node_of(id)).filter(|it| it.holds(bucket_id, id)) {
            Some(report) => report.log_bytes.get(&bucket_id).copied(),
            None => Some(0),
        };
        leader.members.learners.iter().try_fold(CopyBytes::default(), |sum, learner| {
            let whole = size(leader.id)?;
            let left = whole.saturating_sub(size(*learner)?);
            Some(CopyBytes {
                total: sum.total.saturating_add(whole),
                left: sum.left.saturating_add(left),
            })
        })
    }

    /// Returns, for each bucket, the leader with the highest term in these reports.
    pub(crate) fn leaders(&self) -> BTreeMap<u16, Leader<'_>> {
        let mut leaders: BTreeMap<u16, Leader<'_>> = BTreeMap::new();
        for report in self.0.values() {
            for held in &report.replicas {
                let Some(lead) = &held.lead else { continue };
                if leaders.get(&held.bucket_id).is_none_or(|known| known.lead.term < lead.term) {
                    let table_version = report.table_version;
                    leaders.insert(held.bucket_id, Leader { held, lead, table_version });
                }
            }
        }
        leaders
    }
}

/// The report of a bucket's leader.
pub(crate) struct Leader<'a> {
    pub(crate) held: &'a Held,
    pub(crate) lead: &'a Lead,
    /// The version of the node table that the leader was using.
    pub(crate) table_version: u64,
}
