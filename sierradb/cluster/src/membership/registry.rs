//! Changes the node [table](crate::topology::table). Any node forwards a change to the leader of bucket 0, which appends it to
//! its log. That leader also makes the automatic changes: it activates new and returning nodes, marks absent ones as
//! gone, and forgets removed ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use sierradb::ReadError;
use sierradb::replica::ReplicaEntry;
use sierradb_io::{Mono, NodeId, mutant, site};
use uuid::Uuid;

use crate::base::ids::{has_part, index_of, node_of};
use crate::base::limits::{
    AMEND_AGAIN, AMEND_TIMEOUT, ARRIVAL_WAIT, CALL_TIMEOUT, JOIN_PATIENCE, LEADER_WAIT,
    RECONCILE_LOOK,
};
use crate::message::rpc::Content;
use crate::message::welcome::Welcome;
use crate::node::handle::{Node, Shared};
use crate::peers::calls::CallId;
use crate::replica::Proposal;
use crate::topology::plan::repeated;
use crate::topology::table::{AmendError, Amendment, NodeState, Row, Table};

/// The bucket whose log stores the node table.
const TABLE_BUCKET: u16 = 0;

/// A node table and the target placement that follows from it.
pub(crate) struct Layout {
    pub(crate) table: Table,
    wish: Vec<Vec<NodeId>>,
}

impl Layout {
    pub(crate) fn new(table: Table) -> Self {
        Self { wish: table.wish(), table }
    }

    /// Returns the nodes that should hold a bucket according to the target placement.
    pub(crate) fn wish(&self, bucket_id: u16) -> &[NodeId] {
        self.wish.get(usize::from(bucket_id)).map_or(&[], Vec::as_slice)
    }
}

impl Node {
    /// Assigns a node id to a new directory. Repeating the call returns the same id.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if the node table cannot be changed.
    pub async fn admit(&self, incarnation: Uuid) -> Result<Welcome, AmendError> {
        let table = self.shared.amend(Amendment::Admit { incarnation }).await?;
        let row = table.rows.iter().find(|row| row.incarnation == incarnation);
        let node = row.ok_or(AmendError::NoLeader)?.node();
        Ok(self.shared.welcome(node, incarnation, table))
    }

    /// Returns the join information for a new directory that will wait to [`replace`](Self::replace) `node`. Does not
    /// change the node table.
    ///
    /// # Errors
    /// Fails with [`AmendError::NoSuchNode`] if `node` is not a member.
    pub fn admit_as(&self, node: NodeId, incarnation: Uuid) -> Result<Welcome, AmendError> {
        let table = self.shared.layout().table.clone();
        table.row(node).ok_or(AmendError::NoSuchNode { node: index_of(node) })?;
        Ok(self.shared.welcome(node, incarnation, table))
    }

    /// Replaces the lost data directory of `node` with the empty directory of a server that is waiting with the same
    /// node id.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if `node` is up, no directory is waiting, a bucket has no quorum without `node`, or
    /// the node table cannot be changed.
    pub async fn replace(&self, node: NodeId) -> Result<(), AmendError> {
        let (shared, index) = (&self.shared, index_of(node));
        let view = shared.peers().get(&node).cloned();
        let view = view.ok_or(AmendError::NoSuchNode { node: index })?;
        if view.is_up {
            return Err(AmendError::IsUp { node: index });
        }
        let incarnation = view.waiting.ok_or(AmendError::NobodyWaits { node: index })?;
        let buckets = 0..shared.database.bucket_count();
        let buckets: Vec<u16> = buckets.filter(|it| shared.rests_on(*it, node)).collect();
        if !buckets.is_empty() {
            return Err(AmendError::NoMajority { node: index, buckets });
        }
        shared.amend(Amendment::Replace { node: node.0, incarnation }).await.map(drop)
    }

    /// Moves all replicas away from a node, whether it is up or not.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if too few nodes would remain or the node table cannot be changed.
    pub async fn drain(&self, node: NodeId) -> Result<(), AmendError> {
        self.set(node, NodeState::Draining).await
    }

