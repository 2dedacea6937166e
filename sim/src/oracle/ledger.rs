//! The model of the clients' view: all submitted, acknowledged and observed events, which constrain later replies.
//!
//! An event is *pinned* once an acknowledgement or a read has shown its position. From then on it must stay there,
//! complete and unchanged. A *floor* is a position below which everything must be visible. Every position reported to a
//! client raises it.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use crate::history::{SeenEvent, StreamKey, Submission, SubmittedEvent, VersionCheck};
use crate::violation::{CheckResult, require};

/// The placeholder id of an event that is submitted without `EVENT_ID`. Such an event must have unique metadata.
pub const GENERATED_ID: u128 = u128::MAX - 1;

/// The index of a submitted transaction.
pub type OpId = usize;

/// The known outcome of a submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpOutcome {
    /// An attempt is in flight.
    Pending,
    /// The submission was acknowledged or read, so it must stay stored.
    Stored,
    /// Every attempt was rejected, so the submission must not be stored.
    Refused,
    /// An attempt ended without an answer.
    Unknown,
}

/// A submitted transaction and everything known about its outcome.
#[derive(Debug, Clone)]
pub struct AppendOp {
    /// The submitted transaction.
    pub submission: Rc<Submission>,
    /// The known outcome.
    pub outcome: OpOutcome,
    /// Number of times that the transaction has been sent, including retries.
    pub attempts: u32,
    /// Number of attempts in flight.
    pub in_flight: u32,
    /// The number of the most recent server boot during which an append attempt ended with an unknown outcome.
    pub unknown_in_boot: Option<u64>,
    /// Transaction id shown by reads.
    pub transaction_id: Option<u128>,
    /// The timestamp of each submitted event, once known.
    pub timestamps: Vec<Option<u64>>,
    /// The logical submission time, from [`Ledger::logical_time`].
    pub sent_at: u64,
    /// The logical time, from [`Ledger::logical_time`], at which a client first learned that the transaction is stored.
    pub acked_at: Option<u64>,
}

/// The position and origin of a stored event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventPosition {
    /// Partition.
    pub partition: u16,
    /// The event's sequence in its partition.
    pub sequence: u64,
    /// The event's version in its stream.
    pub version: u64,
    /// The submission that contains the event.
    pub op: OpId,
    /// The event's index in the submission.
    pub nth: usize,
}

/// The record of all submissions and client observations.
#[derive(Debug, Default)]
pub struct Ledger {
    ops: Vec<AppendOp>,
    /// Every submitted event id in order, including duplicates.
    ids: Vec<u128>,
    by_id: BTreeMap<u128, Vec<(OpId, usize)>>,
    places: BTreeMap<u128, EventPosition>,
    sequences: BTreeMap<(u16, u64), u128>,
    versions: BTreeMap<(StreamKey, u64), u128>,
    sequence_floors: BTreeMap<u16, u64>,
    version_floors: BTreeMap<StreamKey, u64>,
    ticks: u64,
    /// Submitted events whose server-generated id is not known yet, keyed by their unique metadata.
    unnamed: BTreeMap<Bytes, (OpId, usize)>,
    /// Number of acknowledged appends.
    pub acks: u64,
}

impl Ledger {
    /// Records a submission before its first attempt.
    pub fn submit(&mut self, submission: Submission) -> OpId {
        let op = self.ops.len();
        for (nth, draft) in submission.events.iter().enumerate() {
            if draft.id == GENERATED_ID {
                self.unnamed.insert(draft.metadata.clone(), (op, nth));
                continue;
            }
            self.ids.push(draft.id);
            self.by_id.entry(draft.id).or_default().push((op, nth));
        }
        self.submit_conflicting(submission)
    }

    /// Records a submission that must be rejected because an earlier submission already stored its events. Observed
    /// events are never attributed to the new submission.
    pub fn submit_conflicting(&mut self, submission: Submission) -> OpId {
        let op = self.ops.len();
        let timestamps = submission.events.iter().map(|draft| draft.timestamp_ns).collect();
        self.ticks += 1;
        self.ops.push(AppendOp {
            sent_at: self.ticks,
            acked_at: None,
            submission: Rc::new(submission),
            outcome: OpOutcome::Refused,
            attempts: 0,
            in_flight: 0,
            unknown_in_boot: None,
            transaction_id: None,
            timestamps,
        });
        op
    }

    /// Returns the logical time. All later submissions and acknowledgements get a higher one.
    pub fn logical_time(&self) -> u64 {
        self.ticks
    }

