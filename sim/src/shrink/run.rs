//! Shrinks a failing run, trying the largest reductions first: faults, roles, clients and their steps, then settings.

use crate::lane::everything::{self, Options, Outcome};
use crate::spec::{Machine, RunSpec};
use crate::workload::plan::{ClientPlan, Step};

use super::minimise;

/// The shrinker's budget.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of runs to try.
    pub runs: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { runs: 600 }
    }
}

/// The smallest failing run that the shrinker found.
#[derive(Debug, Clone)]
pub struct ShrinkResult {
    /// The specification of the shrunk run.
    pub spec: RunSpec,
    /// The outcome of the shrunk run.
    pub outcome: Outcome,
    /// Number of runs that the shrinker executed.
    pub runs: u64,
}

struct Shrinker<'a> {
    best: RunSpec,
    signature: &'a str,
    options: &'a Options,
    runs: u64,
    limits: Limits,
}

/// Shrinks `spec` to the smallest run found that still fails with `signature`.
pub fn shrink(spec: &RunSpec, signature: &str, options: &Options, limits: Limits) -> ShrinkResult {
    let mut shrinker = Shrinker { best: spec.clone(), signature, options, runs: 0, limits };
    shrinker.truncate_fault_phase();
    for _ in 0..2 {
        let before = shrinker.best.clone();
        shrinker.shrink_acts();
        shrinker.shrink_roles();
        shrinker.shrink_clients();
        shrinker.shrink_steps();
        shrinker.shrink_requests();
        shrinker.shrink_settings();
        shrinker.shrink_machine();
        shrinker.shrink_times();
        if shrinker.best == before {
            break;
        }
    }
    let outcome = everything::run(&shrinker.best, options);
    ShrinkResult { spec: shrinker.best, outcome, runs: shrinker.runs + 1 }
}

