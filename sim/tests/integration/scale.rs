//! Tests the round trips and the failover time of nine nodes with a fixed delay between them.

use sierradb_io::sim::{SimHost, search_size};
use sim::scale::{FAILOVER_MAX, measure_failover, round_trips};

const NODES: u8 = 9;

#[test]
fn each_command_ends_within_its_promised_round_trips() {
    for seed in 0..search_size(1, 4) {
        let mut missed = round_trips(seed, NODES).unwrap();
        missed.retain(|(it, limit)| !it.value.as_ref().is_ok_and(|it| *it <= f64::from(*limit)));
        assert!(missed.is_empty(), "seed {seed}, figures and their limits: {missed:?}");
    }
}

fn assert_failover(first_seed: u64, fault: fn(&SimHost)) {
    for seed in (first_seed..).take(search_size(1, 8)) {
        let pause = measure_failover(seed, NODES, fault);
        assert!(pause.as_ref().is_ok_and(|it| *it <= FAILOVER_MAX), "seed {seed}: {pause:?}");
    }
}

#[test]
fn appends_through_every_other_node_resume_in_time_after_a_leader_is_paused() {
    assert_failover(0, SimHost::pause);
}

#[test]
fn appends_through_every_other_node_resume_in_time_after_a_leader_loses_power() {
    assert_failover(8, SimHost::power_loss);
}
