//! Reads through a node whose replica lags or is missing.

use std::time::Duration;

use sierradb_io::sim::Fault;
use sierradb_protocol::{Refusal, Value};

use super::cluster::{READ_WAIT, Setup, SimCluster};
use super::{error_text, sequences};
use crate::resp::{Fields, get, items, text};

const WRITE: &str = "EWRITE w WITHPOSITION EVENT s E";

#[test]
fn a_lagging_replica_reports_the_position_of_a_repeated_write_that_was_trimmed() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        leader.succeed("EAPPEND s E").await;
        leader.succeed("ETRIM s BEFORE 1").await;
        cluster.follower.host.inject(Fault::Stall(READ_WAIT / 2));
        let position = leader.succeed(WRITE).await.string("position");
        leader.succeed("ETRIM s BEFORE 2").await;
        assert_eq!(follower.succeed(WRITE).await.string("position"), position);
    });
}

#[test]
fn a_node_without_a_replica_does_not_mistake_the_next_event_for_a_trimmed_one() {
    SimCluster::run(Setup::OneReplica, async |_, mut leader, mut other| {
        let position = leader.succeed(WRITE).await.string("position");
        leader.succeed("EAPPEND s E").await;
        leader.succeed("ETRIM s BEFORE 1").await;
        assert_eq!(sequences(&other.succeed(&format!("EALL {position} ORDERED")).await), [1]);
        assert_eq!(get(&other.succeed(WRITE).await, "position"), Value::Null);
    });
}

/// Returns the sequences that `read` finds through a follower that has two events, but has missed `change`.
fn read_after_missing(change: &str, read: &str) -> Vec<i64> {
    let mut found = Vec::new();
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        leader.succeed("EWRITE * EVENT s E EVENT s E").await;
        assert_eq!(follower.succeed(read).await.list("events").len(), 2);
        cluster.stop_replication();
        leader.succeed(change).await;
        found = sequences(&follower.succeed(read).await);
    });
    found
}

#[test]
fn a_backward_read_begins_with_an_event_that_the_replica_has_missed() {
    for read in ["EREAD KEY s REV", "EREAD KEY s FROM 3 REV"] {
        assert_eq!(read_after_missing("EAPPEND s E", read), [2, 1, 0], "{read}");
    }
}

#[test]
fn a_backward_read_reflects_a_trim_that_the_replica_has_missed() {
    assert_eq!(read_after_missing("ETRIM s BEFORE 1", "EREAD KEY s FROM 2 REV"), [1]);
}

#[test]
fn an_ordered_read_reflects_a_trim_that_the_replica_has_missed() {
    assert_eq!(read_after_missing("ETRIM s BEFORE 1", "EALL 0 ORDERED"), [1]);
}

#[test]
fn a_scan_that_overlaps_the_first_trim_counts_the_trimmed_events_at_its_end() {
    SimCluster::run(Setup::NoFlags, async |cluster, mut leader, _| {
        cluster.stop_replication();
        let reply = leader.succeed("EAPPEND s E").await;
        let (key, partition) = (reply.string("partition_key"), reply.int("partition_id"));
        leader.succeed(&format!("EAPPEND t E PARTITION_KEY {key}")).await;
        let mut reader = cluster.follower.begin(&format!("EPSCAN {partition} - +")).await;
        cluster.sleep(READ_WAIT / 4).await;
        leader.succeed(&format!("ETRIM t BEFORE 1 PARTITION_KEY {key}")).await;
        let page = reader.reply().await;
        assert_eq!((sequences(&page), page.int("trimmed")), (vec![0], 1));
    });
}

