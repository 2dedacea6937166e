//! Determines which events retention and `ETRIM` must keep because a consumer group may still need them.
//!
//! A group's saved position never decreases, and a stream is never newly parked before that position. So an outdated
//! copy of the saved positions is still safe to use. Only a new group id, from `CREATE` or `SEEK`, can need earlier
//! events.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::internal::Feature;
use sierradb::{Direction, EventRef, EventVisitor, ReadRange};
use sierradb_net::Dialect;
use sierradb_protocol::{GroupName, PartitionId, Refusal, Selector, StreamId, prefix};
use uuid::Uuid;

use super::cursor::{Cursor, tenant_prefix_of};
use super::definitions::Definition;
use super::leader::LedBucket;
use super::message::GroupError;
use super::{GroupRouter, GroupService};
use crate::base::errors;
use crate::base::knobs::{GROUP_BATCH_MAX_BYTES, SUBSCRIPTION_BATCH_EVENTS};

/// How long `ETRIM` waits for running workers. It is well below the reply timeout of client libraries.
const TRIM_WAIT_MS: u64 = 2_000;

/// The saved positions, in one bucket, of all consumer groups whose filters overlap a retention rule's prefix.
pub(crate) struct RetentionHolds {
    bucket_count: u16,
    groups: BTreeMap<Uuid, GroupHold>,
}

struct GroupHold {
    group: GroupName,
    /// For each partition of the bucket, the first sequence that the group may need.
    floors: Vec<u64>,
}

impl RetentionHolds {
    /// Collects the positions of the groups whose filters overlap `prefix`, and makes those positions durable before
    /// returning. Must run on the bucket's leader.
    pub(crate) async fn load(
        service: &GroupService,
        bucket_id: u16,
        prefix: &str,
    ) -> Result<Self, Refusal> {
        let mut holds =
            Self { bucket_count: service.database.bucket_count(), groups: BTreeMap::new() };
        let groups = overlapping_groups(service, prefix).await?;
        let Some(first) = groups.first() else { return Ok(holds) };
        let lead = service.led_bucket(bucket_id).ok_or(Refusal::PartitionUnavailable)?;
        for group in &groups {
            lead.load_group(service, group).await.map_err(|fault| fault.into_refusal(group))?;
            match compute_hold(service, &lead, group, prefix) {
                Ok(hold) => drop(holds.groups.insert(group.id, hold)),
                Err(GroupError::Deleted) => {}
                Err(fault) => return Err(fault.into_refusal(group)),
            }
        }
        lead.save(service).await.map_err(|fault| fault.into_refusal(first))?;
        Ok(holds)
    }

    /// Returns false if a group whose filter overlaps `prefix` has been created since these positions were loaded.
    pub(crate) async fn covers_all_groups(
        &self,
        service: &GroupService,
        prefix: &str,
    ) -> Result<bool, Refusal> {
        let groups = overlapping_groups(service, prefix).await?;
        Ok(groups.iter().all(|it| self.groups.contains_key(&it.id)))
    }

    /// Returns the lowest sequence in `partition` that any consumer group may still need.
    pub(crate) fn first_needed(&self, partition: PartitionId) -> u64 {
        self.groups.values().map(|it| self.first_needed_by(it, partition)).min().unwrap_or(u64::MAX)
    }

    /// Returns the names of the groups that may still need the event at `sequence` in `partition`.
    pub(crate) fn groups_needing(&self, partition: PartitionId, sequence: u64) -> Vec<String> {
        let holds =
            self.groups.values().filter(|it| self.first_needed_by(it, partition) <= sequence);
        holds.map(|it| it.group.to_string()).collect()
    }

    fn first_needed_by(&self, hold: &GroupHold, partition: PartitionId) -> u64 {
        hold.floors.get(usize::from(partition.get() / self.bucket_count)).copied().unwrap_or(0)
    }
}

