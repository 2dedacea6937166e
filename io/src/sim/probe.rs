//! The simulator's `Probe`: coverage marks, injected delays, randomized limits, deliberate bugs and the trace hash.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::clock::sim_sleep;
use super::config::{Perturbation, SimConfig, TraceLevel};
use super::host::HostState;
use super::jitter::HoldPoint;
use super::knobs::Knobs;
use super::num::{hash_below, mix_seed};
use crate::{DiskOp, Fut, Prng, Probe, Site};

/// One line of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceLine {
    /// The number of hashed events so far.
    pub id: u64,
    /// The simulated time in microseconds.
    pub time_us: u64,
    /// The kind of event, such as `disk.sync`.
    pub kind: &'static str,
    /// The formatted fields, such as `p=11 seq=212`.
    pub fields: String,
}

/// The trace of one host and its counts of `Io::mark` calls, over all its boots.
#[derive(Debug)]
pub(crate) struct HostProbe {
    disk_ops: bool,
    state: Mutex<ProbeState>,
}

struct ProbeState {
    marks: BTreeMap<Site, u64>,
    /// The number of calls at each `Io::chaos`, `Io::knob` and `Probe::log` call site.
    hits: BTreeMap<Site, u64>,
    hash: Xxh3,
    events: u64,
    lines: VecDeque<TraceLine>,
    keep: usize,
}

impl std::fmt::Debug for ProbeState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProbeState").field("events", &self.events).finish_non_exhaustive()
    }
}

impl ProbeState {
    fn keep_line(&mut self, time_us: u64, kind: &'static str, fields: String) {
        if self.lines.len() == self.keep {
            self.lines.pop_front();
        }
        self.lines.push_back(TraceLine { id: self.events, time_us, kind, fields });
    }
}

impl HostState {
    /// Adds a line that is not hashed to the trace. Calls `text` only if lines are kept.
    pub(crate) fn trace_text(&self, kind: &'static str, text: impl FnOnce() -> String) {
        if self.config.trace_lines > 0 {
            let (time_us, text) = (self.clock.sim_ns() / 1_000, text());
            self.probe.state().keep_line(time_us, kind, text);
        }
    }
}

impl HostProbe {
    pub(crate) fn new(config: &SimConfig) -> Self {
        let state = ProbeState {
            marks: BTreeMap::new(),
            hits: BTreeMap::new(),
            hash: Xxh3::new(),
            events: 0,
            lines: VecDeque::new(),
            keep: config.trace_lines,
        };
        Self { disk_ops: config.trace == TraceLevel::Disk, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, ProbeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn marks(&self) -> BTreeMap<Site, u64> {
        self.state().marks.clone()
    }

    pub(crate) fn trace_hash(&self) -> u128 {
        self.state().hash.digest128()
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.state().events
    }

    pub(crate) fn lines(&self) -> Vec<TraceLine> {
        self.state().lines.iter().cloned().collect()
    }

    /// Adds an event to the trace hash, and keeps its text if `trace_lines` is set.
    pub(crate) fn record(&self, time_us: u64, kind: &'static str, fields: &[(&'static str, u64)]) {
        let mut state = self.state();
        state.events += 1;
        state.hash.update(&time_us.to_le_bytes());
        state.hash.update(kind.as_bytes());
        for (name, value) in fields {
            state.hash.update(name.as_bytes());
            state.hash.update(&value.to_le_bytes());
        }
        if state.keep == 0 {
            return;
        }
        let mut text = String::new();
        for (number, (name, value)) in fields.iter().enumerate() {
            let gap = if number == 0 { "" } else { " " };
            // Writing to a string cannot fail.
            write!(text, "{gap}{name}={value}").unwrap_or_default();
        }
        state.keep_line(time_us, kind, text);
    }

    pub(crate) fn traces_disk_ops(&self) -> bool {
        self.disk_ops
    }

    fn count_mark(&self, site: Site) {
        *self.state().marks.entry(site).or_default() += 1;
    }

    /// Counts a hit of `site` and returns a random value for that hit.
    fn next_random(&self, root: u64, site: Site) -> u64 {
        let mut state = self.state();
        let hits = state.hits.entry(site).or_default();
        *hits += 1;
        mix_seed(mix_seed(root, xxh3_64(site.name().as_bytes())), *hits)
    }
}