    /// Drains a node and then removes it from the cluster, which stops it.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if too few nodes would remain or the node table cannot be changed.
    pub async fn remove(&self, node: NodeId) -> Result<(), AmendError> {
        self.set(node, NodeState::Leaving).await
    }

    /// Cancels a drain or removal, so that the node gets its share of replicas again.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if the node table cannot be changed.
    pub async fn keep(&self, node: NodeId) -> Result<(), AmendError> {
        if mutant!(self.shared.io, keep_ignored) {
            return Ok(());
        }
        self.set(node, NodeState::Active).await
    }

    /// Pauses all replica moves, including copies to learners.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if the node table cannot be changed.
    pub async fn pause_moves(&self) -> Result<(), AmendError> {
        self.shared.amend(Amendment::Pause(true)).await.map(drop)
    }

    /// Resumes replica moves.
    ///
    /// # Errors
    /// Fails with an [`AmendError`] if the node table cannot be changed.
    pub async fn resume_moves(&self) -> Result<(), AmendError> {
        self.shared.amend(Amendment::Pause(false)).await.map(drop)
    }

    /// Sets the state of `node` in the node table. If too few active nodes would remain, waits briefly for any new or
    /// returning node to become active, because such a node serves clients shortly before the table lists it as active.
    async fn set(&self, node: NodeId, state: NodeState) -> Result<(), AmendError> {
        let (shared, clock) = (&self.shared, self.shared.io.clock());
        let is_up = |row: &Row| shared.peers().get(&row.node()).is_some_and(|peer| peer.is_up);
        let is_arriving = |row: &Row| {
            row.state == NodeState::Joining || (row.state == NodeState::Gone && is_up(row))
        };
        let deadline = clock.now() + ARRIVAL_WAIT;
        loop {
            let may_wait =
                clock.now() < deadline && shared.layout().table.rows.iter().any(is_arriving);
            match shared.amend(Amendment::Set { node: node.0, state }).await {
                Err(AmendError::TooFew { .. }) if may_wait => shared.io.sleep(RECONCILE_LOOK).await,
                outcome => return outcome.map(drop),
            }
        }
    }
}

impl Shared {
    /// Returns true if `node`, which is down, is a voter of the bucket and the available voters are not a majority.
    fn rests_on(&self, bucket_id: u16, node: NodeId) -> bool {
        let (voters, reports) =
            (self.replicas.members(bucket_id).voters, self.gossip.fresh(self.io.clock().now()));
        let is_held = |id: &&u64| {
            let is_up = self.peers().get(&node_of(**id)).is_some_and(|peer| peer.is_up);
            // A node always sends reports while it lacks a replica, so a node without a report has all of its replicas.
            is_up && reports.of(node_of(**id)).is_none_or(|it| it.holds(bucket_id, **id))
        };
        let held = voters.iter().filter(is_held).count();
        voters.iter().any(|id| node_of(*id) == node) && 2 * held <= voters.len()
    }

    /// Returns a connected node whose version does not support membership changes.
    pub(crate) fn outdated_peer(&self) -> Option<NodeId> {
        self.peers().values().find(|peer| peer.is_up && peer.is_outdated).map(|peer| peer.node)
    }

    /// Asks the leader of bucket 0 to change the node table, and returns the new table. Waits briefly until this node
    /// has saved and adopted the new table.
    async fn amend(&self, amendment: Amendment) -> Result<Table, AmendError> {
        let asked = async {
            loop {
                if let Some(node) = self.outdated_peer() {
                    return Err(AmendError::Outdated { node: index_of(node) });
                }
                if let Some(outcome) = self.ask_to_amend(amendment).await {
                    return outcome;
                }
                self.io.sleep(LEADER_WAIT).await;
            }
        };
        let table = self.io.timeout(AMEND_TIMEOUT, asked).await.ok_or(AmendError::NoLeader)??;
        self.offer(table.clone());
        let adopted = async {
            while self.layout().table.version < table.version {
                self.io.sleep(AMEND_AGAIN).await;
            }
        };
        self.io.timeout(CALL_TIMEOUT, adopted).await;
        Ok(table)
    }

