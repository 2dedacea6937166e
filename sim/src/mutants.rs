//! Lists the deliberate bugs, and measures how many seeds the simulator needs to catch each.

use std::collections::BTreeSet;

use crate::campaign::{Campaign, Lane, RepeatMode, StopCondition, run};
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
    /// The signature that must catch the bug, if it proves one checker and others often catch it first.
    pub signature: Option<&'static str>,
}

const fn disk_bug(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    let (lane, nodes, role, beside) = (Lane::Disk, None, None, None);
    Mutant { name, lane, breaks, budget_seeds, nodes, role, beside, signature: None }
}

const fn replica_bug(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Replica, ..disk_bug(name, breaks, budget_seeds) }
}

/// Defines a deliberate bug that the whole-system simulation must catch.
pub(crate) const fn server_bug(
    name: &'static str,
    breaks: &'static str,
    budget_seeds: u64,
) -> Mutant {
    Mutant { lane: Lane::Everything, ..disk_bug(name, breaks, budget_seeds) }
}

/// Defines a deliberate bug that the whole-system simulation must catch when it starts with `nodes` servers.
pub(crate) const fn cluster_bug(
    nodes: u8,
    name: &'static str,
    breaks: &'static str,
    budget_seeds: u64,
) -> Mutant {
    Mutant { nodes: Some(nodes), ..server_bug(name, breaks, budget_seeds) }
}

const fn with_role(role: RoleKind, bug: Mutant) -> Mutant {
    Mutant { role: Some(role), ..bug }
}

const fn members_bug(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Members, ..disk_bug(name, breaks, budget_seeds) }
}

/// The deliberate bugs that the simulation of an embedded store (`Lane::Disk`) must catch.
#[rustfmt::skip]
pub const DISK: [Mutant; 30] = [
    disk_bug("skip_sync", "an append is acknowledged without an fsync", 5),
    disk_bug("ack_before_sync", "an append is acknowledged before its fsync completes", 5),
    disk_bug("sync_begun_early", "an fsync starts before its data is written", 5),
    disk_bug("sync_error_ignored", "an append is acknowledged although its fsync failed", 20),
    disk_bug("retry_sync", "a failed fsync is retried", 50),
    disk_bug("unsynced_trusted", "recovery trusts a possibly unsynced log tail instead of rewriting it", 100),
    disk_bug("skip_dir_sync", "the directory is not synced after a segment is created", 60),
    disk_bug("no_body_crc", "event checksums are not verified", 5),
    disk_bug("no_header_crc", "frame header checksums are not verified", 50),
    disk_bug("cut_any_bad_tail", "recovery mistakes bit rot for a torn write and truncates the log", 50),
    disk_bug("full_as_success", "a write that failed on a full disk is reported as successful", 50),
    disk_bug("full_stops_reads", "a full disk also makes reads fail", 50),
    disk_bug("seal_before_sync", "a segment is sealed before its final length is synced", 100),
    disk_bug("checkpoint_ignored", "recovery ignores the checkpoint and replays too much of the log", 20),
    disk_bug("stale_checkpoint", "recovery trusts a checkpoint that extends past the end of the log", 100),
    disk_bug("index_before_data", "events become readable before they are synced", 100),
    disk_bug("no_index_crc", "index page checksums are not verified", 100),
    disk_bug("filter_miss", "an index lookup misses one key in a thousand", 50),
    disk_bug("append_time_forgotten", "timestamps go backwards after a restart with the clock set back", 50),
    disk_bug("open_heads_forgotten", "cache eviction drops the stream versions of in-flight appends", 100),
    disk_bug("later_pages_missed", "a lookup by event id searches only the first index page", 200),
    disk_bug("head_not_refreshed", "sealing a segment leaves stale stream versions in the cache", 100),
    disk_bug("check_word_ignored", "a matching stream hash is accepted as proof of the partition key", 200),
    disk_bug("merge_keeps_older_head", "an index merge puts a stream's entries in the wrong order", 200),
    disk_bug("failed_run_passed", "a lookup skips a corrupt merged index without falling back to the segment indexes", 200),
    disk_bug("id_time_too_narrow", "an index's time range excludes its newest event ids", 50),
    disk_bug("missing_log_passed", "recovery accepts a bucket whose segment files are missing", 100),
    Mutant { signature: Some("atomic/half"), ..disk_bug("half_transaction", "readers see part of a transaction", 20) },
    disk_bug("sound_run_refused", "startup refuses every merged index and builds it again", 200),
    disk_bug("saved_index_refused", "startup ignores a saved secondary index that covers the whole log", 20),
];

