//! Where a cluster places its leaders and replicas, and what it warns about.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::cluster::{Setup, SimCluster};
use super::nodes::SimNodes;
use crate::resp::{Fields, ok, request, text};

async fn led_buckets(nodes: &SimNodes, index: usize) -> usize {
    nodes.call(index, "HELLO 3 LAYOUT").await.list("leads").len()
}

async fn warnings(nodes: &SimNodes) -> String {
    nodes.call(0, "ECLUSTER STATUS").await.list("warnings").iter().map(text).collect()
}

#[test]
fn a_starved_node_leads_no_bucket_until_it_has_recovered() {
    SimNodes::run(&["bucket.count = 6\npartition.count = 6"; 3], async |nodes| {
        assert_eq!(led_buckets(nodes, 1).await, 2);
        for round in 0..150 {
            nodes.hosts[1].pause();
            nodes.sleep_ms(500).await;
            nodes.hosts[1].resume();
            nodes.sleep_ms(100).await;
            assert!(round < 10 || led_buckets(nodes, 1).await == 0, "round {round}");
        }
        nodes.sleep_ms(120_000).await;
        assert_eq!(led_buckets(nodes, 1).await, 2);
    });
}

#[test]
fn a_cluster_warns_only_if_it_has_more_nodes_than_buckets() {
    for count in [4, 5] {
        SimNodes::run(&vec!["bucket.count = 4"; count], async |nodes| {
            let text = warnings(nodes).await;
            assert_eq!(text.contains("--buckets"), count == 5, "{text}");
        });
    }
}

#[test]
fn a_cluster_names_the_nodes_without_a_zone_and_the_zones_that_it_depends_on() {
    for (zones, expected) in [
        ("abc", ""),
        (
            "a-c",
            "no zone is known for node 1, so placement ignores all zones: start each node with node.zone",
        ),
        ("aab", "the loss of zone a would stop bucket 0: run active nodes in at least three zones"),
    ] {
        let setting =
            |zone| if zone == '-' { String::new() } else { format!("node.zone = '{zone}'") };
        let settings =
            Vec::from_iter(zones.chars().map(|it| format!("bucket.count = 1\n{}", setting(it))));
        SimNodes::run(&settings, async |nodes| assert_eq!(warnings(nodes).await, expected));
    }
}

#[test]
fn a_cluster_names_a_zone_while_all_of_its_nodes_are_down() {
    SimNodes::run(&["a", "b", "c", "b"].map(|it| format!("node.zone = '{it}'")), async |nodes| {
        nodes.sleep_ms(30_000).await;
        nodes.stop(1).await;
        nodes.sleep_ms(5_000).await;
        assert_eq!(warnings(nodes).await, "");
        nodes.stop(3).await;
        nodes.sleep_ms(5_000).await;
        let text = warnings(nodes).await;
        assert!(text.starts_with("zone b is down: start or reconnect nodes 1 and 3"), "{text}");
        nodes.start_again(1).await;
        nodes.sleep_ms(5_000).await;
        assert_eq!(warnings(nodes).await, "");
    });
}

#[test]
fn a_leader_that_stops_hands_over_to_a_voter_that_is_up() {
    for down in 2..5 {
        SimNodes::run(&["bucket.count = 1\nreplication.factor = 5"; 5], async |nodes| {
            nodes.call(0, "ECLUSTER TRANSFER 0 0").await;
            nodes.sleep_ms(1_000).await;
            nodes.stop(down).await;
            nodes.sleep_ms(1_000).await;
            let began = nodes.io.clock().now();
            nodes.stop(0).await;
            nodes.call(1, "EAPPEND s E").await;
            assert!(nodes.io.clock().now().since(began).as_millis() < 500);
        });
    }
}

#[test]
fn a_node_asks_for_the_leaders_of_peers_that_send_no_reports() {
    SimNodes::run(&["bucket.count = 1\nreplication.factor = 1"; 2], async |nodes| {
        let other = 1 - nodes.holders(0).await[0];
        nodes.net.drops_reports.store(true, Ordering::Relaxed);
        nodes.stop(other).await;
        nodes.start_again(other).await;
        nodes.sleep_ms(5_000).await;
        assert_eq!(nodes.connect(other).await.counter("consensus", "unavailable_buckets").await, 0);
    });
}

#[test]
fn a_node_copies_four_buckets_at_once() {
    let settings = "bucket.count = 12
                    partition.count = 12
                    replication = { factor = 1, copy_bytes_per_second = 1048576 }";
    SimNodes::run(&[settings; 2], async |nodes| {
        let mut client = nodes.connect(0).await;
        client.succeed("ECLUSTER DRAIN 1").await;
        nodes.sleep_ms(30_000).await;
        let payload = vec![b'x'; 300_000];
        for partition in (0..12_u128).cycle().take(12 * 12) {
            let key = uuid::Uuid::from_u128(partition << 46).to_string();
            client
                .raw(request(&[
                    b"EAPPEND",
                    format!("s{partition}").as_bytes(),
                    b"E",
                    b"PARTITION_KEY",
                    key.as_bytes(),
                    b"PAYLOAD",
                    &payload,
                ]))
                .await;
            client.reply().await.int("stream_version");
        }
        let replicas =
            || nodes.hosts[1].files().iter().filter(|it| it.0.ends_with("state")).count();
        assert_eq!(replicas(), 0);
        client.succeed("ECLUSTER KEEP 1").await;
        nodes.sleep_ms(2_500).await;
        assert_eq!(replicas(), 4);
        nodes.sleep_ms(20_000).await;
        assert!(replicas() >= 6);
    });
}

#[test]
fn a_node_waits_for_a_slow_majority_to_name_its_leader() {
    SimCluster::run(Setup::OneReplica, async |cluster, mut leader, mut other| {
        let holder = leader.succeed("ECLUSTER STATUS").await.int("node_id");
        other.raw(format!("ECLUSTER TRANSFER 0 {holder}\r\n")).await;
        cluster.fill_links(Duration::from_millis(1_500)).await;
        assert_eq!(cluster.leader.within(10, other.reply()).await, ok());
    });
}
