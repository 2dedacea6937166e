//! Retries, changes, lanes and deadlines of consumer groups on a single server.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sierradb_protocol::Value;
use sierradb_protocol::reply::{GroupBatch, GroupInfo, read_positioned};

use crate::resp::{Client, text};
use crate::wire::groups::{append, drain, parked, read, request, sequences, start};
use crate::wire::harness::{connected_with, timed};

fn info(client: &mut Client) -> GroupInfo {
    GroupInfo::read(&client.call("EGROUP INFO g")).unwrap()
}

#[test]
fn fail_delays_the_partition_counts_once_and_parks_after_the_last_try() {
    let (_server, mut client) = start("TRIES 3 PREFIX a PREFIX b", "axbab");
    let batch = read(&mut client, "w").unwrap();
    client.fails(&request("FAIL", &batch, "1 0"), "INVALIDARG sequence 1 is not");
    for _ in 0..2 {
        client.ok(&request("FAIL", &batch, "2 600000 down"));
    }
    client.fails(&request("FAIL", &batch, "3 0"), "NOTFOUND delivery");
    assert_eq!(read(&mut client, "w"), None);
    let row = info(&mut client).partitions.remove(0);
    assert_eq!((row.next, row.tries, row.last_error.as_deref()), (2, 1, Some("down")));
    assert!((500_000..=600_000).contains(&row.resumes_in_ms), "{row:?}");

    client.ok("EGROUP RESUME g");
    for (tries, rest) in [(2, "2 0"), (3, "* 600000 poison")] {
        let batch = read(&mut client, "w").unwrap();
        assert_eq!((sequences(&batch), batch.tries), (vec![2], tries));
        client.ok(&request("FAIL", &batch, rest));
    }
    assert_eq!(parked(&mut client), [("b".into(), 0, "poison".into())]);
    assert_eq!(drain(&mut client), [3]);
    assert_eq!(info(&mut client).partitions[0].last_error, None);
    assert!(!client.info("server", "features").contains("group-settings"));
}

#[test]
fn revisit_heals_an_outage_in_stream_order_and_leaves_only_the_poison_stream_parked() {
    let (_server, mut client) = start("TRIES 5 REVISIT 1000", "abpabpab");
    let (mut handled, mut failures) = (BTreeMap::<_, Vec<_>>::new(), 0);
    // The outage lasts for five tries of each stream, and for their first revisit.
    while failures < 3 * 5 + 3 + 1 {
        let batch = read(&mut client, "w COUNT 1 BLOCK 20000").unwrap();
        let event = &batch.events[0];
        if failures < 3 * 5 + 3 || event.stream_id == "p" {
            let delay_ms = if failures < 3 * 5 { 1 } else { 600_000 };
            client.ok(&request("FAIL", &batch, format!("* {delay_ms} down")));
            failures += 1;
        } else {
            handled.entry(event.stream_id.clone()).or_default().push(event.stream_version);
            client.ok(&request("ACK", &batch, batch.next));
        }
    }
    assert_eq!(handled.into_values().collect::<Vec<_>>(), [[0, 1, 2], [0, 1, 2]]);
    assert_eq!(parked(&mut client), [("p".into(), 0, "down".into())]);
}

#[test]
fn a_blocked_read_ends_without_a_batch_when_its_client_hangs_up() {
    let (server, mut client) = start("LEASE 600000", "");
    let mut gone = server.resp3();
    gone.send("EGROUP READ g gone BLOCK 0");
    gone.end_sending();
    assert_eq!(gone.reply(), Value::Null);
    append(&mut client, "a");
    assert_eq!(drain(&mut client), [0]);
}

