//! An operator who verifies, repairs, exports and recovers data directories.
//!
//! The operator copies the data directories of one or more servers to another machine (`bench`). The tools must report
//! no corruption in the intact copies (`node`), and `recover` must turn a cluster's directories into a single server
//! (`recover`, `mistakes`). The operator then adds events to the copy (`database`) and tests the tools on it in rounds.
//! Each round corrupts the copy at random places (`corrupt`), and a model that knows the corrupt bytes (`case`,
//! `findings`) predicts each tool's output and effects.
//!
//! Some runs also recover the simulated cluster itself: all servers stop, some are lost, and the others join the
//! recovered node.

mod bench;
mod case;
mod check;
mod corrupt;
mod database;
mod directory;
mod drill;
mod export;
mod findings;
mod foreign;
mod forge;
mod formats;
mod index_pages;
mod manifest;
mod mistakes;
mod node;
mod preview;
mod recover;
mod refusals;
mod removed;
mod repair;
mod salvage;
mod verify;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::bench::Bench;
use self::directory::{Directory, narrow, wide};
use self::formats::Log;
use self::node::{Node, Record};
use super::{Script, Seat, Timed, pick};
use crate::config::Trouble;
use crate::disks::DIR;
use crate::lane::everything::fleet::{Halt, Standing};
use crate::mutants::{Mutant, server};
use crate::oracle::ledger::Fate;
use crate::spec::RunSpec;
use crate::violation::Checked;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("salt_shown", "a read returns the salt among the extensions of an event", 20),
    server("verify_ignores_ends", "`verify` does not notice that the end of a log is missing", 40),
    server("early_page_unverified", "an index page that is read without waiting is not verified", 100),
    server("repair_not_synced", "a repair replaces segments before the new ones are synced", 40),
    server("repair_omits_last_gap", "a repair writes no placeholder events at the end of a partition", 60),
    server("repair_keeps_no_copy", "a repair truncates a log without saving the discarded bytes", 400),
    server("half_repair_opens", "a bucket opens although a repair has replaced only some segments", 100),
    server("export_leaks_copies", "a redacted export has the files in `damaged/` unredacted", 100),
    Mutant { beside: Some(super::RoleKind::Users), ..server("export_leaks_users", "an export with payloads has the password hashes of shared users", 60) },
    server("recover_keeps_corruption", "`recover` does not verify the entries that it keeps", 250),
    server("recover_keeps_identity", "`recover` leaves the database id unchanged", 40),
];

/// Directories with more bytes than this are too expensive to copy.
const MAX_DIRECTORY_BYTES: usize = 3 << 20;

/// The maximum number of outdated directory copies that the operator keeps.
const MAX_OLDER_COPIES: usize = 5;

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Copies the directories of all servers, to pass them to `recover` later as outdated copies.
    KeepCopies,
    /// Copies the directories of some servers, and tests the offline tools on the copies.
    Drill {
        /// The seed for choosing the servers and for all other random choices of this step.
        seed: u64,
        /// Whether the first server is shut down for the copy. Otherwise it is copied as a crash would leave it.
        stops: bool,
        /// The number of times that the copy is corrupted and repaired.
        rounds: u8,
    },
    /// Stops all servers, treats some as permanently lost, and recovers the cluster from the others.
    Recover {
        /// The seed for choosing the surviving nodes and for all other random choices of this step.
        seed: u64,
    },
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    let mut script = vec![Timed { at_ms: draw.below(faults_ms / 2 + 1), step: Step::KeepCopies }];
    for rounds in [0, 8] {
        let step = Step::Drill { seed: draw.next_u64(), stops: draw.chance(1, 4), rounds };
        script.push(Timed { at_ms: draw.between(faults_ms / 4, faults_ms), step });
    }
    if draw.chance(1, 4) {
        let step = Step::Recover { seed: draw.next_u64() };
        script.push(Timed { at_ms: draw.between(faults_ms / 4, faults_ms * 3 / 4), step });
    }
    script.sort_by_key(|timed| timed.at_ms);
    vec![script]
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let mut older = Vec::new();
    for Timed { at_ms, step } in script {
        seat.at(*at_ms).await;
        seat.does(format_args!("{step:?}"));
        match *step {
            Step::KeepCopies => {
                let members = seat.members().into_iter();
                let copies = members.filter_map(|machine| copy(seat, machine));
                older = copies.take(MAX_OLDER_COPIES).map(|node| node.directory).collect();
            }
            Step::Drill { seed, stops, rounds } => {
                let nodes = copy_some(seat, &mut Prng::new(seed), stops).await;
                let older = older.as_slice();
                on_bench(seat, seed, async |bench| drill::run(bench, &nodes, older, rounds).await)?;
            }
            Step::Recover { seed } => recover_cluster(seat, seed).await?,
        }
    }
    if seat.spec().has_removals() { repair_redacted(seat, older).await } else { Ok(()) }
}

