//! P23: an operator who backs up, checks and restores with the real tools, on a machine of its own.
//!
//! The operator's machine crashes, has disk errors and fills up, and its mirror is corrupted between commands. Before each
//! command, the role compares the mirror with a [`reference`] copy of the logs. From the difference it predicts the exit
//! code, the output and the files that the command must leave. [`snapshot`] compares every snapshot with the model.
//!
//! A second task sends `EBACKUP MOMENT` while a client appends to one bucket after the other ([`wire`]).

mod archive;
mod archive_content;
mod back_up;
mod catalog;
mod check;
mod console;
mod corrupt;
mod embedded;
mod erasures;
mod long_history;
mod machine;
mod mistakes;
mod object_store;
mod operator;
mod reference;
mod restore;
mod salvage;
mod snapshot;
mod split;
mod wire;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::corrupt::Change;
use self::machine::Mishap;
use self::operator::Operator;
use super::{RoleKind, Script, Seat, Seeded, Timed, seeded};
use crate::mutants::{Mutant, server, servers};
use crate::spec::RunSpec;
use crate::violation::Checked;
use crate::workload::stage::now_ms;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    servers(1, "ends_read_one_by_one", "a backup reads the ends of the buckets at different times", 20),
    server("moment_not_confirmed", "a cluster backup does not confirm that its snapshot is consistent", 100),
    server("copy_not_synced", "a backup completes before its files are synced", 20),
    server("restored_state_not_synced", "a restore does not sync the names of its state files", 20),
    server("manifest_before_logs", "a partly restored directory can be opened", 20),
    server("history_kept", "a restored database keeps the identity of the original", 5),
    server("mirror_lengths_not_compared", "a backup does not notice a truncated segment in its mirror", 750),
    server("mirror_repair_not_synced", "a repaired segment of a backup is not synced", 60),
    server("resume_point_not_saved", "an interrupted backup starts from the beginning", 750),
    server("foreign_names_refused", "a backup refuses a target that contains `.snapshot`", 30),
    server("directory_sync_required", "a backup fails where directories cannot be synced", 100),
    server("staging_directory_ignored", "a server creates an empty database where a restore has just begun", 150),
    servers(1, "idle_files_stay_open", "a server keeps all its sealed files open", 30),
    servers(1, "pruned_before_catalog", "a backup drops content while its catalog still lists the snapshots that need it", 60),
    servers(1, "pruned_to_newest_snapshot", "a backup drops content that its oldest snapshot needs", 60),
    servers(1, "catalog_put_unconditional", "a backup to S3 overwrites the catalog of a later run", 60),
    servers(1, "pieces_deleted_before_catalog", "a backup to S3 deletes objects that its catalog still lists", 30),
    servers(1, "replaced_pieces_kept", "a backup to S3 keeps the objects that an erasure has replaced", 30),
    Mutant { beside: Some(RoleKind::Forget), ..servers(1, "split_leaves_removals_behind", "a restore with more buckets leaves erasures and trims in their old bucket", 60) },
    Mutant { beside: Some(RoleKind::Forget), ..servers(1, "split_keeps_elapsed_in_one_bucket", "a restore with more buckets restarts grace periods in the new buckets", 60) },
    Mutant { beside: Some(RoleKind::Groups), ..servers(1, "split_swaps_group_positions", "a restore with more buckets gives a group the positions of other partitions", 60) },
];

/// Steps that would begin this long after the faults have ended are skipped, so that a slow machine does not prolong the run.
const OVERTIME_MS: u64 = 8_000;

pub(super) type Step = Seeded<Action>;

