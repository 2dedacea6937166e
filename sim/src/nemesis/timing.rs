//! Adjusts the timing of a generated run, so that its faults hit a working system and outlast the product's timeouts.
//!
//! Recipes and roles plan a short fault phase, and aim some faults at their own steps. Time is therefore inserted into
//! the finished plan, which moves all later acts and steps together.
//!
//! These are the adjustments:
//! - Most clusters get the time that they usually need to form. The counter `acts-before-first-ack` shows earlier
//!   faults.
//! - In an outage, a node is down, paused, stalled or cut off for 0.9 to 1.5 times one of the product's timeouts, and
//!   rarely for up to three minutes. In `everything`, it may instead hit two nodes, one bucket's files, or all requests
//!   of some kinds.
//! - Jitter holds some kinds of task for 10 to 640 ms between their steps. A step ends where a task waits, or calls
//!   `io.chaos(site!("step.NAME"))`.
//! - Some kinds of task start seconds late, so that a request takes effect after its sender has given up.
//! - In `everything`, one client per node keeps appends in flight, and outwaits the server's timeouts. Its subscription
//!   must reach the end after the faults.

use std::time::Duration;

use sierradb::limits::DEFAULT_APPEND_TIMEOUT;
use sierradb_cluster::limits::{
    BALANCE_AFTER, CALL_TIMEOUT, COMPARE_TIMEOUT, LOCAL_READ_AGE, REPORT_MAX_AGE, TABLE_TIMEOUT,
    TRANSFER_TIMEOUT,
};
use sierradb_io::Prng;

use super::act::{Act, LEADER_BASE, PartitionKind, ScheduledAct};
use crate::lane::replica::ReplicaSpec;
use crate::roles::pick;
use crate::spec::{LARGE_NODES, RunSpec};
use crate::workload::random_plan::{has_huge_transactions, steady_plan};

/// One timeout of each length from 1 to 10 seconds that the product has. That of appends matters most.
const TIMEOUTS: [Duration; 8] = [
    LOCAL_READ_AGE,
    CALL_TIMEOUT,
    COMPARE_TIMEOUT,
    REPORT_MAX_AGE,
    TRANSFER_TIMEOUT,
    DEFAULT_APPEND_TIMEOUT,
    DEFAULT_APPEND_TIMEOUT,
    TABLE_TIMEOUT,
];

/// The part of an outage during which the other acts and the roles' steps go on. Time is inserted for the rest.
const OVERLAP_MS: u64 = 5_000;

/// The time by which most clusters of the lane `replica` have acknowledged an append.
pub const REPLICA_START_MS: u64 = 3_500;

/// Draws a duration that ends just before or after a timeout, or well after it.
fn around(rng: &mut Prng, timeouts: &[Duration]) -> u64 {
    let most = pick(rng, &[1_100, 1_500]);
    pick(rng, timeouts).as_secs() * rng.between(900, most)
}

fn outage_ms(rng: &mut Prng, may_take_minutes: bool) -> u64 {
    match may_take_minutes && rng.chance(1, 12) {
        true => around(rng, &[BALANCE_AFTER / 2, BALANCE_AFTER, BALANCE_AFTER * 2]),
        false => around(rng, &TIMEOUTS),
    }
}

/// Draws a fault that takes `node` out of service.
fn outage(rng: &mut Prng, node: u8, nodes: u8, for_ms: u64) -> Vec<Act> {
    use PartitionKind::{Both, Held, LateEntries, LateRequests, OneWay};
    let how = pick(rng, &[Both, Both, OneWay, Held, LateEntries, LateRequests]);
    match rng.below(if nodes > 1 { 9 } else { 3 }) {
        0 => vec![Act::Pause { node, for_ms }],
        1 | 2 => vec![Act::Stall { node, for_ms }],
        3 => vec![Act::Power { node, down_ms: for_ms }],
        4 => vec![Act::Kill { node, down_ms: for_ms }],
        5 => (0..nodes).map(|it| Act::Part { node: it, peer: node, how, for_ms }).collect(),
        _ => (0..nodes).map(|peer| Act::Part { node, peer, how, for_ms }).collect(),
    }
}

/// Holds tasks on all nodes for a part of the time from `from_ms` to `until_ms`.
fn jitter(rng: &mut Prng, nodes: u8, from_ms: u64, until_ms: u64) -> Vec<ScheduledAct> {
    let at_ms = rng.between(from_ms, from_ms.midpoint(until_ms));
    let for_ms = rng.between(4_000, 12_000).min(until_ms - at_ms);
    let is_late = nodes > 1 && rng.chance(1, 3);
    let late_ms = is_late.then(|| {
        around(rng, &[CALL_TIMEOUT, CALL_TIMEOUT, TRANSFER_TIMEOUT, DEFAULT_APPEND_TIMEOUT])
    });
    let seed = rng.below(1 << 32);
    (0..nodes)
        .map(|node| ScheduledAct { at_ms, act: Act::Jitter { node, seed, late_ms, for_ms } })
        .collect()
}