impl Shrinker<'_> {
    fn still_fails(&mut self, candidate: &RunSpec) -> bool {
        if self.runs >= self.limits.runs {
            return false;
        }
        self.runs += 1;
        let outcome = everything::run(candidate, self.options);
        outcome.violation.is_some_and(|(violation, _)| violation.signature == self.signature)
    }

    /// Applies `change` and keeps it if the run still fails. Returns whether it was kept.
    fn try_change(&mut self, change: impl FnOnce(&mut RunSpec)) -> bool {
        let mut candidate = self.best.clone();
        change(&mut candidate);
        let is_better = candidate != self.best && self.still_fails(&candidate);
        if is_better {
            self.best = candidate;
        }
        is_better
    }

    /// Tries to end the fault phase at the time of the violation.
    fn truncate_fault_phase(&mut self) {
        let outcome = everything::run(&self.best, self.options);
        self.runs += 1;
        let Some((_, t_us)) = outcome.violation else { return };
        let end_ms = (t_us / 1_000 + 1).min(self.best.settings.faults_ms);
        self.try_change(|spec| {
            spec.settings.faults_ms = end_ms;
            spec.nemesis.retain(|act| act.at_ms < end_ms);
        });
    }

    /// Minimises one list in the `RunSpec`, such as the fault schedule. `put` writes a candidate list into a `RunSpec`.
    fn shrink_list<T: Clone>(&mut self, items: Vec<T>, put: impl Fn(&mut RunSpec, &[T])) {
        let base = self.best.clone();
        let with = |items: &[T]| {
            let mut candidate = base.clone();
            put(&mut candidate, items);
            candidate
        };
        let left = minimise(items, |items| self.still_fails(&with(items)));
        self.best = with(&left);
    }

    fn shrink_acts(&mut self) {
        self.shrink_list(self.best.nemesis.clone(), |spec, acts| spec.nemesis = acts.to_vec());
    }

    /// Minimises each role's script. Only trailing roles are removed, because scheduled faults refer to roles by
    /// number.
    fn shrink_roles(&mut self) {
        for (at, role) in self.best.roles.clone().into_iter().enumerate() {
            self.shrink_list((0..role.step_count()).collect(), |spec, kept: &[usize]| {
                spec.roles.get_mut(at).into_iter().for_each(|it| *it = role.with_steps(kept));
            });
        }
        while !self.best.roles.is_empty() && self.try_change(|spec| drop(spec.roles.pop())) {}
    }

    /// Tries to clear each client's plan. Only trailing clients are removed entirely, because scheduled faults refer to
    /// clients by index.
    fn shrink_clients(&mut self) {
        for at in 0..self.best.clients.len() {
            self.try_change(|spec| {
                if let Some(client) = spec.clients.get_mut(at) {
                    *client = ClientPlan::default();
                }
            });
            self.try_change(|spec| {
                spec.clients.get_mut(at).into_iter().for_each(|client| client.follows.clear());
            });
        }
        while self.best.clients.len() > 1 && self.try_change(|spec| drop(spec.clients.pop())) {}
    }

    /// Removes client steps. A removed step's wait is added to the next, so the remaining steps keep their timing.
    fn shrink_steps(&mut self) {
        for at in 0..self.best.clients.len() {
            let steps = self.best.clients.get(at).map(|client| client.steps.clone());
            let mut begin_ms = 0;
            let timed = steps.unwrap_or_default().into_iter().map(|step| {
                begin_ms += step.wait_ms;
                (begin_ms, step)
            });
            self.shrink_list(timed.collect(), |spec, steps| {
                let Some(client) = spec.clients.get_mut(at) else { return };
                let mut now_ms = 0;
                let keep = steps.iter().map(|(begin_ms, step)| {
                    let wait_ms = begin_ms - now_ms;
                    now_ms = *begin_ms;
                    Step { wait_ms, ..step.clone() }
                });
                client.steps = keep.collect();
            });
        }
    }

    fn shrink_requests(&mut self) {
        for client in 0..self.best.clients.len() {
            let steps = self.best.clients.get(client).map_or(0, |client| client.steps.len());
            for at in 0..steps {
                let step = |spec: &RunSpec| spec.clients.get(client)?.steps.get(at).cloned();
                let Some(old) = step(&self.best).filter(|step| step.requests.len() > 1) else {
                    continue;
                };
                self.shrink_list(old.requests, |spec, requests| {
                    let step = spec.clients.get_mut(client).and_then(|it| it.steps.get_mut(at));
                    step.into_iter().for_each(|step| step.requests = requests.to_vec());
                });
            }
        }
    }

    fn shrink_settings(&mut self) {
        let changes: [fn(&mut RunSpec); 9] = [
            |spec| spec.settings.tick_ms = 10,
            |spec| (spec.settings.latency_min_ms, spec.settings.latency_max_ms) = (1, 1),
            |spec| (spec.settings.buckets, spec.settings.partitions) = (1, 1),
            |spec| spec.settings.keys = 1,
            |spec| spec.settings.streams = 1,
            |spec| spec.settings.append_buffer_count = 1_000,
            |spec| spec.settings.cache_capacity_bytes = 256 << 20,
            |spec| spec.settings.reply_max_bytes = 1 << 24,
            |spec| spec.settings.write_threads = 1,
        ];
        for change in changes {
            self.try_change(change);
        }
        self.try_change(|spec| spec.settings.listens_at_first = false);
        self.try_change(|spec| spec.settings.zones = 0);
    }

    fn shrink_machine(&mut self) {
        if self.try_change(|spec| spec.machine = Machine::default()) {
            return;
        }
        let plain = Machine::default;
        let changes: [fn(&mut Machine, Machine); 13] = [
            |it, plain| it.limits = plain.limits,
            |it, plain| it.has_chaos = plain.has_chaos,
            |it, plain| it.has_knobs = plain.has_knobs,
            |it, plain| it.stall_one_in = plain.stall_one_in,
            |it, plain| it.yield_one_in = plain.yield_one_in,
            |it, plain| it.latency_us = plain.latency_us,
            |it, plain| it.cache_miss_permille = plain.cache_miss_permille,
            |it, plain| (it.drift_ppm, it.offset_ms) = (plain.drift_ppm, plain.offset_ms),
            |it, plain| it.chunk_bytes = plain.chunk_bytes,
            |it, plain| it.is_loose = plain.is_loose,
            |it, plain| it.has_large_sectors = plain.has_large_sectors,
            |it, plain| it.shares_thread = plain.shares_thread,
            |it, _| it.survival_permille = Some(0),
        ];
        for change in changes {
            self.try_change(|spec| change(&mut spec.machine, plain()));
        }
    }

    /// Repeatedly halves the waits and fault times while the run still fails.
    fn shrink_times(&mut self) {
        for _ in 0..4 {
            let is_shorter = self.try_change(|spec| {
                spec.settings.faults_ms = spec.settings.faults_ms.div_ceil(2);
                spec.nemesis.iter_mut().for_each(|act| act.at_ms /= 2);
                let steps = spec.clients.iter_mut().flat_map(|client| &mut client.steps);
                steps.for_each(|step| step.wait_ms /= 2);
            });
            if !is_shorter {
                return;
            }
        }
    }
}
