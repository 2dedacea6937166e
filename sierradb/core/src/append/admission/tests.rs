use std::assert_matches;

use bytes::Bytes;
use futures_util::FutureExt;
use sierradb_protocol::{EventName, ExpectedVersion, StreamId};
use uuid::Uuid;

use super::super::planner::PlanStart;
use super::super::testing::{FakeView, PLACE, key};
use super::*;
use crate::base::event::AppendResult;
use crate::base::transaction::{EventDraft, IdOrigin, NewEvent};
use crate::segment::testing::new_event;

fn start(last_index: u64) -> PlanStart {
    PlanStart { last_index, next_sequences: vec![last_index - 1], last_append_time_ns: 0 }
}

fn admission() -> Admission {
    let limits = AdmissionLimits { in_flight: 10, timeout: Duration::from_secs(1) };
    Admission::new(0, limits, Planner::new(0, 1, 7, start(1)), Health::Serving)
}

fn event(id: u128, stream: &str) -> NewEvent {
    new_event(id, stream, vec![])
}

fn submit(admission: &mut Admission, id: u128, expected: ExpectedVersion) -> PendingAppend {
    let event = NewEvent { stream_version: expected, ..event(id, "s") };
    let transaction = Transaction::new(key(1), key(1), vec![event]).unwrap();
    let job = AppendRequest { transaction, partition: PartitionId::new(0), begun: Mono(0) };
    admission.submit(job, &FakeView::default(), 0).0
}

/// Runs `work` and sends the replies that it collects.
fn with_replies(work: impl FnOnce(&mut ReplyBatch)) {
    let mut answers = ReplyBatch::default();
    work(&mut answers);
    answers.send();
}

fn take(admission: &mut Admission) -> usize {
    admission.take_batch().len()
}

fn is_refused(pending: PendingAppend) -> bool {
    matches!(pending.now_or_never(), Some(Err(AppendError::ReadOnly { .. })))
}

fn is_unknown(pending: PendingAppend) -> bool {
    matches!(pending.now_or_never(), Some(Err(AppendError::OutcomeUnknown { .. })))
}

#[test]
fn a_failed_sync_gives_started_writes_an_unknown_outcome_and_rejects_other_appends() {
    let mut admission = admission();
    let begun = submit(&mut admission, 11, ExpectedVersion::Any);
    let begun_again = submit(&mut admission, 11, ExpectedVersion::Any);
    let held = submit(&mut admission, 12, ExpectedVersion::Exact(5));
    assert_eq!(take(&mut admission), 1);
    assert!(admission.begin_write(2));
    let taken = submit(&mut admission, 13, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 1);
    let planned = submit(&mut admission, 14, ExpectedVersion::Any);
    let held_by_planned = submit(&mut admission, 15, ExpectedVersion::Exact(5));
    with_replies(|answers| admission.poison("a sync failed", Mono(0), answers));
    assert!(is_unknown(begun) && is_unknown(begun_again) && is_unknown(held));
    assert!(is_refused(taken) && is_refused(planned) && is_refused(held_by_planned));
    assert!(!admission.begin_write(3), "nothing is written any more");
    assert!(is_refused(submit(&mut admission, 16, ExpectedVersion::Any)));
}

#[test]
fn a_bucket_that_turns_read_only_commits_written_entries_and_rejects_other_appends() {
    let mut admission = admission();
    let written = submit(&mut admission, 11, ExpectedVersion::Any);
    let taken = submit(&mut admission, 12, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 2);
    let planned = submit(&mut admission, 13, ExpectedVersion::Any);
    let held = submit(&mut admission, 14, ExpectedVersion::Exact(9));
    with_replies(|answers| admission.set_read_only("no segment can be sealed", answers));
    assert!(is_refused(submit(&mut admission, 15, ExpectedVersion::Any)));
    assert!(admission.begin_write(2), "its disk is well");
    let mut applied = Vec::new();
    admission.take_committed(2, &mut applied);
    with_replies(|answers| admission.release_applied(&applied, PLACE.segment, answers));
    assert_matches!(written.now_or_never(), Some(Ok(_)));
    let full = Health::Full { free_bytes: 0, needed_bytes: 1 };
    with_replies(|answers| admission.reject_unwritten(start(2), full, answers));
    assert!(is_refused(taken) && is_refused(planned) && is_refused(held));
    admission.set_space_health(Health::Serving);
    assert!(admission.health().is_read_only() && admission.is_idle());
    assert!(is_refused(submit(&mut admission, 16, ExpectedVersion::Any)));
}

