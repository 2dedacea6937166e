//! Builds a consumer group's next batch from one bucket, and leases the batch to a consumer.
//!
//! No lock is held while events are read. Instead, the partition's cursor is marked as busy, and only `EGROUP RETRY`
//! can change that cursor until the read ends.

use bytes::{Bytes, BytesMut};
use sierradb::{EventRecord, EventRef, EventVisitor, ReadError, ReadRange, Search};
use sierradb_io::{Mono, mutant, site};
use sierradb_net::{Dialect, Encoder};
use sierradb_protocol::command::GroupRead;
use sierradb_protocol::limits::{EVENT_OVERHEAD_BYTES, SCAN_COUNT_DEFAULT};
use sierradb_protocol::reply::write_group_batch_head;
use sierradb_protocol::{Delivery, PartitionId, StreamId};

use super::Groups;
use super::cursor::{Batch, Cursor, Lease, Position};
use super::definitions::Definition;
use super::lead::{Lead, cursor_of};
use super::message::{Fault, Outcome};
use super::offer::{has_work, is_free};
use super::progress::GroupState;
use crate::base::errors;
use crate::base::event::view;
use crate::base::knobs::{GROUP_BATCH_MAX_BYTES, GROUP_SKIPS_UNSAVED};
use crate::base::limits::{GROUP_TICK, PARKED_MAX};

/// Describes the events to read for one batch. The partition is reserved for this read until the plan is dropped.
struct Plan<'a> {
    service: &'a Groups,
    lead: &'a Lead,
    group: &'a Definition,
    partition: PartitionId,
    position: Position,
    /// For the retry of a parked stream: the stream id, and the version to read from.
    retry: Option<(String, u64)>,
    /// The batch ends before this sequence.
    end: u64,
    max_events: usize,
    /// The consumer's previous lease, if its batch is being redelivered.
    repeats: Option<Lease>,
}

/// The events that `Plan::find` has read for a batch.
struct PlannedEvents {
    events: Vec<EventRecord>,
    /// The position up to which the log was read for this batch.
    batch: Batch,
    /// For the retry of a parked stream: whether the stream has no further events before `Plan::end`.
    is_complete: bool,
}

/// Leases the next batch in this bucket to the consumer. Returns [`Outcome::NotYet`] if no batch was built, in which
/// case one partition's position may still have advanced past skipped events.
pub(super) async fn take(
    service: &Groups,
    lead: &Lead,
    group: &Definition,
    read: &GroupRead,
    dialect: Dialect,
) -> Result<Outcome, Fault> {
    lead.claim(service, group).await?;
    let plan =
        lead.with_group(service, group, |state, now| plan(service, lead, group, read, state, now));
    let Some(plan) = plan? else { return Ok(Outcome::NotYet) };
    let mut found = match plan.find().await {
        Ok(found) => found,
        Err(error) => {
            // Pause reads of this partition for a while, so that the group's other partitions can still be served.
            plan.with_cursor(|it| it.not_before = Some(service.io.clock().now() + GROUP_TICK));
            return Err(errors::of_read(error).into());
        }
    };
    service.io.chaos(site!("groups.found")).await;
    let Some(number) = plan.lease(read.consumer.as_str(), &mut found)? else {
        return Ok(Outcome::NotYet);
    };
    let (delivery, tries) =
        (Delivery { partition: plan.partition, number }, plan.position.failures.saturating_add(1));
    drop(plan);
    Ok(Outcome::Batch(encode(read, dialect, delivery, tries, &found)))
}

