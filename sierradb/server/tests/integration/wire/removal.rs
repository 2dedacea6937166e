//! `EERASE`, `ETRIM` and `ERETAIN` on a single server.

use sierradb_protocol::Value;
use sierradb_protocol::reply::{Erased, GroupBatch, ListedRule, RetentionEstimate};

use crate::process::until;
use crate::resp::{Client, Fields, integer, ok, text};
use crate::simulated::simulate;
use crate::wire::harness::{TestServer, connected_with};

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";
const KEY: &str = "550e8400-e29b-41d4-a710-046655440000";
const ONE_PARTITION: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1\n";
/// A small transaction size limit, which forces an erasure or trim to be split into several log records.
const SMALL_STEPS: &str = "[append]\nmax_transaction_bytes = 1024\n";
/// A grace period of 100 ms, which also makes retention run ten times per second.
const SHORT_GRACE: &str = "[trim]\ngrace_ms = 100\n";

fn start(settings: &[&str]) -> (TestServer, Client) {
    connected_with(&settings.concat())
}

/// Appends `rounds` events with ten-byte payloads to each of `streams`, interleaved, and returns their ids.
fn append(client: &mut Client, streams: &[&str], rounds: usize) -> Vec<String> {
    let all = streams.repeat(rounds);
    all.iter()
        .for_each(|it| client.send(&format!("EAPPEND {it} E TIMESTAMP 1 PAYLOAD 0123456789")));
    all.iter().map(|_| client.reply().string("event_id")).collect()
}

fn events(client: &mut Client, stream: &str) -> Vec<Value> {
    client.call(&format!("ESCAN {stream} - + COUNT 1000")).list("events")
}

fn versions(client: &mut Client, stream: &str) -> Vec<i64> {
    events(client, stream).iter().map(|it| it.int("stream_version")).collect()
}

/// Repeats `EERASE` until its reply has `pending` 0, and asserts that it erases `count` events.
fn erase(client: &mut Client, arguments: &str, count: u64) {
    until(|| {
        let reply = Erased::read(&client.call(&format!("EERASE {arguments}"))).unwrap();
        assert_eq!((reply.erased, reply.skipped), (count, 0));
        reply.pending == 0
    });
}

fn dry_run(client: &mut Client, rule: &str) -> (u64, u64) {
    let reply = client.call(&format!("ERETAIN SET {rule} DRYRUN"));
    RetentionEstimate::read(&reply).map(|it| (it.events, it.bytes)).unwrap()
}

fn rules(client: &mut Client) -> Vec<ListedRule> {
    ListedRule::read_all(&client.call("ERETAIN LIST")).unwrap()
}

#[test]
fn invalid_removal_command_removes_no_events_and_sets_no_feature_flag() {
    let (_server, mut client) = start(&[]);
    let id = append(&mut client, &["s"], 2).remove(0);
    for key in [ID, KEY] {
        client.store(&format!(
            "EWRITE * COPY PARTITION_KEY {key} EVENT twin E EVENT_ID {ID} PAYLOAD kept"
        ));
    }
    let (before, features) = (client.call("EALL 0"), client.info("server", "features"));
    for (request, error) in [
        (&*format!("EERASE {id} {KEY}"), "NOTFOUND event"),
        (&format!("EERASE {id} PARTITION_KEY {KEY}"), "NOTFOUND event"),
        (&format!("EERASE {id} {ID}"), "INVALIDARG several partitions"),
        ("EERASE STREAM unknown", "NOTFOUND stream"),
        ("ETRIM unknown BEFORE 1", "NOTFOUND stream"),
        // This key has the same partition as `KEY`.
        (
            "ETRIM twin BEFORE 1 PARTITION_KEY 660e8400-e29b-41d4-a710-046655440000",
            "INVALIDARG partition key",
        ),
        ("ETRIM s BEFORE 3", "INVALIDARG BEFORE 3 is beyond the end"),
        ("ERETAIN DELETE s", "NOTFOUND there is no retention rule"),
        ("ERETAIN DELETE s UNDO", "NOTFOUND there is no retention rule"),
    ] {
        client.fails(request, error);
    }
    for request in ["EERASE STREAM s", "ETRIM s BEFORE 1", "ERETAIN SET s COUNT 1"] {
        client.call("MULTI");
        client.fails(request, "INVALIDARG MULTI accepts only");
        client.fails("EXEC", "EXECABORT");
    }
    assert_eq!(["ETRIM s BEFORE 0", "ETRIM s UNDO"].map(|it| integer(&client.call(it))), [0, 0]);
    assert_eq!(dry_run(&mut client, "s COUNT 1"), (1, 10));
    assert_eq!(rules(&mut client), []);
    assert_eq!(client.call("EALL 0"), before);
    assert_eq!(client.info("server", "features"), features);

    erase(&mut client, &format!("{ID} {ID} PARTITION_KEY {KEY}"), 1);
    let payloads = [ID, KEY].map(|key| {
        let scan = client.call(&format!("ESCAN twin - + PARTITION_KEY {key}"));
        scan.list("events")[0].string("payload")
    });
    assert_eq!(payloads, ["kept", ""]);
}

