//! An application that writes tagged events under conditions, and finds events with filters.
//!
//! The [`writer`] races several connections against each other, while the [`reader`] reads and subscribes. Both
//! generate their requests from one small [`vocabulary`], so that filters and conditions often match. In a third of the
//! runs the database derives partition keys from the `{…}` part of stream names. [`keys`] checks that all commands and
//! nodes apply the database's key rule, which is `single` in a few runs.
//!
//! Runs with `single` have only the roles `groups`, `members`, `order` and `service` besides. The role also restarts a
//! node with missing or corrupt `.sdx` files. After the faults, every node must decide a conditional write. Of racing
//! creations of an id, one must win, and `EWRITTEN` must find every acknowledged write and no refused one.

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
use super::{ActorEnv, Role, RoleKind, Script, SeededAction, TimedStep, pick, seeded_script};
use crate::disks::DIR;
use crate::lane::everything::fleet::StopMode;
use crate::mutants::{Mutant, cluster_bug, server_bug};
use crate::spec::{KEY_RULE, RunSpec};
use crate::violation::{CheckResult, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("filter_next_jumps", "a filtered read continues at the end of the log, after matches that it has not returned", 10),
    cluster_bug(1, "write_id_ignores_key", "the event ids of a write do not depend on its key", 10),
    cluster_bug(3, "forwarded_conditions_dropped", "a forwarded write loses its conditions", 10),
    server_bug("scan_stays_home", "a scan without a key does not follow the pointer of its stream", 20),
];

/// The number of `Race` steps (concurrent writes) and the number of read steps to run while faults are injected.
const STEPS: (u64, u64) = (14, 14);
/// The number of `Contest` steps, and of `Recall` steps.
const KEY_STEPS: usize = 3;
/// The roles that choose no keys of their own, and can therefore run under the key rule `single`.
const SINGLE_KEY_ROLES: [RoleKind; 5] =
    [RoleKind::Find, RoleKind::Groups, RoleKind::Members, RoleKind::Order, RoleKind::Service];
/// The minimum number of reads sent to each member after the faults have ended.
const POST_FAULT_READS: usize = 3;

