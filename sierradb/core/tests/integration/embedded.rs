//! Tests the public API of the embedded database on real files.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::assert_matches;

use sierradb::internal::{Arrival, DefaultKey, Engine, EventDraft, IdOrigin};
use sierradb::limits::MAX_TIMESTAMP_NS;
use sierradb::{
    AppendError, CurrentVersion, Database, DatabaseOptions, Direction, EventData, EventName,
    ExpectedVersion, Extension, InvalidTransaction, KeyRule, NewEvent, ReadError, ReadRange,
    StreamId, Transaction,
};
use uuid::Uuid;

fn wait<T: Send>(future: impl Future<Output = T> + Send) -> T {
    sierradb_io::os::wait(future)
}

fn key_of(stream: &str) -> Uuid {
    sierradb_protocol::id::default_partition_key(stream.as_bytes())
}

fn event(stream: &str, expected: ExpectedVersion, payload: &[u8]) -> NewEvent {
    NewEvent {
        event_id: sierradb::id::uuid_v7_with_partition_hash(7),
        stream_id: StreamId::new(stream).unwrap(),
        stream_version: expected,
        event_name: "Happened".into(),
        timestamp: 1_729_247_400_000_000_000,
        payload: payload.to_vec(),
        metadata: vec![],
    }
}

fn one(stream: &str, expected: ExpectedVersion, payload: &[u8]) -> Transaction {
    let key = key_of(stream);
    Transaction::new(key, key, vec![event(stream, expected, payload)]).unwrap()
}

fn small() -> DatabaseOptions {
    DatabaseOptions { segment_size_bytes: 128 << 10, ..DatabaseOptions::default() }
}

fn user() -> StreamId {
    StreamId::new("user-123").unwrap()
}

fn payloads(db: &Database, stream: &StreamId) -> Vec<bytes::Bytes> {
    wait(db.load_stream(stream)).unwrap().into_iter().map(|event| event.payload).collect()
}

fn open_with_rule(dir: &std::path::Path, rule: KeyRule, count: u16) -> Database {
    let options = DatabaseOptions { partition_count: count, bucket_count: 1, ..small() };
    let (io, path, copy) = (sierradb_io::Io::os(), dir.to_owned(), options.clone());
    wait(async move { Engine::create_with_key_rule(&io, &path, copy, rule).await }).unwrap();
    options.open(dir).unwrap()
}

#[test]
fn append_load_and_follow_use_the_key_rule_unless_the_stream_has_its_whole_name_key() {
    for (rule, partitions) in [(KeyRule::Braces, 32), (KeyRule::Single, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let db = open_with_rule(dir.path(), rule, partitions);
        wait(db.begin_append(one("old-{7}", ExpectedVersion::Any, b"first"))).unwrap();
        for (name, key, count) in
            [("new-{7}", rule.key_of(b"new-{7}"), 1), ("old-{7}", key_of("old-{7}"), 2)]
        {
            let stream = StreamId::new(name).unwrap();
            let stored = wait(db.append(&stream, EventData::new("E", "x"))).unwrap();
            assert_eq!((stored.partition_key, payloads(&db, &stream).len()), (key, count));
            let mut follower = db.follow_stream(stream, key_of(name), 0);
            assert_eq!(wait(follower.next()).unwrap().partition_key, key);
        }
    }
}

#[test]
fn a_stream_id_takes_no_second_key() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with_rule(dir.path(), KeyRule::Braces, 32);
    let stream = StreamId::new("old-{7}").unwrap();
    wait(db.append(&stream, EventData::new("E", "x"))).unwrap();
    let second = wait(db.append_events(one("old-{7}", ExpectedVersion::Empty, b"y")));
    assert_matches!(second, Err(AppendError::KeyMismatch { .. }));
    assert_eq!(payloads(&db, &stream), ["x"]);
}