#[test]
fn a_group_is_paused_changed_and_moved_back_while_a_worker_waits() {
    let (mut server, mut client) = start("LEASE 600000 PREFIX a", "aba");
    let (batch, mut worker) = (read(&mut client, "w COUNT 1").unwrap(), server.resp3());
    worker.send("EGROUP READ g other BLOCK 0");
    client.ok("EGROUP UPDATE g PAUSED yes LEASE 100 TRIES 4");
    assert!(worker.is_silent(Duration::from_millis(200)));
    client.ok(&request("ACK", &batch, batch.next));
    client.fails("EGROUP RESUME g", "INVALIDARG group 'g' is paused");
    client.ok("EGROUP SEEK g FROM 0 ALL");
    assert!(worker.is_silent(Duration::from_millis(50)));
    client.ok("EGROUP UPDATE g PAUSED no LEASE 5000");
    assert_eq!(sequences(&GroupBatch::read(&worker.reply()).unwrap().unwrap()), [0, 1, 2]);

    server.restart();
    let mut client = server.resp3();
    for same in ["LEASE 600000 PREFIX a", "LEASE 5000 TRIES 4", "LEASE 5000 PREFIX a"] {
        client.ok(&format!("EGROUP CREATE g FROM 0 {same}"));
    }
    let error =
        client.refused("EGROUP CREATE g FROM 0 LEASE 100 DELAY 1 REVISIT 1000 LANES 2 PREFIX b");
    assert!(error.contains("differs in DELAY, REVISIT, LANES, PREFIX."), "{error}");
    let group = info(&mut client);
    assert_eq!((group.lease_ms, group.max_tries, group.filter.len()), (5000, Some(4), 0));
}

#[test]
fn seek_keeps_unlisted_positions_unless_that_would_lose_parked_events() {
    let (_server, mut client) = connected_with("[bucket]\ncount = 1\n[partition]\ncount = 64");
    client.ok("EGROUP CREATE g FROM 0");
    append(&mut client, "aaa");
    let batch = read(&mut client, "w").unwrap();
    let (own, other) = (batch.delivery.partition.get(), batch.delivery.partition.get() ^ 1);
    client.ok(&format!("EGROUP PARK g {own} {} 1 why", batch.delivery.number));
    let keeping = ["CURRENT LANES 16".to_owned(), format!("MAP {other}=0")];
    for from in &keeping {
        client.fails(
            &format!("EGROUP SEEK g FROM {from}"),
            &format!("INVALIDARG partition {own} has parked"),
        );
    }
    client.fails("EGROUP SEEK g FROM 0 LANES 17", "INVALIDARG this database has room for 16 lanes");
    client.fails("EGROUP SEEK g FROM 9", "INVALIDARG sequence 9 is beyond");
    client.fails("EGROUP SEEK none FROM 0", "NOTFOUND");
    client.ok("EGROUP UPDATE g PAUSED no");
    assert!(!client.info("server", "features").contains("group-settings"));

    for from in [format!("MAP {own}=1")].iter().chain(&keeping) {
        client.ok(&format!("EGROUP SEEK g FROM {from}"));
        assert_eq!((info(&mut client).lag(), parked(&mut client)), (2, vec![]));
    }
    assert!(client.info("server", "features").contains("group-settings"));
    client.ok("EGROUP SEEK g FROM LATEST");
    assert_eq!((info(&mut client).lag(), info(&mut client).lanes), (0, 16));
}

#[test]
fn lanes_lease_disjoint_streams_to_several_workers_and_wait_for_the_slowest() {
    let (mut server, mut client) = start("LANES 4 LEASE 600000", &"abcdefghijklmnopqrst".repeat(2));
    let batches: Vec<_> = (0..5).filter_map(|it| read(&mut client, &format!("w{it}"))).collect();
    assert_eq!(batches.iter().map(|it| it.lane).collect::<Vec<_>>(), [0, 1, 2, 3]);
    let streams =
        |it: &GroupBatch| it.events.iter().map(|it| &it.stream_id).collect::<BTreeSet<_>>().len();
    assert_eq!(batches.iter().map(streams).sum::<usize>(), 20);
    assert_eq!(batches.iter().map(|it| it.events.len()).sum::<usize>(), 40);
    let foreign = sequences(&batches[1])[0];
    client.fails(&request("PARK", &batches[0], format!("{foreign} why")), "INVALIDARG sequence");

    server.restart();
    let mut client = server.resp3();
    for batch in &batches {
        assert_eq!(
            (client.call("EGROUP WAIT g 0 0 0"), info(&mut client).lag()),
            (Value::Integer(0), 40)
        );
        client.ok(&request("ACK", batch, batch.next));
    }
    assert_eq!(client.call("EGROUP WAIT g 0 39 0"), Value::Integer(1));
}

