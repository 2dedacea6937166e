//! Tests positions that are beyond the end or from another database, and seeks over unordered timestamps.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::{Cursor, Value};

use crate::resp::{Client, Fields, get, integer, items, request, text};
use crate::simulated::simulate;
use crate::wire::harness::{TestServer, connected};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";
const QUIET: Duration = Duration::from_millis(150);

/// Returns the `ahead` field of a reply, which reports start positions beyond the end.
fn ahead(reply: &Value) -> Option<Value> {
    let Value::Map(entries) = reply else { panic!("{reply:?}") };
    entries.iter().find(|(key, _)| text(key) == "ahead").map(|(_, value)| value.clone())
}

#[test]
fn read_starting_beyond_the_end_reports_where_the_stream_or_partition_ends() {
    let (server, mut client) = connected();
    client.store_many(3, "EAPPEND s E");
    let partition = client.call("ESINFO s").int("partition_id");
    let end = |name: &str| {
        Some(Value::Map(vec![(Value::Bulk(name.to_owned().into()), Value::Integer(3))]))
    };
    for (line, expected) in [
        ("EREAD STREAMS s FROM 3".to_owned(), None),
        ("EREAD STREAMS s FROM LATEST".to_owned(), None),
        ("EREAD STREAMS s FROM 4".to_owned(), end("s")),
        ("EREAD STREAMS s new FROM MAP s=9 new=0".to_owned(), end("s")),
        (format!("EREAD PARTITIONS {partition} FROM 3"), None),
        (format!("EREAD PARTITIONS {partition} FROM 8228"), end(&partition.to_string())),
        ("ESCAN s 3 +".to_owned(), None),
        ("ESCAN s 4 +".to_owned(), Some(Value::Integer(3))),
        ("ESCAN s 5 4".to_owned(), None),
        (format!("EPSCAN {partition} 3"), None),
        (format!("EPSCAN {partition} 4 8 REV"), Some(Value::Integer(3))),
    ] {
        let reply = client.call(&line);
        assert!(reply.list("events").is_empty(), "{line}");
        assert_eq!(ahead(&reply), expected, "{line}");
    }
    simulate("", async |server, mut client| {
        client.call("HELLO 3").await;
        client.call("EWRITE * EVENT s E EVENT s E EVENT s E").await;
        let reply = server.within(5_000, client.call("EREAD STREAMS s FROM 4 BLOCK 0")).await;
        assert_eq!(ahead(&reply), end("s"), "a blocking read does not wait");
    });
    client.send("EREAD STREAMS s FROM 3 BLOCK 0");
    server.resp3().store("EAPPEND s E");
    let reply = client.reply();
    assert_eq!((reply.list("events").len(), ahead(&reply)), (1, None));
}

#[test]
fn subscription_starting_beyond_the_stream_end_is_warned_and_receives_later_events() {
    let (server, mut writer) = connected();
    writer.store_many(2, "EAPPEND s E");
    let mut client = server.resp3();
    let id = text(&client.call("ESUB s t FROM MAP s=4 t=0"));
    assert_eq!(text(&items(&client.reply())[0]), "subscribe");
    let frame = items(&client.reply());
    assert_eq!((text(&frame[0]), text(&frame[1]), integer(&frame[2])), ("ahead".into(), id, 0));
    assert_eq!(get(&frame[3], "s"), Value::Integer(2));
    writer.store_many(4, "EAPPEND s E");
    let versions = [(); 2].map(|()| client.frame().event.int("stream_version"));
    assert_eq!(versions, [4, 5]);
    let mut next = server.resp3();
    next.call("ESUB s FROM 6");
    assert_eq!(text(&items(&next.reply())[0]), "subscribe");
    assert!(next.is_silent(QUIET), "the very next event is waited for as ever");
    writer.store("EAPPEND s E");
    assert_eq!(next.frame().event.int("stream_version"), 6);
}

