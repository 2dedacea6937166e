//! Tests malformed input and clients that do not read their replies.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;
use tokio::io::AsyncWriteExt;

use crate::process::{Process, TestDir, until};
use crate::resp::{Client, Fields, Frame, get, request, text};
use crate::simulated::simulate;
use crate::wire::harness::{LARGE_SEGMENTS, TestServer, connected_with};

fn answer(server: &TestServer, bytes: &[u8]) -> String {
    let mut client = server.connect();
    client.raw_until_closed(bytes);
    String::from_utf8_lossy(&client.rest()).into_owned()
}

#[test]
fn a_protocol_error_is_reported_and_closes_only_its_connection() {
    let server = TestServer::start();
    let mut bystander = server.connect();
    for (bytes, expected) in [
        ("*1\r\n".repeat(20_000), "-ERR Protocol error: expected '$', got '*'\r\n"),
        ("*1000000000\r\n".into(), "-ERR Protocol error: invalid multibulk length\r\n"),
        ("*x\r\n".into(), "-ERR Protocol error: invalid multibulk length\r\n"),
        (
            "*1\r\n$9999999999\r\n".into(),
            "-ERR Protocol error: invalid bulk length: 9999999999 bytes, but the request limit is 67108864 (network.max_request_bytes). Store large data elsewhere and put a reference in the event\r\n",
        ),
        ("*1\r\n$-1\r\n".into(), "-ERR Protocol error: invalid bulk length\r\n"),
        ("*1\r\n$3\r\nPING\r\n".into(), "-ERR Protocol error: invalid bulk terminator\r\n"),
        ("PING \"x\r\n".into(), "-ERR Protocol error: unbalanced quotes in request\r\n"),
        ("x".repeat(70_000), "-ERR Protocol error: too big inline request\r\n"),
        (
            "PING\r\nPING\r\n*1\r\n*1\r\n".into(),
            "+PONG\r\n+PONG\r\n-ERR Protocol error: expected '$', got '*'\r\n",
        ),
        ("POST / HTTP/1.1\r\nHost: x\r\n\r\n".into(), ""),
    ] {
        let start = bytes.get(..20).unwrap_or(&bytes);
        assert_eq!(answer(&server, bytes.as_bytes()), expected, "{start:?}");
    }
    assert_eq!(bystander.call("PING"), Value::Simple("PONG".into()));
}

#[test]
fn empty_requests_are_skipped_and_garbage_is_an_error() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.raw(b"\r\n*0\r\n*-1\r\n\r\nPING\r\n");
    client.expect_bytes(b"+PONG\r\n");
    client.raw(b"\x00\xff\xfe\x01\r\n");
    assert_matches!(client.reply(), Value::Error { .. });
    client.raw(b"PING\r\n");
    client.expect_bytes(b"+PONG\r\n");
}

#[test]
fn a_half_closed_connection_with_a_partial_request_is_closed_promptly() {
    simulate("", async |server, mut client| {
        client.raw("*2\r\n$4\r\nEGET\r\n$36\r\n0000").await;
        client.stream.shutdown().await.unwrap();
        assert_eq!(server.within(1_000, client.rest()).await, "");
    });
    let server = TestServer::start();

    let mut client = server.connect();
    client.raw(b"PING\r\nEAPPEND s A\r\nPING last\r\n*1\r\n$4\r\nPI");
    client.end_sending();
    let rest = String::from_utf8(client.rest()).unwrap();
    assert!(rest.starts_with("+PONG\r\n*12\r\n") && rest.ends_with("$4\r\nlast\r\n"), "{rest}");
}

#[test]
fn idle_connections_and_partial_requests_cause_no_busy_loop() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    let mut idle: Vec<Client> = (0..200).map(|_| server.connect()).collect();
    idle.iter_mut().for_each(|client| client.raw(b"*2\r\n$4\r\nEGET\r\n$36\r\n0000"));
    let mut follower = server.resp3();
    follower.call("EPSUB *");
    assert_eq!(server.connect().call("PING"), Value::Simple("PONG".into()));
    // A busy loop would use up to 100 CPU ticks per second.
    until(|| {
        let before = server.cpu_ticks();
        std::thread::sleep(Duration::from_secs(1));
        server.cpu_ticks() - before < 5
    });
}

#[test]
fn line_breaks_in_arguments_cannot_inject_replies() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.raw(&request(&[b"A\r\n+PONG", b"x\r\n:1"]));
    client.expect_bytes(b"-ERR unknown command 'A  +PONG', with args beginning with: 'x  :1' \r\n");
    client.raw(&request(&[b"EAPPEND", b"cr\r\nlf", b"E", b"EXPECTED_VERSION", b"7"]));
    let Value::Error { text, .. } = client.reply() else { panic!("no error") };
    assert!(text.ends_with("and stream id cr  lf"), "{text}");
    let key = b"550e8400-e29b-41d4-a716-446655440000";
    client.call("HELLO 3");
    let reply = client.call_words(&[b"EMAPPEND", key, b"cr\r\nlf", b"E"]);
    let events = reply.list("events");
    assert_eq!(get(&events[0], "stream_id"), Value::Bulk("cr\r\nlf".into()));
    assert_eq!(client.call("PING"), Value::Simple("PONG".into()));
}

