//! EGET, ESCAN, EPSCAN, ESVER and EPSEQ.

use std::assert_matches;

use sierradb_protocol::Value;

use crate::resp::{Client, Fields, get, items, text};
use crate::wire::harness::{TestServer, connected, connected_with};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

fn fill(client: &mut Client, stream: &str, count: usize) {
    for at in 0..count {
        client.send(&format!("EAPPEND {stream} E PARTITION_KEY {KEY} PAYLOAD {at}"));
    }
    for _ in 0..count {
        assert_matches!(client.reply(), Value::Map(_));
    }
}

fn scanned(reply: &Value) -> (Vec<i64>, bool) {
    let sequences = reply.list("events");
    let sequences = sequences.iter().map(|event| event.int("partition_sequence"));
    (sequences.collect(), get(reply, "has_more") == Value::Boolean(true))
}

#[test]
fn an_event_has_all_eleven_fields_in_order() {
    let (_server, mut client) = connected();
    client.call(&format!("EAPPEND s Name EVENT_ID {KEY} PAYLOAD p METADATA m TIMESTAMP 5"));
    let Value::Map(entries) = client.call(&format!("EGET {KEY}")) else { panic!("no map") };
    let keys: Vec<String> = entries.iter().map(|(key, _)| text(key)).collect();
    assert_eq!(
        keys,
        [
            "event_id",
            "partition_key",
            "partition_id",
            "transaction_id",
            "partition_sequence",
            "stream_version",
            "timestamp",
            "stream_id",
            "event_name",
            "metadata",
            "payload"
        ]
    );
    assert_eq!(entries[6].1, Value::Integer(5));
    assert_eq!(entries[10].1, Value::Bulk("p".into()));
    assert_eq!(client.call("EGET 550e8400-e29b-41d4-a716-446655440009"), Value::Null);
}

#[test]
fn both_ends_of_a_scan_are_inclusive_and_has_more_is_exact() {
    let (_server, mut client) = connected();
    fill(&mut client, "s", 10);
    for (line, expected) in [
        ("EPSCAN 25 2 2", (vec![2], false)),
        ("EPSCAN 25 3 5", (vec![3, 4, 5], false)),
        ("EPSCAN 25 8 +", (vec![8, 9], false)),
        ("EPSCAN 25 - + COUNT 3", (vec![0, 1, 2], true)),
        ("EPSCAN 25 - + COUNT 10", ((0..10).collect(), false)),
        ("EPSCAN 25 5 1", (vec![], false)),
        ("EPSCAN 25 10 + COUNT 0", (vec![], false)),
        ("EPSCAN 25 9 + COUNT 0", (vec![], true)),
        ("EPSCAN 25 9 1000000", (vec![9], false)),
        ("EPSCAN 550e8400-e29b-41d4-a716-446655440000 - 1", (vec![0, 1], false)),
    ] {
        assert_eq!(scanned(&client.call(line)), expected, "{line}");
    }
    let line = format!("ESCAN s 2 4 PARTITION_KEY {KEY}");
    assert_eq!(scanned(&client.call(&line)), (vec![2, 3, 4], false));
    let line = format!("ESCAN s - + COUNT 10 PARTITION_KEY {KEY}");
    assert_eq!(scanned(&client.call(&line)), ((0..10).collect(), false));
}

#[test]
fn escan_fields_returns_fields_in_the_requested_order_in_resp2_and_resp3() {
    let server = TestServer::start();
    let (mut resp2, mut resp3) = (server.connect(), server.resp3());
    // The scan is sent before the appends are acknowledged, and must see them.
    let scan = "ESCAN s FIELDS 3 payload stream_version event_name";
    resp2.raw(format!("EAPPEND s A PAYLOAD x\r\nEAPPEND s B\r\n{scan}\r\n").as_bytes());
    resp2.reply();
    resp2.reply();
    let rows = "*2\r\n*3\r\n$1\r\nx\r\n:0\r\n$1\r\nA\r\n*3\r\n$0\r\n\r\n:1\r\n$1\r\nB\r\n";
    resp2.expect_bytes(format!("*4\r\n+has_more\r\n:0\r\n+events\r\n{rows}").as_bytes());
    resp3.send(scan);
    resp3.expect_bytes(format!("%2\r\n+has_more\r\n#f\r\n+events\r\n{rows}").as_bytes());
}

