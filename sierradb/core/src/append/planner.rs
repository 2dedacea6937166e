//! Validates a transaction and turns it into a log entry. Each bucket has one planner, which is synchronous and does no
//! I/O.
//!
//! The planner assigns sequences, versions and timestamps before anything is written. It sees committed events through
//! a [`CommittedView`], and tracks entries in flight in its overlay. It checks, in this order:
//! 1. whether the event ids are already stored or in flight ([`super::idempotency`]);
//! 2. the [conditions] of the transaction;
//! 3. that each stream's partition key matches that of the stream's first event;
//! 4. the expected version of each event, counting earlier events of the same transaction;
//! 5. that the transaction's tenant is not closed;
//! 6. that the [ids] of new streams name no stream in another partition.
//!
//! If a check needs data from disk, the planner returns [`PlanOutcome::NeedsLookup`]. The caller reads the data and
//! plans again with the resulting [`LookupResults`].
//!
//! Invariants:
//! - No two committed or in-flight events get the same partition sequence or stream version.
//! - Entries leave the planner in log index order.
//! - A rejection that depends on an entry in flight is held until that entry commits ([`PlanOutcome::Held`]), so an error
//!   never reveals an event that may still be lost.

pub(crate) mod conditions;
pub(crate) mod ids;
mod tenants;
mod versions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use sierradb_io::Map;
use sierradb_protocol::{ExpectedVersion, PartitionId, StreamId};
use smallvec::SmallVec;
use uuid::Uuid;

use self::conditions::{ConditionSearch, SearchOutcome};
use self::ids::IdCheck;
use self::versions::AssignedVersions;
use super::claims::Claims;
use super::idempotency::{self, RetryMatch};
use super::overlay::{Head, OverlaidHead, Overlay, StreamName};
use super::planned::{PlannedEntry, PlannedEvent};
use super::salts::SaltGenerator;
use super::version_check::{StreamVersions, VersionCheck, check_expected, current_version};
use crate::base::error::{AppendError, ReadError};
use crate::base::event::AppendResult;
use crate::base::extension::SALT_LEN;
use crate::base::hash::{event_id_hash, stream_hash};
use crate::base::order::OrderClock;
use crate::base::pointer;
use crate::base::transaction::{EventDraft, IdOrigin, Transaction};
use crate::index::lookup::head_cache::StreamKey;
use crate::index::lookup::{FoundStream, StreamLocation, live_hash};
use crate::index::secondary::terms::{IndexTerms, IndexedFields, may_be_default_key};
use crate::segment::frame::{EntryFields, Frame};

