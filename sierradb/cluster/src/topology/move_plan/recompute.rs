//! Checks in simulation that each verdict obeys the rules of [the plan](super).

use super::{Situation, Step, Verdict, node_of};

impl Situation<'_> {
    pub(crate) fn check(&self, verdict: Verdict) {
        let Self { members, wish, level, lost, reachable, .. } = self;
        let is_safe = |step: Step| {
            let voters = step.applied_to(members).voters;
            voters.iter().filter(|id| level.contains(id)).count() > voters.len() / 2
        };
        let votes = |node| members.voters.iter().any(|id| node_of(*id) == node);
        let is_right = match verdict {
            Verdict::Take(step) => self.allows(step) && is_safe(step),
            Verdict::AwaitsMajority(step) => self.allows(step) && !is_safe(step),
            Verdict::Copying(id) => !level.contains(&id),
            Verdict::Learning(id) => level.contains(&id),
            Verdict::AwaitsNode(node) => wish.contains(&node) || votes(node),
            Verdict::Rest => members.changed_voter == 0 && wish.iter().copied().all(votes),
        };
        assert!(
            is_right,
            "planned {verdict:?} for {members:?}: target {wish:?}, caught up {level:?}, lost {lost:?}, reachable {reachable:?}"
        );
    }

    fn allows(&self, step: Step) -> bool {
        let Self { members, wish, level, lost, reachable, .. } = self;
        let (id, node, voters) = (step.replica(), node_of(step.replica()), &members.voters);
        let is_wanted = |id: &u64| wish.contains(&node_of(*id)) && !lost.contains(id);
        let is_alive = |id: &u64| {
            !lost.contains(id) && (level.contains(id) || reachable.contains(&node_of(*id)))
        };
        let is_ready = |id: &u64| is_wanted(id) && level.contains(id);
        let may_leave = |id: &u64| !is_wanted(id) && (!is_alive(id) || voters.iter().all(is_alive));
        let mut beside = members.replicas().filter(|it| *it != id && node_of(*it) == node);
        let count = voters.len().cmp(&self.voter_count);
        match step {
            Step::AddLearner(_) => {
                wish.contains(&node)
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
                count.is_gt() || members.learners.iter().any(is_ready)
            }
            Step::Remove(_) => {
                count.is_gt() && id != self.own && (may_leave(&id) || voters.iter().all(is_ready))
            }
            Step::HandOver(_) => count.is_gt() && may_leave(&self.own) && is_ready(&id),
            Step::Confirm(_) => id != 0,
        }
    }
}