/// Adds an outage and jitter to some runs of the lane `replica`.
pub fn adjust_replicas(spec: &mut ReplicaSpec, may_take_minutes: bool) {
    let rng = &mut Prng::new(spec.seed ^ 0x7469_6d69_6e67);
    if rng.chance(1, 4) {
        spec.nemesis.extend(jitter(rng, spec.nodes, REPLICA_START_MS, spec.faults_ms));
    }
    if rng.chance(1, 3) {
        // The outage begins late, because it would spoil the run's play.
        let at_ms = spec.faults_ms - rng.below(4_000);
        let (node, for_ms) =
            (LEADER_BASE + pick(rng, &[0, 1, 2]), outage_ms(rng, may_take_minutes));
        let acts = outage(rng, node, spec.nodes, for_ms);
        spec.nemesis.extend(acts.into_iter().map(|act| ScheduledAct { at_ms, act }));
        spec.faults_ms = spec.faults_ms.max(at_ms + for_ms + for_ms / 4);
    }
}

/// Adds jitter, an outage and steady clients to some runs of the lane `everything`, and a calm start to most.
pub fn adjust(spec: &mut RunSpec) {
    let rng = &mut Prng::new(spec.seed ^ 0x7469_6d69_6e67);
    let (nodes, planned_ms) = (spec.settings.nodes, spec.settings.faults_ms);
    let is_costly = nodes == LARGE_NODES || has_huge_transactions(spec.seed);
    let has_jitter = rng.chance(if spec.settings.is_focused { 3 } else { 2 }, 6);
    if has_jitter {
        spec.nemesis.extend(jitter(rng, spec.machines(), 0, planned_ms));
    }
    if !is_costly && rng.chance(1, if nodes > 1 { 2 } else { 5 }) {
        add_outage(rng, spec);
    }
    let faults_ms = spec.settings.faults_ms;
    for step in spec.clients.iter_mut().flat_map(|it| &mut it.steps) {
        step.wait_ms = step.wait_ms * faults_ms / planned_ms;
    }
    if !is_costly && (nodes > 1 || has_jitter) && rng.chance(2, 3) {
        // Consecutive clients use different nodes. They replace others, so that the run costs about the same.
        spec.clients.truncate(2);
        spec.clients.extend((0..nodes).map(|_| steady_plan(rng, &spec.settings)));
    }
    if nodes > 1 && rng.chance(5, 6) {
        let listen_ms = if spec.settings.listens_at_first { 4_000 } else { 0 };
        let start_ms = 2_500 + listen_ms + 5 * spec.settings.latency_max_ms;
        insert_time(spec, 0, start_ms);
        for first in spec.clients.iter_mut().skip(1).filter_map(|it| it.steps.first_mut()) {
            first.wait_ms += start_ms - 500;
        }
    }
}

/// Takes out one node, two nodes, a bucket's files or some kinds of request.
fn add_outage(rng: &mut Prng, spec: &mut RunSpec) {
    let (nodes, machines) = (spec.settings.nodes, spec.machines());
    let for_ms = outage_ms(rng, spec.settings.tick_ms > 1);
    let at_ms = rng.below(spec.settings.faults_ms - OVERLAP_MS);
    insert_time(spec, at_ms + OVERLAP_MS / 2, for_ms.saturating_sub(OVERLAP_MS));
    let node = u8::try_from(rng.below(nodes.into())).unwrap_or(0);
    let kinds = rng.next_u64() & rng.next_u64();
    let acts = match rng.below(8) {
        0 => vec![Act::StallBucket { node, bucket: pick(rng, &[0, 1]), for_ms }],
        1 if machines > 1 => (0..machines).map(|node| Act::Lose { node, kinds, for_ms }).collect(),
        2 => [node, (node + 1) % nodes].map(|it| outage(rng, it, machines, for_ms)).concat(),
        _ => outage(rng, node, machines, for_ms),
    };
    spec.nemesis.extend(acts.into_iter().map(|act| ScheduledAct { at_ms, act }));
}

/// Postpones the acts and the roles' steps from `at_ms` on, and the end of the faults.
fn insert_time(spec: &mut RunSpec, at_ms: u64, by_ms: u64) {
    let acts = spec.nemesis.iter_mut().map(|it| &mut it.at_ms);
    let times = acts.chain(spec.roles.iter_mut().flat_map(|it| it.times_mut()));
    times.filter(|it| **it >= at_ms).for_each(|it| *it += by_ms);
    spec.settings.faults_ms += by_ms;
}