#[test]
fn the_key_rule_single_refuses_a_new_stream_with_another_key() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with_rule(dir.path(), KeyRule::Single, 1);
    let stored = wait(db.append_events(one("s", ExpectedVersion::Any, b"x")));
    assert_matches!(stored, Err(AppendError::KeyMismatch { .. }));
}

#[test]
fn a_retry_finds_generated_ids_that_are_still_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    for _ in 0..20 {
        let given = one("s", ExpectedVersion::Any, b"x");
        let draft = EventDraft { id_origin: IdOrigin::Assigned, ..given.events()[0].clone() };
        let generated = Transaction::from_drafts(key_of("s"), key_of("s"), vec![draft]).unwrap();
        let (first, retry) = (db.begin_append(generated), db.begin_append(given));
        assert_eq!((wait(first).unwrap().duplicate, wait(retry).unwrap().duplicate), (false, true));
    }
}

#[test]
fn an_appended_event_is_loaded_with_a_generated_id_and_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    assert!(payloads(&db, &user()).is_empty());

    let before_ns = sierradb_io::Io::os().clock().wall_ns();
    let event = EventData::new("Registered", "alice").with_metadata("trace");
    let result = wait(db.append(&user(), event)).unwrap();

    let [stored] = wait(db.load_stream(&user())).unwrap().try_into().unwrap();
    assert_eq!((stored.event_id, stored.stream_version), (result.events[0].event_id, 0));
    let fields = [stored.event_name, stored.payload, stored.metadata];
    assert_eq!(fields, ["Registered", "alice", "trace"]);
    assert!(stored.timestamp_ns >= before_ns);
}

#[test]
fn a_wrong_expected_version_stores_none_of_the_events() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let append = |expected, payloads: [&str; 2]| {
        wait(db.append_expecting(&user(), expected, payloads.map(|it| EventData::new("E", it))))
    };
    let result = append(ExpectedVersion::Empty, ["a", "b"]).unwrap();
    assert_eq!(result.stream_versions().collect::<Vec<_>>(), [0, 1]);

    for stale in [ExpectedVersion::Empty, ExpectedVersion::Exact(0), ExpectedVersion::Exact(2)] {
        let refused = append(stale, ["x", "y"]).unwrap_err();
        let at_1 = CurrentVersion::Current(1);
        assert_matches!(refused, AppendError::WrongVersion { current, .. } if current == at_1);
    }
    append(ExpectedVersion::Exact(1), ["c", "d"]).unwrap();
    assert_eq!(payloads(&db, &user()), ["a", "b", "c", "d"]);
}

#[test]
fn invalid_names_and_empty_appends_are_rejected() {
    let too_short = StreamId::new("").unwrap_err().to_string();
    assert!(too_short.starts_with("stream id must be between 1 and 255 bytes"), "{too_short}");

    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    for name in [String::new(), "n".repeat(256)] {
        let events = [EventData::new("Valid", "a"), EventData::new(name, "b")];
        let refused = wait(db.append_expecting(&user(), ExpectedVersion::Any, events)).unwrap_err();
        assert_matches!(refused, AppendError::Invalid(InvalidTransaction::EventName { .. }));
    }
    let refused = wait(db.append_expecting(&user(), ExpectedVersion::Any, []));
    assert_eq!(refused, Err(AppendError::Invalid(InvalidTransaction::Empty)));
    assert!(payloads(&db, &user()).is_empty());
}

#[test]
fn embedded_append_picks_the_same_default_partition_as_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let result = wait(db.append(&user(), EventData::new("E", "a"))).unwrap();
    // The server replies with this key and partition to `EAPPEND user-123 E`.
    assert_eq!(result.partition_key.to_string(), "7e124fe8-fe28-5398-bb95-53973100148f");
    assert_eq!(result.partition_id.get(), 21);
    let id = result.events[0].event_id;
    assert_eq!((id.get_version_num(), db.partition_of_key(id)), (7, result.partition_id));

    wait(db.append_events(one("user-123", ExpectedVersion::Exact(0), b"b"))).unwrap();
    assert_eq!(payloads(&db, &user()), ["a", "b"]);
}

