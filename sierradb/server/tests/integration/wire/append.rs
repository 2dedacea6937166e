//! EAPPEND and EMAPPEND.

use std::assert_matches;

use sierradb_protocol::Value;
use uuid::Uuid;

use crate::resp::{Client, Fields, get, integer, request};
use crate::simulated::{assert_shares_syncs, simulate};
use crate::wire::harness::{TINY_SEGMENTS, TestServer, connected, connected_with};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

fn stored(client: &mut Client, stream: &str) -> usize {
    client.call(&format!("ESCAN {stream} - + COUNT 1000")).list("events").len()
}

#[test]
fn an_append_returns_the_events_position_in_resp2_and_resp3() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.raw(&request(&[
        b"EAPPEND",
        b"user-123",
        b"UserCreated",
        b"EVENT_ID",
        KEY.as_bytes(),
        b"TIMESTAMP",
        b"1729247400000",
    ]));
    client.expect_bytes(
        b"*12\r\n+event_id\r\n+550e8400-e29b-41d4-a716-446655440000\r\n+partition_key\r\n\
          +7e124fe8-fe28-5398-bb95-53973100148f\r\n+partition_id\r\n:21\r\n+partition_sequence\r\n:0\r\n\
          +stream_version\r\n:0\r\n+timestamp\r\n:1729247400000\r\n",
    );
    client.call("HELLO 3");
    let Value::Map(entries) = client.call("EAPPEND user-123 B") else { panic!("no map") };
    assert_eq!(entries.len(), 6);
    assert_eq!(
        client.refused("EAPPEND user-123 C EXPECTED_VERSION empty"),
        "WRONGVER current stream version is 1 but expected empty for partition key \
         7e124fe8-fe28-5398-bb95-53973100148f and stream id user-123"
    );
}

#[test]
fn the_append_examples_of_the_readme_work() {
    let (_server, mut client) = connected();
    for line in [
        r#"EAPPEND user-123 UserRegistered PAYLOAD '{"email":"alice@example.com","name":"Alice"}'"#,
        r#"EAPPEND user-123 EmailVerified PAYLOAD '{"timestamp":"2024-10-18T10:30:00Z"}'"#,
        r#"EAPPEND my-stream UserCreated PAYLOAD '{"name":"john"}' METADATA '{"source":"api"}'"#,
        "EAPPEND orders OrderPlaced EVENT_ID 550e8400-e29b-41d4-a716-446655440000 EXPECTED_VERSION empty",
    ] {
        client.store(line);
    }
    let found = client.call(&format!("EGET {KEY}"));
    assert_eq!(found.string("event_name"), "OrderPlaced");
    assert_eq!(client.call("ESVER user-123"), Value::Integer(1));
    let both = format!(
        r#"EMAPPEND {KEY} stream1 EventA PAYLOAD '{{"data":"value1"}}' stream2 EventB PAYLOAD '{{"data":"value2"}}'"#
    );
    let reply = client.call(&both);
    assert_eq!(reply.int("partition_id"), 25);
    assert_eq!(reply.int("last_partition_sequence"), 1);
    let streams: Vec<_> =
        reply.list("events").iter().map(|event| event.string("stream_id")).collect();
    assert_eq!(streams, ["stream1", "stream2"]);
    assert_eq!(
        client.refused("EAPPEND orders order-456 OrderCreated PAYLOAD x"),
        "INVALIDARG unknown option 'OrderCreated' for EAPPEND: expected EVENT_ID, KEY, PARTITION_KEY, \
         EXPECTED_VERSION, TIMESTAMP, PAYLOAD or METADATA (an event name with spaces needs quotes); one stream id \
         comes first, then one event name: EAPPEND 'order-456' 'OrderCreated', or EAPPEND 'orders' 'order-456 OrderCreated'"
    );
}

