//! The background tasks of consumer groups, their handover before a planned leader change, and their backlog metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use sierradb::internal::Feature;
use sierradb_io::{Fut, Mono, TaskName, site};
use sierradb_protocol::GroupName;

use super::leader::{LedBucket, LedBucketState};
use super::offer::hashed_index;
use super::progress::Progress;
use super::serve::GroupLeader;
use super::state::GroupState;
use super::waiting_events::OLDEST_SEARCH_TIME;
use super::{Definition, GroupService, serve};
use crate::base::limits::{GROUP_SAVE_INTERVAL, GROUP_TICK, GROUP_TRANSFER_PAUSE};

/// A group's lag and parked stream count in the buckets that this node leads.
pub(crate) struct Backlog {
    pub(crate) group: GroupName,
    pub(crate) lag: u64,
    pub(crate) parked: u64,
    /// How long the oldest waiting event outside parked streams has been due.
    pub(crate) waited: Duration,
    pub(crate) is_paused: bool,
}

/// Returns the backlog of each consumer group, ignoring buckets whose group state is not loaded yet.
pub(crate) async fn backlogs(service: &GroupService) -> Vec<Backlog> {
    let mut leads = service.led_buckets();
    leads.retain(|lead| lead.is_loaded());
    let groups = service.definitions.all();
    let search = async {
        // The first group varies, so that all groups get a turn if the time does not suffice for them.
        let first = hashed_index(service.turn.fetch_add(1, Ordering::Relaxed), groups.len());
        for group in groups.iter().cycle().skip(first).take(groups.len()) {
            for leader in group_leaders(service, &leads, group) {
                leader.refresh_oldest().await;
            }
        }
    };
    service.io.timeout(OLDEST_SEARCH_TIME, Box::pin(search)).await;
    let now_ms = service.io.clock().wall_ns() / 1_000_000;
    let backlogs = groups.iter().map(|group| {
        let leaders = group_leaders(service, &leads, group);
        let rows =
            leaders.iter().filter_map(|it| serve::partition_rows(service, it.lead, group).ok());
        let (lag, parked) =
            rows.flatten().fold((0, 0), |sum, it| (sum.0 + it.lag, sum.1 + it.parked));
        let lanes = leaders.iter().filter_map(|it| it.lanes_rows().ok()).flatten();
        let since_ms = lanes.filter_map(|it| it.waiting_since_ms).fold(now_ms, u64::min);
        let (waited, is_paused) =
            (Duration::from_millis(now_ms - since_ms), group.settings().is_paused);
        Backlog { group: group.create.group.clone(), lag, parked, waited, is_paused }
    });
    backlogs.collect()
}

fn group_leaders<'a>(
    service: &'a GroupService,
    leads: &'a [Arc<LedBucket>],
    group: &'a Definition,
) -> Vec<GroupLeader<'a>> {
    let ready = leads.iter().filter(|it| !it.is_before_start(service, group));
    ready.map(|lead| GroupLeader { service, lead, group }).collect()
}

/// Starts the background work, which ends when the server begins to stop.
pub(crate) fn start(service: &Arc<GroupService>) {
    let owner = Arc::clone(service);
    let body = async move {
        let buckets = (0..owner.database.bucket_count()).map(|it| save_progress_loop(&owner, it));
        let work = async {
            // Stay idle until the `Groups` feature is enabled, which may never happen in an upgraded database.
            while !owner.database.has_feature(Feature::Groups) {
                owner.io.sleep(GROUP_TICK).await;
            }
            futures_util::future::join(refresh_loop(&owner), join_all(buckets)).await
        };
        owner.coordinator.stopping.run_until_cancelled(work).await;
    };
    service.io.spawner().spawn(TaskName { role: "groups", key: 0 }, Box::pin(body));
}

async fn refresh_loop(service: &GroupService) {
    loop {
        if let Err(error) = service.definitions.refresh(service).await {
            tracing::debug!(target: "sierradb_server::groups::upkeep", %error, "failed to read the definitions of consumer groups; retrying");
        }
        service.io.sleep(GROUP_TICK).await;
    }
}