#[test]
fn freeing_space_stopping_or_closing_a_bucket_does_not_clear_its_sync_failure() {
    let mut admission = admission();
    with_replies(|answers| admission.poison("a sync failed", Mono(0), answers));
    let full = Health::Full { free_bytes: 0, needed_bytes: 1 };
    with_replies(|answers| admission.reject_unwritten(start(1), full, answers));
    admission.set_space_health(Health::Serving);
    with_replies(|answers| admission.set_read_only("no segment can be sealed", answers));
    with_replies(|answers| admission.close(answers));
    assert!(admission.health().is_poisoned());
}

#[test]
fn a_closing_bucket_still_rejects_appends_after_its_disk_fills_and_is_freed() {
    let mut admission = admission();
    let taken = submit(&mut admission, 11, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 1);
    with_replies(|answers| admission.close(answers));
    let full = Health::Full { free_bytes: 0, needed_bytes: 1 };
    with_replies(|answers| admission.reject_unwritten(start(1), full, answers));
    assert_matches!(taken.now_or_never(), Some(Err(AppendError::Closing)));
    admission.set_space_health(Health::Serving);
    let late = submit(&mut admission, 12, ExpectedVersion::Any);
    assert_matches!(late.now_or_never(), Some(Err(AppendError::Closing)));
}

fn commit(admission: &mut Admission, index: u64) {
    let mut applied = Vec::new();
    assert!(admission.begin_write(index));
    admission.take_committed(index, &mut applied);
    with_replies(|answers| admission.release_applied(&applied, PLACE.segment, answers));
}

#[test]
fn reusing_an_in_flight_event_id_succeeds_for_a_retry_and_fails_for_another_event() {
    let mut admission = admission();
    let first = submit(&mut admission, 11, ExpectedVersion::Any);
    let retry = submit(&mut admission, 11, ExpectedVersion::Any);
    let other = Transaction::new(key(1), key(1), vec![event(11, "t")]).unwrap();
    let job = AppendRequest { transaction: other, partition: PartitionId::new(0), begun: Mono(0) };
    let other = admission.submit(job, &FakeView::default(), 0).0;
    assert_eq!(take(&mut admission), 1);
    commit(&mut admission, 2);
    let first = first.now_or_never().unwrap().unwrap();
    let again = AppendResult { duplicate: true, ..first };
    assert_eq!(retry.now_or_never(), Some(Ok(again)));
    let refused = AppendError::Duplicate { event_id: Uuid::from_u128(11), partition_id: 0 };
    assert_eq!(other.now_or_never(), Some(Err(refused)));
}

#[test]
fn a_retry_of_a_just_committed_entry_waits_until_the_entry_is_indexed() {
    let mut admission = admission();
    let first = submit(&mut admission, 11, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 1);
    assert!(admission.begin_write(2));
    let mut applied = Vec::new();
    admission.take_committed(2, &mut applied);
    let retry = submit(&mut admission, 11, ExpectedVersion::Any);
    let view = FakeView::default();
    with_replies(|answers| {
        let wakeups = admission.replan_waiting(&view, 0, answers);
        assert_eq!(wakeups, Wakeups::default(), "nothing to read");
    });
    assert_eq!((admission.waiting_count(), admission.take_lookups(2).len()), (1, 0));
    with_replies(|answers| admission.release_applied(&applied, PLACE.segment, answers));
    assert_matches!(first.now_or_never(), Some(Ok(_)));
    with_replies(|answers| {
        admission.replan_waiting(&view, 0, answers);
    });
    assert_eq!(admission.waiting_count(), 0, "it is judged by what is committed");
    drop(retry);
}

#[test]
fn a_leader_that_steps_down_rejects_waiting_appends() {
    let mut admission = admission();
    let _first = submit(&mut admission, 11, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 1);
    assert!(admission.begin_write(2));
    admission.take_committed(2, &mut Vec::new());
    let retry = submit(&mut admission, 11, ExpectedVersion::Any);
    assert_eq!(admission.waiting_count(), 1);
    with_replies(|answers| admission.step_down(answers));
    assert_eq!(retry.now_or_never(), Some(Err(AppendError::NotLeader { bucket_id: 0 })));
}

#[test]
fn entries_synced_before_a_disk_failure_are_still_acknowledged() {
    let mut admission = admission();
    let first = submit(&mut admission, 11, ExpectedVersion::Any);
    let retry = submit(&mut admission, 11, ExpectedVersion::Any);
    let second = submit(&mut admission, 12, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 2);
    assert!(admission.begin_write(3));
    let mut applied = Vec::new();
    admission.take_committed(2, &mut applied);
    with_replies(|answers| admission.poison("a sync failed", Mono(0), answers));
    with_replies(|answers| admission.release_applied(&applied, PLACE.segment, answers));
    assert_matches!(first.now_or_never(), Some(Ok(_)));
    assert_matches!(retry.now_or_never(), Some(Ok(AppendResult { duplicate: true, .. })));
    assert_matches!(second.now_or_never(), Some(Err(AppendError::OutcomeUnknown { .. })));
}

