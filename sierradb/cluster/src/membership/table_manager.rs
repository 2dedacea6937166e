//! Changes the node [table](crate::topology::node_table). Any node forwards a change to the leader of bucket 0, which appends it to
//! its log. That leader also makes the automatic changes: it activates new and returning nodes, marks absent ones as
//! gone, and forgets removed ones.
//!
//! A new node is dropped if it does not connect within ten minutes, and a leaving one once the leaders of all buckets
//! report that it holds no replica. A node's absence does not count while its whole zone is down, unless as many zones
//! are up as a bucket has replicas. The count starts again when the zone returns, so that its first node does not get
//! the replicas of the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb::ReadError;
use sierradb::internal::replica::ReplicaEntry;
use sierradb_io::{Mono, NodeId, mutant, site};
use tokio::sync::Notify;

use super::FeatureFlags;
use crate::base::limits::{
    ACTIVATION_WAIT, CALL_TIMEOUT, JOIN_TIMEOUT, LEADER_WAIT, RECONCILE_INTERVAL,
    TABLE_POLL_INTERVAL, TABLE_TIMEOUT,
};
use crate::base::{NodeContext, hosts_replica, lock, node_index, node_of};
use crate::leadership::Leaders;
use crate::message::Rpc;
use crate::peers::Peers;
use crate::replica::ChangeProposal;
use crate::replication::Replicas;
use crate::topology::{NodeRow, NodeState, NodeTable, TableChange, TableError, next_membership};

/// The bucket whose log stores the node table.
const TABLE_BUCKET: u16 = 0;

/// Changes the node table, and keeps the local copy of it current.
pub(crate) struct TableManager {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    pub(super) features: Arc<FeatureFlags>,
    /// A newer node table that is waiting to be saved.
    offer: (Mutex<Option<NodeTable>>, Notify),
    replace_after: Duration,
    /// Whether a leader of bucket 0 has treated this node as a member since it started.
    has_met_leader: AtomicBool,
}