pub(super) type Step = SeededAction<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Sends pipelined writes on several connections at once. Runs concurrently with the other steps.
    Race,
    /// Creates one stream id under several keys at once, and then uses it without a key.
    Contest,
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
pub(super) fn choose_single_key(
    spec: &mut RunSpec,
    only: Option<&[RoleKind]>,
) -> Option<Vec<RoleKind>> {
    let mut rng = Prng::new(xxh3_64_with_seed(b"single-key", spec.seed));
    let drawn = SINGLE_KEY_ROLES.into_iter().filter(|it| *it == RoleKind::Find || rng.chance(1, 2));
    let roles = only.map_or_else(|| drawn.collect(), <[_]>::to_vec);
    let fits =
        roles.contains(&RoleKind::Find) && roles.iter().all(|it| SINGLE_KEY_ROLES.contains(it));
    if !fits || spec.settings.buckets > 1 || !rng.chance(1, if only.is_some() { 3 } else { 12 }) {
        return None;
    }
    spec.settings.partitions = 1;
    spec.settings.extra.insert(KEY_RULE.to_owned(), "'single'".to_owned());
    Some(roles)
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    if rng.chance(1, 3) && !spec.has_single_key() {
        spec.settings.extra.insert(KEY_RULE.to_owned(), "'braces'".to_owned());
    }
    let mut timed: Vec<_> = (0..STEPS.0).map(|_| (rng.below(faults_ms), Action::Race)).collect();
    for _ in 0..STEPS.1 {
        let reads = [Action::Read, Action::Read, Action::Read, Action::Follow, Action::Keys];
        timed.push((rng.below(faults_ms), pick(rng, &super::random_subset(spec, "find", &reads))));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    timed.push((faults_ms, Action::Settle));
    timed.extend(super::draw_rare(rng, spec, 3).then_some((faults_ms, Action::LoseIndexes)));
    let mut script = seeded_script(rng, timed);
    let rng = &mut Prng::new(xxh3_64_with_seed(b"find-keys", spec.seed));
    let actions = [Action::Contest, Action::Recall].repeat(KEY_STEPS).into_iter();
    let timed = actions.map(|action| (rng.below(faults_ms), action)).collect();
    script.extend(seeded_script(rng, timed));
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let words = Vocabulary::new(env);
    let writer = Writer::new(&words);
    let during_faults = async |actions: &[Action]| {
        let steps = script.iter().filter(|it| actions.contains(&it.step.action));
        for TimedStep { at_ms, step } in steps {
            env.sleep_until(*at_ms).await;
            let rng = &mut Prng::new(step.seed);
            let machine = env.fleet().member(rng.next_u64());
            env.set_activity(format_args!("{:?}", step.action));
            match step.action {
                _ if env.ctx.faults_ended() => break,
                Action::Race => writer.race_writes(rng).await?,
                Action::Contest => writer.contest_id(rng).await?,
                Action::Recall => writer.test_write_lookups(rng).await?,
                Action::Read => reader::read(&words, machine, rng).await?,
                Action::Follow => reader::test_subscription(&words, machine, rng).await?,
                Action::Keys => keys::check_key_rule(&words, machine, rng).await?,
                Action::Settle | Action::LoseIndexes => {}
            }
        }
        Ok::<_, Violation>(())
    };
    let reads = during_faults(&[Action::Read, Action::Follow, Action::Keys]);
    let lookups = during_faults(&[Action::Contest, Action::Recall]);
    futures_util::future::try_join3(during_faults(&[Action::Race]), reads, lookups).await?;

    let mut is_alone = false;
    for TimedStep { step, .. } in script {
        let rng = &mut Prng::new(step.seed);
        env.set_activity(format_args!("{:?}", step.action));
        let machines = match step.action {
            Action::Settle if !is_alone => {
                env.wait_until_stable().await;
                env.members()
            }
            Action::LoseIndexes if !std::mem::replace(&mut is_alone, true) => {
                env.wait_for_exclusive().await;
                vec![restart_without_indexes(env, rng).await]
            }
            _ => continue,
        };
        writer.race_writes(rng).await?;
        for machine in &machines {
            writer.require_write_decided(*machine, rng).await?;
            keys::check_key_rule(&words, *machine, rng).await?;
            for _ in 0..POST_FAULT_READS.max(2 * POST_FAULT_READS / machines.len()) {
                reader::read(&words, *machine, rng).await?;
            }
        }
        reader::test_subscription(&words, env.fleet().member(rng.next_u64()), rng).await?;
    }
    writer.check_all_conditions()
}

/// Restarts a random member with missing or corrupt secondary indexes, and returns its machine.
async fn restart_without_indexes(env: &ActorEnv, rng: &mut Prng) -> usize {
    let (_turn, number) = (env.fleet().lock_servers().await, env.fleet().member(rng.next_u64()));
    let machine = env.fleet().machine(number);
    machine.stop(pick(rng, &[StopMode::Kill, StopMode::Shutdown])).await;
    // Do not corrupt index files if the `monitor` or `offline` role is active, because those roles would report the
    // corruption as a bug.
    let inspects = |role: &Role| matches!(role, Role::Monitor(_) | Role::Offline(_));
    break_indexes(&machine.host, !env.spec().roles.iter().any(inspects), rng);
    machine.start();
    env.wait_until_stable().await;
    env.ctx.count("find: lost indexes");
    number
}

fn break_indexes(host: &SimHost, may_corrupt: bool, rng: &mut Prng) {
    for (path, len) in host.files() {
        if !path.starts_with(DIR) || path.extension().is_none_or(|it| it != "sdx") || len == 0 {
            continue;
        }
        let page = rng.below(len) / 4_096 * 4_096;
        match rng.below(if may_corrupt { 6 } else { 2 }) {
            0 => drop(host.remove_file(&path)),
            2 => drop(host.truncate_file(&path, rng.below(len))),
            3 => drop(host.overwrite(&path, page, &[0; 512])),
            4 | 5 => drop(host.flip_bit(&path, page + rng.below(96), pick(rng, &[0, 1, 7]))),
            _ => {}
        }
    }
}