/// Chooses and reserves a partition to read. It prefers a partition in which the consumer already has a lease, and
/// otherwise picks the next free partition with pending events, round-robin.
fn plan<'a>(
    service: &'a Groups,
    lead: &'a Lead,
    group: &'a Definition,
    read: &GroupRead,
    state: &mut GroupState,
    now: Mono,
) -> Option<Plan<'a>> {
    let (feed, count) = (service.database.local().watch_all(), state.cursors.len());
    let all = || service.database.partitions_of(lead.bucket_id).zip(&state.cursors).enumerate();
    let is_own =
        |it: &Cursor| it.lease.as_ref().is_some_and(|it| it.consumer == read.consumer.as_str());
    let mut in_turn = all().skip(state.turn).chain(all().take(state.turn));
    let (nth, (partition, _)) = all().find(|(_, (_, cursor))| is_own(cursor)).or_else(|| {
        in_turn
            .find(|(_, (it, cursor))| is_free(cursor, now) && has_work(cursor, feed.watermark(*it)))
    })?;
    drop(in_turn);
    state.turn = (nth + 1) % count;
    let cursor = state.cursors.get_mut(nth).filter(|_| !state.is_inherited)?;
    let repeats = cursor.take_back(now, group.lease());
    let stream = match &repeats {
        Some(lease) => lease.batch.stream().map(str::to_owned),
        None => cursor.retrying().map(|(stream, _)| stream.clone()),
    };
    let retry = stream.and_then(|it| cursor.parks.get(&it).map(|park| (it, park.version)));
    let position = *cursor.track(retry.as_ref().map(|(stream, _)| stream.as_str()));
    let track_end = if retry.is_some() { cursor.position.next } else { u64::MAX };
    let asked = usize::try_from(read.count.map_or(SCAN_COUNT_DEFAULT, u64::from)).unwrap_or(1);
    let (end, max_events) = match &repeats {
        Some(lease) => (lease.batch.end, lease.batch.events.min(asked)),
        None => (track_end, if position.failures > 0 { 1 } else { asked }),
    };
    cursor.is_busy = true;
    Some(Plan { service, lead, group, partition, position, retry, end, max_events, repeats })
}

impl Plan<'_> {
    async fn find(&self) -> Result<PlannedEvents, ReadError> {
        let (database, search) = (&self.service.database, &self.group.search);
        let max_bytes = GROUP_BATCH_MAX_BYTES.get().min(self.service.reply_max_bytes);
        let range = |start| ReadRange { max_bytes, ..ReadRange::from(start, self.max_events) };
        let next = self.position.next;
        let Some((stream, version)) = &self.retry else {
            let range = ReadRange { end: self.end - 1, ..range(next) };
            let matches = database.search(self.partition, search, range).await?;
            let batch = Batch { end: matches.next.min(self.end), events: 0, retry: None };
            return Ok(PlannedEvents { events: matches.events, batch, is_complete: false });
        };
        let version = version + u64::from(mutant!(self.service.io, retry_skips_event));
        let batch = Batch { end: next, events: 0, retry: Some((stream.clone(), version)) };
        let found = PlannedEvents { events: Vec::new(), batch, is_complete: false };
        let mut waiting = Waiting { search, sequences: next..self.end, found };
        let Ok(stream) = StreamId::new(stream.clone()) else {
            return Ok(PlannedEvents { is_complete: true, ..waiting.found });
        };
        let visited = database.visit_stream(self.partition, &stream, range(version), &mut waiting);
        let has_more = visited.await?.has_more;
        Ok(PlannedEvents { is_complete: waiting.found.is_complete || !has_more, ..waiting.found })
    }

    /// Leases the found events to `consumer`, and returns the delivery number. If there are no events to deliver,
    /// advances the group's position instead and returns `None`.
    fn lease(&self, consumer: &str, found: &mut PlannedEvents) -> Result<Option<u64>, Fault> {
        let Self { service, lead, group, partition, .. } = *self;
        let mut state = lead.state();
        if state.progress.counter == u32::MAX {
            (state.progress.epoch, state.progress.counter) = (state.progress.epoch + 1, 0);
        }
        let (epoch, counter) = (state.progress.epoch, state.progress.counter + 1);
        let (group_state, now) = lead.group_in(&mut state, service, group)?;
        let is_claimed = group_state.claimed == Some(epoch);
        let cursor = cursor_of(service, group_state, partition)?;
        // Discard the batch if, during the read, a leadership handover revoked this node's right to deliver, or `RETRY
        // … FROM` changed the position.
        if !is_claimed || *cursor.track(found.batch.stream()) != self.position {
            return Ok(None);
        }
        if self.retry.is_none()
            && !cursor.parks.is_empty()
            && !mutant!(service.io, parked_stream_delivered)
        {
            found.events.retain(|it| !cursor.parks.contains_key(stream_of(it)));
        }
        // The event whose delivery failed has since been trimmed, or an erasure removed the tags that matched the
        // filter. Advance past it, so that its failures do not cause the next event's stream to be parked.
        if let Some(first) = found.events.first()
            && service.database.may_have_removals()
            && self.position.has_failed_before(first.partition_sequence)
        {
            cursor.track(found.batch.stream()).advance(first.partition_sequence);
            state.progress.touch(group.id);
            return Ok(None);
        }
        found.batch.events = found.events.len();
        if found.events.is_empty() || self.gives_up(cursor) {
            if self.pass(cursor, found) {
                state.progress.touch(group.id);
            }
            return Ok(None);
        }
        let number = epoch << 32 | u64::from(counter);
        cursor.lease =
            Some(Lease::new(number, consumer, found.batch.clone(), now, self.repeats.as_ref()));
        state.progress.counter = counter;
        Ok(Some(number))
    }

    /// Returns whether to park the first event's stream: the event has reached the group's `TRIES` limit, has failed in
    /// a batch of its own, and parking would not exceed `PARKED_MAX`.
    fn gives_up(&self, cursor: &Cursor) -> bool {
        let Position { failures, has_failed_alone, .. } = self.position;
        self.group.create.tries.is_some_and(|tries| failures >= tries.get())
            && has_failed_alone
            && (self.retry.is_some() || cursor.parks.len() < PARKED_MAX)
    }

    /// Handles a read that results in no delivery. If `found` has an event, that event has exhausted its tries, so its
    /// stream is parked. Otherwise the position advances past the examined range. Returns whether the change should be
    /// saved.
    fn pass(&self, cursor: &mut Cursor, found: &PlannedEvents) -> bool {
        let PlannedEvents { events, batch, is_complete } = found;
        if let Some(event) = events.first() {
            let stream = stream_of(event);
            cursor.park(
                batch,
                stream,
                event.stream_version,
                event.partition_sequence,
                format!("failed {} tries", self.position.failures),
            );
            return true;
        }
        cursor.advance(batch, batch.end);
        cursor.skipped += batch.end.saturating_sub(self.position.next);
        // Unpark the stream once its retry has caught up with the main position. A redelivered batch does not prove
        // that, because it may end before the main position.
        if let Some(stream) = batch.stream().filter(|_| *is_complete && self.repeats.is_none()) {
            cursor.unpark(stream);
        }
        batch.retry.is_some() || cursor.skipped >= GROUP_SKIPS_UNSAVED.get()
    }

    fn with_cursor(&self, change: impl FnOnce(&mut Cursor)) {
        let mut state = self.lead.state();
        let group = state.progress.groups.get_mut(&self.group.id);
        group.and_then(|it| cursor_of(self.service, it, self.partition).ok()).map(change);
    }
}

