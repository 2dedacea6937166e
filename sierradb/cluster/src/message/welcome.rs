//! The welcome message, which describes a cluster to a new node with an empty data directory before the node becomes a
//! member.
//!
//! The new node gets this information from the member that it contacts to join, or from a member that it visits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb_io::NodeId;
use uuid::Uuid;

use super::greeting::{Greeting, reachable_client_address};
use super::rpc::{Envelope, EnvelopeError, Rpc, always_some};
use crate::topology::{ClusterSpec, NodeName, NodeState, NodeTable};

/// The information that a new directory needs to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinInfo {
    pub(crate) node: u32,
    pub(crate) incarnation: Uuid,
    pub(crate) table: NodeTable,
    /// The node that sent the welcome.
    pub(crate) from: u32,
    /// The cluster address of the node that sent the welcome, as a multiaddr. The joining node fills it in.
    pub address: String,
    #[serde(with = "always_some")]
    pub(crate) details: JoinDetails,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinDetails {
    pub(crate) cluster_name: String,
    /// The last known cluster address of each other member.
    pub(crate) addresses: Vec<(u32, String)>,
    /// The order clock (the clock that orders events across buckets) of the node that sent the welcome.
    pub(crate) order_clock_ns: u64,
}

/// A node that a new directory has visited, according to its greeting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VisitedNode {
    /// A member of a cluster.
    Member {
        /// Describes the cluster. Its node is the visited one.
        welcome: Box<JoinInfo>,
        /// The address at which the member serves clients.
        client_address: String,
    },
    /// An empty founder that waits for the other founders.
    Founder,
    /// A node that belongs to a cluster or waits for one, but cannot describe it, or whose release is too old.
    OfCluster,
}

impl VisitedNode {
    /// Decodes the first message of the node `peer` at the cluster address `address`. Returns `None` unless it is a
    /// greeting.
    pub fn decode(peer: NodeId, address: &str, message: &Bytes) -> Option<Self> {
        let greeting = match Envelope::decode(message) {
            Ok(Envelope { content: Rpc::Greeting(greeting), .. }) => greeting,
            Err(EnvelopeError::OldRelease) => return Some(Self::OfCluster),
            Ok(_) | Err(_) => return None,
        };
        if greeting.members.is_empty() && !greeting.is_replacement() {
            return Some(Self::Founder);
        }
        let client_address = reachable_client_address(&greeting, Some(address.to_owned()));
        let welcome = JoinInfo::from_greeting(greeting, peer, address.to_owned());
        let member = |welcome| Self::Member { welcome: Box::new(welcome), client_address };
        Some(welcome.map_or(Self::OfCluster, member))
    }
}

impl JoinInfo {
    /// Describes the cluster of `peer`, if its greeting has a node table.
    fn from_greeting(greeting: Greeting, peer: NodeId, address: String) -> Option<Self> {
        let table = greeting.table()?;
        let Greeting { cluster_name, order_clock_ns, .. } = greeting;
        let details = JoinDetails { cluster_name, addresses: Vec::new(), order_clock_ns };
        Some(Self { node: peer.0, incarnation: Uuid::nil(), table, from: peer.0, address, details })
    }

    /// Returns the welcome for the directory `incarnation` in the place of `node`, or `None` if that is not a member.
    pub fn for_node(&self, node: NodeId, incarnation: Uuid) -> Option<Self> {
        self.table.row(node).map(|_| Self { node: node.0, incarnation, ..self.clone() })
    }

    /// Returns the version of the node table, which grows with each change.
    pub fn table_version(&self) -> u64 {
        self.table.version
    }

    /// Returns the member that has this name.
    pub fn member_named(&self, name: &NodeName) -> Option<NodeId> {
        self.table.names.owner(name).filter(|node| self.table.row(*node).is_some())
    }

    /// Returns the member whose directory is `incarnation`, and whether that directory has founded the cluster.
    pub fn member_with(&self, incarnation: Uuid) -> Option<(NodeId, bool)> {
        let row = self.table.rows.iter().find(|row| row.incarnation == incarnation)?;
        Some((row.node(), row.is_founder))
    }

    /// Returns the members that have no name. It omits those that are still joining, which hold no replicas.
    pub fn unnamed_members(&self) -> Vec<NodeId> {
        let members = self.table.rows.iter().filter(|row| row.state != NodeState::Joining);
        members.map(|row| row.node()).filter(|it| self.table.names.get(*it).is_none()).collect()
    }

