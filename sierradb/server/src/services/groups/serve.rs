//! Runs the requests of a group on the leader of one bucket.

use std::time::Duration;

use sierradb::{EventRecord, EventRef, EventVisitor, ReadRange, Search, Subject};
use sierradb_io::mutant;
use sierradb_net::Dialect;
use sierradb_protocol::command::{EGroup, RetryStream};
use sierradb_protocol::{Delivery, PartitionId, Refusal};

use super::Groups;
use super::cursor::{Batch, Cursor};
use super::definitions::Definition;
use super::deliver::{self, stream_of};
use super::lead::{Lead, cursor_of};
use super::message::{Fault, Outcome, ParkedRow, PartitionRow};
use crate::base::errors;
use crate::base::limits::{GROUP_TICK, PARK_REASON_MAX_BYTES, PARKED_LISTED_MAX, PARKED_MAX};

/// Runs `command` in one bucket. If the command names a partition, that partition must belong to the bucket.
pub(super) async fn run(
    service: &Groups,
    group: &Definition,
    bucket_id: u16,
    command: &EGroup,
    dialect: Dialect,
) -> Result<Outcome, Fault> {
    let lead = service.lead(bucket_id).ok_or(Fault::NotLeader)?;
    lead.load_group(service, group).await?;
    let here = Leader { service, lead: &lead, group };
    let outcome = match command {
        EGroup::Read(read) => deliver::take(service, &lead, group, read, dialect).await,
        EGroup::Ack { delivery, next, .. } => here.acknowledge(*delivery, *next, false),
        EGroup::Release { delivery, next, .. } => here.acknowledge(*delivery, *next, true),
        EGroup::Park { delivery, sequence, reason, .. } => {
            Box::pin(here.park(*delivery, *sequence, reason)).await
        }
        EGroup::Retry { stream, .. } => Box::pin(here.retry(stream.as_ref())).await,
        EGroup::Wait { partition, sequence, timeout_ms, .. } => {
            Box::pin(here.wait(*partition, *sequence, Duration::from_millis(*timeout_ms))).await
        }
        EGroup::Info(_) => {
            // Confirm first, because followers can serve events that this node is still writing to its disk.
            lead.confirm(service).await?;
            return partition_rows(service, &lead, group).map(Outcome::Partitions);
        }
        EGroup::Parked(_) => here.parked(),
        _ => Err(errors::internal("this request does not run on a leader").into()),
    };
    // Confirm leadership for errors too, because a deposed leader's rejection could be based on stale state.
    if !matches!(outcome, Ok(Outcome::NotYet) | Err(Fault::NotLeader)) {
        lead.confirm(service).await?;
    }
    outcome
}

/// Returns a consumer group's progress in each partition of one bucket.
pub(super) fn partition_rows(
    service: &Groups,
    lead: &Lead,
    group: &Definition,
) -> Result<Vec<PartitionRow>, Fault> {
    let feed = service.database.local().watch_all();
    let row = |(partition, cursor): (PartitionId, &Cursor)| PartitionRow {
        partition: partition.get(),
        next: cursor.position.next,
        lag: feed.watermark(partition).saturating_sub(cursor.position.next),
        consumer: cursor.lease.as_ref().map(|it| it.consumer.clone()),
        tries: cursor.position.failures,
        parked: cursor.parks.len() as u64,
    };
    lead.with_group(service, group, |it, _| {
        service.database.partitions_of(lead.bucket_id).zip(&it.cursors).map(row).collect()
    })
}

#[derive(Clone, Copy)]
struct Leader<'a> {
    service: &'a Groups,
    lead: &'a Lead,
    group: &'a Definition,
}

