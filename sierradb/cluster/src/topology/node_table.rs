//! The table of a cluster's nodes, and how operators and the leader of bucket 0 change it.
//!
//! Each version is stored in full in one entry of bucket 0, so all nodes agree on their order. Nodes keep a copy in
//! their [record](crate::peers::cluster_file) and send it to their peers. The table lists the trusted directories and the *target*
//! placement. Each bucket's own log defines its actual members.
//!
//! The table has each node's number, incarnation and state. It may take at most a quarter of a segment. Its encoding
//! cannot gain a field, so every message and file with a table carries zones and names in a trailer.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sierradb_io::NodeId;
use uuid::Uuid;

use super::placement::place_buckets;
use super::zone_placement::spread_over_zones;
use super::{Names, Placement, Zone, Zones, rebalance};
use crate::base::limits::MAX_NODE;
use crate::base::node_index;

/// The settings that are fixed when a cluster is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// The cluster id. Nodes with different cluster ids cannot connect to each other.
    pub cluster: Uuid,
    /// The database id.
    pub identity: Uuid,
    /// The number of nodes that founded the cluster.
    pub founders: u16,
    /// The replication factor, which applies once there are enough nodes.
    pub factor: u16,
    /// The number of partitions.
    pub partition_count: u16,
    /// The number of buckets.
    pub bucket_count: u16,
    /// The size of a log segment.
    pub segment_size_bytes: u64,
    /// The transaction size limit when the cluster was created.
    pub max_transaction_bytes: u64,
}

/// One version of the node table, which lists the members of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeTable {
    /// The index of the table's entry in the log of bucket 0; 0 for the initial table.
    pub(crate) version: u64,
    /// The next node id to assign. Ids are never reused.
    next_node: u32,
    /// Whether replica moves are paused.
    pub(crate) is_paused: bool,
    /// The target placement of replicas at the last join, removal or change of zones; empty before the first. Outages
    /// and drains do not update it, so a node that returns, or whose drain is cancelled, gets its old buckets back.
    holders: Vec<Vec<u32>>,
    pub(crate) charter: ClusterSpec,
    /// The nodes, sorted by id.
    pub(crate) rows: Vec<NodeRow>,
    /// The zones of the nodes; `None` until all nodes have had one. The released encoding cannot gain a field, so every
    /// message and file that contains a table must carry the zones separately, in a trailer.
    #[serde(skip)]
    pub(crate) zones: Option<Zones>,
    /// The names of the nodes, which are carried like the zones.
    #[serde(skip)]
    pub(crate) names: Names,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRow {
    node: u32,
    /// The id of the node's data directory.
    pub(crate) incarnation: Uuid,
    pub(crate) state: NodeState,
    /// Whether the node's current data directory took part in creating the cluster.
    pub(crate) is_founder: bool,
}

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node has been admitted, but has not connected yet.
    Joining,
    /// The node gets its share of the buckets.
    Active,
    /// The node has been down for so long that its replicas are moved to other nodes until it returns.
    Gone,
    /// An operator has asked to move all replicas off the node.
    Draining,
    /// The node is being drained, and will then be removed.
    Leaving,
}

/// A requested change of the table. All changes are idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TableChange {
    /// Assigns a node id to a new directory.
    Admit { incarnation: Uuid },
    /// Replaces the directory of a node.
    Replace { node: u32, incarnation: Uuid },
    /// Sets a node's state on an operator's request.
    Set { node: u32, state: NodeState },
    /// An automatic state change, applied only if the node is still in state `from`. Without `to`, the node is removed.
    Advance { node: u32, from: NodeState, to: Option<NodeState> },
    /// Pauses or resumes replica moves.
    Pause(bool),
}