#[test]
fn delay_holds_back_an_event_from_its_append_time_and_follows_updates() {
    let (_server, mut client) = start("DELAY 600000", "");
    let (batch, waited) = timed(|| {
        client.store("EAPPEND a E TIMESTAMP 1");
        assert_eq!(read(&mut client, "w"), None);
        assert!(info(&mut client).partitions[0].resumes_in_ms > 500_000);
        client.ok("EGROUP UPDATE g DELAY 400");
        read(&mut client, "w BLOCK 20000").unwrap()
    });
    assert!(sequences(&batch) == [0] && waited >= Duration::from_millis(400), "{waited:?}");
}

#[test]
fn existing_workers_may_fail_events_but_not_change_their_group() {
    let (server, mut admin) = start("PREFIX a", "");
    admin.ok("EGROUP CREATE all FROM 0");
    let mut login = |rules: &str| {
        admin.ok(&format!("ACL SETUSER u reset on >secret ~a* {rules}"));
        server.login("u secret")
    };
    for rules in ["+egroup", "+@write +@stream +@slow +@dangerous", "+egroup|park"] {
        let mut worker = login(rules);
        worker.fails("EGROUP FAIL g 0 1 * 0", "NOTFOUND delivery");
        for denied in ["RESUME g", "UPDATE g PAUSED yes", "SEEK g FROM 0", "SKIP g 0 0"] {
            worker.fails(&format!("EGROUP {denied}"), "NOPERM");
        }
    }
    for rules in ["+egroup -egroup|park", "+@write -egroup|fail", "+egroup|ack"] {
        login(rules).fails("EGROUP FAIL g 0 1 * 0", "NOPERM");
    }
    login("+egroup").fails("EGROUP CREATE all FROM 0 PREFIX a", "NOPERM");
    for rules in ["+@admin", "+egroup|seek"] {
        let mut operator = login(rules);
        operator.fails("EGROUP SEEK g FROM 0 ALL", "NOPERM");
        operator.fails("EGROUP SEEK all FROM 0 PREFIX a", "NOPERM");
        operator.ok("EGROUP SEEK g FROM 0 PREFIX ab");
    }
}

#[test]
fn whole_batches_keep_transactions_together_also_after_failures() {
    let (_server, mut client) = start("", "");
    let writes = [(); 2].map(|()| client.store("EWRITE * WITHPOSITION KEY k EVENT a E EVENT b E"));
    assert_eq!(sequences(&read(&mut client, "w COUNT 1").unwrap()), [0]);
    for tries in 1..=3 {
        let batch = read(&mut client, "w COUNT 3 WHOLE WITHPOSITION").unwrap();
        assert_eq!((sequences(&batch), batch.next, batch.tries), (vec![0, 1], 2, tries));
        assert_eq!(batch.position.unwrap(), read_positioned(&writes[0]).unwrap().unwrap());
        client.ok(&request("FAIL", &batch, "* 0"));
    }
    assert_matches!(client.call("EGROUP READ g w FIELDS 1 stream_id WHOLE"), Value::Map(_));
    for (change, option) in [("UPDATE g TRIES 9", "TRIES"), ("SEEK g FROM LATEST LANES 2", "LANES")]
    {
        client.ok(&format!("EGROUP {change}"));
        assert!(client.refused("EGROUP READ g w WHOLE").contains(&format!("has {option}")));
    }
}

#[test]
fn a_second_read_returns_the_same_batch_of_a_sparse_lane() {
    let (_server, mut client) = start("LANES 2", &format!("{}bcdef", "a".repeat(60)));
    for worker in ["w1", "w2"] {
        let [first, again] = [(); 2].map(|()| sequences(&read(&mut client, worker).unwrap()));
        assert_eq!(first, again);
    }
}

#[test]
fn a_worker_is_told_to_read_again_if_an_operator_has_skipped_its_event() {
    let (_server, mut client) = start("", "aa");
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("PARK", &batch, "0 why"));
    client.call("EGROUP RETRY g");
    let batch = read(&mut client, "drainer").unwrap();
    client.call("EGROUP RETRY g 0 a FROM 1");
    client.fails(&request("PARK", &batch, "0 why"), "NOTFOUND delivery");
    client.fails(&request("FAIL", &batch, "0 0"), "NOTFOUND delivery");
    assert_eq!(drain(&mut client), [1]);
}

