//! ESUB, EPSUB, EACK and EUNSUB.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;

use crate::kill::rot::corrupt_second_segment;
use crate::resp::{Client, Fields, Frame, integer, items, text};
use crate::wire::harness::{TINY_SEGMENTS, TestServer, connected, connected_with, timed};

const QUIET: Duration = Duration::from_millis(150);

fn append(client: &mut Client, stream: &str, count: usize) {
    let appends = (0..count).map(|at| format!("EAPPEND {stream} E PAYLOAD {at}\r\n"));
    client.raw(appends.collect::<String>().as_bytes());
    for _ in 0..count {
        assert_matches!(client.reply(), Value::Map(_) | Value::Array(_));
    }
}

/// Subscribes, consumes the `subscribe` frame, and returns the subscription id.
pub(super) fn subscribe(client: &mut Client, line: &str) -> String {
    let id = text(&client.call(line));
    let frame = items(&client.reply());
    assert_eq!((text(&frame[0]), text(&frame[1])), ("subscribe".to_owned(), id.clone()));
    id
}

fn versions(client: &mut Client, count: usize) -> Vec<i64> {
    (0..count).map(|_| client.frame().event.int("stream_version")).collect()
}

#[test]
fn subscription_frames_and_acknowledgements_follow_the_protocol() {
    let (server, mut client) = connected();
    let id = subscribe(&mut client, "ESUB user-123 FROM 0 WINDOW 100");
    let mut writer = server.resp3();
    append(&mut writer, "user-123", 2);
    let Frame { cursor, event } = client.frame();
    assert_eq!(cursor, 0);
    assert_eq!(event.string("stream_id"), "user-123");
    assert_eq!(client.frame().cursor, 1);
    client.ok(&format!("EACK {id} 1"));
    client.ok(&format!("EACK {id} 1"));
    assert_eq!(
        client.refused(&format!("EACK {id} 0")),
        "INVALIDARG cursor 0 is behind the acknowledged cursor 1"
    );
    assert_eq!(
        client.refused(&format!("EACK {id} 1000000")),
        "INVALIDARG cursor 1000000 was not sent yet: the last cursor sent is 1"
    );
    assert_eq!(
        writer.refused(&format!("EACK {id} 1")),
        "NOTFOUND subscription not found: it has ended or belongs to another connection"
    );
    client.ok(&format!("EUNSUB {id}"));
    append(&mut writer, "user-123", 1);
    assert!(client.is_silent(QUIET));
    assert_eq!(
        client.refused(&format!("EUNSUB {id}")),
        "NOTFOUND subscription not found: it has ended or belongs to another connection"
    );
}

#[test]
fn eunsub_does_not_stall_other_subscriptions_on_the_connection() {
    let server = TestServer::start();
    let (mut writer, mut client) = (server.resp3(), server.resp3());
    let ended = subscribe(&mut client, "ESUB a");
    subscribe(&mut client, "ESUB b");
    client.ok(&format!("EUNSUB {ended}"));
    append(&mut writer, "b", 1);
    assert_eq!(client.frame().cursor, 0);
}

#[test]
fn esub_applies_the_from_and_window_options_that_follow_the_stream_id() {
    let (server, mut writer) = connected();
    append(&mut writer, "s", 10);
    let mut client = server.resp3();
    let id = subscribe(&mut client, "ESUB s FROM 0 WINDOW 5");
    assert_eq!(versions(&mut client, 5), [0, 1, 2, 3, 4]);
    assert!(client.is_silent(QUIET), "the window is full");
    client.ok(&format!("EACK {id} 2"));
    assert_eq!(versions(&mut client, 3), [5, 6, 7]);
}

#[test]
fn a_subscription_delivers_stored_events_and_then_new_ones() {
    let (server, mut writer) = connected();
    append(&mut writer, "s", 1_500);
    for line in
        ["ESUB s FROM 0", "EPSUB * FROM 0", "EPSUB 0-31 FROM 0", "EPSUB * WINDOW 2000 FROM 0"]
    {
        let mut client = server.resp3();
        subscribe(&mut client, line);
        assert_eq!(versions(&mut client, 1_500), (0..1_500).collect::<Vec<_>>(), "{line}");
    }
    let mut client = server.resp3();
    subscribe(&mut client, "ESUB s FROM 1490");
    append(&mut writer, "s", 20);
    assert_eq!(versions(&mut client, 30), (1_490..1_520).collect::<Vec<_>>());
}