    /// Forgets every event that is missing from a restored or recovered log. Such an event may reappear only if a
    /// client submits it again, or if `is_stored` finds another attempt of it in the log.
    pub fn retain(&mut self, is_kept: impl Fn(u128) -> bool, is_stored: impl Fn(u128) -> bool) {
        self.places.retain(|id, _| is_kept(*id));
        self.sequences.retain(|_, id| is_kept(*id));
        self.versions.retain(|_, id| is_kept(*id));
        self.sequence_floors.clear();
        self.version_floors.clear();
        for op in &mut self.ops {
            let events = &op.submission.events;
            if !events.iter().any(|draft| is_kept(draft.id)) {
                op.timestamps = events.iter().map(|draft| draft.timestamp_ns).collect();
                let has_attempt = events.iter().any(|draft| is_stored(draft.id));
                let outcome = if has_attempt { OpOutcome::Unknown } else { OpOutcome::Refused };
                (op.outcome, op.acked_at, op.transaction_id) = (outcome, None, None);
            }
        }
    }

    /// Returns the submission and index of the event with this metadata, if its server-generated id is not known yet.
    pub fn find_without_id(&self, metadata: &[u8]) -> Option<(OpId, usize)> {
        self.unnamed.get(metadata).copied()
    }

    /// Records the id that the server has generated for the event with this metadata. The first id is final.
    pub fn set_generated_id(&mut self, metadata: &[u8], id: u128) {
        let Some((op, nth)) = self.unnamed.remove(metadata) else { return };
        if let Some(draft) = Rc::make_mut(&mut self.op_mut(op).submission).events.get_mut(nth) {
            draft.id = id;
        }
        self.ids.push(id);
        self.by_id.entry(id).or_default().push((op, nth));
    }

    /// Records an event that the server generated, such as an erasure notice, as if a client had submitted it before
    /// the simulation began.
    pub fn add_server_event(&mut self, seen: &SeenEvent) {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let draft = SubmittedEvent {
            id: seen.id,
            stream: text(&seen.stream),
            expected: VersionCheck::Any,
            name: text(&seen.name),
            timestamp_ns: None,
            payload: seen.payload.clone(),
            metadata: seen.metadata.clone(),
            tags: Vec::new(),
        };
        let SeenEvent { partition, partition_key, .. } = *seen;
        let submission = Submission { partition, partition_key, events: vec![draft] };
        let known = self.submissions_of(seen.id).first().map(|it| it.0);
        let op = known.unwrap_or_else(|| self.submit(submission));
        let op = self.op_mut(op);
        if op.outcome == OpOutcome::Refused {
            (op.outcome, op.sent_at) = (OpOutcome::Unknown, 0);
        }
    }

    /// Records that a client is sending transaction `op`, for the first time or as a retry.
    pub fn begin_attempt(&mut self, op: OpId) {
        let op = self.op_mut(op);
        op.attempts += 1;
        op.in_flight += 1;
        if op.outcome == OpOutcome::Refused {
            op.outcome = OpOutcome::Pending;
        }
    }

    /// Records that an attempt ended with an unknown outcome.
    pub fn record_unknown(&mut self, op: OpId, boot: u64) {
        let op = self.op_mut(op);
        op.in_flight = op.in_flight.saturating_sub(1);
        if op.outcome != OpOutcome::Stored {
            op.outcome = OpOutcome::Unknown;
            op.unknown_in_boot = Some(boot);
        }
    }

    /// Records that an attempt to append `op` was rejected. If an earlier attempt got no reply, the outcome stays
    /// unknown, unless that attempt was made before the current `boot` and the store looked up the event ids before
    /// rejecting (`is_final`).
    pub fn record_rejection(&mut self, op: OpId, boot: u64, is_final: bool) {
        let op = self.op_mut(op);
        op.in_flight = op.in_flight.saturating_sub(1);
        if op.in_flight > 0 {
            return; // another attempt is still in flight
        }
        let earlier = op.unknown_in_boot;
        if op.outcome == OpOutcome::Pending
            || (op.outcome == OpOutcome::Unknown && is_final && earlier < Some(boot))
        {
            op.outcome = OpOutcome::Refused;
        }
    }

    /// Records that an attempt was acknowledged.
    pub fn record_ack(&mut self, op: OpId) {
        let op = self.op_mut(op);
        op.in_flight = op.in_flight.saturating_sub(1);
    }

    /// Records a crash, which leaves the outcome of every in-flight attempt unknown.
    pub fn record_crash(&mut self, boot: u64) {
        for op in 0..self.ops.len() {
            if self.op(op).in_flight > 0 {
                self.record_unknown(op, boot);
                self.op_mut(op).in_flight = 0;
            }
        }
    }

    /// Returns a submission.
    ///
    /// # Panics
    /// Panics if `op` does not come from [`Ledger::submit`].
    pub fn op(&self, op: OpId) -> &AppendOp {
        self.ops.get(op).expect("an `OpId` comes from `submit`")
    }

