//! Deliberate bugs: does the simulation catch them, and how soon?

use std::collections::BTreeSet;

use crate::campaign::{Campaign, Lane, Repeats, Until, run};

/// A deliberate bug in the product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutant {
    /// Its name in `mutant!(io, name)`.
    pub name: &'static str,
    /// The lane that must catch it.
    pub lane: Lane,
    /// What it breaks.
    pub breaks: &'static str,
    /// Seeds within which it must be caught.
    pub budget_seeds: u64,
    /// Servers in lane 3.
    pub nodes: u8,
}

const fn mutant(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { name, lane: Lane::Disk, breaks, budget_seeds, nodes: 1 }
}

const fn replica(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Replica, ..mutant(name, breaks, budget_seeds) }
}

const fn server(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Cluster, ..mutant(name, breaks, budget_seeds) }
}

const fn members(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Members, ..mutant(name, breaks, budget_seeds) }
}

const fn backup(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Backup, ..mutant(name, breaks, budget_seeds) }
}

const fn rights(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Rights, ..mutant(name, breaks, budget_seeds) }
}

/// Only several servers have it.
const fn servers(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { nodes: 3, ..server(name, breaks, budget_seeds) }
}

/// The bugs that lane 1 must catch.
pub const LANE_1: [Mutant; 28] = [
    mutant("skip_sync", "an append is answered without a sync", 5),
    mutant("ack_before_sync", "an append is answered, then synced", 5),
    mutant("sync_begun_early", "a sync begins before its data is written", 5),
    mutant("sync_error_ignored", "a failed sync is logged, the append answered", 20),
    mutant("retry_sync", "a failed sync is made again", 50),
    mutant("unsynced_trusted", "a start trusts what it read and does not write it again", 100),
    mutant("skip_dir_sync", "the name of a new segment is not synced", 60),
    mutant("no_body_crc", "checksums of events are not checked", 5),
    mutant("no_header_crc", "checksums of frame headers are not checked", 50),
    mutant("cut_any_bad_tail", "rot is taken for a torn write, and cut off", 50),
    mutant("full_as_success", "a write that found the disk full is answered", 50),
    mutant("full_stops_reads", "a full disk stops reads as well", 50),
    mutant("seal_before_sync", "a segment is sealed before its end is synced", 100),
    mutant("checkpoint_ignored", "a start reads the whole log", 20),
    mutant("stale_checkpoint", "a checkpoint is believed beyond the log's end", 100),
    mutant("index_before_data", "events can be read before they are synced", 100),
    mutant("no_index_crc", "damaged index pages are used", 100),
    mutant("filter_miss", "an index misses one key in a thousand", 50),
    mutant("append_time_forgotten", "times fall if a start finds the clock set back", 50),
    mutant("open_heads_forgotten", "making room forgets streams of appends in flight", 100),
    mutant("later_pages_missed", "an event is looked for on one page of its index", 200),
    mutant("head_not_refreshed", "a seal leaves older versions of its streams in memory", 100),
    mutant("check_word_ignored", "the hash of a stream is taken for proof of its key", 200),
    mutant("merge_keeps_older_head", "a merged index has a stream's oldest part last", 200),
    mutant("failed_run_passed", "nobody answers for a merged index that is damaged", 200),
    mutant("id_time_too_narrow", "an index denies the ids with the latest times", 50),
    mutant("missing_log_passed", "a start begins anew where a bucket has lost its files", 100),
    mutant("half_transaction", "readers see a part of a transaction", 20),
];