/// The committed state of a bucket, as far as it is available without disk reads.
pub(crate) trait CommittedView {
    /// Looks up a stream in the newest unsealed segment that has it.
    fn live_stream(&self, name: StreamName<'_>) -> Option<FoundStream>;

    /// Returns the segment number and offset of each frame in an unsealed segment that may contain `event_id`.
    fn live_candidates(&self, event_id: Uuid) -> Vec<(u64, u64)>;

    /// Returns the number of the newest segment that is indexed only on disk, or 0 if there is none.
    fn last_sealed(&self) -> u64;

    /// Whether in-memory data proves that no sealed segment holds an event id. `false` means unknown.
    fn sealed_lacks_event(&self, event_id: Uuid) -> bool;

    /// Looks up a stream's head in the sealed segments. The outer `None` means that a disk read is needed. `key` is the
    /// partition key that the stream is expected to have.
    fn sealed_head(&self, name: StreamName<'_>, key: Uuid) -> Option<Option<Head>>;
    /// Returns the next sequence of a partition, counting only committed events.
    fn committed_end(&self, partition: PartitionId) -> u64;
    /// Returns true if the in-memory index proves that no event in `sequences` has the tag with this hash.
    fn live_lacks_tag(&self, partition: PartitionId, hash: u64, sequences: Range<u64>) -> bool;
}

/// The results of the disk reads that were needed to plan a transaction.
#[derive(Debug, Clone, Default)]
pub(crate) struct LookupResults {
    /// The results cover all segments up to this one.
    pub(crate) through_segment: u64,
    /// The stream heads in the covered segments. `None` means that the stream was not found.
    pub(crate) streams: BTreeMap<(PartitionId, StreamId), Option<Head>>,
    /// For each event id, the frame that contains it in a sealed or unsealed segment, if any.
    pub(crate) ids: BTreeMap<Uuid, Option<Arc<Frame>>>,
    /// The candidate frames in unsealed segments that were checked, as (segment, offset).
    pub(crate) seen: BTreeSet<(u64, u64)>,
    /// The search results, keyed by the position of the condition in the transaction.
    pub(crate) searches: BTreeMap<usize, SearchOutcome>,
}

impl LookupResults {
    fn stream_head(&self, partition: PartitionId, stream_id: &StreamId) -> Option<Option<Head>> {
        self.streams.get(&(partition, stream_id.clone())).copied()
    }

    fn event_frame(&self, event_id: Uuid) -> Option<Option<&Arc<Frame>>> {
        self.ids.get(&event_id).map(Option::as_ref)
    }
}

/// The data that must be read from disk before a transaction can be planned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LookupRequest {
    /// The streams, each with its expected key. A stream with that key is resolved without reading a frame.
    pub(crate) streams: BTreeMap<(PartitionId, StreamId), Uuid>,
    pub(crate) ids: BTreeSet<Uuid>,
    /// The searches to run, keyed by the position of the condition in the transaction.
    pub(crate) searches: BTreeMap<usize, ConditionSearch>,
}

impl LookupRequest {
    /// Moves each search past the events that `facts` has cleared. All searches share one pass from their earliest
    /// start, so a start that stayed behind would use up every later pass on the same events.
    pub(crate) fn skip_searched(&mut self, facts: &LookupResults) {
        for (nth, search) in &mut self.searches {
            if let Some(&SearchOutcome::ClearUntil(sequence)) = facts.searches.get(nth) {
                search.start = search.start.max(sequence);
            }
        }
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.streams.extend(other.streams);
        self.ids.extend(other.ids);
        for (nth, need) in other.searches {
            let start = need.start;
            let own = self.searches.entry(nth).or_insert(need);
            own.start = own.start.max(start);
        }
        self
    }
}

/// The outcome for a transaction that did not become a new entry.
#[derive(Debug)]
pub(crate) enum PlanOutcome {
    /// The reply can be sent immediately, and nothing is written.
    Reply(Result<AppendResult, AppendError>),
    /// The transaction shares an event id with the in-flight entry `index`, and may be a retry of it.
    RetryOf { index: u64 },
    /// The transaction is rejected, but the error must be held until entry `index` commits.
    Held { index: u64, error: AppendError },
    /// The transaction cannot be checked without a disk read.
    NeedsLookup(LookupRequest),
    /// An in-flight entry may violate a condition, or be repeated by the transaction. So the transaction is planned
    /// again after the next commit.
    AfterCommit,
    /// The transaction waits until the ids of its new streams are claimed or looked up.
    NeedsVerdict,
}

/// Validates the transactions of one bucket, and assigns their versions, sequences and log indexes.
#[derive(Debug)]
pub(crate) struct Planner {
    bucket_id: u16,
    bucket_count: u16,
    next_index: u64,
    /// The next sequence of each partition of the bucket, including entries in flight.
    pub(super) next_sequences: Vec<u64>,
    clock: Arc<OrderClock>,
    /// The last entry known to be committed and durable.
    committed_index: u64,
    hash_seed: u64,
    pub(super) overlay: Overlay,
    /// The log index, and the hash of the first event id, of each entry in flight whose ids were all generated. The
    /// overlay omits those ids, because only the repeat of an append that got no reply can have them.
    generated_in_flight: VecDeque<(u64, u32)>,
    /// Whether other nodes can commit an entry, and serve it, while it is still in flight here.
    is_replicated: bool,
    pub(crate) salts: Option<SaltGenerator>,
    pub(crate) ids: Option<IdCheck>,
    pub(crate) claims: Claims,
    /// The keys of some tenants that are open, counting the entries in flight.
    open_tenants: Map<Uuid, ()>,
}

/// Where the committed log of a bucket ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlanStart {
    pub(crate) last_index: u64,
    /// Next sequence per partition of the bucket, by `partition / bucket_count`.
    pub(crate) next_sequences: Vec<u64>,
    pub(crate) last_append_time_ns: u64,
}

