//! Chooses the seeds on which a mutant runs, and decides its verdict.
//!
//! A run with a mutant is identical to the clean run until the mutant first differs, so the seeds in which it never
//! differs cannot notice it.

use super::sample::hash;
use super::trial::{Seed, Trial};
use crate::error::Failure;
use std::cmp::Reverse;
use std::time::Duration;

/// The number of seeds that the shadow pass runs in each lane, including the kept ones.
pub(super) const SHADOW_SEEDS: [(&str, usize); 4] =
    [("everything", 500), ("disk", 200), ("replica", 100), ("members", 100)];

/// The most seeds on which one mutant runs. A survivor that differs in fewer seeds "seldom differs".
pub(super) const MUTANT_SEEDS: usize = 20;

/// A run hangs if it takes this many times as long as the clean run, and at least `MIN_HANG_TIME`.
const HANG_FACTOR: u32 = 10;
const MIN_HANG_TIME: Duration = Duration::from_secs(5);

/// Seeds with more differences are tried first, up to this count. Higher counts would only favour long runs.
const ENOUGH_DIFFERENCES: u64 = 8;

/// Seeds that take this many times the mean are tried last.
const SLOW_FACTOR: u32 = 3;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The mutant made `seed` fail, which was its seed number `tried`.
    Noticed { seed: Seed, signature: String, tried: usize },
    /// The mutant is known to differ in `differing` seeds. It passed `tried` seeds, and changed the trace of `changed`.
    Survived { differing: usize, tried: usize, changed: usize },
}

/// Returns the `kept` seeds, and new ones that depend on the seed of the sample.
pub(super) fn shadow_seeds(kept: &[Seed], sample_seed: u64) -> Vec<Seed> {
    let first = hash(sample_seed) >> 40;
    let of_lane = |(lane, count)| {
        let new =
            (first..).map(move |number| Seed { lane, number }).filter(|it| !kept.contains(it));
        kept.iter().copied().filter(move |it| it.lane == lane).chain(new).take(count)
    };
    SHADOW_SEEDS.into_iter().flat_map(of_lane).collect()
}

/// Tests a mutant on the clean runs of `shadow` in which it differs. `run` runs a seed with it, within a time limit.
pub(super) fn test_mutant(
    mutant: usize,
    shadow: &[(Seed, Trial)],
    mut run: impl FnMut(Seed, Duration) -> Result<Trial, Failure>,
) -> Result<Verdict, Failure> {
    let count = |trial: &Trial| trial.differences.get(&mutant).copied().unwrap_or(0);
    let total: Duration = shadow.iter().map(|(_, clean)| clean.time).sum();
    let slow = (total * SLOW_FACTOR).div_f64(shadow.len().max(1) as f64);
    let mut seeds: Vec<_> = shadow
        .iter()
        .filter(|(_, it)| it.failure.is_none() && it.differences.contains_key(&mutant))
        .collect();
    seeds.sort_by_cached_key(|(seed, it)| {
        (
            count(it) == 0,
            it.time > slow,
            Reverse(count(it).min(ENOUGH_DIFFERENCES)),
            hash((seed, mutant)),
        )
    });
    let (mut differing, mut changed) = (seeds.iter().filter(|(_, it)| count(it) > 0).count(), 0);
    seeds.truncate(MUTANT_SEEDS);
    for (tried, (seed, clean)) in (1..).zip(&seeds) {
        let trial = run(*seed, (clean.time * HANG_FACTOR).max(MIN_HANG_TIME))?;
        if let Some(signature) = trial.failure {
            return Ok(Verdict::Noticed { seed: *seed, signature, tried });
        }
        let is_changed = trial.trace_hash != clean.trace_hash;
        differing += usize::from(count(clean) == 0 && (count(&trial) > 0 || is_changed));
        changed += usize::from(is_changed);
    }
    Ok(Verdict::Survived { differing, tried: seeds.len(), changed })
}
