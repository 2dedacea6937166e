//! EREAD, EALL, ESTREAMS, ESINFO, ESEEK and scans that go backwards.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;

use crate::kill::rot::corrupt_second_segment;
use crate::process::until;
use crate::resp::{Client, Fields, get, items, text};
use crate::simulated::SimServer;
use crate::wire::harness::{TINY_SEGMENTS, TestServer, connected, connected_with, timed};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

fn append(client: &mut Client, stream: &str, timestamps: &[u64]) {
    for at in timestamps {
        let reply = client.call(&format!("EAPPEND {stream} E TIMESTAMP {at} PAYLOAD {at}"));
        assert_matches!(reply, Value::Map(_));
    }
}

fn versions(reply: &Value) -> Vec<i64> {
    let events = reply.list("events");
    events.iter().map(|event| event.int("stream_version")).collect()
}

#[test]
fn reverse_scans_return_newest_events_first_with_an_accurate_has_more_flag() {
    let (_server, mut client) = connected();
    append(&mut client, "s", &[1, 2, 3, 4, 5]);
    let partition = client.call("ESINFO s").int("partition_id");
    for (line, expected, has_more) in [
        ("ESCAN s + -".to_owned(), vec![4, 3, 2, 1, 0], false),
        ("ESCAN s - + REV COUNT 2".to_owned(), vec![4, 3], true),
        ("ESCAN s - 2 REV COUNT 3".to_owned(), vec![2, 1, 0], false),
        ("ESCAN s 1 3 REV".to_owned(), vec![3, 2, 1], false),
        (format!("EPSCAN {partition} + - COUNT 1"), vec![4], true),
        (format!("EPSCAN {partition} 3 + REV"), vec![4, 3], false),
    ] {
        let reply = client.call(&line);
        assert_eq!(versions(&reply), expected, "{line}");
        assert_eq!(get(&reply, "has_more"), Value::Boolean(has_more), "{line}");
    }
    assert_eq!(
        client.refused("ESCAN s + +"),
        "INVALIDARG start version cannot be '+': use '- +' to read forwards or '+ -' to read backwards"
    );
}

#[test]
fn busy_stream_does_not_starve_other_streams_in_eread() {
    let (_server, mut client) = connected();
    append(&mut client, "busy", &[1; 40]);
    append(&mut client, "quiet", &[1]);
    let (mut busy, mut quiet) = (0, 0);
    while quiet == 0 {
        let line = format!("EREAD STREAMS busy quiet FROM MAP busy={busy} quiet={quiet} COUNT 2");
        let next = get(&client.call(&line), "next");
        (busy, quiet) = (next.int("busy"), next.int("quiet"));
    }
    assert!(busy < 20, "the quiet stream was read after {busy} events of the busy one");
}

#[test]
fn eread_resumes_from_the_positions_that_it_returns() {
    let (_server, mut client) = connected();
    append(&mut client, "a", &[1, 2, 3]);
    append(&mut client, "b", &[4, 5]);
    let reply = client.call("EREAD STREAMS a b COUNT 4");
    assert_eq!(reply.list("events").len(), 4);
    let next = get(&reply, "next");
    let (a, b) = (next.int("a"), next.int("b"));
    assert_eq!(a + b, 4);
    let rest = client.call(&format!("EREAD STREAMS a b FROM MAP a={a} b={b}"));
    assert_eq!(rest.list("events").len(), 1);
    let latest = client.call("EREAD STREAMS a b FROM LATEST");
    assert_eq!(get(&rest, "next"), get(&latest, "next"));
    for small in ["EREAD STREAMS a BYTES 1", "EREAD STREAMS a BYTES 0 BLOCK 0"] {
        assert_eq!(versions(&client.call(small)), [0], "at least one event");
    }
    let all = client.call("EREAD PARTITIONS * COUNT 100");
    assert_eq!(all.list("events").len(), 5);
    let Value::Map(positions) = get(&all, "next") else { panic!("positions") };
    assert_eq!(positions.len(), 32);
}