struct PlanAttempt<'a> {
    transaction: &'a Transaction,
    partition: PartitionId,
    /// The append's ticket from [`Claims`].
    ticket: u64,
    facts: Option<&'a LookupResults>,
    view: &'a dyn CommittedView,
    /// The disk reads that the checks so far have asked for, if any.
    need: Option<LookupRequest>,
}

impl PlanAttempt<'_> {
    fn lookup_mut(&mut self) -> &mut LookupRequest {
        self.need.get_or_insert_default()
    }

    fn request_head(&mut self, stream_id: &StreamId) {
        self.request_head_in((self.partition, self.transaction.partition_key), stream_id);
    }

    fn request_head_in(&mut self, (partition, key): (PartitionId, Uuid), stream_id: &StreamId) {
        self.lookup_mut().streams.insert((partition, stream_id.detached()), key);
    }
}

/// The state of a stream that a transaction is checked against.
#[derive(Clone, Copy)]
struct StreamState {
    standing: StreamVersions,
    key: Option<StreamKey>,
    hash: u64,
    place: Option<StreamLocation>,
}

impl Planner {
    pub(crate) fn new(bucket_id: u16, bucket_count: u16, hash_seed: u64, end: PlanStart) -> Self {
        let clock = Arc::<OrderClock>::default();
        clock.raise(end.last_append_time_ns);
        Self {
            bucket_id,
            bucket_count,
            next_index: end.last_index + 1,
            next_sequences: end.next_sequences,
            clock,
            committed_index: end.last_index,
            hash_seed,
            overlay: Overlay::new(hash_seed),
            generated_in_flight: VecDeque::new(),
            is_replicated: false,
            salts: None,
            ids: None,
            claims: Claims::default(),
            open_tenants: sierradb_io::map(hash_seed),
        }
    }

    /// Switches to `clock` for append times. All planners of a node share that clock.
    pub(crate) fn share_clock(&mut self, clock: &Arc<OrderClock>) {
        clock.raise(self.clock.last());
        self.clock = Arc::clone(clock);
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.next_index - 1
    }

    /// Sets how many committed stream heads are cached in addition to those in flight.
    pub(crate) fn set_head_limit(&mut self, count: u64) {
        self.overlay.set_head_limit(usize::try_from(count).unwrap_or(usize::MAX));
    }

    /// Discards all in-flight entries and resumes planning after `end`.
    pub(crate) fn reset(&mut self, end: PlanStart) {
        self.overlay.clear();
        self.claims.clear();
        self.open_tenants.clear();
        self.generated_in_flight.clear();
        self.next_index = end.last_index + 1;
        self.next_sequences = end.next_sequences;
        self.clock.raise(end.last_append_time_ns);
    }

    /// Resumes planning after `end`, and treats all entries up to it as committed, whichever node planned them.
    pub(crate) fn restart(&mut self, end: PlanStart) {
        self.is_replicated = true;
        self.committed_index = end.last_index;
        self.reset(end);
    }