/// Why a change of the node table failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum TableError {
    #[error("node {node} does not exist; ECLUSTER NODES lists the nodes")]
    NoSuchNode { node: u32 },
    #[error(
        "without node {node}, {left} nodes would remain for {copies} replicas; add a node first"
    )]
    TooFew { node: u32, left: usize, copies: usize },
    #[error(
        "no node ids are left in this cluster, because ids are never reused; to add nodes, restore a backup into a new cluster"
    )]
    NoNumber,
    #[error("too many nodes: the node table needs {len} bytes, but the limit is {most}")]
    TooLarge { len: u64, most: u64 },
    #[error("{0:?}")]
    Reserved(crate::base::Reserved),
    #[error("nothing to replace: node {node} is up with a valid data directory")]
    IsUp { node: u32 },
    #[error(
        "nothing to replace: no empty directory is waiting to become node {node}. Restart that node; use an empty directory only if its disk is lost"
    )]
    NobodyWaits { node: u32 },
    #[error(
        "without node {node}, buckets {buckets:?} have no quorum; start their other nodes, or see `sierradb recover`"
    )]
    NoMajority { node: u32, buckets: Vec<u16> },
    #[error("bucket 0, which stores the node table, has no leader; outcome unknown, retry")]
    NoLeader,
}

impl NodeState {
    /// Returns the name that is shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Gone => "gone",
            Self::Draining => "draining",
            Self::Leaving => "leaving",
        }
    }
}

impl ClusterSpec {
    /// Returns a seed that makes placement and elections differ between clusters.
    pub(crate) fn seed(&self) -> u64 {
        self.cluster.as_u64_pair().0
    }

    pub(crate) fn founders(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=u32::from(self.founders)).map(NodeId)
    }

    /// Returns the initial placement. All nodes compute the same one.
    pub fn initial_placement(&self) -> Placement {
        let id = |node: NodeId| Uuid::from_u64_pair(self.seed(), node.0.into());
        let all: Vec<_> = self.founders().map(id).collect();
        let placed = place_buckets(&all, self.bucket_count, self.factor);
        let node = |id: &Uuid| NodeId(u32::try_from(id.as_u64_pair().1).unwrap_or(0));
        let sorted = |bucket: &Vec<Uuid>| {
            let mut holders: Vec<NodeId> = bucket.iter().map(node).collect();
            holders.sort_unstable();
            holders
        };
        placed.iter().map(sorted).collect()
    }

    /// Returns how many more replicas the fullest node has in the initial placement than the emptiest.
    pub fn initial_imbalance(&self) -> usize {
        let holders = self.initial_placement().concat();
        let loads = || self.founders().map(|node| holders.iter().filter(|it| **it == node).count());
        loads().max().unwrap_or(0) - loads().min().unwrap_or(0)
    }

    /// Returns the number of voters per bucket for this many nodes. With two voters, losing either stops appends, so
    /// the count is rounded down to an odd number unless the replication factor is even.
    pub(crate) fn voter_count(&self, nodes: usize) -> usize {
        let copies = nodes.min(self.factor.into());
        if self.factor % 2 == 1 && copies.is_multiple_of(2) { copies.max(1) - 1 } else { copies }
    }
}

impl NodeRow {
    pub(crate) fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

impl NodeTable {
    /// Builds the initial node table from the data directory ids of the founding nodes, which are numbered from 1.
    pub(crate) fn initial(charter: ClusterSpec, directories: impl Iterator<Item = Uuid>) -> Self {
        let state = NodeState::Active;
        let row = |(node, incarnation)| NodeRow { node, incarnation, state, is_founder: true };
        let (rows, next_node) = ((1..).zip(directories).map(row), u32::from(charter.founders) + 1);
        let (holders, rows, names) = (Vec::new(), rows.collect(), Names::default());
        Self { version: 0, next_node, is_paused: false, holders, charter, rows, zones: None, names }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.append_trailer(postcard::to_vec(self).expect("a table is plain data"))
    }

    /// Decodes the table from the log entry with index `version`.
    pub(crate) fn decode(version: u64, bytes: &[u8]) -> Option<Self> {
        let (table, trailer) = postcard::take_from_bytes(bytes).ok()?;
        Self { version, ..table }.with_trailer(trailer)
    }

