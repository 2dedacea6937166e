use super::*;
use crate::base::limits::PARKED_MAX;

const LEASE_MS: u64 = 10_000;

fn at(seconds: u64) -> Mono {
    Mono(0) + Duration::from_secs(seconds)
}

fn deliver(cursor: &mut Cursor, end: u64, events: usize, now: Mono, repeats: Option<&Lease>) {
    cursor.lease =
        Some(Lease::new(1, "w", Batch { end, events, ..Batch::default() }, now, LEASE_MS, repeats));
}

#[test]
fn failure_count_resets_to_zero_only_after_the_cursor_advances_past_the_failed_batch() {
    let mut cursor = Cursor::at(0);
    deliver(&mut cursor, 3, 3, at(0), None);
    cursor.expire_lease(at(9));
    assert!(cursor.lease.is_some());
    cursor.expire_lease(at(10));
    assert_eq!((cursor.position.failures, cursor.position.has_failed_alone), (1, false));

    deliver(&mut cursor, 1, 1, at(10), None);
    cursor.expire_lease(at(20));
    assert_eq!((cursor.position.failures, cursor.position.has_failed_alone), (2, true));
    cursor.position.advance(2);
    assert_eq!((cursor.position.failures, cursor.position.has_failed_alone), (1, false));
    cursor.position.advance(3);
    assert_eq!(cursor.position, Position::at(3));
}

#[test]
fn rereading_a_batch_is_a_failed_delivery_only_once_its_first_lease_period_has_elapsed() {
    let mut cursor = Cursor::at(0);
    deliver(&mut cursor, 3, 3, at(0), None);
    let first = cursor.reclaim_lease(at(6)).unwrap();
    deliver(&mut cursor, 3, 3, at(6), Some(&first));
    cursor.expire_lease(at(12));
    assert_eq!((cursor.lease.is_some(), cursor.position.failures), (true, 0));
    assert_eq!(cursor.reclaim_lease(at(12)), None);
    assert_eq!(cursor.position.failures, 1);
}

#[test]
fn retrying_a_parked_stream_advances_its_position_but_not_the_main_position() {
    let mut cursor = Cursor::at(0);
    cursor.park(&Batch { end: 9, events: 9, ..Batch::default() }, "s", 2, 4, "why".into());
    assert_eq!((cursor.position.next, cursor.retryable_stream(at(0))), (5, None));
    cursor.position.advance(9);
    cursor.park_mut("s").unwrap().is_retrying = true;
    cursor
        .advance(&Batch { end: 7, events: 2, retry: Some(("s".into(), 4)), ..Batch::default() }, 7);
    let (_, park) = cursor.retryable_stream(at(0)).unwrap();
    assert_eq!((park.position.next, park.version, cursor.position.next), (7, 4, 9));
}

#[test]
fn the_expiry_of_a_skipped_retry_batch_is_no_failure_of_the_next_event() {
    let mut cursor = Cursor::at(0);
    cursor.park(&Batch { end: 9, events: 9, ..Batch::default() }, "s", 2, 4, "why".into());
    let batch = Batch { end: 5, events: 1, retry: Some(("s".into(), 3)), ..Batch::default() };
    cursor.lease = Some(Lease::new(1, "w", batch, at(0), LEASE_MS, None));
    *cursor.position_mut(Some("s")) = Position::at(5);
    cursor.expire_lease(at(10));
    assert_eq!(*cursor.position_mut(Some("s")), Position::at(5));
}

#[test]
fn passing_only_filtered_events_keeps_the_failures_of_the_next_event() {
    let (mut cursor, batch) =
        (Cursor::at(0), Batch { first: Some(4), end: 5, events: 1, ..Batch::default() });
    cursor.record_failure(&batch);
    cursor.record_failure(&batch);
    cursor.advance(&batch, 4);
    assert_eq!((cursor.position.next, cursor.position.failures), (4, 2));
}

#[test]
fn the_pause_of_revisit_begins_once_the_previous_round_is_over() {
    let (mut cursor, pause) = (Cursor::at(0), Duration::from_secs(5));
    let park =
        |cursor: &mut Cursor, stream| cursor.park(&Batch::default(), stream, 0, 0, String::new());
    park(&mut cursor, "a");
    park(&mut cursor, "b");
    assert_eq!([0, 4, 5].map(|it| cursor.revisit_parked(at(it), pause)), [false, false, true]);
    park(&mut cursor, "a");
    assert_eq!([6, 20].map(|it| cursor.revisit_parked(at(it), pause)), [false, false]);
    park(&mut cursor, "b");
    assert_eq!([21, 25, 26].map(|it| cursor.revisit_parked(at(it), pause)), [false, false, true]);
}

