//! Holds single tasks between two of their steps while the others go on, as an overloaded thread would.

use std::collections::BTreeMap;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Prng;

/// A place at which a task can be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldPoint {
    /// Before the task's first poll.
    Start,
    /// Before a later poll.
    Poll,
    /// At a call of `Io::chaos`.
    Site,
}

/// A period during which a host's tasks are held; see `SimHost::jitter`.
#[derive(Debug)]
pub(crate) struct Jitter {
    seed: u64,
    rng: Prng,
    late_start: Option<Duration>,
    until: Duration,
    /// The earliest next hold of each role and site. Rare steps are thus held often, and busy tasks still make progress.
    next: BTreeMap<&'static str, Duration>,
}

impl Jitter {
    pub(crate) fn new(seed: u64, late_start: Option<Duration>, until: Duration) -> Self {
        Self { seed, rng: Prng::new(seed), late_start, until, next: BTreeMap::new() }
    }

    /// Returns how long a task is held now, if at all. `name` is its role, or the name of the site.
    pub(crate) fn draw(
        &mut self,
        point: HoldPoint,
        name: &'static str,
        now: Duration,
    ) -> Option<Duration> {
        let left = self.until.checked_sub(now)?;
        let one_in = if point == HoldPoint::Poll { 4 } else { 2 };
        let is_held = (self.late_start.is_none() || point == HoldPoint::Start)
            && xxh3_64_with_seed(name.as_bytes(), self.seed).is_multiple_of(one_in)
            && self.next.get(name).is_none_or(|next| *next <= now)
            && self.rng.chance(1, one_in);
        is_held.then(|| {
            let short = Duration::from_millis(10 << self.rng.below(7));
            self.next.insert(name, now + 3 * short);
            self.late_start.unwrap_or(short).min(left)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_held_but_never_beyond_the_end_of_the_fault() {
        let until = Duration::from_secs(5);
        for late_start in [None, Some(Duration::from_secs(3))] {
            let ends = (0..20).flat_map(|seed| {
                let mut jitter = Jitter::new(seed, late_start, until);
                let times = (0..6_000).map(Duration::from_millis);
                times.filter_map(move |now| Some(now + jitter.draw(HoldPoint::Start, "task", now)?))
            });
            assert_eq!(ends.max(), Some(until));
        }
    }
}
