//! An administrator who changes users, and the clients that log in as those users.
//!
//! [`setup`] chooses the servers' authentication settings. Three actors then run concurrently, and the
//! [model](crate::oracle::acl) checks their replies:
//!
//! - The administrator changes users by command ([`admin`], [`rules`]) and by editing the users file ([`edits`]), and
//!   reads them back ([`inspect`]). It sends requests as users with restricted permissions ([`restricted_user`]), revokes
//!   permissions that are in use ([`revoke`]), reads `ACL LOG` ([`denials`]), and starts servers on its own machine
//!   ([`scratch`]).
//! - A second client logs in with correct and wrong passwords ([`logins`]).
//! - A third client sends requests without a login to every machine, including machines that are still joining
//!   ([`anonymous`]).
//!
//! In half of the runs, each node has its own users, as after an upgrade. In the others the users are shared: the
//! administrator often changes a user through one node and checks it on another, and a fourth actor changes other users
//! through several nodes at once ([`sharing`]). Their changes rewrite the users files at any time, so the administrator
//! edits those only after the faults.
//!
//! The administrator never changes the users that the ordinary workload clients and joining nodes log in as, and never
//! gives unauthenticated clients more access.

mod admin;
mod anonymous;
mod connection;
mod denials;
mod edits;
mod inspect;
mod logins;
mod requests;
mod restricted_user;
mod revoke;
mod rules;
mod scratch;
mod setup;
mod sharing;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::admin::Admin;
use self::anonymous::AnonymousClient;
use self::connection::{StepError, StepResult};
use self::logins::LoginClient;
pub(super) use self::sharing::begin_era;
use super::{ActorEnv, Script, TimedStep, pick};
use crate::config::FaultClass;
use crate::mutants::{Mutant, cluster_bug, server_bug};
use crate::nemesis::act::{Act, CrashTrigger, DiskFailure, ScheduledAct};
use crate::spec::RunSpec;
use crate::violation::CheckResult;
use crate::workload::context::{now_ms, sleep_ms};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("rights_of_login_kept", "a connection keeps the permissions that it had at login", 20),
    cluster_bug(3, "users_overwritten", "concurrent changes of a user through different nodes overwrite each other", 20),
];

/// How long after the faults the administrator continues its script if users are shared. Without a leader, each step
/// would wait for its timeout.
const OVERTIME_MS: u64 = 8_000;

/// The steps that the administrator repeats on shared users once the cluster is healthy.
const POST_FAULT_STEPS: [StepKind; 5] =
    [StepKind::Change, StepKind::Revoke, StepKind::Edit, StepKind::Use, StepKind::Revoke];

/// How often the unauthenticated client sends a request to each machine.
const PROBE_MS: u64 = 400;

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    kind: StepKind,
    /// The index of the target member, modulo the number of members.
    member: u64,
    /// The seed for this step's random choices.
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StepKind {
    /// Sends a random change to a user, which may be invalid.
    Change,
    /// Sends user changes that are exactly at an ACL size limit and just above it.
    Limits,
    /// Restricts the user `default` on all members.
    Close,
    /// Edits the users file.
    Edit,
    /// Deletes or corrupts the users file, sends one user change, and restores the file.
    Break,
    /// Sends `ACL CAT`, `ACL HELP` and `ACL GENPASS`, whose replies do not depend on users.
    Lookup,
    /// Sends requests as a user with restricted permissions.
    Use,
    /// Changes a user that has open connections.
    Revoke,
    /// Sends requests that are denied, and checks that `ACL LOG` and `INFO` record them.
    Denials,
    /// Logs in after many wrong passwords.
    Flood,
    /// Sets a cleartext password, which the server must hash.
    Hash,
    /// Checks that a server refuses to start with an invalid or missing users file.
    BrokenStart,
    /// Sends `EGET` for an event id that exists in several streams, as a user who may read only some of them.
    SameId,
    /// Edits a users file while a server changes it too.
    Share,
    /// Compares every member's users with the model once fault injection has ended.
    Audit,
    /// Logs in with correct and wrong passwords.
    Login,
    /// Sends a request to every machine without logging in.
    Probe,
    /// Creates different local users on the nodes of an upgraded database, then sends `ACL SHARE`.
    Upgrade,
    /// Administrator `admin` changes a shared user. These administrators run concurrently.
    Race { admin: u8, user: usize },
    /// Reads the shared users of every machine after each start, and periodically.
    Watch,
    /// Checks that all members have the same shared users once fault injection has ended.
    Agree,
}

