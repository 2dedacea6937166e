//! An administrator who changes users, and the clients that log in as those users.
//!
//! [`setup`] chooses the servers' authentication settings. Three actors then run concurrently, and the
//! [model](crate::oracle::rights) checks their replies:
//!
//! - The administrator changes users by command ([`admin`], [`rules`]) and by editing the users file ([`edits`]), and
//!   reads them back ([`inspect`]). It sends requests as users with restricted permissions ([`limited`]), revokes
//!   permissions that are in use ([`revoke`]), reads `ACL LOG` ([`denials`]), and starts servers on its own machine
//!   ([`scratch`]).
//! - The visitor logs in with correct and wrong passwords ([`logins`]).
//! - The stranger sends requests without a login to every machine, including machines that are still joining
//!   ([`stranger`]).
//!
//! In half of the runs, each node has its own users, as after an upgrade. In the others the users are shared: the
//! administrator often changes a user through one node and checks it on another, and a fourth actor changes other users
//! through several nodes at once ([`sharing`]). Their changes rewrite the users files at any time, so the administrator
//! edits those only after the faults.
//!
//! The administrator never changes the users that the ordinary workload clients and joining nodes log in as, and never
//! gives unauthenticated clients more access.

mod admin;
mod connection;
mod denials;
mod edits;
mod inspect;
mod limited;
mod logins;
mod requests;
mod revoke;
mod rules;
mod scratch;
mod setup;
mod sharing;
mod stranger;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::admin::Admin;
use self::connection::{Attempt, Stop};
use self::logins::Visitor;
pub(super) use self::sharing::begin_era;
use self::stranger::Stranger;
use super::{Script, Seat, Timed, pick};
use crate::config::Trouble;
use crate::mutants::{Mutant, server, servers};
use crate::nemesis::act::{Act, Failing, Moment, Scheduled};
use crate::spec::RunSpec;
use crate::violation::Checked;
use crate::workload::stage::{now_ms, sleep_ms};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("erase_needs_only_write", "a user who may append may also erase", 60),
    server("later_streams_unjudged", "permissions are checked only for the first stream of a transaction", 20),
    server("write_prefixes_listed", "HELLO lists the prefixes that a user may append to as readable", 20),
    server("event_unjudged", "EGET returns an event without checking permissions for its stream", 20),
    server("fields_unjudged", "ESCAN with FIELDS does not check permissions for its stream", 50),
    server("rights_of_login_kept", "a connection keeps the permissions that it had at login", 20),
    server("subscription_outlives_right", "a subscription continues after its permission is revoked", 20),
    server("ended_request_lasts", "a lost permission closes a connection whose transaction has ended", 100),
    server("seek_sees_all_streams", "EPSEEK finds an event that the user may not read", 100),
    server("users_not_synced", "a change to a user is acknowledged before it is durable", 20),
    server("own_event_hidden", "EGET misses a readable event if an unreadable one has the same id", 40),
    server("waiting_request_unchecked", "a request that waits in a pipeline keeps a permission that was revoked", 100),
    server("denied_exec_keeps_queue", "a denied EXEC leaves the transaction open", 30),
    server("idle_rule_accepted", "ACL SETUSER accepts a rule that has no effect", 20),
    server("users_edit_lost", "a change to a user overwrites an edit of the users file", 30),
    server("users_not_saved", "ACL SAVE does not write the users file", 30),
    server("lost_users_start_open", "a server whose users have vanished starts without a login", 60),
    server("later_prefixes_unjudged", "only the first PREFIX of a filter needs a permission", 30),
    server("check_unjudged", "the conditions of a write need no permission", 30),
    server("right_login_waits", "wrong passwords hold up a login with the right one", 30),
    Mutant { beside: Some(super::RoleKind::Members), ..server("new_node_open", "a new node serves without a login although its cluster requires one", 200) },
    Mutant { beside: Some(super::RoleKind::Groups), ..server("group_filter_unjudged", "a user can use a group whose filter reaches streams that it may not read", 100) },
    servers(3, "users_overwritten", "concurrent changes of a user through different nodes overwrite each other", 20),
    Mutant { beside: Some(super::RoleKind::Members), ..server("serves_before_users", "a joined or restored node serves before it has read the shared users", 60) },
    servers(3, "remote_revocation_ignored", "a change of users through another node closes no subscription", 30),
];

