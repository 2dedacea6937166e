//! Finds the events that exceed a retention rule, one page at a time.
//!
//! A [`RuleCursor`] has three positions for one rule in one partition. Each position visits an event once, so a retention
//! pass reads only new and newly expired events, and memory does not depend on the number of streams:
//!
//! 1. `counted` follows new events, because only a new event can make a stream exceed `COUNT`.
//! 2. `measured` also follows new events, and adds up their sizes for `BYTES`.
//! 3. `oldest` trims the oldest events until it reaches an event that is within the `AGE` and `BYTES` limits.
//!
//! Cursors are not saved. A new leader starts at sequence 0, and the search skips trimmed events without reading them.
//!
//! An unreadable event is skipped but not trimmed, because it may belong to a stream that must be kept. It is trimmed
//! only when the stream version of a later event proves that it has expired. Each pass tries to read it again.
//!
//! After skipping an unreadable event, a rule looks up the earlier versions of each stream that it trims. An unreadable
//! frame is trimmed only if the expired versions account for all of its sequences, so the trimmed events of a stream
//! stay its oldest ones.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::internal::removal::FrameOutline;
use sierradb::{EventRecord, Matches, ReadError, ReadRange, Search};
use sierradb_io::{mutant, site};
use sierradb_protocol::tenant::is_status_stream;
use sierradb_protocol::{PartitionId, Selector};

use super::leader::Leader;
use super::message::{StepError, parse_stream_id};
use super::rules::Rule;
use super::trim_candidates::{EventKey, StreamReader, TrimBatch, is_unreadable};
use crate::base::event_view::NANOS_PER_MILLI;
use crate::base::knobs::REMOVAL_STEP_BYTES;
use crate::base::limits::REMOVAL_STEP_TIME;

/// The progress of one retention rule in one partition. The fields count only untrimmed events whose stream id starts
/// with the rule's prefix.
#[derive(Clone, Copy, Default)]
pub(super) struct RuleCursor {
    /// The sequence up to which the rule's `COUNT` limit has been applied: before it, no stream has more than `COUNT`
    /// events.
    counted: u64,
    /// The sequence up to which event sizes have been summed: `bytes` is the total size of the events in
    /// `oldest..measured`.
    measured: u64,
    bytes: u64,
    /// All events before this sequence are trimmed, except possibly events at or after `unreadable`.
    oldest: u64,
    /// The sequence of the first unreadable event. From here on, the cursor may have skipped events without trimming
    /// them.
    unreadable: Option<u64>,
    /// Whether `bytes` must be recomputed, because it may still include an unreadable event that the `oldest` position
    /// has skipped.
    is_sum_stale: bool,
}

impl RuleCursor {
    /// Returns the total number of sequences by which `counted`, `measured` and `oldest` have advanced since the state
    /// `before`.
    pub(super) fn distance_from(&self, before: &Self) -> u64 {
        self.counted.saturating_sub(before.counted)
            + self.measured.saturating_sub(before.measured)
            + self.oldest.saturating_sub(before.oldest)
    }

    fn has_measured(&self, sequence: u64) -> bool {
        (self.oldest..self.measured).contains(&sequence)
    }

    fn reset_byte_total(&mut self) {
        (self.measured, self.bytes, self.is_sum_stale) = (0, 0, false);
    }

    fn mark_unreadable(&mut self, sequence: u64) {
        self.unreadable = Some(sequence.min(self.unreadable.unwrap_or(u64::MAX)));
    }
}

/// The retention cursors of a bucket, one for each partition and rule.
#[derive(Default)]
pub(super) struct RuleCursors(BTreeMap<PartitionId, Vec<(Rule, RuleCursor)>>);

impl RuleCursors {
    pub(super) fn get_or_insert(&mut self, partition: PartitionId, rule: &Rule) -> &mut RuleCursor {
        let cursors = self.0.entry(partition).or_default();
        if !cursors.iter().any(|(it, _)| it == rule) {
            cursors.push((rule.clone(), RuleCursor::default()));
        }
        &mut cursors.iter_mut().find(|(it, _)| it == rule).expect("the cursor was added above").1
    }

    pub(super) fn retain(&mut self, rules: &[Rule]) {
        self.0.values_mut().for_each(|cursors| cursors.retain(|(it, _)| rules.contains(it)));
    }

