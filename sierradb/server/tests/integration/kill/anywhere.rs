//! Tests multi-partition reads and channels through every node of a cluster, including nodes without a replica of the
//! data.

use std::collections::BTreeSet;

use crate::kill::cluster::Cluster;
use crate::kill::raw::{Connection, Reply};

const STREAMS: i64 = 20;

fn call(connection: &mut Connection, line: &str) -> Reply {
    let reply = connection.ask(line);
    assert!(reply.is_ok(), "{line}: {reply:?}");
    reply
}

fn ids(events: &[Reply]) -> BTreeSet<String> {
    events.iter().map(|event| event.text("event_id")).collect()
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn every_node_returns_the_events_that_any_node_acknowledged() {
    for factor in ["1", "3"] {
        let mut cluster = Cluster::with(&[("SIERRA_REPLICATION_FACTOR", factor)]);
        let mut nodes: Vec<_> =
            cluster.addrs().into_iter().map(|addr| Connection::open(addr).unwrap()).collect();
        for node in 0..3 {
            cluster.wait_until(node, "ECLUSTER STATUS", |it| it.number("nodes_up") == 3);
        }
        let mut listeners: Vec<_> =
            cluster.addrs().into_iter().map(|addr| Connection::open(addr).unwrap()).collect();
        for listener in &mut listeners {
            call(listener, "SUBSCRIBE es:all?from=0");
        }
        let mut stored = BTreeSet::new();
        for round in 0..3 {
            for stream in 0..STREAMS {
                let writer = usize::try_from((round + stream) % 3).unwrap();
                let line = format!("EAPPEND s{stream} E TIMESTAMP {}", 10 * round);
                stored.insert(call(&mut nodes[writer], &line).text("event_id"));
            }
            // An append that one node has acknowledged is immediately visible through the others.
            for node in &mut nodes {
                let read = call(node, "EREAD PARTITIONS * COUNT 1000");
                assert_eq!(ids(read.list("events")), stored);
                let page = call(node, "EALL 0 COUNT 1000");
                assert_eq!(
                    (ids(page.list("events")), page.number("has_more")),
                    (stored.clone(), 0)
                );
            }
        }
        for node in &mut nodes {
            let streams = call(node, "ESTREAMS 0 COUNT 1000");
            assert_eq!(streams.list("streams").len(), usize::try_from(STREAMS).unwrap());
            let last = call(node, "ESCAN s7 + - COUNT 1");
            assert_eq!(last.list("events")[0].number("stream_version"), 2);
            assert_eq!(call(node, "ESINFO s7").number("last_timestamp"), 20);
            assert_eq!(call(node, "ESEEK s7 TIME 5"), Reply::Number(1));
        }
        for listener in &mut listeners {
            let mut heard = BTreeSet::new();
            while heard.len() < stored.len() {
                let Reply::List(parts) = listener.read().unwrap() else { panic!("a message") };
                let Some(Reply::Text(payload)) = parts.get(2) else { panic!("{parts:?}") };
                let event: serde_json::Value = serde_json::from_slice(payload).unwrap();
                let id = event["event_id"].as_str().unwrap().to_owned();
                assert!(heard.insert(id), "an event came twice");
            }
            assert_eq!(heard, stored);
        }
    }
}