    /// Returns whether the table gives `node` a name.
    pub fn has_name(&self, node: NodeId) -> bool {
        self.table.names.get(node).is_some()
    }

    /// Returns the id of the joining node.
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    /// Returns the settings that were fixed when the cluster was created.
    pub fn charter(&self) -> &ClusterSpec {
        &self.table.charter
    }

    /// Returns the cluster name, if the sender of the welcome knows one.
    pub fn cluster_name(&self) -> Option<&str> {
        Some(self.details.cluster_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the order clock of the node that sent the welcome.
    pub(crate) fn order_clock_ns(&self) -> u64 {
        self.details.order_clock_ns
    }

    /// Returns the node id under which the table lists the joining directory. If it is not listed, returns the id of
    /// the member last seen at `address`, unless that member is leaving.
    pub fn member_at(&self, address: &str) -> Option<NodeId> {
        let own = self.table.rows.iter().find(|row| row.incarnation == self.incarnation);
        let mut addresses = self.details.addresses.iter().rev();
        let stays =
            |node: u32| self.table.row(NodeId(node)).filter(|row| row.state != NodeState::Leaving);
        let row = own
            .or_else(|| addresses.find_map(|(node, at)| stays(*node).filter(|_| at == address)))?;
        Some(row.node())
    }

    /// Returns true if the node table lists the joining directory. If not, the node waits until an operator lets it
    /// replace a member's directory.
    pub fn is_admitted(&self) -> bool {
        self.table.has_incarnation(self.node(), self.incarnation)
    }

    /// Encodes the welcome for the wire.
    ///
    /// # Panics
    /// Does not panic in practice, because plain data always serializes.
    pub fn encode(&self) -> Vec<u8> {
        self.table.append_trailer(postcard::to_vec(self).expect("a welcome is plain data"))
    }

    /// Decodes a welcome. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut welcome, trailer) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        welcome.table = welcome.table.with_trailer(trailer)?;
        welcome.table.row(welcome.node()).is_some().then_some(welcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::node_table::TableChange;
    use crate::topology::node_table::tests::table;
    use crate::topology::zone::tests::zones;

    fn join_info(table: NodeTable, incarnation: u128) -> JoinInfo {
        let addresses =
            vec![(2, "/ip4/10.0.0.2/tcp/1".to_owned()), (3, "/ip4/10.0.0.3/tcp/1".to_owned())];
        let details = JoinDetails {
            cluster_name: "orders".to_owned(),
            addresses,
            order_clock_ns: Default::default(),
        };
        let (incarnation, address) = (Uuid::from_u128(incarnation), String::new());
        JoinInfo { node: 1, incarnation, table, from: 1, address, details }
    }

    #[test]
    fn an_empty_node_gets_the_id_of_the_member_at_its_address_unless_that_member_is_leaving() {
        let place = |welcome: &JoinInfo, at| welcome.member_at(at).map(|node| node.0);
        let new = join_info(table(4, 3), 99);
        assert_eq!(place(&new, "/ip4/10.0.0.3/tcp/1"), Some(3));
        assert_eq!(place(&new, "/ip4/10.0.0.3/tcp/2"), None);
        assert_eq!(place(&join_info(table(4, 3), 4), "/ip4/10.0.0.3/tcp/1"), Some(4));
        let leaving =
            table(4, 3).with_change(TableChange::Set { node: 3, state: NodeState::Leaving });
        assert_eq!(place(&join_info(leaving.unwrap().unwrap(), 99), "/ip4/10.0.0.3/tcp/1"), None);
    }

    #[test]
    fn a_welcome_carries_zones_in_a_trailer() {
        let new = join_info(table(3, 3).with_zones(Some(zones("abc"))), 99);
        assert_eq!(postcard::from_bytes(&new.encode()), Ok(join_info(table(3, 3), 99)));
        assert_eq!(JoinInfo::decode(&new.encode()), Some(new));
    }

    #[test]
    fn a_welcome_has_the_layout_of_the_previous_release() {
        let new = join_info(table(3, 3), 99);
        let fields = (1_u32, new.incarnation, &new.table, 1_u32, "", Some(&new.details));
        assert_eq!(new.encode(), postcard::to_vec(&fields).unwrap());
    }
}