/// How long after the faults the administrator continues its script if users are shared. Without a leader, each step
/// would wait for its timeout.
const OVERTIME_MS: u64 = 8_000;

/// The steps that the administrator repeats on shared users once the cluster is healthy.
const CALM_STEPS: [Kind; 5] = [Kind::Change, Kind::Revoke, Kind::Edit, Kind::Use, Kind::Revoke];

/// How often the unauthenticated client (the stranger) sends a request to each machine.
const PROBE_MS: u64 = 400;

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    kind: Kind,
    /// The index of the target member, modulo the number of members.
    member: u64,
    /// The seed for this step's random choices.
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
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
        self.kind == Kind::Upgrade
    }
}

/// The administrator's steps as (kind, probability in eighths that a simulation includes the kind, maximum number of
/// such steps).
const MIX: [(Kind, u64, u64); 13] = [
    (Kind::Change, 8, 20),
    (Kind::Use, 8, 12),
    (Kind::Revoke, 7, 8),
    (Kind::Edit, 6, 6),
    (Kind::Break, 6, 6),
    (Kind::Denials, 5, 3),
    (Kind::Lookup, 4, 2),
    (Kind::BrokenStart, 6, 4),
    (Kind::Flood, 4, 1),
    (Kind::Limits, 3, 2),
    (Kind::SameId, 3, 1),
    (Kind::Share, 2, 1),
    (Kind::Hash, 1, 1),
];

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let closes_later = setup::draw(draw, &mut spec.settings);
    let (faults_ms, favourite) = (spec.settings.faults_ms, draw.below(60));
    let step = |draw: &mut Prng, kind, at_ms| {
        let member = if draw.chance(1, 2) { favourite } else { draw.below(60) };
        Timed { at_ms, step: Step { kind, member, seed: draw.next_u64() >> 12 } }
    };
    let some = |draw: &mut Prng, kind, most, until_ms| -> Script<Step> {
        let times: Vec<u64> = (0..draw.between(1, most)).map(|_| draw.below(until_ms)).collect();
        times.into_iter().map(|at_ms| step(draw, kind, at_ms)).collect()
    };
    let mut admin = Vec::new();
    for (kind, eighths, most) in super::focus(spec, "users", &MIX) {
        if draw.chance(eighths, 8) {
            admin.extend(some(draw, kind, most, faults_ms));
        }
    }
    if closes_later {
        admin.extend(some(draw, Kind::Close, 3, faults_ms / 3 + 1));
    }
    admin.push(step(draw, Kind::Audit, faults_ms));
    let visitor = some(draw, Kind::Login, 10, faults_ms);
    let stranger = (0..faults_ms / PROBE_MS).map(|it| step(draw, Kind::Probe, it * PROBE_MS));
    let mut scripts = vec![visitor, stranger.collect()];
    aim_faults(draw, spec, &admin);
    scripts.insert(0, admin);
    if !spec.settings.extra.contains_key("auth.users_file") && draw.chance(9, 16) {
        scripts.push(sharing::draw(draw, spec));
    } else {
        spec.settings.is_new_database = false;
    }
    scripts.iter_mut().for_each(|script| script.sort_by_key(|it| it.at_ms));
    scripts
}

/// Schedules crashes and disk errors that are likely to occur while a server writes its users file.
fn aim_faults(draw: &mut Prng, spec: &mut RunSpec, script: &[Timed<Step>]) {
    let crashes = draw.chance(1, 3);
    for Timed { at_ms, step } in script.iter().filter(|it| it.step.kind == Kind::Change) {
        let node = u8::try_from(step.member % u64::from(spec.settings.nodes)).unwrap_or(0);
        let act = if spec.settings.trouble == Trouble::Errors && draw.chance(1, 4) {
            let (how, suffix) = pick(draw, &DISK_ERRORS);
            Act::Fail { node, how, suffix: suffix.to_owned(), after: draw.below(2) }
        } else if crashes && draw.chance(1, 6) {
            let point = Moment::Operation(draw.between(1, 16));
            Act::Crash { node, point, power: draw.chance(2, 3), down_ms: draw.between(30, 300) }
        } else {
            continue;
        };
        spec.nemesis.push(Scheduled { at_ms: *at_ms, act });
    }
}

