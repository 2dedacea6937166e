use std::assert_matches;

use sierradb_protocol::{CurrentVersion, ExpectedVersion};

use super::super::testing::{FakeView, PLACE, key};
use super::*;
use crate::base::transaction::{DefaultKey, NewEvent};
use crate::segment::testing::new_event;

struct PlannerFixture {
    planner: Planner,
    view: FakeView,
    next_id: u128,
}

impl PlannerFixture {
    /// Creates a planner over one stream that has `next_version` committed events.
    fn new(next_version: u64) -> Self {
        let start = PlanStart { last_index: 1, next_sequences: vec![0], last_append_time_ns: 0 };
        let view = FakeView { next_version, ..FakeView::default() };
        Self { planner: Planner::new(0, 1, 7, start), view, next_id: 100 }
    }

    /// Plans a transaction on the test stream, with one event per element of `expected`.
    fn plan(
        &mut self,
        partition_key: Uuid,
        expected: &[ExpectedVersion],
    ) -> Result<PlannedEntry, PlanOutcome> {
        let events: Vec<NewEvent> = expected
            .iter()
            .map(|expected| {
                self.next_id += 1;
                event(self.next_id, *expected)
            })
            .collect();
        let transaction = Transaction::new(partition_key, partition_key, events).unwrap();
        self.planner.plan(&transaction, (PartitionId::new(0), 0), None, &self.view, 0)
    }

    fn planned(&mut self, expected: ExpectedVersion) -> PlannedEntry {
        match self.plan(key(1), &[expected]) {
            Ok(planned) => planned,
            other => panic!("{other:?}"),
        }
    }
}

fn event(id: u128, expected: ExpectedVersion) -> NewEvent {
    NewEvent { stream_version: expected, ..new_event(id, "s", vec![]) }
}

fn version(planned: &PlannedEntry) -> u64 {
    planned.events[0].version
}

#[test]
fn an_append_matching_the_in_flight_head_needs_no_index_lookup() {
    let mut bench = PlannerFixture::new(3);
    assert_eq!(version(&bench.planned(ExpectedVersion::Exact(2))), 3);
    assert_eq!(bench.view.lookups.get(), 1);
    assert_eq!(version(&bench.planned(ExpectedVersion::Exact(3))), 4);
    assert_eq!(version(&bench.planned(ExpectedVersion::Any)), 5);
    assert_eq!(bench.view.lookups.get(), 1);
}

#[test]
fn a_committed_head_stays_cached_until_the_segment_changes() {
    let mut bench = PlannerFixture::new(3);
    let first = bench.planned(ExpectedVersion::Any);
    bench.planner.release_applied(&[first], PLACE.segment);
    let refusal = bench.plan(key(1), &[ExpectedVersion::Exact(2)]);
    let Err(PlanOutcome::Reply(Err(AppendError::WrongVersion { current, .. }))) = refusal else {
        panic!("{refusal:?}");
    };
    assert_eq!(current, CurrentVersion::Current(3));
    let second = bench.planned(ExpectedVersion::Exact(3));
    assert_eq!((version(&second), bench.view.lookups.get()), (4, 1));
    bench.planner.release_applied(&[second], PLACE.segment + 1);
    bench.planned(ExpectedVersion::Any);
    assert_eq!(bench.view.lookups.get(), 2, "that segment numbers its streams anew");
}

#[test]
fn a_conflict_with_an_in_flight_entry_is_reported_only_after_that_entry_commits() {
    let mut bench = PlannerFixture::new(0);
    let first = bench.planned(ExpectedVersion::Empty).index;
    let verdict = bench.plan(key(1), &[ExpectedVersion::Empty]);
    let Err(PlanOutcome::Held { index, error: AppendError::WrongVersion { current, .. } }) =
        verdict
    else {
        panic!("{verdict:?}");
    };
    assert_eq!((index, current), (first, CurrentVersion::Current(0)));
    let verdict = bench.plan(key(2), &[ExpectedVersion::Any]);
    let Err(PlanOutcome::Held { index, error: AppendError::KeyMismatch { expected, got, .. } }) =
        verdict
    else {
        panic!("{verdict:?}");
    };
    assert_eq!((index, expected, got), (first, key(1), key(2)));
}

