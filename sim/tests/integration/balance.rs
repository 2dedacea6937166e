//! Tests that a node regains its share of the leaderships after an outage.

use std::assert_matches;
use std::cell::RefCell;
use std::time::Duration;

use sierradb::DatabaseOptions;
use sierradb_cluster::Node;
use sierradb_io::NodeId;
use sim::lane::replica::{NodeEnv, ReplicaSpec, run};
use sim::nemesis::act::{Act, PartitionKind, ScheduledAct};

use crate::fixtures::{node_options, spec};

const NODES: u8 = 3;
const BUCKETS: u16 = 7;
/// The node that suffers the faults.
const VICTIM: NodeId = NodeId(1);

/// The history of how many buckets the `VICTIM` node leads, as (time in seconds, new count) pairs.
type Leads = Vec<(u64, usize)>;

async fn watch(env: NodeEnv, leads: &RefCell<Leads>) {
    let database = DatabaseOptions {
        partition_count: BUCKETS,
        bucket_count: BUCKETS,
        ..DatabaseOptions::default()
    };
    let options = node_options(&env, database);
    let node = Node::start(env.io.clone(), env.link.clone(), options).await.expect("it starts");
    loop {
        if node.id() != VICTIM {
            let leaders = (0..BUCKETS).filter_map(|bucket| node.leader(bucket));
            let led = leaders.filter(|(leader, _)| *leader == VICTIM).count();
            let victim = env.machines.first().expect("machines run");
            // Count a node that is down as leading no buckets, because its peers notice the outage only one bucket at a
            // time.
            let led = if victim.is_up() { led } else { 0 };
            let now = victim.sim_time().as_secs();
            let mut leads = leads.borrow_mut();
            if node.id() == NodeId(2) && leads.last().map(|(_, before)| *before) != Some(led) {
                leads.push((now, led));
            }
        }
        env.io.sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a cluster with these faults, and returns the history of the victim's leaderships.
fn leads_of_a_life(nemesis: &[(u64, Act)], seconds: u64) -> Leads {
    let scheduled = |(at_ms, act): &(u64, Act)| ScheduledAct { at_ms: *at_ms, act: act.clone() };
    let quiet_ms = 10_000;
    let (faults_ms, nemesis) =
        (seconds * 1_000 - quiet_ms, nemesis.iter().map(scheduled).collect());
    let spec = ReplicaSpec { nodes: NODES, faults_ms, quiet_ms, nemesis, ..spec(1) };
    let leads = RefCell::default();
    let outcome = run(&spec, &(), |env| watch(env, &leads), |_| Ok(()));
    assert_eq!(outcome.result, Ok(()));
    leads.into_inner()
}

/// Returns the length in seconds of each period in which the victim had lost all leaderships.
fn idle_spells(leads: &Leads) -> Vec<u64> {
    let changes = leads.iter().zip(leads.iter().skip(1)).skip(1);
    changes.filter(|((_, led), _)| *led == 0).map(|((from, _), (to, _))| to - from).collect()
}

#[test]
fn a_restarted_node_regains_its_share_of_leaderships_after_a_minute() {
    let leads = leads_of_a_life(&[(8_000, Act::Kill { node: 0, down_ms: 5_000 })], 200);
    let counts: Vec<usize> = leads.iter().map(|(_, count)| *count).collect();
    assert_eq!(counts, [0, 2, 0, 1, 2], "of {BUCKETS} buckets on {NODES} nodes: {leads:?}");
    let spells = idle_spells(&leads);
    assert_matches!(spells[..], [65..80], "down for 5 s, and a minute more: {leads:?}");
}

#[test]
fn second_outage_of_a_node_doubles_the_delay_before_it_regains_leaderships() {
    let cut = |peer| Act::Part { node: 0, peer, how: PartitionKind::Both, for_ms: 5_000 };
    let cuts = [20, 120].map(|second| [1, 2].map(|peer| (second * 1_000, cut(peer))));
    let leads = leads_of_a_life(cuts.as_flattened(), 300);
    let spells = idle_spells(&leads);
    assert_matches!(spells[..], [60..80, 120..140], "{leads:?}");
}

#[test]
fn rebalancing_moves_no_leadership_to_a_node_that_cannot_reach_all_peers() {
    let apart = Act::Part { node: 0, peer: 2, how: PartitionKind::Both, for_ms: 100_000 };
    let away = Act::Kill { node: 0, down_ms: 5_000 };
    let leads = leads_of_a_life(&[(8_000, away), (9_000, apart)], 250);
    let spells = idle_spells(&leads);
    assert_matches!(spells[..], [160..185], "a minute after it reached them again: {leads:?}");
}

#[test]
fn rebalancing_moves_no_leadership_to_a_node_with_a_full_disk() {
    let away = Act::Kill { node: 0, down_ms: 5_000 };
    let full = Act::Fill { node: 0, for_ms: 100_000, free_bytes: None };
    let leads = leads_of_a_life(&[(8_000, away), (15_000, full)], 250);
    let spells = idle_spells(&leads);
    assert_matches!(spells[..], [160..190], "a minute after it had room again: {leads:?}");
}
