//! An application that writes tagged events under conditions, and finds events with filters.
//!
//! The [`writer`] races several connections against each other, while the [`reader`] reads and subscribes. Both
//! generate their requests from one small [`vocabulary`], so that filters and conditions often match. In a third of the
//! runs the database derives partition keys from the `{…}` part of stream names. [`keys`] checks that all commands and
//! nodes apply the database's key rule, which is `single` in a few runs.

mod keys;
mod reader;
mod vocabulary;
mod writer;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_io::sim::SimHost;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::vocabulary::Vocabulary;
use self::writer::Writer;
use super::{Role, RoleKind, Script, Seat, Seeded, Timed, pick, seeded};
use crate::disks::DIR;
use crate::lane::everything::fleet::Halt;
use crate::mutants::{Mutant, server, servers};
use crate::spec::{KEY_RULE, RunSpec};
use crate::violation::{Checked, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("filter_next_jumps", "a filtered read continues at the end of the log, after matches that it has not returned", 10),
    servers(1, "chunk_end_missed", "the secondary index misses matches at the end of a segment", 40),
    servers(1, "unsealed_skipped", "a search skips the segments that are not sealed", 10),
    servers(1, "unindexed_skipped", "a search skips the events that have no secondary index", 40),
    servers(1, "stale_index_used", "a search misses the events after a saved secondary index", 100),
    servers(1, "saved_tags_forgotten", "the tags of an unsealed segment are forgotten after a restart", 100),
    servers(1, "saved_prefixes_forgotten", "the stream ids of an unsealed segment are forgotten after a restart", 100),
    servers(1, "tags_in_flight_unseen", "a condition does not see the tags of appends in flight", 20),
    servers(1, "repeat_checked_again", "the conditions of a repeated write are checked again", 20),
    servers(1, "other_key_counts", "a condition sees the events of other keys in its partition", 20),
    servers(1, "commit_during_check_missed", "a condition misses what is committed while it reads the disk", 100),
    servers(1, "write_id_ignores_key", "the event ids of a write do not depend on its key", 10),
    servers(3, "forwarded_conditions_dropped", "a forwarded write loses its conditions", 10),
    servers(1, "last_brace_taken", "a command takes the key from the last braces of a name", 40),
    Mutant { beside: Some(RoleKind::Members), ..server("joiner_keeps_own_rule", "a node that joins keeps its own key rule", 100) },
    Mutant { beside: Some(RoleKind::Members), ..server("joiner_uses_whole_names", "a node that joins a cluster with a single key uses whole names", 200) },
    servers(1, "key_name_bypasses_rule", "the name after KEY bypasses the key rule", 40),
    servers(1, "strict_skips_checked_streams", "a strict write does not look up the streams that it checks", 40),
    servers(3, "written_without_read_index", "a follower answers EWRITTEN without the read index", 100),
];

/// The number of `Race` steps (concurrent writes) and the number of read steps to run while faults are injected.
const STEPS: (u64, u64) = (14, 14);
/// The number of `Strict` steps, and of `Recall` steps.
const KEY_STEPS: usize = 3;
/// The roles that choose no keys of their own, and can therefore run under the key rule `single`.
const SINGLE_KEY_ROLES: [RoleKind; 5] =
    [RoleKind::Find, RoleKind::Groups, RoleKind::Members, RoleKind::Order, RoleKind::Service];
/// The minimum number of reads sent to each member after the faults have ended.
const CALM_READS: usize = 3;

pub(super) type Step = Seeded<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Sends pipelined writes on several connections at once. Runs concurrently with the other steps.
    Race,
    /// Uses one stream id under two keys, once with `STRICT`.
    Strict,
    /// Looks up a new and some earlier writes with `EWRITTEN`.
    Recall,
    /// Reads pages with a filter.
    Read,
    /// Subscribes with a filter.
    Follow,
    /// Reads streams without giving their partition keys.
    Keys,
    /// Waits until fault injection has ended, then reads from every cluster member.
    Settle,
    /// Restarts a member with missing and corrupt secondary index files, once all other clients have ended.
    LoseIndexes,
}

