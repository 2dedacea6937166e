//! `EWRITE`: write ids, tags and conditions.

use std::assert_matches;

use sierradb_protocol::Value;
use sierradb_protocol::reply::Written;

use crate::resp::{Client, Fields, integer, text};
use crate::wire::harness::{TestServer, connected, connected_with};

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";

#[track_caller]
fn write(client: &mut Client, arguments: &str) -> Written {
    let reply = client.call(&format!("EWRITE {arguments}"));
    assert_matches!(reply, Value::Map(_), "{arguments}: {reply:?}");
    Written::read(&reply).unwrap()
}

/// Asserts that the write is refused with an error that contains `expected`, and stores nothing.
#[track_caller]
fn assert_refused(client: &mut Client, arguments: &str, expected: &str) {
    let size = integer(&client.call("DBSIZE"));
    let refused = client.refused(&format!("EWRITE {arguments}"));
    assert!(refused.contains(expected), "{arguments}: {refused}");
    assert_eq!(integer(&client.call("DBSIZE")), size, "{arguments}");
}

#[test]
fn a_retry_gets_the_original_reply_without_rechecking_conditions() {
    let mut server = TestServer::start();
    let request = "w1 KEY k CHECK TAG t EVENT a A TAG u TAG t TAG u EVENT b B";
    let first = write(&mut server.resp3(), request);
    assert!(!first.repeated);
    for _ in 0..2 {
        let mut client = server.resp3();
        let again = write(&mut client, request);
        assert_eq!((&again.appended, again.repeated), (&first.appended, true));
        for other in ["a A TAG t EVENT b B", "a A TAG t TAG u EVENT b C", "a A TAG t TAG u"] {
            assert_refused(&mut client, &format!("w1 KEY k EVENT {other}"), "DUPEVENT ");
        }
        server.restart();
    }
    let mut client = server.resp3();
    let [tagged, plain] =
        [0, 1].map(|n| client.call(&format!("EGET {}", first.events[n].event_id)));
    assert_eq!(Vec::from_iter(tagged.list("tags").iter().map(text)), ["t", "u"]);
    assert_matches!(plain, Value::Map(entries) if entries.len() == 11, "no entry for tags");

    let elsewhere = write(&mut client, "w1 KEY other CHECK TAG t EVENT c A");
    assert!(!elsewhere.repeated && elsewhere.events[0].event_id != first.events[0].event_id);
    let with_id = format!("* EVENT s E EVENT_ID {ID}");
    let requests = ["* EVENT s E", "* EVENT s E", &with_id, &with_id];
    assert_eq!(requests.map(|it| write(&mut client, it).repeated), [false, false, false, true]);
}

#[test]
fn write_conditions_match_only_events_with_the_same_partition_key() {
    let (mut server, mut client) = connected_with(
        "[partition]\ncount = 1\n[bucket]\ncount = 1\n[segment]\nsize_bytes = 131072\npreallocate = 'reserve'",
    );
    write(
        &mut client,
        "* KEY k EVENT course-7 Opened TAG c:7 EVENT course-7 Enrolled TAG c:7 TAG s:9",
    );
    write(&mut client, "* KEY other EVENT user-1 Registered TAG mail");
    write(&mut client, "* KEY k CHECK FROM 2 EVENT log Noted");
    let cases = [
        ("STREAM course-7 1", "STREAM course-7 0"),
        ("STREAM user-2 empty", "STREAM course-7 empty"),
        ("STREAM course-7 exists", "STREAM user-2 exists"),
        ("TAG mail", "TAG c:7"),
        ("TAG c:7 TAG s:8", "TAG c:7 TAG s:9"),
        ("TAG c:7 FROM 2", "TAG c:7 FROM 1"),
        ("NAME Registered NAME Closed", "NAME Closed NAME Opened"),
        ("TAG s:9 NAME Opened", "TAG s:9 NAME Enrolled"),
        ("PREFIX user-", "PREFIX user- PREFIX cour"),
        ("PREFIX course- FROM 2", "FROM 3"),
    ];
    // The second iteration runs after a restart, when the matching events are in a sealed segment.
    for _ in 0..2 {
        for (holds, fails) in cases {
            let request = format!("* KEY k CHECK {holds} CHECK {fails} EVENT log A EVENT log B");
            assert_refused(&mut client, &request, "WRONGVER ");
            let payload = "x".repeat(30_000);
            write(&mut client, &format!("* KEY k CHECK {holds} EVENT log Noted PAYLOAD {payload}"));
        }
        server.restart();
        client = server.resp3();
    }
    assert_refused(&mut client, "* KEY k CHECK TAG s:9 EVENT s E", "event 1 of partition 0 ");
    assert_refused(
        &mut client,
        "* KEY k CHECK STREAM user-1 empty EVENT s E",
        "INVALIDARG partition key must be",
    );
    let beyond = "INVALIDARG sequence 900 is beyond the end of partition 0";
    assert_refused(&mut client, "* KEY k CHECK FROM 900 EVENT s E", beyond);
}

