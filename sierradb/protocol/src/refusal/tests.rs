use super::*;
use crate::command::test_support::KEY;
use crate::limits::STREAM_ID_MAX_BYTES;

fn id() -> Uuid {
    Uuid::parse_str(KEY).unwrap()
}

fn wrong_version(current: CurrentVersion, expected: ExpectedVersion, stream: &str) -> String {
    let stream_id = StreamId::new(stream).unwrap();
    Refusal::WrongVersion { current, expected, partition_key: id(), stream_id }.to_string()
}

#[test]
fn redis_style_errors_have_the_documented_messages() {
    let rows = [
        (
            Refusal::NoPasswordConfigured,
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        ),
        (Refusal::WrongLogin, "WRONGPASS invalid username-password pair or user is disabled."),
        (Refusal::NotLoggedIn, "NOAUTH Authentication required."),
        (
            Refusal::HelloNotLoggedIn,
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ),
        (
            Refusal::SubscriberMode { command: "ESCAN" },
            "ERR Can't execute 'escan': only ESUB / EPSUB / EACK / EUNSUB / (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        ),
        (Refusal::NoClusterSupport, "ERR This instance has cluster support disabled"),
        (Refusal::NoSuchClient, "ERR No such client"),
        (Refusal::TooManyClients, "ERR max number of clients reached"),
        (Refusal::NestedMulti, "ERR MULTI calls can not be nested"),
        (Refusal::WithoutMulti { command: "EXEC" }, "ERR EXEC without MULTI"),
        (
            Refusal::NoWatch,
            "ERR WATCH is not supported: give the append an EXPECTED_VERSION instead",
        ),
        (
            Refusal::StrayPattern { pattern: Quoted::new(b"a*"), meant: Some(Quoted::new(b"b")) },
            "ERR pattern 'a*' matches no channel: the channels are es:stream:<id>, es:partition:<n> and es:all; did you mean 'b'?",
        ),
        (
            Refusal::PatternOption { pattern: Quoted::new(b"a") },
            "ERR pattern 'a' has an invalid option: use only from=0 or from=latest",
        ),
        (Refusal::Discarded, "EXECABORT Transaction discarded because of previous errors."),
        (
            Refusal::DiscardedFor { cause: "x".into() },
            "EXECABORT Transaction discarded because of: x",
        ),
        (
            Refusal::Internal { id: "7f".into() },
            "ERR internal error 7f: this is a bug; search the server log for this id",
        ),
    ];
    for (refusal, text) in rows {
        assert_eq!(format!("{} {refusal}", refusal.code()), text);
    }
}

#[test]
fn sierradb_specific_errors_have_the_documented_messages() {
    let partition = PartitionId::new(3);
    let rows = [
        (
            Refusal::DuplicateEvent { event_id: id(), partition, first: None },
            format!("DUPEVENT event id {KEY} is already used in partition 3 by a different event"),
        ),
        (
            Refusal::RepeatedEvent { event_id: id() },
            format!("DUPEVENT event id {KEY} appears twice in this transaction"),
        ),
        (
            NoSuchPartition { partition: PartitionId::new(42), count: 32 }.into(),
            "INVALIDARG partition 42 does not exist: this database has partitions 0 to 31".into(),
        ),
        (
            Refusal::TransactionTooLarge { size_bytes: 17_000_000, limit_bytes: 16_777_216 },
            "INVALIDARG transaction of 17000000 bytes exceeds the limit of 16777216 bytes: split it into smaller transactions, or store large data elsewhere and put a reference in the event".into(),
        ),
        (
            Refusal::TooManyEvents { count: 65_536, limit: 65_535 },
            "INVALIDARG 65536 events exceed the limit of 65535 per transaction: split the transaction".into(),
        ),
        (
            Refusal::NotInTransaction,
            "INVALIDARG MULTI accepts only appends with the same partition key: send other appends and commands outside MULTI (redis-py: pipeline(transaction=False)). An existing stream cannot change its key, so only new streams can be given a common PARTITION_KEY".into(),
        ),
        (
            Refusal::NoEventId,
            "INVALIDARG append.require_event_id is set: give each event an EVENT_ID, a new UUID that you reuse when you retry the request".into(),
        ),
        (
            Refusal::StrictVersioning { expected: ExpectedVersion::Any },
            "INVALIDARG strict versioning mode rejects EXPECTED_VERSION any: pass the version of the stream's last event, or empty for a new stream".into(),
        ),
        (
            Refusal::StrictVersioning { expected: ExpectedVersion::Exists },
            "INVALIDARG strict versioning mode rejects EXPECTED_VERSION exists: pass the version of the stream's last event, or empty for a new stream".into(),
        ),
        (
            Refusal::OtherPartitionKey { expected: id(), got: Uuid::nil() },
            format!(
                "INVALIDARG partition key must be the same for all events in a stream: expected {KEY}, got {}; use PARTITION_KEY {KEY}",
                Uuid::nil()
            ),
        ),
        (
            Refusal::TooManySubscriptions { limit: 1024 },
            "INVALIDARG too many subscriptions on this connection: the limit is 1024; end one with EUNSUB, or follow several streams or partitions with one ESUB or EPSUB".into(),
        ),
        (
            Refusal::CursorBehind { cursor: 3, acknowledged: 5 },
            "INVALIDARG cursor 3 is behind the acknowledged cursor 5".into(),
        ),
        (
            Refusal::CursorNotSent { cursor: 9, last_sent: Some(7) },
            "INVALIDARG cursor 9 was not sent yet: the last cursor sent is 7".into(),
        ),
        (
            Refusal::CursorNotSent { cursor: 9, last_sent: None },
            "INVALIDARG cursor 9 was not sent yet: no event has been sent".into(),
        ),
        (Refusal::NoSuchSubscription, "NOTFOUND subscription not found: it has ended or belongs to another connection".into()),
    ];
    for (refusal, text) in rows {
        assert_eq!(format!("{} {refusal}", refusal.code()), text);
    }
}

#[test]
fn a_duplicate_id_error_describes_the_stored_event() {
    let first = |differs| {
        Some(Box::new(FirstEvent {
            differs,
            stream_id: Quoted::new(b"orders"),
            stream_version: 4,
            partition_sequence: 17,
        }))
    };
    let partition = PartitionId::new(3);
    let text = |first| Refusal::DuplicateEvent { event_id: id(), partition, first }.to_string();
    let start = format!(
        "event id {KEY} is already used in partition 3 by a different event, version 4 of stream 'orders', sequence 17: "
    );
    let end = ". A retry must repeat the original request exactly; a new event needs a new id";
    assert_eq!(
        text(first(vec!["event name", "payload"])),
        format!("{start}the request differs in event name, payload{end}")
    );
    assert_eq!(
        text(first(vec![])),
        format!("{start}the request differs in the rest of its transaction{end}")
    );
}

#[test]
fn operational_errors_have_the_documented_messages() {
    let partition = PartitionId::new(3);
    let rows = [
        (
            Refusal::TooManyAppends { partition },
            "TRYAGAIN too many appends in flight for partition 3: nothing was written; retry",
        ),
        (
            Refusal::Outrun { partition },
            "TRYAGAIN a later append to partition 3 overtook this one: nothing was written; retry",
        ),
        (
            Refusal::TooManyQueued,
            "TRYAGAIN too many appends waiting for EXEC on this node: retry the transaction later",
        ),
        (
            Refusal::FeatureUnconfirmed { feature: "order", node: 2 },
            "TRYAGAIN the first use of the feature 'order' needs every node, and node 2 did not confirm; retry when it is up, or replace or remove it if it is lost",
        ),
        (
            Refusal::FeatureUnsupported { feature: "order", node: 2 },
            "INVALIDARG node 2 runs a release without the feature 'order'; upgrade all nodes first",
        ),
        (
            Refusal::FeatureNeedsPartitions { feature: "order" },
            "INVALIDARG the feature 'order' needs partition.count plus bucket.count to be at most 65535; use dump and import to move to a database with fewer partitions",
        ),
        (
            Refusal::OrderUnsettled { bucket: 1, cause: "I/O error".into() },
            "TRYAGAIN the order is not final, because appends to bucket 1 have no outcome: I/O error",
        ),
        (Refusal::ShuttingDown, "TRYAGAIN server is shutting down"),
        (
            Refusal::PartitionUnavailable,
            "CLUSTERDOWN partition unavailable: no leader or quorum is reachable, and nothing was written; retry later, and check the nodes with ECLUSTER STATUS",
        ),
        (
            Refusal::OutcomeUnknown,
            "TIMEOUT write operation timed out, its outcome is unknown: retry with the same EVENT_ID or write id, and the event will not be stored twice",
        ),
        (
            Refusal::DiskNearlyFull { free_bytes: 1, needed_bytes: 2 },
            "MISCONF disk is nearly full: 1 bytes free, 2 needed; appends are refused until space is freed",
        ),
        (
            Refusal::FileLimit,
            "MISCONF file size limit reached: appends are refused; raise the limit (ulimit -f) and \
             restart the server",
        ),
        (
            Refusal::Read { cause: "checksum mismatch in bucket 1 segment 7 at offset 48".into() },
            "READERR read error: checksum mismatch in bucket 1 segment 7 at offset 48",
        ),
        (
            Refusal::BucketReadOnly { bucket: 2, cause: "I/O error".into() },
            "WRITEERR bucket 2 is read-only after a disk error: I/O error; nothing was written. Check the disk, then restart the server",
        ),
    ];
    for (refusal, text) in rows {
        assert_eq!(format!("{} {refusal}", refusal.code()), text);
    }
}

#[test]
fn wrongver_reports_both_versions_and_the_full_stream_id() {
    use CurrentVersion::{Current, Empty};
    assert_eq!(
        wrong_version(Current(0), ExpectedVersion::Empty, "user-123"),
        format!(
            "current stream version is 0 but expected empty for partition key {KEY} and stream id user-123"
        )
    );
    let long = "x".repeat(STREAM_ID_MAX_BYTES);
    assert!(wrong_version(Empty, ExpectedVersion::Exists, &long).ends_with(&long));
    assert!(
        wrong_version(Empty, ExpectedVersion::Exact(4), "s").contains("is empty but expected 4")
    );
}

#[test]
fn ewrite_errors_have_the_expected_codes_and_messages() {
    let (partition, [a, b]) = (PartitionId::new(21), [b"a", b"b"].map(|id| Quoted::new(id)));
    let rows = [
        (
            Refusal::ConditionFailed {
                partition,
                sequence: 815,
                matched: "tag 'course:7'".into(),
                from: 812,
            },
            "WRONGVER event 815 of partition 21 has tag 'course:7': expected none from 812 on",
        ),
        (
            Refusal::BeyondEnd { partition, from: 900 },
            "INVALIDARG sequence 900 is beyond the end of partition 21",
        ),
        (
            Refusal::DifferentKeys { first: a.clone(), second: b },
            "INVALIDARG streams 'a' and 'b' have different keys, but a write has only one. Streams that change together must belong to one tenant, as @main/a and @main/b do. An existing stream cannot change its key, so write to such streams separately",
        ),
        (
            Refusal::ForeignKey { stream_id: a, expected: id(), got: Uuid::nil() },
            &format!("INVALIDARG stream 'a' belongs to key {KEY}, not {}", Uuid::nil()),
        ),
    ];
    for (refusal, text) in rows {
        assert_eq!(format!("{} {refusal}", refusal.code()), text);
    }
}