    /// Validates `transaction`, and assigns its log index, sequences and versions. Later transactions are checked
    /// against it as an in-flight entry.
    ///
    /// # Errors
    /// Returns a [`PlanOutcome`] if the transaction was not planned.
    pub(crate) fn plan(
        &mut self,
        transaction: &Transaction,
        (partition, ticket): (PartitionId, u64),
        facts: Option<&LookupResults>,
        view: &dyn CommittedView,
        now_ns: u64,
    ) -> Result<PlannedEntry, PlanOutcome> {
        // Discard the disk read results if a segment that they do not cover has been sealed since.
        let facts = facts.filter(|facts| facts.through_segment >= view.last_sealed());
        let mut attempt = PlanAttempt { transaction, partition, ticket, facts, view, need: None };
        let events = match self.check_partition(&mut attempt) {
            Ok(events) => events,
            Err(outcome) => {
                if let PlanOutcome::Reply(Err(AppendError::WrongVersion { stream_id, .. })) =
                    &outcome
                {
                    self.check_conflict(&mut attempt, stream_id)?;
                }
                return Err(outcome);
            }
        };
        self.check_open(&mut attempt)?;
        self.check_ids(&mut attempt, &events)?;
        if let Some(claim) = pointer::fenced_by(transaction) {
            self.claims.cancel(&claim);
        }
        Ok(self.build_entry(transaction, partition, events, now_ns))
    }

    /// Makes the checks that need only the transaction's own partition, and assigns the stream versions.
    #[inline]
    fn check_partition(
        &self,
        attempt: &mut PlanAttempt<'_>,
    ) -> Result<SmallVec<PlannedEvent, 1>, PlanOutcome> {
        self.check_duplicates(attempt)?;
        // Conditions must not be checked until it is known whether this is a retry.
        if attempt.transaction.is_note() && attempt.need.is_none() {
            self.check_homes(attempt)?;
        } else if attempt.need.is_some() {
            self.request_condition_reads(attempt);
        } else {
            self.check_conditions(attempt)?;
        }
        if attempt.need.is_some() {
            self.request_stream_heads(attempt); // fetch all missing data in one round
        }
        if let Some(need) = attempt.need.take() {
            return Err(PlanOutcome::NeedsLookup(need));
        }
        let events = self.check_streams(attempt)?;
        attempt.need.take().map_or(Ok(events), |need| Err(PlanOutcome::NeedsLookup(need)))
    }

    /// Predicts the disk reads that `transaction` will need while it is still queued behind other appends, and requests
    /// its claims.
    pub(crate) fn predict_lookups(
        &mut self,
        transaction: &Transaction,
        (partition, ticket): (PartitionId, u64),
        facts: Option<&LookupResults>,
        view: &dyn CommittedView,
    ) -> Option<LookupRequest> {
        let mut attempt = PlanAttempt { transaction, partition, ticket, facts, view, need: None };
        self.check_duplicates(&mut attempt).ok()?;
        self.request_condition_reads(&mut attempt);
        self.request_stream_heads(&mut attempt);
        self.predict_claims(&mut attempt);
        attempt.need
    }

    fn check_duplicates(&self, attempt: &mut PlanAttempt<'_>) -> Result<(), PlanOutcome> {
        if self.may_repeat_generated_ids(attempt) {
            return Err(PlanOutcome::AfterCommit);
        }
        let partition = attempt.partition.get();
        for draft in &attempt.transaction.events {
            if draft.id_origin == IdOrigin::Assigned {
                continue;
            }
            if let Some(index) = self.overlay.entry_with_event(partition, draft.event_id) {
                return Err(PlanOutcome::RetryOf { index }); // the caller compares the contents
            }
            match self.stored_frame(attempt, draft.event_id) {
                None => {
                    attempt.lookup_mut().ids.insert(draft.event_id);
                }
                Some(None) => {}
                Some(Some(frame)) => {
                    let event_id = draft.event_id;
                    return Err(self.duplicate_outcome(attempt.transaction, event_id, &frame));
                }
            }
        }
        Ok(())
    }