#[test]
fn subscription_without_a_start_position_delivers_only_new_events_after_a_restart() {
    let mut server = TestServer::start();
    append(&mut server.resp3(), "s", 5);
    server.restart();
    let mut client = server.resp3();
    subscribe(&mut client, "ESUB s");
    let mut other = server.resp3();
    subscribe(&mut other, "EPSUB *");
    assert!(client.is_silent(QUIET));
    append(&mut server.resp3(), "s", 1);
    assert_eq!(versions(&mut client, 1), [5]);
    assert_eq!(versions(&mut other, 1), [5]);
    assert!(client.is_silent(QUIET) && other.is_silent(QUIET));
}

#[test]
fn subscription_with_window_size_one_delivers_all_events_in_order() {
    let (server, mut client) = connected();
    let id = subscribe(&mut client, "EPSUB * WINDOW 1");
    append(&mut server.resp3(), "s", 400);
    for expected in 0..400 {
        let Frame { cursor, event } = client.frame();
        assert_eq!((cursor, event.int("stream_version")), (expected, expected));
        client.ok(&format!("EACK {id} {cursor}"));
    }
}

#[test]
fn esub_from_map_sets_per_stream_start_versions_with_a_default() {
    let (server, mut writer) = connected();
    for stream in ["user-1", "user-2", "user-3"] {
        append(&mut writer, stream, 4);
    }
    let mut client = server.resp3();
    subscribe(
        &mut client,
        "ESUB user-1 user-2 user-3 FROM MAP user-1=3 user-2=2 DEFAULT 1 WINDOW 50",
    );
    let mut got: Vec<(String, i64)> = (0..6)
        .map(|_| client.frame().event)
        .map(|event| (event.string("stream_id"), event.int("stream_version")))
        .collect();
    got.sort();
    let expected =
        [("user-1", 3), ("user-2", 2), ("user-2", 3), ("user-3", 1), ("user-3", 2), ("user-3", 3)];
    assert_eq!(got, expected.map(|(stream, version)| (stream.to_owned(), version)));
    assert!(client.is_silent(QUIET));
    assert_eq!(
        client.refused("ESUB a FROM MAP b=1"),
        "INVALIDARG MAP entry 'b=1' names a stream that is not listed before FROM"
    );
    assert_eq!(
        client.refused("EPSUB 40 FROM 0"),
        "INVALIDARG partition 40 does not exist: this database has partitions 0 to 31"
    );
}

#[test]
fn esub_with_the_push_event_option_omits_the_subscribe_confirmation() {
    let (server, mut client) = connected();
    let id = text(&client.call("ESUB s FROM 0 PUSH event"));
    append(&mut server.resp3(), "s", 1);
    let frame = items(&client.reply());
    assert_eq!((text(&frame[0]), text(&frame[1])), ("event".to_owned(), id));
}

#[test]
fn push_type_defaults_to_event_for_the_node_redis_and_ioredis_client_libraries() {
    let server = TestServer::start();
    append(&mut server.resp3(), "s", 1);
    let naming = [
        ("CLIENT SETINFO LIB-NAME node-redis", "event"),
        ("CLIENT SETINFO LIB-NAME ioredis(tag)", "event"),
        ("HELLO 3 SETNAME node-redis", "event"),
        ("CLIENT SETINFO LIB-NAME redis-rs", "subscribe"),
        ("CLIENT SETNAME worker-1", "subscribe"),
    ];
    for (line, kind) in naming {
        for (follow, kind) in [
            ("ESUB s FROM 0", kind),
            ("EPSUB * FROM 0", kind),
            ("ESUB s FROM 0 PUSH message", "subscribe"),
            ("ESUB s FROM 0 PUSH event", "event"),
        ] {
            let mut client = server.resp3();
            client.call(line);
            client.call(follow);
            assert_eq!(text(&items(&client.reply())[0]), kind, "{line}, {follow}");
        }
    }
}