    /// Appends the zones and the names, if there are any, to an encoding that contains this table.
    pub(crate) fn append_trailer(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let appended = match (&self.zones, self.names.is_empty()) {
            (None, true) => Ok(()),
            (zones, true) => postcard::to_extend(zones, &mut bytes),
            (zones, false) => postcard::to_extend(&(zones, &self.names), &mut bytes),
        };
        appended.expect("zones and names are plain data");
        bytes
    }

    /// Returns this table with the zones and the names in `trailer`, or `None` if they are invalid.
    pub(crate) fn with_trailer(self, trailer: &[u8]) -> Option<Self> {
        let (zones, rest) = match trailer.is_empty() {
            true => (None, trailer),
            false => postcard::take_from_bytes(trailer).ok()?,
        };
        let names =
            if rest.is_empty() { Names::default() } else { postcard::from_bytes(rest).ok()? };
        Some(self.with_zones(zones).with_names(names))
    }

    /// Returns this table with the names that were stored or sent beside it.
    pub(crate) fn with_names(self, names: Names) -> Self {
        Self { names, ..self }
    }

    /// Returns this table with the zones that were stored or sent beside it.
    pub(crate) fn with_zones(self, zones: Option<Zones>) -> Self {
        Self { zones, ..self }
    }

    /// Returns true if this table is a newer version than `other` and belongs to the same cluster.
    ///
    /// A table that a release before 0.8.0 has stored may lack its zones or names. Such a copy never replaces a table
    /// with zones, and the complete table of the same version replaces it.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let owner = |it: &Self| (it.charter.cluster, it.charter.identity, it.charter.bucket_count);
        let is_newer = match (&self.zones, &other.zones) {
            (None, Some(_)) => false,
            (Some(_), None) => self.version >= other.version,
            _ if other.names.is_empty() && !self.names.is_empty() => self.version >= other.version,
            _ => self.version > other.version,
        };
        is_newer && owner(self) == owner(other)
    }

    pub(crate) fn zone_of(&self, node: NodeId) -> Option<&Zone> {
        self.zones.as_ref()?.get(node)
    }