    /// Returns a submission for updating.
    ///
    /// # Panics
    /// Panics if `op` does not come from [`Ledger::submit`].
    pub fn op_mut(&mut self, op: OpId) -> &mut AppendOp {
        self.ops.get_mut(op).expect("an `OpId` comes from `submit`")
    }

    /// Returns all submissions in the order in which they were made.
    pub fn ops(&self) -> impl Iterator<Item = (OpId, &AppendOp)> {
        self.ops.iter().enumerate()
    }

    /// Returns the number of submissions, which is also the next `OpId`.
    pub fn op_count(&self) -> usize {
        self.ops.len()
    }

    /// Returns the first submission at or after `start`, wrapping around, whose outcome is in `fates`.
    pub fn find_by_outcome(&self, fates: &[OpOutcome], start: usize) -> Option<OpId> {
        let count = self.ops.len();
        let (late, early) = self.ops.split_at_checked(start)?;
        let in_turn = early.iter().chain(late);
        let found = in_turn.enumerate().find(|(_, op)| fates.contains(&op.outcome))?.0;
        Some((start + found) % count)
    }

    /// Returns every submitted event id in order, including duplicates.
    pub fn ids(&self) -> &[u128] {
        &self.ids
    }

    /// Returns each submitted transaction that uses event id `id`, with the event's index in that transaction.
    pub fn submissions_of(&self, id: u128) -> &[(OpId, usize)] {
        self.by_id.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the position at which an event was read or acknowledged.
    pub fn position(&self, id: u128) -> Option<&EventPosition> {
        self.places.get(&id)
    }

    /// Returns the id and position of every event that was read or acknowledged.
    pub fn positions(&self) -> impl Iterator<Item = (u128, &EventPosition)> {
        self.places.iter().map(|(id, place)| (*id, place))
    }

    /// Returns the id of the event that was read or acknowledged at `sequence` of `partition`.
    pub fn id_at_sequence(&self, partition: u16, sequence: u64) -> Option<u128> {
        self.sequences.get(&(partition, sequence)).copied()
    }

    /// Returns the sequence below which all events of `partition` must be visible.
    pub fn sequence_floor(&self, partition: u16) -> u64 {
        self.sequence_floors.get(&partition).copied().unwrap_or(0)
    }

    /// Returns the version below which all events of `stream` must be visible.
    pub fn version_floor(&self, stream: &StreamKey) -> u64 {
        self.version_floors.get(stream).copied().unwrap_or(0)
    }

    /// Returns each stream that a client has observed, with the version below which all its events must be visible.
    pub fn streams(&self) -> impl Iterator<Item = (&StreamKey, u64)> {
        self.version_floors.iter().map(|(stream, floor)| (stream, *floor))
    }

    /// Returns each partition that a client has observed, with the sequence below which all its events must be visible.
    pub fn partitions(&self) -> impl Iterator<Item = (u16, u64)> + '_ {
        self.sequence_floors.iter().map(|(partition, floor)| (*partition, *floor))
    }

    /// Records that a client has observed the partition up to `next`.
    pub fn raise_sequence(&mut self, partition: u16, next: u64) {
        let floor = self.sequence_floors.entry(partition).or_default();
        *floor = (*floor).max(next);
    }

    /// Records that a client has observed the stream up to `next`.
    pub fn raise_version(&mut self, stream: &StreamKey, next: u64) {
        let floor = self.version_floors.entry(stream.clone()).or_default();
        *floor = (*floor).max(next);
    }

    /// Permanently records the position of an observed event. From now on its whole transaction must be visible.
    ///
    /// # Errors
    /// Fails if the event has moved, or another event was observed at this position.
    pub fn record_position(&mut self, id: u128, place: EventPosition) -> CheckResult {
        if let Some(before) = self.places.get(&id) {
            return require(*before == place, "acked", "moved", || {
                format!("event {id:032x} moved from {before:?} to {place:?}")
            });
        }
        let submission = &self.op(place.op).submission;
        let len = submission.events.len();
        let stream = submission.events.get(place.nth).map(|draft| draft.stream.clone());
        let stream = (place.partition, stream.unwrap_or_default());
        let at_sequence = self.sequences.insert((place.partition, place.sequence), id);
        let at_version = self.versions.insert((stream.clone(), place.version), id);
        require(at_sequence.is_none() && at_version.is_none(), "gapless", "reused", || {
            format!(
                "{place:?} of event {id:032x} is already used by {at_sequence:032x?} and {at_version:032x?}"
            )
        })?;
        self.raise_sequence(place.partition, place.sequence + (len - place.nth) as u64);
        self.raise_version(&stream, place.version + 1);
        self.ticks += 1;
        let (now, op) = (self.ticks, self.op_mut(place.op));
        op.outcome = OpOutcome::Stored;
        op.acked_at.get_or_insert(now);
        self.places.insert(id, place);
        Ok(())
    }
}
