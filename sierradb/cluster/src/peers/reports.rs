//! The latest [`NodeReport`] from each node. Reports are hints: a stale one can waste work but cannot lose data.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sierradb_io::{LinkEpoch, Mono, NodeId};
use tokio::sync::Notify;

use crate::base::limits::REPORT_MAX_AGE;
use crate::base::{lock, node_of};
use crate::message::{CopyBytes, LeaderReport, NodeReport, ReplicaReport};

/// The latest reports of all nodes, including this one.
#[derive(Default)]
pub(crate) struct ReportCache {
    by_node: Mutex<BTreeMap<NodeId, ReceivedReport>>,
    /// Notified when a report arrives. Only one task may wait on it.
    pub(crate) received: Notify,
}

struct ReceivedReport {
    /// The report's connection epoch and sequence number. They determine which of two reports from one node is newer.
    place: (LinkEpoch, u64),
    at: Mono,
    report: Arc<NodeReport>,
}

/// A snapshot of the reports that are not stale.
pub(crate) struct Reports(BTreeMap<NodeId, Arc<NodeReport>>);

impl ReportCache {
    /// Stores a report, unless a newer one has already arrived.
    pub(crate) fn insert(
        &self,
        node: NodeId,
        place: (LinkEpoch, u64),
        at: Mono,
        report: NodeReport,
    ) {
        let mut heard = lock(&self.by_node);
        if heard.get(&node).is_none_or(|known| known.place < place) {
            heard.insert(node, ReceivedReport { place, at, report: Arc::new(report) });
            self.received.notify_one();
        }
    }

    pub(crate) fn remove(&self, node: NodeId) {
        lock(&self.by_node).remove(&node);
    }

    pub(crate) fn fresh_reports(&self, now: Mono) -> Reports {
        let heard = lock(&self.by_node);
        let fresh = heard.iter().filter(|(_, it)| now.since(it.at) < REPORT_MAX_AGE);
        Reports(fresh.map(|(node, it)| (*node, Arc::clone(&it.report))).collect())
    }
}

impl Reports {
    pub(crate) fn get(&self, node: NodeId) -> Option<&NodeReport> {
        self.0.get(&node).map(Arc::as_ref)
    }

    /// Returns the total and remaining bytes that a bucket's learners must copy from the leader. Returns `None` if a
    /// node involved does not report log sizes.
    pub(crate) fn copy_bytes(&self, leader: &ReplicaReport) -> Option<CopyBytes> {
        let bucket_id = leader.bucket_id;
        let size = |id: u64| match self.get(node_of(id)).filter(|it| it.has_replica(bucket_id, id))
        {
            Some(report) => report.log_bytes.get(&bucket_id).copied(),
            None => Some(0),
        };
        leader.members.learners.iter().try_fold(CopyBytes::default(), |sum, learner| {
            let whole = size(leader.id)?;
            let left = whole.saturating_sub(size(*learner)?);
            let total = sum.total.saturating_add(whole);
            Some(CopyBytes { total, left: sum.left.saturating_add(left) })
        })
    }

    /// Returns, for each bucket, the leader with the highest term in these reports.
    pub(crate) fn leaders(&self) -> BTreeMap<u16, ReportedLeader<'_>> {
        let mut leaders: BTreeMap<u16, ReportedLeader<'_>> = BTreeMap::new();
        for report in self.0.values() {
            for held in &report.replicas {
                let Some(lead) = &held.lead else { continue };
                if leaders.get(&held.bucket_id).is_none_or(|known| known.lead.term < lead.term) {
                    let table_version = report.table_version;
                    leaders.insert(held.bucket_id, ReportedLeader { held, lead, table_version });
                }
            }
        }
        leaders
    }
}

pub(crate) struct ReportedLeader<'a> {
    pub(crate) held: &'a ReplicaReport,
    pub(crate) lead: &'a LeaderReport,
    /// The version of the node table that the leader was using.
    pub(crate) table_version: u64,
}
