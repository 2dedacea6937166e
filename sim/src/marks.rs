//! Lists the coverage marks (instrumented code locations) that a range of seeds must reach, to show that the
//! simulations exercise rarely executed branches.

use crate::campaign::{Lane, Summary};

/// An instrumented code location that the simulator must reach if it runs enough seeds. The chance of missing it
/// through bad luck is one in several thousand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MustHit {
    /// The kind of simulation that must reach the code location.
    pub lane: Lane,
    /// The name of the instrumented code location, such as `segment.roll`.
    pub name: &'static str,
    /// The code location must be reached if at least this many seeds run. This is about ten times the average number of
    /// seeds needed to reach it.
    pub seeds: u64,
}

const fn disk(name: &'static str, seeds: u64) -> MustHit {
    MustHit { lane: Lane::Disk, name, seeds }
}

const fn replica(name: &'static str, seeds: u64) -> MustHit {
    MustHit { lane: Lane::Replica, name, seeds }
}

const fn everything(name: &'static str, seeds: u64) -> MustHit {
    MustHit { lane: Lane::Everything, name, seeds }
}

const fn members(name: &'static str, seeds: u64) -> MustHit {
    MustHit { lane: Lane::Members, name, seeds }
}

/// The instrumented code locations that each kind of simulation must reach.
pub const MUST_HIT: [MustHit; 65] = [
    disk("append.cold_read", 50),
    disk("append.group_commit", 200),
    disk("append.refused_full", 2_000),
    disk("append.space_not_ready", 50),
    disk("append.sync_aside", 50),
    disk("checkpoint.extended", 50),
    disk("index.filter_dropped", 500),
    disk("index.merge_failed", 200),
    disk("index.merged", 200),
    disk("index.rebuilt_while_serving", 500),
    disk("index.run_adopted", 200),
    disk("index.run_dropped", 1_000),
    disk("index.run_refused", 1_000),
    disk("recovery.both_slots_bad", 5_000),
    disk("recovery.checkpoint_beyond_log", 300),
    disk("recovery.checkpoint_used", 50),
    disk("recovery.damage", 100),
    disk("recovery.index_rebuilt", 500),
    disk("recovery.index_without_successor", 5_000),
    disk("recovery.prepared_segment_empty", 50),
    disk("recovery.segments_missing", 200),
    disk("recovery.torn_tail_zeroed", 50),
    disk("recovery.unproven_written", 100),
    disk("segment.roll", 100),
    disk("segment.roll_before_ready", 200),
    disk("segment.roll_waits_for_seal", 5_000),
    disk("segment.seal_sync_failed", 3_000),
    disk("segment.sealed", 100),
    disk("segment.sealed_around_damage", 10_000),
    disk("space.low", 200),
    disk("space.prepare_failed", 5_000),
    disk("space.returned", 200),
    disk("space.sync_failed", 800),
    replica("scrub.damage_found", 200),
    replica("space.taken_back", 50),
    members("node.gone", 100),
    members("node.removed", 100),
    members("node.waits", 200),
    members("recovery.change_taken_back", 200),
    members("replica.added", 20),
    members("replica.change_cut", 1_000),
    members("replica.deleted", 50),
    everything("append.group_commit", 1_000),
    everything("appends.exhausted", 400),
    everything("checkpoint.extended", 50),
    everything("compaction.done", 200),
    everything("compaction.old_segment", 300),
    everything("feature.enabling", 50),
    everything("order.second_round", 100),
    everything("order.tick", 50),
    everything("recovery.checkpoint_used", 50),
    everything("recovery.damage", 500),
    everything("recovery.torn_tail_zeroed", 100),
    everything("redaction.done", 50),
    everything("redaction.finished_at_startup", 300),
    everything("redaction.in_compacted", 500),
    everything("segment.roll", 100),
    everything("segment.sealed", 100),
    everything("segment.sealed_around_damage", 1_000),
    everything("server.linger_timed_out", 200),
    everything("space.returned", 200),
    everything("subscription.last_frame_unread", 50),
    everything("subscription.no_memory", 150),
    everything("subscription.overtaken", 300),
    everything("subscription.window_full", 50),
];

/// Returns the entries of `MUST_HIT` for `lane` that no simulation reached, although enough seeds ran to require them.
pub fn missed(lane: Lane, summary: &Summary) -> Vec<MustHit> {
    let is_hit = |name: &str| summary.marks.keys().any(|site| site.name() == name);
    let is_due = |mark: &&MustHit| mark.lane == lane && mark.seeds <= summary.seeds;
    MUST_HIT.iter().filter(is_due).filter(|mark| !is_hit(mark.name)).copied().collect()
}