#[test]
fn at_the_limit_of_retention_rules_a_rule_can_be_changed_but_not_added() {
    // A database with this many partitions allows 64 rules.
    simulate("[bucket]\ncount = 1\n[partition]\ncount = 4096\n", async |_, mut client| {
        for nth in 0..64 {
            assert_eq!(client.call(&format!("ERETAIN SET s{nth}- COUNT 1")).await, ok());
        }
        let refused = format!("{:?}", client.call("ERETAIN SET t- COUNT 1").await);
        assert!(refused.contains("limit of 64 retention rules"), "{refused}");
        assert_eq!(client.call("ERETAIN SET s0- COUNT 2").await, ok());
    });
}

#[test]
fn removal_requires_the_command_permission_and_write_access_to_the_stream() {
    let (_server, mut client) = start(&[]);
    let ids = append(&mut client, &["own-1", "other"], 1);
    client.call("ACL SETUSER app on nopass ~* +@write +@read +@stream");
    client.call("ACL SETUSER officer on nopass ~own-* %R~* +@read +eerase +etrim +eretain");
    for (user, stream) in [("app", "own-1"), ("officer", "other")] {
        client.ok(&format!("AUTH {user} any"));
        for request in
            ["EERASE STREAM _", "ETRIM _ BEFORE 1", "ERETAIN SET _ AGE 1", "ERETAIN DELETE _"]
        {
            client.fails(&request.replace('_', stream), "NOPERM");
        }
        client.fails(&format!("EERASE {}", ids.join(" ")), "NOPERM");
    }
    client.fails("ERETAIN SET own COUNT 1", "NOPERM");
    assert_eq!(events(&mut client, "own-1")[0].string("payload"), "0123456789");
    client.ok("ERETAIN SET own- COUNT 1");
    erase(&mut client, &ids[0], 1);
}

#[test]
fn eerase_also_erases_trimmed_events_and_announces_each_erased_event_id_once() {
    let (_server, mut client) = start(&[SMALL_STEPS, "[partition]\nkey_rule = 'braces'"]);
    let ids = append(&mut client, &["user-{7}"], 100);
    assert_eq!(integer(&client.call("ETRIM user-{7} BEFORE 100")), 100);
    erase(&mut client, &format!("STREAM user-{{7}} REASON {}", "x".repeat(255)), 100);
    erase(&mut client, &ids.join(" "), 100);
    assert_eq!(integer(&client.call("ETRIM user-{7} UNDO")), 0);
    let erased = events(&mut client, "user-{7}");
    assert_eq!(erased.iter().filter(|it| it.string("payload").is_empty()).count(), 100);

    let notices = client.call("EREAD KEY 7 FROM 0 NAME sierradb.erased").list("events");
    let listed = notices.iter().flat_map(|event| {
        let json: serde_json::Value = serde_json::from_str(&event.string("payload")).unwrap();
        json["event_ids"].as_array().unwrap().clone()
    });
    assert_eq!(listed.collect::<Vec<_>>(), ids);
}

#[test]
fn a_pipelined_erasure_affects_only_earlier_appends() {
    let (_server, mut client) = start(&[]);
    client.raw(b"EAPPEND s E PAYLOAD before\r\nEERASE STREAM s\r\nEAPPEND s E PAYLOAD after\r\nESCAN s - +\r\n");
    let [.., scan] = [(); 4].map(|()| client.reply());
    let payloads = scan.list("events").into_iter().map(|it| it.string("payload"));
    assert_eq!(payloads.collect::<Vec<_>>(), ["", "after"]);
}

#[test]
fn the_request_log_is_cleared_once_for_each_erasure() {
    let (mut server, mut client) = start(&["[debug]\nop_log_bytes = 1048576"]);
    let halves = [0, 1].map(|half| server.dir().join(format!("debug/ops.{half}.jsonl")));
    let has = |word| {
        halves.iter().any(|it| std::fs::read_to_string(it).is_ok_and(|it| it.contains(word)))
    };
    append(&mut client, &["earlier"], 1);
    until(|| has("earlier"));
    erase(&mut client, "STREAM earlier", 1);
    assert!(!has("earlier"));
    append(&mut client, &["later"], 1);
    until(|| has("later"));
    server.restart();
    erase(&mut server.resp3(), "STREAM earlier", 1);
    assert!(has("later"));
}