#[test]
fn refused_transaction_stores_no_events_and_consumes_no_sequences() {
    let (_server, mut client) = connected();
    let long = "n".repeat(300);
    for refused in [
        format!("EMAPPEND {KEY} z1 A z2 {long}"),
        format!("EMAPPEND {KEY} z1 E EVENT_ID bad"),
        format!("EMAPPEND {KEY} z1 E EXPECTED_VERSION bad PAYLOAD p"),
        format!("EMAPPEND {KEY} z1 A z2 B EXPECTED_VERSION exists"),
    ] {
        let text = client.refused(&refused);
        assert!(text.starts_with("INVALIDARG ") || text.starts_with("WRONGVER "), "{text}");
    }
    assert_eq!(client.call(&format!("ESVER z1 PARTITION_KEY {KEY}")), Value::Null);
    assert_eq!(client.call(&format!("EPSEQ {KEY}")), Value::Null);
    let next = client.call(&format!("EAPPEND z1 A PARTITION_KEY {KEY}"));
    assert_eq!(next.int("partition_sequence"), 0);
}

#[test]
fn a_retry_with_the_same_event_id_gets_the_original_reply() {
    let (_server, mut client) = connected();
    let line =
        format!("EAPPEND orders OrderPlaced EVENT_ID {KEY} EXPECTED_VERSION empty PAYLOAD x");
    let first = client.call(&line);
    assert_eq!(client.call(&line), first);
    assert_eq!(stored(&mut client, "orders"), 1);
    client.call("EAPPEND orders Paid");
    let is_taken =
        format!("DUPEVENT event id {KEY} is already used in partition 31 by a different event");
    for (line, differs) in [
        ("orders OrderPlaced PAYLOAD y", "payload"),
        ("orders Placed PAYLOAD x METADATA m", "event name, metadata"),
        ("orders OrderPlaced PAYLOAD x TIMESTAMP 5", "timestamp"),
    ] {
        let refused = client.refused(&format!("EAPPEND {line} EVENT_ID {KEY}"));
        let expected = format!(
            "{is_taken}, version 0 of stream 'orders', sequence 0: the request differs in {differs}. A retry must \
             repeat the original request exactly; a new event needs a new id"
        );
        assert_eq!(refused, expected, "{line}");
    }
    // Replies stay in order although the duplicate check of the first request reads from disk.
    client.send(&format!("EAPPEND orders OrderPlaced EVENT_ID {KEY} PAYLOAD y"));
    client.send("EAPPEND orders Sent");
    client.send("ESVER orders");
    assert_matches!(client.reply(), Value::Error { .. });
    assert_eq!(client.reply().int("stream_version"), 2);
    assert_eq!(client.reply(), Value::Integer(2));
    let pair = format!("EMAPPEND {KEY} a A EVENT_ID {KEY} b B EVENT_ID {KEY}");
    assert_eq!(
        client.refused(&pair),
        format!("DUPEVENT event id {KEY} appears twice in this transaction")
    );
}

#[test]
fn generated_event_ids_are_uuid_v7_and_encode_the_partition_hash() {
    let (_server, mut client) = connected();
    let reply = client.call("EAPPEND user-123 A");
    let id = Uuid::parse_str(&reply.string("event_id")).unwrap();
    assert_eq!(id.get_version_num(), 7);
    assert_eq!(sierradb_protocol::id::uuid_to_partition_hash(id), 61013);
    assert_eq!(get(&client.call(&format!("EGET {id}")), "event_id"), Value::Simple(id.to_string()));
}

#[test]
fn append_errors_name_the_invalid_argument() {
    let (_server, mut client) = connected();
    assert_eq!(
        client.refused("EAPPEND s A EXPECTED_VERSION bad"),
        "INVALIDARG invalid expected version 'bad': expected a number, any, exists or empty"
    );
    client.fails(
        &format!("EAPPEND s {}", "n".repeat(256)),
        "INVALIDARG event name must be between 1 and 255 bytes in length, but got 256 for '",
    );
    assert_eq!(
        client.refused("EAPPEND s A TIMESTAMP 9223372036855"),
        "INVALIDARG invalid timestamp '9223372036855': expected milliseconds between 0 and 9223372036854, counted from 1970"
    );
    client.call(&format!("EAPPEND s A PARTITION_KEY {KEY}"));
    let other = "550e8400-e29b-41d4-a716-446655440001";
    assert_eq!(
        client.refused(&format!("EAPPEND s A PARTITION_KEY {other}")),
        format!(
            "INVALIDARG partition key must be the same for all events in a stream: expected {KEY}, got {other}; use PARTITION_KEY {KEY}"
        )
    );
    let server = TestServer::with("[append]\nstrict_versioning = true");
    assert_eq!(
        server.resp3().refused("EAPPEND s A"),
        "INVALIDARG strict versioning mode rejects EXPECTED_VERSION any: pass the version of the stream's last event, or empty for a new stream"
    );
}

