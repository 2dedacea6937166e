//! Tests of the tool's decisions, on cluster states that are hard to produce with real processes.

use std::assert_matches;

use super::can_stop;
use super::error::ToolError;
use super::goal::Goal;
use super::moves::{CopyProgress, ReplicaMove};
use super::view::{Bucket, ClusterView, Member, Voter};
use super::wait::ProgressTracker;

/// Returns a view of five healthy nodes. Each element of `buckets` lists the voting nodes of one bucket.
fn healthy(buckets: &[&[u64]]) -> ClusterView {
    let member = |id| Member {
        id,
        status: "up".to_owned(),
        state: "active".to_owned(),
        is_waiting: false,
        ..Member::default()
    };
    let bucket = |(id, voters): (u64, &&[u64])| Bucket {
        id,
        leader: Some(voters[0]),
        voters: voters.iter().map(|it| Voter { node: *it, is_behind: false }).collect(),
        ..Bucket::default()
    };
    let buckets = (0..).zip(buckets).map(bucket).collect();
    ClusterView { nodes: (0..5).map(member).collect(), buckets, ..ClusterView::default() }
}

fn moving(step: &str, entries_left: u64) -> ReplicaMove {
    let (step, reason) = (step.to_owned(), "the node has a reason".to_owned());
    ReplicaMove { step, node: Some(3), reason, entries_left, ..ReplicaMove::default() }
}

fn refusal(view: &ClusterView, node: u64) -> String {
    can_stop::check_node(view, node).unwrap_err().to_string()
}

#[test]
fn a_node_can_stop_only_if_its_own_buckets_keep_a_caught_up_majority() {
    let mut view = healthy(&[&[0, 1, 2], &[2, 3, 4]]);
    view.buckets[1].voters[2].is_behind = true;
    assert!([0, 1, 4].iter().all(|node| can_stop::check_node(&view, *node).is_ok()));
    assert!(
        refusal(&view, 2)
            .ends_with("bucket 1 would have no majority, because node 4 is not caught up")
    );
    view.nodes[4].status = "down".to_owned();
    assert!(refusal(&view, 3).ends_with("node 4 is down"));
    view.moves.push(moving("promoting", 0));
    assert!(refusal(&view, 0).contains("bucket 0 is changing its replicas"));

    let mut view = healthy(&[&[0, 1, 2, 3, 4]]);
    view.nodes[4].status = "down".to_owned();
    assert!(can_stop::check_node(&view, 0).is_ok(), "three of five are left");
    assert!(refusal(&healthy(&[&[0, 1]]), 1).ends_with("it has only two voters"));
}

#[test]
fn a_bucket_without_a_majority_is_down_even_if_a_leader_is_reported() {
    let mut view = healthy(&[&[0, 1, 2], &[0, 3, 4]]);
    (view.nodes[1].status, view.nodes[2].status) = ("down".to_owned(), "refused".to_owned());
    assert_eq!(view.outages(), ["no majority: nodes 1 and 2 are down (no appends to bucket 0)"]);
}

#[test]
fn wait_reports_unconnected_joining_nodes_and_lagging_voters() {
    let mut view = healthy(&[&[0, 1, 2]]);
    view.buckets[0].voters[1].is_behind = true;
    (view.nodes[3].status, view.nodes[3].state) = ("down".to_owned(), "joining".to_owned());
    (view.nodes[4].status, view.nodes[4].state) = ("down".to_owned(), "draining".to_owned());
    let lines = Goal::Settled.obstacles(&view).unwrap().lines();
    assert_eq!(lines.len(), 2, "a drained node may be down: {lines:?}");
    assert_eq!(lines[0], "node 1 is not caught up in bucket 0");
    assert!(lines[1].starts_with("node 3 began to join but has never connected"));
    for goal in [Goal::Drained(4), Goal::Kept(0), Goal::Removed(9)] {
        assert_eq!(goal.obstacles(&view).unwrap().len(), 0, "{goal:?} is not about those nodes");
    }
    assert_matches!(Goal::Kept(4).obstacles(&view), Err(ToolError::Overridden { node: 4, .. }));
}

#[test]
fn wait_fails_on_a_blocked_replica_move_and_shows_the_reason() {
    let view = ClusterView { moves: vec![moving("blocked", 9)], ..healthy(&[&[0]]) };
    assert_eq!(
        Goal::Settled.obstacles(&view).unwrap_err().to_string(),
        "a replica move is blocked: bucket 0: blocked, node 3 has a reason"
    );
}

#[test]
fn wait_detects_progress_only_if_a_move_reaches_a_new_step_or_copies_entries() {
    let mut tracker = ProgressTracker::default();
    let readings = [
        ("copying", 90, true),
        ("copying", 90, false),
        ("copying", 80, true),
        ("copying", 85, false),
        ("waiting", 85, true),
        ("copying", 85, false),
        ("waiting", 85, false),
    ];
    for (step, left, is_progress) in readings {
        let view = ClusterView { moves: vec![moving(step, left)], ..healthy(&[&[0]]) };
        let change = tracker.observe(&Goal::Settled.obstacles(&view).unwrap());
        assert_eq!(change.is_progress, is_progress, "{step} {left}");
    }
}

#[test]
fn replica_move_is_displayed_with_bytes_percent_and_time_left() {
    let copy = Some(CopyProgress { total: 4 << 30, left: 3 << 30, per_second: 8 << 20 });
    let line = ReplicaMove { copy, ..moving("copying", 5) }.to_string();
    assert!(line.ends_with("(1.00 GiB of 4.00 GiB, 25%, 8.00 MiB/s, 6 min left)"), "{line}");
}

/// Starts the first nodes of `view` in the zones that the letters name.
fn configure_zones(view: &mut ClusterView, letters: &str) {
    for (node, zone) in view.nodes.iter_mut().zip(letters.chars()) {
        node.configured_zone = Some(zone.into());
    }
}

#[test]
fn a_zone_can_stop_only_if_every_bucket_keeps_a_caught_up_majority_in_other_zones() {
    let refusal =
        |view: &ClusterView, zone| can_stop::check_zone(view, zone).unwrap_err().to_string();
    let mut view = healthy(&[&[0, 1, 2], &[0, 3, 4]]);
    configure_zones(&mut view, "abca");
    assert!(refusal(&view, "b").contains("node 4 has no zone"));
    configure_zones(&mut view, "abcab");
    assert_eq!(can_stop::check_zone(&view, "b").unwrap(), "zone b");
    assert!(refusal(&view, "a").contains("bucket 1 would have no majority, because at least half"));
    assert!(refusal(&view, "d").starts_with("no node is in zone"));
    view.nodes[2].status = "down".to_owned();
    assert!(refusal(&view, "b").ends_with("node 2 is down"));
    assert!(can_stop::check_zone(&view, "c").is_ok());
}

#[test]
fn wait_covers_the_recording_of_zones_once_all_nodes_have_one() {
    let lines = |view: &ClusterView| Goal::Settled.obstacles(view).unwrap().lines();
    let mut view = healthy(&[&[0, 1, 2]]);
    configure_zones(&mut view, "abca");
    assert!(lines(&view).is_empty());
    configure_zones(&mut view, "abcab");
    assert_eq!(lines(&view)[0], "the zone of node 0 is not recorded yet");
    view.nodes.iter_mut().for_each(|it| it.zone = it.configured_zone.take());
    assert!(lines(&view).is_empty());
    (view.nodes[4].zone, view.nodes[4].state) = (None, "joining".to_owned());
    assert!(lines(&view)[0].starts_with("node 4 gets no replicas without a zone"));
}