impl TableManager {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
        features: Arc<FeatureFlags>,
        replace_after: Duration,
    ) -> Arc<Self> {
        let (offer, has_met_leader) = Default::default();
        Arc::new(Self {
            cx,
            peers,
            replicas,
            leaders,
            features,
            offer,
            replace_after,
            has_met_leader,
        })
    }

    pub(crate) fn has_met_leader(&self) -> bool {
        self.has_met_leader.load(Ordering::Relaxed)
    }

    /// Returns the version of the node table that the leader of bucket 0 has reported, if there is such a leader.
    pub(crate) fn leader_version(&self) -> Option<u64> {
        self.peers.reports().leaders().get(&TABLE_BUCKET).map(|it| it.table_version)
    }

    pub(crate) async fn replace_node(&self, node: NodeId) -> Result<(), TableError> {
        let index = node_index(node);
        let view = self.peers.node_views().get(&node).cloned();
        let view = view.ok_or(TableError::NoSuchNode { node: index })?;
        if view.is_up {
            return Err(TableError::IsUp { node: index });
        }
        let incarnation = view.waiting.ok_or(TableError::NobodyWaits { node: index })?;
        let buckets = 0..self.cx.database.bucket_count();
        let buckets: Vec<u16> = buckets.filter(|it| self.lacks_quorum_without(*it, node)).collect();
        if !buckets.is_empty() {
            return Err(TableError::NoMajority { node: index, buckets });
        }
        self.submit_change(TableChange::Replace { node: node.0, incarnation }).await.map(drop)
    }

    /// Sets the state of `node` in the node table. If too few active nodes would remain, waits briefly for any new or
    /// returning node to become active, because such a node serves clients shortly before the table lists it as active.
    pub(crate) async fn set_node_state(
        &self,
        node: NodeId,
        state: NodeState,
    ) -> Result<(), TableError> {
        let clock = self.cx.io.clock();
        let is_up = |row: &NodeRow| self.peers.is_up(row.node());
        let is_arriving = |row: &NodeRow| {
            row.state == NodeState::Joining || (row.state == NodeState::Gone && is_up(row))
        };
        let deadline = clock.now() + ACTIVATION_WAIT;
        loop {
            let may_wait =
                clock.now() < deadline && self.peers.topology().table.rows.iter().any(is_arriving);
            match self.submit_change(TableChange::Set { node: node.0, state }).await {
                Err(TableError::TooFew { .. }) if may_wait => {
                    self.cx.io.sleep(RECONCILE_INTERVAL).await
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Returns true if `node`, which is down, is a voter of the bucket and the available voters are not a majority.
    fn lacks_quorum_without(&self, bucket_id: u16, node: NodeId) -> bool {
        let (voters, reports) = (self.replicas.members(bucket_id).voters, self.peers.reports());
        let is_held = |id: &&u64| {
            let is_up = self.peers.is_up(node_of(**id));
            // A node always sends reports while it lacks a replica, so a node without a report has all of its replicas.
            is_up && reports.get(node_of(**id)).is_none_or(|it| it.has_replica(bucket_id, **id))
        };
        let held = voters.iter().filter(is_held).count();
        voters.iter().any(|id| node_of(*id) == node) && 2 * held <= voters.len()
    }

    /// Asks the leader of bucket 0 to change the node table, and returns the new table. Waits briefly until this node
    /// has saved and adopted the new table.
    pub(crate) async fn submit_change(
        &self,
        amendment: TableChange,
    ) -> Result<NodeTable, TableError> {
        let asked = async {
            loop {
                if let Some(outcome) = self.send_to_leader(amendment).await {
                    return outcome;
                }
                self.cx.io.sleep(LEADER_WAIT).await;
            }
        };
        let table =
            self.cx.io.timeout(TABLE_TIMEOUT, asked).await.ok_or(TableError::NoLeader)??;
        self.queue_table(table.clone());
        let adopted = async {
            while self.peers.topology().table.version < table.version {
                self.cx.io.sleep(TABLE_POLL_INTERVAL).await;
            }
        };
        self.cx.io.timeout(CALL_TIMEOUT, adopted).await;
        Ok(table)
    }

    async fn send_to_leader(
        &self,
        amendment: TableChange,
    ) -> Option<Result<NodeTable, TableError>> {
        let leader = self.leaders.discover_leader(TABLE_BUCKET).await?;
        if leader == self.cx.id {
            return self.cx.io.timeout(CALL_TIMEOUT, self.change_as_leader(amendment)).await?;
        }
        match self.peers.calls.call(leader, Rpc::Amend(amendment)).await? {
            Rpc::Amended(outcome, zones, names) => {
                Some(outcome?.map(|table| table.with_zones(zones).with_names(names)))
            }
            _ => None,
        }
    }

    /// Changes the table as the leader of bucket 0. Returns `None` once this node does not lead. The caller must apply a
    /// timeout.
    pub(crate) async fn change_as_leader(
        &self,
        amendment: TableChange,
    ) -> Option<Result<NodeTable, TableError>> {
        let change = |table: &NodeTable| {
            let next = table.with_change(amendment)?;
            #[cfg(feature = "recompute")]
            self.cx.io.recompute(|_| next.iter().for_each(|it| table.check_change(amendment, it)));
            Ok(next)
        };
        self.change_table(change).await
    }

    /// Like [`Self::change_as_leader`], but proposes the table that `change` returns, until it returns none.
    pub(super) async fn change_table(
        &self,
        change: impl Fn(&NodeTable) -> Result<Option<NodeTable>, TableError>,
    ) -> Option<Result<NodeTable, TableError>> {
        let handle = self.replicas.active(TABLE_BUCKET)?;
        loop {
            let is_current = handle.catch_up().await;
            let (status, members) = (handle.status(), handle.members());
            if !is_current || status.leadership.leader != handle.id {
                return None;
            }
            let table = self.peers.topology().table.clone();
            if table.version >= members.table_index {
                let next = match change(&table) {
                    Ok(Some(next)) => next,
                    Ok(None) => return Some(Ok(table)),

                    Err(error) => return Some(Err(error)),
                };
                let (term, table) = (status.leadership.term, Some(next.encode()));
                let proposal = ChangeProposal { term, next: next_membership(&members), table };
                handle.with_inbox(|inbox| inbox.proposal = Some(proposal));
            }
            self.cx.io.sleep(TABLE_POLL_INTERVAL).await;
            self.read_table().await;
        }
    }

    /// Adopts a newer node table if the local log of bucket 0 contains one. Returns the error if the table's log entry
    /// cannot be read.
    async fn read_table(&self) -> Option<ReadError> {
        let handle = self.replicas.handle(TABLE_BUCKET)?;
        let index = handle.members().table_index;
        if index <= self.peers.topology().table.version || index > handle.status().applied {
            return None;
        }
        let adopt = |entries: Vec<ReplicaEntry>| {
            let change = entries.first().and_then(|entry| entry.members());
            let table = change.and_then(|(_, table)| NodeTable::decode(index, &table));
            table.into_iter().for_each(|table| self.queue_table(table));
        };
        handle.log.fetch(index, index + 1, 1).await.map(adopt).err()
    }

    /// Keeps the local copy of the node table in sync with the log. While this node leads bucket 0, also makes the
    /// automatic changes of node states, such as activating new nodes. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (begun, mut seen) = (self.cx.io.clock().now(), BTreeMap::<NodeId, Mono>::new());
        let (mut has_warned, mut has_zoning_failed, mut has_naming_failed) = (false, false, false);
        loop {
            self.cx.io.sleep(RECONCILE_INTERVAL).await;
            let failure = self.read_table().await;
            if let (Some(error), false) = (&failure, has_warned) {
                tracing::warn!(%error, "failed to read the latest list of cluster nodes from the log of bucket 0; using the previous list and retrying. Check the disk");
            }
            has_warned = failure.is_some();
            if !self.has_met_leader() && self.leader_version().is_some() {
                self.has_met_leader.store(true, Ordering::Relaxed);
            }
            let (now, layout) = (self.cx.io.clock().now(), self.peers.topology());
            let last_seen = |(node, is_up): (NodeId, bool)| {
                let unseen = if layout.table.version == 0 { begun } else { now };
                // The downtime of a node starts again when its zone returns. Otherwise, the first node to return would
                // get all replicas of that zone.
                let is_awaited = || {
                    layout.table.must_wait_for_zone(node, |it| self.peers.is_up(it))
                        && !mutant!(self.cx.io, lost_zone_recreated)
                };
                let last = seen.get(&node).copied().unwrap_or(unseen);
                (node, if is_up || is_awaited() { now } else { last })
            };
            let peers: Vec<_> =
                self.peers.node_views().values().map(|it| (it.node, it.is_up)).collect();
            seen = peers.into_iter().map(last_seen).collect();
            if !self.replicas.handle(TABLE_BUCKET).is_some_and(|handle| handle.is_leader()) {
                continue;
            }
            let advance = |row: &NodeRow| {
                let to = self.next_node_state(&layout.table, row, now, &seen)?;
                Some(TableChange::Advance { node: row.node().0, from: row.state, to })
            };
            if let Some(amendment) = layout.table.rows.iter().find_map(advance) {
                self.cx.io.timeout(CALL_TIMEOUT, self.change_as_leader(amendment)).await;
            }
            let failure = self.record_zones().await.err();
            if let (Some(error), false) = (&failure, has_zoning_failed) {
                tracing::warn!(%error, "failed to record the zones of the nodes; retrying");
            }
            has_zoning_failed = failure.is_some();
            let failure = self.record_names().await.err();
            if let (Some(error), false) = (&failure, has_naming_failed) {
                tracing::warn!(%error, "failed to record the names of the nodes; retrying");
            }
            has_naming_failed = failure.is_some();
        }
    }

    /// Returns the automatic state change that is due for the node in `row`, if any. `Some(None)` means that the node
    /// is to be removed from the table. `seen` has the time when each node was last up.
    fn next_node_state(
        &self,
        table: &NodeTable,
        row: &NodeRow,
        now: Mono,
        seen: &BTreeMap<NodeId, Mono>,
    ) -> Option<Option<NodeState>> {
        let is_up = |node: &NodeId| self.peers.is_up(*node);
        let away = now.since(*seen.get(&row.node())?);
        // A new node gets no replicas until its zone is known, because it may share a zone with any other node.
        let lacks_zone = table.zones.is_some() && table.zone_of(row.node()).is_none();
        let lacks_name = table.names.get(row.node()).is_none()
            && self.peers.configured_name_of(row.node()).is_some();
        match row.state {
            NodeState::Joining if (lacks_zone || lacks_name) && is_up(&row.node()) => None,
            NodeState::Joining | NodeState::Gone if is_up(&row.node()) => {
                Some(Some(NodeState::Active))
            }
            NodeState::Joining if away >= JOIN_TIMEOUT => Some(None),
            NodeState::Active if !self.replace_after.is_zero() && away >= self.replace_after => {
                let others = table.active_nodes().into_iter().filter(is_up).count();
                let is_spare = others >= usize::from(table.charter.factor) && !table.is_paused;
                is_spare.then(|| {
                    self.cx.io.mark(site!("node.gone"));
                    Some(NodeState::Gone)
                })
            }
            NodeState::Leaving if self.is_drained(row.node(), table, now) => Some(None),
            _ => None,
        }
    }

    /// Returns true if every bucket leader has seen `table` and lists no replica on `node`, and `node` itself reports
    /// no replicas.
    fn is_drained(&self, node: NodeId, table: &NodeTable, now: Mono) -> bool {
        let reports = self.peers.report_cache.fresh_reports(now);
        let leaders = reports.leaders();
        let is_free = |bucket_id| {
            leaders.get(&bucket_id).is_some_and(|it| {
                let is_current = it.table_version == table.version && it.lead.is_planning;
                is_current && !hosts_replica(node, &it.held.members) && node_of(it.held.id) != node
            })
        };
        let is_empty = reports.get(node).is_none_or(|report| report.replicas.is_empty());
        is_empty && (0..self.cx.database.bucket_count()).all(is_free)
    }

    /// Queues a committed node table, to be saved and adopted if it is newer than the current one.
    fn queue_table(&self, table: NodeTable) {
        let mut offered = lock(&self.offer.0);
        if offered.as_ref().is_none_or(|offered| table.supersedes(offered)) {
            *offered = Some(table);
            self.offer.1.notify_one();
        }
    }

    /// Waits for a node table that `queue_table` has queued. Only one task may call this at a time. Cancel-safe.
    pub(crate) async fn next_queued_table(&self) -> NodeTable {
        loop {
            self.offer.1.notified().await;
            if let Some(table) = lock(&self.offer.0).take() {
                return table;
            }
        }
    }
}
