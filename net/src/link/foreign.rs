//! Remembers the nodes outside this cluster that this node has recently met.
//!
//! Such nodes get no link. But a server must not create a database while one of its seeds has one, and operators need to
//! know when two clusters reach each other.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::{Io, Mono};

use super::handshake::Greeting;
use super::links::Links;
use crate::limits::{LINK_FOREIGN_EXPIRY, LINK_FOREIGN_NODES};

/// The status of a node outside this cluster, according to its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForeignNode {
    /// The node belongs to another cluster.
    Member,
    /// The handshake failed, probably because the node has another cluster secret.
    Unauthenticated,
}

impl ForeignNode {
    fn is_member(self) -> bool {
        self == Self::Member
    }

    /// Classifies `peer`. Returns `None` for this process, for a node of its cluster, and for a node that wants to join.
    pub(super) fn classify(own: &Greeting, peer: &Greeting) -> Option<Self> {
        (peer.node != Links::UNASSIGNED && peer.cluster != own.cluster).then_some(Self::Member)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ContactKind {
    /// This node dialed it as a seed.
    Seed,
    /// It answered at the address of a member, or it dialed this node.
    Other,
}

type Entries = BTreeMap<(String, ContactKind), (ForeignNode, Mono)>;

/// The foreign nodes by address, each with the time of the last contact.
#[derive(Default)]
pub(super) struct ForeignNodes(Mutex<Entries>);

impl ForeignNodes {
    /// Records what was found at `address`. `None` means that the node there is not foreign.
    pub(super) fn record(
        &self,
        io: &Io,
        address: &str,
        contact: ContactKind,
        node: Option<ForeignNode>,
    ) {
        let (mut entries, key) = (self.unexpired_entries(io), (address.to_owned(), contact));
        let Some(node) = node else { return entries.retain(|(known, _), _| known != address) };
        let count = entries.keys().filter(|(_, it)| *it == contact).count();
        if count < LINK_FOREIGN_NODES || entries.contains_key(&key) {
            entries.insert(key, (node, io.clock().now()));
        }
    }

    pub(super) fn seeds(&self, io: &Io) -> Vec<(String, ForeignNode)> {
        let entries = self.unexpired_entries(io);
        let seeds = entries.iter().filter(|((_, contact), _)| *contact == ContactKind::Seed);
        seeds.map(|((address, _), (node, _))| (address.clone(), *node)).collect()
    }

    /// Returns the addresses of members of other clusters.
    pub(super) fn members(&self, io: &Io) -> Vec<String> {
        let entries = self.unexpired_entries(io);
        let members =
            entries.iter().filter(|(_, (node, met))| node.is_member() && is_recent(io, *met));
        let mut addresses: Vec<_> = members.map(|((address, _), _)| address.clone()).collect();
        addresses.dedup();
        addresses
    }

    fn unexpired_entries(&self, io: &Io) -> MutexGuard<'_, Entries> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // An outage of a seed's cluster must not let this node create another one.
        entries.retain(|(_, contact), (node, met)| {
            is_recent(io, *met) || *contact == ContactKind::Seed && node.is_member()
        });
        entries
    }
}

fn is_recent(io: &Io, met: Mono) -> bool {
    io.clock().now().since(met) < LINK_FOREIGN_EXPIRY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_at_a_seed_is_remembered_until_another_node_answers_there() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, nodes, member) = (host.boot(), ForeignNodes::default(), ForeignNode::Member);
            for number in 0..2 * LINK_FOREIGN_NODES {
                nodes.record(&io, &number.to_string(), ContactKind::Other, Some(member));
            }
            nodes.record(&io, "0", ContactKind::Seed, Some(member));
            assert_eq!(nodes.members(&io).len(), LINK_FOREIGN_NODES);
            io.sleep(LINK_FOREIGN_EXPIRY).await;
            assert!(nodes.members(&io).is_empty());
            assert_eq!(nodes.seeds(&io), [("0".to_owned(), member)]);
            nodes.record(&io, "0", ContactKind::Other, None);
            assert_eq!(nodes.seeds(&io), []);
        });
    }
}
