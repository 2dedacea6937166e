//! Positions in the order of all events, and the reads and writes that use them.

use std::time::Duration;

use sierradb_io::Prng;
use sierradb_io::sim::search_size;
use sierradb_protocol::{Cursor, Value};

use crate::kill::rot::corrupt_second_segment;
use crate::process::eventually;
use crate::resp::{Client, Fields, get};
use crate::simulated::simulate;
use crate::wire::harness::{TINY_SEGMENTS, TestServer, connected, connected_with, timed};
use crate::wire::keys::SINGLE;

/// Stores 30 transactions of one to five events under four keys, and returns all events in order. The names alternate
/// between `E0` and `E1`.
fn fill(client: &mut Client) -> Vec<Value> {
    for write in 0..30 {
        let event = |nth| format!(" EVENT s{write}-{nth} E{} TIMESTAMP {}", nth % 2, 99 - write);
        let events: String = (0..=write % 5).map(event).collect();
        client.store(&format!("EWRITE * KEY k{}{events}", write % 4));
    }
    client.call("EALL 0 ORDERED WITHPOSITION").list("events")
}

/// Returns the pages of a read in which `$` stands for `start`, and later for the cursor or sequence of the last reply.
fn pages(client: &mut Client, request: &str, start: &str) -> Vec<Vec<Value>> {
    let (mut pages, mut start) = (Vec::new(), start.to_owned());
    loop {
        let page = client.call(&request.replace('$', &start));
        pages.push(page.list("events"));
        if get(&page, "has_more") == Value::Boolean(false) {
            return pages;
        }
        start = match request.starts_with("EREAD").then(|| get(&page, "next")) {
            Some(Value::Map(next)) => next[0].1.number::<u64>().unwrap().to_string(),
            _ => page.string("cursor"),
        };
    }
}

#[test]
fn all_replies_agree_on_the_position_of_an_event() {
    let server = TestServer::start();
    let mut last = "0".repeat(36);
    for (id, mut client) in [("a", server.connect()), ("b", server.resp3())] {
        let large = " EVENT s E TIMESTAMP 5".repeat(2_000);
        for (nth, rest) in
            ["", "TIMESTAMP 5", "EVENT t E TIMESTAMP 5 TAG x", &format!("TIMESTAMP 5{large}")]
                .iter()
                .enumerate()
        {
            let write =
                format!("EWRITE {id}{nth} WITHPOSITION AFTER {last} KEY k EVENT s E {rest}");
            let written = client.call(&write);
            let position = written.string("position");
            assert!(position > last, "{position} follows {last}");
            let event_id = written.list("events").last().unwrap().string("event_id");
            for request in [
                write,
                format!("EWRITTEN {id}{nth} KEY k WITHPOSITION"),
                format!("EGET {event_id} WITHPOSITION"),
            ] {
                assert_eq!(client.call(&request).string("position"), position, "{request:.80}");
            }
            let all = client.call("EALL 0 ORDERED WITHPOSITION COUNT 5000").list("events");
            assert_eq!(all.last().unwrap().string("position"), position);
            last = position;
        }
    }
}

#[test]
fn a_projection_that_stops_after_any_event_misses_and_repeats_nothing() {
    let (mut server, mut client) = connected();
    let all = fill(&mut client);
    let (mut draw, mut applied) = (Prng::new(1), Vec::<Value>::new());
    while applied.len() < all.len() {
        if draw.chance(1, 8) {
            server.restart();
        }
        let saved = applied.last().map_or("0".to_owned(), |it| it.string("position"));
        let page =
            server.resp3().call(&format!("EALL {saved} ORDERED WITHPOSITION")).list("events");
        assert_eq!(page, all[applied.len()..]);
        applied.extend(page.into_iter().take(draw.below(6).try_into().unwrap()));
    }
}