impl Leader<'_> {
    /// Returns the batch of `delivery`, or `DeliveryExpired` if the delivery no longer has the partition's lease.
    fn batch_of(self, cursor: &Cursor, delivery: Delivery) -> Result<Batch, Refusal> {
        let is_it =
            |number| number == delivery.number || mutant!(self.service.io, old_delivery_accepted);
        let lease = cursor.lease.as_ref().filter(|it| is_it(it.number));
        let Delivery { partition, number } = delivery;
        lease
            .map(|it| it.batch.clone())
            .ok_or(Refusal::DeliveryExpired { partition, delivery: number })
    }

    fn acknowledge(
        self,
        delivery: Delivery,
        next: u64,
        is_release: bool,
    ) -> Result<Outcome, Fault> {
        self.lead.change_cursor(self.service, self.group, delivery.partition, |cursor, now| {
            if cursor.ended.is_some_and(|(number, done)| number == delivery.number && next <= done)
            {
                return Ok(Outcome::Done);
            }
            let batch = self.batch_of(cursor, delivery)?;
            if next > batch.end {
                return Err(Refusal::BeyondBatch { next, end: batch.end });
            }
            cursor.advance(&batch, next);
            if is_release || next == batch.end {
                (cursor.lease, cursor.ended) = (None, Some((delivery.number, next)));
            } else if let Some(lease) = &mut cursor.lease {
                lease.renew(now);
            }
            Ok(Outcome::Done)
        })
    }

    /// Returns the event at `sequence`, if it exists and matches the group's filter.
    async fn event_at(
        self,
        partition: PartitionId,
        sequence: u64,
    ) -> Result<Option<EventRecord>, Fault> {
        let range = ReadRange { end: sequence, ..ReadRange::from(sequence, 1) };
        let found = self.service.database.search(partition, &self.group.search, range).await;
        Ok(found.map_err(errors::of_read)?.events.pop())
    }

    /// Like `event_at`, but also returns a trimmed or erased event, because a worker may have received the event before
    /// its removal.
    async fn delivered_at(
        self,
        partition: PartitionId,
        sequence: u64,
    ) -> Result<Option<EventRecord>, Fault> {
        let database = &self.service.database;
        let event = self.event_at(partition, sequence).await?;
        if event.is_some() || !database.may_have_removals() {
            return Ok(event);
        }
        let range = ReadRange { end: sequence, ..ReadRange::from(sequence, 1) };
        let mut found = Removed { search: &self.group.search, event: None };
        database
            .visit_with_trimmed(partition, &Subject::Partition, range, &mut found)
            .await
            .map_err(errors::of_read)?;
        Ok(found.event)
    }

    async fn park(
        self,
        delivery: Delivery,
        sequence: u64,
        reason: &[u8],
    ) -> Result<Outcome, Fault> {
        let Delivery { partition, number } = delivery;
        let event = self.delivered_at(partition, sequence).await?;
        let mut reason =
            String::from_utf8_lossy(reason.get(..PARK_REASON_MAX_BYTES).unwrap_or(reason))
                .into_owned();
        reason.truncate(reason.floor_char_boundary(PARK_REASON_MAX_BYTES));
        self.lead.change_cursor(self.service, self.group, partition, |cursor, _| {
            let park = event.as_ref().and_then(|it| cursor.parks.get(stream_of(it)));
            let is_parked = park.is_some();
            if cursor.ended == Some((number, sequence))
                && park.is_some_and(|it| it.position.next == sequence)
            {
                return Ok(()); // the first attempt may not have been saved
            }
            let batch = self.batch_of(cursor, delivery)?;
            let unacknowledged = cursor.track(batch.stream()).next..batch.end;
            let is_on_track =
                |it: &&EventRecord| batch.stream().map_or(!is_parked, |own| own == stream_of(it));
            let event =
                event.as_ref().filter(is_on_track).filter(|_| unacknowledged.contains(&sequence));
            let event = event.ok_or(Refusal::NotInBatch { sequence })?;
            if !is_parked && cursor.parks.len() >= PARKED_MAX {
                return Err(Refusal::TooManyParked { partition, limit: PARKED_MAX });
            }
            cursor.park(&batch, stream_of(event), event.stream_version, sequence, reason);
            (cursor.lease, cursor.ended) = (None, Some((number, sequence)));
            Ok(())
        })?;
        self.lead.save(self.service).await.map(|()| Outcome::Done)
    }

    async fn retry(self, stream: Option<&RetryStream>) -> Result<Outcome, Fault> {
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

    fn retry_partition(self, partition: PartitionId) -> Result<u64, Fault> {
        self.lead.change_cursor(self.service, self.group, partition, |cursor, _| {
            for stream in cursor.parks.keys().cloned().collect::<Vec<_>>() {
                cursor.park_mut(&stream).into_iter().for_each(|park| park.is_retrying = true);
            }
            Ok(cursor.parks.len() as u64)
        })
    }

    /// Starts the retry of one stream. Returns false if the stream is not parked.
    async fn retry_stream(self, stream: &RetryStream) -> Result<bool, Fault> {
        let RetryStream { partition, stream_id, from_version } = stream;
        let (database, mut skipped, mut end) = (&self.service.database, None, u64::MAX);
        if let Some(last) = from_version.and_then(|it| it.checked_sub(1)) {
            let version = database.stream_version(*partition, stream_id).await;
            end = version.map_err(errors::of_read)?.map_or(0, |it| it + 1);
            let (subject, mut events) =
                (Subject::Stream(stream_id.clone()), Vec::<EventRecord>::new());
            database
                .visit_with_trimmed(*partition, &subject, ReadRange::from(last, 1), &mut events)
                .await
                .map_err(errors::of_read)?;
            skipped = events.pop();
        }
        self.lead.change_cursor(self.service, self.group, *partition, |cursor, _| {
            let Some(park) = cursor.park_mut(stream_id.as_str()) else { return Ok(false) };
            // Skip the lower bound check if the stream is already being retried. The client may have resent this
            // `EGROUP RETRY`, and delivery may have moved past its `FROM` version since the first attempt.
            let first = if park.is_retrying { 0 } else { park.version };
            if let Some(from) = from_version.filter(|it| !(first..=end).contains(it)) {
                return Err(Refusal::RetryOutOfRange { from, first: park.version });
            }
            if let Some(skipped) = skipped.filter(|it| it.stream_version >= park.version) {
                park.version = skipped.stream_version + 1;
                park.position.advance(skipped.partition_sequence + 1);
            }
            park.is_retrying = true;
            Ok(true)
        })
    }

    /// Waits for the group to process an event, for at most `timeout` or `GROUP_TICK`, whichever is shorter. Returns 1
    /// if the event was processed, 0 if it is blocked in a parked stream, and `NotYet` on timeout.
    async fn wait(
        self,
        partition: PartitionId,
        sequence: u64,
        timeout: Duration,
    ) -> Result<Outcome, Fault> {
        let Self { service, lead, group } = self;
        let (deadline, mut event) = (service.io.clock().now() + timeout.min(GROUP_TICK), None);
        loop {
            let changed = group.changed.notified();
            let is_stored = sequence < service.database.local().watch_all().watermark(partition);
            if is_stored && event.is_none() {
                event = Some(self.event_at(partition, sequence).await?);
            }
            let verdict = lead.with_group(service, group, |state, _| {
                let cursor = cursor_of(service, state, partition).ok()?;
                let park = event.as_ref()?.as_ref().and_then(|it| cursor.parks.get(stream_of(it)));
                match park.filter(|it| it.position.next <= sequence) {
                    Some(park) => (!park.is_retrying).then_some(0),
                    None => (sequence < cursor.position.next).then_some(1),
                }
            })?;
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

    fn parked(self) -> Result<Outcome, Fault> {
        self.lead.with_group(self.service, self.group, |state, _| {
            let cursors =
                self.service.database.partitions_of(self.lead.bucket_id).zip(&state.cursors);
            let rows = cursors.flat_map(|(partition, cursor)| {
                cursor.parks.iter().map(move |(stream, park)| ParkedRow {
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

/// A visitor that keeps an event if it matches the filter, or if it is erased and so may have matched earlier.
struct Removed<'a> {
    search: &'a Search,
    event: Option<EventRecord>,
}

impl EventVisitor for Removed<'_> {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.event =
            (event.is_erased() || self.search.matches(event)).then(|| self.search.record(event));
    }
}
