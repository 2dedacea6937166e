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

const fn members_bug(name: &'static str, breaks: &'static str, budget_seeds: u64) -> Mutant {
    Mutant { lane: Lane::Members, ..disk_bug(name, breaks, budget_seeds) }
}

/// The deliberate bugs that the simulation of an embedded store (`Lane::Disk`) must catch.
#[rustfmt::skip]
pub const DISK: &[Mutant] = &[
    disk_bug("retry_sync", "a failed fsync is retried", 50),
    disk_bug("takeover_without_fence", "a partition takes over a stream id without cancelling the earlier claim", 800),
    disk_bug("skip_dir_sync", "the directory is not synced after a segment is created", 60),
    disk_bug("cut_any_bad_tail", "recovery mistakes bit rot for a torn write and truncates the log", 50),
    disk_bug("full_stops_reads", "a full disk also makes reads fail", 50),
    disk_bug("checkpoint_ignored", "recovery ignores the checkpoint and replays too much of the log", 20),
    disk_bug("append_time_forgotten", "timestamps go backwards after a restart with the clock set back", 50),
    disk_bug("id_time_too_narrow", "an index's time range excludes its newest event ids", 50),
    disk_bug("missing_log_passed", "recovery accepts a bucket whose segment files are missing", 100),
    Mutant { signature: Some("atomic/half"), ..disk_bug("half_transaction", "readers see part of a transaction", 20) },
];

/// The deliberate bugs that the replication simulation (`Lane::Replica`) must catch.
#[rustfmt::skip]
pub const REPLICA: &[Mutant] = &[
    replica_bug("vote_not_synced", "a vote is granted but never saved", 200),
    replica_bug("commit_from_tail", "an entry counts as committed once a single node has synced it", 20),
    replica_bug("read_without_question", "a node serves a read without asking for the commit index", 20),
    replica_bug("retry_unchecked", "a retried append is treated as a new one", 60),
];

/// The deliberate bugs that the whole-system simulation must catch with ordinary clients alone. Bugs that need a
/// simulated operator or specialised client are listed in the `roles` modules.
#[rustfmt::skip]
pub const SERVERS: &[Mutant] = &[
    cluster_bug(1, "resume_plus_one", "a subscription starts one event too late", 20),
    cluster_bug(1, "drop_on_full_window", "a subscription drops an event when its window fills up", 20),
    cluster_bug(1, "subscription_leaked", "a subscription outlives its connection", 50),
    cluster_bug(1, "refusal_lost", "a rejected append gets no error reply", 20),
    cluster_bug(1, "cache_ignores_partition", "streams with the same id share their cached events across partitions", 150),
    cluster_bug(1, "range_end_ignored", "a scan continues past the end of its range", 20),
    cluster_bug(1, "page_passes_one", "the next page of EALL starts one event too late", 100),
    cluster_bug(3, "damage_left", "a corrupt replica is never repaired from the other nodes", 200),
];

/// The deliberate bugs that the simulation of membership changes (`Lane::Members`) must catch.
#[rustfmt::skip]
pub const MEMBERS: &[Mutant] = &[
    members_bug("change_not_noted", "a membership change is written to the log but not to the state file", 20),
];

/// The deliberate bugs that recomputing derived state must catch.
#[rustfmt::skip]
pub const DERIVED: &[Mutant] = &[
    disk_bug("timestamp_not_indexed", "the live secondary index lacks the timestamps of events", 20),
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
    let listed = DISK.iter().chain(REPLICA).chain(MEMBERS).chain(SERVERS).chain(DERIVED);
    listed.copied().chain(crate::roles::bugs())
}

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
