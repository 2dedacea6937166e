//! Shares the time of a search among lanes and roles.
//!
//! The costs of seeds differ by a factor of a thousand, so shares are measured in time. The next seed goes to the share
//! that is furthest behind. Real time decides only which seeds run, and never what happens in a run.
//!
//! Half of the time of `everything` goes to *focused* runs (`--focus --only ROLE`), in which each role runs alone and
//! with a second role in turn, and prefers its rare options. Over a third of the pairs include `forget`, which then
//! writes and removes twice as much beside fewer clients, so that the other role reads erased and trimmed streams.

use std::time::Duration;

use sierradb_io::Prng;

use crate::campaign::{Campaign, Lane};
use crate::roles::RoleKind;
use crate::workload::random_plan::has_huge_transactions;

/// The percentage of the time for each lane.
const LANES: [(Lane, u32); 4] =
    [(Lane::Replica, 33), (Lane::Everything, 52), (Lane::Members, 8), (Lane::Disk, 7)];

/// The time that a seed counts for until it ends, so that several threads do not all take the same share.
const ESTIMATE: Duration = Duration::from_secs(1);

/// The distance between the first seeds of two shares. Equal seeds would give them the same settings and faults.
const SEED_SPACING: u64 = 1 << 24;

/// Decides which seed runs next.
#[derive(Debug)]
pub struct Schedule {
    shares: Vec<TimeShare>,
}

#[derive(Debug)]
struct TimeShare {
    /// The seeds that have not started yet.
    campaign: Campaign,
    /// The role on which all runs concentrate.
    role: Option<RoleKind>,
    weight: u32,
    spent: Duration,
    turns: usize,
}

impl Schedule {
    /// Returns a schedule of the seeds of `campaign` in order.
    pub fn single(campaign: &Campaign) -> Self {
        Self { shares: vec![TimeShare::new(campaign.clone(), None, 1)] }
    }

    /// Returns a schedule for all lanes, or `only` one. The roles share half of the time of `everything` equally.
    pub fn mixed(base: &Campaign, only: Option<Lane>) -> Self {
        let (mut shares, mut roles) = (Vec::new(), RoleKind::ALL.to_vec());
        // A short search does not reach all roles, so the first one varies.
        roles.rotate_left(usize::try_from(base.first_seed).unwrap_or(0) % RoleKind::ALL.len());
        for (lane, percent) in LANES.into_iter().filter(|it| only.is_none_or(|only| only == it.0)) {
            let mut add = |role, weight| {
                let first_seed = base.first_seed.saturating_add(shares.len() as u64 * SEED_SPACING);
                shares.push(TimeShare::new(
                    Campaign { lane, first_seed, ..base.clone() },
                    role,
                    weight,
                ));
            };
            if lane == Lane::Everything {
                add(None, percent);
                roles.iter().for_each(|role| add(Some(*role), percent));
            } else {
                add(None, 2 * percent);
            }
        }
        Self { shares }
    }

    /// Returns the number of a share, and a campaign whose first seed is to run next. Returns `None` after the last seed.
    pub fn start(&mut self) -> Option<(usize, Campaign)> {
        // The roles compete with the lanes as one, or their first runs would use up a short search.
        let focused: Duration =
            self.shares.iter().filter(|it| it.role.is_some()).map(|it| it.spent).sum();
        let progress =
            |it: &TimeShare| (it.role.map_or(it.spent, |_| focused) / it.weight, it.spent);
        let (number, share) =
            self.shares.iter_mut().enumerate().min_by_key(|(_, it)| progress(it))?;
        share.spent += ESTIMATE;
        Some((number, share.next_campaign()?))
    }

    /// Records how long a seed of share `number` took.
    pub fn finish(&mut self, number: usize, took: Duration) {
        if let Some(share) = self.shares.get_mut(number) {
            share.spent = (share.spent + took).saturating_sub(ESTIMATE);
        }
    }
}

impl TimeShare {
    fn new(campaign: Campaign, role: Option<RoleKind>, weight: u32) -> Self {
        Self { campaign, role, weight, spent: Duration::ZERO, turns: 0 }
    }

    fn next_campaign(&mut self) -> Option<Campaign> {
        let mut next = self.campaign.clone();
        if let Some(role) = self.role {
            // A role runs alone and in a pair in turn. A third of the pairs have `forget`, whose removals all roles read.
            let others = Vec::from_iter(RoleKind::ALL.iter().copied().filter(|it| *it != role));
            let rng = &mut Prng::new(next.first_seed);
            let has_forget = role != RoleKind::Forget && rng.chance(1, 3);
            let partner = if has_forget { RoleKind::Forget } else { *rng.pick(&others)? };
            next.roles = Some(if self.turns % 2 == 1 { vec![role, partner] } else { vec![role] });
            next.is_focused = true;
        }
        // Skip the seeds that would spend a role's time on huge transactions, or whose faults allow no roles.
        let has_roles = |seed| {
            next.generate(seed)
                .servers()
                .is_some_and(|it| it.roles.iter().any(|it| Some(it.kind()) == self.role))
        };
        let fits =
            |seed: &u64| self.role.is_none() || (!has_huge_transactions(*seed) && has_roles(*seed));
        let first_seed = (next.first_seed..next.next_seed).find(fits)?;
        (self.campaign.first_seed, self.turns) = (first_seed + 1, self.turns + 1);
        Some(Campaign { first_seed, ..next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_and_roles_get_their_share_of_the_time_whatever_their_seeds_cost() {
        let mut schedule = Schedule::mixed(&Campaign::new(Lane::Disk, 0, u64::MAX), None);
        let (mut total, mut replica, mut focused, mut pairs) = (0, 0, 0, 0);
        while total < 1_000 {
            let (share, next) = schedule.start().unwrap();
            let seconds = if next.lane == Lane::Everything { 4 } else { 1 };
            schedule.finish(share, Duration::from_secs(seconds));
            total += seconds;
            replica += seconds * u64::from(next.lane == Lane::Replica);
            focused += seconds * u64::from(next.is_focused);
            assert!(focused <= total / 3 + 4, "{focused} of the first {total} seconds");
            pairs += seconds * u64::from(next.roles.is_some_and(|it| it.len() == 2));
        }
        assert!((300..350).contains(&replica), "{replica}");
        assert!((230..310).contains(&focused), "{focused}");
        assert!((90..160).contains(&pairs), "{pairs}");
    }
}