impl Step {
    /// Returns whether the step shares the users of an upgraded database.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.kind == StepKind::Upgrade
    }
}

/// The administrator's steps as (kind, probability in eighths that a simulation includes the kind, maximum number of
/// such steps).
const STEP_MIX: [(StepKind, u64, u64); 13] = [
    (StepKind::Change, 8, 20),
    (StepKind::Use, 8, 12),
    (StepKind::Revoke, 7, 8),
    (StepKind::Edit, 6, 6),
    (StepKind::Break, 6, 6),
    (StepKind::Denials, 5, 3),
    (StepKind::Lookup, 4, 2),
    (StepKind::BrokenStart, 6, 4),
    (StepKind::Flood, 4, 1),
    (StepKind::Limits, 3, 2),
    (StepKind::SameId, 3, 1),
    (StepKind::Share, 2, 1),
    (StepKind::Hash, 1, 1),
];

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let closes_later = setup::generate(rng, &mut spec.settings);
    let (faults_ms, favourite) = (spec.settings.faults_ms, rng.below(60));
    let step = |rng: &mut Prng, kind, at_ms| {
        let member = if rng.chance(1, 2) { favourite } else { rng.below(60) };
        TimedStep { at_ms, step: Step { kind, member, seed: rng.next_u64() >> 12 } }
    };
    let some = |rng: &mut Prng, kind, most, until_ms| -> Script<Step> {
        let times: Vec<u64> = (0..rng.between(1, most)).map(|_| rng.below(until_ms)).collect();
        times.into_iter().map(|at_ms| step(rng, kind, at_ms)).collect()
    };
    let mut admin = Vec::new();
    for (kind, eighths, most) in super::random_subset(spec, "users", &STEP_MIX) {
        if rng.chance(eighths, 8) {
            admin.extend(some(rng, kind, most, faults_ms));
        }
    }
    if closes_later {
        admin.extend(some(rng, StepKind::Close, 3, faults_ms / 3 + 1));
    }
    admin.push(step(rng, StepKind::Audit, faults_ms));
    let visitor = some(rng, StepKind::Login, 10, faults_ms);
    let stranger = (0..faults_ms / PROBE_MS).map(|it| step(rng, StepKind::Probe, it * PROBE_MS));
    let mut scripts = vec![visitor, stranger.collect()];
    add_targeted_faults(rng, spec, &admin);
    scripts.insert(0, admin);
    if !spec.settings.extra.contains_key("auth.users_file") && rng.chance(9, 16) {
        scripts.push(sharing::generate(rng, spec));
    } else {
        spec.settings.is_new_database = false;
    }
    scripts.iter_mut().for_each(|script| script.sort_by_key(|it| it.at_ms));
    scripts
}

/// Schedules crashes and disk errors that are likely to occur while a server writes its users file.
fn add_targeted_faults(rng: &mut Prng, spec: &mut RunSpec, script: &[TimedStep<Step>]) {
    let crashes = rng.chance(1, 3);
    for TimedStep { at_ms, step } in script.iter().filter(|it| it.step.kind == StepKind::Change) {
        let node = u8::try_from(step.member % u64::from(spec.settings.nodes)).unwrap_or(0);
        let act = if spec.settings.trouble == FaultClass::Errors && rng.chance(1, 4) {
            let (how, suffix) = pick(rng, &DISK_ERRORS);
            Act::Fail { node, how, suffix: suffix.to_owned(), after: rng.below(2) }
        } else if crashes && rng.chance(1, 6) {
            let point = CrashTrigger::Operation(rng.between(1, 16));
            Act::Crash { node, point, power: rng.chance(2, 3), down_ms: rng.between(30, 300) }
        } else {
            continue;
        };
        spec.nemesis.push(ScheduledAct { at_ms: *at_ms, act });
    }
}