#[test]
fn require_event_id_setting_refuses_appends_without_an_id() {
    let (_server, mut client) = connected_with("[append]\nrequire_event_id = true");
    let refused = "INVALIDARG append.require_event_id is set: give each event an EVENT_ID, a new UUID \
                   that you reuse when you retry the request";
    assert_eq!(client.refused("EAPPEND s A"), refused);
    assert_eq!(client.refused(&format!("EMAPPEND {KEY} a A EVENT_ID {KEY} b B")), refused);
    client.call("MULTI");
    client.call("EAPPEND s A");
    assert_eq!(client.refused("EXEC"), refused);
    assert_eq!(client.call("DBSIZE"), Value::Integer(0));
    let line = format!("EAPPEND s A EVENT_ID {KEY}");
    assert_eq!(client.call(&line), client.call(&line));
}

#[test]
fn transactions_up_to_the_size_limit_are_stored() {
    let (_server, mut client) = connected_with(TINY_SEGMENTS);
    let payload = vec![b'x'; 32_768 - 128 - 2];
    for _ in 0..10 {
        let reply = client.call_words(&[b"EAPPEND", b"s", b"A", b"PAYLOAD", &payload]);
        assert_matches!(reply, Value::Map(_));
    }
    let more = vec![b'x'; payload.len() + 1];
    let Value::Error { text, .. } = client.call_words(&[b"EAPPEND", b"s", b"A", b"PAYLOAD", &more])
    else {
        panic!("too large a transaction was accepted")
    };
    let sizes = "transaction of 32769 bytes exceeds the limit of 32768 bytes: ";
    assert!(text.starts_with(sizes), "{text}");
    assert_eq!(client.call("ESVER s"), Value::Integer(9));
}

#[test]
fn pipelined_appends_are_group_committed_in_order() {
    let (_server, mut client) = connected();
    client.raw(&request(&[b"EAPPEND", b"s", b"A", b"PAYLOAD", b"x"]).repeat(1_500));
    (0..1_500).for_each(|version| assert_eq!(client.reply().int("stream_version"), version));
    assert_shares_syncs("EAPPEND s A PAYLOAD x\r\n", 1_500);
}

#[test]
fn single_append_is_acknowledged_without_a_batching_delay() {
    simulate("", async |server, mut client| {
        for version in 0..100 {
            let reply = server.within(1, client.call("EAPPEND s A")).await;
            assert_eq!(reply.int("stream_version"), version);
        }
    });
}

#[test]
fn pipelined_requests_get_the_same_replies_as_sequential_ones() {
    let (_server, mut client) = connected();
    let lines = [
        "EAPPEND a A",
        "ESVER a",
        "EAPPEND a B",
        "ESVER a",
        "EAPPEND b A",
        "DBSIZE",
        "ESVER b",
        "EPSEQ 0-1",
        "EAPPEND a C EXPECTED_VERSION 1",
        "PING",
        "ESCAN a - + COUNT 0",
        "EAPPEND a D EXPECTED_VERSION 1",
        "ESVER a",
    ];
    lines.iter().for_each(|line| client.send(line));
    let replies: Vec<Value> = lines.iter().map(|_| client.reply()).collect();
    let number = |at: usize| integer(&replies[at]);
    assert_eq!([number(1), number(3), number(5), number(6), number(12)], [0, 1, 2, 0, 2]);
    assert_matches!(&replies[7], Value::Error { text, .. } if text.starts_with("invalid partition"));
    assert_eq!(get(&replies[10], "has_more"), Value::Boolean(true));
    assert_matches!(&replies[11], Value::Error { text, .. } if text.starts_with("current stream version is 2"));
}
