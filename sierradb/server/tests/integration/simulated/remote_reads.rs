//! Local reads, prefetching, and replies that wait for a full link.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_protocol::Value;
use uuid::Uuid;

use super::SimClient;
use super::cluster::{Setup, SimCluster};
use super::nodes::SimNodes;
use crate::resp::{Fields, items, request, text};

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
        let id = text(&other.succeed(&format!("ESUB {streams} FROM 0 WINDOW 3")).await);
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

#[test]
fn a_lookup_in_all_buckets_transfers_the_event_once() {
    SimNodes::run(&["bucket.count = 8\nreplication.factor = 1"; 2], async |nodes| {
        let (holder, id) = (nodes.holders(0).await[0], key(7));
        nodes
            .call(
                holder,
                &format!("EAPPEND s E PARTITION_KEY {} EVENT_ID {id} PAYLOAD singular", key(0)),
            )
            .await;
        assert_eq!(
            nodes.call(1 - holder, &format!("EGET {id}")).await.string("payload"),
            "singular"
        );
        assert_eq!(nodes.net.times_sent("singular"), 1);
    });
}

#[test]
fn subscribers_and_local_reads_cause_messages_only_while_their_client_is_connected() {
    for (factor, request) in [(1, "EPSUB *"), (3, "READONLY")] {
        let settings = format!("bucket.count = 1\nreplication.factor = {factor}");
        SimNodes::run(&[&settings; 3], async |nodes| {
            let messages = async || {
                nodes.sleep_ms(3_000).await;
                nodes.net.messages.store(0, Ordering::Relaxed);
                nodes.sleep_ms(20_000).await;
                nodes.net.messages.load(Ordering::Relaxed)
            };
            let before = messages().await;
            let mut client = nodes.connect((nodes.holders(0).await[0] + 1) % 3).await;
            client.succeed("HELLO 3").await;
            client.succeed(request).await;
            let during = messages().await;
            drop(client);
            let after = messages().await;
            assert!(during > before.max(after) + 20, "{request}: {before}, {during}, {after}");
        });
    }
}

#[test]
fn a_subscriber_learns_at_once_that_it_starts_beyond_the_end_of_a_remote_partition() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        other.succeed("HELLO 3").await;
        other.succeed("EPSUB * FROM MAP 0=5 1=0 PUSH event").await;
        let frame = cluster.leader.io.timeout(MOMENT, other.reply()).await.unwrap();
        assert_eq!(text(&items(&frame)[0]), "ahead");
        append(&mut leader, "s", 1).await;
        assert_eq!(text(&items(&other.reply().await)[0]), "event");
        assert_eq!(cluster.leader.io.timeout(MOMENT, other.reply()).await, None);
    });
}

#[test]
fn a_page_counts_only_the_trimmed_events_in_its_part_of_a_prefetched_batch() {
    SimCluster::run(Setup::OneReplica, async |_, mut leader, mut other| {
        for (stream, partition) in [("a", 0), ("b", 1)] {
            for suffix in ["", "", "", "-trimmed", ""] {
                append(&mut leader, &format!("{stream}{suffix}"), partition).await;
            }
            leader
                .succeed(&format!(
                    "ETRIM {stream}-trimmed BEFORE 1 PARTITION_KEY {}",
                    key(partition)
                ))
                .await;
        }
        for limit in (1..=8)
            .map(|it| format!("COUNT {it}"))
            .chain((1..1_300).step_by(100).map(|it| format!("COUNT 5000 BYTES {it}")))
        {
            let request = format!("EREAD PARTITIONS * FROM 0 {limit}");
            assert_eq!(other.succeed(&request).await, leader.succeed(&request).await, "{request}");
        }
    });
}

#[test]
fn a_prefetched_event_is_transferred_once() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for stream in ["a", "b", "c", "d", "d"] {
            leader.succeed(&format!("EAPPEND {stream} E PAYLOAD content")).await;
        }
        let page = other.succeed("EREAD STREAMS a b c d FROM 0 COUNT 100").await;
        assert_eq!((page.list("events").len(), cluster.times_sent("content")), (5, 5));
    });
}

#[test]
fn a_prefetch_ends_with_the_subscriber_that_waits_for_it() {
    let settings = "bucket.count = 8\npartition.count = 8\nreplication.factor = 1";
    SimNodes::run(&[settings; 2], async |nodes| {
        let local = nodes.holders(0).await[0];
        let (remote, mut partition) = (1 - local, 1u8);
        while nodes.holders(partition.into()).await != [remote] {
            partition += 1;
        }
        let prefetches = || nodes.hosts[local].task_counts()["prefetch"].live;
        let mut client = nodes.connect(local).await;
        append(&mut client, "a", 0).await;
        append(&mut client, "b", partition.into()).await;
        client.succeed("EREAD PARTITIONS * FROM LATEST").await;
        client.succeed("HELLO 3").await;
        let streams =
            format!("a PARTITION_KEY {} b PARTITION_KEY {}", key(0), key(partition.into()));
        let subscribe_and_reset = async {
            client.succeed(&format!("ESUB {streams} FROM 0")).await;
            nodes.sleep_ms(20).await;
            assert_eq!(prefetches(), 1);
            client.raw("RESET\r\n").await;
            nodes.sleep_ms(20).await;
            assert_eq!(prefetches(), 0);
        };
        nodes.net.fill_links(remote, subscribe_and_reset).await;
    });
}