#[test]
fn the_position_of_a_trimmed_event_stays_valid() {
    let (_server, mut client) = connected();
    let write = |nth| format!("EWRITE w{nth} WITHPOSITION EVENT s{} E", nth % 3);
    let positions: Vec<_> = (0..9).map(|nth| client.call(&write(nth)).string("position")).collect();
    client.call("ETRIM s0 BEFORE 3");
    client.call("ETRIM s1 BEFORE 2");
    client.call("EERASE STREAM s2");
    let page = client.call(&format!("EALL {} ORDERED WITHPOSITION COUNT 3", positions[4]));
    let found: Vec<_> = page.list("events").iter().map(|it| it.string("position")).collect();
    assert_eq!(found, [5, 7, 8].map(|nth| positions[nth].clone()));
    assert_eq!(page.int("trimmed"), 1, "earlier trimmed events do not count");
    assert_eq!(client.call(&write(4)).string("position"), positions[4]);
}

#[test]
fn a_read_from_latest_returns_only_later_events() {
    let (_server, mut client) = connected();
    fill(&mut client);
    for order in ["", "ORDERED"] {
        let page = client.call(&format!("EALL LATEST {order}"));
        assert_eq!(page.list("events"), []);
        client.store("EAPPEND late E");
        assert_eq!(
            pages(&mut client, &format!("EALL $ {order}"), &page.string("cursor")).concat().len(),
            1
        );
    }
}

#[test]
fn whole_pages_never_split_the_matches_of_a_transaction() {
    let (_server, mut client) = connected();
    fill(&mut client);
    client.store(&format!("EWRITE * KEY k1{}", " EVENT big E0 EVENT big E1".repeat(300)));
    client.store("EWRITE * KEY k1 EVENT big E0");
    client.call("ETRIM s9-2 BEFORE 1 KEY k1");
    for read in [
        "EALL $ ORDERED",
        "EALL $ ORDERED NAME E0",
        "EREAD KEY k1 FROM $",
        "EREAD KEY k1 FROM $ NAME E1",
    ] {
        let all = pages(&mut client, read, "0").concat();
        for (count, bytes) in
            [(1, 9_999), (4, 9_999), (7, 9_999), (100, 1), (100, 700), (1_000, 999_999)]
        {
            let request = format!("{read} WHOLE COUNT {count} BYTES {bytes}");
            let (pages, mut previous) = (pages(&mut client, &request, "0"), String::new());
            assert_eq!(pages.concat(), all, "{request}");
            for page in pages.iter().filter(|it| !it.is_empty()) {
                let [first, last] = [0, page.len() - 1].map(|at| page[at].string("transaction_id"));
                assert_ne!(first, previous, "{request}");
                assert!(first == last || (page.len() <= count && bytes > 1), "{request}");
                previous = last;
            }
        }
    }
}

#[test]
fn a_position_gives_a_limited_user_no_access() {
    let (server, mut client) = connected();
    let secret = client.call("EWRITE w WITHPOSITION KEY k EVENT secret E");
    let (position, id) = (secret.string("position"), secret.list("events")[0].string("event_id"));
    client.store("EWRITE * KEY k EVENT own-1 E EVENT secret E");
    client.ok("ACL SETUSER u on >p ~own-* +@read +@write +@connection");
    let mut user = server.login("u p");
    assert_eq!(user.call(&format!("EGET {id} WITHPOSITION")), Value::Null);
    assert_eq!(user.call("EWRITTEN w KEY k WITHPOSITION"), Value::Null);
    user.fails(&format!("EALL {position} ORDERED"), "NOPERM");
    assert_eq!(
        user.call(&format!("EALL {position} ORDERED WHOLE PREFIX own-")).list("events").len(),
        1
    );
}