#[test]
fn retried_append_is_deduplicated_after_the_database_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let event = EventData::new("E", "a").with_event_id(Uuid::from_u128(7));
    let append = |db: &Database| {
        wait(db.append_expecting(&user(), ExpectedVersion::Empty, [event.clone()])).unwrap()
    };
    let db = small().open(dir.path()).unwrap();
    let first = append(&db);
    wait(db.close());
    drop(db);

    let db = small().open(dir.path()).unwrap();
    assert_eq!(append(&db), sierradb::AppendResult { duplicate: true, ..first });
    wait(db.append(&user(), EventData::new("E", "b"))).unwrap();
    assert_eq!(payloads(&db, &user()), ["a", "b"]);
}

#[test]
fn load_stream_returns_a_whole_stream_that_exceeds_the_size_limit_of_one_read() {
    let dir = tempfile::tempdir().unwrap();
    let db = Database::open(dir.path()).unwrap();
    let payload = vec![7; sierradb::limits::DEFAULT_REPLY_MAX_BYTES / 2];
    for _ in 0..2 {
        wait(db.append(&user(), EventData::new("E", payload.clone()))).unwrap();
    }
    let events = wait(db.load_stream(&user())).unwrap();
    assert_eq!(events.iter().map(|event| event.stream_version).collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn appended_events_are_read_back_after_a_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let stream = StreamId::new("user-123").unwrap();
    let id = {
        let db = Database::open(dir.path()).unwrap();
        let result = wait(db.append_events(one("user-123", ExpectedVersion::Empty, b"a"))).unwrap();
        assert_eq!((result.first_partition_sequence, result.partition_id.get()), (0, 21));
        assert!(!result.duplicate);
        wait(db.close());
        result.events[0].event_id
    };
    let db = Database::open(dir.path()).unwrap();
    let partition = db.partition_of_key(key_of("user-123"));
    let found = wait(db.read_event(id)).unwrap().unwrap();
    assert_eq!((found.payload.as_ref(), found.stream_version), (b"a".as_ref(), 0));
    assert_eq!(wait(db.stream_version(partition, &stream)).unwrap(), Some(0));
    assert_eq!(db.partition_sequence(partition).unwrap(), Some(0));
    let refused = wait(db.append_events(one("user-123", ExpectedVersion::Empty, b"b")));
    assert_matches!(
        refused,
        Err(AppendError::WrongVersion { current: CurrentVersion::Current(0), .. })
    );
}

#[test]
fn forward_and_backward_scans_over_many_segments_return_every_event() {
    let dir = tempfile::tempdir().unwrap();
    let streams = ["s1", "s2", "s3", "orders", "my-stream", "é"];
    let count = 400u64;
    {
        let db = small().open(dir.path()).unwrap();
        for version in 0..count {
            let pending: Vec<_> = streams
                .iter()
                .map(|stream| {
                    let expected = match version.checked_sub(1) {
                        Some(last) => ExpectedVersion::Exact(last),
                        None => ExpectedVersion::Empty,
                    };
                    let payload = format!("{stream}-{version}-{}", "x".repeat(500));
                    db.begin_append(one(stream, expected, payload.as_bytes()))
                })
                .collect();
            for answer in pending {
                let result = wait(answer).unwrap();
                assert_eq!(result.events[0].stream_version, version);
            }
        }
        check(&db, &streams, count);
        assert!(db.stats().buckets.iter().any(|bucket| bucket.sealed > 0));
    } // dropped without close, like a crash
    let db = small().open(dir.path()).unwrap();
    check(&db, &streams, count);
    wait(db.close());
    drop(db);
    let db = small().open(dir.path()).unwrap();
    check(&db, &streams, count);
}

fn check(db: &Database, streams: &[&str], count: u64) {
    for name in streams {
        let partition = db.partition_of_key(key_of(name));
        let stream = StreamId::new(*name).unwrap();
        let all = wait(db.read_stream(partition, &stream, ReadRange::from(0, 10_000))).unwrap();
        assert!(!all.has_more);
        let versions: Vec<u64> = all.events.iter().map(|event| event.stream_version).collect();
        assert_eq!(versions, (0..count).collect::<Vec<_>>(), "{name}");
        for event in &all.events {
            let start = format!("{name}-{}-x", event.stream_version);
            assert!(event.payload.starts_with(start.as_bytes()));
        }
        let back = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 10_000) };
        let mut reversed = wait(db.read_stream(partition, &stream, back)).unwrap().events;
        reversed.reverse();
        assert_eq!(reversed, all.events);
        let page = ReadRange { start: 17, end: 20, ..ReadRange::from(0, 3) };
        let page = wait(db.read_stream(partition, &stream, page)).unwrap();
        assert_eq!((page.events.len(), page.has_more), (3, true));
        let last = all.events.last().unwrap();
        assert_eq!(wait(db.read_event(last.event_id)).unwrap().as_ref(), Some(last));
        let first = all.events.first().unwrap();
        assert_eq!(wait(db.read_event(first.event_id)).unwrap().as_ref(), Some(first));
        let sequence = db.partition_sequence(partition).unwrap().unwrap();
        let scanned =
            wait(db.read_partition(partition, ReadRange::from(0, 100_000))).unwrap().events;
        let sequences: Vec<u64> = scanned.iter().map(|event| event.partition_sequence).collect();
        assert_eq!(sequences, (0..=sequence).collect::<Vec<_>>());
    }
}

