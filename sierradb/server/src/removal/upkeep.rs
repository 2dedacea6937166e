//! The background work: ending grace periods, applying retention rules, and purging the request log after erasures.
//!
//! Each part waits for its feature flag, so a server that has never removed anything reads and sends nothing.

use std::sync::Arc;

use futures_util::future::{join, join_all};
use sierradb::Feature;
use sierradb_io::TaskName;

use super::lead::Leader;
use super::message::{Fault, Outcome, Step};
use super::route::on_leader;
use super::{clock, pending, retention, rules};
use crate::limits::{REMOVAL_INTERVAL_MIN, REMOVAL_TICK, RETENTION_INTERVAL};
use crate::shared::Shared;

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
    let bucket = |it| join(Box::pin(keep_grace(shared, it)), Box::pin(keep_rules(shared, it)));
    join(keep_clock(shared), join_all((0..shared.database.bucket_count()).map(bucket))).await;
}

async fn keep_clock(shared: &Shared) {
    loop {
        clock::steady_ns(shared);
        shared.io.sleep(REMOVAL_TICK).await;
    }
}

/// Commits the notes that make trims final, whenever this node leads the bucket.
async fn keep_grace(shared: &Shared, bucket_id: u16) {
    loop {
        if let Some(leader) = Leader::of(shared, bucket_id)
            && let Err(fault) = advance_grace(leader).await
        {
            tracing::debug!(
                bucket = bucket_id,
                ?fault,
                "failed to advance the grace period of trims; retrying"
            );
        }
        shared.io.sleep(shared.config.trim_grace.clamp(REMOVAL_INTERVAL_MIN, REMOVAL_TICK)).await;
    }
}

async fn advance_grace(leader: Leader<'_>) -> Result<(), Fault> {
    let (mut turn, grace) = (leader.turn().await?, leader.shared.config.trim_grace);
    match leader.database().due_grace_note(leader.bucket_id, grace).await? {
        Some(note) => turn.commit(vec![note]).await,
        None => Ok(()),
    }
}

/// Applies the rules at intervals, whenever this node leads the bucket.
async fn keep_rules(shared: &Shared, bucket_id: u16) {
    let interval = shared.config.trim_grace.clamp(REMOVAL_INTERVAL_MIN, RETENTION_INTERVAL);
    let (mut pause, mut is_failing, mut is_lost) = (interval, false, false);
    loop {
        shared.io.sleep(std::mem::replace(&mut pause, interval)).await;
        let Some(leader) = Leader::of(shared, bucket_id) else { continue };
        let applied = async {
            let stored = rules::read(shared).await?;
            if !std::mem::replace(&mut is_lost, stored.is_lost) && is_lost && bucket_id == 0 {
                tracing::warn!(
                    "the record of the retention rules is lost, so no rule applies; set them again with ERETAIN SET"
                );
            }
            retention::apply(leader, stored.rules).await
        };
        match applied.await {
            Ok(()) => is_failing = false,
            Err(Fault::Retry) => pause = interval.min(REMOVAL_TICK),
            Err(Fault::Refused(..)) if is_failing => {}
            Err(Fault::Refused(_, error)) => {
                is_failing = true;
                tracing::warn!(
                    bucket = bucket_id,
                    error,
                    "failed to apply a retention rule; retrying at each interval"
                );
            }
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
