//! Tests that the repeat of an append without ids is stored once, if the client's library never got the reply.

use std::time::Duration;

use sierradb_protocol::Value;

use crate::process::until;
use crate::resp::{Client, Fields};
use crate::wire::harness::connected;

/// Holds up the later requests of a connection until the stream `gate` has an event.
const STALL: &str = "EREAD STREAMS gate FROM 0 BLOCK 0";

fn library(mut client: Client, name: &str) -> Client {
    client.call(&format!("CLIENT SETINFO LIB-NAME {name}"));
    client
}

fn event_count(client: &mut Client) -> usize {
    let events = client.call("EALL 0 COUNT 10000").list("events");
    events.iter().filter(|event| event.string("stream_id") != "gate").count()
}

/// Lets the stalled connections continue, and waits until only `observer` and `others` more are left.
fn release(observer: &mut Client, others: u64) {
    observer.store("EAPPEND gate E");
    for _ in 0..3_000 {
        if observer.counter("clients", "connected_clients") == 1 + others {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("a closed connection has not ended");
}

/// Sends `requests`, and closes the connection before they run.
fn abandon(mut client: Client, requests: &[&str]) {
    client.send(STALL);
    requests.iter().for_each(|request| client.send(request));
}

#[test]
fn each_kind_of_append_is_repeated_once_and_then_counts_as_new() {
    let key = "550e8400-e29b-41d4-a716-446655440000";
    let many = format!("EMAPPEND {key} a E b E");
    let large = format!("EWRITE *{}", " EVENT s E".repeat(2_000));
    let cases: [(&[&str], usize); 6] = [
        (&["EAPPEND s E PAYLOAD 1"], 1),
        (&[&many], 2),
        (&["EWRITE * EVENT s E TAG t"], 1),
        (&[&large], 2_000),
        (&["MULTI", "EAPPEND s E", "EAPPEND s E", "EXEC"], 2),
        (&["EAPPEND s E", "EAPPEND t E", "EAPPEND s E"], 3),
    ];
    for (requests, events) in cases {
        let (server, mut observer) = connected();
        abandon(library(server.resp3(), "redis-py"), requests);
        release(&mut observer, 0);
        // A connection can end before its appends are committed, and before the last of a pipeline has started.
        until(|| event_count(&mut observer) > 0);
        let mut last = library(server.resp3(), "redis-py");
        for expected in [events, 2 * events] {
            for request in requests {
                assert!(!matches!(last.call(request), Value::Error { .. }), "{request:.40}");
            }
            assert_eq!(event_count(&mut observer), expected, "{:.40}", requests[0]);
        }
    }
}

#[test]
fn a_repeat_waits_for_a_first_attempt_whose_close_the_server_has_not_seen() {
    let (server, mut observer) = connected();
    let mut first = library(server.resp3(), "redis-py");
    first.raw(format!("EAPPEND s E\r\n{STALL}\r\n").as_bytes());
    first.reply();
    let [second, mut third] = [(); 2].map(|()| {
        let mut repeat = library(server.resp3(), "redis-py");
        repeat.send("EAPPEND s E");
        assert!(repeat.is_silent(Duration::from_millis(100)));
        repeat
    });
    drop((second, first));
    release(&mut observer, 1);
    assert_eq!(third.reply().int("stream_version"), 0);
    assert_eq!(event_count(&mut observer), 1);
}

#[test]
fn a_first_attempt_is_dropped_if_its_repeat_has_overtaken_it() {
    let (server, mut observer) = connected();
    abandon(library(server.resp3(), "ioredis"), &["EAPPEND s E"]);
    library(server.resp3(), "ioredis").store("EAPPEND s E");
    release(&mut observer, 0);
    assert_eq!(event_count(&mut observer), 1);
}

#[test]
fn the_answered_part_of_a_pipeline_counts_as_lost_only_if_the_library_repeats_it() {
    for (name, version) in [("redis-py", 0), ("ioredis", 1)] {
        let (server, mut observer) = connected();
        let mut first = library(server.resp3(), name);
        first.raw(format!("EAPPEND s E\r\n{STALL}\r\n").as_bytes());
        first.reply();
        drop(first);
        release(&mut observer, 0);
        let stored = library(server.resp3(), name).store("EAPPEND s E");
        assert_eq!(stored.int("stream_version"), version, "{name}");
    }
}

#[test]
fn the_repeat_after_a_timeout_is_recognised_although_others_have_appended() {
    let (server, mut observer) = connected();
    let mut other = library(server.resp3(), "redis-py");
    other.store("EAPPEND t E");
    let mut first = library(server.resp3(), "redis-py");
    first.raw(format!("EAPPEND s On\r\n{STALL}\r\n").as_bytes());
    first.reply();
    std::thread::sleep(Duration::from_millis(1_100));
    drop(first);
    let mut repeat = library(server.resp3(), "redis-py");
    release(&mut observer, 2);
    other.store("EAPPEND s Off");
    assert_eq!(other.store("EAPPEND s On").int("stream_version"), 2);
    assert_eq!(repeat.store("EAPPEND s On").int("stream_version"), 0);
}

#[test]
fn answered_appends_are_never_merged() {
    let (server, _observer) = connected();
    for version in 0..200 {
        let stored = library(server.resp3(), "redis-py").store("EAPPEND s E");
        assert_eq!(stored.int("stream_version"), version);
    }
    for version in 0..3 {
        let mut half_closed = server.resp3();
        half_closed.send("EAPPEND t E");
        half_closed.end_sending();
        assert_eq!(half_closed.reply().int("stream_version"), version);
    }
}

#[test]
fn a_request_is_new_if_its_user_or_content_differs_or_its_stream_has_moved_on() {
    let (server, mut observer) = connected();
    observer.ok("ACL SETUSER u on >p ~* +@read +@write");
    let limited = || library(server.login("u p"), "redis-py");
    abandon(limited(), &["EAPPEND s On", "EAPPEND t On"]);
    release(&mut observer, 0);
    let version = |reply: Value| reply.int("stream_version");
    assert_eq!(version(limited().store("EAPPEND s On")), 0, "although it may not name its library");
    assert_eq!(version(library(server.resp3(), "redis-py").store("EAPPEND t On")), 1);
    let mut client = limited();
    assert_eq!(version(client.store("EAPPEND t Off")), 2);
    assert_eq!(version(client.store("EAPPEND t On")), 3);
}
