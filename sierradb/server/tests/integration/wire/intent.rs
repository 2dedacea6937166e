//! Tests that a request either does what it appears to say, or is refused.

use std::assert_matches;

use sierradb::ExpectedVersion;
use sierradb::internal::Engine;
use sierradb::internal::note::{self, NoteStream};
use sierradb_io::{Io, os};
use sierradb_protocol::Value;

use crate::process::run_at;
use crate::resp::{Client, Fields, get, text};
use crate::wire::harness::{connected, connected_with};

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

fn assert_refused(client: &mut Client, request: &str, words: &str) {
    let refused = client.refused(request);
    assert!(refused.starts_with("INVALIDARG") && refused.contains(words), "{request}: {refused}");
}

#[test]
fn a_read_without_count_ends_only_at_the_reply_limit() {
    let reads = [
        "ESCAN s - +",
        "ESCAN s",
        "ESCAN s + - FIELDS 1 payload",
        "EREAD STREAMS s",
        "EREAD PARTITIONS *",
        "EREAD KEY s",
        "EREAD KEY s REV",
        "EALL 0",
        "EALL 0 NAME E",
        "EALL 0 ORDERED",
        "EALL LATEST ORDERED REV",
    ];
    for (settings, is_whole) in [("", true), ("network.reply_max_bytes = 20000", false)] {
        let (_server, mut client) = connected_with(settings);
        let events = " EVENT s E".repeat(250);
        let partition = client.store(&format!("EWRITE *{events}")).int("partition_id");
        for read in reads.into_iter().chain([&*format!("EPSCAN {partition} - +")]) {
            let reply = client.call(read);
            let len = reply.list("events").len();
            assert!(len > 100 && (len == 250) == is_whole, "{read}: {len}");
            if !["EREAD STREAMS s", "EREAD PARTITIONS *"].contains(&read) {
                assert_eq!(get(&reply, "has_more"), Value::Boolean(!is_whole), "{read}");
            }
        }
        let streams: String = (0..250).map(|it| format!(" t{it} E")).collect();
        client.store(&format!("EMAPPEND {KEY}{streams}"));
        assert_eq!(client.call("ESTREAMS 0").list("streams").len(), 251);
    }
}

#[test]
fn a_unique_name_without_a_key_is_refused() {
    let (_server, mut client) = connected();
    let write = "CHECK TAG name:ada EVENT user-1 Registered TAG name:ada";
    assert_refused(&mut client, &format!("EWRITE id {write}"), "give the same KEY");
    client.store(&format!("EWRITE id KEY users {write}"));
}

#[test]
fn a_trim_frees_a_unique_name_only_if_it_is_forced() {
    let (_server, mut client) = connected();
    client.store("EWRITE * KEY users EVENT u-1 Invited EVENT u-1 Registered TAG name:ada");
    assert_refused(&mut client, "ETRIM u-1 BEFORE 2 KEY users", "version 1 has tags");
    assert_eq!(client.call("ETRIM u-1 BEFORE 1 KEY users"), Value::Integer(1));
    assert_eq!(client.call("ETRIM u-1 BEFORE 2 FORCE KEY users"), Value::Integer(2));
    client.store("EWRITE * EVENT log-1 Opened TAG person:7");
    assert_eq!(client.call("ETRIM log-1 BEFORE 1"), Value::Integer(1));
}

#[test]
fn a_copy_of_events_can_have_any_stream_id_and_name() {
    let (_server, mut client) = connected();
    let copy = |nth| format!("EVENT_ID 00000000-0000-0000-0000-00000000000{nth} TIMESTAMP 5");
    client.store(&format!("EMAPPEND {KEY} TAG E {} DATA {{}} {}", copy(1), copy(2)));
    client.store("EAPPEND ann E");
    client.store(&format!("EWRITE * COPY PARTITION_KEY {KEY} EVENT ann E TAG t {}", copy(3)));
}

