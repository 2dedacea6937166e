//! Tests that server-side filters return the same events as filtering an unfiltered read on the client.

use std::assert_matches;
use std::ops::Range;
use std::time::Duration;

use sierradb_protocol::Value;
use sierradb_protocol::reply::{Event, EventPage, PulledEvents};

use super::follow::subscribe;
use crate::resp::{Client, Fields};
use crate::wire::harness::{TestServer, connected, connected_with};

const SMALL_SEGMENTS: &str =
    "[bucket]\ncount = 2\n[segment]\nsize_bytes = 131072\npreallocate = 'reserve'";

/// The arguments of a filter, and an equivalent predicate.
type Case = (&'static str, fn(&Event) -> bool);

const CASES: [Case; 9] = [
    ("NAME Rare", |it| it.event_name == "Rare"),
    ("NAME Rare NAME E1", |it| it.event_name == "Rare" || it.event_name == "E1"),
    ("NAME Never", |_| false),
    ("PREFIX order-", |it| it.stream_id.starts_with(b"order-")),
    ("PREFIX ord PREFIX user-1", |it| {
        it.stream_id.starts_with(b"ord") || it.stream_id.starts_with(b"user-1")
    }),
    ("TAG a:1", |it| has(it, "a:1")),
    ("TAG a:1 TAG b:2 PREFIX user-", |it| {
        has(it, "a:1") && has(it, "b:2") && it.stream_id.starts_with(b"user-")
    }),
    ("SINCE 900", |it| it.timestamp_ms >= 900),
    ("NAME E0 TAG a:2 OR TAG b:0 OR NAME Rare SINCE 300", |it| {
        let is_first = it.event_name == "E0" && has(it, "a:2");
        (is_first || has(it, "b:0") || it.event_name == "Rare") && it.timestamp_ms >= 300
    }),
];

fn has(event: &Event, tag: &str) -> bool {
    event.tags.iter().any(|it| it == tag)
}

/// Appends an event of about 3 KB for each number. Timestamps are not in order, and a third of the events have the key
/// `shop`.
fn fill(client: &mut Client, numbers: Range<usize>) {
    let payload = "x".repeat(3_000);
    for n in numbers.clone() {
        let stream = format!("{}-{}", ["order", "user", "orders"][n / 2 % 3], n % 13);
        let key = if n % 13 % 3 == 0 { "KEY shop" } else { "" };
        let name = if n % 41 == 0 { "Rare".to_owned() } else { format!("E{}", n % 4) };
        let tags =
            if n % 7 < 2 { String::new() } else { format!("TAG b:{} TAG a:{}", n % 4, n % 5) };
        let time = n * 377 % 1_000;
        client.send(&format!(
            "EWRITE * {key} EVENT {stream} {name} {tags} TIMESTAMP {time} METADATA {n} PAYLOAD {payload}"
        ));
    }
    numbers.for_each(|_| assert_matches!(client.reply(), Value::Map(_)));
}

fn all(client: &mut Client, options: &str) -> Vec<Event> {
    let (mut cursor, mut events) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.call(&format!("EALL {cursor} {options} COUNT 17"));
        cursor = reply.string("cursor");
        let page = EventPage::read(&reply).unwrap();
        events.extend(page.events);
        if !page.has_more {
            return events;
        }
    }
}

/// Pages through `EREAD <source>` with `filter`, and returns all events. `source` selects a partition key or a set of
/// partitions.
fn read(client: &mut Client, source: &str, filter: &str) -> Vec<Event> {
    let (mut from, mut events) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.call(&format!("EREAD {source} FROM {from} {filter} COUNT 17"));
        let page = PulledEvents::read(&reply).unwrap_or_else(|_| panic!("{filter}: {reply:?}"));
        events.extend(page.events);
        if !page.has_more {
            return events;
        }
        let entries = page.next.iter().map(|(id, next)| format!(" {}={next}", id.escape_ascii()));
        from = match source.starts_with("PARTITIONS") {
            true => format!("MAP{}", entries.collect::<String>()),
            false => page.next[0].1.to_string(),
        };
    }
}

/// Groups events by partition, and keeps their order within each.
fn by_partition(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| event.partition_id);
    events
}

#[track_caller]
fn assert_same(found: &[Event], expected: &[Event], filter: &str) {
    let numbers = |events: &[Event]| Vec::from_iter(events.iter().map(|it| it.metadata.clone()));
    assert_eq!(numbers(found), numbers(expected), "{filter}");
    assert!(found == expected, "{filter}: the events have different fields");
}

fn assert_filters(client: &mut Client, count: usize) {
    let everything = all(client, "ORDERED");
    assert_eq!(everything.len(), count);
    let shop = sierradb_protocol::id::default_partition_key(b"shop");
    for (filter, passes) in CASES {
        let mut expected: Vec<_> = everything.iter().filter(|it| passes(it)).cloned().collect();
        assert_eq!(expected.is_empty(), filter == "NAME Never");
        assert_same(&all(client, &format!("ORDERED {filter}")), &expected, filter);
        expected = by_partition(expected);
        assert_same(&by_partition(all(client, filter)), &expected, filter);
        assert_same(&by_partition(read(client, "PARTITIONS *", filter)), &expected, filter);
        expected.retain(|event| event.partition_key == shop);
        assert_same(&read(client, "KEY shop", filter), &expected, filter);
        expected.iter_mut().for_each(|it| it.payload.clear());
        let (source, filter) = (format!("PARTITION_KEY {shop}"), format!("{filter} NOPAYLOAD"));
        assert_same(&read(client, &source, &filter), &expected, &filter);
    }
}