    /// Whether the transaction may repeat an entry in flight whose ids were generated. It can be compared with that
    /// entry only after the commit.
    fn may_repeat_generated_ids(&self, attempt: &PlanAttempt<'_>) -> bool {
        let first = attempt.transaction.events.first().filter(|it| it.id_origin == IdOrigin::Given);
        let Some(first) = first.filter(|_| !self.generated_in_flight.is_empty()) else {
            return false;
        };
        let (partition, stream_id) = (attempt.partition.get(), &first.stream_id);
        let hash = stream_hash(self.hash_seed, partition, stream_id.as_bytes());
        let Some(head) = self.overlay.head(StreamName { partition, stream_id, hash }) else {
            return false;
        };
        let id_hash = live_hash(event_id_hash(self.hash_seed, &first.event_id));
        let earlier = self.generated_in_flight.iter();
        earlier.take_while(|(index, _)| *index <= head.index).any(|(_, it)| *it == id_hash)
    }

    fn request_stream_heads(&self, attempt: &mut PlanAttempt<'_>) {
        for draft in &attempt.transaction.events {
            if self.stream_state(attempt, &draft.stream_id, Some(draft)).is_none() {
                attempt.request_head(&draft.stream_id);
            }
        }
    }

    /// Looks up the committed frame with `event_id`. The outer `None` means that a disk read is needed.
    fn stored_frame(
        &self,
        attempt: &PlanAttempt<'_>,
        event_id: Uuid,
    ) -> Option<Option<Arc<Frame>>> {
        let candidates = attempt.view.live_candidates(event_id);
        let Some(known) =
            attempt.facts.and_then(|facts| Some((facts, facts.event_frame(event_id)?)))
        else {
            let is_absent = candidates.is_empty()
                && (attempt.view.last_sealed() == 0 || attempt.view.sealed_lacks_event(event_id));
            return is_absent.then_some(None);
        };
        let (facts, found) = known;
        if let Some(frame) = found {
            return Some(Some(frame.clone()));
        }
        candidates.iter().all(|place| facts.seen.contains(place)).then_some(None)
    }

    fn duplicate_outcome(
        &self,
        transaction: &Transaction,
        event_id: Uuid,
        frame: &Frame,
    ) -> PlanOutcome {
        PlanOutcome::Reply(match idempotency::compare_stored(transaction, frame) {
            Ok(RetryMatch::Same(result)) => Ok(result),
            Ok(RetryMatch::Different) => {
                Err(AppendError::Duplicate { event_id, partition_id: frame.header.partition })
            }
            Err(cause) => Err(AppendError::Read(ReadError::Damaged {
                bucket_id: self.bucket_id,
                segment: 0,
                offset: frame.offset,
                cause: cause.to_string(),
            })),
        })
    }

    /// Checks each event's partition key and expected version, in order, and assigns its stream version. Unless a disk
    /// read is needed, the result has one element per event.
    fn check_streams(
        &self,
        attempt: &mut PlanAttempt<'_>,
    ) -> Result<SmallVec<PlannedEvent, 1>, PlanOutcome> {
        let PlanAttempt { transaction, .. } = *attempt;
        if let [draft] = transaction.events.as_slice() {
            // Fast path for the common case: a single event has no earlier events to account for.
            let Some(stream) = self.stream_state(attempt, &draft.stream_id, Some(draft)) else {
                attempt.request_head(&draft.stream_id);
                return Ok(SmallVec::new());
            };
            return Ok(SmallVec::from([self.assign_version(transaction, draft, &stream)?]));
        }
        let mut earlier = AssignedVersions::new(&transaction.events);
        let mut numbered = SmallVec::with_capacity(transaction.events.len());
        for (position, draft) in transaction.events.iter().enumerate() {
            let Some(mut stream) = self.stream_state(attempt, &draft.stream_id, Some(draft)) else {
                attempt.request_head(&draft.stream_id);
                continue;
            };
            if let Some(next) = earlier.next_version(position, stream.hash) {
                stream.standing.next = next;
                stream.key = Some(StreamKey::Chosen(transaction.partition_key));
            }
            numbered.push(self.assign_version(transaction, draft, &stream)?);
            earlier.set(position, stream.hash, stream.standing.next + 1);
        }
        Ok(numbered)
    }