#[test]
fn subscription_receives_existing_events_and_then_newly_appended_events() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    for _ in 0..300 {
        wait(db.append_events(one("s1", ExpectedVersion::Any, b"x"))).unwrap();
    }
    let mut stream = db.follow_stream(StreamId::new("s1").unwrap(), key_of("s1"), 10);
    let mut all = db.follow_all(|_| 0);
    let append = async {
        for _ in 0..50 {
            db.append_events(one("s1", ExpectedVersion::Any, b"y")).await.unwrap();
            db.append_events(one("s2", ExpectedVersion::Any, b"y")).await.unwrap();
        }
    };
    let follow = async {
        for version in 10..350 {
            assert_eq!(stream.next().await.unwrap().stream_version, version);
        }
        let mut next = std::collections::BTreeMap::new();
        for _ in 0..400 {
            let event = all.next().await.unwrap();
            let expected = next.entry(event.partition_id).or_insert(0);
            assert_eq!(event.partition_sequence, *expected);
            *expected += 1;
        }
    };
    wait(futures_util::future::join(append, follow));
    wait(db.close());
    assert_matches!(wait(all.next()), Err(sierradb::ReadError::Closed));
}

#[test]
fn retry_with_the_same_ids_returns_the_original_result() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let transaction = one("orders", ExpectedVersion::Empty, b"paid");
    let first = wait(db.append_events(transaction.clone())).unwrap();
    let again = wait(db.append_events(transaction.clone())).unwrap();
    assert!(again.duplicate);
    assert_eq!(sierradb::AppendResult { duplicate: false, ..again }, first);
    let other = {
        let mut event = event("orders", ExpectedVersion::Any, b"other");
        event.event_id = first.events[0].event_id;
        let key = key_of("orders");
        Transaction::new(key, key, vec![event]).unwrap()
    };
    let refused = wait(db.append_events(other));
    assert_matches!(refused, Err(AppendError::Duplicate { .. }));
}

#[test]
fn duplicate_and_version_checks_take_an_in_flight_append_into_account() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let transaction = one("orders", ExpectedVersion::Empty, b"paid");
    let first = db.begin_append(transaction.clone());
    let retry = db.begin_append(transaction);
    let late = db.begin_append(one("orders", ExpectedVersion::Empty, b"late"));
    let (first, retry, late) = (wait(first).unwrap(), wait(retry).unwrap(), wait(late));
    assert_eq!(first.first_partition_sequence, retry.first_partition_sequence);
    assert_matches!(
        late,
        Err(AppendError::WrongVersion { current: CurrentVersion::Current(0), .. })
    );
}