/// While this node leads the bucket, loads its consumer group progress and periodically saves any changes. Never
/// returns.
async fn save_progress_loop(service: &GroupService, bucket_id: u16) {
    let mut save_at = service.io.clock().now() + GROUP_SAVE_INTERVAL;
    loop {
        if let Some(lead) = service.led_bucket(bucket_id) {
            let mut kept = lead.load(service).await;
            if service.database.has_feature(Feature::GroupSettings) {
                revisit_parked(service, &lead);
            }
            if kept.is_ok() && service.io.clock().now() >= save_at {
                save_at = service.io.clock().now() + GROUP_SAVE_INTERVAL;
                let is_deleted = |id, version| service.definitions.is_deleted(id, version);
                lead.state().progress.groups.retain(|id, it| !is_deleted(*id, it.version));
                shrink_claims(service, &lead);
                kept = lead.save(service).await;
            }
            if let Err(fault) = kept {
                tracing::debug!(
                    target: "sierradb_server::groups::upkeep",
                    bucket = bucket_id,
                    ?fault,
                    "failed to load or save the progress of consumer groups; retrying"
                );
            }
        }
        service.io.sleep(GROUP_TICK).await;
    }
}

/// Calls `change` for each group that has state, and marks the group for saving if it returns true.
fn update_each_group(
    service: &GroupService,
    progress: &mut Progress,
    change: impl Fn(&Definition, &mut GroupState, Mono) -> bool,
) {
    let now = service.io.clock().now();
    for group in service.definitions.all() {
        if progress.groups.get_mut(&group.id).is_some_and(|state| change(&group, state, now)) {
            progress.mark_dirty(group.id);
        }
    }
}

/// Retries the parked streams whose `REVISIT` is due.
fn revisit_parked(service: &GroupService, lead: &LedBucket) {
    update_each_group(service, &mut lead.state().progress, |group, state, now| {
        let Some(pause) = group.settings().revisit_ms.map(Duration::from_millis) else {
            return false;
        };
        let mut is_due = false;
        state.cursors.iter_mut().for_each(|it| is_due |= it.revisit_parked(now, pause));
        if is_due {
            group.changed.notify_waiters();
        }
        false // a revisit is saved only once it makes progress
    });
}

/// Closes idle groups, so that they need not wait after a crash.
fn shrink_claims(service: &GroupService, lead: &LedBucket) {
    update_each_group(service, &mut lead.state().progress, |group, state, now| {
        state.expire_leases(now, group.create.lease_ms);
        state.shrink_claim(group.settings().lease_ms)
    });
}

/// Stops serving consumer group requests, and saves the groups' positions and active leases for the next leader.
pub(crate) async fn stop(service: &GroupService) {
    let leads = service.led_buckets();
    let saves = leads
        .iter()
        .filter(|it| prepare_handover(service, it, Mono(u64::MAX)))
        .map(|it| it.save(service));
    let saved = service.io.timeout(GROUP_TRANSFER_PAUSE, join_all(saves)).await;
    if saved.is_none_or(|saved| saved.iter().any(Result::is_err)) {
        tracing::warn!(
            target: "sierradb_server::groups::upkeep",
            "failed to save the progress of consumer groups; the events of the last seconds will be delivered again"
        );
    }
}

/// Prepares a leader handover by marking the active leases for saving. Pauses delivery until the time `until` if there
/// is unsaved state or the server is stopping. Returns whether there is unsaved state.
fn prepare_handover(service: &GroupService, lead: &LedBucket, until: Mono) -> bool {
    let LedBucketState { progress, paused_until } = &mut *lead.state();
    update_each_group(service, progress, |group, state, now| {
        state.expire_leases(now, group.create.lease_ms);
        // Positions that have only passed over events are otherwise saved much later.
        state.release_claim() || state.cursors.iter().any(|it| it.skipped > 0)
    });
    let is_needed = progress.has_unsaved();
    if is_needed || until == Mono(u64::MAX) {
        *paused_until = (*paused_until).max(Some(until));
    }
    is_needed
}

/// Pauses delivery before a planned leader change. Returns a future that saves the groups' state, or `None` if there is
/// nothing to save.
pub(crate) fn prepare_transfer(
    service: Arc<GroupService>,
    bucket_id: u16,
) -> Option<Fut<'static, ()>> {
    let lead = service.led_bucket(bucket_id)?;
    if !prepare_handover(&service, &lead, service.io.clock().now() + GROUP_TRANSFER_PAUSE) {
        return None;
    }
    Some(Box::pin(async move {
        if lead.save(&service).await.is_ok() {
            service.io.mark(site!("groups.handed_over"));
        }
    }))
}
