//! Tries smaller variants of a failing run. Each lane decides which variants to try.

use super::minimise;
use crate::campaign::Outcome;
use crate::lane::Run;
use crate::lane::consensus::ConsensusSpec;
use crate::lane::consensus::membership::Scenario;
use crate::lane::disk::DiskPlan;
use crate::lane::everything::Options;
use crate::repro::{Repro, ShrinkReport};

/// How often all reductions are tried, because a later one can make an earlier one possible.
const PASSES: usize = 2;

/// Holds the smallest failing variant of one lane's specification.
pub(crate) struct Shrinker<'a, T> {
    pub(crate) best: T,
    to_run: fn(T) -> Run,
    attempts: Attempts<'a>,
}

struct Attempts<'a> {
    signature: &'a str,
    options: &'a Options,
    may_continue: &'a dyn Fn(u64) -> bool,
    runs: u64,
    /// The outcome of the best variant.
    outcome: Outcome,
}

/// Shrinks `run` for as long as `may_continue` accepts the number of runs so far. Returns the smallest run that fails
/// with the same signature, and its number of requests. Returns `None` if `run` does not fail.
pub fn shrink(
    run: &Run,
    options: &Options,
    may_continue: &dyn Fn(u64) -> bool,
) -> Option<(Repro, usize)> {
    let outcome = run.execute(options);
    let (from_acts, from_requests) = (run.act_count(), outcome.requests);
    let signature = &outcome.result.clone().err()?.signature;
    let attempts = Attempts { signature, options, may_continue, runs: 1, outcome };
    let (best, Attempts { runs, outcome, .. }) = match run.clone() {
        Run::Disk(it) => attempts.shrink(it, Run::Disk, DiskPlan::shrink),
        Run::Replica(it) => attempts.shrink(it, Run::Replica, ConsensusSpec::shrink),
        Run::Members(it) => attempts.shrink(it, Run::Members, Scenario::shrink),
        Run::Everything(it) => attempts.shrink(it, Run::Everything, Shrinker::shrink_everything),
    };
    let repro = Repro::new(best, &outcome, options.mutants.iter().cloned().collect())?;
    let shrunk = Some(ShrinkReport { from_acts, from_requests, runs });
    Some((Repro { shrunk, ..repro }, outcome.requests))
}

impl<'a> Attempts<'a> {
    fn shrink<T: Clone + PartialEq>(
        self,
        best: T,
        to_run: fn(T) -> Run,
        pass: fn(&mut Shrinker<'a, T>),
    ) -> (Run, Self) {
        let mut shrinker = Shrinker { best, to_run, attempts: self };
        for _ in 0..PASSES {
            let before = shrinker.best.clone();
            pass(&mut shrinker);
            if shrinker.best == before {
                break;
            }
        }
        (to_run(shrinker.best), shrinker.attempts)
    }
}

impl<T: Clone + PartialEq> Shrinker<'_, T> {
    /// Returns the first millisecond after the violation in the best variant.
    pub(crate) fn end_ms(&self) -> u64 {
        self.attempts.outcome.end_us / 1_000 + 1
    }

    /// Applies `change` and keeps it if the run still fails. Returns whether it was kept.
    pub(crate) fn try_change(&mut self, change: impl FnOnce(&mut T)) -> bool {
        let (mut candidate, attempts) = (self.best.clone(), &mut self.attempts);
        change(&mut candidate);
        if candidate == self.best || !(attempts.may_continue)(attempts.runs) {
            return false;
        }
        attempts.runs += 1;
        let outcome = (self.to_run)(candidate.clone()).execute(attempts.options);
        let fails = outcome.result.as_ref().is_err_and(|it| it.signature == attempts.signature);
        if fails {
            (self.best, attempts.outcome) = (candidate, outcome);
        }
        fails
    }

    /// Minimises one list, such as the fault schedule. `put` writes a candidate list into the specification.
    pub(crate) fn shrink_list<I: Clone>(&mut self, items: Vec<I>, put: impl Fn(&mut T, &[I])) {
        minimise(items, |items| self.try_change(|run| put(run, items)));
    }
}