#[test]
fn stalled_subscriber_uses_bounded_memory_and_does_not_block_appends() {
    let (server, mut lazy) = connected_with(LARGE_SEGMENTS);
    lazy.send("EPSUB * FROM 0");
    let mut writer = server.resp3();
    let payload = vec![b'x'; 100_000];
    for version in 0..400 {
        writer.raw(&request(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", &payload]));
        if version % 20 == 19 {
            (0..20).for_each(|_| assert_matches!(writer.reply(), Value::Map(_)));
        }
    }
    let list = text(&writer.call("CLIENT LIST TYPE pubsub"));
    let waiting = list.split_whitespace().find_map(|field| field.strip_prefix("omem=")).unwrap();
    let waiting: usize = waiting.parse().unwrap();
    assert!((1_000_000..=9_000_000).contains(&waiting), "{waiting} bytes wait");
    // When the subscriber finally reads, it receives every event.
    lazy.reply();
    lazy.reply();
    for expected in 0..400 {
        let Frame { cursor, event } = lazy.frame();
        assert_eq!((cursor, event.int("stream_version")), (expected, expected));
    }
}

#[test]
fn server_applies_backpressure_to_a_client_that_does_not_read_replies() {
    let server = TestServer::start();
    let mut client = server.connect();
    let payload = vec![b'x'; 1 << 20];
    client.limit_writes(Duration::from_millis(500));
    let echo = request(&[b"ECHO", &payload]);
    let sent = (0..200).take_while(|_| client.try_raw(&echo)).count();
    assert!(sent < 100, "{sent} MiB were taken from a client that reads nothing");
    assert_eq!(server.connect().call("PING"), Value::Simple("PONG".into()));
}

#[test]
fn a_pipeline_beyond_the_in_flight_limit_is_fully_answered() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.raw(&b"PING\r\n".repeat(20_000));
    for _ in 0..20_000 {
        client.expect_bytes(b"+PONG\r\n");
    }
}

#[test]
fn quit_and_protocol_errors_close_a_subscribed_connection() {
    let server = TestServer::start();
    for (last, answer) in [
        (&b"QUIT\r\n"[..], "+OK\r\n"),
        (b"*1\r\n*1\r\n", "-ERR Protocol error: expected '$', got '*'\r\n"),
    ] {
        let mut client = server.resp3();
        client.call("ESUB s PUSH event");
        client.raw(last);
        assert_eq!(String::from_utf8_lossy(&client.rest()), answer);
    }
}

/// The command names that `random_request` picks from.
const COMMANDS: &str = "EAPPEND EMAPPEND ESCAN EPSCAN ESUB EPSUB EACK EUNSUB HELLO CLIENT \
    INFO CONFIG COMMAND PING RESET QUIT EGET ESVER EPSEQ DBSIZE AUTH";
/// The arguments that `random_request` picks from, in addition to command names and the empty string.
const ARGUMENTS: &str = "s a * 0-31 FROM LATEST MAP s=1 WINDOW 1 2 3 - + COUNT 0 PAYLOAD any \
    EXPECTED_VERSION 550e8400-e29b-41d4-a716-446655440000 REPLY SKIP ON OFF LIST KILL ID \
    DOCS GET PUSH event PARTITION_KEY TIMESTAMP default";

fn random_request(prng: &mut sierradb_io::Prng) -> Vec<u8> {
    let commands = Vec::from_iter(COMMANDS.split(' '));
    let arguments = Vec::from_iter(COMMANDS.split(' ').chain(ARGUMENTS.split(' ')).chain([""]));
    let words: Vec<&[u8]> = std::iter::once(*prng.pick(&commands).unwrap())
        .chain((0..prng.below(7)).map(|_| *prng.pick(&arguments).unwrap()))
        .map(str::as_bytes)
        .collect();
    let mut bytes = request(&words);
    match prng.below(20) {
        0 => bytes.truncate(bytes.len() / 2),
        1 => prng.fill(&mut bytes),
        _ => {}
    }
    bytes
}

#[test]
fn random_requests_leak_no_connections_or_subscriptions() {
    simulate("", async |server, mut observer| {
        let mut prng = sierradb_io::Prng::new(11);
        for _ in 0..150 {
            let mut client = server.connect().await;
            for _ in 0..prng.below(30) {
                // The server may have closed the connection.
                client.stream.write_all(&random_request(&mut prng)).await.ok();
                server.io.sleep(Duration::from_millis(prng.below(2))).await;
            }
        }
        server.io.sleep(Duration::from_secs(3)).await;
        assert_eq!(observer.counter("clients", "connected_clients").await, 1);
        assert_eq!(observer.counter("subscriptions", "count").await, 0);
    });
}