#[test]
fn invalid_options_are_named_and_change_nothing() {
    let (_server, mut client) = connected();
    let future = format!("7{}", "0".repeat(35));
    for (request, error) in [
        ("EWRITE * AFTER 12 EVENT s E", "invalid AFTER '12'"),
        ("EWRITE * AFTER $ EVENT s E", "the position $ is beyond"),
        ("EWRITE * CHECK TAG t AFTER $ EVENT s E", "AFTER must come before"),
        ("EWRITE * EVENT s E WITHPOSITION", "WITHPOSITION must come before"),
        ("EALL $ ORDERED", "the position $ is beyond"),
        ("EALL LATEST REV", "REV works only with ORDERED"),
        ("EALL LATEST ORDERED REV BLOCK 1", "REV cannot be combined with BLOCK"),
        ("EREAD KEY k REV WHOLE", "REV cannot be combined with WHOLE"),
        ("EALL $", "a position works only with ORDERED"),
        ("EALL 0 WITHPOSITION", "WITHPOSITION works only with ORDERED"),
        ("EREAD PARTITIONS * WHOLE", "WHOLE works only with EREAD KEY"),
    ] {
        client.fails(
            &request.replace('$', &future),
            &format!("INVALIDARG {}", error.replace('$', &future)),
        );
    }
    client.ok("MULTI");
    client.refused("EWRITE * WITHPOSITION EVENT s E");
    client.fails("EXEC", "EXECABORT");
    assert_eq!(client.call("DBSIZE"), Value::Integer(0));
    assert_eq!(client.counter("server", "order_clock_ahead_ms"), 0);
}

#[test]
fn backward_pages_equal_the_reversed_forward_read() {
    let (_server, mut client) = connected();
    let all = fill(&mut client);
    for (at, event) in all.iter().enumerate().step_by(search_size(37, 7)) {
        let found = pages(
            &mut client,
            "EALL $ ORDERED REV WITHPOSITION COUNT 9",
            &event.string("position"),
        );
        assert!(found.concat().iter().rev().eq(&all[..at]), "before event {at}");
    }
    for name in ["E1", "E0"] {
        client.store(&format!("EWRITE * KEY k1{}", format!(" EVENT big {name}").repeat(150)));
    }
    client.call("ETRIM big BEFORE 20 KEY k1");
    for read in [
        "EALL $ ORDERED",
        "EALL $ ORDERED NAME E1",
        "EREAD KEY k1 FROM $",
        "EREAD KEY k1 FROM $ NAME E1",
    ] {
        let all = pages(&mut client, read, "0").concat();
        for limit in ["COUNT 1", "COUNT 7", "COUNT 1000", "BYTES 1", "BYTES 900"] {
            let found = pages(&mut client, &format!("{read} REV {limit}"), "LATEST");
            assert!(found.concat().iter().rev().eq(&all), "{read} {limit}");
        }
    }
    assert_eq!(client.call("EREAD KEY k1 REV COUNT 1000").int("trimmed"), 20);
    assert_eq!(client.call("EREAD KEY k1 FROM 0 REV").list("events"), []);
    assert_ne!(get(&client.call("EREAD KEY k1 FROM 9999 REV"), "ahead"), Value::Null);
}

#[test]
fn the_newest_match_is_found_quickly_however_old_and_dense_the_matches_are() {
    let (_server, mut client) = connected();
    let half = search_size(10, 500);
    client.store("EWRITE * KEY k EVENT s Rare TAG rare");
    for name in ["Old", "New"] {
        client.store_many(
            half,
            &format!("EWRITE * KEY k{}", format!(" EVENT s {name}").repeat(1_000)),
        );
    }
    for read in ["EREAD KEY k", "EALL LATEST ORDERED"] {
        for (filter, writes) in
            [("TAG rare", 0), ("NAME Rare", 0), ("NAME Old", half), ("NAME New", 2 * half)]
        {
            let request = format!("{read} REV {filter} COUNT 1");
            let (page, took) =
                (0..20).map(|_| timed(|| client.call(&request))).min_by_key(|it| it.1).unwrap();
            assert_eq!(
                page.list("events")[0].int("partition_sequence"),
                i64::try_from(writes * 1_000).unwrap()
            );
            println!("{request} took {took:?}");
            // Only the long search runs against optimised libraries.
            assert!(took < Duration::from_millis(search_size(200, 10)), "{request} took {took:?}");
        }
    }
}

