//! Reports how far the retention rules lag, and which consumer groups block them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sierradb_io::{Mono, NodeId};

use super::RemovalService;
use super::leader::Leader;
use super::throttle::Throttle;
use crate::base::limits::{REMOVAL_WARNING_INTERVAL, REMOVAL_WARNINGS_MAX};

#[derive(Default)]
pub(super) struct RuleProgress {
    /// The consumer groups that prevented trimming in the rule's last pass.
    pub(super) held_by: Vec<String>,
    /// The wall-clock time in nanoseconds at which the rule's outstanding work became due, or `None` if it has caught
    /// up.
    pub(super) due_ns: Option<u64>,
    pub(super) pace: Throttle,
}

/// A retention rule's lag and the consumer groups that block it, across the buckets that this node leads.
#[derive(Default)]
pub(crate) struct RuleLag {
    pub(crate) lag: Duration,
    pub(crate) held_by: BTreeSet<String>,
}

pub(crate) fn rule_lags(service: &RemovalService) -> BTreeMap<String, RuleLag> {
    let (mut lags, now_ns) = (BTreeMap::<_, RuleLag>::new(), service.io.clock().wall_ns());
    for leader in
        (0..service.database.bucket_count()).filter_map(|it| Leader::for_bucket(service, it))
    {
        for (rule, progress) in leader.progress().iter() {
            let sum = lags.entry(rule.prefix.clone()).or_default();
            let lag_ns = progress.due_ns.map_or(0, |it| now_ns.saturating_sub(it));
            sum.lag = sum.lag.max(Duration::from_nanos(lag_ns));
            sum.held_by.extend(progress.held_by.iter().cloned());
        }
    }
    lags
}

/// Identifies a warning about an ongoing problem, for rate limiting.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WarningTopic {
    /// A consumer group prevents a retention rule from trimming.
    Held { prefix: String, group: String },
    /// A partition has events that cannot be read.
    Unreadable(u16),
    /// Applying the retention rules has failed in this bucket.
    Failure(u16),
    /// A peer has a different grace period. The fields are the peer, this node's period and the peer's period.
    Grace(NodeId, Duration, Duration),
}

/// The time at which each recent warning was logged, used for rate limiting.
#[derive(Default)]
pub(super) struct WarningThrottle(Mutex<BTreeMap<WarningTopic, Mono>>);

impl WarningThrottle {
    /// Each topic is logged at most once per `REMOVAL_WARNING_INTERVAL`.
    pub(super) fn should_log(&self, service: &RemovalService, topic: WarningTopic) -> bool {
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
