//! Administrators who change the same users through different nodes at the same time.
//!
//! An [`operator`] sends `ACL SHARE` unless the database shares its users automatically. The administrators then send
//! [`changes`], while [`watch`] reads the users of every machine, from the moment that it starts serving. After the
//! faults, the [`finale`] compares all nodes with each other and with the log. [`crate::oracle::sharing`] checks the
//! observed users.
//!
//! The model of the role `users` has separate users for each node, so a run never has both roles.

mod changes;
mod finale;
mod operator;
mod watch;

use futures_util::future::{try_join_all, try_join3};
use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

pub(super) use self::operator::begin_era;
use super::{Script, Seat, Seeded, Timed, narrow, pick, seeded};
use crate::config::Trouble;
use crate::disks::DIR;
use crate::mutants::{Mutant, server, servers};
use crate::nemesis::act::{Act, Failing, Moment, Scheduled};
use crate::oracle::rights::passwords::{JOINING, TRUSTED};
use crate::spec::{RunSpec, Settings};
use crate::violation::{Checked, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    servers(3, "users_overwritten", "concurrent changes of a user through different nodes overwrite each other", 20),
    Mutant { beside: Some(super::RoleKind::Members), ..server("serves_before_users", "a joined or restored node serves before it has read the shared users", 60) },
];

/// The number of administrators.
const ADMINS: u8 = 3;

/// The maximum number of times that the administrators concurrently change a user while faults are injected.
const ROUNDS: u64 = 16;

/// The name of a node's users file.
const FILE: &str = "users.acl";

pub(super) type Step = Seeded<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Creates different local users on the nodes of a database that does not share its users yet, then sends `ACL
    /// SHARE`.
    Share,
    /// Administrator `admin` changes a user through the member with index `member`, modulo the member count.
    /// Administrators run concurrently.
    Change { admin: u8, member: u64, user: usize },
    /// Checks that all members have the same users once fault injection has ended.
    Audit,
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    if spec.has_local_users() {
        return Vec::new();
    }
    if draw.chance(1, 2) {
        require_login(&mut spec.settings);
    }
    let (faults_ms, aims) = (spec.settings.faults_ms, draw.chance(1, 2));
    let mut timed = vec![(draw.below(faults_ms / 4 + 1), Action::Share)];
    for _ in 0..draw.between(ROUNDS / 2, ROUNDS) {
        let (at_ms, first) = (draw.below(faults_ms), draw.below(60));
        let user = narrow(draw.below(4));
        for admin in 0..ADMINS {
            let change = Action::Change { admin, member: first + u64::from(admin), user };
            timed.extend(draw.chance(3, 4).then_some((at_ms, change)));
        }
        if aims && draw.chance(1, 5) {
            let act = aimed_fault(draw, &spec.settings, first);
            spec.nemesis.push(Scheduled { at_ms, act });
        }
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    timed.push((faults_ms, Action::Audit));
    vec![seeded(draw, timed)]
}

/// Gives the initial nodes a users file that requires a login. Joined and restored nodes must get these users from the
/// log.
fn require_login(settings: &mut Settings) {
    let users = format!(
        "user root on #{} ~* +@all\nuser joiner on #{} +ecluster\nuser default off\n",
        TRUSTED.1, JOINING.1
    );
    settings.files.insert(format!("{DIR}/{FILE}"), users);
    settings.login = Some(("root".to_owned(), TRUSTED.0.to_owned()));
    for (key, text) in [("cluster.join_user", "joiner"), ("cluster.join_password", JOINING.0)] {
        settings.extra.insert(key.to_owned(), format!("'{text}'"));
    }
}

/// Returns a random crash or disk error that is likely to occur between logging a user change and writing the users
/// file.
fn aimed_fault(draw: &mut Prng, settings: &Settings, member: u64) -> Act {
    let node = u8::try_from(member % u64::from(settings.nodes)).unwrap_or(0);
    if settings.trouble == Trouble::Errors {
        let how = pick(draw, &[Failing::Write, Failing::Sync]);
        return Act::Fail { node, how, suffix: format!("{FILE}.tmp"), after: draw.below(2) };
    }
    let point = Moment::Operation(draw.between(1, 24));
    Act::Crash { node, point, power: draw.chance(2, 3), down_ms: draw.between(30, 300) }
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let find = |action| script.iter().find(|it| it.step.action == action);
    let upgrade = async {
        let Some(Timed { at_ms, step }) = find(Action::Share) else { return Ok(None) };
        seat.at(*at_ms).await;
        operator::upgrade(seat, &mut Prng::new(step.seed)).await
    };
    let administer = async |own: u8| {
        for Timed { at_ms, step } in script {
            if let Action::Change { admin, member, user } = step.action
                && admin == own
            {
                seat.at(*at_ms).await;
                if seat.stage.is_quiet() {
                    break;
                }
                changes::send_drawn(seat, member, user, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok::<_, Violation>(())
    };
    seat.does("changing shared users");
    operator::begin(seat);
    let admins = try_join_all((0..ADMINS).map(administer));
    let watchers = try_join_all((0..seat.fleet().machines.len()).map(|it| watch::follow(seat, it)));
    let (upgrade, ..) = try_join3(upgrade, admins, watchers).await?;
    let Some(Timed { step, .. }) = find(Action::Audit) else { return Ok(()) };
    seat.alone().await;
    seat.does("comparing the shared users");
    finale::run(seat, upgrade, &mut Prng::new(step.seed)).await
}

/// Reads the text file `name` from a machine's data directory.
fn read_file(seat: &Seat, machine: usize, name: &str) -> Option<String> {
    let bytes = seat.fleet().machine(machine).host.current_image(format!("{DIR}/{name}"))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