/// Once fault injection has ended, tests repairing a cluster node's redacted frame from directory copies made before
/// the frame's event was erased.
async fn repair_redacted(seat: &Seat, mut older: Vec<Directory>) -> Checked {
    let sound_copy = || {
        let node = copy(seat, seat.fleet().member(0)).filter(|it| !it.may_be_corrupt)?;
        Record::read(&node.directory).map(|_| node.directory)
    };
    older.extend(sound_copy());
    seat.until_calm().await;
    let Some(own) = sound_copy() else { return Ok(()) };
    on_bench(seat, seat.spec().seed, async |bench| {
        for older in &older {
            removed::repair_from_older(bench, &own, older).await?;
        }
        Ok(())
    })
}

/// Runs `work` on the operator's machine, and adds its counters and trace hash to the simulation's report and trace.
fn on_bench<T: Send>(
    seat: &Seat,
    seed: u64,
    work: impl AsyncFnOnce(&mut Bench) -> Checked<T> + Send,
) -> Checked<T> {
    let finished = bench::run(seed, &seat.host.config().mutants, work);
    for (name, count) in finished.counts {
        (0..count).for_each(|_| seat.stage.count(name));
    }
    let hash = u64::try_from(finished.trace_hash >> 64).unwrap_or(0);
    seat.note("op.offline", &[("hash", hash)]);
    finished.result
}

/// Copies the data directory of a machine, if it has a database that is not too large.
fn copy(seat: &Seat, machine: usize) -> Option<Node> {
    let machine = seat.fleet().machine(machine);
    let directory = Directory::read(&machine.host, DIR);
    let may_be_corrupt = seat.spec().settings.trouble == Trouble::Rot || machine.has_rot.get();
    let is_usable =
        formats::Sizes::of(&directory).buckets > 0 && directory.size() <= MAX_DIRECTORY_BYTES;
    is_usable.then_some(Node { directory, may_be_corrupt })
}

/// Returns up to three randomly chosen members in random order, and at least one if the cluster has any.
fn some_members(seat: &Seat, draw: &mut Prng) -> Vec<usize> {
    let mut members = seat.members();
    members.sort_by_cached_key(|_| draw.next_u64());
    members.truncate(narrow(pick(draw, &[1, 2, 2, 3, 3])));
    members
}

async fn copy_some(seat: &Seat, draw: &mut Prng, stops: bool) -> Vec<Node> {
    let members = some_members(seat, draw);
    let copy_all = || members.iter().filter_map(|machine| copy(seat, *machine)).collect();
    let Some(first) = members.first().map(|it| seat.fleet().machine(*it)).filter(|_| stops) else {
        return copy_all();
    };
    let _turn = seat.fleet().turn().await;
    if seat.stage.is_quiet() || !first.is_serving() || first.standing.get() != Standing::Member {
        return copy_all();
    }
    first.stop(Halt::Shutdown).await;
    let nodes = copy_all();
    first.start();
    nodes
}

/// Stops the cluster and recovers it from a random subset of its members, discarding the other members' data.
async fn recover_cluster(seat: &Seat, seed: u64) -> Checked {
    let is_member = |node: Node| Record::read(&node.directory).is_some();
    if !copy(seat, seat.fleet().member(0)).is_some_and(is_member) {
        return Ok(());
    }
    let Some(halted) = seat.halt_all().await? else { return Ok(()) };
    let mut draw = Prng::new(seed);
    let survivors = some_members(seat, &mut draw);
    let nodes: Vec<Node> = survivors.iter().filter_map(|machine| copy(seat, *machine)).collect();
    let recovered = on_bench(seat, seed, async |bench| drill::recover(bench, &nodes, false).await)?;
    let recovered = recovered.filter(|directory| agrees_with_clients(seat, directory));
    let (Some(directory), Some(first)) = (recovered, survivors.first()) else {
        halted.resume();
        return Ok(());
    };
    let machine = seat.fleet().machine(*first);
    machine.wipe();
    directory.write(&machine.host, DIR);
    seat.stage.count("offline-real-recoveries");
    let others = wide(seat.fleet().machines.len()) - 1;
    halted.refound(*first, narrow(draw.between(others.min(1), others.min(3)))).await
}

/// Returns whether the recovered log is consistent with the replies that clients received. Recovery keeps uncommitted
/// entries, whose events the lost nodes may have rejected or stored at other positions. The client model cannot
/// represent such a log.
fn agrees_with_clients(seat: &Seat, directory: &Directory) -> bool {
    let ledger = seat.stage.world.ledger.borrow();
    Log::read_all(directory).iter().flat_map(Log::events).all(|event| {
        match ledger.place(event.id) {
            Some(place) => (place.sequence, place.version) == (event.sequence, event.version),
            None => ledger
                .submissions_of(event.id)
                .iter()
                .all(|(op, _)| ledger.op(*op).fate != Fate::Refused),
        }
    })
}
