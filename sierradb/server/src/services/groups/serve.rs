//! Runs the requests of a group on the leader of one bucket.

use std::time::Duration;

use sierradb::internal::Subject;
use sierradb::{EventRecord, ReadRange};
use sierradb_net::Dialect;
use sierradb_protocol::command::{EGroup, RetryStream};
use sierradb_protocol::{PartitionId, Refusal};

use super::GroupService;
use super::cursor::{Cursor, ParkState};
use super::definitions::Definition;
use super::deliver::{self, stream_id_str};
use super::leader::{LedBucket, partition_lanes};
use super::message::{BackoffRow, GroupError, Outcome, ParkedRow, PartitionRow};
use super::offer::delay_left;
use super::waiting_events::OLDEST_SEARCH_TIME;
use crate::base::errors;
use crate::base::limits::{GROUP_TICK, PARKED_LISTED_MAX};

/// Runs `command` in one bucket. If the command names a partition, that partition must belong to the bucket.
pub(super) async fn run(
    service: &GroupService,
    group: &Definition,
    bucket_id: u16,
    command: &EGroup,
    dialect: Dialect,
) -> Result<Outcome, GroupError> {
    let lead = service.led_bucket(bucket_id).ok_or(GroupError::NotLeader)?;
    lead.load_group(service, group).await?;
    let here = GroupLeader { service, lead: &lead, group };
    let outcome = match command {
        EGroup::Read(read) => deliver::lease_next_batch(service, &lead, group, read, dialect).await,
        EGroup::Ack { delivery, next, .. } => here.acknowledge(*delivery, *next, false),
        EGroup::Release { delivery, next, .. } => here.acknowledge(*delivery, *next, true),
        EGroup::Park { delivery, sequence, reason, .. } => {
            Box::pin(here.park(*delivery, *sequence, reason)).await
        }
        EGroup::Fail { delivery, sequence, delay_ms, reason, .. } => {
            Box::pin(here.fail_delivery(*delivery, *sequence, *delay_ms, reason.as_deref())).await
        }
        EGroup::Resume(_) => here.resume(),
        EGroup::Retry { stream, .. } => Box::pin(here.retry_parked(stream.as_ref())).await,
        EGroup::Skip { partition, sequence, .. } => {
            Box::pin(here.skip_event(*partition, *sequence)).await
        }
        EGroup::Wait { partition, sequence, timeout_ms, .. } => {
            let timeout = Duration::from_millis(*timeout_ms);
            Box::pin(here.wait_until_processed(*partition, *sequence, timeout)).await
        }
        EGroup::Info(_) => {
            // Confirm first, because followers can serve events that this node is still writing to its disk.
            lead.confirm_leadership(service).await?;
            service.io.timeout(OLDEST_SEARCH_TIME, Box::pin(here.refresh_oldest())).await;
            let rows = partition_rows(service, &lead, group)?;
            let waits = Some(here.backoff_rows()?);
            let lanes = Some(here.lanes_rows()?);
            return Ok(Outcome::Partitions(rows, waits, lanes));
        }
        EGroup::Parked(_) => here.parked_streams(),
        _ => Err(errors::internal("this request does not run on a leader").into()),
    };
    // Confirm leadership for errors too, because a deposed leader's rejection could be based on stale state.
    if !matches!(outcome, Ok(Outcome::NotYet) | Err(GroupError::NotLeader)) {
        lead.confirm_leadership(service).await?;
    }
    outcome
}

pub(super) fn partition_rows(
    service: &GroupService,
    lead: &LedBucket,
    group: &Definition,
) -> Result<Vec<PartitionRow>, GroupError> {
    let feed = service.database.local().watch_all();
    let row = |(partition, lanes): (PartitionId, &[Cursor])| {
        let positions = || lanes.iter().flat_map(Cursor::positions);
        let next = positions().map(|it| it.next).min().unwrap_or(0);
        PartitionRow {
            partition: partition.get(),
            next,
            lag: feed.watermark(partition).saturating_sub(next),
            consumer: lanes.iter().find_map(|it| Some(it.lease.as_ref()?.consumer.clone())),
            tries: positions().map(|it| it.failures).max().unwrap_or(0),
            parked: lanes.iter().flat_map(Cursor::parked_streams).count() as u64,
        }
    };
    lead.with_group(service, group, |it, _| {
        let partitions = service.database.partitions_of(lead.bucket_id);
        partitions.zip(it.cursors.chunks(group.lane_count())).map(row).collect()
    })
}

