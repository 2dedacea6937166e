//! A cluster in which the disk of one node is full.

use std::cell::Cell;
use std::time::Duration;

use sierradb::internal::Arrival;
use sierradb::{AppendError, AppendResult, PartitionId, ReadRange, Transaction};
use sierradb_cluster::Node;
use sierradb_io::sim::{Fault, search_size};
use sierradb_io::{Io, NodeId};
use sim::lane::replica::{NodeEnv, ReplicaSpec};
use uuid::Uuid;

use crate::fixtures::{new_event, options, run_to, spec};

pub(crate) const PARTITION: PartitionId = PartitionId::new(0);
const EVENTS: u64 = 200;

/// The time allowed for reading all events once the node knows that its disk is full.
const SOON: Duration = Duration::from_millis(500);

pub(crate) async fn append(
    node: &Node,
    io: &Io,
    number: u64,
    len: usize,
) -> Result<AppendResult, AppendError> {
    let event = new_event(Uuid::from_u64_pair(1, number + 1), "orders", len);
    let key = Uuid::from_u128(1);
    let transaction = Transaction::new(key, key, vec![event]).expect("a valid transaction");
    let arrival = Arrival { now: io.clock().now(), wall_ns: io.clock().wall_ns() };
    node.begin_append(transaction, arrival).await
}

/// Reads the whole partition through `node`, and returns the event count and the elapsed time.
async fn count(node: &Node, io: &Io) -> (u64, Duration) {
    let begun = io.clock().now();
    let mut next = 0;
    loop {
        let range = ReadRange::from(next, 1_000);
        let batch = node.read_partition(PARTITION, range).await.expect("it is readable");
        next += batch.events.len() as u64;
        if !batch.has_more {
            return (next, io.clock().now().since(begun));
        }
    }
}

/// Fills the disk of node 1 while node 2 appends, and reads all events through node 1.
async fn course(env: NodeEnv, appended: &Cell<u64>, done: &Cell<u64>) {
    let (io, own) = (env.io.clone(), env.link.local().0);
    let node =
        Node::start(io.clone(), env.link.clone(), options(&env, 0)).await.expect("it starts");
    if own == 2 {
        for number in 0..EVENTS {
            append(&node, &io, number, 10_000).await.expect("the others have room");
            appended.set(number + 1);
            io.sleep(Duration::from_millis(10)).await;
        }
    }
    if own != 1 {
        return env.stop.cancelled().await;
    }
    let machine = env.machines.first().expect("its machine");
    let feed = node.database().watch_all();
    let _remote = node.watch_partitions(std::iter::once(PARTITION));
    feed.until(|feed| feed.watermark(PARTITION) >= EVENTS / 10).await;
    machine.inject(Fault::Fill { free_bytes: 0 });
    while machine.mark_hits("replica.behind") == 0 {
        io.sleep(Duration::from_millis(10)).await;
    }
    // Subscribers must be woken for events that only the other nodes have stored.
    let (told, begun) = (appended.get() + 20, io.clock().now());
    feed.until(|feed| feed.watermark(PARTITION) >= told).await;
    let waited = io.clock().now().since(begun);
    assert!(appended.get() <= told + 10, "told of {told} after {waited:?}: {}", appended.get());
    feed.until(|feed| feed.watermark(PARTITION) == EVENTS).await;
    let (events, took) = count(&node, &io).await;
    assert!(events == EVENTS && took < SOON, "{events} events after {took:?}");
    assert!(!node.database().is_caught_up(PARTITION), "they come from others");
    let begun = io.clock().now();
    node.close().await;
    let took = io.clock().now().since(begun);
    assert!(took < Duration::from_secs(2), "closed after {took:?}");
    drop(node);

    machine.inject(Fault::Free);
    let node =
        Node::start(io.clone(), env.link.clone(), options(&env, 0)).await.expect("it starts");
    while !node.database().is_caught_up(PARTITION) || count(&node, &io).await.0 < EVENTS {
        io.sleep(Duration::from_millis(10)).await;
    }
    done.set(1);
    env.stop.cancelled().await;
}

/// Appends through node 2 while the leader, node 1, has a nearly full disk and the last node is paused.
async fn succession(env: NodeEnv, ctx: &Cell<u64>) {
    let (io, own) = (env.io.clone(), env.link.local().0);
    let node = Node::start(io.clone(), env.link.clone(), options(&env, 1 << 20)).await;
    let node = node.expect("it starts");
    if own == 1 {
        assert!(node.transfer_leadership(0, NodeId(1)).await, "it leads");
        env.machines.last().expect("its machine").pause();
        let own_machine = env.machines.first().expect("its machine");
        own_machine.inject(Fault::Fill { free_bytes: 1 << 19 });
        io.sleep(Duration::from_secs(1)).await;
        ctx.set(1);
    }
    if own == 2 {
        while ctx.get() == 0 {
            io.sleep(Duration::from_millis(10)).await;
        }
        let begun = io.clock().now();
        while let Err(error) = append(&node, &io, 1, 10).await {
            let waited = io.clock().now().since(begun);
            assert!(waited < Duration::from_secs(5), "{error} after {waited:?}");
            io.sleep(Duration::from_millis(10)).await;
        }
        ctx.set(2);
    }
    env.stop.cancelled().await;
}

#[test]
fn leader_with_a_full_disk_transfers_leadership_to_a_reachable_node() {
    for seed in 0..search_size(1, 5) {
        run_to(&ReplicaSpec { faults_ms: 15_000, ..spec(seed) }, 2, succession);
    }
}

#[test]
fn a_node_with_a_full_disk_reads_from_peers_and_shuts_down_promptly() {
    for seed in 0..5 {
        let appended = Cell::new(0);
        run_to(&spec(seed), 1, async |env, done| course(env, &appended, done).await);
    }
}