#[test]
fn a_wildcard_is_refused_unless_it_matches_literally() {
    let (_server, mut client) = connected();
    client.store("EWRITE * KEY k EVENT order-1 Placed TAG course:7");
    client.ok("EGROUP CREATE g FROM 0");
    let requests = |filter: &str| {
        [
            format!("EWRITE * KEY k CHECK {filter} FROM 1 EVENT order-1 Checked"),
            format!("EREAD KEY k {filter}"),
            format!("EREAD PARTITIONS * {filter}"),
            format!("EALL 0 ORDERED NAME Other OR {filter}"),
            format!("EGROUP SEEK g FROM 0 {filter}"),
            format!("EGROUP CREATE new FROM 0 {filter}"),
            format!("EPSUB * {filter}"),
        ]
    };
    for filter in ["PREFIX order-*", "prefix *", "PREFIX o*-1", "NAME Pla*", "TAG course:*"] {
        requests(filter).iter().for_each(|it| assert_refused(&mut client, it, "no wildcards"));
    }
    for request in [
        "ESTREAMS 0 PREFIX order-*",
        "EERASURE FIND TAG course:*",
        "ERETAIN SET *-log COUNT 1",
        "EWRITE * KEY k CHECK STREAM order-* empty EVENT order-1 Checked",
        "ESUB order-*",
        "EREAD STREAMS order-*",
        "SUBSCRIBE es:stream:order-*",
    ] {
        assert_refused(&mut client, request, "no wildcards");
    }
    assert_eq!(client.call("EGROUP LIST"), Value::Array(vec![Value::Bulk("g".into())]));

    assert!(client.call("EREAD KEY k TAG grade:A*").list("events").is_empty());
    let write = "EWRITE * KEY k CHECK TAG grade:A* NAME A* EVENT a*b* A* TAG grade:A*";
    client.store(write);
    client.fails(write, "WRONGVER");
    client.store("EWRITE * KEY k CHECK STREAM a*b* 0 EVENT order-1 Checked");
    for read in ["EALL 0 TAG grade:A*", "EALL 0 NAME A* PREFIX a*b", "EREAD STREAMS a*b* KEY k"] {
        assert_eq!(client.call(read).list("events").len(), 1, "{read}");
    }
}

#[test]
fn a_stored_group_with_a_wildcard_opens_and_can_be_repaired() {
    let (mut server, mut client) = connected();
    client.ok("EGROUP CREATE plain FROM 0");
    client.store("EAPPEND order-1 Placed");
    let create = "EGROUP CREATE old FROM 0 PREFIX order-* SINCE 1700000000";
    server.restart_after(|dir| {
        let io = Io::os();
        let options = os::wait(Engine::sizes_of(&io, dir)).unwrap().unwrap();
        let options = sierradb::DatabaseOptions { min_free_bytes: 0, ..options };
        let database = os::wait(Engine::open_with(io.clone(), dir, options)).unwrap();
        let created = serde_json::json!({
            "request": Vec::from_iter(create.split(' ')),
            "starts": vec![0; 32],
            "database_id": database.identity(),
        });
        let content = ("created", created.to_string().into());
        let note = note::new(&io, (0, NoteStream::Groups), content, ExpectedVersion::Any);
        os::wait(database.append_events(note)).unwrap();
        os::wait(database.close());
    });
    let mut client = server.resp3();
    client.ok(create);
    assert_eq!(client.call("EGROUP READ old w"), Value::Null);
    let listed = run_at(server.addr(), "group list").exits(0);
    listed.reports("PREFIX has no wildcards").reports("SINCE takes milliseconds");
    client.ok("EGROUP SEEK old FROM 0");
    client.ok("EGROUP SEEK old FROM 0 PREFIX order-");
    assert_eq!(client.call("EGROUP READ old w").list("events").len(), 1);
}

#[test]
fn a_time_in_seconds_is_refused_unless_the_events_are_that_old() {
    let (_server, mut client) = connected();
    let partition = client.store("EAPPEND s E").int("partition_id");
    let requests = [
        "EALL 0 SINCE 1700000000",
        "EREAD KEY s SINCE 1700000000",
        "EGROUP CREATE g FROM 0 SINCE 1700000000",
        "ESEEK s TIME 1700000000",
        &format!("EPSEEK {partition} TIME 1700000000"),
    ];
    requests.iter().for_each(|it| assert_refused(&mut client, it, "as in 1700000000000"));
    client.store(&format!("EAPPEND s-old E PARTITION_KEY {KEY} TIMESTAMP 1600000000"));
    for request in requests {
        assert!(!matches!(client.call(request), Value::Error { .. }), "{request}");
    }
}

