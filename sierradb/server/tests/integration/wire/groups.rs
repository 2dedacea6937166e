//! Consumer groups on a single server.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;
use sierradb_protocol::reply::{GroupBatch, GroupInfo, ParkedStream};

use crate::resp::{Client, Fields, items, text};
use crate::wire::harness::{TestServer, connected_with};

const ONE_PARTITION: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1";

/// Starts a server with the group `g`. Each letter of `streams` appends one event to the stream of that name.
pub(super) fn start(options: &str, streams: &str) -> (TestServer, Client) {
    let (server, mut client) = connected_with(ONE_PARTITION);
    client.ok(format!("EGROUP CREATE g FROM 0 {options}").trim_end());
    append(&mut client, streams);
    (server, client)
}

pub(super) fn append(client: &mut Client, streams: &str) {
    for stream in streams.chars() {
        client.store(&format!("EAPPEND {stream} E"));
    }
}

pub(super) fn read(client: &mut Client, arguments: &str) -> Option<GroupBatch> {
    GroupBatch::read(&client.call(&format!("EGROUP READ g {arguments}"))).unwrap()
}

pub(super) fn sequences(batch: &GroupBatch) -> Vec<u64> {
    batch.events.iter().map(|it| it.partition_sequence).collect()
}

pub(super) fn request(verb: &str, batch: &GroupBatch, rest: impl std::fmt::Display) -> String {
    format!("EGROUP {verb} g 0 {} {rest}", batch.delivery.number)
}

/// Reads and acknowledges until nothing is left, and returns the sequences.
pub(super) fn drain(client: &mut Client) -> Vec<u64> {
    let mut all = Vec::new();
    while let Some(batch) = read(client, "drainer") {
        all.extend(sequences(&batch));
        client.ok(&request("ACK", &batch, batch.next));
    }
    all
}

pub(super) fn parked(client: &mut Client) -> Vec<(String, u64, String)> {
    let streams = ParkedStream::read_all(&client.call("EGROUP PARKED g")).unwrap().into_iter();
    let name = |it: &ParkedStream| String::from_utf8(it.stream_id.to_vec()).unwrap();
    streams.map(|it| (name(&it), it.stream_version, it.reason)).collect()
}

#[test]
fn consumer_group_leases_one_batch_per_partition_and_lets_the_lease_holder_reread_it() {
    let (_server, mut client) = start("PREFIX a PREFIX b", "abcab");
    let first = read(&mut client, "w1 COUNT 3").unwrap();
    assert_eq!((sequences(&first), first.tries), (vec![0, 1, 3], 1));
    assert_eq!(read(&mut client, "w2"), None);
    client.ok(&request("ACK", &first, 1));

    let again = read(&mut client, "w1").unwrap();
    assert_eq!((sequences(&again), again.tries), (vec![1, 3], 1));
    let again = read(&mut client, "w1 COUNT 1").unwrap();
    assert_eq!(sequences(&again), [1]);
    client.fails(&request("ACK", &first, first.next), "NOTFOUND delivery");
    client.fails(&request("ACK", &again, 9), "INVALIDARG next 9 is beyond");
    let info = GroupInfo::read(&client.call("EGROUP INFO g")).unwrap();
    assert_eq!((info.lag(), info.partitions[0].consumer.as_deref()), (4, Some("w1")));

    assert_eq!(client.call("EGROUP WAIT g 0 1 10"), Value::Integer(0));
    for _ in 0..2 {
        client.ok(&request("RELEASE", &again, 2));
    }
    assert_eq!(client.call("EGROUP WAIT g 0 1 0"), Value::Integer(1));
    assert_eq!(drain(&mut client), [3, 4]);
    assert_eq!(client.call("DBSIZE"), Value::Integer(3));
}

#[test]
fn blocked_group_read_wakes_on_a_new_event_and_fails_when_the_group_is_deleted() {
    let (server, mut client) = start("", "");
    let mut worker = server.resp3();
    worker.send("EGROUP READ g w BLOCK 0 FIELDS 1 stream_id");
    assert!(worker.is_silent(Duration::from_millis(50)));
    append(&mut client, "a");
    let rows = worker.reply().list("events");
    assert_eq!(text(&items(&rows[0])[0]), "a");

    worker.send("EGROUP READ g other BLOCK 0");
    assert!(worker.is_silent(Duration::from_millis(50)));
    assert_eq!(client.call("EGROUP DELETE g"), Value::Integer(1));
    assert_matches!(worker.reply(), Value::Error { text, .. } if text.contains("no group 'g'"));
    assert_eq!(client.call("EGROUP DELETE g"), Value::Integer(0));
    client.ok("EGROUP CREATE g FROM 0");
    assert_eq!(drain(&mut client), [0], "a new group inherits no lease");
}

