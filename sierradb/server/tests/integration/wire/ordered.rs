//! `EALL … ORDERED` on a single-node server.

use std::ops::Range;

use sierradb_protocol::{ErrorCode, Value};

use crate::kill::rot::corrupt_second_segment;
use crate::resp::{Client, Fields, get, text};
use crate::wire::harness::{TINY_SEGMENTS, TestServer, connected, connected_with};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// Sequentially appends one event per number, with the number as its event name. The events are spread over the
/// partitions, and their timestamps decrease.
fn append_chain(client: &mut Client, numbers: Range<usize>, payload_len: impl Fn(usize) -> usize) {
    for number in numbers {
        let (stream, timestamp) = (number * 7 % 23, 1_000 - number);
        let payload = "x".repeat(payload_len(number));
        let line = format!("EAPPEND s{stream} {number} TIMESTAMP {timestamp} PAYLOAD '{payload}'");
        client.store(&line);
    }
}

fn numbers(page: &Value) -> Vec<usize> {
    let events = page.list("events");
    events.iter().map(|event| event.string("event_name").parse().unwrap()).collect()
}

/// Reads one page, and advances `cursor`.
fn read_page(client: &mut Client, cursor: &mut String, options: &str) -> Value {
    let page = client.call(&format!("EALL {cursor} {options}"));
    *cursor = page.string("cursor");
    page
}

/// Pages through `EALL … ORDERED` from `cursor` to the end, and returns the event numbers.
fn read_rest(client: &mut Client, cursor: &mut String, count: usize) -> Vec<usize> {
    let mut found = Vec::new();
    loop {
        let page = read_page(client, cursor, &format!("ORDERED COUNT {count}"));
        assert!((1..=count).contains(&numbers(&page).len()));
        found.extend(numbers(&page));
        if get(&page, "has_more") == Value::Boolean(false) {
            return found;
        }
    }
}

fn assert_replays(client: &mut Client, events: usize) {
    for count in [1, 7, 1_000] {
        let found = read_rest(client, &mut "0".to_owned(), count);
        assert_eq!(found, Vec::from_iter(0..events), "COUNT {count}");
    }
}

#[test]
fn ordered_read_returns_sequential_appends_in_order_for_any_page_size_and_after_restart() {
    let mut server = TestServer::with("[bucket]\ncount = 8");
    let (mut client, mut cursor) = (server.resp3(), "0".to_owned());
    let empty = read_page(&mut client, &mut cursor, "ORDERED");
    assert_eq!((numbers(&empty), get(&empty, "has_more")), (vec![], Value::Boolean(false)));
    append_chain(&mut client, 0..60, |_| 10);
    client.call(&format!("EMAPPEND {KEY} a 60 b 61 a 62"));
    append_chain(&mut client, 63..120, |_| 10);
    assert_replays(&mut client, 120);
    assert_eq!(numbers(&server.connect().call("EALL 0 ORDERED")), Vec::from_iter(0..120), "RESP2");
    let none = client.call("EALL 0 ORDERED COUNT 0");
    assert_eq!((numbers(&none), get(&none, "has_more")), (vec![], Value::Boolean(true)));
    assert_eq!(read_rest(&mut client, &mut cursor, 50), Vec::from_iter(0..120));

    server.restart();
    let mut client = server.resp3();
    append_chain(&mut client, 120..140, |_| 10);
    assert_eq!(read_rest(&mut client, &mut cursor, 50), Vec::from_iter(120..140));
    assert_replays(&mut client, 140);

    let info = text(&client.call("INFO server"));
    let features = client.info("server", "features");
    assert_eq!(
        features, "notes pointers unique-ids",
        "a single node needs no feature for the order"
    );
    assert!(info.contains("\r\norder_clock_ahead_ms:"), "{info}");
}

