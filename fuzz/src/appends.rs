//! Executes the appends of a fuzz script and records them in the model.

use futures_util::future::try_join_all;
use sierradb_io::Prng;
use sierradb_protocol::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_from};
use sim::history::{StreamKey, Submission, SubmittedEvent, VersionCheck};
use sim::oracle::ledger::OpId;
use sim::violation::CheckResult;
use sim::workload::checks::Oracle;
use sim::workload::client::Client;
use sim::workload::keyspace::KeyStreams;
use sim::workload::payload::payload;

use crate::disk_ops::pick;
use crate::script::{Append, Event, Expectation, StreamChoice};

/// The maximum number of concurrent appends, and of events per append. A fuzz script's further appends or events are
/// ignored.
const MAX_CONCURRENT: usize = 64;
/// Wall time of the first event id, in milliseconds since 1970.
const FIRST_ID_MS: u64 = 1_767_225_600_000;

/// Submits a fuzz script's appends through one simulated client.
pub(crate) struct Appends<'a> {
    pub(crate) world: &'a Oracle,
    pub(crate) client: &'a Client<'a>,
}

impl Appends<'_> {
    pub(crate) async fn submit_concurrently(
        &self,
        appends: impl IntoIterator<Item = &Append>,
    ) -> CheckResult {
        let submit = |append: &Append| {
            let events = [append.first].into_iter().chain(append.more.iter().copied());
            self.submit(append.home, events.take(MAX_CONCURRENT))
        };
        self.run(appends.into_iter().take(MAX_CONCURRENT).map(submit).collect()).await
    }

    /// Submits between 1 and 64 single-event appends concurrently.
    pub(crate) async fn submit_many(&self, count: u8, event: Event) -> CheckResult {
        let count = count % 64;
        self.run((0..=count).map(|nth| self.submit(nth, [event].into_iter())).collect()).await
    }

    pub(crate) async fn retry(&self, nth: u8) -> CheckResult {
        match self.earlier_op(nth) {
            Some(op) => self.client.append(op).await,
            None => Ok(()),
        }
    }

    /// Submits an append that reuses the event ids of an earlier one with different content.
    pub(crate) async fn submit_conflicting(&self, nth: u8) -> CheckResult {
        let Some(original) = self.earlier_op(nth) else { return Ok(()) };
        let op = {
            let mut ledger = self.world.ledger.borrow_mut();
            let number = ledger.op_count() as u64;
            let original = ledger.op(original).submission.clone();
            let mut draw = Prng::new(u64::from(nth));
            let submission =
                self.world.keyspace.conflicting_submission(&mut draw, &original, number);
            ledger.submit(submission)
        };
        self.client.append(op).await
    }

    pub(crate) fn stream(&self, place: StreamChoice) -> StreamKey {
        let home = self.pick_key(place.home);
        (home.partition, pick(&home.streams, place.stream).cloned().unwrap_or_default())
    }

    async fn run(&self, ops: Vec<OpId>) -> CheckResult {
        try_join_all(ops.into_iter().map(|op| self.client.append(op))).await.map(drop)
    }

    fn earlier_op(&self, nth: u8) -> Option<OpId> {
        usize::from(nth).checked_rem(self.world.ledger.borrow().op_count())
    }

    fn pick_key(&self, nth: u8) -> &KeyStreams {
        pick(&self.world.keyspace.keys, nth).expect("a run has at least one key")
    }

    /// Records an append in the reference model and returns the append's operation id.
    fn submit(&self, home: u8, events: impl Iterator<Item = Event>) -> OpId {
        let home = self.pick_key(home);
        let mut ledger = self.world.ledger.borrow_mut();
        let op = ledger.op_count() as u64;
        let mut drafts: Vec<SubmittedEvent> = Vec::new();
        for (nth, event) in (0..).zip(events) {
            let stream = pick(&home.streams, event.stream).cloned().unwrap_or_default();
            let before = drafts.iter().filter(|draft| draft.stream == stream).count() as u64;
            let next = ledger.version_floor(&(home.partition, stream.clone())) + before;
            drafts.push(SubmittedEvent {
                id: event_id(home, op, nth),
                stream,
                expected: expected(event.expected, next),
                name: "Happened".to_owned(),
                timestamp_ns: None,
                tags: Vec::new(),
                payload: payload(op, nth, event.payload_len()),
                metadata: payload(op, nth, usize::from(event.stream) % 3),
            });
        }
        let (partition, partition_key) = (home.partition, home.key.as_u128());
        ledger.submit(Submission { partition, partition_key, events: drafts })
    }
}

/// Returns a unique event id. Every third id has no embedded partition hash, like an id chosen by a client.
fn event_id(home: &KeyStreams, op: u64, nth: u64) -> u128 {
    let unique = (op << 16) | nth;
    if unique.is_multiple_of(3) {
        return u128::from(unique.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 64 | u128::from(unique);
    }
    let hash = uuid_to_partition_hash(home.key);
    uuid_v7_with_partition_hash_from(FIRST_ID_MS + op, 0, unique, hash).as_u128()
}

fn expected(expectation: Expectation, next: u64) -> VersionCheck {
    match expectation {
        Expectation::Any => VersionCheck::Any,
        Expectation::Exists => VersionCheck::Exists,
        Expectation::Empty => VersionCheck::Empty,
        Expectation::Right => next.checked_sub(1).map_or(VersionCheck::Empty, VersionCheck::Exact),
        Expectation::Ahead(by) => VersionCheck::Exact(next + u64::from(by)),
    }
}