/// The actions of the simulated backup operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Runs `sierradb backup`.
    BackUp(Mishap),
    /// Runs `sierradb backup --check`.
    Check(Mishap),
    /// Runs `sierradb restore`, and reruns it if it was interrupted.
    Restore(Mishap),
    /// Like `Restore`, but with `--buckets`. Runs after the last backup, which has the most notes.
    Split(Mishap),
    /// Corrupts the backup directory or rewrites its catalog file.
    Change(Change),
    /// Runs a backup or restore on an unsuitable directory, which the tool must refuse.
    Mistake,
    /// Runs two backups and a check concurrently.
    Overlap,
    /// Corrupts both a copy of the backup directory and an embedded database, then tries to repair the copy from that
    /// database.
    Embedded,
    /// Sends `EBACKUP READ` with good and bad arguments.
    Read,
    /// Sends `EBACKUP MOMENT` while a client appends. Runs concurrently with the other steps.
    Race,
    /// Replaces the running database with a database restored from the backup.
    Refound,
    /// Backs up with `--keep`, or to object storage.
    Archive,
    /// Does the same with a separate server that has a long history.
    LongHistory,
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    let mut timed = Vec::new();
    let actions = draw_actions(draw);
    let gap_ms = faults_ms / actions.len() as u64;
    let times = (1..).map(|nth| nth * gap_ms);
    timed.extend(times.zip(actions));
    if spec.settings.buckets > 1 || draw.chance(1, 4) {
        timed.extend((0..3).map(|_| (draw.below(faults_ms), Action::Race)));
    }
    if draw.chance(1, 5) {
        timed.push((draw.between(faults_ms / 4, faults_ms * 3 / 4), Action::Refound));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    let mut script = seeded(draw, timed);
    let draw = &mut Prng::new(xxh3_64_with_seed(b"split", spec.seed));
    let mishap = draw.pick(&Mishap::ALL).copied().filter(|_| draw.chance(1, 2));
    script.extend(seeded(draw, vec![(faults_ms, Action::Split(mishap.unwrap_or_default()))]));
    let draw = &mut Prng::new(xxh3_64_with_seed(b"archive", spec.seed));
    let added = match draw.chance(1, 2) {
        true => (1..=3).map(|nth| (nth * faults_ms / 3, Action::Archive)).collect(),
        false => vec![(0, Action::LongHistory)],
    };
    script.extend(seeded(draw, added));
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

/// Generates three to five groups of actions, each starting with a backup. Each simulation uses a random subset of the
/// machine faults and of the changes to the backup directory.
fn draw_actions(draw: &mut Prng) -> Vec<Action> {
    let mishaps: Vec<_> = Mishap::ALL.into_iter().filter(|_| draw.chance(2, 3)).collect();
    let changes: Vec<_> = Change::ALL.into_iter().filter(|_| draw.chance(1, 2)).collect();
    let mishap = |draw: &mut Prng, one_in| match draw.chance(1, one_in) {
        true => draw.pick(&mishaps).copied().unwrap_or_default(),
        false => Mishap::None,
    };
    let mut actions = Vec::new();
    for round in 0..draw.between(3, 5) {
        if draw.chance(1, 2) {
            actions.push(Action::BackUp(mishap(draw, 1)));
        }
        actions.push(Action::BackUp(Mishap::None));
        let others =
            [Action::Mistake, Action::Mistake, Action::Overlap, Action::Embedded, Action::Read];
        actions.extend(draw.pick(&others).copied());
        if round > 0 {
            for _ in 0..draw.below(4) {
                actions.extend(draw.pick(&changes).copied().map(Action::Change));
            }
        }
        if draw.chance(1, 2) {
            actions.push(Action::Check(mishap(draw, 5)));
        }
        if draw.chance(3, 4) {
            actions.push(Action::Restore(mishap(draw, 2)));
        }
    }
    actions
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let mut operator = Operator::new(seat);
    let mut moments = Vec::new();
    let races = async {
        for Timed { at_ms, step } in script.iter().filter(|it| it.step.action == Action::Race) {
            seat.at(*at_ms).await;
            moments.extend(wire::race(seat, &mut Prng::new(step.seed)).await?);
        }
        Ok(())
    };
    let (splits, others): (Vec<_>, Vec<_>) =
        script.iter().partition(|it| matches!(it.step.action, Action::Split(_)));
    let steps = async {
        for Timed { at_ms, step } in others {
            seat.at(*at_ms).await;
            if now_ms() < seat.spec().settings.faults_ms + OVERTIME_MS {
                seat.does(format_args!("{:?}", step.action));
                perform(&mut operator, step.action, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok(())
    };
    futures_util::future::try_join(steps, races).await?;
    seat.does("taking the last backup");
    if seat.spec().has_removals() && seat.spec().seed % 2 == 1 {
        seat.until_calm().await;
        Box::pin(operator.interrupt_erasure(&mut Prng::new(seat.spec().seed))).await?;
    }
    operator.back_up_at_last().await?;
    moments.iter().try_for_each(|moment| operator.check_moment(moment))?;
    for Timed { step, .. } in splits {
        seat.does(format_args!("{:?}", step.action));
        perform(&mut operator, step.action, &mut Prng::new(step.seed)).await?;
    }
    Ok(())
}

async fn perform(operator: &mut Operator<'_>, action: Action, draw: &mut Prng) -> Checked {
    match action {
        Action::BackUp(Mishap::None)
            if operator.seat.spec().has_removals() && draw.chance(1, 3) =>
        {
            Box::pin(operator.interrupt_erasure(draw)).await
        }
        Action::BackUp(mishap) => Box::pin(operator.back_up(mishap, draw)).await.map(drop),
        Action::Check(mishap) => Box::pin(operator.check(mishap, draw)).await,
        Action::Restore(mishap) => Box::pin(operator.restore(mishap, None, draw)).await,
        Action::Split(mishap) => match split::draw_count(operator.seat.spec(), draw) {
            None => Ok(()),
            buckets => Box::pin(operator.restore(mishap, buckets, draw)).await,
        },
        Action::Change(change) => {
            operator.change(change, draw);
            Ok(())
        }
        Action::Mistake => Box::pin(operator.make_mistake(draw)).await,
        Action::Overlap => Box::pin(operator.overlap(draw)).await,
        Action::Embedded => Box::pin(operator.repair_from_embedded(draw)).await,
        Action::Read => Box::pin(operator.read_frames(draw)).await,
        Action::Refound => Box::pin(operator.refound(draw)).await,
        Action::Archive => Box::pin(operator.update_archive(draw)).await,
        Action::LongHistory => long_history::check(operator.seat, draw.next_u64()),
        Action::Race => Ok(()),
    }
}