#[test]
fn an_option_is_not_taken_for_a_new_stream() {
    let (_server, mut client) = connected();
    for (slip, hint) in [
        ("EXPECTED_VERSOIN empty", "did you mean EXPECTED_VERSION"),
        ("expected_versoin empty", "did you mean EXPECTED_VERSION"),
        ("expectedVersion 0", "did you mean EXPECTED_VERSION"),
        ("version 0", "did you mean EXPECTED_VERSION"),
        ("PAYLAOD Text", "did you mean PAYLOAD"),
        ("paylaod Text", "did you mean PAYLOAD"),
        ("PAYLAOD {\"a\":1}", "PAYLOAD before the JSON"),
        ("content [1,2]", "PAYLOAD before the JSON"),
        ("DATA x", "did you mean PAYLOAD"),
        ("TAG x", "only EWRITE stores tags"),
        ("tag course:7", "only EWRITE stores tags"),
        ("KEY k", "only EWRITE takes a key"),
        ("CHECK x", "only EWRITE has conditions"),
        ("EXPECTED_VERSION: empty", "did you mean EXPECTED_VERSION"),
        ("REVISION 3", "did you mean EXPECTED_VERSION"),
        ("IF_VERSION empty", "option"),
        ("META ada@example.org", "option"),
        ("ts 1700000000000", "option"),
        (&format!("correlation_id {KEY}"), "option"),
    ] {
        assert_refused(&mut client, &format!("EMAPPEND {KEY} s Booked {slip}"), hint);
    }
    for request in ["EAPPEND s {\"a\":1}", "EWRITE * EVENT s {\"a\":1}"] {
        assert_refused(&mut client, request, "PAYLOAD before the JSON");
    }
    client.ok("MULTI");
    assert_refused(&mut client, &format!("EMAPPEND {KEY} s Booked TAG x"), "TAG");
    client.fails("EXEC", "EXECABORT");
    assert!(client.call("EALL 0").list("events").is_empty());

    for id in ["AAPL", "META", "EVENT-1", "payroll", "timestamps", "data", "event", "s-{7}"] {
        client.store(&format!("EMAPPEND {KEY} s Booked {id} Traded"));
    }
    // The lookup must see the append that precedes it in the pipeline.
    client.raw(
        format!("EAPPEND TAG E PARTITION_KEY {KEY}\r\nEMAPPEND {KEY} s E TAG E\r\n").as_bytes(),
    );
    client.reply();
    assert_eq!(client.reply().list("events").len(), 2);
    // Earlier releases have created such streams.
    for slip in ["EXPECTED_VERSOIN empty", "PAYLAOD Text", "TAG vip"] {
        client.store(&format!("EAPPEND {slip} PARTITION_KEY {KEY}"));
        assert_refused(&mut client, &format!("EMAPPEND {KEY} s Booked {slip}"), "an EVENT_ID");
    }
}