#[test]
fn each_new_option_enables_the_feature_and_only_lanes_add_a_field_to_batches() {
    for (option, has_lane) in [("DELAY 1", false), ("REVISIT 1000", false), ("LANES 2", true)] {
        let (_server, mut client) = start(option, "a");
        assert!(client.info("server", "features").contains("group-settings"), "{option}");
        let Value::Map(fields) = client.call("EGROUP READ g w BLOCK 0") else { panic!("no batch") };
        assert_eq!(fields.iter().any(|(name, _)| text(name) == "lane"), has_lane, "{option}");
    }
}

#[test]
fn a_retry_batch_refuses_to_park_another_stream_and_cuts_a_long_reason_between_characters() {
    let (_server, mut client) = start("LEASE 600000", "aba");
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("PARK", &batch, "0 why"));
    assert_eq!(drain(&mut client), [1]);
    client.call("EGROUP RETRY g");
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("ACK", &batch, 1));
    client.fails(&request("PARK", &batch, "1 why"), "INVALIDARG sequence 1 is not");
    client.ok(&request("PARK", &batch, format!("2 {}", "€".repeat(334))));
    assert_eq!(parked(&mut client), [("a".into(), 1, "€".repeat(333))]);
}

#[test]
fn the_failure_of_a_batch_that_can_be_split_parks_no_stream() {
    for arguments in ["w COUNT 2", "w WHOLE"] {
        let (_server, mut client) = start("LEASE 600000", "");
        client.store("EWRITE * KEY k EVENT a E EVENT b E");
        append(&mut client, "c");
        let batch = read(&mut client, arguments).unwrap();
        client.ok(&request("FAIL", &batch, "* 0"));
        client.ok("EGROUP UPDATE g TRIES 1");
        assert_eq!(sequences(&read(&mut client, "w").unwrap()), [0], "{arguments}");
    }
}

#[test]
fn no_group_can_be_created_once_all_lanes_of_the_database_are_taken() {
    let (_server, mut client) = connected_with("[bucket]\ncount = 4\n[partition]\ncount = 4096");
    for nth in 0..256 {
        client.ok(&format!("EGROUP CREATE g{nth} FROM 0"));
    }
    client.fails("EGROUP CREATE h FROM 0", "INVALIDARG this database has its limit of 256 groups");
}

#[test]
fn a_second_read_does_not_extend_a_batch_that_has_lost_an_event() {
    let (_server, mut client) = start("LEASE 600000", "aaa");
    assert_eq!(sequences(&read(&mut client, "w COUNT 2").unwrap()), [0, 1]);
    client.call("ETRIM a BEFORE 1 FORCE");
    let again = read(&mut client, "w COUNT 2").unwrap();
    assert_eq!((sequences(&again), again.next), (vec![1], 2));
}

#[test]
fn options_that_an_operator_has_changed_never_fail_a_later_create() {
    let (mut server, mut client) = start("TRIES 3 PREFIX a", "aa");
    for change in [
        "UPDATE g TRIES 5",
        "SEEK g FROM 1 LANES 2 PREFIX b",
        "UPDATE g TRIES 3",
        "SEEK g FROM 2 LANES 3 PREFIX c",
    ] {
        client.ok(&format!("EGROUP {change}"));
    }
    server.restart();
    let mut client = server.resp3();
    client.ok("EGROUP CREATE g FROM 1 TRIES 5 LANES 2 PREFIX b");
    let error = client.refused("EGROUP CREATE g FROM 0 TRIES 9 LEASE 100 PREFIX d");
    assert!(error.contains("differs in LEASE, PREFIX."), "{error}");
    assert_eq!(info(&mut client).max_tries, Some(3));

    client.call("EGROUP DELETE g");
    client.ok("EGROUP CREATE g FROM 0");
    client.fails("EGROUP CREATE g FROM 0 TRIES 5", "INVALIDARG group 'g' exists");
}

#[test]
fn wait_reports_a_parked_write_whose_last_event_does_not_pass_the_filter() {
    let (_server, mut client) = start("NAME Paid", "");
    client.store("EWRITE * EVENT a Paid EVENT a Other");
    append(&mut client, "b");
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("PARK", &batch, "0 why"));
    assert_eq!(drain(&mut client), [0; 0]);
    assert_eq!(client.call("EGROUP WAIT g 0 1 0"), Value::Integer(0));
    assert_eq!(client.call("EGROUP WAIT g 0 2 0"), Value::Integer(1));
    client.call("EGROUP RETRY g");
    assert_eq!(drain(&mut client), [0]);
    assert_eq!(client.call("EGROUP WAIT g 0 1 0"), Value::Integer(1));
}