    fn assign_version(
        &self,
        transaction: &Transaction,
        draft: &EventDraft,
        stream: &StreamState,
    ) -> Result<PlannedEvent, PlanOutcome> {
        check_key(transaction, &draft.stream_id, stream)?;
        check_version(transaction, &draft.stream_id, draft.expected, stream.standing)?;
        Ok(PlannedEvent {
            id_hash: live_hash(event_id_hash(self.hash_seed, &draft.event_id)),
            version: stream.standing.next,
            starts_stream: stream.standing.next == 0 && draft.expected != ExpectedVersion::Any,
            stream_hash: stream.hash,
            place: stream.place,
        })
    }

    /// Returns the state of a stream, for the event `draft` or for a condition. Returns `None` if a disk read is
    /// needed.
    fn stream_state(
        &self,
        attempt: &PlanAttempt<'_>,
        stream_id: &StreamId,
        draft: Option<&EventDraft>,
    ) -> Option<StreamState> {
        let place = (attempt.partition, attempt.transaction.partition_key);
        self.stream_state_in(attempt, place, stream_id, draft)
    }

    /// Like [`Self::stream_state`], for a stream that probably has `key` in any partition of the bucket.
    fn stream_state_in(
        &self,
        attempt: &PlanAttempt<'_>,
        (partition_id, key): (PartitionId, Uuid),
        stream_id: &StreamId,
        draft: Option<&EventDraft>,
    ) -> Option<StreamState> {
        let partition = partition_id.get();
        let hash = stream_hash(self.hash_seed, partition, stream_id.as_bytes());
        let name = StreamName { partition, stream_id, hash };
        let overlaid = self.overlay.head(name);
        if let Some(kept) = overlaid.filter(|overlaid| overlaid.index <= self.committed_index) {
            return Some(StreamState::committed(kept, hash));
        }
        // In a cluster, this node's committed version may be stale, so every rejection waits for the entry in flight.
        if let Some(overlaid) = overlaid.filter(|it| {
            self.is_replicated || draft.is_some_and(|draft| matches_head(attempt, draft, it))
        }) {
            return Some(StreamState::in_flight(overlaid, 0, hash));
        }
        let live = attempt.view.live_stream(name);
        let sealed = match live {
            Some(_) => None,
            None if attempt.view.last_sealed() == 0 => None,
            // If the stream has an in-flight entry, use that entry's head instead of reading the disk. The committed
            // version would be needed only to report a rejection.
            None => {
                match (
                    attempt.facts.and_then(|facts| facts.stream_head(partition_id, stream_id)),
                    overlaid,
                ) {
                    (Some(known), _) => known,
                    (None, Some(overlaid)) => Some(Head { next_version: 0, ..overlaid.head }),
                    (None, None) => attempt.view.sealed_head(name, key)?,
                }
            }
        };
        let committed_next = match (live, sealed) {
            (Some(found), _) => found.next_version,
            (None, sealed) => sealed.map_or(0, |head| head.next_version),
        };
        Some(match overlaid {
            Some(overlaid) => StreamState::in_flight(overlaid, committed_next, hash),
            None => StreamState {
                standing: StreamVersions { committed_next, next: committed_next, in_flight: None },
                key: match live {
                    Some(found) => Some(found.key),
                    None => sealed.map(|head| StreamKey::Chosen(head.partition_key)),
                },
                hash,
                place: live.map(|found| found.place),
            },
        })
    }