#[test]
fn an_ordered_read_sees_the_appends_before_it_in_a_pipeline() {
    let (_server, mut client) = connected();
    let appends: String = (0..20).map(|number| format!("EAPPEND s{number} {number}\r\n")).collect();
    client.raw(format!("{appends}EALL 0 ORDERED\r\n").as_bytes());
    (0..20).for_each(|_| drop(client.reply()));
    let mut found = numbers(&client.reply());
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(0..20));
}

#[test]
fn ordered_eall_reply_exceeds_the_byte_limit_only_if_it_contains_a_single_event() {
    for (max_bytes, large) in [(1_000, 3_000), (2_000_000, 700_000)] {
        let (_server, mut client) =
            connected_with(&format!("[network]\nreply_max_bytes = {max_bytes}"));
        let payload_len = |number: usize| [10, large, 300, 0, large / 5, 10, 10][number % 7];
        append_chain(&mut client, 0..28, payload_len);
        assert_replays(&mut client, 28);
        let (mut cursor, mut left) = ("0".to_owned(), 28);
        while left > 0 {
            let page = numbers(&read_page(&mut client, &mut cursor, "ORDERED"));
            let bytes: usize = page.iter().copied().map(payload_len).sum();
            assert!(page.len() == 1 || bytes <= max_bytes, "{page:?}");
            left -= page.len();
        }
    }
}

#[test]
fn ordered_and_unordered_eall_can_resume_from_each_others_cursors() {
    let server = TestServer::start();
    let (mut client, mut cursor) = (server.resp3(), "0".to_owned());
    append_chain(&mut client, 0..60, |_| 10);
    let first = numbers(&read_page(&mut client, &mut cursor, "ORDERED COUNT 15"));
    assert_eq!(first, Vec::from_iter(0..15));
    let plain = numbers(&read_page(&mut client, &mut cursor, "COUNT 15"));
    let rest = read_rest(&mut client, &mut cursor, 7);
    assert_eq!(plain.len(), 15);
    assert!(plain.iter().all(|number| *number >= 15), "{plain:?}");
    assert_eq!(rest, Vec::from_iter((15..60).filter(|number| !plain.contains(number))));
    TestServer::start().resp3().fails(
        &format!("EALL {cursor} ORDERED"),
        "INVALIDARG the cursor belongs to another database",
    );
}

#[test]
fn ordered_eall_returns_events_up_to_a_corrupt_frame_and_then_fails() {
    let (mut server, mut client) = connected_with(TINY_SEGMENTS);
    let payload = "x".repeat(20_000);
    for number in (0..80).step_by(2) {
        client.call(&format!("EAPPEND large {number} PAYLOAD {payload}"));
        append_chain(&mut client, number + 1..number + 2, |_| 10);
    }
    server.restart_after(corrupt_second_segment);
    let (mut client, mut cursor, mut found) = (server.resp3(), "0".to_owned(), Vec::new());
    let code = loop {
        let page = client.call(&format!("EALL {cursor} ORDERED"));
        if let Value::Error { code, .. } = page {
            break code;
        }
        assert_eq!(get(&page, "has_more"), Value::Boolean(true));
        assert!(!numbers(&page).is_empty());
        found.extend(numbers(&page));
        cursor = page.string("cursor");
    };
    assert_eq!(code, ErrorCode::ReadErr);
    // The flipped bit is in event 18. Its append time is unknown, so the server cannot tell whether event 17 precedes
    // it, and withholds event 17 too.
    assert_eq!(found, Vec::from_iter(0..17));
}

#[test]
fn an_ordered_read_needs_permission_to_read_all_streams() {
    let (_server, mut client) = connected();
    append_chain(&mut client, 0..3, |_| 10);
    client.ok("ACL SETUSER some on nopass ~s* +@all");
    client.ok("ACL SETUSER every on nopass %R~* +eall");
    client.ok("AUTH some any");
    client.fails("EALL 0 ORDERED", "NOPERM User some has no permissions to read all");
    client.ok("AUTH every any");
    assert_eq!(numbers(&client.call("EALL 0 ORDERED")), [0, 1, 2]);
}
