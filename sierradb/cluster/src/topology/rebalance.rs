//! Computes the placement after nodes join or leave, moving as few replicas as possible.
//!
//! The replicas of a departed node go to the least loaded nodes. An empty node takes its even share, rounded down, from
//! the most loaded ones. Nothing else moves. Hash scores break ties, so that each node shares its buckets with many
//! others.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sierradb_io::NodeId;
use uuid::Uuid;

use super::placement::score;

/// For each bucket, the ids of the nodes that hold it, in ascending order.
pub type Placement = Vec<Vec<NodeId>>;

/// Adapts the placement `before` to `nodes`. Each bucket gets `factor` nodes, or all if there are fewer. `seed` is the
/// cluster's seed.
pub fn rebalance(before: &[Vec<NodeId>], nodes: &[NodeId], factor: u16, seed: u64) -> Placement {
    let wants = |node: NodeId, bucket: u16| score(Uuid::from_u64_pair(seed, node.0.into()), bucket);
    let mut loads: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    let mut holders = before.to_vec();
    holders.iter_mut().for_each(|holders| holders.retain(|node| loads.contains_key(node)));
    holders.iter().flatten().for_each(|node| *loads.entry(*node).or_default() += 1);
    let newcomers: Vec<NodeId> = loads.iter().filter(|it| *it.1 == 0).map(|it| *it.0).collect();
    let copies = nodes.len().min(factor.into());
    for (bucket, holders) in (0..).zip(&mut holders) {
        while holders.len() < copies {
            let free = loads.iter_mut().filter(|(node, _)| !holders.contains(node));
            let least = free.min_by_key(|(node, load)| (**load, Reverse(wants(**node, bucket))));
            let Some((node, load)) = least else { break };
            *load += 1;
            holders.push(*node);
        }
    }
    let share = copies * holders.len() / nodes.len().max(1);
    for node in newcomers {
        for _ in loads.get(&node).copied().unwrap_or(0)..share {
            let open = (0..).zip(&mut holders).filter(|(_, holders)| !holders.contains(&node));
            let places = open.flat_map(|(bucket, it)| it.iter_mut().map(move |it| (bucket, it)));
            let best =
                places.max_by_key(|(bucket, it)| (loads.get(it).copied(), wants(node, *bucket)));
            let Some((_, giver)) = best else { break };
            loads.entry(*giver).and_modify(|load| *load -= 1);
            loads.entry(node).and_modify(|load| *load += 1);
            *giver = node;
        }
    }
    holders.iter_mut().for_each(|holders| holders.sort_unstable());
    holders
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn load(holders: &Placement, node: NodeId) -> usize {
        holders.iter().filter(|it| it.contains(&node)).count()
    }

    fn moved(before: &Placement, after: &Placement) -> usize {
        let new = |(was, is): (&Vec<NodeId>, &Vec<NodeId>)| {
            is.iter().filter(|it| !was.contains(it)).count()
        };
        before.iter().zip(after).map(new).sum()
    }

    proptest! {
        #[test]
        fn rebalancing_moves_as_few_replicas_as_possible_and_keeps_the_load_even(
            buckets in 1..60_usize, factor in 1..5_u16, seed: u64,
            leaves in prop::collection::vec(prop::option::weighted(0.3, any::<prop::sample::Index>()), 1..20),
        ) {
            let mut nodes = vec![NodeId(1)];
            let mut before = vec![nodes.clone(); buckets];
            for (leaves, number) in leaves.into_iter().zip(2..) {
                let gone = leaves.filter(|_| nodes.len() > factor.into());
                let gone = gone.map(|it| nodes.remove(it.index(nodes.len())));
                nodes.extend(gone.is_none().then_some(NodeId(number)));
                let after = rebalance(&before, &nodes, factor, seed);
                let copies = nodes.len().min(factor.into());
                for holders in &after {
                    prop_assert!(holders.len() == copies && holders.is_sorted_by(|a, b| a < b));
                    prop_assert!(holders.iter().all(|node| nodes.contains(node)));
                }
                let share = copies * buckets / nodes.len();
                let least = gone.map_or(load(&after, NodeId(number)), |gone| load(&before, gone));
                if nodes.iter().all(|node| load(&before, *node) > 0 || node.0 == number) {
                    prop_assert_eq!(moved(&before, &after), least);
                }
                prop_assert!(gone.is_some() || least >= share);
                prop_assert!(nodes.iter().all(|node| load(&after, *node) <= share + share / 4 + 2));
                prop_assert_eq!(&rebalance(&after, &nodes, factor, seed), &after);
                before = after;
            }
        }
    }
}
