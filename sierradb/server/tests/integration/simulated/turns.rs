//! The leaders of one node take turns to store their rounds.

use std::time::Duration;

use sierradb_io::sim::Fault;
use uuid::Uuid;

use super::SimServer;
use super::nodes::SimNodes;

const STALL_MS: u64 = 600;

fn append(bucket: u128) -> String {
    format!("EAPPEND s{bucket} E PARTITION_KEY {}", Uuid::from_u128(bucket << 46))
}

/// Runs `test` with a node that leads four buckets. Buckets 0 and 1 hold its two turns, because their logs are stalled.
fn with_both_turns_held(test: impl AsyncFnOnce(&SimNodes, &SimServer)) {
    SimNodes::run(&["bucket.count = 4\npartition.count = 4"; 3], async |nodes| {
        for bucket in 0..4 {
            nodes.call(0, &format!("ECLUSTER TRANSFER {bucket} 0")).await;
            nodes.call(0, &append(bucket)).await;
        }
        let leader = nodes.servers[0].as_ref().unwrap();
        let mut clients = Vec::new();
        for bucket in 0..2 {
            let dir = format!("/db/buckets/{bucket:05}").into();
            leader.host.inject(Fault::StallDir { dir, duration: Duration::from_millis(STALL_MS) });
            clients.push(leader.begin(&append(bucket)).await);
        }
        test(nodes, leader).await;
    });
}

#[test]
fn stalled_logs_delay_another_bucket_by_at_most_two_ticks() {
    with_both_turns_held(async |nodes, leader| {
        let (_, took) = leader.timed(nodes.call(0, &append(2))).await;
        assert!((50..250).contains(&took.as_millis()), "took {took:?}");
        leader.within(50, nodes.call(0, &append(3))).await;
    });
}

#[test]
fn a_leader_that_steps_down_gives_up_its_place_in_the_queue() {
    with_both_turns_held(async |nodes, leader| {
        let mut clients = Vec::new();
        for bucket in 2..4 {
            clients.push(leader.begin(&append(bucket)).await);
            clients.push(leader.begin(&format!("ECLUSTER TRANSFER {bucket} 1")).await);
        }
        nodes.sleep_ms(2 * STALL_MS).await;
        leader.within(50, nodes.call(0, &append(0))).await;
    });
}