#[test]
fn write_condition_sees_earlier_writes_in_the_same_pipeline() {
    let (_server, mut client) = connected();
    let request = |n| format!("EWRITE w{n} KEY k CHECK TAG t{0} EVENT s{n} E TAG t{0}\r\n", n / 4);
    client.raw((0..100).map(request).collect::<String>().as_bytes());
    for n in 0..100 {
        assert_eq!(matches!(client.reply(), Value::Map(_)), n % 4 == 0, "write {n}");
    }
}

#[test]
fn malformed_ewrite_stores_nothing_and_its_error_names_the_bad_argument() {
    let (_server, mut client) = connected();
    let tags = |count| (0..count).map(|n| format!("TAG t{n} ")).collect::<String>();
    let checks = |count| "CHECK TAG t ".repeat(count);
    let long = "x".repeat(256);
    for (arguments, named) in [
        ("w KEY k CHECK TAG t".to_owned(), "EVENT"),
        ("w KEY k CHECK EVENT s E".to_owned(), "CHECK"),
        ("w KEY k CHECK TAG '' EVENT s E".to_owned(), "TAG"),
        ("w KEY k CHECK TAGS t EVENT s E".to_owned(), "TAGS"),
        ("w KEY k CHECK FROM soon EVENT s E".to_owned(), "soon"),
        ("w KEY k CHECK STREAM s newest EVENT s E".to_owned(), "newest"),
        ("w KEY k EVENT s E EVENT s E TAG".to_owned(), "TAG"),
        ("w EVENT a E EVENT b E".to_owned(), "INVALIDARG streams 'a' and 'b' have different keys"),
        ("w CHECK STREAM a empty EVENT b E".to_owned(), "have different keys"),
        (format!("w EVENT s E EVENT_ID {ID}"), "EVENT_ID"),
        (format!("{long} EVENT s E"), "255"),
        (format!("w EVENT s E TAG {long}"), "TAG"),
        (format!("w EVENT s E {}", tags(65)), "TAG"),
        (format!("w CHECK {} EVENT s E", tags(65)), "TAG"),
        (format!("w {} EVENT s E", checks(65)), "CHECK"),
    ] {
        assert_refused(&mut client, &arguments, named);
    }
    write(&mut client, &format!("{} KEY s {} EVENT s E {}", "x".repeat(255), checks(64), tags(64)));
}

#[test]
fn ewrite_is_refused_inside_a_multi_transaction() {
    let (_server, mut client) = connected();
    client.ok("MULTI");
    client.call("EAPPEND s A");
    assert!(client.refused("EWRITE * EVENT s B").to_uppercase().contains("MULTI"));
    client.fails("EXEC", "EXECABORT ");
    assert_eq!(integer(&client.call("DBSIZE")), 0);
}

#[test]
fn strict_append_settings_accept_an_ewrite_with_a_write_id_and_a_condition() {
    let (_server, mut client) =
        connected_with("[append]\nrequire_event_id = true\nstrict_versioning = true");
    assert_refused(&mut client, "* KEY s CHECK TAG t EVENT s E", "INVALIDARG ");
    assert_refused(&mut client, "w EVENT s E", "INVALIDARG ");
    write(&mut client, "w KEY s CHECK TAG t EVENT s E");
}

#[test]
fn write_condition_requires_access_to_every_stream_that_it_checks() {
    let (_server, mut client) = connected();
    client.ok("ACL SETUSER app on nopass ~order-* %R~stock-* %W~log-* +@all");
    client.ok("AUTH app any");
    for check in ["STREAM stock-1 empty", "STREAM log-1 empty", "PREFIX order- PREFIX stock- TAG t"]
    {
        write(&mut client, &format!("* KEY k CHECK {check} EVENT order-1 E"));
    }
    for check in
        ["STREAM salary-1 empty", "TAG t", "FROM 0", "PREFIX log-", "PREFIX order- PREFIX s"]
    {
        assert_refused(&mut client, &format!("* KEY k CHECK {check} EVENT order-1 E"), "NOPERM ");
    }
    assert_refused(&mut client, "* KEY k EVENT order-1 E EVENT stock-1 E", "NOPERM ");
}
