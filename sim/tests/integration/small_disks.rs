//! Tests clusters whose disks are too small for the log until it is trimmed and compacted.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use sierradb::internal::removal::{Removal, Targets};
use sierradb::internal::{Arrival, Feature};
use sierradb::{AppendError, ExpectedVersion};
use sierradb_cluster::Node;
use sierradb_io::sim::{Fault, search_size};
use sierradb_io::{Io, NodeId};
use sim::lane::replica::{NodeEnv, ReplicaSpec};

use crate::fixtures::{options, run_to, spec};
use crate::full::{PARTITION, append};

const RESERVE_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 2 << 20;
const PAYLOAD_BYTES: usize = 10_000;

/// The number of events to append. Together they are twice the size of a small disk.
const EVENTS: u64 = 400;

const POLL: Duration = Duration::from_millis(100);

/// Starts a node. The first `small` nodes get small disks.
async fn start(env: &NodeEnv, small: u32) -> Node {
    let own = env.link.local().0;
    let node = Node::start(env.io.clone(), env.link.clone(), options(env, RESERVE_BYTES)).await;
    // Shrink the disk only after the fault phase, because the end of that phase restores the free space of all disks.
    env.calm.cancelled().await;
    if own <= small {
        let machine = env.machines.get(own as usize - 1).expect("each node has a machine");
        machine.inject(Fault::Fill { free_bytes: DISK_BYTES });
    }
    node.expect("it starts")
}

/// Appends until there are [`EVENTS`] events or the disks are full, and returns their number.
async fn fill(node: &Node, io: &Io) -> u64 {
    while node.enable_feature(Feature::Trim).await.is_err() {
        io.sleep(POLL).await;
    }
    let mut stored = 0;
    while stored < EVENTS {
        match append(node, io, stored, PAYLOAD_BYTES).await {
            Ok(_) => stored += 1,
            Err(AppendError::DiskFull { .. }) => break,
            Err(_) => io.sleep(POLL).await,
        }
    }
    stored
}

/// Irreversibly trims the first `count` events, by committing the same internal log records that a retention rule
/// would.
async fn expire(node: &Node, io: &Io, count: u64) {
    let trim = Removal::Trim(Targets { partition: PARTITION, sequences: (0..count).collect() });
    for removal in [trim, Removal::Elapsed { elapsed_ms: 0, grace_ms: 0 }] {
        let note = || node.database().removal_note(0, &removal, Bytes::new(), ExpectedVersion::Any);
        while node.begin_append(note(), Arrival::now(io)).await.is_err() {
            io.sleep(POLL).await;
        }
    }
}

async fn until_caught_up(node: &Node, io: &Io) {
    while !node.caught_up_voters(0).await.values().all(|it| *it) {
        io.sleep(POLL).await;
    }
}

async fn one_small_disk(env: NodeEnv, ctx: &Cell<u64>) {
    let (node, io) = (start(&env, 1).await, &env.io);
    if env.link.local().0 == 2 {
        assert_eq!(fill(&node, io).await, EVENTS, "two nodes have room");
        ctx.set(1);
        while node.stuck_buckets(NodeId(1)) != [0] {
            io.sleep(POLL).await;
        }
        let machine = env.machines.first().expect("each node has a machine");
        assert_eq!(machine.mark_hits("space.reserve_used"), 0, "the bucket does not need it");
        ctx.set(2);
        expire(&node, io, EVENTS).await;
        until_caught_up(&node, io).await;
        ctx.set(DONE);
    }
    env.stop.cancelled().await;
}

async fn no_majority_with_room(env: NodeEnv, small: u32, ctx: &Cell<u64>) {
    let (node, io) = (start(&env, small).await, &env.io);
    if env.link.local().0 == 3 {
        let stored = fill(&node, io).await;
        assert!(stored < EVENTS, "the disks are too small");
        ctx.set(1);
        expire(&node, io, stored).await;
        ctx.set(2);
        while append(&node, io, EVENTS, PAYLOAD_BYTES).await.is_err() {
            io.sleep(POLL).await;
        }
        until_caught_up(&node, io).await;
        ctx.set(DONE);
    }
    env.stop.cancelled().await;
}

const DONE: u64 = 3;

fn check(scenario: impl AsyncFn(NodeEnv, &Cell<u64>)) {
    for seed in 0..search_size(1, 5) {
        run_to(&ReplicaSpec { quiet_ms: 60_000, ..spec(seed) }, DONE, &scenario);
    }
}

#[test]
fn replica_low_on_disk_space_pauses_replication_and_catches_up_after_a_trim() {
    check(one_small_disk);
}

#[test]
fn appends_resume_after_a_trim_when_most_or_all_cluster_disks_are_full() {
    for small in [2, 3] {
        check(async |env, ctx| no_majority_with_room(env, small, ctx).await);
    }
}