#[test]
fn escan_with_fields_returns_the_same_values_and_pages_as_plain_escan() {
    let (_server, mut client) = connected_with("[network]\nreply_max_bytes = 10000");
    fill(&mut client, "s", 90);
    let names = "payload metadata event_name stream_id timestamp stream_version \
                 partition_sequence transaction_id partition_id partition_key event_id";
    for range in ["- +", "2 4", "- + COUNT 3", "+ - COUNT 2", "1 8 REV", "- + COUNT 0", "90 +"] {
        let scan = format!("ESCAN s {range} PARTITION_KEY {KEY}");
        let maps = client.call(&scan);
        let rows = client.call(&format!("{scan} FIELDS 11 {names}"));
        let row = |map: &Value| Value::Array(names.split(' ').map(|name| get(map, name)).collect());
        let expected: Vec<_> = maps.list("events").iter().map(row).collect();
        assert_eq!(rows.list("events"), expected, "{scan}");
        assert_eq!(get(&rows, "has_more"), get(&maps, "has_more"), "{scan}");
    }
    let beyond = client.call(&format!("ESCAN s 99 + PARTITION_KEY {KEY} FIELDS 1 payload"));
    assert_eq!(beyond.int("ahead"), 90);
}

#[test]
fn escan_with_fields_gets_the_same_acl_checks_and_slowlog_entry_as_plain_escan() {
    let (server, mut owner) = connected();
    owner.ok("CONFIG SET slowlog-log-slower-than 0");
    owner.call("ESCAN order-1 FIELDS 1 payload");
    let newest = items(&owner.call("SLOWLOG GET 1")).remove(0);
    let words: Vec<_> = items(&items(&newest)[3]).iter().map(text).collect();
    assert_eq!(words, ["ESCAN", "order-1"]);

    owner.ok("ACL SETUSER board on >hush %R~order-* +@read +@connection");
    let mut board = server.login("board hush");
    assert!(board.call("ESCAN order-1 FIELDS 1 payload").list("events").is_empty());
    assert_eq!(
        board.refused("ESCAN salary-1 FIELDS 1 payload"),
        "NOPERM User board has no permissions to read the stream 'salary-1'"
    );

    let [plain, with_fields] = ["ESCAN s", "ESCAN s FIELDS 1 payload"].map(|line| {
        owner.ok("MULTI");
        let error = owner.refused(line);
        owner.ok("DISCARD");
        error
    });
    assert_eq!(with_fields, plain);
}

#[test]
fn missing_streams_read_as_empty_and_invalid_ranges_are_refused() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.send("ESCAN nosuch - +");
    client.expect_bytes(b"*4\r\n+has_more\r\n:0\r\n+events\r\n*0\r\n");
    assert_eq!(client.call("ESVER nosuch"), Value::Null);
    assert_eq!(client.call("EPSEQ 3"), Value::Null);
    let expected = "INVALIDARG partition 42 does not exist: this database has partitions 0 to 31";
    assert_eq!(client.refused("EPSCAN 42 100 200 COUNT 50"), expected);
    assert_eq!(client.refused("EPSEQ 42"), expected);
    assert_eq!(
        client.refused("ESCAN s + +"),
        "INVALIDARG start version cannot be '+': use '- +' to read forwards or '+ -' to read backwards"
    );
    assert_eq!(
        client.refused("EPSCAN 1 - x"),
        "INVALIDARG invalid end sequence 'x': expected + or a number"
    );
}

#[test]
fn escan_returns_one_event_per_page_if_each_exceeds_the_reply_size_limit() {
    let (_server, mut client) = connected_with("[network]\nreply_max_bytes = 1000");
    for _ in 0..4 {
        client.call(&format!("EAPPEND s A PAYLOAD {}", "x".repeat(2_000)));
    }
    for start in 0..4 {
        let (events, has_more) = scanned(&client.call(&format!("ESCAN s {start} +")));
        assert_eq!((events.len(), has_more), (1, start < 3));
    }
}

#[test]
fn escan_returns_the_same_events_after_a_restart() {
    let (mut server, mut client) = connected();
    fill(&mut client, "s", 50);
    let before = client.call(&format!("ESCAN s - + PARTITION_KEY {KEY}"));
    server.restart();
    let mut client = server.resp3();
    assert_eq!(client.call(&format!("ESCAN s - + PARTITION_KEY {KEY}")), before);
    assert_eq!(client.call("DBSIZE"), Value::Integer(1));
}