    /// Releases the entries `applied` from the overlay once they are committed and in the index of `segment`.
    pub(crate) fn release_applied(&mut self, applied: &[PlannedEntry], segment: u64) {
        for planned in applied {
            assert!(planned.index > self.committed_index, "entry {} applied twice", planned.index);
            self.committed_index = planned.index;
            self.generated_in_flight.pop_front_if(|(index, _)| *index <= planned.index);
            // Drop the cached heads of streams that are new to the segment, so that the next append to such a stream
            // looks up its location in the segment's index.
            for event in planned.events.iter().filter(|event| !event.is_indexed_in(segment)) {
                self.overlay.release_head(event.stream_hash, planned.index);
            }
            for (hash, position) in &planned.terms.tags {
                self.overlay
                    .release_tag(*hash, planned.fields.first_sequence + u64::from(*position));
            }
            for event_id in planned.client_ids() {
                self.overlay.release_id(planned.fields.partition, event_id);
            }
        }
        self.overlay.evict_committed(self.committed_index);
    }

    pub(crate) fn committed_index(&self) -> u64 {
        self.committed_index
    }

    /// Asserts that the overlay has no uncommitted data. Called whenever nothing is in flight.
    pub(crate) fn assert_idle(&self) {
        assert!(self.overlay.has_no_ids(), "nothing is in flight, but the overlay has ids of it");
        let is_idle = || self.overlay.is_idle(self.committed_index);
        debug_assert!(is_idle(), "nothing is in flight, but the overlay has heads of it");
    }
}

impl StreamState {
    /// Creates the state of a stream whose last event is committed and indexed.
    fn committed(OverlaidHead { head, place, .. }: OverlaidHead, hash: u64) -> Self {
        let next = head.next_version;
        let standing = StreamVersions { committed_next: next, next, in_flight: None };
        Self { standing, key: Some(StreamKey::Chosen(head.partition_key)), hash, place }
    }

    fn in_flight(overlaid: OverlaidHead, committed_next: u64, hash: u64) -> Self {
        let OverlaidHead { head, index, place } = overlaid;
        let next = head.next_version;
        let standing = StreamVersions { committed_next, next, in_flight: Some(index) };
        Self { standing, key: Some(StreamKey::Chosen(head.partition_key)), hash, place }
    }
}

fn check_key(
    transaction: &Transaction,
    stream_id: &StreamId,
    stream: &StreamState,
) -> Result<(), PlanOutcome> {
    let got = transaction.partition_key;
    let is_same = |key: &StreamKey| match key {
        StreamKey::Default => transaction.has_default_key_of(stream_id),
        StreamKey::Chosen(key) => *key == got,
    };
    let Some(key) = stream.key.filter(|key| !is_same(key)) else { return Ok(()) };
    let error = AppendError::other_key(transaction, stream_id.detached(), key.resolve(stream_id));
    let StreamVersions { committed_next, in_flight, .. } = stream.standing;
    Err(match in_flight {
        Some(index) if committed_next == 0 => PlanOutcome::Held { index, error },
        Some(_) | None => PlanOutcome::Reply(Err(error)),
    })
}

fn check_version(
    transaction: &Transaction,
    stream_id: &StreamId,
    expected: ExpectedVersion,
    standing: StreamVersions,
) -> Result<(), PlanOutcome> {
    let partition_key = transaction.partition_key;
    let error = |current| AppendError::WrongVersion {
        current,
        expected,
        partition_key,
        stream_id: stream_id.detached(),
    };
    match check_expected(expected, standing) {
        VersionCheck::Met => Ok(()),
        VersionCheck::Refused { current } => Err(PlanOutcome::Reply(Err(error(current)))),
        VersionCheck::Held { current, index } => {
            Err(PlanOutcome::Held { index, error: error(current) })
        }
    }
}