/// The deliberate bugs that the replication simulation (`Lane::Replica`) must catch.
#[rustfmt::skip]
pub const REPLICA: [Mutant; 30] = [
    replica_bug("follower_acks_early", "a follower acknowledges entries before its fsync", 20),
    replica_bug("leader_counts_early", "a leader counts itself towards the quorum before its fsync", 50),
    replica_bug("leader_plans_early", "a new leader accepts appends before it has applied its log", 50),
    replica_bug("vote_not_synced", "a vote is granted but never saved", 200),
    replica_bug("vote_forgotten", "a node forgets its vote when it restarts", 200),
    replica_bug("skip_zero_fill", "truncated entries are not zeroed on disk", 200),
    replica_bug("claim_forgotten", "preallocation writes zeros over a log write that is in flight", 200),
    replica_bug("commit_from_tail", "an entry counts as committed once a single node has synced it", 20),
    replica_bug("commit_told_unmatched", "a follower is told to commit entries that may not match the leader's", 20),
    replica_bug("deposed_leader_acks", "a deposed leader acknowledges its uncommitted appends", 60),
    replica_bug("old_term_accepted", "a leader accepts an append that was sent in an earlier term", 200),
    replica_bug("refusal_not_confirmed", "a leader rejects an append without confirming that it still leads", 200),
    replica_bug("read_without_question", "a node serves a read without asking for the commit index", 20),
    replica_bug("read_before_applied", "a read does not wait until the commit index is applied", 50),
    replica_bug("retry_unchecked", "a retried append is treated as a new one", 60),
    replica_bug("retry_outruns", "an append is retried after later appends were stored", 200),
    replica_bug("unread_index_passed", "recovery continues without an index that it cannot read", 300),
    replica_bug("unread_as_unwritten", "recovery treats unreadable sectors as unwritten space", 200),
    replica_bug("boundary_kept", "a replica keeps a segment boundary that the other replicas do not have", 200),
    replica_bug("call_numbers_reused", "a reply to a request from before a restart is matched to a new request", 200),
    replica_bug("refill_unconfirmed", "a leader repairs a replica without confirming that it still leads", 200),
    replica_bug("refill_to_commit", "a repair omits uncommitted entries that the replica may have acknowledged", 600),
    replica_bug("refill_keeps_open", "a repair keeps uncommitted entries that the leader may have replaced", 200),
    replica_bug("repair_not_noted", "a node forgets an interrupted repair when it restarts", 200),
    replica_bug("scrub_reads_nothing", "the scrub marks segments as checked without reading them", 200),
    replica_bug("stranger_trusted", "a node whose disk was wiped is accepted as the old member", 200),
    replica_bug("older_copy_trusted", "a node that runs on an old copy of its disk is accepted", 200),
    replica_bug("unsettled_forgotten", "a timed-out append that may still commit is treated as lost", 400),
    replica_bug("follower_shows_late", "a follower exposes an event only when the next one arrives", 50),
    replica_bug("late_call_taken", "a delayed append is executed although a retry has superseded it", 200),
];

