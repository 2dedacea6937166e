//! Checks table changes and placements against their documented rules in simulation.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sierradb_io::NodeId;
use uuid::Uuid;

use super::{ClusterSpec, NodeRow, NodeState, NodeTable, Placement, TableChange};
use crate::base::limits::PLACEMENT_LOAD_PERCENT;
use crate::topology::placement::score;

impl NodeTable {
    /// Checks that `amendment` has changed only what it names.
    pub(crate) fn check_change(&self, amendment: TableChange, next: &Self) {
        let rule = |holds: bool, name: &str| {
            assert!(holds, "amended {name}: {amendment:?} turns {self:?} into {next:?}")
        };
        let named = match amendment {
            TableChange::Admit { .. } => self.next_node,
            TableChange::Replace { node, .. }
            | TableChange::Set { node, .. }
            | TableChange::Advance { node, .. } => node,
            TableChange::Pause(_) => 0,
        };
        let is_other = |row: &&NodeRow| row.node != named;
        rule(self.rows.iter().filter(is_other).eq(next.rows.iter().filter(is_other)), "other node");
        let ids = next.rows.iter().map(|it| it.node).chain([next.next_node]);
        rule(ids.is_sorted_by(|a, b| a < b), "node ids");
        let directories: BTreeMap<_, _> =
            self.rows.iter().map(|it| (it.incarnation, it.is_founder)).collect();
        let [was, is] = [self, next].map(|it| it.row(NodeId(named)));
        let known = is.and_then(|it| directories.get(&it.incarnation));
        rule(was.is_some() || known.is_none(), "directory twice");
        rule(is.is_none_or(|it| !it.is_founder || known == Some(&true)), "founder");
        let mut is_placed = false;
        if let TableChange::Advance { from, to, .. } = amendment {
            rule([was, is].map(|it| it.map(|it| it.state)) == [Some(from), to], "state");
            is_placed = is.is_none() || from == NodeState::Joining;
        }
        let kept = Self { holders: self.holders.clone(), ..next.clone() };
        let expected = if is_placed { kept.target_placement() } else { self.stored_placement() };
        rule(next.stored_placement() == expected, "placement");
    }

    /// Checks that the target placement is complete. With zones, replicas must be spread evenly over the zones and within
    /// each zone. Without zones, active nodes may give up replicas only to empty nodes.
    pub(crate) fn check_placement(&self) {
        let (wish, active, first) =
            (self.target_placement(), self.active_nodes(), self.charter.initial_placement());
        let rule = |holds: bool, name: &str| assert!(holds, "placed {name}: {wish:?} for {self:?}");
        self.charter.check_initial_placement(&first);
        if self.holders.is_empty() && self.charter.founders().eq(active.iter().copied()) {
            return rule(wish == first, "anew");
        }
        let before = if self.holders.is_empty() { first } else { self.stored_placement() };
        for (was, is) in before.iter().zip(&wish) {
            let copies = active.iter().take(self.charter.factor.into()).count();
            let is_complete =
                is.len() == copies && active.iter().filter(|it| is.contains(it)).eq(is);
            rule(is_complete, "replicas");
            if let Some(zones) = &self.zones {
                let count = |node: &NodeId| zones.count_in_zone_of(*node, is);
                let most = is.iter().map(count).max().unwrap_or(0);
                rule(active.iter().all(|it| is.contains(it) || count(it) + 1 >= most), "zones");
                continue;
            }
            let given = was.iter().filter(|it| active.contains(it) && !is.contains(it)).count();
            let empty_nodes = is.iter().filter(|it| replica_count(&before, **it) == 0).count();
            rule(given <= empty_nodes, "needless move");
        }
        for node in &active {
            let (was, is) = (replica_count(&before, *node), replica_count(&wish, *node));
            if let Some(zones) = &self.zones {
                let mut others = active.iter().filter(|it| zones.get(**it) == zones.get(*node));
                rule(others.all(|it| replica_count(&wish, *it) <= is + 1), "uneven zone");
                continue;
            }
            let has_share = (1..=is).contains(&was) || is >= wish.concat().len() / active.len();
            rule(has_share, "below share");
        }
    }

    fn stored_placement(&self) -> Placement {
        self.holders.iter().map(|it| it.iter().copied().map(NodeId).collect()).collect()
    }
}

impl ClusterSpec {
    /// Checks that the highest scores decide the initial placement, unless that would overload a node.
    fn check_initial_placement(&self, first: &[Vec<NodeId>]) {
        let best = |bucket| {
            let mut nodes: Vec<NodeId> = self.founders().collect();
            nodes.sort_by_key(|it| {
                Reverse(score(Uuid::from_u64_pair(self.seed(), it.0.into()), bucket))
            });
            nodes.truncate(self.factor.into());
            nodes.sort_unstable();
            nodes
        };
        let best: Placement = (0..self.bucket_count).map(best).collect();
        let limit = (best.concat().len() as u64 * PLACEMENT_LOAD_PERCENT)
            .div_ceil(100 * u64::from(self.founders));
        let fits =
            |all: &[Vec<NodeId>]| self.founders().all(|it| replica_count(all, it) as u64 <= limit);
        let is_right = if fits(&best) { best == first } else { fits(first) };
        assert!(is_right, "first placement {first:?}: the scores give {best:?}, limit {limit}");
    }
}

fn replica_count(holders: &[Vec<NodeId>], node: NodeId) -> usize {
    holders.iter().filter(|it| it.contains(&node)).count()
}