/// Returns true if the transaction has a single event whose partition key and expected version match the stream's
/// in-flight head. The committed head then need not be looked up.
fn matches_head(attempt: &PlanAttempt<'_>, draft: &EventDraft, overlaid: &OverlaidHead) -> bool {
    let Transaction { partition_key, events, .. } = attempt.transaction;
    events.len() == 1
        && overlaid.head.partition_key == *partition_key
        && draft.expected.is_met_by(current_version(overlaid.head.next_version))
}

impl Planner {
    /// Assigns the log index, sequences and time to a transaction that has passed all checks, and builds its entry.
    pub(super) fn build_entry(
        &mut self,
        transaction: &Transaction,
        partition: PartitionId,
        events: SmallVec<PlannedEvent, 1>,
        now_ns: u64,
    ) -> PlannedEntry {
        let partition_key = transaction.partition_key;
        let drafts = &transaction.events;
        assert_eq!(drafts.len(), events.len(), "each event has its number");
        let count = u16::try_from(drafts.len()).expect("Transaction limits its event count");
        let salt = self.salts.as_mut().and_then(|salts| salts.next(transaction));
        let body_len = PlannedEntry::body_len(drafts, salt.map_or(0, |_| SALT_LEN));
        let append_time_ns = self.clock.next(now_ns);
        let index = self.next_index;
        self.next_index += 1;
        self.overlay.reserve(drafts.len());
        for (draft, event) in drafts.iter().zip(&events) {
            let PlannedEvent { version, stream_hash: hash, place, .. } = *event;
            let name = StreamName { partition: partition.get(), stream_id: &draft.stream_id, hash };
            let head = Head { next_version: version + 1, partition_key };
            self.overlay.set_head(name, OverlaidHead { head, index, place });
            if draft.id_origin == IdOrigin::Given {
                self.overlay.add_id(partition.get(), draft.event_id, index);
            }
        }
        if let Some(first) = events.first().filter(|_| !transaction.has_client_ids()) {
            self.generated_in_flight.push_back((index, first.id_hash));
        }
        let (first_sequence, hint) =
            (self.assign_sequences(partition, count), self.committed_index);
        let terms = index_terms(self.hash_seed, transaction, partition, append_time_ns);
        for (hash, position) in &terms.tags {
            self.overlay.add_tag(*hash, first_sequence + u64::from(*position));
        }
        PlannedEntry {
            index,
            terms,
            fields: EntryFields::transaction(partition.get(), count, first_sequence, hint),
            partition_key,
            append_time_ns,
            events,
            body_len,
            salt,
            drafts: Vec::new(),
        }
    }

    /// Returns the next sequence of a partition, including entries in flight.
    fn next_sequence(&self, partition: PartitionId) -> u64 {
        let slot = usize::from(partition.get() / self.bucket_count);
        *self.next_sequences.get(slot).expect("partitions are checked on arrival")
    }

    fn assign_sequences(&mut self, partition: PartitionId, count: u16) -> u64 {
        let slot = usize::from(partition.get() / self.bucket_count);
        let next = self.next_sequences.get_mut(slot).expect("partitions are checked on arrival");
        let first = *next;
        *next += u64::from(count);
        first
    }
}

fn index_terms(
    seed: u64,
    transaction: &Transaction,
    partition: PartitionId,
    append_time_ns: u64,
) -> IndexTerms {
    let Transaction { partition_key: key, events, .. } = transaction;
    let is_default = may_be_default_key(*key)
        && events.first().is_some_and(|it| transaction.has_default_key_of(&it.stream_id));
    let indexed = events.iter().map(|draft| IndexedFields {
        stream_id: draft.stream_id.as_bytes(),
        name: draft.event_name.as_bytes(),
        extensions: &draft.extensions,
        timestamp_ns: draft.timestamp_ns.unwrap_or(append_time_ns),
    });
    IndexTerms::new(seed, partition.get(), *key, is_default, indexed)
}

#[cfg(test)]
mod tests;
