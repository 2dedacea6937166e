//! Tests appends that arrive before a new cluster has elected a leader.

use std::cell::Cell;
use std::time::Duration;

use sierradb::internal::Arrival;
use sierradb::{DatabaseOptions, PendingAppend, Transaction};
use sierradb_cluster::Node;
use sierradb_io::sim::search_size;
use sim::lane::replica::{NodeEnv, ReplicaSpec};
use uuid::Uuid;

use crate::fixtures::{new_event, node_options, run_to, small, spec};

/// The number of appends per node. They are sent one per millisecond, so some arrive just before the first leader is
/// ready and others just after.
const APPENDS: u64 = 2_500;

fn append(node: &Node, env: &NodeEnv, number: u64) -> PendingAppend {
    let id = Uuid::from_u64_pair(env.link.local().0.into(), number + 1);
    let event = new_event(id, "orders", 0);
    let key = Uuid::from_u128(1);
    let transaction = Transaction::new(key, key, vec![event]).expect("a valid transaction");
    let clock = env.io.clock();
    node.begin_append(transaction, Arrival { now: clock.now(), wall_ns: clock.wall_ns() })
}

/// Starts a node, appends immediately, and counts the acknowledgements.
async fn append_from_the_start(env: NodeEnv, appended: &Cell<u64>) {
    let database = DatabaseOptions { append_timeout: Duration::from_secs(20), ..small(1) };
    let options = node_options(&env, database);
    let node = Node::start(env.io.clone(), env.link.clone(), options).await.expect("it starts");
    let mut pending = Vec::new();
    for number in 0..APPENDS {
        pending.push(append(&node, &env, number));
        env.io.sleep(Duration::from_millis(1)).await;
    }
    let mut last = None;
    for answer in pending {
        let answer = answer.await.expect("it is taken");
        let sequence = Some(answer.first_partition_sequence);
        assert!(last < sequence, "{sequence:?} behind {last:?}");
        last = sequence;
        appended.set(appended.get() + 1);
    }
    env.stop.cancelled().await;
}

#[test]
fn appends_before_the_first_election_are_all_stored_in_order() {
    for seed in 0..search_size(1, 5) {
        let spec = ReplicaSpec { quiet_ms: 7_000, ..spec(seed) };
        let outcome = run_to(&spec, 3 * APPENDS, append_from_the_start);
        let early = outcome.marks.iter().find(|(site, _)| site.name() == "append.before_lead");
        assert!(early.is_some_and(|(_, hits)| *hits > 0), "seed {seed}: nobody came too early");
    }
}