    /// Subtracts trimmed events from the byte totals of all cursors, whichever rule or `ETRIM` trimmed them.
    pub(super) fn record_trim(&mut self, partition: PartitionId, trims: &TrimBatch) {
        for event in &trims.events {
            let cursors = self.for_stream(partition, &event.stream_id);
            for cursor in cursors.filter(|it| it.has_measured(event.partition_sequence)) {
                cursor.bytes = cursor.bytes.saturating_sub(size_bytes(event));
            }
        }
        for EventKey { stream_id, sequence } in &trims.unreadable {
            let cursors = self.for_stream(partition, stream_id);
            cursors.filter(|it| it.has_measured(*sequence)).for_each(RuleCursor::reset_byte_total);
        }
    }

    /// Invalidates the byte totals that may include an erased event, so that they are measured again.
    pub(super) fn record_erasure(&mut self, partition: PartitionId, stream_id: &[u8]) {
        self.for_stream(partition, stream_id).for_each(RuleCursor::reset_byte_total);
    }

    pub(super) fn record_restore(&mut self, partition: PartitionId, stream_id: &[u8]) {
        self.for_stream(partition, stream_id).for_each(|it| *it = RuleCursor::default());
    }

    fn for_stream(
        &mut self,
        partition: PartitionId,
        stream_id: &[u8],
    ) -> impl Iterator<Item = &mut RuleCursor> {
        let cursors = self.0.get_mut(&partition).into_iter().flatten();
        cursors.filter(move |(rule, _)| rule.covers(stream_id)).map(|(_, cursor)| cursor)
    }
}

/// Returns the size that an event contributes to a rule's `BYTES` limit.
fn size_bytes(event: &EventRecord) -> u64 {
    (event.payload.len() + event.metadata.len()) as u64
}

/// The result of checking one page of events against a retention rule.
#[derive(Default)]
pub(super) struct ExpiredBatch {
    /// The events to trim, limited to as many as one trim record in the log can list.
    pub(super) expired: TrimBatch,
    /// The time at which the last event in `expired` exceeded `AGE`, or `None` if it expired for another reason.
    pub(super) due_ns: Option<u64>,
    /// The sequence of an expired event that is kept because a consumer group still needs it, and the time since which
    /// its trim has been delayed.
    pub(super) held: Option<(u64, u64)>,
    /// The total size of the expired events from before this page, which `add_older_events` fetched by reading their streams.
    older_bytes: usize,
    /// The progress towards trimming unreadable frames that contain several streams. The key is a frame's first
    /// sequence, and the value lists the stream id of each event in that frame that is known to have expired.
    shared: BTreeMap<u64, Vec<Bytes>>,
}

#[derive(PartialEq, Eq)]
enum AddOlderOutcome {
    /// All older expired events were added.
    Complete,
    /// The batch of trims must end here. The next batch adds the stream's remaining expired events.
    Partial,
    /// An unreadable multi-stream frame was added, which ends the batch of trims. The next batch must reread the whole
    /// page, because that frame no longer blocks its other streams.
    Unblocked,
    /// The stream's next expired event is in an unreadable frame that also contains events of other streams.
    Blocked,
    /// A consumer group still needs the event at this sequence, so it cannot be trimmed.
    Held(u64),
}

/// The stages of a retention pass over a partition, in order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanStage {
    Revisit,
    Count,
    /// Reads only the oldest event, because most passes find nothing to trim.
    Probe,
    Oldest,
    Done,
}

/// The state of applying one retention rule to one partition, up to the partition's end at the time the scan began.
pub(super) struct ExpiryScan<'a> {
    leader: Leader<'a>,
    rule: Arc<Rule>,
    pub(super) partition: PartitionId,
    now_ns: u64,
    /// The pass ends before this sequence.
    end: u64,
    stage: ScanStage,
    /// The maximum number of events to trim in one `ExpiredBatch`.
    pub(super) capacity: usize,
    /// The append time of the last event that was read, which indicates the scan's position in the log.
    pub(super) reached_ns: u64,
    pub(super) read_events: usize,
}

enum Page {
    Read(Matches),
    /// The first visible event has this sequence, and cannot be read.
    Unreadable(u64),
}

