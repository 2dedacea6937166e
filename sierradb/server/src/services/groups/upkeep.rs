//! The background work of groups, the handover before a planned change of leader, and the figures for metrics.

use std::sync::Arc;

use futures_util::future::join_all;
use sierradb::Feature;
use sierradb_io::{Fut, Mono, TaskName, site};
use sierradb_protocol::GroupName;

use super::lead::{Lead, State};
use super::serve;
use crate::base::limits::{GROUP_SAVE_INTERVAL, GROUP_TICK, GROUP_TRANSFER_PAUSE};
use crate::serve::shared::Shared;

/// A group's lag and parked stream count in the buckets that this node leads.
pub(crate) struct Backlog {
    pub(crate) group: GroupName,
    pub(crate) lag: u64,
    pub(crate) parked: u64,
}

/// The backlog of each group. Buckets whose state is not loaded are left out.
pub(crate) fn backlogs(shared: &Shared) -> Vec<Backlog> {
    let mut leads = shared.groups.leads(shared);
    leads.retain(|lead| lead.is_loaded());
    let groups = shared.groups.definitions.all().into_iter().map(|group| {
        let rows = leads.iter().filter_map(|it| serve::partition_rows(shared, it, &group).ok());
        let (lag, parked) =
            rows.flatten().fold((0, 0), |sum, it| (sum.0 + it.lag, sum.1 + it.parked));
        Backlog { group: group.create.group.clone(), lag, parked }
    });
    groups.collect()
}

/// Starts the background work, which ends when the server begins to stop.
pub(crate) fn start(shared: &Arc<Shared>) {
    let owner = Arc::clone(shared);
    let body = async move {
        let buckets = (0..owner.database.bucket_count()).map(|it| keep_bucket(&owner, it));
        let work = async {
            // An upgraded database may never use groups.
            while !owner.database.features().contains(Feature::Groups) {
                owner.io.sleep(GROUP_TICK).await;
            }
            futures_util::future::join(keep_definitions(&owner), join_all(buckets)).await
        };
        owner.stopping.run_until_cancelled(work).await;
    };
    shared.io.spawner().spawn(TaskName { role: "groups", key: 0 }, Box::pin(body));
}

async fn keep_definitions(shared: &Shared) {
    loop {
        if let Err(error) = shared.groups.definitions.refresh(shared).await {
            tracing::debug!(target: "sierradb_server::groups::upkeep", %error, "failed to read the definitions of consumer groups; retrying");
        }
        shared.io.sleep(GROUP_TICK).await;
    }
}

/// Loads the state of a bucket whenever this node leads it, and saves the changes.
async fn keep_bucket(shared: &Shared, bucket_id: u16) {
    let mut save_at = shared.io.clock().now() + GROUP_SAVE_INTERVAL;
    loop {
        if let Some(lead) = shared.groups.lead(shared, bucket_id) {
            let mut kept = lead.load(shared).await;
            if kept.is_ok() && shared.io.clock().now() >= save_at {
                save_at = shared.io.clock().now() + GROUP_SAVE_INTERVAL;
                let is_deleted = |id, version| shared.groups.definitions.is_deleted(id, version);
                lead.state().progress.groups.retain(|id, it| !is_deleted(*id, it.version));
                kept = lead.save(shared).await;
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
        shared.io.sleep(GROUP_TICK).await;
    }
}

/// Saves positions and open deliveries for the next leader, and serves no more requests.
pub(crate) async fn stop(shared: &Shared) {
    let leads = shared.groups.leads(shared);
    let saves =
        leads.iter().filter(|it| close(shared, it, Mono(u64::MAX))).map(|it| it.save(shared));
    let saved = shared.io.timeout(GROUP_TRANSFER_PAUSE, join_all(saves)).await;
    if saved.is_none_or(|saved| saved.iter().any(Result::is_err)) {
        tracing::warn!(
            target: "sierradb_server::groups::upkeep",
            "failed to save the progress of consumer groups; the events of the last seconds will be delivered again"
        );
    }
}

/// Stops delivering until `until`, and marks the open deliveries for saving. Returns whether anything is to be saved.
fn close(shared: &Shared, lead: &Lead, until: Mono) -> bool {
    let groups = shared.groups.definitions.all();
    let State { progress, paused_until } = &mut *lead.state();
    let now = shared.io.clock().now();
    for group in groups {
        let Some(state) = progress.groups.get_mut(&group.id) else { continue };
        // Keep the group open while an earlier leader's leases may be active, because they are unknown and cannot be
        // saved.
        if state.is_open && !(state.is_inherited && now < lead.since + group.lease()) {
            (state.is_open, state.is_inherited, state.claimed) = (false, false, None);
            progress.touch(group.id);
        }
    }
    let is_needed = progress.has_unsaved();
    if is_needed || until == Mono(u64::MAX) {
        *paused_until = (*paused_until).max(Some(until));
    }
    is_needed
}

/// Stops delivering before a planned change of leader. Returns the work that saves the state, if there is any.
pub(crate) fn prepare_transfer(shared: Arc<Shared>, bucket_id: u16) -> Option<Fut<'static, ()>> {
    let lead = shared.groups.lead(&shared, bucket_id)?;
    if !close(&shared, &lead, shared.io.clock().now() + GROUP_TRANSFER_PAUSE) {
        return None;
    }
    Some(Box::pin(async move {
        if lead.save(&shared).await.is_ok() {
            shared.io.mark(site!("groups.handed_over"));
        }
    }))
}