/// The bugs that lane 2 must catch.
pub const LANE_2: [Mutant; 30] = [
    replica("follower_acks_early", "a follower answers before its sync", 20),
    replica("leader_counts_early", "a leader counts itself before its sync", 50),
    replica("leader_plans_early", "a new leader appends before it knows its log", 50),
    replica("vote_not_synced", "a vote is answered and never stored", 200),
    replica("vote_forgotten", "a start forgets whom it voted for", 200),
    replica("skip_zero_fill", "what is taken back stays on the disk", 200),
    replica("claim_forgotten", "zeros go where a write of the log is under way", 200),
    replica("commit_from_tail", "what one node has synced counts as committed", 20),
    replica("commit_told_unmatched", "a follower is told to commit what it may not hold", 20),
    replica("deposed_leader_acks", "a deposed leader answers as if nothing had happened", 60),
    replica("old_term_accepted", "a leader appends what was meant for an earlier one", 200),
    replica("refusal_not_confirmed", "a refusal comes from who may lead no more", 200),
    replica("read_without_question", "a node reads without asking what is committed", 20),
    replica("read_before_applied", "a read does not wait for what is committed", 50),
    replica("retry_unchecked", "another attempt is taken for a new append", 60),
    replica("retry_outruns", "an append is tried again behind those that came after it", 200),
    replica("unread_index_passed", "a start goes on without an index it cannot read", 300),
    replica("unread_as_unwritten", "what a disk cannot read is taken for free space", 200),
    replica("boundary_kept", "segments of a replica end where others' do not", 200),
    replica("call_numbers_reused", "an answer to an earlier life is taken for another's", 200),
    replica("refill_unconfirmed", "a damaged replica is mended by who may lead no more", 200),
    replica(
        "refill_to_commit",
        "a damaged replica is not given all that it may have promised",
        600,
    ),
    replica("refill_keeps_open", "a damaged replica keeps what others may have replaced", 200),
    replica("repair_not_noted", "a start forgets that a repair was interrupted", 200),
    replica("scrub_reads_nothing", "the scrub ticks segments off unread", 200),
    replica("stranger_trusted", "a node whose disk was emptied takes part again", 200),
    replica("older_copy_trusted", "a node whose disk went back in time takes part again", 200),
    replica("unsettled_forgotten", "what was given up and may come yet is taken for lost", 400),
    replica("follower_shows_late", "a follower shows the last event when the next one comes", 50),
    replica("late_call_taken", "an append that was overtaken by another attempt is made", 200),
];

/// The bugs that lane 3 must catch.
pub const LANE_3: [Mutant; 28] = [
    server("sync_skipped_rarely", "one sync in a thousand is left out", 200),
    server("resume_plus_one", "a subscription begins one too late", 20),
    server("resume_minus_one", "a subscription begins one too early", 20),
    server("handover_gap", "a subscription skips what comes while it catches up", 200),
    server("drop_on_full_window", "a subscription skips an event at a full window", 20),
    server("window_ignored", "more is pushed than the window holds", 20),
    server("subscription_leaked", "a subscription survives its connection", 50),
    server("end_wakes_nobody", "the end of a subscription holds up the others", 200),
    server("refusal_lost", "a refused append gets no error", 20),
    server("new_event_id", "the client's event id is replaced", 20),
    server("exec_in_halves", "half of a MULTI is stored", 50),
    server("unknown_as_refused", "a lost outcome is told as a refusal", 200),
    server("wrongver_from_tail", "a refusal shows what is not committed", 200),
    server("retry_in_flight_refused", "a retry too early is called a conflict", 100),
    server("scan_ends_early", "a scan cut at its size says it is whole", 50),
    server("rest_not_compared", "a retry with more or fewer events gets the first answer", 100),
    server("metadata_not_compared", "a retry with other metadata gets the first answer", 100),
    server("range_end_ignored", "a scan goes on behind its end", 20),
    server("seek_passes_one", "a search by time passes over the first event", 50),
    server("page_passes_one", "the next page of all events begins one too late", 100),
    server("listed_stream_lost", "a stream between two pages of a list is on neither", 100),
    server("output_never_freed", "memory for output is not given back", 100),
    server("queued_never_freed", "memory of a MULTI is not given back", 100),
    server("unsubscribed_unasked", "a server that stops ends channels with a frame", 100),
    servers("pull_stale", "a read over partitions does not ask what is committed", 200),
    servers("damage_left", "what one disk has lost is not fetched from others", 200),
    servers("introduction_ignored", "nodes do not listen to where others are", 100),
    servers("parcel_reversed", "appends that travel together arrive in another order", 100),
];

