//! Tests that the appends between `MULTI` and `EXEC` form one atomic transaction.

use sierradb_protocol::Value;

use crate::process::until;
use crate::resp::{Client, Fields, items, ok, text};
use crate::simulated::assert_shares_syncs;
use crate::wire::harness::{TestServer, connected, connected_with};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";
const OTHER: &str = "550e8400-e29b-41d4-a716-446655440001";
const RULE: &str = "MULTI accepts only appends with the same partition key: send other appends and commands \
    outside MULTI (redis-py: pipeline(transaction=False)). An existing stream cannot change its key, so only new \
    streams can be given a common PARTITION_KEY";

fn queued() -> Value {
    Value::Simple("QUEUED".to_owned())
}

/// Pipelines `lines` between `MULTI` and `EXEC`. Returns the replies to `lines`, and the reply to `EXEC`.
fn execute(client: &mut Client, lines: &[&str]) -> (Vec<Value>, Value) {
    client.send("MULTI");
    lines.iter().for_each(|line| client.send(line));
    client.send("EXEC");
    assert_eq!(client.reply(), ok());
    let replies = lines.iter().map(|_| client.reply()).collect();
    (replies, client.reply())
}

fn error(value: &Value) -> String {
    match value {
        Value::Error { code, text } => format!("{code} {text}"),
        other => panic!("{other:?} is no error"),
    }
}

#[test]
fn appends_between_multi_and_exec_are_one_transaction_with_a_reply_each() {
    let server = TestServer::start();
    for mut client in [server.connect(), server.resp3()] {
        let stream = format!("s{}", client.local_addr().port());
        let single = format!("EAPPEND {stream} A PARTITION_KEY {KEY} EXPECTED_VERSION empty");
        let several = format!("EMAPPEND {KEY} {stream} B EXPECTED_VERSION 0 x{stream} C");
        let last = format!("EAPPEND {stream} D PARTITION_KEY {KEY} EXPECTED_VERSION 1");
        let (replies, done) = execute(&mut client, &[&single, &several, &last]);
        assert_eq!(replies, [queued(), queued(), queued()]);
        let [first, second, third] = &items(&done)[..] else { panic!("{done:?}") };
        let start = first.int("partition_sequence");
        assert_eq!(first.int("stream_version"), 0);
        assert_eq!(second.int("first_partition_sequence"), start + 1);
        assert_eq!(second.int("last_partition_sequence"), start + 2);
        let events = second.list("events");
        let versions: Vec<_> = events.iter().map(|it| it.int("stream_version")).collect();
        assert_eq!(versions, [1, 0]);
        assert_eq!(events[1].string("stream_id"), format!("x{stream}"));
        assert_eq!(third.int("partition_sequence"), start + 3);
        assert_eq!(third.int("stream_version"), 2);
        let read = client.call(&format!("EPSCAN {KEY} {start} +"));
        let ids: Vec<_> =
            read.list("events").iter().map(|it| it.string("transaction_id")).collect();
        assert_eq!(ids.len(), 4);
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }
}

#[test]
fn multi_on_a_single_stream_needs_no_explicit_partition_key() {
    let server = TestServer::start();
    let (_, done) = execute(&mut server.resp3(), &["EAPPEND a A", "EAPPEND a B PAYLOAD x"]);
    let versions: Vec<_> = items(&done).iter().map(|it| it.int("stream_version")).collect();
    assert_eq!(versions, [0, 1]);
    assert_eq!(server.resp3().call("ESVER a"), Value::Integer(1));
}

#[test]
fn refused_multi_transaction_stores_no_events() {
    let (_server, mut client) = connected();
    let (replies, done) = execute(&mut client, &["EAPPEND a A", "EAPPEND a B EXPECTED_VERSION 7"]);
    assert_eq!(replies, [queued(), queued()]);
    assert!(error(&done).starts_with("WRONGVER current stream version is 0 but expected 7"));
    let foreign = format!("EAPPEND a A PARTITION_KEY {OTHER}");
    let several = format!("EMAPPEND {KEY} a A");
    for stray in ["EAPPEND b B", "ESCAN a - +", "ESUB a", "HELLO 3", &foreign, &several] {
        let (replies, done) = execute(&mut client, &["EAPPEND a A", stray, "EAPPEND a B"]);
        assert_eq!(replies[0], queued());
        assert_eq!(error(&replies[1]), format!("INVALIDARG {RULE}"), "{stray}");
        assert_eq!(replies[2], queued());
        assert_eq!(error(&done), format!("EXECABORT Transaction discarded because of: {RULE}"));
    }
    for (broken, text) in [
        ("GET a", "ERR unknown command"),
        ("EAPPEND a", "ERR wrong number"),
        ("EAPPEND a A EVENT_ID x", "INVALIDARG invalid event id"),
    ] {
        let (replies, done) = execute(&mut client, &["EAPPEND a A", broken]);
        assert!(error(&replies[1]).starts_with(text), "{broken}");
        assert_eq!(error(&done), "EXECABORT Transaction discarded because of previous errors.");
    }
    assert_eq!(client.call("ESVER a"), Value::Null);
    assert_eq!(client.call("DBSIZE"), Value::Integer(0));
}

#[test]
fn a_retried_transaction_gets_the_original_reply() {
    let server = TestServer::start();
    let (one, two) =
        (format!("EAPPEND a A EVENT_ID {KEY}"), format!("EAPPEND a B EVENT_ID {OTHER}"));
    let (_, first) = execute(&mut server.resp3(), &[&one, &two]);
    assert_eq!(items(&first).len(), 2);
    let (_, again) = execute(&mut server.resp3(), &[&one, &two]);
    assert_eq!(again, first);
    let (_, other) = execute(&mut server.resp3(), &[&one, "EAPPEND a C"]);
    assert!(error(&other).starts_with("DUPEVENT "), "{other:?}");
    assert_eq!(server.resp3().call("ESVER a"), Value::Integer(1));
}

