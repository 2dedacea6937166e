use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::topology::zone::tests::zones;

/// A model of a bucket whose learners catch up instantly.
struct Bucket {
    members: Membership,
    leader: u64,
    lost: Vec<u64>,
    /// Replicas that lag but are not lost.
    slow: Vec<u64>,
    /// Nodes that are down.
    down: Vec<u32>,
    zones: Option<Zones>,
}

impl Bucket {
    fn of(voters: &[u64], lost: &[u64]) -> Self {
        let members = Membership::first(voters.to_vec());
        let leader = voters.iter().copied().find(|id| !lost.contains(id)).unwrap();
        Self {
            members,
            leader,
            lost: lost.to_vec(),
            slow: Vec::new(),
            down: Vec::new(),
            zones: None,
        }
    }

    fn verdict(&self, wish: &[u32], voter_count: usize) -> Decision {
        let wish: Vec<NodeId> = wish.iter().copied().map(NodeId).collect();
        let reachable: Vec<NodeId> =
            wish.iter().copied().filter(|it| !self.down.contains(&it.0)).collect();
        let is_caught_up = |id: &u64| !self.lost.contains(id) && !self.slow.contains(id);
        let situation = MovePlanner {
            members: &self.members,
            own: self.leader,
            target: &wish,
            voter_count,
            caught_up: self.members.replicas().filter(is_caught_up).collect(),
            lost: self.lost.clone(),
            reachable: &reachable,
            zones: self.zones.as_ref(),
        };
        situation.decide()
    }

    /// Applies steps until none is left, and returns them as text with node ids.
    fn settle(&mut self, wish: &[u32], voter_count: usize) -> String {
        let mut told = Vec::new();
        while let Decision::Take(step) = self.verdict(wish, voter_count) {
            let word = format!("{step:?}");
            told.push(format!("{} {}", word.split('(').next().unwrap(), node_of(step.replica()).0));
            assert!(told.len() < 50 && step != Step::Remove(self.leader), "{told:?}");
            match step {
                Step::HandOver(heir) => self.leader = heir,
                step => self.members = step.applied_to(&self.members),
            }
        }
        told.join(", ")
    }
}

#[test]
fn a_healthy_voter_is_removed_after_its_successor_is_promoted() {
    let steps = Bucket::of(&[1, 2, 3], &[]).settle(&[1, 2, 4], 3);
    assert_eq!(steps, "AddLearner 4, Promote 4, Remove 3, Confirm 3");
}

#[test]
fn a_lost_voter_is_removed_before_a_successor_on_the_same_node_is_promoted() {
    let steps = Bucket::of(&[1, 2, 3], &[3]).settle(&[1, 2, 3], 3);
    assert_eq!(steps, "AddLearner 3, Remove 3, Promote 3, Confirm 3");
}

#[test]
fn a_lost_voter_is_removed_after_a_successor_on_another_node_is_promoted() {
    let steps = Bucket::of(&[1, 2, 3], &[3]).settle(&[1, 2, 4], 3);
    assert_eq!(steps, "AddLearner 4, Promote 4, Remove 3, Confirm 3");
}

#[test]
fn lost_voters_are_replaced_one_at_a_time() {
    let mut bucket = Bucket::of(&[1, 2, 3, 4, 5], &[4, 5]);
    for node in [4, 5] {
        let learner = replica_id(bucket.members.number + 1, NodeId(node));
        bucket.members = Step::AddLearner(learner).applied_to(&bucket.members);
    }
    let steps = "Remove 4, Promote 4, Remove 5, Promote 5, Confirm 5";
    assert_eq!(bucket.settle(&[1, 2, 3, 4, 5], 5), steps);
}

#[test]
fn an_outgoing_leader_transfers_leadership_and_is_then_removed_by_the_new_leader() {
    let steps = Bucket::of(&[1], &[]).settle(&[2], 1);
    assert_eq!(steps, "AddLearner 2, Promote 2, HandOver 2, Remove 1, Confirm 1");
}

#[test]
fn a_second_node_stays_a_learner_until_a_third_joins() {
    let mut bucket = Bucket::of(&[1], &[]);
    assert_eq!(bucket.settle(&[1, 2], 1), "AddLearner 2");
    assert_matches!(bucket.verdict(&[1, 2], 1), Decision::Learning(_));
    assert_eq!(bucket.settle(&[1, 2, 3], 3), "AddLearner 3, Promote 2, Promote 3, Confirm 3");
    assert_eq!(Bucket::of(&[1], &[]).settle(&[1, 2], 2), "AddLearner 2, Promote 2, Confirm 2");
}