impl<'a> ExpiryScan<'a> {
    pub(super) fn new(
        leader: Leader<'a>,
        rule: Arc<Rule>,
        partition: PartitionId,
        now_ns: u64,
    ) -> Self {
        Self {
            leader,
            rule,
            partition,
            now_ns,
            end: leader.database().watch_all().watermark(partition),
            stage: ScanStage::Revisit,
            capacity: leader.max_step_events(),
            reached_ns: 0,
            read_events: 0,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.stage == ScanStage::Done
    }

    /// Finds the expired events in the next page. The updated `cursor` is valid only once they are trimmed. Events at
    /// or after `floor` are kept for consumer groups.
    pub(super) async fn next_batch(
        &mut self,
        cursor: &mut RuleCursor,
        floor: u64,
    ) -> Result<ExpiredBatch, StepError> {
        if self.stage == ScanStage::Revisit {
            Box::pin(self.recheck_unreadable(cursor)).await?;
            self.stage = ScanStage::Count;
        }
        if self.stage == ScanStage::Count {
            if self.rule.count.is_some() && cursor.counted < self.end {
                return Box::pin(self.expire_by_count(cursor, floor)).await;
            }
            self.stage = ScanStage::Probe;
        }
        cursor.measured = cursor.measured.max(cursor.oldest);
        if self.rule.bytes.is_some() && cursor.measured < self.end {
            match self.read_page(cursor.measured, usize::MAX).await? {
                Page::Read(page) => {
                    cursor.bytes += page.events.iter().map(size_bytes).sum::<u64>();
                    cursor.measured = page.next;
                }
                Page::Unreadable(sequence) => {
                    cursor.measured = sequence + 1;
                    return Ok(self.skip_unreadable(cursor, sequence));
                }
            }
        } else if self.rule.age_ms.or(self.rule.bytes).is_some() && cursor.oldest < self.end {
            return Box::pin(self.expire_oldest(cursor, floor)).await;
        } else {
            self.stage = ScanStage::Done;
        }
        Ok(ExpiredBatch::default())
    }

    /// Rewinds the cursor if the unreadable event that it skipped has since been trimmed or repaired.
    async fn recheck_unreadable(&self, cursor: &mut RuleCursor) -> Result<(), StepError> {
        let Some(sequence) = cursor.unreadable else { return Ok(()) };
        let range = self.leader.step_range(sequence, sequence);
        match self.leader.database().read_partition(self.partition, range).await {
            Ok(page) if page.events.is_empty() => {
                (cursor.counted, cursor.unreadable) = (cursor.counted.min(sequence), None);
                cursor.oldest = cursor.oldest.min(sequence);
                cursor.reset_byte_total();
            }
            Ok(_) => *cursor = RuleCursor::default(),
            Err(error) if is_unreadable(&error) => {
                self.leader.report_unreadable(self.partition, sequence, &error);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn skip_unreadable(&self, cursor: &mut RuleCursor, sequence: u64) -> ExpiredBatch {
        let slice = ExpiredBatch::default();
        cursor.mark_unreadable(sequence);
        slice
    }

    /// Reads a page of events from the sequence `start`, which must be below `self.end`.
    async fn read_page(&mut self, start: u64, max_events: usize) -> Result<Page, StepError> {
        self.leader.service.io.chaos(site!("step.retention_reads")).await;
        let page = match self.search(start, max_events.min(self.capacity)).await {
            Err(error) if is_unreadable(&error) => {
                // A search fails only if its first visible event is unreadable. A search for zero events returns that
                // event's sequence.
                let sequence = self.search(start, 0).await?.next;
                self.leader.report_unreadable(self.partition, sequence, &error);
                return Ok(Page::Unreadable(sequence));
            }
            page => page?,
        };
        self.reached_ns = page.append_times_ns.last().copied().unwrap_or(self.reached_ns);
        self.read_events += page.events.len();
        // The search can make no progress on a deposed leader, whose watermark may be beyond its stored events.
        if page.next > start { Ok(Page::Read(page)) } else { Err(StepError::Retry) }
    }

    async fn search(&self, start: u64, max_events: usize) -> Result<Matches, ReadError> {
        let search = Search::new(Selector::new().prefix(self.rule.prefix.clone()));
        let range = ReadRange { max_events, ..self.leader.step_range(start, self.end - 1) };
        let mut page =
            Box::pin(self.leader.database().search(self.partition, &search, range)).await?;
        // An import of a dump with a trimmed status would close the tenant before it has stored its events.
        while let Some(nth) = page.events.iter().position(|it| is_status_stream(&it.stream_id)) {
            page.events.remove(nth);
            page.append_times_ns.remove(nth);
        }
        Ok(page)
    }

    /// Returns the time at which an event exceeded the rule's `AGE`, or `None` if it is not that old.
    fn expired_at_ns(&self, event: &EventRecord, append_time_ns: u64) -> Option<u64> {
        let uses_timestamp = mutant!(self.leader.service.io, retention_uses_timestamps);
        let time_ns = if uses_timestamp { event.timestamp_ns } else { append_time_ns };
        let age_ms = self.now_ns.saturating_sub(time_ns) / NANOS_PER_MILLI;
        self.rule.age_ms.filter(|max| age_ms > *max).map(|max| time_ns + max * NANOS_PER_MILLI)
    }

    /// Returns whether an event exceeds `AGE` or `BYTES`. `bytes` is the total size of this event and all later events.
    fn is_expired(&self, event: &EventRecord, append_time_ns: u64, bytes: u64) -> bool {
        self.expired_at_ns(event, append_time_ns).is_some()
            || self.rule.bytes.is_some_and(|max| bytes > max)
    }

    async fn expire_oldest(
        &mut self,
        cursor: &mut RuleCursor,
        floor: u64,
    ) -> Result<ExpiredBatch, StepError> {
        let is_probe = self.stage == ScanStage::Probe;
        let page =
            match self.read_page(cursor.oldest, if is_probe { 1 } else { usize::MAX }).await? {
                Page::Read(_) if cursor.is_sum_stale => {
                    cursor.reset_byte_total();
                    return Ok(ExpiredBatch::default());
                }
                Page::Read(page) => page,
                Page::Unreadable(sequence) => {
                    (cursor.oldest, cursor.is_sum_stale) = (sequence + 1, true);
                    return Ok(self.skip_unreadable(cursor, sequence));
                }
            };
        let (clock, first) = (self.leader.service.io.clock(), *cursor);
        let (deadline, mut slice) = (clock.now() + REMOVAL_STEP_TIME, ExpiredBatch::default());
        let (mut streams, mut blocked) = (BTreeSet::new(), BTreeSet::new());
        for (event, time_ns) in page.events.into_iter().zip(page.append_times_ns) {
            cursor.oldest = event.partition_sequence;
            let is_expired = self.is_expired(&event, time_ns, cursor.bytes);
            let aged_ns = self.expired_at_ns(&event, time_ns);
            if !is_expired || cursor.oldest >= floor {
                slice.held = is_expired.then_some((cursor.oldest, aged_ns.unwrap_or(time_ns)));
                self.stage = ScanStage::Done;
                return Ok(slice);
            }
            if is_probe {
                self.stage = ScanStage::Oldest;
                return Ok(slice);
            }
            if self.is_batch_full(&slice) {
                return Ok(slice);
            }
            // This scan skipped an unreadable event, which may be an earlier event of this stream. Streams are trimmed
            // oldest first, so add the stream's older events before this one.
            if cursor.unreadable.is_some_and(|it| it < cursor.oldest)
                && streams.insert(event.stream_id.clone())
            {
                if streams.len() > 1 && clock.now() >= deadline {
                    return Ok(slice);
                }
                let version = event.stream_version;
                match self.add_older_events(&mut slice, cursor, &event, version, floor).await? {
                    AddOlderOutcome::Complete => {}
                    AddOlderOutcome::Blocked => drop(blocked.insert(event.stream_id.clone())),
                    AddOlderOutcome::Partial | AddOlderOutcome::Held(_) => return Ok(slice),
                    AddOlderOutcome::Unblocked => {
                        *cursor = RuleCursor { unreadable: cursor.unreadable, ..first };
                        return Ok(slice);
                    }
                }
            }
            cursor.bytes = cursor.bytes.saturating_sub(size_bytes(&event));
            if !blocked.contains(&event.stream_id) {
                slice.due_ns = aged_ns;
                slice.expired.events.push(event);
            }
        }
        cursor.oldest = page.next;
        Ok(slice)
    }

    async fn expire_by_count(
        &mut self,
        cursor: &mut RuleCursor,
        floor: u64,
    ) -> Result<ExpiredBatch, StepError> {
        let page = match self.read_page(cursor.counted, usize::MAX).await? {
            Page::Read(page) => page,
            Page::Unreadable(sequence) => {
                cursor.counted = sequence + 1;
                return Ok(self.skip_unreadable(cursor, sequence));
            }
        };
        let (clock, first) = (self.leader.service.io.clock(), cursor.counted);
        let deadline = clock.now() + REMOVAL_STEP_TIME;
        let (mut slice, mut streams) = (ExpiredBatch::default(), BTreeMap::new());
        for (event, time_ns) in page.events.into_iter().zip(page.append_times_ns) {
            cursor.counted = event.partition_sequence;
            if self.is_batch_full(&slice) || (!streams.is_empty() && clock.now() >= deadline) {
                return Ok(slice);
            }
            let is_first = !streams.contains_key(&event.stream_id);
            let kept_from = self.first_kept_version(&mut streams, &event).await?;
            let mut older = AddOlderOutcome::Complete;
            if is_first {
                let before = kept_from.min(event.stream_version);
                older = self.add_older_events(&mut slice, cursor, &event, before, floor).await?;
            }
            let is_expired = older == AddOlderOutcome::Complete && event.stream_version < kept_from;
            if is_expired && event.partition_sequence >= floor {
                older = AddOlderOutcome::Held(event.partition_sequence);
            }
            match older {
                AddOlderOutcome::Complete if is_expired => slice.expired.events.push(event),
                AddOlderOutcome::Complete => {}
                AddOlderOutcome::Blocked => drop(streams.insert(event.stream_id, 0)),
                AddOlderOutcome::Partial => return Ok(slice),
                AddOlderOutcome::Unblocked => {
                    cursor.counted = first;
                    return Ok(slice);
                }
                AddOlderOutcome::Held(sequence) => {
                    (slice.held, self.stage) = (Some((sequence, time_ns)), ScanStage::Probe);
                    return Ok(slice);
                }
            }
        }
        cursor.counted = page.next;
        Ok(slice)
    }

    fn is_batch_full(&self, slice: &ExpiredBatch) -> bool {
        slice.expired.len() >= self.capacity || slice.older_bytes >= REMOVAL_STEP_BYTES.get()
    }

    /// Adds the visible events of `event`'s stream with versions below `before` to `slice`, which must not be full.
    async fn add_older_events(
        &self,
        slice: &mut ExpiredBatch,
        cursor: &mut RuleCursor,
        event: &EventRecord,
        before: u64,
        floor: u64,
    ) -> Result<AddOlderOutcome, StepError> {
        tokio::task::consume_budget().await;
        let id = parse_stream_id(&event.stream_id)?;
        let stream = StreamReader { leader: self.leader, partition: self.partition, id: &id };
        let oldest = stream.trim_candidates(before, self.capacity - slice.expired.len()).await?;
        let held = oldest.trims.sequences().find(|it| *it >= floor);
        slice.older_bytes += oldest.trims.events.iter().map(EventRecord::data_len).sum::<usize>();
        slice.expired.extend_before(oldest.trims, floor);
        if let Some(sequence) = held {
            return Ok(AddOlderOutcome::Held(sequence));
        }
        if oldest.has_more || slice.expired.len() >= self.capacity {
            return Ok(AddOlderOutcome::Partial);
        }
        let Some((frame, error)) = oldest.obstacle else { return Ok(AddOlderOutcome::Complete) };
        if let Some(sequence) = frame.visible.first() {
            self.leader.report_unreadable(self.partition, *sequence, &error);
            cursor.mark_unreadable(*sequence);
        }
        let expired = oldest.next_version..before.min(frame.versions.end);
        let streams = slice.shared.entry(frame.sequences.start).or_default();
        streams.extend(expired.map(|_| event.stream_id.clone()));
        let is_added = frame.sequences.end <= floor && self.add_shared_frame(slice, &frame);
        Ok(if is_added { AddOlderOutcome::Unblocked } else { AddOlderOutcome::Blocked })
    }

    /// Adds an unreadable multi-stream frame to `slice` if all its events are proven expired, which is the case when
    /// the number of expired stream versions in the frame equals its event count. Returns whether the frame was added.
    fn add_shared_frame(&self, slice: &mut ExpiredBatch, frame: &FrameOutline) -> bool {
        let streams = slice.shared.get(&frame.sequences.start).map_or(&[][..], Vec::as_slice);
        let is_proven = streams.len() as u64 == frame.sequences.end - frame.sequences.start;
        let is_added = is_proven && slice.expired.len() + streams.len() <= self.capacity;
        if is_added {
            // Pair the stream ids with the frame's sequences arbitrarily. The true pairing is unknown, and does not
            // matter because the whole frame is trimmed.
            let target =
                |(id, sequence): (&Bytes, u64)| EventKey { stream_id: id.clone(), sequence };
            let keys = streams.iter().zip(frame.sequences.clone()).map(target);
            slice.expired.unreadable.extend(keys);
        }
        is_added
    }

    /// Applies the `COUNT` limit to the event's stream. `known` caches the results for the current page.
    async fn first_kept_version(
        &self,
        known: &mut BTreeMap<Bytes, u64>,
        event: &EventRecord,
    ) -> Result<u64, StepError> {
        let Some(count) = self.rule.count else { return Ok(0) };
        if let Some(version) = known.get(&event.stream_id) {
            return Ok(*version);
        }
        tokio::task::consume_budget().await;
        let id = parse_stream_id(&event.stream_id)?;
        self.leader.service.io.chaos(site!("step.retention_counts")).await;
        let last = self.leader.database().stream_version(self.partition, &id).await?;
        let version = last.map_or(0, |last| (last + 1).saturating_sub(count));
        known.insert(event.stream_id.clone(), version);
        Ok(version)
    }

    pub(super) fn begin_dry_run(&self) -> DryRun {
        let is_measuring = self.rule.bytes.is_some();
        DryRun { now_ns: self.now_ns, end: self.end, is_measuring, ..DryRun::default() }
    }

    /// Examines one page of a dry run.
    pub(super) async fn dry_run(&mut self, mut run: DryRun) -> Result<DryRun, StepError> {
        if run.is_done() {
            return Ok(run);
        }
        self.end = run.end;
        let page = match self.read_page(run.next, usize::MAX).await? {
            Page::Read(page) => page,
            Page::Unreadable(sequence) => return Ok(run.continue_at(sequence + 1)),
        };
        let clock = self.leader.service.io.clock();
        let (deadline, mut streams) = (clock.now() + REMOVAL_STEP_TIME, BTreeMap::new());
        for (event, time_ns) in page.events.iter().zip(page.append_times_ns) {
            if !streams.is_empty() && clock.now() >= deadline {
                return Ok(DryRun { next: event.partition_sequence, ..run });
            }
            let size = size_bytes(event);
            let is_over_count =
                event.stream_version < self.first_kept_version(&mut streams, event).await?;
            let size_within_count = if is_over_count { 0 } else { size };
            if run.is_measuring {
                run.kept_bytes += size_within_count;
            } else if is_over_count || self.is_expired(event, time_ns, run.kept_bytes) {
                (run.events, run.bytes) = (run.events + 1, run.bytes + size);
                run.kept_bytes = run.kept_bytes.saturating_sub(size_within_count);
            } else if self.rule.count.is_none() {
                return Ok(DryRun { next: run.end, ..run });
            }
        }
        Ok(run.continue_at(page.next))
    }
}

/// The state of a dry run in one partition. It is sent with each request, so the leader stores no state.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct DryRun {
    pub(super) now_ns: u64,
    next: u64,
    end: u64,
    /// Whether the dry run is still summing the partition's event sizes into `kept_bytes`. Only rules with a `BYTES`
    /// limit need this extra scan, after which the expired events are counted.
    is_measuring: bool,
    kept_bytes: u64,
    /// The number of expired events before the sequence `next`. `bytes` is their total size.
    pub(super) events: u64,
    pub(super) bytes: u64,
}

impl DryRun {
    pub(super) fn is_done(&self) -> bool {
        self.next >= self.end
    }

    fn continue_at(self, next: u64) -> Self {
        match next >= self.end && self.is_measuring {
            true => Self { next: 0, is_measuring: false, ..self },
            false => Self { next, ..self },
        }
    }
}