#[test]
fn event_whose_leases_keep_expiring_is_redelivered_alone_and_then_parked() {
    let (_server, mut client) = start("LEASE 1000 TRIES 2", "abab");
    let whole = read(&mut client, "w0").unwrap();
    let mut deliveries = Vec::new();
    for worker in 1.. {
        let batch = read(&mut client, &format!("w{worker} BLOCK 20000")).unwrap();
        deliveries.push((sequences(&batch), batch.tries));
        // The workers never acknowledge the events of stream `b`.
        if batch.events[0].stream_id == "a" {
            client.ok(&request("ACK", &batch, batch.next));
        }
        if sequences(&batch) == [2] {
            break;
        }
    }
    assert_eq!(deliveries, [(vec![0], 2), (vec![1], 2), (vec![2], 2)]);
    client.fails(&request("ACK", &whole, whole.next), "NOTFOUND delivery");
    assert_eq!(drain(&mut client), [0; 0]);
    assert_eq!(parked(&mut client), [("b".into(), 0, "failed 2 tries".into())]);
}

#[test]
fn parked_stream_survives_a_restart_and_is_redelivered_in_order_on_retry() {
    let (mut server, mut client) = start("", "abab");
    let batch = read(&mut client, "w").unwrap();
    client.fails(&request("PARK", &batch, "4 why"), "INVALIDARG sequence 4 is not");
    for _ in 0..2 {
        client.ok(&request("PARK", &batch, "1 why"));
    }
    append(&mut client, "ba");
    assert_eq!(drain(&mut client), [2, 5]);
    assert_eq!(client.call("EGROUP WAIT g 0 3 20000"), Value::Integer(0));

    server.restart();
    let mut client = server.resp3();
    assert_eq!(parked(&mut client), [("b".into(), 0, "why".into())]);
    assert_eq!(drain(&mut client), [0; 0]);
    assert_eq!(client.call("EGROUP RETRY g"), Value::Integer(1));
    let retried = read(&mut client, "w").unwrap();
    assert_eq!(sequences(&retried), [1, 3, 4]);
    assert!(retried.delivery.number > batch.delivery.number);
    client.ok(&request("PARK", &retried, "3 again"));

    for from in [0, 4] {
        client.fails(&format!("EGROUP RETRY g 0 b FROM {from}"), "INVALIDARG FROM");
    }
    assert_eq!(client.call("EGROUP RETRY g 0 a"), Value::Integer(0));
    assert_eq!(client.call("EGROUP RETRY g 0 b FROM 2"), Value::Integer(1));
    append(&mut client, "b");
    assert_eq!(drain(&mut client), [4, 6]);
    assert_eq!(parked(&mut client), []);
}

#[test]
fn in_flight_batch_keeps_its_lease_across_a_clean_restart() {
    let (mut server, mut client) = start("LEASE 600000", "ab");
    let batch = read(&mut client, "w1 COUNT 1").unwrap();
    server.restart();
    let mut client = server.resp3();
    assert_eq!(read(&mut client, "w2"), None);
    client.ok(&request("ACK", &batch, batch.next));
    assert_eq!(drain(&mut client), [1]);
}

#[test]
fn egroup_park_is_refused_once_a_partition_has_a_thousand_parked_streams() {
    let (_server, mut client) = start("", "");
    (0..=1_000).for_each(|stream| client.send(&format!("EAPPEND s{stream} E")));
    (0..=1_000).for_each(|_| drop(client.reply()));
    for sequence in 0..=1_000 {
        let batch = read(&mut client, "w COUNT 1").unwrap();
        let park = request("PARK", &batch, format!("{sequence} why"));
        match sequence {
            1_000 => client.fails(&park, "TRYAGAIN partition 0 has its limit of 1000"),
            _ => client.ok(&park),
        }
    }
    assert_eq!(drain(&mut client), [0; 0], "the refused worker keeps its batch");
}

#[test]
fn group_creation_is_idempotent_and_validates_its_arguments() {
    let (_server, mut client) = start("NAME E", "a");
    client.ok("EGROUP CREATE g NAME E LEASE 10000 FROM 0");
    client.fails("EGROUP CREATE g FROM 0", "INVALIDARG group 'g' exists");
    client.fails("EGROUP CREATE h FROM 2", "INVALIDARG sequence 2 is beyond the end");
    client.fails("EGROUP READ h w", "NOTFOUND there is no group 'h'");
    client.fails("EGROUP ACK g 1 1 1", "INVALIDARG partition 1 does not exist");
    client.ok("EGROUP CREATE h FROM LATEST");
    append(&mut client, "a");
    client.ok("EGROUP CREATE h FROM LATEST");
    assert_eq!(GroupInfo::read(&client.call("EGROUP INFO h")).unwrap().partitions[0].next, 1);
}

