//! Reads through a node whose replica lags or is missing.

use std::time::Duration;

use sierradb_io::sim::Fault;
use sierradb_protocol::{Refusal, Value};

use super::cluster::{READ_WAIT, Setup, SimCluster};
use super::{error_text, sequences};
use crate::resp::{Fields, get};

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