#[test]
fn a_failed_revisit_changes_no_saved_park_and_lets_the_main_track_catch_up() {
    let mut cursor = Cursor::at(0);
    cursor.park(&Batch::default(), "a", 0, 0, "why".into());
    cursor.park(&Batch::default(), "b", 0, 1, "why".into());
    cursor.take_changed_parks();
    assert!(cursor.revisit_parked(at(0), Duration::ZERO));
    assert_eq!(cursor.next_track(at(0), 9).as_deref(), Some("a"));
    let batch = Batch {
        first: Some(0),
        end: 1,
        events: 1,
        retry: Some(("a".into(), 1)),
        ..Batch::default()
    };
    cursor.advance(&batch, 0);
    cursor.record_failure(&batch);
    let reason = cursor.auto_park_reason(&batch, "a", None).unwrap();
    cursor.park(&batch, "a", 0, 0, reason);
    assert_eq!((cursor.take_changed_parks().len(), cursor.next_track(at(0), 9)), (0, None));
    cursor.position.advance(9);
    assert_eq!(cursor.next_track(at(0), 20).as_deref(), Some("b"));
}

#[test]
fn used_up_tries_park_a_stream_only_below_the_limit_of_parked_streams() {
    for (parked, expected) in [(PARKED_MAX - 1, Some("failed 1 tries")), (PARKED_MAX, None)] {
        let (mut cursor, batch) = (Cursor::at(0), Batch { end: 2, events: 1, ..Batch::default() });
        for stream in 0..parked {
            cursor.park(&batch, &stream.to_string(), 0, 0, String::new());
        }
        cursor.record_failure(&batch);
        assert_eq!(cursor.auto_park_reason(&batch, "new", NonZeroU32::new(1)).as_deref(), expected);
    }
}

#[test]
fn an_unparked_stream_does_not_inherit_the_failure_of_a_later_event() {
    let mut cursor = Cursor::at(0);
    cursor.park(&Batch::default(), "a", 0, 0, String::new());
    let batch = |first| Batch { first: Some(first), end: first + 1, events: 1, ..Batch::default() };
    cursor.record_delivery(&batch(2), false);
    cursor.record_failure(&batch(2));
    cursor.unpark("a");
    assert_eq!(cursor.auto_park_reason(&batch(1), "a", NonZeroU32::new(1)), None);
}

#[test]
fn a_tenant_takes_its_failures_along_and_bounds_its_parked_streams() {
    let mut cursor = Cursor::at(0);
    cursor.park(&Batch::default(), "@a/parked", 0, 0, String::new());
    cursor.park(&Batch::default(), "@a/", 0, 1, String::new());
    cursor.record_failure(&Batch { first: Some(2), end: 3, events: 1, ..Batch::default() });
    assert!(!cursor.isolate_tenant("plain", 3) && cursor.isolate_tenant("@a/x", 3));
    cursor.position.advance(9);

    let track = cursor.track_of("@a/y").unwrap().to_owned();
    assert_eq!(tenant_prefix_of(&track), Some("@a/"));
    assert_eq!(["@ab/y", "@a", "@a/"].map(|it| cursor.track_of(it)), [None, None, Some("@a/")]);
    assert_eq!(
        Vec::from_iter(cursor.positions().map(|it| (it.next, it.failures))),
        [(9, 0), (2, 1)]
    );
    assert_eq!(["@a/parked", "@a/", &track].map(|it| cursor.end_of(it)), [2, 2, 9]);
}

#[test]
fn a_tenant_that_fills_the_lane_leaves_places_for_the_others() {
    let mut cursor = Cursor::at(0);
    for stream in 0..PARKED_MAX {
        cursor.park(&Batch::default(), &format!("@a/{stream}"), 0, 0, String::new());
    }
    assert_eq!(["@a/new", "@b/new", "new"].map(|it| cursor.has_park_slot(it)), [false, true, true]);
}