#[test]
fn server_filters_match_client_side_filtering_across_sealed_segments_and_a_restart() {
    let mut server = TestServer::with(SMALL_SEGMENTS);
    fill(&mut server.resp3(), 0..240);
    assert_filters(&mut server.resp3(), 240);
    server.restart();
    fill(&mut server.resp3(), 240..260);
    assert_filters(&mut server.resp3(), 260);
}

#[test]
fn eread_by_partition_key_returns_events_with_a_matching_default_or_explicit_key() {
    let (server, mut client) = connected_with("[partition]\ncount = 1\n[bucket]\ncount = 1");
    for line in ["EAPPEND 7 A", "EAPPEND 8 B", "EWRITE * KEY 7 EVENT order C", "EAPPEND 8 D"] {
        client.store(line);
    }
    let page = PulledEvents::read(&client.call("EREAD KEY 7")).unwrap();
    assert_eq!(Vec::from_iter(page.events.iter().map(|it| it.event_name.clone())), ["A", "C"]);
    assert_eq!((page.next, page.has_more), (vec![("0".into(), 4)], false));
    assert_eq!(server.connect().call("EREAD KEY 7").list("events").len(), 2, "RESP2");
}

#[test]
fn blocking_filtered_read_waits_for_a_matching_event() {
    let server = TestServer::start();
    let requests = ["EREAD KEY k", "EREAD PARTITIONS *", "EALL 0", "EALL 0 ORDERED"];
    let mut readers = requests.map(|request| {
        let mut reader = server.resp3();
        reader.send(&format!("{request} TAG wanted BLOCK 0"));
        reader
    });
    let mut writer = server.resp3();
    writer.call("EWRITE * KEY k EVENT s Other TAG other");
    for reader in &mut readers {
        assert!(reader.is_silent(Duration::from_millis(50)));
    }
    writer.call("EWRITE * KEY k EVENT s Wanted TAG wanted");
    for reader in &mut readers {
        let events = reader.reply().list("events");
        assert_eq!(Vec::from_iter(events.iter().map(|it| it.string("event_name"))), ["Wanted"]);
    }
    let page = PulledEvents::read(&writer.call("EREAD KEY k TAG never BLOCK 20")).unwrap();
    assert_eq!((page.events.len(), page.next[0].1, page.has_more), (0, 2, false));
}

#[test]
fn filtered_subscription_delivers_existing_and_new_matching_events() {
    let (server, mut writer) = connected_with(SMALL_SEGMENTS);
    fill(&mut writer, 0..120);
    let subscribers = CASES.map(|(filter, passes)| {
        let mut subscriber = server.resp3();
        subscribe(&mut subscriber, &format!("EPSUB * FROM 0 {filter} NOPAYLOAD"));
        (subscriber, filter, passes)
    });
    fill(&mut writer, 120..170);
    let everything = by_partition(all(&mut writer, "NOPAYLOAD"));
    for (mut subscriber, filter, passes) in subscribers {
        let expected: Vec<_> = everything.iter().filter(|it| passes(it)).cloned().collect();
        let found = expected.iter().map(|_| Event::read(&subscriber.frame().event).unwrap());
        assert_same(&by_partition(found.collect()), &expected, filter);
        assert!(subscriber.is_silent(Duration::from_millis(20)), "{filter}");
    }
}

#[test]
fn a_malformed_filter_is_refused_with_the_name_of_the_argument() {
    let (_server, mut client) = connected();
    for (filter, named) in [
        ("NAME".to_owned(), "NAME"),
        ("TAG ''".to_owned(), "TAG"),
        (format!("PREFIX {}", "x".repeat(256)), "PREFIX"),
        ("SINCE yesterday".to_owned(), "yesterday"),
        ("OR NAME A".to_owned(), "OR"),
        ("NAME A OR".to_owned(), "OR"),
        ("NAME A TAGS b".to_owned(), "TAGS"),
        ("TAG t ".repeat(65), "TAG"),
        ("NAME A ".repeat(65), "NAME"),
        (["NAME A"; 65].join(" OR "), "OR"),
    ] {
        for request in ["EREAD PARTITIONS *", "EREAD KEY k", "EALL 0", "EPSUB *"] {
            let refused = client.refused(&format!("{request} {filter}"));
            assert!(refused.contains(named), "{request} {filter}: {refused}");
        }
    }
    let largest = vec!["TAG t ".repeat(64); 64].join("OR ");
    assert_eq!(read(&mut client, "KEY k", &largest), []);
}

#[test]
fn filtered_read_requires_read_access_to_every_stream_that_the_filter_can_match() {
    let (_server, mut client) = connected();
    client.call("EWRITE * KEY k EVENT order-1 A TAG t EVENT salary-1 A TAG t");
    client.ok("ACL SETUSER board on nopass %R~order-* +@all");
    client.ok("AUTH board any");
    for request in ["EREAD PARTITIONS *", "EREAD KEY k", "EALL 0", "EALL 0 ORDERED", "EPSUB *"] {
        for filter in ["TAG t", "PREFIX order", "PREFIX order- PREFIX s", "PREFIX order- OR NAME A"]
        {
            client.fails(&format!("{request} {filter}"), "NOPERM ");
        }
    }
    client.fails("EREAD KEY k", "NOPERM ");
    let found = read(&mut client, "KEY k", "PREFIX order- TAG t");
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.stream_id.clone())), ["order-1"]);
    assert_eq!(all(&mut client, "PREFIX order-1"), found);
    subscribe(&mut client, "EPSUB * FROM 0 PREFIX order-");
    assert_eq!(client.frame().event.string("stream_id"), "order-1");
}