#[test]
fn retention_undo_after_a_restart_restores_only_streams_with_the_prefix() {
    let (mut server, mut client) = start(&[ONE_PARTITION, SMALL_STEPS]);
    append(&mut client, &["t-1", "t-2", "other"], 60);
    for stream in ["t-1", "t-2", "other"] {
        assert_eq!(integer(&client.call(&format!("ETRIM {stream} BEFORE 59"))), 59);
    }
    assert_eq!(integer(&client.call("ETRIM t-1 BEFORE 5")), 59);
    client.ok("ERETAIN SET t- COUNT 1");
    server.restart();
    let mut client = server.resp3();
    assert_eq!(rules(&mut client)[0].rule.count, Some(1));
    client.ok("ERETAIN DELETE t- UNDO");
    assert_eq!(["t-1", "t-2", "other"].map(|it| events(&mut client, it).len()), [60, 60, 1]);
    client.fails("ERETAIN DELETE t- UNDO", "NOTFOUND");
}

#[test]
fn retention_trims_match_dry_run_estimates_and_continue_as_events_arrive() {
    let (_server, mut client) = start(&[ONE_PARTITION, SMALL_STEPS, SHORT_GRACE]);
    let streams = ["age", "bytes-1", "bytes-2", "count-1", "count-2", "both-1", "both-2", "young"];
    append(&mut client, &streams, 50);
    for (rule, events) in [
        ("young AGE 86400000", 0),
        ("age AGE 1", 50),
        ("bytes- BYTES 55", 95),
        ("count- COUNT 40", 20),
        ("both- COUNT 2 BYTES 30", 97),
    ] {
        until(|| dry_run(&mut client, rule) == (events, 10 * events));
        client.ok(&format!("ERETAIN SET {rule}"));
    }
    until(|| streams.map(|it| events(&mut client, it).len()) == [0, 2, 3, 40, 40, 1, 2, 50]);

    // Trimmed and erased events no longer count towards a rule's `BYTES` limit.
    client.call("ETRIM bytes-1 BEFORE 50");
    append(&mut client, &["bytes-1"], 3);
    append(&mut client, &["count-1"], 60);
    until(|| versions(&mut client, "bytes-2") == [48, 49]);
    erase(&mut client, "STREAM bytes-1", 53);
    append(&mut client, &["bytes-1"], 4);
    until(|| versions(&mut client, "count-1") == Vec::from_iter(70..110));
    until(|| versions(&mut client, "bytes-2") == [49]);

    until(|| text(&client.call("INFO persistence")).contains("undoable_events:0\r\n"));
    assert_eq!(integer(&client.call("ETRIM age UNDO")), 50);
    assert_eq!(streams.map(|it| events(&mut client, it).len()), [0, 7, 1, 40, 40, 1, 2, 50]);
}

#[test]
fn retention_keeps_events_that_a_consumer_group_has_parked_or_not_yet_processed() {
    for limit in ["COUNT 1", "BYTES 10"] {
        let (_server, mut client) = start(&[ONE_PARTITION, SHORT_GRACE]);
        append(&mut client, &["t-1"], 5);
        for group in
            ["g FROM 0 LEASE 3600000 PREFIX t-1", "rare FROM 0 NAME Rare", "other FROM 0 PREFIX u-"]
        {
            client.ok(&format!("EGROUP CREATE {group}"));
        }
        client.ok(&format!("ERETAIN SET t- {limit}"));
        until(|| rules(&mut client)[0].held_by == ["g", "rare"]);
        let finish = |client: &mut Client, verb: &str, rest: &str| {
            let batch = GroupBatch::read(&client.call("EGROUP READ g w BLOCK 0")).unwrap().unwrap();
            let number = batch.delivery.number;
            client.ok(&format!("EGROUP {verb} g 0 {number} {rest}"));
            batch.events.len()
        };
        assert_eq!(finish(&mut client, "PARK", "2 why"), 5);
        for group in ["g", "rare"] {
            assert_eq!(client.call(&format!("EGROUP READ {group} w")), Value::Null);
        }
        until(|| {
            rules(&mut client)[0].held_by == ["g"] && versions(&mut client, "t-1") == [2, 3, 4]
        });
        client.call("EGROUP RETRY g");
        assert_eq!(finish(&mut client, "ACK", "5"), 3);
        until(|| rules(&mut client)[0].held_by.is_empty() && versions(&mut client, "t-1") == [4]);
    }
}

#[test]
fn the_list_of_rules_names_only_the_groups_that_the_user_may_see() {
    let (_server, mut client) = start(&[ONE_PARTITION, SHORT_GRACE]);
    append(&mut client, &["t-1"], 2);
    for group in ["all FROM 0", "own FROM 0 PREFIX t-", "wider FROM 0 PREFIX t"] {
        client.ok(&format!("EGROUP CREATE {group}"));
    }
    client.ok("ERETAIN SET t- COUNT 1");
    until(|| rules(&mut client)[0].held_by == ["all", "own", "wider"]);
    client.ok("ACL SETUSER ann on nopass ~t-* +eretain|list");
    client.ok("AUTH ann any");
    assert_eq!(rules(&mut client)[0].held_by, ["(redacted)", "own"]);
}