    async fn ask_to_amend(&self, amendment: Amendment) -> Option<Result<Table, AmendError>> {
        let leader = self.leader_for_sure(TABLE_BUCKET).await?;
        if leader == self.id() {
            return self.io.timeout(CALL_TIMEOUT, self.amend_here(amendment)).await?;
        }
        let asked = self.calls.ask(leader, Content::Amend(amendment)).ok()?;
        match self.io.timeout(CALL_TIMEOUT, asked).await? {
            Ok(Content::Amended(outcome, zones)) => {
                Some(outcome?.map(|table| table.with_zones(zones)))
            }
            _ => None,
        }
    }

    /// Amends the table as the leader of bucket 0. Returns `None` once this node does not lead. The caller must apply a
    /// timeout.
    async fn amend_here(&self, amendment: Amendment) -> Option<Result<Table, AmendError>> {
        let change = |table: &Table| {
            let next = table.amended(amendment)?;
            self.io
                .recompute(|_| next.iter().for_each(|next| table.check_amended(amendment, next)));
            Ok(next)
        };
        self.change_table(change).await
    }

    /// Like [`Self::amend_here`], but proposes the table that `change` returns, until it returns none.
    pub(super) async fn change_table(
        &self,
        change: impl Fn(&Table) -> Result<Option<Table>, AmendError>,
    ) -> Option<Result<Table, AmendError>> {
        let handle = self.replicas.active(TABLE_BUCKET)?;
        loop {
            if let Some(node) = self.outdated_peer() {
                return Some(Err(AmendError::Outdated { node: index_of(node) }));
            }
            let is_current = handle.committed().await;
            let (status, members) = (handle.status(), handle.members());
            if !is_current || status.leadership.leader != handle.id {
                return None;
            }
            let table = self.layout().table.clone();
            if table.version >= members.table_index || mutant!(self.io, old_table_amended) {
                let next = match change(&table) {
                    Ok(Some(next)) => next,
                    Ok(None) => return Some(Ok(table)),
                    Err(AmendError::TooFew { .. })
                        if mutant!(self.io, unsafe_drain_acknowledged) =>
                    {
                        return Some(Ok(table));
                    }
                    Err(error) => return Some(Err(error)),
                };
                let (term, table) = (status.leadership.term, Some(next.encode()));
                let proposal = Proposal { term, next: repeated(&members), table };
                handle.put(|inbox| inbox.proposal = Some(proposal));
            }
            self.io.sleep(AMEND_AGAIN).await;
            self.read_table().await;
        }
    }

    /// Adopts a newer node table if the local log of bucket 0 contains one. Returns the error if the table's log entry
    /// cannot be read.
    async fn read_table(&self) -> Option<ReadError> {
        let handle = self.replicas.handle(TABLE_BUCKET)?;
        let index = handle.members().table_index;
        if index <= self.layout().table.version || index > handle.status().applied {
            return None;
        }
        let adopt = |entries: Vec<ReplicaEntry>| {
            let change = entries.first().and_then(|entry| entry.members());
            let table = change.and_then(|(_, table)| Table::decode(index, &table));
            table.into_iter().for_each(|table| self.offer(table));
        };
        handle.log.fetch(index, index + 1, 1).await.map(adopt).err()
    }