#[test]
fn subscription_frames_are_arrays_after_hello_2_and_push_frames_without_hello() {
    let server = TestServer::start();
    let mut asked = server.connect();
    asked.call("HELLO 2");
    let id = text(&asked.call("ESUB s FROM 0"));
    assert_matches!(asked.reply(), Value::Array(parts) if text(&parts[0]) == "subscribe");
    let mut unasked = server.connect();
    subscribe(&mut unasked, "ESUB s FROM 0");
    append(&mut unasked, "t", 1);
    append(&mut server.resp3(), "s", 1);
    let Value::Array(frame) = asked.reply() else { panic!("no array") };
    assert_eq!((text(&frame[0]), items(&frame[3]).len()), ("message".to_owned(), 22));
    let Value::Push(frame) = unasked.reply() else { panic!("no push") };
    assert_eq!((text(&frame[0]), items(&frame[3]).len()), ("message".to_owned(), 22));
    asked.fails("ESVER s", "ERR Can't execute 'esver': only ESUB / EPSUB");
    assert_eq!(
        asked.call("PING"),
        Value::Array(vec![Value::Bulk("pong".into()), Value::Bulk("".into())])
    );
    asked.ok(&format!("EUNSUB {id}"));
    assert_eq!(asked.call("ESVER s"), Value::Integer(0));
}

#[test]
fn reset_ends_subscriptions_without_sending_an_end_frame() {
    let (server, mut client) = connected();
    subscribe(&mut client, "ESUB s FROM 0");
    assert_eq!(client.call("RESET"), Value::Simple("RESET".into()));
    append(&mut server.resp3(), "s", 1);
    assert!(client.is_silent(QUIET));
    assert_eq!(client.call("CLIENT GETNAME"), Value::Null);
}

#[test]
fn shutdown_sends_each_subscription_an_end_frame_with_its_cursor() {
    let (mut server, mut client) = connected();
    let id = subscribe(&mut client, "ESUB s FROM 0");
    append(&mut server.resp3(), "s", 3);
    assert_eq!(versions(&mut client, 3), [0, 1, 2]);
    let stopped = server.stop_in_background();
    let frame = items(&client.reply());
    assert_eq!((text(&frame[0]), text(&frame[1])), ("end".to_owned(), id));
    assert_eq!(integer(&frame[2]), 3);
    assert_eq!(text(&frame[3]), "TRYAGAIN server is shutting down");
    assert!(client.rest().is_empty());
    stopped.join().unwrap();
}

#[test]
fn a_large_partition_does_not_starve_others_in_a_subscription() {
    let (server, mut writer) = connected();
    append(&mut writer, "user-123", 2_000);
    append(&mut writer, "orders", 5);
    let mut client = server.resp3();
    subscribe(&mut client, "EPSUB * FROM 0");
    let mut first_orders = None;
    for at in 0..2_005 {
        let Frame { cursor, event } = client.frame();
        assert_eq!(cursor, at);
        if event.string("stream_id") == "orders" {
            first_orders.get_or_insert(at);
        }
    }
    assert!(first_orders.unwrap() < 600, "a small partition waited for a large one");
}

#[test]
fn subscriptions_beyond_the_per_connection_limit_are_refused() {
    let (_server, mut client) = connected();
    for _ in 0..1_024 {
        client.send("ESUB s PUSH event");
    }
    for _ in 0..1_024 {
        assert_matches!(client.reply(), Value::Simple(_));
    }
    assert_eq!(
        client.refused("ESUB s"),
        "INVALIDARG too many subscriptions on this connection: the limit is 1024; end one with EUNSUB, or follow several streams or partitions with one ESUB or EPSUB"
    );
    assert!(text(&client.call("INFO subscriptions")).contains("count:1024\r\n"));
}

