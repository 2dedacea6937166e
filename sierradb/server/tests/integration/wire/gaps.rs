//! Tests how each read command handles erased and trimmed events.

use std::assert_matches;

use bytes::Bytes;
use sierradb_protocol::Value;
use sierradb_protocol::reply::{Event, EventBatch, EventPage, Frame, PulledEvents, StreamInfo};

use crate::resp::{Client, Fields, items, text};
use crate::wire::harness::connected;

/// The test events in sequence order, each given by its one-letter stream id. The tests trim all of `x` and the first
/// two events of `a`, and erase `b`.
const STREAMS: &str = "xaxabxxabaxx";
const VISIBLE: [u64; 4] = [4, 7, 8, 9];
const TRIMMED: u64 = 8;
const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// Appends one event per letter of [`STREAMS`] to one partition, with its sequence as timestamp. Returns the event ids.
pub(crate) fn fill(client: &mut Client) -> Vec<String> {
    let events = STREAMS.chars().zip(0..).map(|(stream, time)| {
        format!("EVENT {stream} E TAG t PAYLOAD secret METADATA secret TIMESTAMP {time}")
    });
    let written = client
        .call(&format!("EWRITE fill PARTITION_KEY {KEY} {}", events.collect::<Vec<_>>().join(" ")));
    written.list("events").iter().map(|it| it.string("event_id")).collect()
}

/// Returns the requests that trim and erase the events stored by `fill`.
pub(crate) fn removals() -> [String; 3] {
    ["ETRIM x BEFORE 6 FORCE", "ETRIM a BEFORE 2 FORCE", "EERASE STREAM b"]
        .map(|it| format!("{it} PARTITION_KEY {KEY}"))
}

/// Checks that every read command skips the events trimmed by [`removals`], and flags the erased events.
pub(crate) fn check(mut client: Client, ids: &[String]) {
    client.call("HELLO 3");
    for (sequence, id) in (0..).zip(ids) {
        match client.call(&format!("EGET {id}")) {
            Value::Null => assert!(!VISIBLE.contains(&sequence)),
            event => {
                assert!(VISIBLE.contains(&sequences(&[Event::read(&event).unwrap()])[0]))
            }
        }
    }
    check_streams(&mut client);
    for count in [1, 3, 100] {
        check_scans(&mut client, count);
        check_pulls(&mut client, count);
    }
    check_subscriptions(&mut client);
}

fn call(client: &mut Client, request: &str) -> Value {
    client.call(&format!("{request} PARTITION_KEY {KEY}"))
}

/// Checks the content of the events and returns their sequences, ignoring the erasure notice.
fn sequences(events: &[Event]) -> Vec<u64> {
    let own = events.iter().filter(|event| event.event_name == "E");
    let sequence = |event: &Event| {
        let is_gone = [
            event.is_erased,
            event.payload.is_empty(),
            event.metadata.is_empty(),
            event.tags.is_empty(),
        ];
        assert_eq!(is_gone, [event.stream_id == "b"; 4], "{event:?}");
        event.partition_sequence
    };
    own.map(sequence).collect()
}

fn check_streams(client: &mut Client) {
    for (range, expected) in [
        ("a", (vec![7, 9], 2, false)),
        ("a 1 + COUNT 1", (vec![7], 1, true)),
        ("a - + COUNT 0", (vec![], 0, true)),
        ("a + - COUNT 1", (vec![9], 0, true)),
        ("a + - COUNT 2", (vec![9, 7], 2, false)),
        ("a 0 0", (vec![], 1, false)),
        ("b", (vec![4, 8], 0, false)),
        ("x", (vec![], 6, false)),
        ("x 2 99 REV", (vec![], 4, false)),
        ("x 6", (vec![], 0, false)),
    ] {
        let page = EventBatch::read(&call(client, &format!("ESCAN {range}"))).unwrap();
        assert_eq!((sequences(&page.events), page.trimmed, page.has_more), expected, "{range}");
    }
    let rows = call(client, "ESCAN b 0 0 FIELDS 1 payload").list("events");
    assert_eq!(items(&rows[0]), [Value::Null]);
    for (stream, first_version, time) in [("x", 6, 0), ("a", 2, 1), ("b", 0, 4)] {
        let info = call(client, &format!("ESINFO {stream}"));
        assert_eq!(
            (
                StreamInfo::read(&info).map(|it| it.unwrap().first_version),
                info.int("first_timestamp")
            ),
            (Ok(first_version), time)
        );
    }
    assert_eq!(client.call("ESTREAMS 0 PREFIX x").list("streams").len(), 1);
    assert_eq!(call(client, "ESEEK x TIME 0"), Value::Null);
    assert_eq!(call(client, "ESEEK a TIME 0"), Value::Integer(2));
    assert_eq!(client.call(&format!("EPSEEK {KEY} TIME 5")), Value::Integer(7));
    let found = PulledEvents::read(
        &client.call(&format!("EREAD STREAMS x PARTITION_KEY {KEY} FROM 1 BLOCK 1")),
    )
    .unwrap();
    assert_eq!((found.events.len(), found.next[0].1, found.trimmed), (0, 6, 5));
}

