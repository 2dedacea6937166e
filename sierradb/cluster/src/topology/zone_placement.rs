//! Computes the placement in a cluster with zones, starting from the previous placement.
//!
//! The replicas of each bucket are spread over the zones as evenly as the sizes of the zones allow. The load is then
//! evened out with moves that keep that spread. Zones win over load, so the only node of one of three zones holds every
//! bucket.
//!
//! Every node computes the placement itself, so all releases must get the same result.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sierradb_io::NodeId;
use uuid::Uuid;

use super::placement::score;
use super::{ClusterSpec, Placement, Zones};

struct ZoneBalancer<'a> {
    zones: &'a Zones,
    seed: u64,
    /// The number of replicas on each active node.
    loads: BTreeMap<NodeId, usize>,
}

/// Adapts the placement `holders` to the active `nodes` and their `zones`.
pub(crate) fn spread_over_zones(
    mut holders: Placement,
    nodes: &[NodeId],
    zones: &Zones,
    charter: &ClusterSpec,
) -> Placement {
    let mut loads: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    holders.iter_mut().for_each(|holders| holders.retain(|node| loads.contains_key(node)));
    holders.iter().flatten().for_each(|node| *loads.entry(*node).or_default() += 1);
    let mut spreader = ZoneBalancer { zones, seed: charter.seed(), loads };
    for (bucket, holders) in (0..).zip(&mut holders) {
        spreader.spread_bucket(bucket, holders, charter.factor.into());
    }
    // This ends, because each move lowers the sum of the squared loads.
    while spreader.balance_load(&mut holders) {}
    holders.iter_mut().for_each(|holders| holders.sort_unstable());
    holders
}

impl ZoneBalancer<'_> {
    /// Adds the missing replicas of a bucket, and moves replicas out of zones that have too many of them.
    fn spread_bucket(&mut self, bucket: u16, holders: &mut Vec<NodeId>, factor: usize) {
        loop {
            let count = |node| self.zones.count_in_zone_of(node, holders);
            let rank = |node: &NodeId| {
                (count(*node), self.replica_count(*node), Reverse(self.score(*node, bucket)))
            };
            let free = self.loads.keys().copied().filter(|node| !holders.contains(node));
            let Some(taker) = free.min_by_key(rank) else { return };
            match holders.iter().copied().max_by_key(rank) {
                _ if holders.len() < factor => {}
                Some(giver) if count(giver) > count(taker) + 1 => {
                    self.remove_replica(giver, holders)
                }
                _ => return,
            }
            self.add_replica(taker, holders);
        }
    }

    /// Lets the least loaded nodes take replicas from the most loaded ones. Returns whether any replica has moved.
    fn balance_load(&mut self, holders: &mut [Vec<NodeId>]) -> bool {
        let (mut takers, mut has_moved) = (Vec::from_iter(self.loads.keys().copied()), false);
        while let Some(taker) = takers.iter().copied().min_by_key(|node| self.replica_count(*node))
        {
            let offers = (0..).zip(&mut *holders).filter_map(|(bucket, holders)| {
                Some((bucket, self.node_to_replace(taker, holders)?, holders))
            });
            match offers.max_by_key(|(bucket, giver, _)| {
                (self.replica_count(*giver), self.score(taker, *bucket))
            }) {
                Some((_, giver, holders)) => {
                    self.remove_replica(giver, holders);
                    self.add_replica(taker, holders);
                    has_moved = true;
                }
                None => takers.retain(|node| *node != taker),
            }
        }
        has_moved
    }

    /// Returns the holder that `taker` should replace, if that evens out the load and keeps the bucket's spread.
    fn node_to_replace(&self, taker: NodeId, holders: &[NodeId]) -> Option<NodeId> {
        let zones = self.zones;
        let keeps_spread = |giver: &NodeId| {
            zones.get(*giver) == zones.get(taker)
                || zones.count_in_zone_of(*giver, holders) > zones.count_in_zone_of(taker, holders)
        };
        let load = |node: &NodeId| self.replica_count(*node);
        let givers = holders.iter().copied().filter(|giver| load(giver) > load(&taker) + 1);
        givers.filter(keeps_spread).max_by_key(load).filter(|_| !holders.contains(&taker))
    }

    fn add_replica(&mut self, node: NodeId, holders: &mut Vec<NodeId>) {
        holders.push(node);
        self.loads.entry(node).and_modify(|load| *load += 1);
    }

    fn remove_replica(&mut self, node: NodeId, holders: &mut Vec<NodeId>) {
        holders.retain(|it| *it != node);
        self.loads.entry(node).and_modify(|load| *load -= 1);
    }

    fn replica_count(&self, node: NodeId) -> usize {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    fn score(&self, node: NodeId, bucket: u16) -> u64 {
        score(Uuid::from_u64_pair(self.seed, node.0.into()), bucket)
    }
}

#[cfg(test)]
mod tests;