#[test]
fn a_cluster_leader_reports_no_version_while_the_stream_has_an_entry_in_flight() {
    let mut bench = PlannerFixture::new(3);
    let log_end = PlanStart { last_index: 1, next_sequences: vec![3], last_append_time_ns: 0 };
    bench.planner.restart(log_end);
    let in_flight = bench.planned(ExpectedVersion::Any).index;
    let verdict = bench.plan(key(1), &[ExpectedVersion::Empty]);
    let Err(PlanOutcome::Held { index, error: AppendError::WrongVersion { current, .. } }) =
        verdict
    else {
        panic!("{verdict:?}");
    };
    assert_eq!((index, current), (in_flight, CurrentVersion::Current(3)));
}

#[test]
fn a_conflict_with_committed_events_is_rejected_immediately() {
    let mut bench = PlannerFixture::new(3);
    bench.planned(ExpectedVersion::Any);
    for expected in
        [&[ExpectedVersion::Empty] as &[_], &[ExpectedVersion::Any, ExpectedVersion::Empty]]
    {
        let verdict = bench.plan(key(1), expected);
        let Err(PlanOutcome::Reply(Err(AppendError::WrongVersion { current, .. }))) = verdict
        else {
            panic!("{verdict:?}");
        };
        assert_eq!(current, CurrentVersion::Current(2), "what is in flight is not shown");
    }
    let verdict = bench.plan(key(2), &[ExpectedVersion::Any]);
    assert_matches!(verdict, Err(PlanOutcome::Reply(Err(AppendError::KeyMismatch { .. }))));
}

#[test]
fn a_planned_entry_reports_a_segment_only_if_that_segment_indexes_all_its_streams() {
    let mut bench = PlannerFixture::new(3);
    for _ in 0..2 {
        let planned = bench.planned(ExpectedVersion::Any);
        assert_eq!(planned.indexed_segment(), Some(PLACE.segment));
        assert!(planned.events[0].is_indexed_in(PLACE.segment));
        assert!(!planned.events[0].is_indexed_in(PLACE.segment + 1));
    }
    let mut planned = bench.planned(ExpectedVersion::Any);
    let elsewhere = StreamLocation { segment: PLACE.segment + 1, ..PLACE };
    let event = planned.events[0];
    planned.events.push(PlannedEvent { place: Some(elsewhere), ..event });
    assert_eq!(planned.indexed_segment(), None);
    planned.events[1].place = None;
    assert_eq!(planned.indexed_segment(), None);
    let mut bench = PlannerFixture::new(0);
    for _ in 0..2 {
        let planned = bench.planned(ExpectedVersion::Any);
        assert_eq!(planned.indexed_segment(), None, "no index has it yet");
    }
}

#[test]
fn a_stream_with_a_default_key_accepts_only_the_key_derived_from_its_own_id() {
    let mut bench = PlannerFixture::new(3);
    bench.view.key = Some(StreamKey::Default);
    let [own, other] = ["s", "t"].map(|id| DefaultKey::of(&StreamId::new(id).unwrap()));
    let mut plan = |key: &DefaultKey| {
        bench.next_id += 1;
        let draft = EventDraft::try_from(event(bench.next_id, ExpectedVersion::Exact(2))).unwrap();
        let transaction = Transaction::with_default_key(key, vec![draft]).unwrap();
        bench.planner.plan(&transaction, (PartitionId::new(0), 0), None, &bench.view, 0)
    };
    let refusal = plan(&other);
    let Err(PlanOutcome::Reply(Err(AppendError::KeyMismatch { expected, got, .. }))) = refusal
    else {
        panic!("{refusal:?}");
    };
    assert_eq!((expected, got), (own.partition_key(), other.partition_key()));
    assert!(plan(&own).is_ok());
    let mut bench = PlannerFixture::new(3);
    bench.view.key = Some(StreamKey::Default);
    let chosen = bench.plan(own.partition_key(), &[ExpectedVersion::Any]);
    assert!(chosen.is_ok(), "the default key may be chosen, too");
}