const DISK_ERRORS: [(Failing, &str); 6] = [
    (Failing::Write, "users.acl.tmp"),
    (Failing::WriteSpace, "users.acl.tmp"),
    (Failing::Sync, "users.acl.tmp"),
    (Failing::Open, "users.acl"),
    (Failing::Read, "users.acl"),
    (Failing::Write, "users.required"),
];

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let admin = Admin::new(seat);
    let (mut visitor, mut stranger) = (Visitor::new(seat), Stranger::new(seat));
    if admin.is_shared {
        Box::pin(sharing::play(seat, script)).await?;
    }
    for Timed { at_ms, step } in script {
        seat.at(*at_ms).await;
        let (machine, draw) = (seat.fleet().member(step.member), &mut Prng::new(step.seed));
        seat.does(format_args!("users: {:?}", step.kind));
        let result = match step.kind {
            Kind::Probe => stranger.probe(draw).await.map_err(Stop::from),
            Kind::Login => visitor.log_in(draw, machine).await,
            Kind::Upgrade | Kind::Race { .. } | Kind::Watch | Kind::Agree => continue,
            Kind::Audit => Box::pin(audit(&admin, draw)).await,
            _ if admin.is_shared && now_ms() > seat.spec().settings.faults_ms + OVERTIME_MS => {
                continue;
            }
            kind => administer(&admin, kind, draw, machine).await,
        };
        match result {
            Ok(()) => seat.stage.count("users: steps"),
            Err(Stop::Interrupted) => seat.stage.count("users: steps interrupted"),
            Err(Stop::Violated(violation)) => return Err(violation),
        }
    }
    stranger.finish().await
}

async fn audit(admin: &Admin<'_>, draw: &mut Prng) -> Attempt {
    let seat = admin.seat;
    seat.alone().await;
    if admin.is_shared {
        seat.healthy_since_ms().ok_or(Stop::Interrupted)?;
        seat.stage.rights.allow_edits();
        for kind in CALM_STEPS {
            let machine = seat.fleet().member(draw.next_u64());
            if let Err(Stop::Violated(violation)) = administer(admin, kind, draw, machine).await {
                return Err(violation.into());
            }
        }
    }
    inspect::audit(admin, draw).await
}

async fn administer(admin: &Admin<'_>, kind: Kind, draw: &mut Prng, machine: usize) -> Attempt {
    let seat = admin.seat;
    while admin.awaits_sharing() && !seat.stage.is_quiet() {
        sleep_ms(50).await;
    }
    seat.note(&format!("users.{kind:?}").to_lowercase(), &[("n", machine as u64 + 1)]);
    admin.via.set(admin.is_shared.then(|| seat.fleet().member(draw.next_u64())));
    match kind {
        Kind::Change => admin.change_at_random(draw, machine).await,
        Kind::Limits => admin.reach_limit(draw, machine).await,
        Kind::Close => admin.close_all().await,
        Kind::Edit if seat.stage.rights.allows_edits() => edits::edit(admin, draw, machine).await,
        Kind::Break if !admin.is_shared => edits::break_briefly(admin, draw, machine).await,
        Kind::Lookup => inspect::look_up(admin, draw, machine).await,
        Kind::Use => limited::run(admin, draw, machine).await,
        Kind::Revoke => revoke::run(admin, draw, machine).await,
        Kind::Denials => denials::run(admin, draw, machine).await,
        Kind::Flood => logins::flood(admin, draw, machine).await,
        Kind::Hash => logins::hash(admin, draw, machine).await,
        Kind::BrokenStart => scratch::start_broken(admin, draw, machine).await,
        Kind::SameId => scratch::read_same_id(admin.seat, draw).await,
        Kind::Share => scratch::share_file(admin.seat, draw).await,
        _ => Ok(()),
    }
}