    /// Keeps the local copy of the node table in sync with the log. While this node leads bucket 0, also makes the
    /// automatic changes of node states, such as activating new nodes. Never returns.
    pub(crate) async fn keep_table(self: Arc<Self>) {
        let (begun, mut seen) = (self.io.clock().now(), BTreeMap::<NodeId, Mono>::new());
        let (mut has_warned, mut has_zoning_failed) = (false, false);
        loop {
            self.io.sleep(RECONCILE_LOOK).await;
            let failure = self.read_table().await;
            if let (Some(error), false) = (&failure, has_warned) {
                tracing::warn!(%error, "failed to read the latest list of cluster nodes from the log of bucket 0; using the previous list and retrying. Check the disk");
            }
            has_warned = failure.is_some();
            let (now, layout) = (self.io.clock().now(), self.layout());
            let last_seen = |(node, is_up): (NodeId, bool)| {
                let unseen = if layout.table.version == 0 { begun } else { now };
                // The downtime of a node starts again when its zone returns. Otherwise, the first node to return would
                // get all replicas of that zone.
                let is_awaited = || {
                    layout.table.awaits_zone(node, |it| self.is_up(it))
                        && !mutant!(self.io, lost_zone_recreated)
                };
                (
                    node,
                    if is_up || is_awaited() {
                        now
                    } else {
                        seen.get(&node).copied().unwrap_or(unseen)
                    },
                )
            };
            let peers: Vec<_> = self.peers().values().map(|it| (it.node, it.is_up)).collect();
            seen = peers.into_iter().map(last_seen).collect();
            if !self.replicas.handle(TABLE_BUCKET).is_some_and(|handle| handle.leads()) {
                continue;
            }
            let advance = |row: &Row| {
                let to = self.next_state(&layout.table, row, now, &seen)?;
                Some(Amendment::Advance { node: row.node().0, from: row.state, to })
            };
            if let Some(amendment) = layout.table.rows.iter().find_map(advance) {
                self.io.timeout(CALL_TIMEOUT, self.amend_here(amendment)).await;
            }
            let failure =
                Node { shared: Arc::clone(&self), local_reads: None }.record_zones().await.err();
            if let (Some(error), false) = (&failure, has_zoning_failed) {
                tracing::warn!(%error, "failed to record the zones of the nodes; retrying");
            }
            has_zoning_failed = failure.is_some();
        }
    }

    /// Returns the automatic state change that is due for the node in `row`, if any. `Some(None)` means that the node
    /// is to be removed from the table. `seen` has the time when each node was last up.
    fn next_state(
        &self,
        table: &Table,
        row: &Row,
        now: Mono,
        seen: &BTreeMap<NodeId, Mono>,
    ) -> Option<Option<NodeState>> {
        let is_up = |node: &NodeId| self.peers().get(node).is_some_and(|peer| peer.is_up);
        let away = now.since(*seen.get(&row.node())?);
        // A new node gets no replicas until its zone is known, because it may share a zone with any other node.
        let lacks_zone = table.zones.is_some() && table.zone_of(row.node()).is_none();
        match row.state {
            NodeState::Joining if lacks_zone && is_up(&row.node()) => None,
            NodeState::Joining | NodeState::Gone if is_up(&row.node()) => {
                Some(Some(NodeState::Active))
            }
            NodeState::Joining if away >= JOIN_PATIENCE => Some(None),
            NodeState::Active if !self.replace_after.is_zero() && away >= self.replace_after => {
                let others = table.active().into_iter().filter(is_up).count();
                let is_spare = others >= usize::from(table.charter.factor) && !table.is_paused;
                is_spare.then(|| {
                    self.io.mark(site!("node.gone"));
                    Some(NodeState::Gone)
                })
            }
            NodeState::Leaving if self.holds_nothing(row.node(), table, now) => Some(None),
            _ => None,
        }
    }

    /// Returns true if every bucket leader has seen `table` and lists no replica on `node`, and `node` itself reports
    /// no replicas.
    fn holds_nothing(&self, node: NodeId, table: &Table, now: Mono) -> bool {
        let reports = self.gossip.fresh(now);
        let leaders = reports.leaders();
        let is_free = |bucket_id| {
            leaders.get(&bucket_id).is_some_and(|it| {
                let is_current = it.table_version == table.version && it.lead.is_planning;
                is_current && !has_part(node, &it.held.members) && node_of(it.held.id) != node
            })
        };
        let is_empty = reports.of(node).is_none_or(|report| report.replicas.is_empty());
        is_empty && (0..self.database.bucket_count()).all(is_free)
            || mutant!(self.io, holder_forgotten)
    }
}

/// Handles a peer's request to change the node table.
pub(crate) fn answer(shared: &Arc<Shared>, id: CallId, amendment: Amendment) {
    let node = Arc::clone(shared);
    let body = async move {
        let outcome = node.amend_here(amendment).await;
        let zones = outcome.as_ref().and_then(|it| it.as_ref().ok()?.zones.clone());
        node.calls.answer(id, Content::Amended(outcome, zones));
    };
    shared.serve("amend", id.peer, body);
}
