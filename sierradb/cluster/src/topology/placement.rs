//! The initial placement of buckets: rendezvous hashing, with a cap on each node's load.
//!
//! Each pair of node and bucket gets a hash score. The highest-scoring nodes hold the bucket, and no node holds more
//! than 110 % of its even share (rounded up). Scores do not depend on the other nodes, so adding or removing a node
//! moves little besides its own share.
//!
//! Later placements are [derived from the previous one](super::rebalance), because recomputing under the load limit
//! would move more replicas than necessary.
//!
//! With few buckets, some nodes can still get much less than their share, so founders with names try up to 64 cluster
//! ids and take the most even result. The first placement ignores zones, because the first replica ids derive from it.
//!
//! Invariants: each bucket gets `min(factor, nodes)` distinct nodes; no node is above [`load_limit`].

use std::collections::BTreeMap;

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::PLACEMENT_LOAD_PERCENT;

/// Returns the rendezvous score: the xxh3 hash of the node id's 16 bytes and the big-endian bucket number.
pub(super) fn score(node: Uuid, bucket: u16) -> u64 {
    let mut bytes = [0; 18];
    let (id, number) = bytes.split_at_mut(16);
    id.copy_from_slice(node.as_bytes());
    number.copy_from_slice(&bucket.to_be_bytes());
    xxh3_64(&bytes)
}

/// Places `bucket_count` buckets with `factor` replicas each, or one per node if there are fewer nodes.
///
/// Returns the nodes of each bucket in order of preference. `nodes` must be distinct, and their order does not matter.
pub(super) fn place_buckets(nodes: &[Uuid], bucket_count: u16, factor: u16) -> Vec<Vec<Uuid>> {
    let node_count = u64::try_from(nodes.len()).unwrap_or(u64::MAX);
    let replicas = u64::from(factor).min(node_count);
    let limit = load_limit(u64::from(bucket_count) * replicas, node_count);
    let mut room: BTreeMap<Uuid, u64> = nodes.iter().map(|id| (*id, limit)).collect();
    let mut buckets = Vec::new();
    for bucket in 0..bucket_count {
        let left = u64::from(bucket_count - bucket);
        let chosen = choose_nodes(&room, bucket, RemainingReplicas { left, replicas });
        for id in &chosen {
            room.entry(*id).and_modify(|room| *room -= 1);
        }
        buckets.push(chosen);
    }
    buckets
}

/// Returns how many of all `replicas` one node may hold.
fn load_limit(replicas: u64, node_count: u64) -> u64 {
    (PLACEMENT_LOAD_PERCENT * replicas).div_ceil(100 * node_count.max(1))
}

/// The replicas that remain to be placed, including those of the current bucket.
#[derive(Clone, Copy)]
struct RemainingReplicas {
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
fn choose_nodes(room: &BTreeMap<Uuid, u64>, bucket: u16, demand: RemainingReplicas) -> Vec<Uuid> {
    let RemainingReplicas { left, replicas } = demand;
    let has_room_for_all = |id: &Uuid| room.get(id).is_some_and(|room| *room >= left);
    let places = room.values().map(|room| *room.min(&left)).sum::<u64>();
    let slack = places.checked_sub(replicas * left).expect("each choice leaves enough room");
    let roomy = room.keys().filter(|id| has_room_for_all(id)).map(|_| 1).sum::<u64>();
    let mut must_be_roomy = roomy.saturating_sub(slack);
    let mut places_left = replicas;

    let mut candidates: Vec<_> = room.iter().filter(|it| *it.1 > 0).map(|it| *it.0).collect();
    candidates.sort_by_cached_key(|id| std::cmp::Reverse((score(*id, bucket), *id)));
    let mut chosen = Vec::new();
    for id in candidates {
        let is_roomy = has_room_for_all(&id);
        if places_left > 0 && (is_roomy || places_left > must_be_roomy) {
            chosen.push(id);
            places_left -= 1;
            must_be_roomy = must_be_roomy.saturating_sub(u64::from(is_roomy));
        }
    }
    assert_eq!(places_left, 0, "bucket {bucket} has all its replicas");
    chosen
}

#[cfg(test)]
mod tests;