/// Gives some runs with one bucket the key rule `single`, if the roles in `only` allow it. Returns the roles of such a
/// run.
pub(super) fn draw_single_key(
    spec: &mut RunSpec,
    only: Option<&[RoleKind]>,
) -> Option<Vec<RoleKind>> {
    let mut draw = Prng::new(xxh3_64_with_seed(b"single-key", spec.seed));
    let drawn =
        SINGLE_KEY_ROLES.into_iter().filter(|it| *it == RoleKind::Find || draw.chance(1, 2));
    let roles = only.map_or_else(|| drawn.collect(), <[_]>::to_vec);
    let fits =
        roles.contains(&RoleKind::Find) && roles.iter().all(|it| SINGLE_KEY_ROLES.contains(it));
    if !fits || spec.settings.buckets > 1 || !draw.chance(1, if only.is_some() { 3 } else { 12 }) {
        return None;
    }
    spec.settings.partitions = 1;
    spec.settings.extra.insert(KEY_RULE.to_owned(), "'single'".to_owned());
    Some(roles)
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    if draw.chance(1, 3) && !spec.has_single_key() {
        spec.settings.extra.insert(KEY_RULE.to_owned(), "'braces'".to_owned());
    }
    let mut timed: Vec<_> = (0..STEPS.0).map(|_| (draw.below(faults_ms), Action::Race)).collect();
    for _ in 0..STEPS.1 {
        let reads = [Action::Read, Action::Read, Action::Read, Action::Follow, Action::Keys];
        timed.push((draw.below(faults_ms), pick(draw, &super::focus(spec, "find", &reads))));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    timed.push((faults_ms, Action::Settle));
    timed.extend(draw.chance(1, 3).then_some((faults_ms, Action::LoseIndexes)));
    let mut script = seeded(draw, timed);
    let draw = &mut Prng::new(xxh3_64_with_seed(b"find-keys", spec.seed));
    let actions = [Action::Strict, Action::Recall].repeat(KEY_STEPS).into_iter();
    let timed = actions.map(|action| (draw.below(faults_ms), action)).collect();
    script.extend(seeded(draw, timed));
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let words = Vocabulary::new(seat);
    let writer = Writer::new(&words);
    let during_faults = async |actions: &[Action]| {
        for Timed { at_ms, step } in script.iter().filter(|it| actions.contains(&it.step.action)) {
            seat.at(*at_ms).await;
            let draw = &mut Prng::new(step.seed);
            let machine = seat.fleet().member(draw.next_u64());
            seat.does(format_args!("{:?}", step.action));
            match step.action {
                _ if seat.stage.is_quiet() => break,
                Action::Race => writer.race(draw).await?,
                Action::Strict => writer.fork(draw).await?,
                Action::Recall => writer.recall(draw).await?,
                Action::Read => reader::read(&words, machine, draw).await?,
                Action::Follow => reader::follow(&words, machine, draw).await?,
                Action::Keys => keys::probe(&words, machine, draw).await?,
                Action::Settle | Action::LoseIndexes => {}
            }
        }
        Ok::<_, Violation>(())
    };
    let reads = during_faults(&[Action::Read, Action::Follow, Action::Keys]);
    let lookups = during_faults(&[Action::Strict, Action::Recall]);
    futures_util::future::try_join3(during_faults(&[Action::Race]), reads, lookups).await?;

    let mut is_alone = false;
    for Timed { step, .. } in script {
        let draw = &mut Prng::new(step.seed);
        seat.does(format_args!("{:?}", step.action));
        let machines = match step.action {
            Action::Settle if !is_alone => {
                seat.until_calm().await;
                seat.members()
            }
            Action::LoseIndexes if !std::mem::replace(&mut is_alone, true) => {
                seat.alone().await;
                vec![restart_without_indexes(seat, draw).await]
            }
            _ => continue,
        };
        writer.race(draw).await?;
        for machine in &machines {
            writer.require_decision(*machine, draw).await?;
            keys::probe(&words, *machine, draw).await?;
            for _ in 0..CALM_READS.max(2 * CALM_READS / machines.len()) {
                reader::read(&words, *machine, draw).await?;
            }
        }
        reader::follow(&words, seat.fleet().member(draw.next_u64()), draw).await?;
    }
    writer.replay()
}

/// Restarts a random member with missing or corrupt secondary indexes, and returns its machine.
async fn restart_without_indexes(seat: &Seat, draw: &mut Prng) -> usize {
    let (_turn, number) = (seat.fleet().turn().await, seat.fleet().member(draw.next_u64()));
    let machine = seat.fleet().machine(number);
    machine.stop(pick(draw, &[Halt::Kill, Halt::Shutdown])).await;
    // Do not corrupt index files if the `monitor` or `offline` role is active, because those roles would report the
    // corruption as a bug.
    let inspects = |role: &Role| matches!(role, Role::Monitor(_) | Role::Offline(_));
    lose_indexes(&machine.host, !seat.spec().roles.iter().any(inspects), draw);
    machine.start();
    seat.until_calm().await;
    seat.stage.count("find: lost indexes");
    number
}

fn lose_indexes(host: &SimHost, may_corrupt: bool, draw: &mut Prng) {
    for (path, len) in host.files() {
        if !path.starts_with(DIR) || path.extension().is_none_or(|it| it != "sdx") || len == 0 {
            continue;
        }
        let page = draw.below(len) / 4_096 * 4_096;
        match draw.below(if may_corrupt { 6 } else { 2 }) {
            0 => drop(host.remove_file(&path)),
            2 => drop(host.truncate_file(&path, draw.below(len))),
            3 => drop(host.overwrite(&path, page, &[0; 512])),
            4 | 5 => drop(host.flip_bit(&path, page + draw.below(96), pick(draw, &[0, 1, 7]))),
            _ => {}
        }
    }
}