#[test]
fn retries_and_new_events_take_turns_and_do_not_share_their_delays() {
    let (_server, mut client) = start("LEASE 600000", "abcxyz");
    for sequence in 0..3 {
        let batch = read(&mut client, "w").unwrap();
        client.ok(&request("PARK", &batch, format!("{sequence} why")));
    }
    client.call("EGROUP RETRY g");
    for (sequence, verb, rest) in [
        (0, "FAIL", "* 600000"),
        (3, "ACK", "4"),
        (1, "FAIL", "* 0"),
        (4, "FAIL", "* 600000"),
        (2, "ACK", "3"),
        (1, "ACK", "2"),
    ] {
        let batch = read(&mut client, "w COUNT 1").unwrap();
        assert_eq!(sequences(&batch), [sequence]);
        client.ok(&request(verb, &batch, rest));
    }
    assert_eq!(read(&mut client, "w"), None);
    client.ok("EGROUP RESUME g");
    assert_eq!(BTreeSet::from_iter(drain(&mut client)), [0, 4, 5].into());
}

#[test]
fn a_group_starts_at_a_time_or_after_a_position_and_keeps_its_filter() {
    let (mut server, mut client) = start("", "");
    client.call("EGROUP DELETE g");
    let positions = [("b", 90), ("a", 10), ("a", 20), ("b", 30), ("a", 5)].map(|(stream, ms)| {
        let reply = client.store(&format!("EWRITE * WITHPOSITION EVENT {stream} E TIMESTAMP {ms}"));
        read_positioned(&reply).unwrap().unwrap()
    });
    let create = format!("EGROUP CREATE h FROM AFTER {}", positions[1]);
    for _ in 0..2 {
        client.ok("EGROUP CREATE g FROM TIME 20 PREFIX a");
        client.ok(&create);
        client.fails("EGROUP CREATE g FROM TIME 21 PREFIX a", "INVALIDARG group 'g' exists");
        server.restart();
        client = server.resp3();
    }
    assert_eq!(drain(&mut client), [2, 4]);
    let after = format!("AFTER {}", positions[2]);
    for (from, expected) in [("TIME 10", &[1, 2, 4][..]), (&after, &[4]), ("TIME 21", &[])] {
        client.ok(&format!("EGROUP SEEK g FROM {from}"));
        assert_eq!(drain(&mut client), expected, "{from}");
    }
    client.ok(&format!("EGROUP SEEK g FROM AFTER {:036}", 0));
    assert_eq!(drain(&mut client), [1, 2, 4]);
    let unknown = format!("AFTER {:036}", 1);
    for (from, error) in [
        ("TIME 1700000000", "seconds"),
        ("TIME 9000000000000", "future"),
        (&unknown, "another database"),
    ] {
        assert!(client.refused(&format!("EGROUP SEEK g FROM {from}")).contains(error), "{from}");
    }
}

#[test]
fn skip_leaves_the_delivery_with_its_worker_and_counts_no_failure_of_it() {
    for (verb, rest) in [("FAIL", "* 600000"), ("PARK", "0 why")] {
        let (_server, mut client) = start("LEASE 600000 TRIES 1", "aa");
        let batch = read(&mut client, "w COUNT 1").unwrap();
        for count in [1, 0] {
            assert_eq!(client.call("EGROUP SKIP g 0 0"), Value::Integer(count));
        }
        assert_eq!(read(&mut client, "other"), None);
        client.fails(&request(verb, &batch, rest), "NOTFOUND delivery");
        assert_eq!(drain(&mut client), [1]);
    }
}

#[test]
fn skip_does_not_move_a_parked_stream_ahead_of_its_lane() {
    let (_server, mut client) = start("", "aba");
    let batch = read(&mut client, "w").unwrap();
    client.ok(&request("PARK", &batch, "0 why"));
    assert_eq!(client.call("EGROUP SKIP g 0 0"), Value::Integer(1));
    client.fails("EGROUP SKIP g 0 2", "INVALIDARG sequence 2 of partition 0 is not the next");
}