#[test]
fn a_whole_read_that_finds_no_rest_of_its_transaction_fails_and_can_be_retried() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        let (read, heartbeat) =
            ("EREAD KEY s FROM 0 WHOLE NAME E COUNT 1", Duration::from_millis(250));
        // The read asks the leader three times: for the end, for the first match, and for the event after it. The
        // transaction commits after the first reply. After the second, the replica reaches the end that it was told, so
        // it is searched for the rest of a transaction that it does not have.
        cluster.follower.host.inject(Fault::Stall(heartbeat + READ_WAIT * 5 / 2));
        leader.succeed("EAPPEND s Other").await;
        cluster.sleep(heartbeat).await;
        cluster.stop_replication();
        let mut reader = cluster.follower.begin(read).await;
        cluster.sleep(READ_WAIT * 3 / 2).await;
        leader.succeed("EWRITE * EVENT s E EVENT s E").await;
        let expected = format!("CLUSTERDOWN {}", Refusal::PartitionUnavailable);
        let reply = cluster.leader.io.timeout(READ_WAIT * 10, reader.reply()).await;
        assert_eq!(reply.as_ref().map(error_text), Some(expected));
        assert_eq!(sequences(&follower.succeed(read).await), [1, 2]);
    });
}

#[test]
fn a_backward_read_through_another_node_needs_few_searches_and_fetches_few_spare_events() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for (event, count) in [(" EVENT s Old PAYLOAD fetched", 300), (" EVENT s New", 700)] {
            leader.succeed(&format!("EWRITE *{}", event.repeat(count))).await;
        }
        // Each search carries the filter, and each event that it finds carries the payload.
        let page = other.succeed("EREAD KEY s REV NAME Old NAME Searched COUNT 3").await;
        assert_eq!(sequences(&page), [299, 298, 297]);
        assert_eq!(["Searched", "fetched"].map(|it| cluster.times_sent(it)), [7, 34]);
    });
}

#[test]
fn a_dry_run_through_another_node_examines_several_pages_per_request() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        leader.succeed("EWRITE * EVENT expiring E PAYLOAD ab EVENT expiring E PAYLOAD cd").await;
        // One page adds up the sizes, and another one counts the events. Each of the two partitions takes one request.
        let estimate = other.succeed("ERETAIN SET expiring BYTES 2 DRYRUN").await;
        assert_eq!((estimate.int("events"), cluster.times_sent("expiring")), (1, 2));
    });
}

/// Runs `read` through a follower that has missed `changes`, and trims the stream `a` after each of the read's requests
/// to the leader in turn. Returns the distinct pages as their sequences and their counts of trimmed events.
fn pages_during_a_trim(changes: &[&str], read: &str) -> Vec<(Vec<i64>, u64)> {
    let mut pages = Vec::new();
    for requests in 0..5 {
        SimCluster::run(Setup::Replicated, async |cluster, mut leader, _| {
            leader.succeed(read).await; // enables the feature flags that the read needs
            cluster.stop_replication();
            for change in changes {
                leader.succeed(change).await;
            }
            let mut reader = cluster.follower.begin(read).await;
            cluster.sleep(READ_WAIT * requests + READ_WAIT / 2).await;
            leader.succeed("ETRIM a BEFORE 1").await;
            let page = reader.reply().await;
            let fields = items(&page);
            let trimmed = fields.chunks(2).find(|it| text(&it[0]) == "trimmed");
            pages.push((sequences(&page), trimmed.map_or(0, |it| it[1].number().unwrap())));
        });
    }
    pages.dedup();
    pages
}

#[test]
fn an_ordered_read_to_the_end_either_returns_or_counts_an_event_that_is_being_trimmed() {
    let changes = ["EWRITE * KEY a EVENT a E EVENT b E EVENT c E", "ETRIM b BEFORE 1 KEY a"];
    assert_eq!(
        pages_during_a_trim(&changes, "EALL 0 ORDERED NAME E"),
        [(vec![2], 2), (vec![0, 2], 1)]
    );
}

#[test]
fn a_whole_read_either_returns_or_counts_the_first_event_that_is_being_trimmed() {
    let changes = ["EAPPEND a E", "EWRITE * KEY a EVENT b E EVENT b E"];
    assert_eq!(
        pages_during_a_trim(&changes, "EREAD KEY a FROM 0 WHOLE COUNT 2"),
        [(vec![1, 2], 1), (vec![0], 0)]
    );
}
