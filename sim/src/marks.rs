//! Lists the coverage marks (instrumented code locations) that a range of seeds must reach, to show that the
//! simulations exercise rarely executed branches.

use crate::campaign::{Lane, Summary};

/// An instrumented code location that the simulator must reach if it runs enough seeds. The chance of missing it
/// through bad luck is one in several thousand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredMark {
    /// The kind of simulation that must reach the code location.
    pub lane: Lane,
    /// The name of the instrumented code location, such as `segment.roll`.
    pub name: &'static str,
    /// The code location must be reached if at least this many seeds run. This is about ten times the average number of
    /// seeds needed to reach it.
    pub seeds: u64,
}

const fn disk_mark(name: &'static str, seeds: u64) -> RequiredMark {
    RequiredMark { lane: Lane::Disk, name, seeds }
}

const fn replica_mark(name: &'static str, seeds: u64) -> RequiredMark {
    RequiredMark { lane: Lane::Replica, name, seeds }
}

const fn everything_mark(name: &'static str, seeds: u64) -> RequiredMark {
    RequiredMark { lane: Lane::Everything, name, seeds }
}

const fn members_mark(name: &'static str, seeds: u64) -> RequiredMark {
    RequiredMark { lane: Lane::Members, name, seeds }
}

/// The instrumented code locations that each kind of simulation must reach.
pub const REQUIRED_MARKS: [RequiredMark; 67] = [
    disk_mark("append.cold_read", 50),
    disk_mark("append.group_commit", 200),
    disk_mark("append.refused_full", 2_000),
    disk_mark("append.space_not_ready", 50),
    disk_mark("append.sync_aside", 50),
    disk_mark("append.gathered_on_worker", 50),
    disk_mark("checkpoint.extended", 50),
    disk_mark("index.filter_dropped", 500),
    disk_mark("index.merge_failed", 200),
    disk_mark("index.merged", 200),
    disk_mark("index.rebuilt_while_serving", 500),
    disk_mark("index.run_adopted", 200),
    disk_mark("index.run_dropped", 1_000),
    disk_mark("index.run_refused", 1_000),
    disk_mark("recovery.checkpoint_beyond_log", 300),
    disk_mark("recovery.checkpoint_used", 50),
    disk_mark("recovery.damage", 100),
    disk_mark("recovery.index_rebuilt", 500),
    disk_mark("recovery.index_without_successor", 5_000),
    disk_mark("recovery.prepared_segment_empty", 50),
    disk_mark("recovery.segments_missing", 200),
    disk_mark("recovery.torn_tail_zeroed", 50),
    disk_mark("recovery.unproven_written", 100),
    disk_mark("segment.roll", 100),
    disk_mark("segment.roll_before_ready", 200),
    disk_mark("segment.roll_waits_for_seal", 5_000),
    disk_mark("segment.seal_sync_failed", 3_000),
    disk_mark("segment.sealed", 100),
    disk_mark("segment.sealed_around_damage", 10_000),
    disk_mark("space.low", 200),
    disk_mark("space.prepare_failed", 5_000),
    disk_mark("space.returned", 200),
    disk_mark("space.sync_failed", 800),
    replica_mark("scrub.damage_found", 200),
    replica_mark("space.taken_back", 50),
    members_mark("node.gone", 100),
    members_mark("node.removed", 100),
    members_mark("node.waits", 200),
    members_mark("recovery.both_slots_bad", 200),
    members_mark("recovery.change_taken_back", 200),
    members_mark("replica.added", 20),
    members_mark("replica.change_cut", 1_000),
    members_mark("replica.deleted", 50),
    everything_mark("append.group_commit", 1_000),
    everything_mark("appends.exhausted", 400),
    everything_mark("checkpoint.extended", 50),
    everything_mark("compaction.done", 200),
    everything_mark("compaction.old_segment", 300),
    everything_mark("feature.enabling", 50),
    everything_mark("order.logs_merged", 100),
    everything_mark("order.second_round", 100),
    everything_mark("order.tick", 50),
    everything_mark("recovery.checkpoint_used", 50),
    everything_mark("recovery.damage", 500),
    everything_mark("recovery.torn_tail_zeroed", 100),
    everything_mark("redaction.done", 50),
    everything_mark("redaction.finished_at_startup", 300),
    everything_mark("redaction.in_compacted", 500),
    everything_mark("segment.roll", 100),
    everything_mark("segment.sealed", 100),
    everything_mark("segment.sealed_around_damage", 1_000),
    everything_mark("server.linger_timed_out", 200),
    everything_mark("space.returned", 200),
    everything_mark("subscription.last_frame_unread", 50),
    everything_mark("subscription.no_memory", 150),
    everything_mark("subscription.overtaken", 300),
    everything_mark("subscription.window_full", 50),
];

/// Returns the entries of `REQUIRED_MARKS` for `lane` that no simulation reached, although enough seeds ran to require them.
pub fn missed_marks(lane: Lane, summary: &Summary) -> Vec<RequiredMark> {
    let is_hit = |name: &str| summary.marks.keys().any(|site| site.name() == name);
    let is_due = |mark: &&RequiredMark| mark.lane == lane && mark.seeds <= summary.seeds;
    REQUIRED_MARKS.iter().filter(is_due).filter(|mark| !is_hit(mark.name)).copied().collect()
}