/// Returns the groups that have not processed a stream's visible events up to `last_version`, after a short wait.
pub(crate) async fn groups_behind(
    service: &GroupService,
    partition: PartitionId,
    stream_id: &StreamId,
    last_version: u64,
) -> Result<Vec<Arc<Definition>>, Refusal> {
    if !service.database.has_feature(Feature::Groups) {
        return Ok(Vec::new());
    }
    let open = overlapping_groups(service, stream_id.as_str()).await?;
    let mut last = LastMatches { open, found: Vec::new(), end: last_version + 1 };
    while !last.open.is_empty() && last.end > 0 {
        let range = ReadRange {
            end: last.end - 1,
            direction: Direction::Backward,
            max_bytes: GROUP_BATCH_MAX_BYTES.get(),
            ..ReadRange::from(0, SUBSCRIPTION_BATCH_EVENTS.get())
        };
        let visited = service.database.visit_stream(partition, stream_id, range, &mut last).await;
        if !visited.map_err(errors::read_refusal)?.has_more {
            break;
        }
        tokio::task::yield_now().await;
    }
    // A group processes a stream in order, so its last matching event stands for all of them.
    let waits = last.found.into_iter().map(|(group, sequence)| async move {
        let router = GroupRouter { service, group: &group, dialect: Dialect::Resp3 };
        match router.wait_until_processed(partition, sequence, TRIM_WAIT_MS).await {
            Ok(is_processed) => Ok((!is_processed).then_some(group)),
            // The group was deleted or replaced meanwhile.
            Err(Refusal::NoSuchGroup { .. }) => Err(Refusal::GroupsContended),
            Err(refusal) => Err(refusal),
        }
    });
    Ok(try_join_all(waits).await?.into_iter().flatten().collect())
}

/// Finds the last event of a stream that each group's filter passes, in a backward read.
struct LastMatches {
    /// The groups without a match so far.
    open: Vec<Arc<Definition>>,
    /// The other groups, with the sequences of their matches.
    found: Vec<(Arc<Definition>, u64)>,
    /// The version of the oldest visited event.
    end: u64,
}

impl EventVisitor for LastMatches {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.end = event.stream_version;
        let matched = self.open.extract_if(.., |group| group.search.matches(event));
        self.found.extend(matched.map(|group| (group, event.partition_sequence)));
    }
}

/// Returns the groups whose filter can match a stream whose id starts with `prefix`.
async fn overlapping_groups(
    service: &GroupService,
    prefix: &str,
) -> Result<Vec<Arc<Definition>>, Refusal> {
    Box::pin(service.definitions.refresh(service)).await?;
    let prefix = prefix.as_bytes();
    let overlaps = |Selector { prefixes, .. }: &Selector| {
        prefixes.is_empty() || prefixes.iter().any(|it| prefix::overlap(it, prefix))
    };
    let mut groups = service.definitions.all();
    groups.retain(|group| {
        let alternatives = &group.create.filter.alternatives;
        alternatives.is_empty() || alternatives.iter().any(overlaps)
    });
    Ok(groups)
}

/// Returns the lowest sequence that `group` may still need in each partition, and makes sure that the next save
/// persists the group's positions.
fn compute_hold(
    service: &GroupService,
    lead: &LedBucket,
    group: &Definition,
    prefix: &str,
) -> Result<GroupHold, GroupError> {
    let floor = |cursor: &Cursor| {
        let parks = cursor.parks.iter().filter(|(track, _)| match tenant_prefix_of(track) {
            Some(tenant) => prefix::overlap(prefix.as_bytes(), tenant.as_bytes()),
            None => prefix::matches(prefix.as_bytes(), track.as_bytes()),
        });
        parks.map(|(_, park)| park.position.next).fold(cursor.position.next, u64::min)
    };
    let mut state = lead.state();
    let cursors = &lead.group_state(&mut state, service, group)?.0.cursors;
    let partitions = cursors.chunks(group.lane_count());
    let floors = partitions.filter_map(|lanes| lanes.iter().map(floor).min()).collect();
    // A position that advances only by skipping events is not marked as unsaved right away. Mark it now, so that the
    // positions returned here are durable after the next save.
    if cursors.iter().any(|it| it.skipped > 0) {
        state.progress.mark_dirty(group.id);
    }
    Ok(GroupHold { group: group.create.group.clone(), floors })
}