#[test]
fn partition_watch_wakes_when_an_append_commits() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let partition = db.partition_of_key(key_of("orders"));
    let watch = db.watch(partition).unwrap();
    let pending = db.begin_append(one("orders", ExpectedVersion::Any, b"x"));
    assert_eq!(wait(watch.past(0)), 1);
    wait(pending).unwrap();
}

#[test]
fn reopening_with_a_different_partition_count_fails_and_names_the_setting() {
    let dir = tempfile::tempdir().unwrap();
    drop(small().open(dir.path()).unwrap());
    let other = DatabaseOptions { partition_count: 64, ..small() };
    // Retry while the directory is locked: the dropped database's tasks may take a moment to release the lock.
    let error = loop {
        match other.clone().open(dir.path()) {
            Err(sierradb::OpenError::Locked { .. }) => {}
            other => break other.unwrap_err(),
        }
    };
    assert_eq!(
        error.to_string(),
        "partition.count is 64 but the data directory was created with 32; it cannot be changed"
    );
}

#[test]
fn second_open_reports_that_the_directory_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let _db = small().open(dir.path()).unwrap();
    let error = small().open(dir.path()).unwrap_err();
    assert!(error.to_string().ends_with("is in use by another process"), "{error}");
}

#[test]
fn multi_stream_transaction_assigns_versions_and_sequences_in_event_order() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    let key = Uuid::from_u128(0x550e_8400_e29b_41d4_a716_4466_5544_0000);
    let draft = |stream: &str, expected| EventDraft {
        event_id: sierradb::id::uuid_v7_with_partition_hash(1),
        id_origin: IdOrigin::Assigned,
        stream_id: StreamId::new(stream).unwrap(),
        expected,
        event_name: EventName::new("E").unwrap(),
        timestamp_ns: None,
        payload: bytes::Bytes::from_static(b"p"),
        metadata: bytes::Bytes::new(),
        extensions: bytes::Bytes::new(),
    };
    let events = vec![
        draft("a", ExpectedVersion::Empty),
        draft("b", ExpectedVersion::Empty),
        draft("a", ExpectedVersion::Exact(0)),
    ];
    let result =
        wait(db.append_events(Transaction::from_drafts(key, key, events).unwrap())).unwrap();
    assert_eq!(result.stream_versions().collect::<Vec<_>>(), [0, 0, 1]);
    assert_eq!((result.first_partition_sequence, result.last_partition_sequence), (0, 2));
    let events = vec![draft("a", ExpectedVersion::Exact(1)), draft("b", ExpectedVersion::Empty)];
    let refused = wait(db.append_events(Transaction::from_drafts(key, key, events).unwrap()));
    assert_matches!(refused, Err(AppendError::WrongVersion { .. }));
    let partition = db.partition_of_key(key);
    assert_eq!(db.partition_sequence(partition).unwrap(), Some(2));
    let events = wait(db.read_partition(partition, ReadRange::from(0, 10))).unwrap().events;
    assert!(events.iter().all(|event| event.transaction_id == events[0].transaction_id));
}

#[test]
fn arrival_time_is_capped_at_the_maximum_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    let io = sierradb_io::Io::os();
    let db = wait(Engine::open_with(io.clone(), dir.path(), small())).unwrap();
    let key = DefaultKey::of(&StreamId::new("s").unwrap());
    let draft = EventDraft {
        event_id: sierradb::id::uuid_v7_with_partition_hash(1),
        id_origin: IdOrigin::Assigned,
        stream_id: StreamId::new("s").unwrap(),
        expected: ExpectedVersion::Empty,
        event_name: EventName::new("E").unwrap(),
        timestamp_ns: None,
        payload: bytes::Bytes::new(),
        metadata: bytes::Bytes::new(),
        extensions: bytes::Bytes::new(),
    };
    let transaction = Transaction::with_default_key(&key, vec![draft]).unwrap();
    let arrival = Arrival { now: io.clock().now(), wall_ns: u64::MAX };
    let stored = wait(db.begin_append_at(transaction, arrival)).unwrap();
    assert_eq!(stored.events[0].timestamp_ns, MAX_TIMESTAMP_NS);
    let read = wait(db.read_event(stored.events[0].event_id)).unwrap().unwrap();
    assert_eq!(read.timestamp_ns, MAX_TIMESTAMP_NS);
    wait(db.close());
}

