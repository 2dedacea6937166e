//! Replica ids: the number of the membership change that added the replica, times 2³², plus its node id.
//!
//! Ids are therefore unique without a counter, and no list of removed replicas is needed. A cluster's initial replicas
//! belong to change 0, so their ids equal their node ids.

use sierradb::internal::replica::Membership;
use sierradb_io::NodeId;

/// Returns the id of the replica that membership change `number` adds on `node`.
pub(crate) fn replica_id(number: u32, node: NodeId) -> u64 {
    u64::from(number) << 32 | u64::from(node.0)
}

pub(crate) fn node_of(replica: u64) -> NodeId {
    NodeId(u32::try_from(replica & u64::from(u32::MAX)).expect("the value is masked to 32 bits"))
}

/// Whether a replica has been removed as of `members`. False for a replica that a later change added.
pub(crate) fn is_removed(replica: u64, members: &Membership) -> bool {
    let is_known = members.index > 0 && replica >> 32 <= u64::from(members.number);
    is_known && members.replicas().all(|id| id != replica)
}

/// Returns true if `node` hosts a replica in `members`, or a voter whose removal is not confirmed yet.
pub(crate) fn hosts_replica(node: NodeId, members: &Membership) -> bool {
    members.replicas().chain([members.changed_voter]).any(|id| node_of(id) == node)
}

/// Returns the zero-based node index that operators see.
pub(crate) fn node_index(node: NodeId) -> u32 {
    node.0.saturating_sub(1)
}

/// The content of a variant that no node sends. The variant holds its place, because variants are encoded by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Reserved {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_added_by_a_later_membership_change_is_not_treated_as_removed() {
        let (old, new) = (replica_id(3, NodeId(4)), replica_id(6, NodeId(4)));
        assert_eq!((node_of(old), replica_id(0, NodeId(2))), (NodeId(4), 2));
        let members = Membership { number: 5, ..Membership::first(vec![1, 2]) };
        let removed = [1, 3, old, new].map(|id| is_removed(id, &members));
        assert_eq!(removed, [false, true, true, false]);
        assert!(!is_removed(3, &Membership { index: 0, ..members }), "a guess says nothing");
    }
}
