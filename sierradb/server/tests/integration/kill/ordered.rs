//! `EALL … ORDERED` in a cluster: its first use enables a feature on all nodes, and later uses need only a quorum.

mod dumps;

use std::ops::Range;

use uuid::Uuid;

use crate::kill::fleet::{Unit, grown, upgraded};
use crate::kill::raw::Reply;
use crate::process::{READY, eventually, until};
use crate::resp::Client;

/// Retries `request` while the node is unavailable. Any other error fails the test.
pub(super) fn call(unit: &Unit, request: &str) -> Reply {
    let reply = eventually(request, || unit.ask(&[], request).filter(|it| !it.is_transient()));
    assert!(reply.is_ok(), "{request}: {reply:?}");
    reply
}

/// Sequentially appends one event per number, each to a new stream, with the number as its event name.
fn append_chain(unit: &Unit, numbers: Range<u64>) {
    for number in numbers {
        let id = Uuid::from_u64_pair(1, number);
        call(unit, &format!("EAPPEND s{number} {number} EVENT_ID {id}"));
    }
}

fn assert_replays(unit: &Unit, events: u64) {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::<u64>::new());
    loop {
        let page = call(unit, &format!("EALL {cursor} ORDERED COUNT 7"));
        let names = page.list("events").iter().map(|event| event.text("event_name"));
        found.extend(names.map(|name| name.parse::<u64>().unwrap()));
        cursor = page.text("cursor");
        if page.number("has_more") == 0 {
            return assert_eq!(found, Vec::from_iter(0..events));
        }
    }
}

fn features(unit: &Unit) -> String {
    Client::connect(unit.client).info("server", "features")
}

fn wait_for_nodes(unit: &Unit, count: i64) {
    let is_reached = || call(unit, "ECLUSTER STATUS").number("nodes_up") == count;
    until(is_reached);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn an_upgraded_cluster_enables_its_capabilities_so_that_ordered_reads_need_only_a_majority() {
    let [mut first, second, mut third] = upgraded(&[]);
    append_chain(&second, 0..20);

    let all = "notes order groups redaction trim group-settings pointers unique-ids";
    until(|| [&first, &second, &third].map(features) == [all; 3]);

    third.kill();
    wait_for_nodes(&first, 2);
    assert_replays(&first, 20);
    third.start().logs(READY);
    assert_replays(&third, 20);

    // The first node leads the buckets, so killing it also forces leader changes.
    append_chain(&second, 20..30);
    first.kill();
    append_chain(&second, 30..40);
    assert_replays(&second, 40);
    // Ordered reads must work after a restart while a peer is down, because the log records that all nodes have enabled
    // the feature.
    third.kill().start().logs(READY);
    assert_replays(&third, 40);

    first.start().logs(READY);
    assert_replays(&first, 40);
    for unit in [&first, &second, &third] {
        let is_complete = || call(unit, "DBSIZE") == Reply::Number(40);
        until(is_complete);
        let Some(Reply::Error(error)) = unit.ask(&[], "EPSCAN 32") else { panic!("no error") };
        assert!(error.starts_with("INVALIDARG partition 32 does not exist"), "{error}");
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn after_keeps_an_effect_behind_its_cause_through_all_nodes_and_50_changes_of_leader() {
    // Each new leader of bucket 0 advances its clock. The leader of bucket 1 has no replica that would tell it.
    let units = grown(&[("SIERRA_REPLICATION_FACTOR", "2")]);
    let buckets = call(&units[0], "ECLUSTER PARTITIONS");
    let holders: Vec<_> =
        buckets.items()[0].list("replicas").iter().map(|it| it.number("node_id")).collect();
    let outsider = (0..3).find(|node| !holders.contains(node)).unwrap();
    call(&units[0], &format!("ECLUSTER TRANSFER 1 {outsider}"));
    let mut cause = "0".repeat(36);
    for (number, unit) in (0..200).zip(units.iter().cycle()) {
        if number % 4 == 0 {
            call(unit, &format!("ECLUSTER TRANSFER 0 {}", holders[number / 4 % 2]));
        }
        let write = format!("EWRITE w WITHPOSITION AFTER {cause} EVENT s{number} {number}");
        let effect = call(unit, &write).text("position");
        assert!(effect > cause, "{write} got {effect}");
        cause = effect;
    }
    for unit in &units {
        assert_replays(unit, 200);
        let page = call(unit, &format!("EALL {cause} ORDERED REV WITHPOSITION COUNT 100"));
        let names = |page: &Reply| {
            Vec::from_iter(
                page.list("events").iter().map(|it| it.text("event_name").parse::<u64>().unwrap()),
            )
        };
        assert_eq!(names(&page), Vec::from_iter((99..199).rev()));
        let rest = format!("EALL {} ORDERED WHOLE", page.list("events")[99].text("position"));
        assert_eq!(names(&call(unit, &rest)), Vec::from_iter(100..200));
    }
}
