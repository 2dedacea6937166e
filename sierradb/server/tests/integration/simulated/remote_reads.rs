//! Local reads, prefetching, and replies that wait for a full link.

use std::time::Duration;

use sierradb_protocol::Value;
use uuid::Uuid;

use super::SimClient;
use super::cluster::{Setup, SimCluster};
use crate::resp::{Fields, items};

const MOMENT: Duration = Duration::from_millis(100);

fn key(partition: u128) -> Uuid {
    Uuid::from_u128(partition << 46)
}

async fn append(client: &mut SimClient, stream: &str, partition: u128) {
    client.succeed(&format!("EAPPEND {stream} E PARTITION_KEY {}", key(partition))).await;
}

#[test]
fn a_replica_that_is_cut_off_serves_local_reads_for_only_a_second() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        follower.succeed("READONLY").await;
        cluster.sleep(Duration::from_secs(3)).await;
        cluster.stop_replication();
        leader.succeed("EAPPEND s E").await;
        assert_eq!(follower.succeed("ESVER s").await, Value::Null);
        assert_eq!(follower.succeed("EALL 0").await.list("events"), []);
        cluster.sleep(Duration::from_secs(1)).await;
        assert_eq!(follower.succeed("ESVER s").await, Value::Integer(0));
    });
}

#[test]
fn a_local_read_does_not_go_back_after_a_read_that_another_node_has_answered() {
    for undo in ["READWRITE", "RESET"] {
        SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
            follower.succeed("READONLY").await;
            cluster.stop_replication();
            leader.succeed("EAPPEND s E").await;
            for mode in [undo, "READONLY"] {
                follower.succeed(mode).await;
                assert_eq!(follower.succeed("ESVER s").await, Value::Integer(0), "{mode}");
            }
        });
    }
}

#[test]
fn readonly_does_not_apply_to_ordered_reads_write_ids_or_the_check_of_a_position() {
    for (request, events) in [
        ("EALL 0 ORDERED", 1),
        ("EWRITTEN w KEY s", 1),
        ("EALL #", 0),
        ("EREAD KEY s FROM 1 REV", 1),
    ] {
        SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
            follower.succeed("EALL 0 ORDERED").await;
            follower.succeed("READONLY").await;
            cluster.stop_replication();
            leader.succeed("EWRITE w EVENT s E").await;
            let cursor = leader.succeed("EALL 0").await.string("cursor");
            let reply = follower.succeed(&request.replace('#', &cursor)).await;
            assert_eq!(reply.list("events").len(), events, "{request}");
        });
    }
}

#[test]
fn pages_of_prefetched_streams_keep_their_count_and_lose_no_event() {
    SimCluster::run(Setup::OneReplica, async |_, mut leader, mut other| {
        for stream in ["a", "b", "b", "b", "c", "c", "c"] {
            leader.succeed(&format!("EAPPEND {stream} E")).await;
        }
        let page = other.succeed("EREAD STREAMS a b c FROM 0 COUNT 5").await;
        assert_eq!(page.list("events").len(), 5);
        let next = crate::resp::get(&page, "next");
        assert_eq!(["a", "b", "c"].map(|it| next.int(it)), [1, 3, 1]);
    });
}

#[test]
fn a_subscriber_gets_an_event_that_arrives_after_its_stream_was_prefetched() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for (stream, partition) in [("a", 0), ("b", 0), ("b", 0), ("c", 1)] {
            append(&mut leader, stream, partition).await;
        }
        other.succeed("HELLO 3").await;
        let [zero, one] = [0, 1].map(key);
        let streams =
            format!("a PARTITION_KEY {zero} b PARTITION_KEY {zero} c PARTITION_KEY {one}");
        let id =
            crate::resp::text(&other.succeed(&format!("ESUB {streams} FROM 0 WINDOW 3")).await);
        cluster.sleep(MOMENT).await;
        append(&mut leader, "c", 1).await;
        cluster.sleep(MOMENT).await;
        other.raw(format!("EACK {id} 2\r\n")).await;
        let mut streams = String::new();
        while let Some(frame) = cluster.leader.io.timeout(MOMENT, other.reply()).await {
            if let Value::Push(_) = frame
                && let Some(event @ Value::Map(_)) = items(&frame).last()
            {
                streams += &event.string("stream_id");
            }
        }
        assert_eq!(streams, "abbcc");
    });
}

#[test]
fn a_reply_waits_for_a_full_link_and_is_dropped_only_after_its_timeout() {
    for (full_for, is_dropped) in [(MOMENT, false), (Duration::from_millis(2_500), true)] {
        SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
            leader.succeed("EAPPEND s E").await;
            other.raw("ESVER s\r\n").await;
            cluster.fill_links(full_for).await;
            assert_eq!(other.reply().await == Value::Integer(0), !is_dropped);
            assert_eq!(leader.counter("stats", "total_dropped_replies").await > 0, is_dropped);
        });
    }
}
