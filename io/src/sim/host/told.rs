//! Read-only queries about a simulated machine.

use std::collections::BTreeMap;

use super::super::probe::TraceLine;
use super::super::task::TaskCount;
use super::SimHost;
use crate::Site;

/// What the machine told.
impl SimHost {
    /// Hits of all marks, over all boots.
    pub fn marks(&self) -> BTreeMap<Site, u64> {
        self.shared.probe.marks()
    }

    /// Hits of one mark.
    pub fn mark_hits(&self, name: &'static str) -> u64 {
        self.marks().get(&Site::new(name)).copied().unwrap_or(0)
    }

    /// xxh3-128 of all events so far. Equal for equal seeds, configurations and bodies.
    pub fn trace_hash(&self) -> u128 {
        self.shared.probe.trace_hash()
    }

    /// Events so far.
    pub fn event_count(&self) -> u64 {
        self.shared.probe.event_count()
    }

    /// The last lines, as many as [`SimConfig::trace_lines`](crate::sim::SimConfig::trace_lines) keeps.
    pub fn trace_lines(&self) -> Vec<TraceLine> {
        self.shared.probe.lines()
    }

    /// Adds an event of the harness to the trace.
    pub fn note(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        self.shared.probe.record(self.shared.clock.world_ns() / 1_000, kind, fields);
    }

    /// Tasks by role.
    pub fn task_counts(&self) -> BTreeMap<&'static str, TaskCount> {
        self.shared.tasks().counts()
    }

    /// Disk operations completed, over all boots.
    pub fn completions(&self) -> u64 {
        self.shared.disk().completions()
    }

    /// Files open in the running boot.
    pub fn open_handles(&self) -> u64 {
        self.shared.disk().open_handles()
    }

    /// How often each class of fault struck.
    pub fn faults_struck(&self) -> BTreeMap<&'static str, u64> {
        self.shared.disk().struck().clone()
    }
}