#[test]
fn a_rolled_back_append_stays_rejected_when_its_log_index_is_reused() {
    let mut admission = admission();
    let refused = submit(&mut admission, 11, ExpectedVersion::Any);
    let full = Health::Full { free_bytes: 0, needed_bytes: 1 };
    with_replies(|answers| admission.reject_unwritten(start(1), full, answers));
    admission.set_space_health(Health::Serving);
    let stored = submit(&mut admission, 12, ExpectedVersion::Any);
    assert_eq!(take(&mut admission), 1);
    commit(&mut admission, 2);
    assert_matches!(stored.now_or_never(), Some(Ok(_)));
    assert_matches!(refused.now_or_never(), Some(Err(AppendError::DiskFull { .. })));
}

#[test]
fn a_pending_append_does_not_retain_the_receive_buffer() {
    let received = Bytes::from(b"streamNamemetapayload, and megabytes of others".to_vec());
    let draft = |id, id_origin, expected| EventDraft {
        event_id: Uuid::from_u128(id),
        id_origin,
        stream_id: StreamId::from_bytes(received.slice(..6)).unwrap(),
        expected,
        event_name: EventName::from_bytes(received.slice(6..10)).unwrap(),
        timestamp_ns: None,
        payload: received.slice(14..21),
        metadata: received.slice(10..14),
        extensions: Bytes::new(),
    };
    let limits = AdmissionLimits { in_flight: 2, timeout: Duration::from_secs(1) };
    let mut admission = Admission::new(0, limits, Planner::new(0, 1, 7, start(1)), Health::Serving);
    let mut pending = Vec::new();
    let appends = [
        (IdOrigin::Assigned, ExpectedVersion::Any), // planned, and cannot be retried
        (IdOrigin::Assigned, ExpectedVersion::Empty), // refused once the first is committed
        (IdOrigin::Given, ExpectedVersion::Any),    // kept for a retry
        (IdOrigin::Given, ExpectedVersion::Any),    // waits for room
    ];
    for (id, (id_origin, expected)) in (11..).zip(appends) {
        let events = vec![draft(id, id_origin, expected)];
        let transaction = Transaction::from_drafts(key(1), key(1), events).unwrap();
        let job = AppendRequest { transaction, partition: PartitionId::new(0), begun: Mono(0) };
        pending.push(admission.submit(job, &FakeView::default(), 0).0);
        assert!(received.is_unique(), "append {id} still holds a part of it");
    }
    assert_eq!((take(&mut admission), admission.waiting_count()), (2, 1));
    commit(&mut admission, 3);
    let answers = pending.into_iter().map(FutureExt::now_or_never).collect::<Vec<_>>();
    assert_matches!(
        answers.as_slice(),
        [Some(Ok(_)), Some(Err(AppendError::WrongVersion { .. })), Some(Ok(_)), None]
    );
}

#[test]
fn dropping_the_admission_fails_all_pending_appends() {
    let mut admission = admission();
    let planned = submit(&mut admission, 11, ExpectedVersion::Any);
    let held = submit(&mut admission, 12, ExpectedVersion::Exact(5));
    drop(admission);
    assert!(is_unknown(planned) && is_unknown(held));
}

#[test]
fn the_writer_is_woken_only_when_its_queue_becomes_non_empty() {
    let mut admission = admission();
    let wakes_writer = |admission: &mut Admission, id| {
        let transaction = Transaction::new(key(1), key(1), vec![event(id, "s")]).unwrap();
        let job = AppendRequest { transaction, partition: PartitionId::new(0), begun: Mono(0) };
        admission.submit(job, &FakeView::default(), 0).1.writer
    };
    assert!(wakes_writer(&mut admission, 11));
    assert!(!wakes_writer(&mut admission, 12));
    assert_eq!(take(&mut admission), 2);
    assert!(wakes_writer(&mut admission, 13));
}

#[test]
fn waiting_append_tasks_are_woken_even_if_their_replies_are_dropped_unsent() {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake};

    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let mut admission = admission();
    let mut first = pin!(submit(&mut admission, 11, ExpectedVersion::Any));
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&woken));
    assert!(first.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    assert_eq!(take(&mut admission), 1);
    assert!(admission.begin_write(2));
    let (mut applied, mut answers) = (Vec::new(), ReplyBatch::default());
    admission.take_committed(2, &mut applied);
    admission.release_applied(&applied, PLACE.segment, &mut answers);
    assert!(!woken.0.load(Ordering::Relaxed), "not under the lock");
    drop(answers);
    assert!(woken.0.load(Ordering::Relaxed));
}