impl Drop for Plan<'_> {
    fn drop(&mut self) {
        self.with_cursor(|cursor| cursor.is_busy = false);
        // The partition is no longer reserved. Wake blocked readers, so that they can start waiting for its lease to
        // expire or for its next event.
        self.group.changed.notify_waiters();
    }
}

/// Returns the event's stream id as a string. Stream ids are always UTF-8.
pub(super) fn stream_of(event: &EventRecord) -> &str {
    str::from_utf8(&event.stream_id).unwrap_or_default()
}

/// A visitor that collects the events that a group skipped while their stream was parked.
struct Waiting<'a> {
    search: &'a Search,
    sequences: std::ops::Range<u64>,
    found: PlannedEvents,
}

impl EventVisitor for Waiting<'_> {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        let (sequence, found) = (event.partition_sequence, &mut self.found);
        if sequence >= self.sequences.end {
            found.is_complete = true;
            return;
        }
        found.batch.end = found.batch.end.max(sequence + 1);
        if let Some((_, version)) = &mut found.batch.retry {
            *version = event.stream_version + 1;
        }
        if sequence >= self.sequences.start && self.search.matches(event) {
            found.events.push(self.search.record(event));
        }
    }
}

fn encode(
    read: &GroupRead,
    dialect: Dialect,
    delivery: Delivery,
    tries: u32,
    found: &PlannedEvents,
) -> Bytes {
    let size: usize = found.events.iter().map(|it| it.data_len() + EVENT_OVERHEAD_BYTES).sum();
    let mut bytes = BytesMut::with_capacity(size);
    let mut sink = Encoder::new(&mut bytes, dialect);
    write_group_batch_head(&mut sink, delivery, found.batch.end, tries, found.events.len());
    for event in &found.events {
        view(event).write(read.fields, &mut sink);
    }
    drop(sink);
    bytes.freeze()
}
