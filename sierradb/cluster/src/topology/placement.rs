//! The initial placement of buckets: rendezvous hashing, with replicas in different zones and a cap on each node's
//! load.
//!
//! Each pair of node and bucket gets a hash score. The highest-scoring nodes hold the bucket, in different zones where
//! possible, and no node holds more than 110 % of its even share (rounded up). Scores do not depend on the other nodes,
//! so adding or removing a node moves little besides its own share.
//!
//! Later placements are [derived from the previous one](super::rebalance), because recomputing under the load limit
//! would move more replicas than necessary. [`moves`] compares two placements.
//!
//! Invariants: each bucket gets `min(factor, nodes)` distinct nodes; no node is above [`Placement::load_limit`]. The
//! limit wins over zones: with one small zone, not every bucket can have a replica there.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::PLACEMENT_LOAD_PERCENT;

/// A node that may hold replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementNode {
    /// The node's unique id.
    pub id: Uuid,
    /// The node's failure domain. A node without one is assumed to fail independently.
    pub zone: Option<String>,
}

/// An assignment of buckets to nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The nodes that hold each bucket, in order of preference.
    pub buckets: Vec<Vec<Uuid>>,
    /// How many replicas a node may hold at most.
    pub load_limit: u64,
}

/// A change that brings a bucket's replicas closer to the target placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Move {
    /// A replica goes from one node to another.
    Replace {
        /// Number of the bucket.
        bucket: u16,
        /// The node that loses its replica.
        from: Uuid,
        /// The node that gains a replica.
        to: Uuid,
    },
    /// The bucket has too few replicas.
    Add {
        /// Number of the bucket.
        bucket: u16,
        /// The node that gains a replica.
        to: Uuid,
    },
    /// The bucket has too many replicas.
    Remove {
        /// Number of the bucket.
        bucket: u16,
        /// The node that loses its replica.
        from: Uuid,
    },
}

/// Returns the rendezvous score: the xxh3 hash of the node id's 16 bytes and the big-endian bucket number.
pub fn score(node: Uuid, bucket: u16) -> u64 {
    let mut bytes = [0; 18];
    let (id, number) = bytes.split_at_mut(16);
    id.copy_from_slice(node.as_bytes());
    number.copy_from_slice(&bucket.to_be_bytes());
    xxh3_64(&bytes)
}

/// Places `bucket_count` buckets with `factor` replicas each, or one per node if there are fewer nodes.
///
/// The order of `nodes` does not matter. Of two nodes with the same id the second is ignored.
pub fn place(nodes: &[PlacementNode], bucket_count: u16, factor: u16) -> Placement {
    let nodes: BTreeMap<Uuid, &PlacementNode> =
        nodes.iter().rev().map(|node| (node.id, node)).collect();
    let node_count = u64::try_from(nodes.len()).unwrap_or(u64::MAX);
    let replicas = u64::from(factor).min(node_count);
    let wanted = u64::from(bucket_count) * replicas;
    let load_limit = (PLACEMENT_LOAD_PERCENT * wanted).div_ceil(100 * node_count.max(1));
    let mut room: BTreeMap<Uuid, u64> = nodes.keys().map(|id| (*id, load_limit)).collect();
    let mut buckets = Vec::new();
    for bucket in 0..bucket_count {
        let left = u64::from(bucket_count - bucket);
        let chosen = choose(&nodes, &room, bucket, Demand { left, replicas });
        for id in &chosen {
            room.entry(*id).and_modify(|room| *room -= 1);
        }
        buckets.push(chosen);
    }
    Placement { buckets, load_limit }
}

/// Returns the replica moves that turn the placement `current` into the target placement `wish`, in bucket order.
/// Buckets that appear in only one placement are ignored.
pub fn moves(current: &[Vec<Uuid>], wish: &[Vec<Uuid>]) -> Vec<Move> {
    let mut moves = Vec::new();
    for ((is, should), bucket) in current.iter().zip(wish).zip(0..) {
        let mut leaving = is.iter().copied().filter(|id| !should.contains(id));
        let mut coming = should.iter().copied().filter(|id| !is.contains(id));
        loop {
            moves.push(match (leaving.next(), coming.next()) {
                (Some(from), Some(to)) => Move::Replace { bucket, from, to },
                (None, Some(to)) => Move::Add { bucket, to },
                (Some(from), None) => Move::Remove { bucket, from },
                (None, None) => break,
            });
        }
    }
    moves
}

/// The replicas that remain to be placed, including those of the current bucket.
#[derive(Clone, Copy)]
struct Demand {
    /// The number of remaining buckets.
    left: u64,
    /// Replicas per bucket.
    replicas: u64,
}

/// Chooses the nodes for `bucket`, best first.
///
/// Let `room` be a node's remaining capacity, and `left` the number of remaining buckets. A node holds at most one
/// replica of each bucket, so the remaining buckets can be placed if and only if `Σ min(room, left) ≥ replicas · left`.
/// Call the difference of the two sides `slack`. A "roomy" node, with `room ≥ left`, lowers the sum by one in this step
/// whether it is chosen or not; any other node does so only if chosen. So at most `slack` roomy nodes may be skipped,
/// and the other roomy nodes are chosen regardless of score. This matters only for the last few buckets.
fn choose(
    nodes: &BTreeMap<Uuid, &PlacementNode>,
    room: &BTreeMap<Uuid, u64>,
    bucket: u16,
    demand: Demand,
) -> Vec<Uuid> {
    let Demand { left, replicas } = demand;
    let has_room_for_all = |id: &Uuid| room.get(id).is_some_and(|room| *room >= left);
    let places = room.values().map(|room| *room.min(&left)).sum::<u64>();
    let slack = places.checked_sub(replicas * left).expect("each choice leaves enough room");
    let roomy = nodes.keys().filter(|id| has_room_for_all(id)).map(|_| 1).sum::<u64>();
    let mut must_be_roomy = roomy.saturating_sub(slack);
    let mut places_left = replicas;

    let mut candidates: Vec<_> =
        nodes.values().filter(|node| room.get(&node.id) > Some(&0)).collect();
    candidates.sort_by_cached_key(|node| std::cmp::Reverse((score(node.id, bucket), node.id)));
    let mut chosen: Vec<Uuid> = Vec::new();
    let mut zones = BTreeSet::new();
    // The first pass picks the highest-scoring node of each zone. The second pass picks further nodes by score,
    // regardless of zone.
    for is_zone_taken_accepted in [false, true] {
        for node in &candidates {
            let is_roomy = has_room_for_all(&node.id);
            let is_zone_taken = node.zone.as_ref().is_some_and(|zone| zones.contains(zone));
            if places_left == 0
                || chosen.contains(&node.id)
                || (is_zone_taken && !is_zone_taken_accepted)
                || (!is_roomy && places_left <= must_be_roomy)
            {
                continue;
            }
            chosen.push(node.id);
            zones.extend(node.zone.as_ref());
            places_left -= 1;
            must_be_roomy = must_be_roomy.saturating_sub(u64::from(is_roomy));
        }
    }
    assert_eq!(places_left, 0, "bucket {bucket} has all its replicas");
    chosen
}

#[cfg(test)]
mod tests;