#[derive(Clone, Copy)]
pub(super) struct GroupLeader<'a> {
    pub(super) service: &'a GroupService,
    pub(super) lead: &'a LedBucket,
    pub(super) group: &'a Definition,
}

impl GroupLeader<'_> {
    /// Returns the longest wait in each partition.
    fn backoff_rows(self) -> Result<Vec<BackoffRow>, GroupError> {
        self.lead.with_group(self.service, self.group, |state, now| {
            let left = |cursor: &Cursor| {
                let tenants = cursor.tenant_tracks().filter_map(|(_, it)| it.backoff.until).max();
                let until = cursor.backoff.until.max(state.blocked_until()).max(tenants);
                until.map(|it| it.since(now)).max(delay_left(self.service, self.group, cursor))
            };
            let row = |lanes: &[Cursor]| BackoffRow {
                resumes_in: lanes.iter().filter_map(left).max().unwrap_or_default(),
                last_error: last_error(lanes),
            };
            state.cursors.chunks(self.group.lane_count()).map(row).collect()
        })
    }

    fn resume(self) -> Result<Outcome, GroupError> {
        self.lead.with_group(self.service, self.group, |state, _| {
            state.inherited_at = None;
            for cursor in &mut state.cursors {
                cursor.backoff.until = None;
                cursor.parks.values_mut().for_each(|it| it.backoff.until = None);
            }
        })?;
        self.group.changed.notify_waiters();
        Ok(Outcome::Done)
    }

    /// Returns the event at `sequence`, if it exists and matches the group's filter.
    pub(super) async fn event_at(
        self,
        partition: PartitionId,
        sequence: u64,
    ) -> Result<Option<EventRecord>, GroupError> {
        let range = ReadRange { end: sequence, ..ReadRange::from(sequence, 1) };
        let found = self.service.database.search(partition, &self.group.search, range).await;
        Ok(found.map_err(errors::read_refusal)?.events.pop())
    }

    async fn retry_parked(self, stream: Option<&RetryStream>) -> Result<Outcome, GroupError> {
        let mut count = 0;
        match stream {
            Some(stream) => count += u64::from(self.retry_stream(stream).await?),
            None => {
                for partition in self.service.database.partitions_of(self.lead.bucket_id) {
                    count += self.retry_partition(partition)?;
                }
            }
        }
        self.lead.save(self.service).await.map(|()| Outcome::Number(count))
    }

    fn retry_partition(self, partition: PartitionId) -> Result<u64, GroupError> {
        self.lead.change_lanes(self.service, self.group, partition, |lanes, _| {
            for cursor in &mut *lanes {
                for stream in cursor.parks.keys().cloned().collect::<Vec<_>>() {
                    cursor.park_mut(&stream).into_iter().for_each(ParkState::retry);
                }
            }
            Ok(lanes.iter().flat_map(Cursor::parked_streams).count() as u64)
        })
    }

    /// Starts the retry of one stream. Returns false if the stream is not parked.
    async fn retry_stream(self, stream: &RetryStream) -> Result<bool, GroupError> {
        let RetryStream { partition, stream_id, from_version } = stream;
        let (database, mut skipped, mut end) = (&self.service.database, None, u64::MAX);
        if let Some(last) = from_version.and_then(|it| it.checked_sub(1)) {
            let version = database.stream_version(*partition, stream_id).await;
            end = version.map_err(errors::read_refusal)?.map_or(0, |it| it + 1);
            let (subject, mut events) =
                (Subject::Stream(stream_id.clone()), Vec::<EventRecord>::new());
            let range = ReadRange::from(last, 1);
            let read = database.visit_with_trimmed(*partition, &subject, range, &mut events).await;
            read.map_err(errors::read_refusal)?;
            skipped = events.pop();
        }
        self.lead.change_lanes(self.service, self.group, *partition, |lanes, _| {
            let Some(park) = lanes.iter_mut().find_map(|it| it.park_mut(stream_id.as_str())) else {
                return Ok(false);
            };
            // Skip the lower bound check if the stream is already being retried. The client may have resent this
            // `EGROUP RETRY`, and delivery may have moved past its `FROM` version since the first attempt.
            let first = if park.is_retrying { 0 } else { park.version };
            if let Some(from) = from_version.filter(|it| !(first..=end).contains(it)) {
                return Err(Refusal::RetryOutOfRange { from, first: park.version });
            }
            if let Some(skipped) = skipped {
                park.skip(skipped.stream_version, skipped.partition_sequence);
            }
            park.retry();
            Ok(true)
        })
    }

    /// Waits for the group to process an event, for at most `timeout` or `GROUP_TICK`, whichever is shorter. Returns 1
    /// if the event was processed, 0 if it is blocked in a parked stream, and `NotYet` on timeout.
    async fn wait_until_processed(
        self,
        partition: PartitionId,
        sequence: u64,
        timeout: Duration,
    ) -> Result<Outcome, GroupError> {
        let Self { service, lead, group } = self;
        let deadline = service.io.clock().now() + timeout.min(GROUP_TICK);
        let mut event: Option<Option<EventRecord>> = None;
        loop {
            let changed = group.changed.notified();
            let is_stored = sequence < service.database.watermark(partition);
            let mut needs_event = false;
            let verdict = lead.with_group(service, group, |state, _| {
                let lanes = &*partition_lanes(service, group, state, partition)
                    .ok()
                    .filter(|_| is_stored)?;
                let mut parks = lanes.iter().flat_map(|it| it.parks.values());
                needs_event = event.is_none() && parks.any(|it| it.position.next <= sequence);
                let park = event.as_ref().and_then(Option::as_ref).and_then(|event| {
                    let lane = lanes.get(group.lane_of(&event.stream_id))?;
                    lane.parks.get(lane.track_of(stream_id_str(event))?)
                });
                let is_passed = lanes.iter().all(|it| sequence < it.position.next);
                match park.filter(|it| it.position.next <= sequence) {
                    Some(park) => (!park.is_retrying).then_some(0),
                    None => is_passed.then_some(1),
                }
            })?;
            if needs_event {
                // The filter must not apply. Clients wait for the last event of a write, which need not be the one that matches.
                let range = ReadRange { end: sequence, ..ReadRange::from(sequence, 1) };
                let mut events = Vec::<EventRecord>::new();
                let read = service.database.visit_partition(partition, range, &mut events).await;
                read.map_err(errors::read_refusal)?;
                event = Some(events.pop());
                continue;
            }
            if let Some(verdict) = verdict {
                return Ok(Outcome::Number(verdict));
            }
            tokio::select! {
                biased; // a busy group must not prolong the wait
                () = service.io.clock().sleep_until(deadline) => return Ok(Outcome::NotYet),
                () = changed => {}
            }
        }
    }

    fn parked_streams(self) -> Result<Outcome, GroupError> {
        self.lead.with_group(self.service, self.group, |state, _| {
            let cursors = self.lead.partitions(self.service, self.group).zip(&state.cursors);
            let rows = cursors.flat_map(|(partition, cursor)| {
                cursor.parked_streams().map(move |(stream, park)| ParkedRow {
                    partition: partition.get(),
                    stream: stream.clone(),
                    version: park.version,
                    sequence: park.position.next,
                    reason: park.reason.clone(),
                    is_retrying: park.is_retrying,
                })
            });
            Outcome::Parked(rows.take(PARKED_LISTED_MAX).collect())
        })
    }
}

/// Returns why a partition waits. The lane with the most failures comes first, because `INFO` names its event.
fn last_error(lanes: &[Cursor]) -> Option<String> {
    let failed = lanes.iter().filter(|it| it.backoff.reason.is_some() || it.awaits_park_slot());
    let Some(worst) = failed.max_by_key(|it| (it.position.failures, it.awaits_park_slot())) else {
        return lanes.iter().flat_map(Cursor::backoffs).find_map(|it| it.reason.clone());
    };
    let reason = worst.backoff.reason.as_deref().unwrap_or("failed");
    Some(
        match lanes.iter().find(|it| it.awaits_park_slot()).map(|it| it.parked_streams().count()) {
            Some(limit) => format!(
                "{reason} (no room to park more than {limit} streams: retry them, or skip their events)"
            ),
            None => reason.to_owned(),
        },
    )
}
