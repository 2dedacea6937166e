//! Finds the events that exceed a retention rule, one page at a time.
//!
//! A [`Cursor`] has three positions for one rule in one partition. Each passes an event once, so a pass reads only new and
//! newly expired events, and memory does not depend on the number of streams:
//!
//! 1. `counted` follows new events, because only a new event can make a stream exceed `COUNT`.
//! 2. `measured` follows them too, and adds up their sizes for `BYTES`.
//! 3. `oldest` trims from the old end until it meets an event within `AGE` and `BYTES`.
//!
//! Cursors are not saved. A new leader starts at sequence 0, and the search skips trimmed events without reading them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::{EventRecord, Matches, ReadRange, Search};
use sierradb_io::mutant;
use sierradb_protocol::{PartitionId, Selector};

use super::lead::Leader;
use super::message::{Fault, stream_id};
use super::rules::Rule;
use crate::limits::{REMOVAL_STEP_BYTES, REMOVAL_STEP_TIME};

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The progress of one rule in one partition. All fields concern only visible events with the rule's prefix.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    /// No stream has more than `COUNT` events before this sequence.
    counted: u64,
    /// The events before `measured` have this many `bytes`.
    measured: u64,
    bytes: u64,
    /// There is no event before this sequence.
    oldest: u64,
}

/// The cursors of a bucket.
#[derive(Default)]
pub(super) struct Cursors(BTreeMap<PartitionId, Vec<(Rule, Cursor)>>);

impl Cursors {
    pub(super) fn of(&mut self, partition: PartitionId, rule: &Rule) -> &mut Cursor {
        let cursors = self.0.entry(partition).or_default();
        if !cursors.iter().any(|(it, _)| it == rule) {
            cursors.push((rule.clone(), Cursor::default()));
        }
        &mut cursors.iter_mut().find(|(it, _)| it == rule).expect("it was just added").1
    }

    /// Drops the cursors of all other rules.
    pub(super) fn retain(&mut self, rules: &[Rule]) {
        self.0.values_mut().for_each(|cursors| cursors.retain(|(it, _)| rules.contains(it)));
    }

    /// Takes trimmed events out of the sums, also those of other rules and of `ETRIM`.
    pub(super) fn trimmed(&mut self, partition: PartitionId, events: &[EventRecord]) {
        for event in events {
            let cursors = self.covering(partition, &event.stream_id);
            for cursor in cursors.filter(|it| event.partition_sequence < it.measured) {
                cursor.bytes = cursor.bytes.saturating_sub(size_bytes(event));
            }
        }
    }

    /// Has the sums that include an erased event measured again.
    pub(super) fn erased(&mut self, partition: PartitionId, stream_id: &[u8]) {
        self.covering(partition, stream_id).for_each(|it| (it.measured, it.bytes) = (0, 0));
    }

    pub(super) fn restored(&mut self, partition: PartitionId, stream_id: &[u8]) {
        self.covering(partition, stream_id).for_each(|it| *it = Cursor::default());
    }

    fn covering(
        &mut self,
        partition: PartitionId,
        stream_id: &[u8],
    ) -> impl Iterator<Item = &mut Cursor> {
        let cursors = self.0.get_mut(&partition).into_iter().flatten();
        cursors.filter(move |(rule, _)| rule.covers(stream_id)).map(|(_, cursor)| cursor)
    }
}

/// The size of an event for `BYTES`.
fn size_bytes(event: &EventRecord) -> u64 {
    (event.payload.len() + event.metadata.len()) as u64
}

/// The result of one page.
#[derive(Default)]
pub(super) struct Slice {
    /// The events to trim. They fit into one note.
    pub(super) expired: Vec<EventRecord>,
    /// The sequence of an expired event that a group needs.
    pub(super) held: Option<u64>,
}

/// The stages of a pass, in order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Count,
    /// Reads only the oldest event, because most passes find nothing to trim.
    Probe,
    Oldest,
    Done,
}