/// The deliberate bugs that the whole-system simulation must catch with ordinary clients alone. Bugs that need a
/// simulated operator or specialised client are listed in the `roles` modules.
#[rustfmt::skip]
pub const SERVERS: [Mutant; 30] = [
    cluster_bug(1, "sync_skipped_rarely", "one fsync in a thousand is skipped", 200),
    cluster_bug(1, "resume_plus_one", "a subscription starts one event too late", 20),
    cluster_bug(1, "resume_minus_one", "a subscription starts one event too early", 20),
    cluster_bug(1, "handover_gap", "a subscription skips events that are appended while it catches up", 200),
    cluster_bug(1, "drop_on_full_window", "a subscription drops an event when its window fills up", 20),
    cluster_bug(1, "window_ignored", "a subscription pushes more events than its window allows", 20),
    cluster_bug(1, "subscription_leaked", "a subscription outlives its connection", 50),
    cluster_bug(1, "end_wakes_nobody", "ending a subscription stalls the others on its connection", 200),
    cluster_bug(1, "refusal_lost", "a rejected append gets no error reply", 20),
    cluster_bug(1, "new_event_id", "the server replaces the client's event id", 20),
    cluster_bug(1, "unknown_as_refused", "an append with an unknown outcome is reported as rejected", 200),
    cluster_bug(1, "wrongver_from_tail", "WRONGVER reports an uncommitted version", 200),
    cluster_bug(1, "retry_in_flight_refused", "a retry of an in-flight append is reported as a conflict", 100),
    cluster_bug(1, "scan_ends_early", "a scan that hits the reply size limit claims to be complete", 50),
    cluster_bug(1, "rest_not_compared", "a retry with a different number of events gets the original reply", 100),
    cluster_bug(1, "metadata_not_compared", "a retry with different metadata gets the original reply", 100),
    cluster_bug(1, "head_from_cache", "a stream seems to end where its cached events do", 40),
    cluster_bug(1, "cache_ignores_partition", "streams with the same id share their cached events across partitions", 150),
    cluster_bug(1, "extended_over_gap", "a commit extends a cached stream that lacks the previous event", 40),
    cluster_bug(3, "extended_before_commit", "a replica caches events when it stores them, before they are committed", 400),
    cluster_bug(1, "range_end_ignored", "a scan continues past the end of its range", 20),
    cluster_bug(1, "seek_passes_one", "a search by time skips the first matching event", 50),
    cluster_bug(1, "page_passes_one", "the next page of EALL starts one event too late", 100),
    cluster_bug(1, "listed_stream_lost", "ESTREAMS omits a stream at a page boundary", 100),
    cluster_bug(1, "output_never_freed", "output buffer memory is never released", 100),
    cluster_bug(1, "queued_never_freed", "the memory of a queued MULTI transaction is never released", 100),
    cluster_bug(1, "unsubscribed_unasked", "a server that shuts down sends unsolicited unsubscribe messages", 100),
    cluster_bug(3, "damage_left", "a corrupt replica is never repaired from the other nodes", 200),
    cluster_bug(3, "introduction_ignored", "nodes ignore the peer addresses that other nodes announce", 100),
    cluster_bug(3, "parcel_reversed", "a batch of forwarded appends arrives in reverse order", 100),
];

/// The deliberate bugs that the simulation of membership changes (`Lane::Members`) must catch.
#[rustfmt::skip]
pub const MEMBERS: [Mutant; 12] = [
    members_bug("change_not_noted", "a membership change is written to the log but not to the state file", 20),
    members_bug("learner_votes_empty", "a learner is promoted to voter before it has caught up", 50),
    members_bug("replica_id_reused", "a new replica gets an id that was used before", 50),
    members_bug("second_node_votes", "a learner is promoted even if that leaves an even number of voters", 100),
    members_bug("working_voter_leaves_first", "a voter is removed before its replacement is promoted", 200),
    members_bug("removed_leader_stays", "a leader keeps leading after its own removal", 200),
    members_bug("removed_goes_at_once", "a removed voter deletes its replica while the others may still need it", 200),
    members_bug("old_table_amended", "two joining nodes get the same node number", 100),
    members_bug("holder_forgotten", "a node is removed from the cluster while it is still a voter", 100),
    members_bug("cut_change_kept", "a truncated membership change stays in the state file", 400),
    members_bug("old_peer_gets_filters", "a peer with protocol 0 is sent filtered reads and conditional appends", 100),
    members_bug("unsaved_peer_dismissed", "a node that fails to save a peer's greeting refuses that peer permanently", 400),
];