    /// Returns whether the replicas of the active node `node` must wait for its zone to return. That is so if the whole
    /// zone is down, and the other zones are too few to take one replica each.
    pub(crate) fn must_wait_for_zone(&self, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> bool {
        let Some(zone) = self.zone_of(node) else { return false };
        let active = self.active_nodes();
        let up: BTreeSet<_> =
            active.iter().filter(|it| is_up(**it)).filter_map(|it| self.zone_of(*it)).collect();
        active.contains(&node) && !up.contains(zone) && up.len() < self.charter.factor.into()
    }

    pub(crate) fn row(&self, node: NodeId) -> Option<&NodeRow> {
        self.rows.iter().find(|row| row.node == node.0)
    }

    pub(crate) fn has_incarnation(&self, node: NodeId, incarnation: Uuid) -> bool {
        self.row(node).is_some_and(|row| row.incarnation == incarnation)
    }

    pub(crate) fn active_nodes(&self) -> Vec<NodeId> {
        self.rows.iter().filter(|row| row.state == NodeState::Active).map(NodeRow::node).collect()
    }

    pub(crate) fn target_placement(&self) -> Placement {
        let (charter, active) = (&self.charter, self.active_nodes());
        let nodes = |it: &Vec<u32>| it.iter().copied().map(NodeId).collect();
        let before = match self.holders.len() == usize::from(charter.bucket_count) {
            true => self.holders.iter().map(nodes).collect(),
            false if self.zones.is_none() && charter.founders().eq(active.iter().copied()) => {
                return charter.initial_placement();
            }
            false => charter.initial_placement(),
        };
        match &self.zones {
            Some(zones) => spread_over_zones(before, &active, zones, charter),
            None => rebalance(&before, &active, charter.factor, charter.seed()),
        }
    }

    /// Returns the changed table, with `version` not yet updated, or `None` if nothing changes.
    ///
    /// # Errors
    /// Fails with a [`TableError`] if the node is unknown, too few nodes would remain, or a limit is exceeded.
    pub(crate) fn with_change(&self, amendment: TableChange) -> Result<Option<Self>, TableError> {
        let mut next = self.clone();
        match amendment {
            TableChange::Admit { incarnation } => next.admit_node(incarnation)?,
            TableChange::Replace { node, incarnation } => {
                let row = next.row_mut(node)?;
                row.is_founder &= row.incarnation == incarnation;
                row.incarnation = incarnation;
            }
            TableChange::Set { node, state } => {
                next.row_mut(node)?.state = state;
                next.check_enough_nodes(self, node)?;
            }
            TableChange::Advance { node, from, to } => {
                let is_it = |row: &NodeRow| (row.node, row.state) == (node, from);
                match to {
                    Some(to) => {
                        next.rows.iter_mut().filter(|it| is_it(it)).for_each(|it| it.state = to)
                    }
                    None => next.rows.retain(|row| !is_it(row)),
                }
                next.check_enough_nodes(self, node)?;
                if next != *self && (from == NodeState::Joining || to.is_none()) {
                    next.store_placement();
                }
            }
            TableChange::Pause(is_paused) => next.is_paused = is_paused,
        }
        self.validate_change(next)
    }

    /// Like [`Self::with_change`], but replaces the zones.
    pub(crate) fn with_zone_change(&self, zones: Zones) -> Result<Option<Self>, TableError> {
        let mut next = self.clone().with_zones(Some(zones));
        next.store_placement();
        self.validate_change(next)
    }

    /// Like [`Self::with_change`], but replaces the names.
    pub(crate) fn with_name_change(&self, names: Names) -> Result<Option<Self>, TableError> {
        self.validate_change(self.clone().with_names(names))
    }

    /// Makes the target placement the base of later ones, and drops the zones and names of removed nodes.
    fn store_placement(&mut self) {
        self.names.retain(|node| self.rows.iter().any(|row| row.node() == node));
        if let Some(zones) = &mut self.zones {
            zones.0.retain(|node, _| self.rows.iter().any(|row| row.node() == *node));
        }
        let numbers = |it: Vec<NodeId>| it.into_iter().map(|node| node.0).collect();
        self.holders = self.target_placement().into_iter().map(numbers).collect();
    }

    /// Checks the size of `next`, and returns it if it differs from this table.
    fn validate_change(&self, next: Self) -> Result<Option<Self>, TableError> {
        let (len, most) = (next.encode().len() as u64, self.charter.segment_size_bytes / 4);
        if len > most && len > self.encode().len() as u64 {
            return Err(TableError::TooLarge { len, most });
        }
        Ok((next != *self).then_some(next))
    }

    fn admit_node(&mut self, incarnation: Uuid) -> Result<(), TableError> {
        if self.rows.iter().any(|row| row.incarnation == incarnation) {
            return Ok(());
        }
        if self.next_node > MAX_NODE {
            return Err(TableError::NoNumber);
        }
        let (node, state) = (self.next_node, NodeState::Joining);
        self.rows.push(NodeRow { node, incarnation, state, is_founder: false });
        self.next_node += 1;
        Ok(())
    }

    fn row_mut(&mut self, node: u32) -> Result<&mut NodeRow, TableError> {
        let found = self.rows.iter_mut().find(|row| row.node == node);
        found.ok_or(TableError::NoSuchNode { node: node_index(NodeId(node)) })
    }

    /// Checks that this table has enough active nodes for as many voters per bucket as the table `before` had.
    fn check_enough_nodes(&self, before: &Self, node: u32) -> Result<(), TableError> {
        let (left, copies) =
            (self.active_nodes().len(), self.charter.voter_count(before.active_nodes().len()));
        match left < copies {
            true => Err(TableError::TooFew { node: node_index(NodeId(node)), left, copies }),
            false => Ok(()),
        }
    }
}

pub(crate) struct Topology {
    pub(crate) table: NodeTable,
    target: Vec<Vec<NodeId>>,
}

impl Topology {
    pub(crate) fn new(table: NodeTable) -> Self {
        Self { target: table.target_placement(), table }
    }

