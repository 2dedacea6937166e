//! Tells the operator how far the retention rules lag, and what holds them back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sierradb_io::{Mono, NodeId};

use super::Removals;
use super::lead::Leader;
use super::pace::Pace;
use crate::base::limits::{REMOVAL_WARNING_INTERVAL, REMOVAL_WARNINGS_MAX};

/// The state of one rule in one bucket.
#[derive(Default)]
pub(super) struct Progress {
    /// The groups that held the rule back in its last pass.
    pub(super) held_by: Vec<String>,
    /// The wall-clock time in nanoseconds since which work has been waiting, if there is any.
    pub(super) due_ns: Option<u64>,
    pub(super) pace: Pace,
}

/// The state of one rule in the buckets that this node leads.
#[derive(Default)]
pub(crate) struct RuleLag {
    pub(crate) lag: Duration,
    pub(crate) held_by: BTreeSet<String>,
}

/// The state of each rule, by its prefix.
pub(crate) fn lags(service: &Removals) -> BTreeMap<String, RuleLag> {
    let (mut lags, now_ns) = (BTreeMap::<_, RuleLag>::new(), service.io.clock().wall_ns());
    for leader in (0..service.database.bucket_count()).filter_map(|it| Leader::of(service, it)) {
        for (rule, progress) in leader.progress().iter() {
            let sum = lags.entry(rule.prefix.clone()).or_default();
            let lag_ns = progress.due_ns.map_or(0, |it| now_ns.saturating_sub(it));
            sum.lag = sum.lag.max(Duration::from_nanos(lag_ns));
            sum.held_by.extend(progress.held_by.iter().cloned());
        }
    }
    lags
}

/// The subject of a warning about a lasting state.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// A group holds a rule back.
    Held { prefix: String, group: String },
    /// A partition has events that cannot be read.
    Unreadable(u16),
    /// The rules fail in a bucket.
    Failure(u16),
    /// This node has the first grace period, and another node has the second.
    Grace(NodeId, Duration, Duration),
}

/// The time of each recent warning.
#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeMap<Topic, Mono>>);

impl Warnings {
    /// Whether to log a warning now. A topic is repeated only after an interval.
    pub(super) fn is_due(&self, service: &Removals, topic: Topic) -> bool {
        let now = service.io.clock().now();
        let is_recent = |at: &Mono| now < *at + REMOVAL_WARNING_INTERVAL;
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.get(&topic).is_some_and(is_recent) {
            return false;
        }
        logged.retain(|_, at| is_recent(at));
        logged.len() < REMOVAL_WARNINGS_MAX && logged.insert(topic, now).is_none()
    }
}
