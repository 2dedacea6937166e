//! Lists the deliberate bugs, and measures how many seeds the simulator needs to catch each.

use std::collections::BTreeSet;

use crate::campaign::{Campaign, Lane, Repeats, Until, run};
use crate::roles::RoleKind;

/// A deliberate bug in the product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutant {
    /// The name used in `mutant!(io, name)`.
    pub name: &'static str,
    /// The kind of simulation that must catch the bug.
    pub lane: Lane,
    /// A description of the faulty behaviour.
    pub breaks: &'static str,
    /// Number of seeds within which the bug must be caught.
    pub budget_seeds: u64,
    /// The initial number of servers, if the bug is triggered only with a specific cluster size.
    pub nodes: Option<u8>,
    /// The role (simulated operator or specialised client) that must catch the bug. Only this role and `beside` are
    /// enabled.
    pub role: Option<RoleKind>,
    /// A second simulated operator or specialised client that must run alongside `role` to trigger the bug.
    pub beside: Option<RoleKind>,
}

const fn mutant(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { name, lane: Lane::Disk, breaks, budget_seeds, nodes: None, role: None, beside: None }
}

const fn replica(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Replica, ..mutant(name, breaks, budget_seeds) }
}

/// Defines a deliberate bug that the whole-system simulation must catch.
pub(crate) const fn server(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Everything, ..mutant(name, breaks, budget_seeds) }
}

/// Defines a deliberate bug that the whole-system simulation must catch when it starts with `nodes` servers.
pub(crate) const fn servers(
    nodes: u8,
    name: &'static str,
    breaks: &'static str,
    budget_seeds: u64,
) -> Mutant {
    Mutant { nodes: Some(nodes), ..server(name, breaks, budget_seeds) }
}

const fn with(role: RoleKind, bug: Mutant) -> Mutant {
    Mutant { role: Some(role), ..bug }
}

const fn members(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Members, ..mutant(name, breaks, budget_seeds) }
}

/// The deliberate bugs that the simulation of an embedded store (`Lane::Disk`) must catch.
#[rustfmt::skip]
pub const DISK: [Mutant; 30] = [
    mutant("skip_sync", "an append is acknowledged without an fsync", 5),
    mutant("ack_before_sync", "an append is acknowledged before its fsync completes", 5),
    mutant("sync_begun_early", "an fsync starts before its data is written", 5),
    mutant("sync_error_ignored", "an append is acknowledged although its fsync failed", 20),
    mutant("retry_sync", "a failed fsync is retried", 50),
    mutant("unsynced_trusted", "recovery trusts a possibly unsynced log tail instead of rewriting it", 100),
    mutant("skip_dir_sync", "the directory is not synced after a segment is created", 60),
    mutant("no_body_crc", "event checksums are not verified", 5),
    mutant("no_header_crc", "frame header checksums are not verified", 50),
    mutant("cut_any_bad_tail", "recovery mistakes bit rot for a torn write and truncates the log", 50),
    mutant("full_as_success", "a write that failed on a full disk is reported as successful", 50),
    mutant("full_stops_reads", "a full disk also makes reads fail", 50),
    mutant("seal_before_sync", "a segment is sealed before its final length is synced", 100),
    mutant("checkpoint_ignored", "recovery ignores the checkpoint and replays too much of the log", 20),
    mutant("stale_checkpoint", "recovery trusts a checkpoint that extends past the end of the log", 100),
    mutant("index_before_data", "events become readable before they are synced", 100),
    mutant("no_index_crc", "index page checksums are not verified", 100),
    mutant("filter_miss", "an index lookup misses one key in a thousand", 50),
    mutant("append_time_forgotten", "timestamps go backwards after a restart with the clock set back", 50),
    mutant("open_heads_forgotten", "cache eviction drops the stream versions of in-flight appends", 100),
    mutant("later_pages_missed", "a lookup by event id searches only the first index page", 200),
    mutant("head_not_refreshed", "sealing a segment leaves stale stream versions in the cache", 100),
    mutant("check_word_ignored", "a matching stream hash is accepted as proof of the partition key", 200),
    mutant("merge_keeps_older_head", "an index merge puts a stream's entries in the wrong order", 200),
    mutant("failed_run_passed", "a lookup skips a corrupt merged index without falling back to the segment indexes", 200),
    mutant("id_time_too_narrow", "an index's time range excludes its newest event ids", 50),
    mutant("missing_log_passed", "recovery accepts a bucket whose segment files are missing", 100),
    mutant("half_transaction", "readers see part of a transaction", 20),
    mutant("sound_run_refused", "startup refuses every merged index and builds it again", 200),
    mutant("saved_index_refused", "startup ignores a saved secondary index that covers the whole log", 20),
];