fn check_scans(client: &mut Client, count: u64) {
    for direction in ["", " REV"] {
        let (mut range, mut seen, mut trimmed) = ("0 11".to_owned(), Vec::new(), 0);
        loop {
            let page = EventBatch::read(
                &client.call(&format!("EPSCAN {KEY} {range} COUNT {count}{direction}")),
            )
            .unwrap();
            let last = page.events.last().unwrap().partition_sequence;
            seen.extend(sequences(&page.events));
            trimmed += page.trimmed;
            if !page.has_more {
                break;
            }
            range = if direction.is_empty() {
                format!("{} 11", last + 1)
            } else {
                format!("0 {}", last - 1)
            };
        }
        seen.sort_unstable();
        assert_eq!((seen, trimmed), (VISIBLE.to_vec(), TRIMMED), "{count}{direction}");
    }
}

fn check_pulls(client: &mut Client, count: u64) {
    for options in ["", " ORDERED", " NAME E", " ORDERED NAME E", " ORDERED NAME E BYTES 1"] {
        let (mut cursor, mut seen, mut trimmed, mut has_more) =
            ("0".to_owned(), Vec::new(), 0, true);
        while has_more {
            let page =
                EventPage::read(&client.call(&format!("EALL {cursor} COUNT {count}{options}")))
                    .unwrap();
            assert_ne!(page.cursor.to_string(), cursor, "{options}");
            seen.extend(sequences(&page.events));
            (cursor, trimmed, has_more) =
                (page.cursor.to_string(), trimmed + page.trimmed, page.has_more);
        }
        assert_eq!((seen, trimmed), (VISIBLE.to_vec(), TRIMMED), "{count}{options}");
    }
    for (filter, expected) in [("", &VISIBLE[..]), (" TAG t", &[7, 9])] {
        let (mut next, mut seen, mut trimmed) = (0, Vec::new(), 0);
        while next < 12 {
            let page = PulledEvents::read(
                &client.call(&format!("EREAD PARTITIONS {KEY} FROM {next} COUNT {count}{filter}")),
            )
            .unwrap();
            assert!(page.next[0].1 > next);
            seen.extend(sequences(&page.events));
            (next, trimmed) = (page.next[0].1, trimmed + page.trimmed);
        }
        assert_eq!((seen, trimmed), (expected.to_vec(), TRIMMED), "{count}{filter}");
    }
}

/// Checks that subscriptions report trimmed and erased events. Call this after the read checks, which ensure that the
/// node has applied the trims and erasures.
fn check_subscriptions(client: &mut Client) {
    client.call(&format!("ESUB x PARTITION_KEY {KEY} FROM 2 PUSH event"));
    assert_eq!(trimmed_counts(&client.reply()), [("x".into(), 4)]);
    client.call(&format!("EPSUB {KEY} FROM 0 WINDOW 1 PUSH event"));
    assert_eq!(trimmed_counts(&client.reply())[0].1, 4);
    let frame = client.reply();
    assert_matches!(Frame::read(&frame), Ok(Frame::Event { cursor: 0, event, .. }) if event.is_erased);
}

fn trimmed_counts(frame: &Value) -> Vec<(Bytes, u64)> {
    let Ok(Frame::Trimmed { counts, .. }) = Frame::read(frame) else { panic!("{frame:?}") };
    counts
}