/// The deliberate bugs that recomputing derived state must catch.
#[rustfmt::skip]
pub const DERIVED: [Mutant; 5] = [
    disk_bug("key_not_indexed", "a secondary index file lacks the postings of partition keys", 100),
    disk_bug("timestamp_not_indexed", "the live secondary index lacks the timestamps of events", 20),
    with_role(RoleKind::Users, server_bug("changed_user_not_announced", "sessions notice only added and deleted users", 20)),
    with_role(RoleKind::Forget, cluster_bug(1, "retention_sum_drifts", "the sum of a retention rule loses a byte with each trim", 200)),
    with_role(RoleKind::Groups, server_bug("cursor_change_not_saved", "an acknowledgement does not cause a group to be saved", 20)),
];

/// Returns whether the deliberate bug `name` is enabled. `name` must include the `mutant/` prefix.
#[cfg_attr(
    not(feature = "mutants"),
    expect(unused_variables, reason = "this build has no deliberate bugs")
)]
pub(crate) fn is_enabled(io: &sierradb_io::Io, name: &'static str) -> bool {
    #[cfg(feature = "mutants")]
    return io.mutant(name);
    #[cfg(not(feature = "mutants"))]
    false
}

/// Returns all deliberate bugs.
pub fn all() -> impl Iterator<Item = Mutant> {
    let listed = DISK.iter().chain(&REPLICA).chain(&MEMBERS).chain(&SERVERS).chain(&DERIVED);
    listed.copied().chain(crate::roles::bugs())
}

/// The deliberate bugs that may go undetected within their seed budget, each with the reason.
pub const HARD_TO_DETECT: [(&str, &str); 2] = [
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
pub fn test_mutants(
    only: &[String],
    first_seed: u64,
    jobs: usize,
) -> impl Iterator<Item = Verdict> {
    let is_wanted =
        |mutant: &Mutant| only.is_empty() || only.iter().any(|name| name == mutant.name);
    all().filter(is_wanted).map(move |mutant| test_mutant(mutant, first_seed, jobs))
}

fn test_mutant(mutant: Mutant, first_seed: u64, jobs: usize) -> Verdict {
    let campaign = Campaign {
        jobs,
        repeats: RepeatMode::Once,
        until: mutant.signature.map_or(StopCondition::FirstFailure, |_| StopCondition::LastSeed),
        mutants: BTreeSet::from([mutant.name.to_owned()]),
        nodes: mutant.nodes,
        roles: Some(mutant.role.into_iter().chain(mutant.beside).collect()),
        ..Campaign::new(mutant.lane, first_seed, first_seed + mutant.budget_seeds)
    };
    let summary = run(&campaign, &|| true);
    // Rerun each failing seed without the deliberate bug, and count the bug as caught only if the seed then passes.
    let control = Campaign { mutants: BTreeSet::new(), ..campaign };
    let (mut killed, mut unrelated) = (None, None);
    for failure in summary.failures {
        if mutant.signature.is_some_and(|it| it != failure.violation.signature) {
            continue;
        }
        match control.run_seed(failure.seed).result {
            Ok(_) => {
                killed.get_or_insert((failure.seed - first_seed + 1, failure.violation.signature))
            }
            Err(violation) => unrelated.get_or_insert((failure.seed, violation.signature)),
        };
    }
    Verdict { mutant, killed, unrelated }
}