/// The deliberate bugs that the replication simulation (`Lane::Replica`) must catch.
#[rustfmt::skip]
pub const REPLICA: [Mutant; 30] = [
    replica("follower_acks_early", "a follower acknowledges entries before its fsync", 20),
    replica("leader_counts_early", "a leader counts itself towards the quorum before its fsync", 50),
    replica("leader_plans_early", "a new leader accepts appends before it has applied its log", 50),
    replica("vote_not_synced", "a vote is granted but never saved", 200),
    replica("vote_forgotten", "a node forgets its vote when it restarts", 200),
    replica("skip_zero_fill", "truncated entries are not zeroed on disk", 200),
    replica("claim_forgotten", "preallocation writes zeros over a log write that is in flight", 200),
    replica("commit_from_tail", "an entry counts as committed once a single node has synced it", 20),
    replica("commit_told_unmatched", "a follower is told to commit entries that may not match the leader's", 20),
    replica("deposed_leader_acks", "a deposed leader acknowledges its uncommitted appends", 60),
    replica("old_term_accepted", "a leader accepts an append that was sent in an earlier term", 200),
    replica("refusal_not_confirmed", "a leader rejects an append without confirming that it still leads", 200),
    replica("read_without_question", "a node serves a read without asking for the commit index", 20),
    replica("read_before_applied", "a read does not wait until the commit index is applied", 50),
    replica("retry_unchecked", "a retried append is treated as a new one", 60),
    replica("retry_outruns", "an append is retried after later appends were stored", 200),
    replica("unread_index_passed", "recovery continues without an index that it cannot read", 300),
    replica("unread_as_unwritten", "recovery treats unreadable sectors as unwritten space", 200),
    replica("boundary_kept", "a replica keeps a segment boundary that the other replicas do not have", 200),
    replica("call_numbers_reused", "a reply to a request from before a restart is matched to a new request", 200),
    replica("refill_unconfirmed", "a leader repairs a replica without confirming that it still leads", 200),
    replica("refill_to_commit", "a repair omits uncommitted entries that the replica may have acknowledged", 600),
    replica("refill_keeps_open", "a repair keeps uncommitted entries that the leader may have replaced", 200),
    replica("repair_not_noted", "a node forgets an interrupted repair when it restarts", 200),
    replica("scrub_reads_nothing", "the scrub marks segments as checked without reading them", 200),
    replica("stranger_trusted", "a node whose disk was wiped is accepted as the old member", 200),
    replica("older_copy_trusted", "a node that runs on an old copy of its disk is accepted", 200),
    replica("unsettled_forgotten", "a timed-out append that may still commit is treated as lost", 400),
    replica("follower_shows_late", "a follower exposes an event only when the next one arrives", 50),
    replica("late_call_taken", "a delayed append is executed although a retry has superseded it", 200),
];