const DISK_ERRORS: [(DiskFailure, &str); 6] = [
    (DiskFailure::Write, "users.acl.tmp"),
    (DiskFailure::WriteSpace, "users.acl.tmp"),
    (DiskFailure::Sync, "users.acl.tmp"),
    (DiskFailure::Open, "users.acl"),
    (DiskFailure::Read, "users.acl"),
    (DiskFailure::Write, "users.required"),
];

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let admin = Admin::new(env);
    let (mut visitor, mut stranger) = (LoginClient::new(env), AnonymousClient::new(env));
    if admin.is_shared {
        Box::pin(sharing::run(env, script)).await?;
    }
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        let (machine, rng) = (env.fleet().member(step.member), &mut Prng::new(step.seed));
        env.set_activity(format_args!("users: {:?}", step.kind));
        let result = match step.kind {
            StepKind::Probe => stranger.probe(rng).await.map_err(StepError::from),
            StepKind::Login => visitor.log_in(rng, machine).await,
            StepKind::Upgrade | StepKind::Race { .. } | StepKind::Watch | StepKind::Agree => {
                continue;
            }
            StepKind::Audit => Box::pin(audit(&admin, rng)).await,
            _ if admin.is_shared && now_ms() > env.spec().settings.faults_ms + OVERTIME_MS => {
                continue;
            }
            kind => run_admin_step(&admin, kind, rng, machine).await,
        };
        match result {
            Ok(()) => env.ctx.count("users: steps"),
            Err(StepError::Interrupted) => env.ctx.count("users: steps interrupted"),
            Err(StepError::Violated(violation)) => return Err(violation),
        }
    }
    stranger.finish().await
}

async fn audit(admin: &Admin<'_>, rng: &mut Prng) -> StepResult {
    let env = admin.env;
    env.wait_for_exclusive().await;
    if admin.is_shared {
        env.healthy_since_ms().ok_or(StepError::Interrupted)?;
        env.ctx.acl.allow_edits();
        for kind in POST_FAULT_STEPS {
            let machine = env.fleet().member(rng.next_u64());
            let result = run_admin_step(admin, kind, rng, machine).await;
            if let Err(StepError::Violated(violation)) = result {
                return Err(violation.into());
            }
        }
    }
    inspect::audit(admin, rng).await
}

async fn run_admin_step(
    admin: &Admin<'_>,
    kind: StepKind,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    let env = admin.env;
    while admin.awaits_sharing() && !env.ctx.faults_ended() {
        sleep_ms(50).await;
    }
    env.trace_event(&format!("users.{kind:?}").to_lowercase(), &[("n", machine as u64 + 1)]);
    admin.via.set(admin.is_shared.then(|| env.fleet().member(rng.next_u64())));
    match kind {
        StepKind::Change => admin.change_at_random(rng, machine).await,
        StepKind::Limits => admin.test_limit(rng, machine).await,
        StepKind::Close => admin.restrict_default_user().await,
        StepKind::Edit if env.ctx.acl.allows_edits() => edits::edit(admin, rng, machine).await,
        StepKind::Break if !admin.is_shared => edits::test_corrupt_file(admin, rng, machine).await,
        StepKind::Lookup => inspect::check_info_commands(admin, rng, machine).await,
        StepKind::Use => restricted_user::run(admin, rng, machine).await,
        StepKind::Revoke => revoke::run(admin, rng, machine).await,
        StepKind::Denials => denials::run(admin, rng, machine).await,
        StepKind::Flood => logins::test_login_flood(admin, rng, machine).await,
        StepKind::Hash => logins::test_password_hashing(admin, rng, machine).await,
        StepKind::BrokenStart => scratch::test_invalid_file(admin, rng, machine).await,
        StepKind::SameId => scratch::test_shared_event_id(admin.env, rng).await,
        StepKind::Share => scratch::test_concurrent_writers(admin.env, rng).await,
        _ => Ok(()),
    }
}