#[test]
fn subscribe_from_a_version_beyond_the_end_of_the_stream_is_refused() {
    let (server, mut client) = connected();
    assert_eq!(
        client.refused("SUBSCRIBE es:stream:s?from=100"),
        "INVALIDARG channel 'es:stream:s?from=100' begins with event 100, but the next event will be 0, so the events in \
         between would be skipped: use from=0 or lower"
    );
    client.store("EAPPEND s E");
    assert_eq!(text(&items(&client.call("SUBSCRIBE es:stream:s?from=1"))[0]), "subscribe");
    server.resp3().store("EAPPEND s E");
    assert_eq!(text(&items(&client.reply())[0]), "message");
}

#[test]
fn a_cursor_is_valid_only_in_its_own_database() {
    let (server, other) = (TestServer::start(), TestServer::start());
    let mut client = server.resp3();
    client.store_many(3, "EAPPEND s E");
    other.resp3().store_many(9, "EAPPEND s E");
    let cursor = client.call("EALL 0").string("cursor");
    for command in ["EALL", "ESTREAMS"] {
        assert_eq!(ahead(&client.call(&format!("{command} {cursor}"))), None);
        let refused = other.resp3().refused(&format!("{command} {cursor}"));
        assert_eq!(
            refused,
            "INVALIDARG the cursor belongs to another database: start over with cursor 0"
        );
        let (start, rest) = cursor.split_at(20);
        let letter = if rest.starts_with('A') { 'C' } else { 'A' };
        client.fails(
            &format!("{command} {start}{letter}{}", &rest[1..]),
            "INVALIDARG the cursor was modified",
        );
    }
    // Cursors in the format of earlier releases, without a database id, are still accepted.
    let partition = usize::try_from(client.call("ESINFO s").int("partition_id")).unwrap();
    let former = |next| {
        let mut all = vec![0; 32];
        all[partition] = next;
        Cursor { turn: 0, next: all }
    };
    let reply = client.call(&format!("EALL {}", former(1)));
    assert_eq!(reply.list("events").len(), 2);
    let refused = client.refused(&format!("EALL {}", former(4)));
    let start = format!(
        "INVALIDARG the cursor continues at sequence 4 of partition {partition}, which has only 3 events"
    );
    assert!(refused.starts_with(&start), "{refused}");
}

/// Appends an event for each timestamp to stream `s` of partition 25, in one transaction.
fn append_at(client: &mut Client, timestamps: &[u64]) {
    let times: Vec<String> = timestamps.iter().map(u64::to_string).collect();
    let mut words: Vec<&[u8]> = vec![b"EMAPPEND", KEY.as_bytes()];
    for time in &times {
        words.extend([&b"s"[..], b"E", b"TIMESTAMP", time.as_bytes()]);
    }
    client.raw(&request(&words));
    let reply = client.reply();
    assert_matches!(reply, Value::Map(_));
}

fn seeks_the_first(client: &mut Client, timestamps: &[u64], asked: &[u64]) {
    for time in asked {
        let first = timestamps.iter().position(|it| it >= time);
        let first = first.map_or(Value::Null, |at| Value::Integer(i64::try_from(at).unwrap()));
        let line = format!("ESEEK s TIME {time} PARTITION_KEY {KEY}");
        assert_eq!(client.call(&line), first, "{line}");
        assert_eq!(client.call(&format!("EPSEEK {KEY} TIME {time}")), first, "partition, {time}");
    }
}

#[test]
fn a_seek_finds_the_first_match_among_unordered_timestamps() {
    let (_server, mut client) = connected();
    let mut times = vec![0, 1000, 2000, 3000, 500, 900];
    append_at(&mut client, &times);
    seeks_the_first(&mut client, &times, &[0, 1, 900, 1500, 3000, 3001]);
    // Each iteration appends 5,000 events with shuffled timestamps, which is more than one entry of the timestamp cache
    // covers.
    for round in 0..3 {
        let more: Vec<u64> = (0..5_000).map(|at| at * 7_919 % 10_007 * (1 + round)).collect();
        append_at(&mut client, &more);
        times.extend(more);
        seeks_the_first(
            &mut client,
            &times,
            &[1500, 9_999, 10_006, 10_007, 20_000, 30_018, 30_019],
        );
    }
}