/// The bugs that lane 4 must catch.
pub const LANE_4: [Mutant; 9] = [
    members("change_not_noted", "a change of members is stored, and not noted for a start", 20),
    members("learner_votes_empty", "a learner votes before it has the log", 50),
    members("replica_id_reused", "a new replica gets an id that was used before", 50),
    members("second_node_votes", "two voters are left alone", 100),
    members("working_voter_leaves_first", "a voter leaves before its successor votes", 200),
    members("removed_leader_stays", "a leader goes on after its own removal", 200),
    members("removed_goes_at_once", "a removed voter is deleted while others may need it", 200),
    members("old_table_amended", "two newcomers get one number", 100),
    members("holder_forgotten", "a node is forgotten while it votes", 100),
];

/// The bugs that lane 5 must catch.
pub const LANE_5: [Mutant; 5] = [
    backup("ends_read_one_by_one", "a backup asks one bucket after the other", 20),
    backup("moment_not_confirmed", "a backup of a cluster believes its first count", 100),
    backup("copy_not_synced", "a backup counts before its files are synced", 20),
    backup("manifest_before_logs", "a directory opens before all is restored", 20),
    backup("history_kept", "a restored database has the name of the old one", 5),
];

/// The bugs that lane 6 must catch.
pub const LANE_6: [Mutant; 5] = [
    rights("later_streams_unjudged", "only the first stream of a transaction needs a right", 20),
    rights("event_unjudged", "an event is shown to whoever knows its id", 20),
    rights("rights_of_login_kept", "a connection keeps rights that its user has lost", 20),
    rights("subscription_outlives_right", "events are pushed to who has lost the right", 20),
    rights("users_not_synced", "a change of users is answered before it is durable", 20),
];

/// All of them.
pub fn all() -> impl Iterator<Item = &'static Mutant> {
    LANE_1.iter().chain(&LANE_2).chain(&LANE_3).chain(&LANE_4).chain(&LANE_5).chain(&LANE_6)
}

/// Bugs that their seeds need not notice, and why: where one stays, it is for a reason that can be read.
pub const HARD_TO_SEE: [(&str, &str); 2] = [
    (
        "skip_zero_fill",
        "It shows only if power is lost while less lies over what was taken back than that took. One of some 100 seeds has \
     this order of events.",
    ),
    (
        "refill_to_commit",
        "It shows only if a leader still waits for other replicas to store what the damaged one had already stored: with \
     five replicas, when two of them are reached by heartbeats but not by entries for as long as the damaged one needs \
     to start and to be mended. One of some 500 seeds has this order of events.",
    ),
];

/// What became of one mutant.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// Which one.
    pub mutant: Mutant,
    /// Seeds until it was caught, and the signature; `None` if it survived its budget.
    pub killed: Option<(u64, String)>,
}

/// Runs each mutant (all of them, or those named) until it is caught or its budget is spent.
pub fn score(only: &[String], first_seed: u64, jobs: usize) -> Vec<Verdict> {
    let is_wanted =
        |mutant: &&Mutant| only.is_empty() || only.iter().any(|name| name == mutant.name);
    all().filter(is_wanted).map(|mutant| judge(*mutant, first_seed, jobs)).collect()
}

fn judge(mutant: Mutant, first_seed: u64, jobs: usize) -> Verdict {
    let campaign = Campaign {
        jobs,
        repeats: Repeats::Once,
        until: Until::FirstFailure,
        mutants: BTreeSet::from([mutant.name.to_owned()]),
        nodes: mutant.nodes,
        ..Campaign::of(mutant.lane, first_seed, first_seed + mutant.budget_seeds)
    };
    let summary = run(&campaign, &|| true);
    let first = summary.failures.into_iter().next();
    let killed = first.map(|failure| (failure.seed - first_seed + 1, failure.violation.signature));
    Verdict { mutant, killed }
}
