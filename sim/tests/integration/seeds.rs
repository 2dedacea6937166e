//! Runs fixed seeds of every lane (simulation mode) twice, to check that they pass and are deterministic.
//!
//! `SIM_SEED=0x51f3` runs one seed, and `SIM_SEED=random` a random one, which is printed on failure. `SIM_SEEDS=500`
//! sets the number of seeds. Other values are an error.
#![expect(
    clippy::disallowed_methods,
    reason = "the variables only choose seeds, and threads share no run"
)]

use std::ops::Range;

use sierradb_io::sim::search_size;
use sim::campaign::{Campaign, Lane, Outcome, Summary, repro_line, run};
use sim::cli::parse_seed;
use sim::roles::RoleKind;
use sim::roles::command_table::{self, CommandEntry};

/// The number of seeds for the embedded-store simulation (`Lane::Disk`) in the long test mode. The short mode runs
/// one seed of each lane. `cargo ci sim` runs more seeds, in a release build.
const SEEDS: u64 = 100;
const EVERYTHING_SEEDS: u64 = 50;
/// The number of seeds for the replication simulation, which is slower than the disk simulation and so gets fewer.
const REPLICA_SEEDS: u64 = 12;
const MEMBERS_SEEDS: u64 = 12;

/// Regression seeds for the embedded-store simulation (`Lane::Disk`), each with the bug that it exposed. New seeds must
/// be found whenever the simulation's parameters or workload change. Bugs too rare to find again have unit tests in
/// core's `creation.rs`.
const FIXED: [(u64, &str); 12] = [
    (0x2195_e184, "a check took a segment with an outdated index file for sealed"),
    (0xe90f_ba56, "the header of an empty segment was zeroed, and a failed sync lost the zeros"),
    (0x2809_463e, "a check blamed the store for the sync of a write that was already in flight"),
    (0xb1, "appends went on after the sync of a segment's file had failed in the background"),
    (0x1e1, "the same, late in a run"),
    (0xe2, "the same, in one of several buckets"),
    (0x238, "a failed sync of a segment's file was made again"),
    (0x72, "the same, by a task that did not hear of it in time"),
    (0x118, "the same, in a later segment"),
    (0x4b0, "an index was rebuilt while a read looked elsewhere, which failed all the same"),
    (0x100f, "an old index file made a start believe the page cache after a failed sync"),
    (0xc62c, "a start read the header of the last segment twice"),
];

/// Regression seeds for the replication simulation (`Lane::Replica`), each with the bug that it exposed.
const FIXED_REPLICAS: [(u64, &str); 12] = [
    (0xcb41_6f01, "a check expected startup to write to a page that was lost after it was read"),
    (0xada0_7e67, "a misplaced segment header made the corrupt segment before it look empty"),
    (0xca2d_c434, "the simulator took a frame for repaired before its first byte was restored"),
    (0x9dad_d365, "the run ended while a slow disk was repairing an unreadable sector"),
    (0x8073_d6ca, "a kill left the last byte of a repair unsynced, and the replica ran with it"),
    (0x8073_d77c, "the search for terms took uncommitted entries in a later segment for corrupt"),
    (0x2b99_f873, "a check expected reads to find corruption in a leader's empty entry"),
    (0x89, "the answer to an earlier life of a node was taken for that to another append"),
    (0x5, "a damaged replica was to cut what it knew to be committed, and no longer had"),
    (0xe78a_b7ec, "with a short read-ahead, two unreadable pages were taken for a failed disk"),
    (0x79b3_ff5c, "with a short read-ahead, startup read the same pages again for each 8 bytes"),
    (0x525d_96d3, "startup rewrote the frames of a full segment, and never synced them"),
];

/// Regression seeds for the membership simulation (`Lane::Members`), each with the bug that it exposed.
const FIXED_MEMBERS: [(u64, &str); 2] = [
    (0xf5f3_dc80, "a silent voter left before its successor voted, just as another lost its disk"),
    (0x9789_c716, "a sole voter led a term before its vote was durable, and then lost power"),
];

