//! The background work: ending grace periods, applying retention rules, and purging the request log after erasures.
//!
//! Each part waits for its feature flag, so a server that has never removed anything reads and sends nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use sierradb::Feature;
use sierradb_io::{Mono, TaskName};

use super::lead::Leader;
use super::message::{Fault, Outcome, Step};
use super::report::Topic;
use super::retention::{Ending, Passes};
use super::route::on_leader;
use super::{clock, grace, pace, pending, rules};
use crate::base::limits::REMOVAL_TICK;
use crate::serve::shared::Shared;

/// Starts the background work, which ends when the server begins to stop.
pub(crate) fn start(shared: &Arc<Shared>) {
    let owner = Arc::clone(shared);
    let body = async move {
        owner
            .stopping
            .run_until_cancelled(join(keep_trims(&owner), keep_request_log(&owner)))
            .await;
    };
    shared.io.spawner().spawn(TaskName { role: "removal", key: 0 }, Box::pin(body));
}

async fn keep_trims(shared: &Shared) {
    while !shared.database.features().contains(Feature::Trim) {
        // Otherwise the first rule would take all earlier corrections of the clock for one new jump.
        shared.removals.clock.read(shared);
        shared.io.sleep(REMOVAL_TICK).await;
    }
    let bucket =
        |it| join(Box::pin(grace::keep_advancing(shared, it)), Box::pin(keep_rules(shared, it)));
    let buckets = join_all((0..shared.database.bucket_count()).map(bucket));
    join3(keep_clock(shared), Box::pin(grace::keep_comparing(shared)), buckets).await;
}

async fn keep_clock(shared: &Shared) {
    loop {
        clock::steady_ns(shared);
        shared.io.sleep(REMOVAL_TICK).await;
    }
}

/// Applies the rules at intervals, whenever this node leads the bucket.
async fn keep_rules(shared: &Shared, bucket_id: u16) {
    let mut schedule = Schedule::new(shared, bucket_id);
    loop {
        schedule.since = shared.io.clock().now();
        // The interval can become shorter meanwhile.
        while let Some(left) = schedule.time_left() {
            shared.io.sleep(left.min(REMOVAL_TICK)).await;
        }
        let Some(leader) = Leader::of(shared, bucket_id) else {
            shared.removals.forget_progress(bucket_id);
            continue;
        };
        let mut passes = Passes::new(leader);
        schedule.begin(&mut passes).await;
        while let Some(turn) = Box::pin(passes.next_turn()).await {
            match turn {
                // A long pass must not keep the other rules, or new ones, from their next pass.
                Ok(Ending::Unfinished) if schedule.time_left().is_none() => {
                    schedule.begin(&mut passes).await;
                }
                Ok(_) => {}
                Err(fault) => schedule.fail(&fault),
            }
        }
    }
}

/// Decides when the rules of a bucket begin their next passes.
struct Schedule<'a> {
    shared: &'a Shared,
    bucket_id: u16,
    /// The start of the current interval.
    since: Mono,
    /// Whether a pass was interrupted in this interval.
    is_retrying: bool,
    /// Whether the record of the rules was lost when they were last read.
    is_lost: bool,
}

impl<'a> Schedule<'a> {
    fn new(shared: &'a Shared, bucket_id: u16) -> Self {
        Self {
            shared,
            bucket_id,
            since: shared.io.clock().now(),
            is_retrying: false,
            is_lost: false,
        }
    }

    fn time_left(&self) -> Option<Duration> {
        let interval = pace::interval(self.shared);
        let interval = if self.is_retrying { interval.min(REMOVAL_TICK) } else { interval };
        let left = interval.saturating_sub(self.shared.io.clock().now().since(self.since));
        (!left.is_zero()).then_some(left)
    }

    async fn begin(&mut self, passes: &mut Passes<'_>) {
        (self.since, self.is_retrying) = (self.shared.io.clock().now(), false);
        let stored = match Box::pin(rules::read(self.shared)).await {
            Ok(stored) => stored,
            Err(refusal) => return self.fail(&refusal.into()),
        };
        let was_lost = std::mem::replace(&mut self.is_lost, stored.is_lost);
        if self.is_lost && !was_lost && self.bucket_id == 0 {
            tracing::warn!(
                target: "sierradb_server::removal::upkeep",
                "the record of the retention rules is lost, so no rule applies; set them again with ERETAIN SET"
            );
        }
        if let Err(fault) = Box::pin(passes.begin(stored.rules)).await {
            self.fail(&fault);
        }
    }

    fn fail(&mut self, fault: &Fault) {
        let Fault::Refused(_, error) = fault else {
            self.is_retrying = true;
            return;
        };
        if self.shared.removals.warnings.is_due(self.shared, Topic::Failure(self.bucket_id)) {
            tracing::warn!(
                target: "sierradb_server::removal::upkeep",
                bucket = self.bucket_id,
                error,
                "failed to apply a retention rule; retrying at each interval"
            );
        }
    }
}

/// Purges the request log after erasures that this node has missed. It logs requests for all buckets, so it asks all leaders.
async fn keep_request_log(shared: &Shared) {
    while !shared.database.features().contains(Feature::Redaction) {
        shared.io.sleep(REMOVAL_TICK).await;
    }
    while shared.debug.purge.has_log().await {
        let ask = |it| shared.io.timeout(REMOVAL_TICK, on_leader(shared, it, Step::Settle));
        let replies = join_all((0..shared.database.bucket_count()).map(ask)).await;
        let mark =
            |reply| if let Some(Ok(Outcome::Mark(mark))) = reply { Some(mark) } else { None };
        let marks: Vec<_> = replies.into_iter().filter_map(mark).collect();
        pending::purge_log(shared, &marks).await;
        shared.io.sleep(REMOVAL_TICK).await;
    }
}