#[test]
fn egroup_read_requires_the_read_and_write_acl_categories_and_access_to_the_streams() {
    let (server, mut admin) = start("PREFIX a", "a");
    admin.ok("EGROUP CREATE all FROM 0");
    let mut login = |name: &str, rules: &str| {
        admin.ok(&format!("ACL SETUSER {name} on >secret {rules}"));
        let mut client = server.resp3();
        client.ok(&format!("AUTH {name} secret"));
        client
    };
    let mut worker = login("worker", "~a* +@read +@write");
    assert_eq!(items(&worker.call("EGROUP LIST")).iter().map(text).collect::<Vec<_>>(), ["g"]);
    for denied in ["READ all w", "INFO all", "DELETE all", "RETRY all", "CREATE new FROM 0"] {
        worker.fails(&format!("EGROUP {denied}"), "NOPERM");
    }
    login("writer", "~* +@write").fails("EGROUP READ g w", "NOPERM");
    login("reader", "~* +@read").fails("EGROUP READ g w", "NOPERM");
    assert_eq!(drain(&mut worker), [0]);
}

#[test]
fn etrim_waits_for_the_groups_that_need_its_events() {
    let (server, mut client) = start("", "aaab");
    client.ok("EGROUP CREATE other-name FROM 0 NAME Other");
    client.ok("EGROUP CREATE other-stream FROM 0 PREFIX ab");
    client.ok("EGROUP CREATE later FROM LATEST");
    let held = "INVALIDARG nothing was trimmed, because these consumer groups have not processed the events: ";
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("PARK", &batch, "1 failed"));
    assert_eq!(drain(&mut client), [3]);
    client.fails("ETRIM a BEFORE 3", &format!("{held}g. "));
    client.ok("ACL SETUSER u on >p ~a +etrim");
    server.login("u p").fails("ETRIM a BEFORE 2", &format!("{held}(redacted). "));
    assert_eq!(client.call("ETRIM a BEFORE 1"), Value::Integer(1));
    assert_eq!(client.call("ETRIM b BEFORE 1"), Value::Integer(1));

    client.call("EGROUP RETRY g");
    let mut operator = server.resp3();
    operator.send("ETRIM a BEFORE 3");
    assert_eq!(drain(&mut client), [1, 2]);
    assert_eq!(operator.reply(), Value::Integer(3));
}

#[test]
fn a_batch_counts_the_trimmed_events_that_its_group_has_passed() {
    let (_server, mut client) = start("", "aaaaa");
    client.call("ETRIM a BEFORE 3 FORCE");
    assert_eq!(client.call("EGROUP READ g w").int("trimmed"), 3);
    client.call("ETRIM a BEFORE 5 FORCE");
    client.ok("EGROUP SEEK g FROM 0");
    assert!(read(&mut client, "w").is_none());
    append(&mut client, "a");
    assert_eq!(client.call("EGROUP READ g w").int("trimmed"), 5);
}

#[test]
fn a_stream_can_be_parked_and_retried_after_its_events_are_trimmed() {
    let (_server, mut client) = start("", "aabaac");
    let batch = read(&mut client, "w").unwrap();
    assert_eq!(client.call("ETRIM a BEFORE 2 FORCE"), Value::Integer(2));
    assert_eq!(client.call("ETRIM c BEFORE 1 FORCE"), Value::Integer(1));
    client.ok(&request("PARK", &batch, "0 failed"));
    assert_eq!(drain(&mut client), [2]);
    assert_eq!(client.call("EGROUP RETRY g 0 a FROM 1"), Value::Integer(1));
    assert_eq!(drain(&mut client), [3, 4]);
    let info = GroupInfo::read(&client.call("EGROUP INFO g")).unwrap();
    assert_eq!((info.lag(), info.parked()), (0, 0));
}

#[test]
fn failed_deliveries_of_a_trimmed_event_are_not_charged_to_the_next_event() {
    let (_server, mut client) = start("LEASE 100 TRIES 1", "ab");
    assert_eq!(sequences(&read(&mut client, "w1 COUNT 1").unwrap()), [0]);
    assert_eq!(client.call("ETRIM a BEFORE 1 FORCE"), Value::Integer(1));
    let next = read(&mut client, "w2 BLOCK 0").unwrap();
    assert_eq!((sequences(&next), next.tries), (vec![1], 1));
}

#[test]
fn redelivered_batch_omits_content_erased_since_the_first_delivery() {
    let (_server, mut client) = start("", "");
    client.call("EAPPEND a E PAYLOAD secret");
    assert_eq!(read(&mut client, "w").unwrap().events[0].payload, "secret");
    client.call("EERASE STREAM a");
    let event = read(&mut client, "w").unwrap().events.remove(0);
    assert!(event.is_erased && event.payload.is_empty());
}