#[test]
fn a_surplus_voter_left_by_a_cancelled_drain_is_replaced_with_a_learner() {
    let steps = Bucket::of(&[1, 2], &[]).settle(&[1, 2], 1);
    assert_eq!(steps, "Remove 2, AddLearner 2");
    let mut bucket = Bucket { slow: vec![2], ..Bucket::of(&[1, 2], &[]) };
    assert_eq!(bucket.settle(&[1, 2], 1), "");
}

#[test]
fn membership_changes_wait_until_a_majority_of_voters_is_caught_up() {
    let mut bucket = Bucket { slow: vec![2], ..Bucket::of(&[1, 2, 3], &[]) };
    assert_eq!(bucket.settle(&[1, 2, 4], 3), "AddLearner 4, Promote 4, Remove 3, Confirm 3");
    let mut bucket = Bucket { slow: vec![2], ..Bucket::of(&[1, 2, 3], &[3]) };
    assert_eq!(bucket.settle(&[1, 2, 4], 3), "");
    assert_matches!(bucket.verdict(&[1, 2, 4], 3), Decision::AwaitsMajority(_));
}

#[test]
fn no_live_voter_is_removed_while_another_voter_is_down() {
    let mut bucket = Bucket { slow: vec![2], down: vec![2], ..Bucket::of(&[1, 2, 3], &[]) };
    assert_eq!(bucket.settle(&[1, 2, 4], 3), "AddLearner 4");
    assert_eq!(bucket.verdict(&[1, 2, 4], 3), Decision::AwaitsNode(NodeId(2)));
    // Node 2 is back with an empty disk.
    (bucket.down, bucket.lost) = (Vec::new(), vec![2]);
    let steps = "Promote 4, Remove 2, AddLearner 2, Promote 2, Remove 3, Confirm 3";
    assert_eq!(bucket.settle(&[1, 2, 4], 3), steps);
    let mut bucket = Bucket { slow: vec![2], down: vec![2], ..Bucket::of(&[1, 2, 3, 4], &[]) };
    assert_eq!(bucket.settle(&[1, 2, 4], 3), "", "it died in the middle of a move");
}

#[test]
fn a_lagging_learner_is_not_promoted() {
    let learner = replica_id(1, NodeId(4));
    let mut bucket = Bucket { slow: vec![learner], ..Bucket::of(&[1, 2, 3], &[]) };
    assert_eq!(bucket.settle(&[1, 2, 4], 3), "AddLearner 4");
    assert_eq!(bucket.verdict(&[1, 2, 4], 3), Decision::Copying(learner));
    assert_eq!(bucket.settle(&[1, 2, 3], 3), "Remove 4", "the wish is another one now");
}

#[test]
fn a_promoted_learner_replaces_the_voter_in_its_own_zone() {
    let mut bucket = Bucket { zones: Some(zones("abcab")), ..Bucket::of(&[1, 2, 3], &[]) };
    let steps = "AddLearner 4, Promote 4, HandOver 3, Remove 1, AddLearner 5, Promote 5, Remove 2, Confirm 2";
    assert_eq!(bucket.settle(&[3, 4, 5], 3), steps);
}

proptest! {
    #[test]
    fn any_bucket_with_a_majority_reaches_its_target_placement(
        factor in 1..=5_usize,
        before in Just((1..=8).collect::<Vec<u64>>()).prop_shuffle(),
        after in Just((1..=8).collect::<Vec<u32>>()).prop_shuffle(),
        lost in 0..3_usize,
    ) {
        let (mut voters, mut wish) = (before[..factor].to_vec(), after[..factor].to_vec());
        let lost = voters[..lost.min((factor - 1) / 2)].to_vec();
        voters.sort_unstable();
        wish.sort_unstable();
        let mut bucket = Bucket::of(&voters, &lost);
        let steps = bucket.settle(&wish, factor);
        prop_assert_eq!(bucket.verdict(&wish, factor), Decision::Done, "{}", steps);
        let mut nodes: Vec<u32> = bucket.members.replicas().map(|id| node_of(id).0).collect();
        nodes.sort_unstable();
        prop_assert_eq!(&nodes, &wish);
        let is_kept = |node: &&u32| voters.contains(&(**node).into()) && !lost.contains(&(**node).into());
        let moved = factor - wish.iter().filter(is_kept).count();
        prop_assert_eq!(steps.matches("AddLearner").count(), moved, "{}", steps);
    }
}