#[test]
fn a_blocked_read_returns_on_a_matching_event_or_its_timeout() {
    let (server, mut client) = connected();
    let mut writer = server.resp3();
    let (reply, took) = timed(|| client.call("EREAD STREAMS s FROM LATEST BLOCK 60"));
    assert!(versions(&reply).is_empty() && took >= Duration::from_millis(60), "{took:?}");
    client.send("EREAD STREAMS s FROM 0 BLOCK 0");
    while !text(&writer.call("INFO clients")).contains("blocked_clients:1") {}
    let key = writer.call("EAPPEND other E").string("partition_key");
    writer.call(&format!("EAPPEND beside E PARTITION_KEY {key}"));
    append(&mut writer, "s", &[7]);
    assert_eq!(versions(&client.reply()), [0]);
    assert!(text(&writer.call("INFO clients")).contains("blocked_clients:0"));
}

#[test]
fn a_disconnect_cancels_a_blocked_read_with_a_request_queued_behind_it() {
    let (server, mut other) = connected();
    let mut client = server.resp3();
    client.send("EREAD PARTITIONS * FROM LATEST BLOCK 0");
    client.send("EAPPEND s E"); // queued behind the read, which must not see it
    while !text(&other.call("INFO clients")).contains("blocked_clients:1") {}
    drop(client);
    until(|| other.counter("clients", "connected_clients") == 1);
}

#[test]
fn shutdown_answers_a_blocked_read_promptly() {
    sierradb_io::sim::run(1, async |host| {
        let server = SimServer::start(&host, "").await;
        let (mut client, mut other) = (server.connect().await, server.connect().await);
        client.raw("EREAD PARTITIONS * FROM LATEST BLOCK 0\r\n").await;
        while other.counter("clients", "blocked_clients").await == 0 {}
        let before = host.sim_time();
        server.stop().await;
        assert!(host.sim_time() - before < Duration::from_secs(3));
        assert!(versions(&client.reply().await).is_empty());
    });
}

#[test]
fn paging_through_eall_returns_each_event_once() {
    let (_server, mut client) = connected();
    for stream in 0..20 {
        append(&mut client, &format!("s{stream}"), &[1, 2, 3, 4, 5]);
    }
    let (mut cursor, mut ids) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.call(&format!("EALL {cursor} COUNT 7"));
        let events = reply.list("events");
        assert!(events.len() <= 7);
        ids.extend(events.iter().map(|event| event.string("event_id")));
        cursor = reply.string("cursor");
        if get(&reply, "has_more") == Value::Boolean(false) {
            break;
        }
    }
    assert_eq!(ids.len(), 100);
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 100);
    append(&mut client, "late", &[9]);
    let reply = client.call(&format!("EALL {cursor}"));
    assert_eq!(versions(&reply), [0], "the cursor of the end finds what comes later");
    let other = TestServer::with("[partition]\ncount = 16");
    other
        .resp3()
        .fails(&format!("EALL {cursor}"), "INVALIDARG the cursor belongs to a database of 32");
}

#[test]
fn estreams_lists_each_stream_with_a_prefix_once() {
    let (_server, mut client) = connected();
    for at in 0..30 {
        append(&mut client, &format!("user-{at}"), &[1, 2]);
        append(&mut client, &format!("order-{at}"), &[1]);
    }
    client.call(&format!("EAPPEND user-own E PARTITION_KEY {KEY}"));
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.call(&format!("ESTREAMS {cursor} PREFIX user- COUNT 4"));
        let streams = reply.list("streams");
        assert!(streams.len() <= 4);
        found.extend(streams.iter().map(|stream| stream.string("stream_id")));
        cursor = reply.string("cursor");
        if get(&reply, "has_more") == Value::Boolean(false) {
            break;
        }
    }
    found.sort();
    let mut expected: Vec<_> = (0..30).map(|at| format!("user-{at}")).collect();
    expected.push("user-own".to_owned());
    expected.sort();
    assert_eq!(found, expected);
    append(&mut client, "user-new", &[1]);
    let reply = client.call(&format!("ESTREAMS {cursor}"));
    let streams = reply.list("streams");
    assert_eq!(streams.len(), 1);
    assert_eq!(streams[0].string("stream_id"), "user-new");
}