#[test]
fn all_reads_skip_and_count_trimmed_events_and_mark_erased_ones() {
    let (server, mut client) = connected();
    let ids = fill(&mut client);
    for stream in ["a", "b", "x"] {
        call(&mut client, &format!("ESCAN {stream}")); // fills the stream cache
    }
    for request in removals() {
        assert!(!matches!(client.call(&request), Value::Error { .. }));
    }
    check(server.connect(), &ids);

    let mut channel = server.connect();
    assert_eq!(
        EventBatch::read(&call(&mut channel, "ESCAN a")).map(|it| it.trimmed),
        Ok(2),
        "in RESP2"
    );
    channel.call("SUBSCRIBE es:all?from=0");
    let message = text(&items(&channel.reply())[2]);
    assert!(
        message.ends_with(r#""metadata":"","payload":"","erased":true,"trimmed":8}"#),
        "{message}"
    );
}

#[test]
fn a_subscription_without_options_is_told_of_trimmed_events() {
    let (server, mut client) = connected();
    client.store_many(5, "EAPPEND s E");
    client.call("ETRIM s BEFORE 3");
    for (mut subscriber, request) in
        [(server.connect(), "ESUB s FROM 0"), (server.resp3(), "EPSUB * FROM 0")]
    {
        subscriber.call(request);
        assert_eq!(text(&items(&subscriber.reply())[0]), "subscribe");
        assert_eq!(trimmed_counts(&subscriber.reply())[0].1, 3);
        assert_eq!(items(&subscriber.reply())[3].int("stream_version"), 3);
    }
}

#[test]
fn conditions_see_trimmed_events() {
    let (_server, mut client) = connected();
    client.store("EWRITE * KEY k EVENT user-1 Registered TAG name:ada");
    client.call("ETRIM user-1 BEFORE 1 FORCE KEY k");
    for check in ["TAG name:ada", "NAME Registered", "PREFIX user-"] {
        client.fails(&format!("EWRITE * KEY k CHECK {check} EVENT user-2 E"), "WRONGVER");
    }
}

#[test]
fn an_id_cannot_be_reused_once_the_content_of_its_event_is_gone() {
    for removal in ["EERASE STREAM s", "ETRIM s BEFORE 2"] {
        let (_server, mut client) = connected();
        let writes = ["EWRITE signup EVENT s E".to_owned(), format!("EAPPEND s E EVENT_ID {KEY}")];
        writes.iter().for_each(|write| drop(client.store(&format!("{write} PAYLOAD old"))));
        client.ok("CONFIG SET trim.grace_ms 0");
        client.call(removal);
        // A retry is recognised until the trim is final.
        while !matches!(client.call(&format!("{} PAYLOAD old", writes[1])), Value::Error { .. }) {
            assert!(removal.starts_with("ETRIM"));
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        for write in &writes {
            let error = client.refused(&format!("{write} PAYLOAD new"));
            assert!(error.contains("by an event that was erased or trimmed"), "{error}");
        }
    }
}

#[test]
fn readers_reach_the_end_of_a_partition_whose_last_events_are_trimmed() {
    let (server, mut client) = connected();
    fill(&mut client);
    call(&mut client, "ETRIM x BEFORE 6 FORCE");
    for request in ["EALL 0", "EALL 0 ORDERED"] {
        let page = EventPage::read(&client.call(request)).unwrap();
        assert_eq!((page.events.len(), page.trimmed, page.has_more), (6, 6, false), "{request}");
    }
    assert_eq!(
        EventBatch::read(&client.call(&format!("EPSCAN {KEY} + - COUNT 1"))).map(|it| it.trimmed),
        Ok(2)
    );
    let mut subscriber = server.resp3();
    subscriber.call(&format!("EPSUB {KEY} FROM 10 PUSH event"));
    assert_eq!(trimmed_counts(&subscriber.reply())[0].1, 2);
    call(&mut client, "EAPPEND x E");
    assert_eq!(items(&subscriber.reply())[3].int("stream_version"), 6);
}

#[test]
fn eseek_finds_a_trimmed_event_again_after_etrim_undo() {
    let (_server, mut client) = connected();
    // Write more than 4,096 events to exercise the timestamp cache, which stores the maximum timestamp for every 4,096
    // events.
    client
        .call(&format!("EWRITE * EVENT s E TIMESTAMP 9{}", " EVENT s E TIMESTAMP 1".repeat(4_200)));
    assert_eq!(client.call("ETRIM s BEFORE 1"), Value::Integer(1));
    for time in [5, 10] {
        assert_eq!(client.call(&format!("ESEEK s TIME {time}")), Value::Null);
    }
    assert_eq!(client.call("ETRIM s UNDO"), Value::Integer(0));
    assert_eq!(client.call("ESEEK s TIME 5"), Value::Integer(0));
}
