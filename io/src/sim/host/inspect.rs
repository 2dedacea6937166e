//! Read-only queries about a simulated machine.

use std::collections::BTreeMap;

use super::super::history::DiskEvent;
use super::super::probe::TraceLine;
use super::super::task::TaskCount;
use super::SimHost;
use crate::Site;

impl SimHost {
    /// Returns how often the code reached each `Io::mark` call site, over all boots.
    pub fn marks(&self) -> BTreeMap<Site, u64> {
        self.shared.probe.marks()
    }

    /// Returns how often the code reached the `Io::mark` call site `name`.
    pub fn mark_hits(&self, name: &'static str) -> u64 {
        self.marks().get(&Site::new(name)).copied().unwrap_or(0)
    }

    /// Returns the xxh3-128 hash of all trace events so far. The same seed, configuration and test give the same hash.
    pub fn trace_hash(&self) -> u128 {
        self.shared.probe.trace_hash()
    }

    /// Returns the number of trace events so far.
    pub fn event_count(&self) -> u64 {
        self.shared.probe.event_count()
    }

    /// Returns the most recent trace lines, up to [`SimConfig::trace_lines`](crate::sim::SimConfig::trace_lines).
    pub fn trace_lines(&self) -> Vec<TraceLine> {
        self.shared.probe.lines()
    }

    /// Adds an event of the harness to the trace.
    pub fn trace_event(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        self.shared.probe.record(self.shared.clock.sim_ns() / 1_000, kind, fields);
    }

    /// Adds a line that is not hashed to the trace. Calls `text` only if lines are kept.
    pub fn trace_text(&self, kind: &'static str, text: impl FnOnce() -> String) {
        self.shared.trace_text(kind, text);
    }

    /// Returns the task counts for each role.
    pub fn task_counts(&self) -> BTreeMap<&'static str, TaskCount> {
        self.shared.tasks().counts()
    }

    /// Returns the number of completed disk operations, over all boots.
    pub fn disk_op_count(&self) -> u64 {
        self.shared.disk().op_count()
    }

    /// Returns the number of changes to the disk, over all boots. A write that was applied in two parts counts twice.
    /// The numbers of the unsynced changes seed the choice of which names and lengths survive a power loss.
    pub fn disk_change_count(&self) -> u64 {
        self.shared.disk().change_count()
    }

    /// Returns what processes have done to the current disk since the last call, oldest first.
    pub fn take_history(&self) -> Vec<DiskEvent> {
        std::mem::take(&mut self.shared.disk().tree.history)
    }

    /// Returns the number of open file handles in the running boot.
    pub fn open_handles(&self) -> u64 {
        self.shared.disk().open_handles()
    }

    /// Returns how often each kind of fault has occurred.
    pub fn fault_counts(&self) -> BTreeMap<&'static str, u64> {
        self.shared.disk().fault_counts().clone()
    }
}
