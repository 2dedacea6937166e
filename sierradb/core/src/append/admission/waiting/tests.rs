use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt;
use sierradb_protocol::Selector;
use uuid::Uuid;

use super::*;
use crate::append::admission::AdmissionLimits;
use crate::append::health::Health;
use crate::append::overlay::{Head, StreamName};
use crate::append::planner::conditions::{ConditionSearch, SearchOutcome};
use crate::append::planner::{PlanStart, Planner};
use crate::base::transaction::Transaction;
use crate::index::lookup::FoundStream;
use crate::segment::testing::new_event;

/// A fake committed state with `last` sealed segments. Looking up an event id needs a disk read if the id is at most
/// `100 * last`.
struct FakeSealedView {
    last: Cell<u64>,
}

impl CommittedView for FakeSealedView {
    fn live_stream(&self, _name: StreamName<'_>) -> Option<FoundStream> {
        None
    }

    fn live_candidates(&self, _event_id: Uuid) -> Vec<(u64, u64)> {
        Vec::new()
    }

    fn committed_end(&self, _partition: PartitionId) -> u64 {
        0
    }

    fn live_lacks_tag(
        &self,
        _partition: PartitionId,
        _hash: u64,
        _sequences: std::ops::Range<u64>,
    ) -> bool {
        false
    }

    fn last_sealed(&self) -> u64 {
        self.last.get()
    }

    fn sealed_lacks_event(&self, event_id: Uuid) -> bool {
        event_id.as_u128() > 100 * u128::from(self.last.get())
    }

    fn sealed_head(&self, _name: StreamName<'_>, _key: Uuid) -> Option<Option<Head>> {
        Some(None)
    }
}

fn view() -> FakeSealedView {
    FakeSealedView { last: Cell::new(1) }
}

fn admission(in_flight: usize) -> Admission {
    let start = PlanStart { last_index: 1, next_sequences: vec![0, 0], last_append_time_ns: 0 };
    let limits = AdmissionLimits { in_flight, timeout: Duration::from_secs(1) };
    Admission::new(0, limits, Planner::new(0, 1, 7, start), Health::Serving)
}

/// Submits an append of event `id`, with a start time of `id` milliseconds.
fn submit(
    admission: &mut Admission,
    view: &FakeSealedView,
    id: u128,
    partition: u16,
) -> PendingAppend {
    let event = new_event(id, "s", vec![]);
    let key = Uuid::from_u128(partition.into());
    let transaction = Transaction::new(key, key, vec![event]).unwrap();
    let begun = Mono(u64::try_from(id).unwrap() * 1_000_000);
    let job = AppendRequest { transaction, partition: PartitionId::new(partition), begun };
    admission.submit(job, view, 0).0
}

fn resume(admission: &mut Admission, view: &FakeSealedView) -> Wakeups {
    let mut answers = ReplyBatch::default();
    let wakes = admission.replan_waiting(view, 0, &mut answers);
    answers.send();
    wakes
}

/// Completes all pending disk reads with "not found", except the read for event id `hangs`. Returns the number of reads
/// that were pending.
fn read(admission: &mut Admission, view: &FakeSealedView, hangs: u128) -> usize {
    let needs = admission.take_lookups(10);
    let count = needs.len();
    for need in needs.into_iter().filter(|need| !need.2.ids.contains(&Uuid::from_u128(hangs))) {
        let ids = need.2.ids.iter().map(|id| (*id, None)).collect();
        let facts =
            LookupResults { through_segment: view.last_sealed(), ids, ..LookupResults::default() };
        admission.complete_lookup(need, Ok(facts), &mut ReplyBatch::default());
    }
    count
}

#[test]
fn appends_queued_behind_a_stalled_append_proceed_once_it_times_out() {
    let (mut admission, view) = (admission(10), view());
    let appends = [1, 50, 99].map(|id| submit(&mut admission, &view, id, 0));
    assert_eq!(read(&mut admission, &view, 1), 3);
    assert_eq!(resume(&mut admission, &view), Wakeups::default());
    assert_eq!(admission.in_flight_count(), 0, "the first one is missing");
    let mut answers = ReplyBatch::default();
    admission.expire_overdue(Mono(1_020_000_000), &mut answers); // only the first append times out
    answers.send();
    assert!(resume(&mut admission, &view).writer);
    assert_eq!((admission.waiting_count(), admission.in_flight_count()), (0, 2));
    drop(appends);
}

#[test]
fn queued_appends_repeat_their_finished_disk_reads_after_a_segment_is_sealed() {
    let (mut admission, view) = (admission(10), view());
    let appends = [1, 2, 3].map(|id| submit(&mut admission, &view, id, 0));
    assert_eq!(read(&mut admission, &view, 1), 3);
    view.last.set(2);
    assert!(resume(&mut admission, &view).reader);
    assert_eq!(read(&mut admission, &view, 0), 2, "the first one is still being read for");
    drop(appends);
}