/// One pass of one rule over one partition.
pub(super) struct Scan<'a> {
    leader: Leader<'a>,
    rule: &'a Rule,
    pub(super) partition: PartitionId,
    search: Search,
    now_ns: u64,
    /// The pass ends before this sequence.
    end: u64,
    stage: Stage,
    /// The append time of the last event that was read, which tells its place in the log.
    pub(super) reached_ns: u64,
    /// The number of events that were read so far.
    pub(super) read_events: usize,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        leader: Leader<'a>,
        rule: &'a Rule,
        partition: PartitionId,
        now_ns: u64,
    ) -> Self {
        let search = Search::new(Selector::new().prefix(rule.prefix.clone()));
        let end = leader.database().watch_all().watermark(partition);
        Self {
            leader,
            rule,
            partition,
            search,
            now_ns,
            end,
            stage: Stage::Count,
            reached_ns: 0,
            read_events: 0,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Examines one page. The new `cursor` is valid once the events are trimmed. Groups need all events from `floor` on.
    pub(super) async fn next(&mut self, cursor: &mut Cursor, floor: u64) -> Result<Slice, Fault> {
        if self.stage == Stage::Count {
            if self.rule.count.is_some() && cursor.counted < self.end {
                return Box::pin(self.count(cursor, floor)).await;
            }
            self.stage = Stage::Probe;
        }
        if self.rule.bytes.is_some() && cursor.measured < self.end {
            let page = self.read(cursor.measured, usize::MAX).await?;
            cursor.bytes += page.events.iter().map(size_bytes).sum::<u64>();
            cursor.measured = page.next;
        } else if self.rule.age_ms.or(self.rule.bytes).is_some() && cursor.oldest < self.end {
            return self.oldest(cursor, floor).await;
        } else {
            self.stage = Stage::Done;
        }
        Ok(Slice::default())
    }

    /// Reads a page from `start`, which is before the end.
    async fn read(&mut self, start: u64, max_events: usize) -> Result<Matches, Fault> {
        let mut range = self.leader.page(start, self.end - 1);
        range.max_events = range.max_events.min(max_events);
        let page =
            Box::pin(self.leader.database().search(self.partition, &self.search, range)).await?;
        self.reached_ns = page.append_times_ns.last().copied().unwrap_or(self.reached_ns);
        self.read_events += page.events.len();
        // A replica that was deposed may know of events that it does not have.
        if page.next > start { Ok(page) } else { Err(Fault::Retry) }
    }

    /// Whether an event exceeds `AGE` or `BYTES`. It and the later events have `bytes` together.
    fn is_expired(&self, event: &EventRecord, append_time_ns: u64, bytes: u64) -> bool {
        let uses_timestamp = mutant!(self.leader.shared.io, retention_uses_timestamps);
        let time_ns = if uses_timestamp { event.timestamp_ns } else { append_time_ns };
        let age_ms = self.now_ns.saturating_sub(time_ns) / NANOS_PER_MILLI;
        self.rule.age_ms.is_some_and(|max| age_ms > max)
            || self.rule.bytes.is_some_and(|max| bytes > max)
    }

    async fn oldest(&mut self, cursor: &mut Cursor, floor: u64) -> Result<Slice, Fault> {
        let is_probe = self.stage == Stage::Probe;
        let page = self.read(cursor.oldest, if is_probe { 1 } else { usize::MAX }).await?;
        let (mut slice, mut bytes) = (Slice::default(), cursor.bytes);
        for (event, time_ns) in page.events.into_iter().zip(page.append_times_ns) {
            cursor.oldest = event.partition_sequence;
            let is_expired = self.is_expired(&event, time_ns, bytes);
            if !is_expired || cursor.oldest >= floor {
                (slice.held, self.stage) = (is_expired.then_some(cursor.oldest), Stage::Done);
                return Ok(slice);
            }
            if is_probe {
                self.stage = Stage::Oldest;
                return Ok(slice);
            }
            bytes = bytes.saturating_sub(size_bytes(&event));
            slice.expired.push(event);
        }
        cursor.oldest = page.next;
        Ok(slice)
    }

    async fn count(&mut self, cursor: &mut Cursor, floor: u64) -> Result<Slice, Fault> {
        let page = self.read(cursor.counted, usize::MAX).await?;
        let (clock, capacity) = (self.leader.shared.io.clock(), self.leader.step_events());
        let (deadline, mut older_bytes) = (clock.now() + REMOVAL_STEP_TIME, 0);
        let (mut slice, mut streams) = (Slice::default(), BTreeMap::new());
        for event in page.events {
            cursor.counted = event.partition_sequence;
            let is_late = !streams.is_empty() && clock.now() >= deadline;
            let room = capacity - slice.expired.len();
            if room == 0 || is_late || older_bytes >= REMOVAL_STEP_BYTES {
                return Ok(slice);
            }
            let is_first = !streams.contains_key(&event.stream_id);
            let kept_from = self.kept_from(&mut streams, &event).await?;
            let (mut expired, mut has_more) = (Vec::new(), false);
            if is_first {
                (expired, has_more) = self.visible_before(&event, kept_from, room).await?;
                older_bytes += expired.iter().map(EventRecord::data_len).sum::<usize>();
            }
            has_more |= expired.len() == room;
            if !has_more && event.stream_version < kept_from {
                expired.push(event);
            }
            slice.held = expired.iter().map(|it| it.partition_sequence).find(|it| *it >= floor);
            slice.expired.extend(expired.into_iter().filter(|it| it.partition_sequence < floor));
            if slice.held.is_some() {
                self.stage = Stage::Probe;
            }
            if has_more || slice.held.is_some() {
                return Ok(slice);
            }
        }
        cursor.counted = page.next;
        Ok(slice)
    }

    /// The first version of the event's stream that is within `COUNT`. `known` has the results for one page.
    async fn kept_from(
        &self,
        known: &mut BTreeMap<Bytes, u64>,
        event: &EventRecord,
    ) -> Result<u64, Fault> {
        let Some(count) = self.rule.count else { return Ok(0) };
        if let Some(version) = known.get(&event.stream_id) {
            return Ok(*version);
        }
        tokio::task::consume_budget().await;
        let id = stream_id(&event.stream_id)?;
        let last = self.leader.database().stream_version(self.partition, &id).await?;
        let version = last.map_or(0, |last| (last + 1).saturating_sub(count));
        known.insert(event.stream_id.clone(), version);
        Ok(version)
    }

    /// The oldest visible events of a stream before both `event` and `version`, and whether there are more.
    async fn visible_before(
        &self,
        event: &EventRecord,
        version: u64,
        max_events: usize,
    ) -> Result<(Vec<EventRecord>, bool), Fault> {
        let Some(last) = version.min(event.stream_version).checked_sub(1) else {
            return Ok((Vec::new(), false));
        };
        let (database, id) = (self.leader.database(), stream_id(&event.stream_id)?);
        let range = |start| ReadRange { max_events, ..self.leader.page(start, last) };
        // If the last one is trimmed, so are all, and one lookup shows that.
        let mut page = database.read_stream(self.partition, &id, range(last)).await?;
        if !page.events.is_empty() {
            page = database.read_stream(self.partition, &id, range(0)).await?;
        }
        // The copies keep no blocks of the cache in memory.
        let mut copies = Vec::new();
        page.show(&mut copies);
        Ok((copies, page.has_more))
    }

    /// The state before the first page of a dry run.
    pub(super) fn begin_dry_run(&self) -> DryRun {
        let is_measuring = self.rule.bytes.is_some();
        DryRun { now_ns: self.now_ns, end: self.end, is_measuring, ..DryRun::default() }
    }

    /// Examines one page of a dry run.
    pub(super) async fn dry_run(&mut self, mut run: DryRun) -> Result<DryRun, Fault> {
        if run.is_done() {
            return Ok(run);
        }
        self.end = run.end;
        let (page, clock) = (self.read(run.next, usize::MAX).await?, self.leader.shared.io.clock());
        let (deadline, mut streams) = (clock.now() + REMOVAL_STEP_TIME, BTreeMap::new());
        for (event, time_ns) in page.events.iter().zip(page.append_times_ns) {
            if !streams.is_empty() && clock.now() >= deadline {
                return Ok(DryRun { next: event.partition_sequence, ..run });
            }
            let size = size_bytes(event);
            let is_over_count = event.stream_version < self.kept_from(&mut streams, event).await?;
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
        run.next = page.next;
        if run.is_done() && run.is_measuring {
            (run.next, run.is_measuring) = (0, false);
        }
        Ok(run)
    }
}

/// The state of a dry run in one partition. It travels with the requests, so the leader keeps nothing.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct DryRun {
    pub(super) now_ns: u64,
    next: u64,
    end: u64,
    /// With `BYTES`, a first sweep adds up `kept_bytes`.
    is_measuring: bool,
    kept_bytes: u64,
    /// The expired events before `next`, and their size.
    pub(super) events: u64,
    pub(super) bytes: u64,
}

impl DryRun {
    pub(super) fn is_done(&self) -> bool {
        self.next >= self.end
    }
}