#[test]
fn corruption_ends_a_subscription_with_an_error_frame() {
    let (mut server, mut writer) = connected_with(TINY_SEGMENTS);
    let payload = vec![b'x'; 20_000];
    for _ in 0..40 {
        let reply = writer.call_words(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", &payload]);
        assert_matches!(reply, Value::Map(_));
    }
    server.restart_after(corrupt_second_segment);
    let mut client = server.resp3();
    let id = subscribe(&mut client, "ESUB s FROM 0");
    let mut expected = 0;
    let end = loop {
        let frame = items(&client.reply());
        if text(&frame[0]) == "error" {
            break frame;
        }
        assert_eq!(integer(&frame[2]), expected);
        expected += 1;
    };
    assert!((1..39).contains(&expected), "{expected} events came before the damage");
    assert_eq!((text(&end[1]), integer(&end[2])), (id.clone(), expected));
    assert!(text(&end[3]).starts_with("READERR read error: "), "{}", text(&end[3]));
    assert_eq!(
        client.refused(&format!("EACK {id} 0")),
        "NOTFOUND subscription not found: it has ended or belongs to another connection"
    );

    // Pub/sub has no error frame, so the server sends the error as a message and then closes the connection. It delays
    // the close, so that clients do not reconnect in a tight loop.
    let mut listener = server.resp3();
    listener.call("SUBSCRIBE es:stream:s?from=0");
    let messages: Vec<_> = (0..=expected).map(|_| text(&items(&listener.reply())[2])).collect();
    let (last, events) = messages.split_last().unwrap();
    assert!(events.iter().all(|event| event.contains("event_id")));
    assert!(last.starts_with(r#"{"error":"READERR read error: "#), "{last}");
    let (rest, took) = timed(|| listener.rest());
    assert!(rest.is_empty() && took > Duration::from_secs(1), "{rest:?} {took:?}");
    client.fails(&format!("ESCAN s {expected} +"), "READERR read error: ");
    assert_eq!(client.call("ESVER s"), Value::Integer(39), "what is sound is served");
}

#[test]
fn a_corrupt_log_tail_ends_a_partition_subscription_with_an_error_frame() {
    let (mut server, mut writer) = connected();
    for _ in 0..5 {
        writer.call("EAPPEND s E PAYLOAD x");
    }
    let partition = writer.call("EAPPEND s E").int("partition_id");
    server.restart_after(|dir| {
        for bucket in std::fs::read_dir(dir.join("buckets")).unwrap() {
            let bucket = bucket.unwrap().path();
            let mut bytes = std::fs::read(bucket.join("0000000001.seg")).unwrap();
            let mut frames = bytes.windows(4).enumerate().filter(|(_, it)| it == b"SFR1");
            if let Some((third, _)) = frames.nth(2) {
                bytes[third + 70] ^= 1;
                std::fs::write(bucket.join("0000000001.seg"), bytes).unwrap();
                std::fs::remove_file(bucket.join("0000000001.ckp")).unwrap();
            }
        }
    });
    for (from, events) in [("0", 2), ("2", 0), ("LATEST", 0)] {
        let mut client = server.resp3();
        subscribe(&mut client, &format!("EPSUB {partition} FROM {from}"));
        let frames: Vec<_> = (0..=events).map(|_| items(&client.reply())).collect();
        let end = frames.last().unwrap();
        assert_eq!(text(&end[0]), "error", "{from}: {end:?}");
        assert!(text(&end[3]).starts_with("READERR read error: "), "{from}: {}", text(&end[3]));
    }
    server.resp3().fails(&format!("EREAD PARTITIONS {partition} FROM 2"), "READERR");
    server.resp3().fails("EREAD KEY s REV", "READERR");
    // `EPSUB * FROM LATEST` does not need the corrupt events, so it succeeds and delivers new events from healthy
    // buckets.
    let mut client = server.resp3();
    subscribe(&mut client, "EPSUB * FROM LATEST");
    let free = (0..).map(|n| format!("t{n}")).find(|stream| {
        matches!(server.resp3().call(&format!("EAPPEND {stream} E")), Value::Map(_))
    });
    assert!(free.is_some() && text(&items(&client.reply())[0]) == "message");
}
