//! Administrators who change the same users through different nodes at the same time.
//!
//! An [`operator`] sends `ACL SHARE` unless the database shares its users automatically. The administrators then send
//! [`changes`], while [`watch`] reads the users of every machine, from the moment that it starts serving. After the
//! faults, the [`finale`] compares all nodes with each other and with the log. [`crate::oracle::sharing`] checks the
//! observed users.

mod changes;
mod finale;
mod operator;
mod watch;

use futures_util::future::{try_join_all, try_join3};
use sierradb_io::Prng;

pub(super) use self::changes::{Sent, request};
pub(in crate::roles) use self::operator::begin_era;
use super::{Kind, Step};
use crate::config::Trouble;
use crate::disks::DIR;
use crate::nemesis::act::{Act, Failing, Moment, Scheduled};
use crate::roles::{Script, Seat, Timed, narrow, pick};
use crate::spec::{RunSpec, Settings};
use crate::violation::{Checked, Violation};

/// The number of administrators.
const ADMINS: u8 = 3;

/// The maximum number of times that the administrators concurrently change a user while faults are injected.
const ROUNDS: u64 = 16;

/// The name of a node's users file.
const FILE: &str = "users.acl";

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Script<Step> {
    let (faults_ms, aims) = (spec.settings.faults_ms, draw.chance(1, 2));
    let mut timed = vec![(0, Kind::Watch, 0), (draw.below(faults_ms / 4 + 1), Kind::Upgrade, 0)];
    for _ in 0..draw.between(ROUNDS / 2, ROUNDS) {
        let (at_ms, first) = (draw.below(faults_ms), draw.below(60));
        let user = narrow(draw.below(4));
        for admin in 0..ADMINS {
            let change = (at_ms, Kind::Race { admin, user }, first + u64::from(admin));
            timed.extend(draw.chance(3, 4).then_some(change));
        }
        if aims && draw.chance(1, 5) {
            let act = aimed_fault(draw, &spec.settings, first);
            spec.nemesis.push(Scheduled { at_ms, act });
        }
    }
    timed.push((faults_ms, Kind::Agree, 0));
    let step = |(at_ms, kind, member)| Timed {
        at_ms,
        step: Step { kind, member, seed: draw.next_u64() >> 12 },
    };
    timed.into_iter().map(step).collect()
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

/// Runs the steps of `script` that concern sharing.
pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let find = |kind| script.iter().find(|it| it.step.kind == kind);
    let upgrade = async {
        let Some(Timed { at_ms, step }) = find(Kind::Upgrade) else { return Ok(None) };
        seat.at(*at_ms).await;
        operator::upgrade(seat, &mut Prng::new(step.seed)).await
    };
    let administer = async |own: u8| {
        for Timed { at_ms, step } in script {
            if let Kind::Race { admin, user } = step.kind
                && admin == own
            {
                seat.at(*at_ms).await;
                if seat.stage.is_quiet() {
                    break;
                }
                changes::send_drawn(seat, step.member, user, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok::<_, Violation>(())
    };
    seat.does("changing shared users");
    operator::begin(seat);
    let admins = try_join_all((0..ADMINS).map(administer));
    let watched = find(Kind::Watch).map_or(0, |_| seat.fleet().machines.len());
    let watchers = try_join_all((0..watched).map(|it| watch::follow(seat, it)));
    let (upgrade, ..) = try_join3(upgrade, admins, watchers).await?;
    let Some(Timed { step, .. }) = find(Kind::Agree) else { return Ok(()) };
    seat.alone().await;
    seat.does("comparing the shared users");
    finale::run(seat, upgrade, &mut Prng::new(step.seed)).await
}

/// Reads the text file `name` from a machine's data directory.
fn read_file(seat: &Seat, machine: usize, name: &str) -> Option<String> {
    let bytes = seat.fleet().machine(machine).host.current_image(format!("{DIR}/{name}"))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