#[test]
fn esinfo_reports_stream_timestamps_and_eseek_finds_events_by_time() {
    let (_server, mut client) = connected();
    assert_eq!(client.call("ESINFO s"), Value::Null);
    assert_eq!(client.call("ESEEK s TIME 1"), Value::Null);
    append(&mut client, "s", &[10, 20, 20, 30, 40]);
    let about = client.call("ESINFO s");
    for (name, expected) in [("stream_version", 4), ("first_timestamp", 10), ("last_timestamp", 40)]
    {
        assert_eq!(about.int(name), expected, "{name}");
    }
    let partition = about.int("partition_id");
    for (time, expected) in [(0, 0), (10, 0), (11, 1), (20, 1), (21, 3), (40, 4)] {
        assert_eq!(client.call(&format!("ESEEK s TIME {time}")), Value::Integer(expected));
        let line = format!("EPSEEK {partition} TIME {time}");
        assert_eq!(client.call(&line), Value::Integer(expected));
    }
    assert_eq!(client.call("ESEEK s TIME 41"), Value::Null);
    assert_eq!(client.call(&format!("ESINFO s PARTITION_KEY {KEY}")), Value::Null);
}

/// Pages through `command` until it fails with `READERR`, and returns the field `name` of each item in `list`.
fn until_refused(client: &mut Client, command: &str, list: &str, name: &str) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.call(&format!("{command} {cursor} COUNT 7"));
        if let Value::Error { code, text } = reply {
            assert_eq!(code.to_string(), "READERR", "{text}");
            return found;
        }
        assert_eq!(get(&reply, "has_more"), Value::Boolean(true), "there is the damage to tell");
        found.extend(reply.list(list).iter().map(|it| it.string(name)));
        cursor = reply.string("cursor");
    }
}

#[test]
fn reads_return_intact_events_before_reporting_corruption() {
    let (mut server, mut client) = connected_with(TINY_SEGMENTS);
    let sound: Vec<String> = (10..40).map(|at| format!("sound-{at}")).collect();
    for stream in &sound {
        append(&mut client, stream, &[1]);
    }
    let payload = vec![b'x'; 20_000];
    for _ in 0..40 {
        client.call_words(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", &payload]);
    }
    server.restart_after(corrupt_second_segment);
    let mut client = server.resp3();
    client.call("EPSUB * FROM 0");
    let mut pushed = Vec::new();
    loop {
        let frame = items(&client.reply());
        match &*text(&frame[0]) {
            "message" => pushed.push(frame[3].string("stream_id")),
            "error" => break,
            _ => {}
        }
    }
    pushed.retain(|stream| stream != "s");
    pushed.sort();
    assert_eq!(pushed, sound, "by a subscription, too");
    let mut found = until_refused(&mut client, "EALL", "events", "stream_id");
    let of_s = found.extract_if(.., |it| *it == "s").count();
    assert!((1..39).contains(&of_s), "{of_s} events came before the damage");
    found.sort();
    assert_eq!(found, sound);
    let mut streams = until_refused(&mut client, "ESTREAMS", "streams", "stream_id");
    streams.sort();
    assert_eq!(streams, ["s".to_owned()].into_iter().chain(sound).collect::<Vec<_>>());
    client.fails(&format!("EREAD STREAMS sound-10 s FROM MAP sound-10=1 s={of_s}"), "READERR");
    let rest = client.call(&format!("EREAD STREAMS s sound-10 FROM MAP sound-10=0 s={of_s}"));
    assert_eq!(versions(&rest), [0]);
}

#[test]
fn only_the_first_event_of_a_reply_may_exceed_the_byte_limit() {
    let (_server, mut client) = connected_with("[network]\nreply_max_bytes = 1000");
    for stream in ["a", "a", "b"] {
        client.call(&format!("EAPPEND {stream} E PAYLOAD {}", "x".repeat(600)));
    }
    for line in ["EREAD STREAMS a", "EREAD STREAMS a b", "EREAD STREAMS a BYTES 900", "EALL 0"] {
        assert_eq!(versions(&client.call(line)), [0], "{line}");
    }
}