/// The deliberate bugs that the whole-system simulation must catch with ordinary clients alone. Bugs that need a
/// simulated operator or specialised client are listed in the `roles` modules.
#[rustfmt::skip]
pub const SERVERS: [Mutant; 30] = [
    servers(1, "sync_skipped_rarely", "one fsync in a thousand is skipped", 200),
    servers(1, "resume_plus_one", "a subscription starts one event too late", 20),
    servers(1, "resume_minus_one", "a subscription starts one event too early", 20),
    servers(1, "handover_gap", "a subscription skips events that are appended while it catches up", 200),
    servers(1, "drop_on_full_window", "a subscription drops an event when its window fills up", 20),
    servers(1, "window_ignored", "a subscription pushes more events than its window allows", 20),
    servers(1, "subscription_leaked", "a subscription outlives its connection", 50),
    servers(1, "end_wakes_nobody", "ending a subscription stalls the others on its connection", 200),
    servers(1, "refusal_lost", "a rejected append gets no error reply", 20),
    servers(1, "new_event_id", "the server replaces the client's event id", 20),
    servers(1, "unknown_as_refused", "an append with an unknown outcome is reported as rejected", 200),
    servers(1, "wrongver_from_tail", "WRONGVER reports an uncommitted version", 200),
    servers(1, "retry_in_flight_refused", "a retry of an in-flight append is reported as a conflict", 100),
    servers(1, "scan_ends_early", "a scan that hits the reply size limit claims to be complete", 50),
    servers(1, "rest_not_compared", "a retry with a different number of events gets the original reply", 100),
    servers(1, "metadata_not_compared", "a retry with different metadata gets the original reply", 100),
    servers(1, "head_from_cache", "a stream seems to end where its cached events do", 40),
    servers(1, "cache_ignores_partition", "streams with the same id share their cached events across partitions", 150),
    servers(1, "extended_over_gap", "a commit extends a cached stream that lacks the previous event", 40),
    servers(3, "extended_before_commit", "a replica caches events when it stores them, before they are committed", 400),
    servers(1, "range_end_ignored", "a scan continues past the end of its range", 20),
    servers(1, "seek_passes_one", "a search by time skips the first matching event", 50),
    servers(1, "page_passes_one", "the next page of EALL starts one event too late", 100),
    servers(1, "listed_stream_lost", "ESTREAMS omits a stream at a page boundary", 100),
    servers(1, "output_never_freed", "output buffer memory is never released", 100),
    servers(1, "queued_never_freed", "the memory of a queued MULTI transaction is never released", 100),
    servers(1, "unsubscribed_unasked", "a server that shuts down sends unsolicited unsubscribe messages", 100),
    servers(3, "damage_left", "a corrupt replica is never repaired from the other nodes", 200),
    servers(3, "introduction_ignored", "nodes ignore the peer addresses that other nodes announce", 100),
    servers(3, "parcel_reversed", "a batch of forwarded appends arrives in reverse order", 100),
];

/// The deliberate bugs that the simulation of membership changes (`Lane::Members`) must catch.
#[rustfmt::skip]
pub const MEMBERS: [Mutant; 12] = [
    members("change_not_noted", "a membership change is written to the log but not to the state file", 20),
    members("learner_votes_empty", "a learner is promoted to voter before it has caught up", 50),
    members("replica_id_reused", "a new replica gets an id that was used before", 50),
    members("second_node_votes", "a learner is promoted even if that leaves an even number of voters", 100),
    members("working_voter_leaves_first", "a voter is removed before its replacement is promoted", 200),
    members("removed_leader_stays", "a leader keeps leading after its own removal", 200),
    members("removed_goes_at_once", "a removed voter deletes its replica while the others may still need it", 200),
    members("old_table_amended", "two joining nodes get the same node number", 100),
    members("holder_forgotten", "a node is removed from the cluster while it is still a voter", 100),
    members("cut_change_kept", "a truncated membership change stays in the state file", 400),
    members("old_peer_gets_filters", "a peer with protocol 0 is sent filtered reads and conditional appends", 100),
    members("unsaved_peer_dismissed", "a node that fails to save a peer's greeting refuses that peer permanently", 400),
];