#[test]
fn a_list_of_streams_takes_keys_and_refuses_other_options() {
    let (server, mut client) = connected();
    client.store("EAPPEND s E KEY k");
    client.store("EAPPEND NAME E");
    client.store("EAPPEND KEY E");
    for (read, len) in [("s KEY k", 1), ("t s key k NAME", 2), ("t KEY FROM 0", 1), ("TAG", 0)] {
        assert_eq!(client.call(&format!("EREAD STREAMS {read}")).list("events").len(), len);
    }
    for request in ["ESUB s KEY k FROM 0", "ESUB s FROM 0 KEY k"] {
        let mut subscriber = server.resp3();
        subscriber.call(&format!("{request} PUSH event"));
        assert!(format!("{:?}", subscriber.reply()).contains("stream_version"), "{request}");
    }
    for (request, hint) in [
        ("ESUB t FORM 0", "did you mean FROM"),
        ("ESUB t form latest", "did you mean FROM"),
        ("ESUB FROM 0", "neither an option"),
        ("ESUB t FROM_VERSION 0", "option"),
        ("ESUB t offset 0", "did you mean FROM"),
        ("ESUB t 0", "a position follows FROM"),
        ("EREAD STREAMS t rev", "read backwards"),
        ("ESUB t COUNT 5", "the options are"),
        ("EREAD STREAMS t PREFIX x", "filters need"),
        ("EREAD STREAMS t tag x", "filters need"),
        ("EREAD STREAMS t REV", "read backwards"),
        ("EREAD STREAMS t LIMIT 5", "did you mean COUNT"),
    ] {
        assert_refused(&mut client, request, hint);
    }
    assert!(client.call("EREAD STREAMS AAPL form account clock").list("events").is_empty());
    assert!(client.call("EREAD STREAMS 1 2").list("events").is_empty());
    for request in ["ECLUSTER PARTITIONS 1 2", "SLOWLOG GET 1 2"] {
        client.fails(request, "ERR wrong number of arguments");
    }
}

#[test]
fn a_seek_keeps_the_parts_of_the_filter_that_it_does_not_name() {
    let (server, mut client) = connected();
    client.ok("EGROUP CREATE g FROM 0 PREFIX order-");
    client.ok("ACL SETUSER operator on nopass %R~order-* +@all");
    server.login("operator any").ok("EGROUP SEEK g FROM 0 SINCE 4");
    for (change, filter) in [
        ("SEEK g FROM 0 SINCE 5", "PREFIX order- SINCE 5"),
        ("SEEK g FROM 0 NOPAYLOAD", "PREFIX order- SINCE 5 NOPAYLOAD"),
        ("UPDATE g TRIES 3", "PREFIX order- SINCE 5 NOPAYLOAD"),
        ("SEEK g FROM 0 PREFIX a", "PREFIX a SINCE 5 NOPAYLOAD"),
        ("SEEK g FROM 0 ALL PREFIX b", "PREFIX b"),
        ("SEEK g FROM 0 ALL", ""),
    ] {
        client.ok(&format!("EGROUP {change}"));
        let words: Vec<_> = client.call("EGROUP INFO g").list("filter").iter().map(text).collect();
        assert_eq!(words.join(" "), filter, "{change}");
    }
    client.ok("EGROUP SEEK g FROM 0 PREFIX order- NAME Placed");
    assert_refused(&mut client, "EGROUP SEEK g FROM 0 NAME Shipped", "lacks the group's PREFIX");
    assert_refused(&mut client, "EGROUP SEEK g FROM 0 PREFIX a DRYRUN", "lacks the group's NAME");
    client.ok("EGROUP SEEK g FROM 0 PREFIX order- NAME Shipped OR NAME Closed");
    client.ok("EGROUP SEEK g FROM 0 ALL TAG t");
}

#[test]
fn nothing_runs_after_a_refused_multi_until_the_transaction_ends() {
    let (server, mut owner) = connected();
    owner.ok("ACL SETUSER app on nopass ~* +@read +@write");
    for (user, multi) in [("app", "MULTI"), ("default", "MULTI now")] {
        for end in ["EXEC", "DISCARD", "RESET"] {
            let mut client = server.login(&format!("{user} any"));
            client.refused(multi);
            for request in ["EAPPEND s E", "EWRITE * EVENT s E", "ESVER s"] {
                client.fails(request, "EXECABORT MULTI was refused");
            }
            let ended = format!("{:?}", client.call(end));
            assert_eq!(ended.contains("ExecAbort"), end == "EXEC", "{ended}");
            assert_eq!(client.call("ESVER s"), Value::Null);
        }
    }

    owner.ok("ACL SETUSER default resetpass >secret");
    let mut client = server.connect();
    client.fails("MULTI", "NOAUTH");
    client.ok("AUTH secret");
    client.fails("EAPPEND s E", "EXECABORT");
    client.ok("MULTI");
    client.call("EAPPEND s E");
    assert_matches!(client.call("EXEC"), Value::Array(_));
}
