//! Shrinks a run of `everything`, largest reductions first: faults, roles, clients and their steps, then settings.

use crate::spec::{Machine, RunSpec};
use crate::workload::plan::{ClientPlan, Step};

use super::Shrinker;

impl Shrinker<'_, RunSpec> {
    pub(super) fn shrink_everything(&mut self) {
        self.truncate_fault_phase();
        self.shrink_acts();
        self.shrink_roles();
        self.shrink_clients();
        self.shrink_steps();
        self.shrink_requests();
        self.shrink_settings();
        self.shrink_machine();
        self.shrink_times();
    }

    /// Tries to end the fault phase at the time of the violation.
    fn truncate_fault_phase(&mut self) {
        let end_ms = self.end_ms().min(self.best.settings.faults_ms);
        self.try_change(|spec| {
            spec.settings.faults_ms = end_ms;
            spec.nemesis.retain(|act| act.at_ms < end_ms);
        });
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
        self.try_change(|spec| spec.settings.has_names = false);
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
