//! The background work: ending grace periods, applying retention rules, and purging the request log after erasures.
//!
//! Each part waits for its feature flag, so a server that has never removed anything reads and sends nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use sierradb::internal::Feature;
use sierradb_io::{Mono, TaskName};

use super::leader::Leader;
use super::message::{Outcome, Step, StepError};
use super::report::WarningTopic;
use super::retention::{PassQueue, PassStatus};
use super::route::run_step;
use super::{RemovalService, clock, grace, pending_nodes, rules, throttle};
use crate::base::limits::REMOVAL_TICK;

/// Starts the background work, which ends when the server begins to stop.
pub(crate) fn start(service: &Arc<RemovalService>) {
    let owner = Arc::clone(service);
    let body = async move {
        let stopping = &owner.coordinator.stopping;
        stopping.run_until_cancelled(join(run_trim_tasks(&owner), purge_log_loop(&owner))).await;
    };
    service.io.spawner().spawn(TaskName { role: "removal", key: 0 }, Box::pin(body));
}

async fn run_trim_tasks(service: &RemovalService) {
    while !service.database.has_feature(Feature::Trim) {
        // Sample the clock even while trimming is disabled. Otherwise all clock adjustments until then would add up and
        // be mistaken for one recent jump.
        service.clock.read(service);
        service.io.sleep(REMOVAL_TICK).await;
    }
    let bucket = |it| {
        join(Box::pin(grace::advance_loop(service, it)), Box::pin(retention_loop(service, it)))
    };
    let buckets = join_all((0..service.database.bucket_count()).map(bucket));
    join3(sample_clock_loop(service), Box::pin(grace::compare_loop(service)), buckets).await;
}

async fn sample_clock_loop(service: &RemovalService) {
    loop {
        clock::steady_ns(service);
        service.io.sleep(REMOVAL_TICK).await;
    }
}

/// Periodically applies the retention rules to the bucket while this node leads it.
async fn retention_loop(service: &RemovalService, bucket_id: u16) {
    let mut schedule = RetentionSchedule::new(service, bucket_id);
    loop {
        schedule.since = service.io.clock().now();
        // Sleep in short steps, because the interval can shrink during the wait.
        while let Some(left) = schedule.time_left() {
            service.io.sleep(left.min(REMOVAL_TICK)).await;
        }
        let Some(leader) = Leader::for_bucket(service, bucket_id) else {
            service.clear_progress(bucket_id);
            continue;
        };
        let mut passes = PassQueue::new(leader);
        schedule.start_passes(&mut passes).await;
        while let Some(turn) = Box::pin(passes.run_next()).await {
            match turn {
                // Start new passes on schedule, so that one long pass does not delay other or newly added rules.
                Ok(PassStatus::Unfinished) if schedule.time_left().is_none() => {
                    schedule.start_passes(&mut passes).await;
                }
                Ok(_) => {}
                Err(fault) => schedule.record_failure(&fault),
            }
        }
    }
}

struct RetentionSchedule<'a> {
    service: &'a RemovalService,
    bucket_id: u16,
    /// The start of the current interval.
    since: Mono,
    /// Whether applying a rule failed with a retryable error in this interval, which shortens the wait for the next
    /// attempt.
    is_retrying: bool,
    /// Whether the last read found that the stored retention rules were lost. Used to log that warning only once.
    is_lost: bool,
}

impl<'a> RetentionSchedule<'a> {
    fn new(service: &'a RemovalService, bucket_id: u16) -> Self {
        let since = service.io.clock().now();
        Self { service, bucket_id, since, is_retrying: false, is_lost: false }
    }

    fn time_left(&self) -> Option<Duration> {
        let interval = throttle::retention_interval(self.service);
        let interval = if self.is_retrying { interval.min(REMOVAL_TICK) } else { interval };
        let left = interval.saturating_sub(self.service.io.clock().now().since(self.since));
        (!left.is_zero()).then_some(left)
    }

    async fn start_passes(&mut self, passes: &mut PassQueue<'_>) {
        (self.since, self.is_retrying) = (self.service.io.clock().now(), false);
        let stored = match Box::pin(rules::read(self.service)).await {
            Ok(stored) => stored,
            Err(refusal) => return self.record_failure(&refusal.into()),
        };
        let was_lost = std::mem::replace(&mut self.is_lost, stored.is_lost);
        if self.is_lost && !was_lost && self.bucket_id == 0 {
            tracing::warn!(
                target: "sierradb_server::removal::upkeep",
                "the record of the retention rules is lost, so no rule applies; set them again with ERETAIN SET"
            );
        }
        if let Err(fault) = Box::pin(passes.enqueue_rules(stored.rules)).await {
            self.record_failure(&fault);
        }
    }

    fn record_failure(&mut self, fault: &StepError) {
        let StepError::Refused(_, error) = fault else {
            self.is_retrying = true;
            return;
        };
        if self.service.warnings.should_log(self.service, WarningTopic::Failure(self.bucket_id)) {
            tracing::warn!(
                target: "sierradb_server::removal::upkeep",
                bucket = self.bucket_id,
                error,
                "failed to apply a retention rule; retrying at each interval"
            );
        }
    }
}

/// Periodically purges the debug request log, in case this node was not notified of an erasure. That log contains
/// requests for all buckets, so every bucket's leader is polled for new erasures.
async fn purge_log_loop(service: &RemovalService) {
    while !service.database.has_feature(Feature::Redaction) {
        service.io.sleep(REMOVAL_TICK).await;
    }
    while service.purge.has_log().await {
        let ask = |it| service.io.timeout(REMOVAL_TICK, run_step(service, it, Step::Settle));
        let replies = join_all((0..service.database.bucket_count()).map(ask)).await;
        let mark =
            |reply| if let Some(Ok(Outcome::Mark(mark))) = reply { Some(mark) } else { None };
        let marks: Vec<_> = replies.into_iter().filter_map(mark).collect();
        pending_nodes::purge_request_log(service, &marks).await;
        service.io.sleep(REMOVAL_TICK).await;
    }
}
