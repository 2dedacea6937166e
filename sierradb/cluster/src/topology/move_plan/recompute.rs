//! Checks in simulation that each decision obeys the rules of [the plan](super).

use super::{Decision, MovePlanner, Step, node_of};

impl MovePlanner<'_> {
    pub(crate) fn check_decision(&self, verdict: Decision) {
        let Self { members, target, caught_up, lost, reachable, .. } = self;
        let is_safe = |step: Step| {
            let voters = step.applied_to(members).voters;
            voters.iter().filter(|id| caught_up.contains(id)).count() > voters.len() / 2
        };
        let votes = |node| members.voters.iter().any(|id| node_of(*id) == node);
        let is_right = match verdict {
            Decision::Take(step) => self.allows_step(step) && is_safe(step),
            Decision::AwaitsMajority(step) => self.allows_step(step) && !is_safe(step),
            Decision::Copying(id) => !caught_up.contains(&id),
            Decision::Learning(id) => caught_up.contains(&id),
            Decision::AwaitsNode(node) => target.contains(&node) || votes(node),
            Decision::Done => members.changed_voter == 0 && target.iter().copied().all(votes),
        };
        assert!(
            is_right,
            "planned {verdict:?} for {members:?}: target {target:?}, caught up {caught_up:?}, lost {lost:?}, reachable {reachable:?}"
        );
    }

    fn allows_step(&self, step: Step) -> bool {
        let Self { members, target, caught_up, lost, reachable, .. } = self;
        let (id, node, voters) = (step.replica(), node_of(step.replica()), &members.voters);
        let is_wanted = |id: &u64| target.contains(&node_of(*id)) && !lost.contains(id);
        let is_alive = |id: &u64| {
            !lost.contains(id) && (caught_up.contains(id) || reachable.contains(&node_of(*id)))
        };
        let is_ready = |id: &u64| is_wanted(id) && caught_up.contains(id);
        let may_leave = |id: &u64| !is_wanted(id) && (!is_alive(id) || voters.iter().all(is_alive));
        let mut beside = members.replicas().filter(|it| *it != id && node_of(*it) == node);
        let count = voters.len().cmp(&self.voter_count);
        match step {
            Step::AddLearner(_) => {
                target.contains(&node)
                    && reachable.contains(&node)
                    && beside.all(|it| lost.contains(&it))
            }
            Step::Promote(_) => {
                let has_room = count.is_lt() || (count.is_eq() && voters.iter().any(may_leave));
                is_ready(&id) && has_room && beside.next().is_none()
            }
            Step::Remove(_) if !voters.contains(&id) => {
                !is_wanted(&id) || beside.any(|it| !lost.contains(&it))
            }
            Step::Remove(_) if lost.contains(&id) => {
                count.is_gt() || beside.any(|it| is_ready(&it))
            }
            Step::Remove(_) => {
                count.is_gt() && id != self.own && (may_leave(&id) || voters.iter().all(is_ready))
            }
            Step::HandOver(_) => count.is_gt() && may_leave(&self.own) && is_ready(&id),
            Step::Confirm(_) => id != 0,
        }
    }
}