#[test]
fn multi_exec_and_discard_handle_edge_cases_like_redis() {
    let server = TestServer::start();
    let mut client = server.connect();
    assert_eq!(client.refused("EXEC"), "ERR EXEC without MULTI");
    assert_eq!(client.refused("DISCARD"), "ERR DISCARD without MULTI");
    client.ok("UNWATCH");
    let no_watch = "ERR WATCH is not supported: give the append an EXPECTED_VERSION instead";
    assert_eq!(client.refused("WATCH a"), no_watch);
    assert_eq!(execute(&mut client, &[]).1, Value::Array(vec![]));

    client.call("MULTI");
    assert_eq!(client.refused("MULTI"), "ERR MULTI calls can not be nested");
    assert_eq!(client.refused("WATCH a"), no_watch);
    for line in ["EAPPEND a A", "PING", "UNWATCH", "ECHO x"] {
        assert_eq!(client.call(line), queued(), "{line}");
    }
    let listed = text(&server.connect().call("CLIENT LIST"));
    assert!(listed.contains(" flags=x ") && listed.contains(" multi=4 "), "{listed}");
    let done = items(&client.call("EXEC"));
    assert_eq!(done[0].int("stream_version"), 0);
    assert_eq!(done[1..], [Value::Simple("PONG".into()), ok(), Value::Bulk("x".into())]);
    assert!(text(&client.call("CLIENT INFO")).contains(" flags=N "));

    client.call("MULTI");
    assert_eq!(client.call("EAPPEND a B"), queued());
    client.ok("DISCARD");
    client.call("MULTI");
    assert_eq!(client.call("EAPPEND a B"), queued());
    assert_eq!(client.call("RESET"), Value::Simple("RESET".into()));
    assert_eq!(client.refused("EXEC"), "ERR EXEC without MULTI");
    client.call("MULTI");
    assert_eq!(
        client.refused("EXEC x"),
        "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command"
    );
    assert_eq!(client.refused("DISCARD"), "ERR DISCARD without MULTI");
    client.call("MULTI");
    assert_eq!(client.call("EAPPEND a B"), queued());
    client.ok("QUIT");
    assert!(client.rest().is_empty());
    assert_eq!(server.resp3().call("ESVER a"), Value::Integer(0));
}

#[test]
fn disconnect_before_exec_discards_the_queued_appends() {
    let (server, mut client) = connected();
    client.call("MULTI");
    assert_eq!(client.call("EAPPEND a A"), queued());
    drop(client);
    let mut other = server.resp3();
    until(|| !text(&other.call("CLIENT LIST")).contains(" flags=x "));
    assert_eq!(other.call("ESVER a"), Value::Null);
    assert_eq!(other.call("EAPPEND a B").int("partition_sequence"), 0);
}

#[test]
fn multi_refuses_appends_beyond_the_transaction_size_limit() {
    let (_server, mut client) = connected_with("[append]\nmax_transaction_bytes = 65536");
    let payload = vec![b'x'; 30_000];
    let append: &[&[u8]] = &[b"EAPPEND", b"s", b"A", b"PAYLOAD", &payload];
    client.call("MULTI");
    assert_eq!([client.call_words(append), client.call_words(append)], [queued(), queued()]);
    let refused = error(&client.call_words(append));
    let text = refused.strip_prefix("INVALIDARG ").unwrap();
    assert!(
        text.starts_with("transaction of 90390 bytes exceeds the limit of 65536 bytes"),
        "{text}"
    );
    let aborted = format!("EXECABORT Transaction discarded because of: {text}");
    assert_eq!(client.refused("EXEC"), aborted);
    client.call("MULTI");
    client.call_words(append);
    client.call_words(append);
    assert_eq!(items(&client.call("EXEC")).len(), 2);
}

#[test]
fn pipelined_transactions_are_group_committed_and_counted_in_commandstats() {
    let (_server, mut client) = connected();
    let transaction = "MULTI\r\nEAPPEND s A\r\nEXEC\r\n";
    assert_shares_syncs(transaction, 500);
    client.raw(transaction.repeat(500).as_bytes());
    for version in 0..500 {
        assert_eq!([client.reply(), client.reply()], [ok(), queued()]);
        assert_eq!(items(&client.reply())[0].int("stream_version"), version);
    }
    execute(&mut client, &["EAPPEND s A", "DISCARD"]);
    let info = text(&client.call("INFO commandstats"));
    for counted in
        ["cmdstat_eappend:calls=500,", "cmdstat_exec:calls=501,", "cmdstat_multi:calls=501,"]
    {
        assert!(info.contains(counted), "{counted}\n{info}");
    }
}

#[test]
fn a_refused_exec_or_discard_ends_the_transaction() {
    let (_server, mut client) = connected();
    client.call("ACL SETUSER ann on nopass ~* +@all -exec -discard");
    client.call("AUTH ann any");
    let endings = [
        (
            "EXEC",
            "EXECABORT Transaction discarded because of: NOPERM User ann has no permissions to run the 'exec' command",
        ),
        ("DISCARD", "NOPERM User ann has no permissions to run the 'discard' command"),
        ("DISCARD now", "ERR wrong number of arguments for 'discard' command"),
    ];
    for ((ending, error), version) in endings.into_iter().zip(0..) {
        client.ok("MULTI");
        client.call("EAPPEND s Queued");
        assert_eq!(client.refused(ending), error);
        assert_eq!(client.call("EAPPEND s Plain").int("stream_version"), version);
    }
    assert!(client.refused("EXEC").starts_with("NOPERM "), "no transaction was discarded");
}
