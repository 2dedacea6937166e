//! A cluster in which the disk of the leader stalls.

use std::cell::Cell;
use std::time::Duration;

use sierradb_cluster::Node;
use sierradb_io::NodeId;
use sierradb_io::sim::{Fault, SimConfig};
use sim::lane::replica::NodeEnv;

use crate::fixtures::{options, run_to, spec};
use crate::full::append;

const PAYLOAD_BYTES: usize = 10_000;

/// Repeats an old append on a leader with a stalled disk. The leader must read the stored event, and writes nothing.
async fn repeat_append(env: NodeEnv, done: &Cell<u64>) {
    let (io, mut options) = (env.io.clone(), options(&env, 0));
    options.database.cache_capacity_bytes = 0;
    let node = Node::start(io.clone(), env.link.clone(), options).await.expect("it starts");
    if node.id() == NodeId(1) {
        io.sleep(Duration::from_secs(5)).await;
        assert!(node.transfer_leadership(0, node.id()).await, "it leads");
        for number in 0..60 {
            append(&node, &io, number, PAYLOAD_BYTES).await.expect("the disks are healthy");
        }
        io.sleep(Duration::from_secs(1)).await;
        let machine = env.machines.first().expect("its machine");
        machine.inject(Fault::Stall(Duration::from_secs(6)));

        let repeated = append(&node, &io, 0, PAYLOAD_BYTES);
        drop(io.timeout(Duration::from_secs(3), repeated).await);

        assert_ne!(node.leader(0).map(|(leader, _)| leader), Some(node.id()));
        done.set(1);
    }
    env.stop.cancelled().await;
}

#[test]
fn leader_is_replaced_if_its_stalled_disk_blocks_only_lookups() {
    let has_no_page_cache = |seed: &u64| SimConfig::swarm(*seed).cache_miss_permille == 1_000;
    run_to(&spec((0..100).find(has_no_page_cache).unwrap()), 1, repeat_append);
}