#[test]
fn a_position_is_refused_if_another_event_has_its_sequence() {
    let [(_other, mut earlier), (_server, mut client)] = [connected(), connected()];
    let foreign = earlier.store("EWRITE * WITHPOSITION EVENT s E");
    let foreign = crate::resp::text(&crate::resp::get(&foreign, "position"));
    client.store("EAPPEND s E");
    client.fails(&format!("EALL {foreign} ORDERED"), "INVALIDARG the position");
}

#[test]
fn a_start_is_ahead_exactly_if_it_lies_beyond_the_end() {
    let (_server, mut client) = connected_with(SINGLE);
    let position = client.store("EWRITE * WITHPOSITION EVENT s E").string("position");
    let (time, cursor) = (position.get(..16).unwrap(), Cursor { turn: 0, next: vec![2] });
    for (request, error) in [
        (format!("EALL {time}00000000000000000001 ORDERED"), "INVALIDARG the position"),
        (format!("EWRITE * AFTER {time}00010000000000000000 EVENT s E"), "INVALIDARG the position"),
        (format!("EALL {cursor} ORDERED"), "INVALIDARG the cursor continues at sequence 2"),
        (format!("EALL {cursor} ORDERED REV"), "INVALIDARG the cursor continues at sequence 2"),
    ] {
        client.fails(&request, error);
    }
    assert_ne!(client.call("EREAD KEY k FROM 1 REV"), client.call("EREAD KEY k FROM 2 REV"));
}

#[test]
fn a_page_has_as_many_events_as_fit_in_its_bytes() {
    // In real time, the limit on the search time could end a page early.
    simulate("", async |_, mut client| {
        client.succeed(&format!("EWRITE * KEY k{}", " EVENT s E".repeat(400))).await;
        for read in ["EREAD KEY k", "EREAD KEY k REV", "EALL LATEST ORDERED REV"] {
            // An event counts as 136 bytes plus its stream id and its name.
            for (bytes, len) in [(1, 1), (300 * 138 - 1, 299), (300 * 138, 300)] {
                let request = format!("{read} COUNT 1000 BYTES {bytes}");
                assert_eq!(client.call(&request).await.list("events").len(), len, "{request}");
            }
        }
    });
}

#[test]
fn a_backward_page_counts_the_trimmed_events_down_to_where_it_ends() {
    let (_server, mut client) = connected();
    client.store(&format!("EWRITE * KEY k{}", " EVENT gone E EVENT kept E".repeat(6)));
    client.call("ETRIM gone BEFORE 6 KEY k");
    let page = eventually("a full page", || {
        let page = client.call("EREAD KEY k REV COUNT 2");
        (page.list("events").len() == 2).then_some(page)
    });
    let Value::Map(next) = get(&page, "next") else { panic!("{page:?}") };
    assert_eq!((next[0].1.number::<u64>().unwrap(), page.int("trimmed")), (8, 2));
}

#[test]
fn a_backward_read_fails_only_where_corruption_may_hide_its_next_event() {
    let (mut server, mut client) = connected_with(&format!("bucket.count = 1\n{TINY_SEGMENTS}"));
    for _ in 0..40 {
        client.store(&format!("EAPPEND s E PAYLOAD {}", "x".repeat(20_000)));
    }
    server.restart_after(corrupt_second_segment);
    let mut client = server.resp3();
    // The flipped bit is in event 9.
    assert_eq!(client.call("EREAD KEY s FROM 11 REV").list("events").len(), 1);
    client.fails("EREAD KEY s FROM 10 REV", "READERR");
    assert_eq!(pages(&mut client, "EREAD KEY s FROM $ REV", "9").concat().len(), 9);
}