    pub(crate) fn target_nodes(&self, bucket_id: u16) -> &[NodeId] {
        self.target.get(usize::from(bucket_id)).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::assert_matches;

    use super::NodeState::{Active, Draining, Gone, Joining, Leaving};
    use super::*;
    use crate::topology::name::tests::names;
    use crate::topology::zone::tests::zones;

    pub(crate) fn table(nodes: u16, factor: u16) -> NodeTable {
        let charter = ClusterSpec {
            cluster: Uuid::from_u64_pair(77, 1),
            identity: Uuid::from_u128(5),
            founders: nodes,
            factor,
            partition_count: 32,
            bucket_count: 4,
            segment_size_bytes: 1 << 20,
            max_transaction_bytes: 1 << 18,
        };
        NodeTable::initial(charter, (1..=nodes).map(|it| Uuid::from_u128(it.into())))
    }

    fn amend(table: &NodeTable, amendment: TableChange) -> NodeTable {
        let next = table.with_change(amendment).unwrap().expect("it is new");
        assert_eq!(next.with_change(amendment), Ok(None), "{amendment:?} may be repeated");
        next
    }

    #[test]
    fn zones_follow_the_released_encoding_and_a_truncated_trailer_is_refused() {
        let (plain, zoned) = (table(3, 3), table(3, 3).with_zones(Some(zones("abc"))));
        let bytes = zoned.encode();
        let trailer = b"\x01\x03\x01\x01a\x02\x01b\x03\x01c".to_vec();
        assert_eq!(bytes, [plain.encode(), trailer].concat());
        assert_eq!(NodeTable::decode(0, &bytes), Some(zoned));
        assert_eq!(NodeTable::decode(0, &bytes[..bytes.len() - 1]), None);
        assert!(crate::fuzzing::decode_table(&bytes));
    }

    #[test]
    fn names_follow_the_zones_so_that_release_0_7_reads_those() {
        for zones in [None, Some(zones("abc"))] {
            let named = table(3, 3).with_zones(zones.clone()).with_names(names("xyz"));
            let bytes = named.encode();
            let (_, trailer) = postcard::take_from_bytes::<NodeTable>(&bytes).unwrap();
            assert_eq!(postcard::from_bytes(trailer), Ok(zones));
            assert_eq!(NodeTable::decode(0, &bytes[..bytes.len() - 1]), None);
            assert!(crate::fuzzing::decode_table(&bytes));
            assert_eq!(NodeTable::decode(0, &bytes), Some(named.clone()));
            let stripped = named.clone().with_names(Names::default());
            assert!(named.supersedes(&stripped) && !stripped.supersedes(&named));
        }
    }

    #[test]
    fn a_table_whose_zones_an_older_release_has_dropped_gives_way_to_the_complete_one() {
        let plain = |version| NodeTable { version, ..table(3, 3) };
        let zoned = |version| plain(version).with_zones(Some(zones("abc")));
        assert!(zoned(5).supersedes(&plain(5)) && zoned(6).supersedes(&zoned(5)));
        assert!(!plain(6).supersedes(&zoned(5)));
        assert!(!zoned(4).supersedes(&plain(5)) && !zoned(5).supersedes(&zoned(5)));
    }

    #[test]
    fn replicas_wait_for_a_lost_zone_unless_enough_other_zones_are_up() {
        let awaits = |letters, down| {
            let zoned = table(6, 3).with_zones(Some(zones(letters)));
            zoned.must_wait_for_zone(NodeId(1), |it| it.0 > down)
        };
        assert!(awaits("aabbcc", 2));
        assert!(!awaits("aabbcc", 1));
        assert!(!awaits("aabbcd", 2));
        assert!(!awaits("abbacc", 3), "another zone is lost");
        assert!(!table(6, 3).must_wait_for_zone(NodeId(1), |_| false));
    }

    #[test]
    fn a_removed_node_loses_its_zone_and_its_name() {
        let table = table(4, 3).with_zones(Some(zones("abcd"))).with_names(names("wxyz"));
        let table = amend(&table, TableChange::Set { node: 4, state: Leaving });
        let table = amend(&table, TableChange::Advance { node: 4, from: Leaving, to: None });
        assert_eq!((table.zones, table.names), (Some(zones("abc")), names("wxy")));
    }

    #[test]
    fn node_ids_are_never_reused() {
        let admit = |number| TableChange::Admit { incarnation: Uuid::from_u128(number) };
        let table = amend(&table(3, 3), admit(40));
        assert_eq!(table.row(NodeId(4)).map(|row| row.state), Some(Joining));
        let table = amend(&table, TableChange::Advance { node: 4, from: Joining, to: None });
        let table = amend(&table, admit(50));
        assert!(table.row(NodeId(4)).is_none());
        assert!(table.has_incarnation(NodeId(5), Uuid::from_u128(50)));
        let full = NodeTable { next_node: MAX_NODE + 1, ..table };
        assert_eq!(full.with_change(admit(60)), Err(TableError::NoNumber));
    }

    #[test]
    fn removing_a_node_is_refused_if_too_few_nodes_would_remain_for_the_replicas() {
        let set = |node, state| TableChange::Set { node, state };
        let three = amend(&table(4, 3), set(2, Draining));
        let too_few = Err(TableError::TooFew { node: 0, left: 2, copies: 3 });
        assert_eq!(three.with_change(set(1, Leaving)), too_few);
        let gone = TableChange::Advance { node: 1, from: Active, to: Some(Gone) };
        assert_eq!(three.with_change(gone), too_few);
        amend(&amend(&three, set(2, Active)), gone);
        amend(&table(2, 3), set(1, Leaving)); // two nodes have only one voter
        assert!(table(2, 2).with_change(set(1, Leaving)).is_err());
        assert!(table(1, 3).with_change(set(1, Leaving)).is_err());
        assert_eq!(three.with_change(set(9, Active)), Err(TableError::NoSuchNode { node: 8 }));
    }

    #[test]
    fn an_automatic_state_change_is_ignored_if_the_node_state_has_changed_since() {
        let kept = table(4, 3);
        let removal = TableChange::Advance { node: 2, from: Leaving, to: None };
        assert_eq!(kept.with_change(removal), Ok(None));
    }

    #[test]
    fn replacing_the_data_directory_of_a_node_clears_its_founder_flag() {
        let incarnation = Uuid::from_u128(99);
        let table = amend(&table(3, 3), TableChange::Replace { node: 2, incarnation });
        assert!(table.has_incarnation(NodeId(2), incarnation));
        assert!(!table.row(NodeId(2)).unwrap().is_founder);
        assert_eq!(NodeTable::decode(7, &table.encode()), Some(NodeTable { version: 7, ..table }));
    }

    #[test]
    fn new_nodes_get_replicas_and_cancelling_a_removal_restores_the_placement() {
        let mut table = table(1, 3);
        for node in 2..=5 {
            table = amend(&table, TableChange::Admit { incarnation: Uuid::from_u128(node.into()) });
            table = amend(&table, TableChange::Advance { node, from: Joining, to: Some(Active) });
        }
        let holders = table.target_placement().concat();
        let load = |node| holders.iter().filter(|it| it.0 == node).count();
        assert!((1..=5).all(|node| (2..=3).contains(&load(node))), "{holders:?}");
        let drained = amend(&table, TableChange::Set { node: 2, state: Leaving });
        assert!(!drained.target_placement().concat().contains(&NodeId(2)));
        let restored = amend(&drained, TableChange::Set { node: 2, state: Active });
        assert_eq!(restored.target_placement(), table.target_placement());
        let forgotten = amend(&drained, TableChange::Advance { node: 2, from: Leaving, to: None });
        assert_eq!(forgotten.target_placement(), drained.target_placement());
    }

    #[test]
    fn a_table_larger_than_a_quarter_segment_is_refused() {
        let mut table = table(3, 3);
        table.charter.segment_size_bytes = 4 * 200;
        let admit = |table: NodeTable, number| {
            let incarnation = Uuid::from_u128(number);
            table.with_change(TableChange::Admit { incarnation }).map(Option::unwrap)
        };
        assert_matches!((10..20).try_fold(table, admit), Err(TableError::TooLarge { .. }));
    }
}
