//! Tests requests that are expensive to receive, parse or validate.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;

use crate::resp::{Client, Fields, integer, items, ok, request, text};
use crate::wire::harness::{LARGE_SEGMENTS, TestServer, connected};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// An event count large enough that the server validates the append on another thread.
const EVENTS: usize = 3_000;

/// Encodes an `EMAPPEND` of `EVENTS` events. Every second one goes to the stream `shared`, and the first has the id
/// `first_id`.
fn many(shared: &str, first_id: Option<&str>, payload: &str) -> Vec<u8> {
    let mut words = vec!["EMAPPEND".to_owned(), KEY.to_owned()];
    for number in 0..EVENTS {
        let stream = if number % 2 == 0 { shared.to_owned() } else { format!("{shared}-{number}") };
        words.extend([stream, "E".to_owned(), "PAYLOAD".to_owned(), payload.to_owned()]);
        if let Some(id) = first_id.filter(|_| number == 0) {
            words.extend(["EVENT_ID".to_owned(), id.to_owned()]);
        }
    }
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    request(&words)
}

fn sequence(reply: &Value) -> i64 {
    reply.int("partition_sequence")
}

#[test]
fn large_append_runs_in_order_with_other_pipelined_requests() {
    let server = TestServer::start();
    for mut client in [server.connect(), server.resp3()] {
        let stream = format!("s{}", client.local_addr().port());
        let one = format!("EAPPEND {stream} E PARTITION_KEY {KEY}");
        client.send(&one);
        client.raw(&many(&stream, None, "p"));
        client.send(&format!("{one} EXPECTED_VERSION {}", EVENTS / 2));
        client.send(&format!("ESVER {stream} PARTITION_KEY {KEY}"));
        client.send("PING");
        let first = sequence(&client.reply());
        let large = client.reply();
        let count = i64::try_from(EVENTS).unwrap();
        assert_eq!(large.int("first_partition_sequence"), first + 1);
        assert_eq!(large.int("last_partition_sequence"), first + count);
        let events = large.list("events");
        assert_eq!(events.len(), EVENTS);
        let place = |event: &Value| (event.string("stream_id"), event.int("stream_version"));
        assert_eq!(place(&events[EVENTS - 2]), (stream.clone(), count / 2));
        assert_eq!(place(&events[EVENTS - 1]), (format!("{stream}-{}", EVENTS - 1), 0));
        assert_eq!(sequence(&client.reply()), first + count + 1);
        assert_eq!(integer(&client.reply()), count / 2 + 1);
        assert_eq!(client.reply(), Value::Simple("PONG".into()));
    }
}

#[test]
fn a_large_append_is_checked_for_duplicates_and_syntax_errors() {
    const ID: &str = "0192d3a0-0000-7000-8000-000000000001";
    let (_server, mut client) = connected();
    let mut call = |bytes: Vec<u8>| {
        client.raw(&bytes);
        client.reply()
    };
    let Value::Map(_) = call(many("s", Some(ID), "p")) else { panic!("it was refused") };
    let Value::Error { code, text } = call(many("s", Some(ID), "q")) else {
        panic!("it was taken")
    };
    let text = format!("{code} {text}");
    assert!(text.starts_with("DUPEVENT") && text.contains("payload"), "{text}");
    let words = [b"EMAPPEND", KEY.as_bytes()].into_iter().chain([b"s".as_slice()].repeat(5_001));
    let words: Vec<&[u8]> = words.chain([b"PAYLOAD".as_slice()]).collect();
    let Value::Error { text, .. } = call(request(&words)) else { panic!("it was understood") };
    assert!(text.starts_with("missing event name for stream 's'"), "{text}");
    assert_eq!(integer(&client.call(&format!("ESVER s PARTITION_KEY {KEY}"))), 1_499);
}

#[test]
fn many_appends_between_multi_and_exec_are_one_transaction() {
    let (_server, mut client) = connected();
    client.send("MULTI");
    (0..EVENTS).for_each(|_| client.send(&format!("EAPPEND s E PARTITION_KEY {KEY}")));
    client.send("EXEC");
    assert_eq!(client.reply(), ok());
    (0..EVENTS).for_each(|_| assert_eq!(client.reply(), Value::Simple("QUEUED".into())));
    let done = items(&client.reply());
    let versions: Vec<_> = done.iter().map(|it| it.int("stream_version")).collect();
    assert!(versions.iter().copied().eq(0..i64::try_from(EVENTS).unwrap()), "{versions:?}");
}

#[test]
fn at_most_eight_large_requests_are_received_at_once() {
    let server = TestServer::with(LARGE_SEGMENTS);
    let payload = vec![b'x'; 2 << 20];
    let long = |stream: &str| request(&[b"EAPPEND", stream.as_bytes(), b"E", b"PAYLOAD", &payload]);
    // Occupy all eight upload slots with partial requests.
    let mut begun: Vec<(Client, Vec<u8>)> = (0..8)
        .map(|number| {
            let (mut client, mut request) = (server.resp3(), long(&format!("s{number}")));
            let rest = request.split_off(500_000);
            client.raw(&request);
            (client, rest)
        })
        .collect();
    let mut asking = server.resp3();
    let qbuf = |asking: &mut Client| {
        let list = text(&asking.call("CLIENT LIST"));
        let bytes = list.split_whitespace().filter_map(|field| field.strip_prefix("qbuf="));
        bytes.map(|bytes| bytes.parse::<usize>().unwrap()).collect::<Vec<_>>()
    };
    while qbuf(&mut asking).iter().filter(|bytes| **bytes >= 500_000).count() < 8 {
        std::thread::yield_now();
    }
    let mut late = server.resp3();
    let request = long("late");
    std::thread::scope(|scope| {
        let late = scope.spawn(|| {
            late.raw(&request);
            late.reply()
        });
        std::thread::sleep(Duration::from_millis(50));
        assert!(!late.is_finished(), "there is no place for it");
        assert_matches!(asking.call("EAPPEND short E"), Value::Map(_), "short ones go on");
        let (mut first, rest) = begun.pop().unwrap();
        first.raw(&rest);
        assert_matches!(first.reply(), Value::Map(_));
        assert_matches!(late.join().unwrap(), Value::Map(_));
    });
    for (mut client, rest) in begun {
        client.raw(&rest);
        assert_matches!(client.reply(), Value::Map(_));
    }
}