pub(crate) fn trace_kind(op: DiskOp) -> &'static str {
    match op {
        DiskOp::Open => "disk.open",
        DiskOp::List => "disk.list",
        DiskOp::CreateDir => "disk.create_dir",
        DiskOp::SyncDir => "disk.sync_dir",
        DiskOp::Rename => "disk.rename",
        DiskOp::Remove => "disk.remove",
        DiskOp::Space => "disk.space",
        DiskOp::Lock => "disk.lock",
        DiskOp::Read => "disk.read",
        DiskOp::Write => "disk.write",
        DiskOp::Sync => "disk.sync",
        DiskOp::Allocate => "disk.allocate",
        DiskOp::Zero => "disk.zero",
        DiskOp::Len => "disk.len",
        DiskOp::SetLen => "disk.set_len",
    }
}

/// The `Probe` for one boot of a host. It ignores `mark` and `event` calls after that boot has ended.
pub(crate) struct SimProbe {
    host: Arc<HostState>,
    boot: u64,
}

impl SimProbe {
    pub(crate) fn new(host: Arc<HostState>, boot: u64) -> Self {
        Self { host, boot }
    }

    /// Returns whether this simulation perturbs the call site `site`. The seed selects a quarter of all sites.
    fn is_active(&self, salt: u64, site: Site) -> bool {
        hash_below(mix_seed(mix_seed(self.host.root, salt), xxh3_64(site.name().as_bytes())), 4)
            == 0
    }
}

impl Probe for SimProbe {
    fn mark(&self, site: Site) {
        if self.host.is_running(self.boot) {
            self.host.probe.count_mark(site);
            self.host.trace_text("mark", || site.name().to_owned());
            self.host.trigger_mark(site.name());
        }
    }

    fn chaos(&self, site: Site) -> Fut<'_, ()> {
        if let Some(wait) = self.host.hold(HoldPoint::Site, site.name()) {
            return wait;
        }
        if self.host.config.chaos == Perturbation::Off
            || site.name().starts_with("step.")
            || !self.is_active(0x63, site)
        {
            return Box::pin(std::future::ready(()));
        }
        let mut draw = Prng::new(self.host.probe.next_random(self.host.root, site));
        let yields = if draw.chance(1, 2) { draw.between(1, 3) } else { 0 };
        let delay_ms = if draw.chance(1, 16) { draw.between(1, 20) } else { 0 };
        Box::pin(async move {
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            if delay_ms > 0 {
                sim_sleep(Duration::from_millis(delay_ms)).await;
            }
        })
    }

    fn knob(&self, site: Site, usual: u64, min: u64) -> u64 {
        let are_least =
            self.host.config.knobs == Perturbation::On && Knobs::current() == Knobs::Least;
        if are_least || self.host.config.least_knobs.contains(&site.name()) {
            return min;
        }
        if self.host.config.knobs == Perturbation::Off || !self.is_active(0x6b, site) {
            return usual;
        }
        let mut draw = Prng::new(self.host.probe.next_random(self.host.root, site));
        let odd = [min, min.saturating_add(1), draw.between(min, usual.max(min)), usual];
        draw.pick(&odd).copied().unwrap_or(usual).max(min)
    }

    fn mutant(&self, name: &'static str) -> bool {
        let name = name.strip_prefix("mutant/").unwrap_or(name);
        self.host.config.mutants.contains(name)
    }

    fn recomputes(&self) -> bool {
        self.host.config.read_log.is_some() && self.host.is_running(self.boot)
    }

    fn log(&self, site: Site, bucket: u16) -> Option<Box<dyn Any>> {
        let draw = self.host.probe.next_random(self.host.root, site);
        let calls = *self.host.probe.state().hits.get(&site)?;
        let disk = self.host.disk();
        let read = |path: &str, offset: u64, buf: &mut [u8]| {
            let image = disk.tree.file(disk.tree.find(path.as_ref()).ok()?)?.current();
            image.read(offset, buf);
            Some(image.len())
        };
        self.host.config.read_log?(&read, bucket, hash_below(draw, calls))
    }

    fn event(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        if self.host.is_running(self.boot) {
            self.host.probe.record(self.host.clock.sim_ns() / 1_000, kind, fields);
        }
    }
}