/// The deliberate bugs that recomputing derived state must catch.
#[rustfmt::skip]
pub const DERIVED: [Mutant; 5] = [
    mutant("key_not_indexed", "a secondary index file lacks the postings of partition keys", 100),
    mutant("timestamp_not_indexed", "the live secondary index lacks the timestamps of events", 20),
    with(RoleKind::Users, server("changed_user_not_announced", "sessions notice only added and deleted users", 20)),
    with(RoleKind::Forget, servers(1, "retention_sum_drifts", "the sum of a retention rule loses a byte with each trim", 200)),
    with(RoleKind::Groups, server("cursor_change_not_saved", "an acknowledgement does not cause a group to be saved", 20)),
];

/// Returns whether the deliberate bug `name` is enabled. `name` must include the `mutant/` prefix.
#[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "this build has no bugs"))]
pub(crate) fn is_on(io: &sierradb_io::Io, name: &'static str) -> bool {
    #[cfg(feature = "mutants")]
    return io.mutant(name);
    #[cfg(not(feature = "mutants"))]
    false
}

/// Returns all deliberate bugs.
pub fn all() -> impl Iterator<Item = Mutant> {
    DISK.iter()
        .chain(&REPLICA)
        .chain(&MEMBERS)
        .chain(&SERVERS)
        .chain(&DERIVED)
        .copied()
        .chain(crate::roles::bugs())
}

/// The deliberate bugs that may go undetected within their seed budget, each with the reason.
pub const HARD_TO_SEE: [(&str, &str); 2] = [
    (
        "skip_zero_fill",
        "It is visible only if power fails while the entries that replace the truncated ones are shorter than those were. About one seed in 100 does this.",
    ),
    (
        "refill_to_commit",
        "It is visible only while the leader still waits for other replicas to store entries that the corrupt replica had stored. That takes five replicas, \
         two of which get heartbeats but no entries until the corrupt one has restarted and been repaired. About one seed in 500 does this.",
    ),
];

/// The result of running the simulator with one deliberate bug enabled.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// The deliberate bug that was enabled.
    pub mutant: Mutant,
    /// The number of seeds needed to catch the bug, and the failure signature. `None` if the bug was not caught within
    /// `budget_seeds`.
    pub killed: Option<(u64, String)>,
    /// A seed that fails without the bug too, and its failure signature. Such a seed ends the search.
    pub unrelated: Option<(u64, String)>,
}

/// Runs seeds for each deliberate bug in `only` (all bugs if it is empty), until the bug is caught or its seed budget
/// is spent.
pub fn score(only: &[String], first_seed: u64, jobs: usize) -> impl Iterator<Item = Verdict> {
    let is_wanted =
        |mutant: &Mutant| only.is_empty() || only.iter().any(|name| name == mutant.name);
    all().filter(is_wanted).map(move |mutant| judge(mutant, first_seed, jobs))
}

fn judge(mutant: Mutant, first_seed: u64, jobs: usize) -> Verdict {
    let campaign = Campaign {
        jobs,
        repeats: Repeats::Once,
        until: Until::FirstFailure,
        mutants: BTreeSet::from([mutant.name.to_owned()]),
        nodes: mutant.nodes,
        roles: Some(mutant.role.into_iter().chain(mutant.beside).collect()),
        ..Campaign::of(mutant.lane, first_seed, first_seed + mutant.budget_seeds)
    };
    let summary = run(&campaign, &|| true);
    // Rerun each failing seed without the deliberate bug, and count the bug as caught only if the seed then passes.
    let control = Campaign { mutants: BTreeSet::new(), ..campaign };
    let (mut killed, mut unrelated) = (None, None);
    for failure in summary.failures {
        match control.run_seed(failure.seed).result {
            Ok(_) => {
                killed.get_or_insert((failure.seed - first_seed + 1, failure.violation.signature))
            }
            Err(violation) => unrelated.get_or_insert((failure.seed, violation.signature)),
        };
    }
    Verdict { mutant, killed, unrelated }
}