/// Regression seeds for the full-server simulation (`Lane::Everything`). These failures are kept as seeds because
/// shrinking them into repro files takes too long.
const FIXED_SERVERS: [(u64, &str); 25] = [
    (0xf138_1af3, "the model did not expect a backup to end with a leader's empty entry"),
    (0x2bb9_73d6, "a repair left an empty segment in the middle of the log"),
    (0x9f20_0004, "restore --at missed a later trim that had the append time of its position"),
    (0x9f1f_ffd5, "a client used up its ports while five servers refused it for two minutes"),
    (0x2985_e3d8, "the model forgot that a removed node keeps its users when it joins again"),
    (0x4a29_1401, "five founders took turns at asking their seeds, and so never all met"),
    (0xe8f3_d360, "a check expected restarted founders to meet while their only seed was cut off"),
    (0x93dc_eef1, "PARK failed with READERR while the leader was repairing its copy of a note"),
    (0x8f95_40ed, "the model counted a voter whose promotion could not be committed"),
    (0x1395_dadd, "restore --accept-hole failed to redact a segment that ended with zeros"),
    (0x1395_dad7, "a repeated PARK got INVALIDARG after a crash had saved only the park"),
    (0x494c_2fbf, "the model did not expect `recover` to complete a torn frame from another copy"),
    (0x474c_30c9, "the simulator corrupted a frame that a redaction had already read"),
    (0xbdc7_157a, "a single server kept an empty segment, which a joining node began later"),
    (0xa4b6_d3e1, "the model expected a recovered directory without entries to begin alone"),
    (0xc0a4_c264, "a founder deleted the replicas of its own interrupted founding"),
    (0x567, "a read of a compacted segment fetched each page of the block table separately"),
    (0x451, "recover left a bucket read-only after a shorter copy had replaced its corrupt log"),
    (0x217, "a dry run of a retention rule took two round trips for each page"),
    (0xfd_8d33, "repair overlooked a missing segment before one with an unreadable header"),
    (0xa4_d459, "a power loss undid an erasure in a backup whose directories cannot be synced"),
    (0x785, "a node that was stopped during its first start wrote files after releasing its lock"),
    (0x552, "the lag of a group left out events that a follower had already served"),
    (0x40c, "a group's step over the rest of a failed batch was not saved"),
    (
        0x7ab3_fc11,
        "a page that a restore evicted from the cache was taken for a write to the backup",
    ),
];

fn seeds(long: u64) -> (u64, u64) {
    if let Ok(seed) = std::env::var("SIM_SEED") {
        let seed = if seed == "random" {
            random_seed()
        } else {
            parse_seed(&seed).expect("SIM_SEED is a number")
        };
        return (seed, seed + 1);
    }
    let count =
        std::env::var("SIM_SEEDS").map(|count| parse_seed(&count).expect("SIM_SEEDS is a number"));
    (0, count.unwrap_or(search_size(1, long)))
}

/// Returns a random seed from the operating system's entropy source.
fn random_seed() -> u64 {
    let mut bytes = [0; 4];
    sierradb_io::Io::os().entropy().fill_secret(&mut bytes);
    u32::from_le_bytes(bytes).into()
}

fn failures(campaign: &Campaign, summary: &Summary) -> Vec<String> {
    let line = |failure| repro_line(campaign, failure);
    summary.failures.iter().map(|it| format!("{}\n{}", it.violation, line(it))).collect()
}

/// Runs the seeds forwards and then backwards, and asserts that no outcome depends on the simulations before it.
fn run_in_both_orders(campaign: &Campaign, seeds: Range<u64>) -> Vec<(u64, Outcome)> {
    let outcomes = Vec::from_iter(seeds.map(|seed| (seed, campaign.run_seed(seed))));
    for (seed, first) in outcomes.iter().rev() {
        assert_eq!(campaign.run_seed(*seed), *first, "seed {seed:#x} is not deterministic");
    }
    outcomes
}

/// Runs the simulation mode `lane` over a range of seeds, and asserts that no guarantee is violated. Returns the
/// summary only if at least `long` seeds have run.
fn search(lane: Lane, long: u64) -> Option<Summary> {
    let (first_seed, next_seed) = seeds(long);
    let campaign = Campaign::new(lane, first_seed, next_seed);
    let mut summary = Summary::default();
    std::thread::scope(|scope| {
        let (campaign, middle) = (&campaign, first_seed.midpoint(next_seed));
        let halves = [first_seed..middle, middle..next_seed];
        for thread in halves.map(|seeds| scope.spawn(move || run_in_both_orders(campaign, seeds))) {
            thread
                .join()
                .expect("a thread has failed")
                .into_iter()
                .for_each(|(seed, it)| summary.record(seed, it));
        }
    });
    let lines = failures(&campaign, &summary);
    assert!(lines.is_empty(), "{}", lines.join("\n"));
    (next_seed - first_seed >= long).then_some(summary)
}