#[test]
fn a_subscriber_requests_later_streams_before_the_first_one_has_arrived() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for stream in ["first", "second", "third"] {
            leader.succeed(&format!("EAPPEND {stream} E")).await;
        }
        other.succeed("EREAD PARTITIONS * FROM LATEST").await;
        other.raw("HELLO 3\r\nESUB first second third FROM 0\r\n").await;
        cluster.fill_links(MOMENT).await;
        assert_eq!(["first", "second", "third"].map(|it| cluster.times_sent(it)), [1; 3]);
    });
}

#[test]
fn a_subscriber_learns_that_it_starts_beyond_the_end_of_a_bucket_that_has_moved_here() {
    SimNodes::run(&["bucket.count = 1\nreplication.factor = 1"; 2], async |nodes| {
        let holder = nodes.holders(0).await[0];
        nodes.call(0, &format!("ECLUSTER DRAIN {holder}")).await;
        nodes.sleep_ms(10_000).await;
        let mut client = nodes.connect(1 - holder).await;
        client.succeed("HELLO 3").await;
        client.succeed("EPSUB 0 FROM 5 PUSH event").await;
        let frame = nodes.io.timeout(MOMENT, client.reply()).await.unwrap();
        assert_eq!(text(&items(&frame)[0]), "ahead");
    });
}

#[test]
fn a_group_read_does_not_wait_for_a_frozen_node_that_leads_nothing() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, _| {
        leader.succeed("EGROUP CREATE g FROM 0").await;
        cluster.follower.host.pause();
        cluster.leader.within(100, leader.succeed("EGROUP READ g w")).await;
    });
}

#[test]
fn a_full_page_reads_no_further_event_of_a_remote_stream() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for payload in ["wanted", "unwanted"] {
            leader.succeed(&format!("EAPPEND s E PAYLOAD {payload}")).await;
        }
        let page = other.succeed("EREAD STREAMS s FROM 0 COUNT 1").await;
        assert_eq!((page.list("events").len(), cluster.times_sent("unwanted")), (1, 0));
    });
}

#[test]
fn a_subscriber_learns_of_events_from_a_follower_while_the_leader_cannot_reply() {
    SimNodes::run(&["bucket.count = 1\nreplication.factor = 3"; 4], async |nodes| {
        let holders = nodes.holders(0).await;
        let leader = nodes.call(0, "ECLUSTER WHERE 0").await.int("leader");
        let leader = usize::try_from(leader).unwrap();
        let mut client = nodes.connect((0..4).find(|it| !holders.contains(it)).unwrap()).await;
        client.succeed("HELLO 3").await;
        client.succeed("EPSUB 0 FROM 0 PUSH event").await;
        nodes.sleep_ms(500).await;
        *nodes.net.drops_watermarks_of.lock().unwrap() = Some(leader);
        append(&mut nodes.connect(leader).await, "s", 0).await;
        let frame = nodes.io.timeout(Duration::from_secs(20), client.reply()).await;
        assert_eq!(text(&items(&frame.unwrap())[0]), "event");
    });
}

#[test]
fn a_listing_by_prefix_includes_trimmed_streams_and_transfers_no_others() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        for stream in ["rare-1", "common-1", "rare-2", "rare-2"] {
            leader.succeed(&format!("EAPPEND {stream} E")).await;
        }
        leader.succeed("ETRIM rare-1 BEFORE 1").await;
        for client in [&mut leader, &mut other] {
            assert_eq!(client.succeed("ESTREAMS 0 PREFIX ra").await.list("streams").len(), 2);
        }
        assert_eq!(cluster.times_sent("common"), 0);
    });
}

#[test]
fn a_listing_by_prefix_ends_its_page_after_scanning_256_mib() {
    SimCluster::run(Setup::OneReplica, async |_, mut leader, mut other| {
        // The last stream of partition 0 exceeds the limit.
        let (key, payload) = (key(0).to_string(), "x".repeat(512 << 10));
        for nth in 0..512 {
            let stream = format!("blob-{nth}");
            let words = ["EAPPEND", &stream, "E", "PARTITION_KEY", &key, "PAYLOAD", &payload];
            leader.raw(&request(&words.map(str::as_bytes))).await;
            assert_eq!(leader.reply().await.int("stream_version"), 0);
        }
        append(&mut leader, "blob-last", 1).await;
        for client in [&mut leader, &mut other] {
            let mut cursor = "0".to_owned();
            for streams in [512, 1] {
                let page =
                    client.succeed(&format!("ESTREAMS {cursor} PREFIX blob- COUNT 1000")).await;
                assert_eq!(page.list("streams").len(), streams);
                cursor = page.string("cursor");
            }
        }
    });
}

#[test]
fn a_listing_of_several_batches_does_not_stop_at_the_end_of_a_lagging_replica() {
    SimCluster::run(Setup::Replicated, async |cluster, mut leader, mut follower| {
        for _ in 0..90 {
            leader.succeed(&format!("EMAPPEND {}{}", key(0), " s-1 E".repeat(100))).await;
        }
        assert_eq!(follower.succeed("ESTREAMS 0 PREFIX s-").await.list("streams").len(), 1);
        cluster.stop_replication();
        append(&mut leader, "s-2", 0).await;
        assert_eq!(follower.succeed("ESTREAMS 0 PREFIX s-").await.list("streams").len(), 2);
    });
}
