//! Counts the steps that the [rules](super::plan) would take between two placements if nothing failed, for the
//! documentation.

use std::collections::BTreeSet;

use sierradb::replica::Membership;
use sierradb_io::NodeId;

use super::ids::node_of;
use super::plan::{Bugs, Situation, Step, Verdict};

/// The cost of moving from one placement to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rehearsal {
    /// The number of logs that are copied.
    pub copies: usize,
    /// Changes of members and of leaders, in all buckets together.
    pub steps: usize,
    /// The number of sequential rounds of copying, given that each node receives one log at a time.
    pub rounds: usize,
}

/// Simulates moving each bucket from the nodes `before` to the nodes `after`. A bucket's first node starts as its
/// leader.
pub fn rehearse(before: &[Vec<NodeId>], after: &[Vec<NodeId>]) -> Rehearsal {
    let first = |nodes: &Vec<NodeId>| {
        let members = Membership::first(nodes.iter().map(|node| node.0.into()).collect());
        (members.voters.first().copied().unwrap_or(0), members.voters.clone(), members)
    };
    let mut buckets: Vec<_> = before.iter().map(first).collect();
    let mut rehearsal = Rehearsal::default();
    loop {
        let mut busy = BTreeSet::new();
        for ((own, level, members), wish) in buckets.iter_mut().zip(after) {
            loop {
                let situation = Situation {
                    members,
                    own: *own,
                    wish,
                    voter_count: wish.len(),
                    level: level.clone(),
                    lost: Vec::new(),
                    reachable: wish,
                    bugs: Bugs::default(),
                };
                match situation.verdict() {
                    Verdict::Take(Step::HandOver(heir)) => *own = heir,
                    Verdict::Take(step) => *members = step.applied_to(members),
                    _ => break,
                }
                rehearsal.steps += 1;
            }
            let waiting: Vec<u64> = members.replicas().filter(|id| !level.contains(id)).collect();
            level.extend(waiting.into_iter().filter(|id| busy.insert(node_of(*id))));
        }
        if busy.is_empty() {
            return rehearsal;
        }
        rehearsal.copies += busy.len();
        rehearsal.rounds += 1;
    }
}