#[test]
fn regression_seeds_pass() {
    let of_disks = FIXED.map(|(seed, bug)| (Lane::Disk, seed, bug));
    let of_replicas = FIXED_REPLICAS.map(|(seed, bug)| (Lane::Replica, seed, bug));
    let of_members = FIXED_MEMBERS.map(|(seed, bug)| (Lane::Members, seed, bug));
    let of_servers = FIXED_SERVERS.map(|(seed, bug)| (Lane::Everything, seed, bug));
    // Full servers are too slow for the short mode, which is not optimised.
    let of_servers = search_size(&[][..], &of_servers);
    for (lane, seed, bug) in [&of_disks[..], &of_replicas, &of_members, of_servers].concat() {
        let campaign = Campaign::new(lane, seed, seed + 1);
        let lines = failures(&campaign, &run(&campaign, &|| true));
        assert!(lines.is_empty(), "{bug}: {}", lines.join("\n"));
    }
}

/// In this seed, a server is still running the appends of a disconnected client when the last role ends.
#[test]
fn audit_waits_for_the_appends_of_a_disconnected_client() {
    let (seed, roles) = (0xbf34_bae7, Some(vec![RoleKind::Commands, RoleKind::Members]));
    let plain = Campaign::new(Lane::Everything, seed, seed + 1);
    let outcome = Campaign { roles, is_focused: true, ..plain }.run_seed(seed);
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
}

/// The trace of this seed used to keep buffers alive, which changed the run and hid its failure.
#[test]
fn keeping_the_trace_does_not_change_a_run() {
    let seed = search_size(0, 0x79b3_feec);
    let plain = Campaign::new(Lane::Replica, seed, seed + 1);
    let traced = Campaign { trace_lines: 1, ..plain.clone() };
    let [plain, traced] = [plain, traced].map(|it| it.run_seed(seed));
    assert_eq!((plain.requests, plain.end_us), (traced.requests, traced.end_us));
    assert!(plain.result.is_ok(), "{:?}", plain.result);
}

#[test]
fn embedded_store_violates_no_guarantee_under_crashes_and_disk_faults() {
    if let Some(summary) = search(Lane::Disk, SEEDS) {
        assert!(summary.count("torn") > 100, "too few torn tails to mean anything: {summary:?}");
        assert!(summary.count("acks") > 2_000, "too few appends to mean anything: {summary:?}");
    }
}

#[test]
fn full_server_simulation_violates_no_guarantee_under_injected_faults() {
    if let Some(summary) = search(Lane::Everything, EVERYTHING_SEEDS) {
        let least = [
            ("boots", 150),
            ("acks", 3_000),
            ("pushes", 10_000),
            ("orders", 20),
            ("backups", 20),
            ("forget: purges", 20),
            ("forget: trims", 10),
        ];
        for (name, count) in least {
            assert!(summary.count(name) > count, "too few {name}: {:?}", summary.counts);
        }
        assert_every_form_is_sent(&summary);
    }
}

/// Commands, subcommands and options that the full-server simulation is not required to send, each with the reason.
const NEVER_SENT: [(&str, &str); 0] = [];

fn assert_every_form_is_sent(summary: &Summary) {
    let forms = command_table::entries().flat_map(CommandEntry::forms);
    let unsent = forms.filter(|form| !summary.sent.contains(form)).map(|form| form.to_string());
    let excused = NEVER_SENT.map(|(form, _)| form);
    assert_eq!(
        unsent.collect::<Vec<_>>(),
        excused,
        "let a role in sim/src/roles send these, or give the reason in NEVER_SENT"
    );
}

#[test]
fn replication_neither_loses_nor_reorders_events_under_injected_faults() {
    if let Some(summary) = search(Lane::Replica, REPLICA_SEEDS) {
        assert!(summary.count("boots") > 50, "too few crashes to mean anything: {summary:?}");
        assert!(summary.count("acks") > 2_000, "too few appends to mean anything: {summary:?}");
    }
}

#[test]
fn membership_changes_lose_no_events_and_converge() {
    if let Some(summary) = search(Lane::Members, MEMBERS_SEEDS) {
        assert!(summary.count("changes") > 100, "too few changes to mean anything: {summary:?}");
        assert!(summary.count("acks") > 1_000, "too few appends to mean anything: {summary:?}");
    }
}