#[test]
fn dropped_database_stops_writing_before_the_directory_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let options =
            DatabaseOptions { segment_size_bytes: 32 << 20, ..DatabaseOptions::default() };
        options.open(dir.path()).unwrap()
    };
    let count = |db: &Database| db.partition_sequence(db.partition_of_key(key_of("s"))).unwrap();
    for _ in 0..5 {
        let db = open();
        let append = |_| db.begin_append(one("s", ExpectedVersion::Any, &[7; 60_000]));
        let pending: Vec<_> = (0..900).map(append).collect();
        drop(db); // most appends are still queued
        let db = open();
        let found = count(&db);
        wait(sierradb_io::Io::os().sleep(std::time::Duration::from_millis(50)));
        wait(db.close());
        drop((db, pending));
        let db = open();
        assert_eq!(count(&db), found);
        wait(db.close());
    }
}

#[test]
fn transaction_is_rejected_if_its_partition_does_not_match_its_partition_key() {
    let dir = tempfile::tempdir().unwrap();
    let db = small().open(dir.path()).unwrap();
    // This key belongs to partition 21.
    let key = key_of("user-123");
    let events = || [event("user-123", ExpectedVersion::Any, b"a")];

    let mismatch = Transaction::new(key, Uuid::nil(), events()).err();
    assert_matches!(mismatch, Some(InvalidTransaction::SelectorMismatch { .. }));
    let refused = wait(db.append_events(Transaction::new(key, 20_u16, events()).unwrap()));
    let wrong = InvalidTransaction::WrongPartition { partition_key: key, expected: 21, found: 20 };
    let error = refused.unwrap_err();
    assert!(!error.is_retryable());
    assert_eq!(error, AppendError::Invalid(wrong));
    assert!(payloads(&db, &user()).is_empty());
}

#[test]
fn transaction_rejects_the_reserved_idempotency_key_extension() {
    let key = Extension::IdempotencyKey("order-1".into());
    let refused = one("user-123", ExpectedVersion::Any, b"a").with_extension(0, &key).err();
    assert_eq!(refused, Some(InvalidTransaction::Reserved { event: 0, what: "idempotency key" }));
}

#[test]
fn loading_a_stream_without_its_start_is_an_error() {
    use sierradb::internal::removal::{Removal, Targets};

    let dir = tempfile::tempdir().unwrap();
    let db = wait(Engine::open_with(sierradb_io::Io::os(), dir.path(), small())).unwrap();
    let events = ["a", "b", "c"].map(|it| EventData::new("E", it));
    wait(db.append_expecting(&user(), ExpectedVersion::Empty, events)).unwrap();
    wait(db.require_features(sierradb::internal::Feature::Trim.into())).unwrap();
    wait(db.record_feature(sierradb::internal::Feature::Trim)).unwrap();
    let partition = db.partition_of_key(key_of("user-123"));
    let bucket = partition.get() % db.bucket_count();
    for first_version in [1, 3] {
        let trim = Removal::Trim(Targets { partition, sequences: (0..first_version).collect() });
        let note = db.removal_note(bucket, &trim, bytes::Bytes::new(), ExpectedVersion::Any);
        wait(db.append_events(note)).unwrap();
        let trimmed = ReadError::Trimmed { stream_id: user(), first_version };
        assert_eq!(wait(db.load_stream(&user())), Err(trimmed));
    }
}