#[test]
fn queued_appends_repeat_disk_reads_that_overlapped_the_sealing_of_a_segment() {
    let (mut admission, view) = (admission(10), view());
    let appends = [1, 2, 3].map(|id| submit(&mut admission, &view, id, 0));
    let needs = admission.take_lookups(10);
    view.last.set(2);
    assert!(!resume(&mut admission, &view).reader, "all are being read for");
    for need in needs {
        let facts = LookupResults { through_segment: 1, ..LookupResults::default() };
        admission.complete_lookup(need, Ok(facts), &mut ReplyBatch::default());
    }
    assert!(resume(&mut admission, &view).reader);
    assert_eq!(read(&mut admission, &view, 0), 3);
    assert!(resume(&mut admission, &view).writer);
    assert_eq!((admission.waiting_count(), admission.in_flight_count()), (0, 3));
    drop(appends);
}

#[test]
fn a_retry_repeats_its_id_lookup_if_a_segment_is_sealed_while_the_original_commits() {
    let (mut admission, view) = (admission(10), view());
    let appends = [1, 1].map(|id| submit(&mut admission, &view, id, 0));
    let mut needs = admission.take_lookups(10);
    let late = needs.pop().unwrap();
    let facts = || {
        let ids = [(Uuid::from_u128(1), None)].into();
        LookupResults { through_segment: 1, ids, ..LookupResults::default() }
    };
    admission.complete_lookup(needs.pop().unwrap(), Ok(facts()), &mut ReplyBatch::default());
    assert!(resume(&mut admission, &view).writer);
    assert_eq!(admission.take_batch().len(), 1);
    assert!(admission.begin_write(2));
    let mut applied = Vec::new();
    admission.take_committed(2, &mut applied);
    admission.complete_lookup(late, Ok(facts()), &mut ReplyBatch::default());
    assert_eq!(resume(&mut admission, &view), Wakeups::default(), "the index does not show it yet");
    view.last.set(2);
    admission.release_applied(&applied, 1, &mut ReplyBatch::default());
    assert!(resume(&mut admission, &view).reader);
    assert_eq!(admission.take_lookups(10).len(), 1);
    drop(appends);
}

#[test]
fn sealing_a_segment_can_make_a_queued_append_need_a_disk_read() {
    let (mut admission, view) = (admission(10), view());
    let appends = [1, 101, 102].map(|id| submit(&mut admission, &view, id, 0));
    assert_eq!(read(&mut admission, &view, 1), 1);
    view.last.set(2);
    assert!(resume(&mut admission, &view).reader);
    assert_eq!(read(&mut admission, &view, 0), 2, "those behind");
    drop(appends);
}

#[test]
fn an_append_waiting_for_a_disk_read_blocks_only_its_own_partition() {
    let (mut admission, view) = (admission(10), view());
    let cold = submit(&mut admission, &view, 1, 0);
    let behind = submit(&mut admission, &view, 101, 0); // needs no read
    let other = submit(&mut admission, &view, 102, 1);
    assert_eq!((admission.waiting_count(), admission.in_flight_count()), (2, 1));
    drop((cold, behind, other));
}

#[test]
fn new_appends_queue_behind_appends_waiting_for_capacity() {
    let (mut admission, view) = (admission(1), view());
    let first = submit(&mut admission, &view, 101, 0);
    let second = submit(&mut admission, &view, 102, 0);
    admission.limits.in_flight = 2;
    let third = submit(&mut admission, &view, 103, 1);
    assert_eq!((admission.waiting_count(), admission.in_flight_count()), (2, 1));
    assert!(second.now_or_never().is_none());
    drop((first, third));
}

#[test]
fn a_condition_that_needs_no_further_search_does_not_hold_back_the_others() {
    let need = |conditions: &[usize], start| {
        let search = ConditionSearch {
            selector: Selector::new(),
            key: sierradb_protocol::Key::Uuid(Uuid::nil()),
            start,
        };
        let searches = conditions.iter().map(|nth| (*nth, search.clone())).collect();
        LookupRequest { searches, ..LookupRequest::default() }
    };
    let mut admission = admission(10);
    let _append = submit(&mut admission, &view(), 1, 0);
    let waiting = &mut admission.waiting[0];
    waiting.request_lookup(need(&[0, 1], 0));
    let searches = [0, 1].map(|nth| (nth, SearchOutcome::ClearUntil(50))).into();
    waiting.results = Some(LookupResults { searches, ..LookupResults::default() });
    // The tags in memory have ruled out the remaining events for condition 0.
    waiting.request_lookup(need(&[1], 50));
    assert_eq!(admission.take_lookups(1)[0].2.searches, need(&[0, 1], 50).searches);
}
