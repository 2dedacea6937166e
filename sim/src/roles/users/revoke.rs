//! Changes a user while it has open connections.
//!
//! If the user loses a permission, the server must close its connections that are subscribed, blocked or inside MULTI. If the user
//! is deleted, it must close all of them. Every other connection must stay open and follow the change from its next request.

use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::admin::Admin;
use super::connection::{Attempt, Connection, Stop};
use super::requests::STREAMS;
use super::rules::{self, OWN_USER};
use super::{edits, limited, pick};
use crate::oracle::rights::file::Change;
use crate::oracle::rights::user::User;
use crate::roles::reply::ok;
use crate::roles::words;
use crate::violation::require;
use crate::workload::stage::{now_ms, sleep_ms};

/// How long an undisturbed server may take to close a connection, besides the latency of the network.
const CLOSE_MS: u64 = 1_000;

/// Alternative initial ACL rules for the test user. The first alternative also allows the user to change its own
/// permissions.
const DEFINITIONS: [&str; 3] = [
    "reset on nopass ~* +@all",
    "reset on nopass ~k* %R~idle-* +@all -@admin",
    "reset on nopass %R~* %W~k0-* +@read +@pubsub +@transaction +@fast",
];

/// Rule changes. Depending on the user's initial rules, each revokes a permission, grants one or has no effect.
const CHANGES: [&str; 12] = [
    "off",
    "-@read",
    "-role",
    "-@fast",
    "+@all",
    "+client|list",
    "resetpass",
    "resetkeys ~*",
    "resetkeys %R~*",
    "resetkeys %W~* %R~idle-*",
    "resetkeys ~k0-* %R~i*",
    "resetkeys ~k* %R~i*",
];

/// The state of a connection at the time when its user changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    Subscribed(&'static str),
    /// The connection has subscribed, and then logged in as the administrator.
    Switched,
    Blocked,
    Queued,
    /// The connection has completed these requests, and is idle again.
    Finished(&'static [&'static str]),
}

const ACTIVITIES: [Activity; 12] = [
    Activity::Subscribed("ESUB idle-1"),
    Activity::Subscribed("EPSUB 0 WINDOW 1"),
    Activity::Subscribed("EPSUB 0 PREFIX idle-"),
    Activity::Subscribed("SUBSCRIBE es:stream:idle-1"),
    Activity::Subscribed("PSUBSCRIBE es:stream:idle-*"),
    Activity::Switched,
    Activity::Blocked,
    Activity::Queued,
    Activity::Queued,
    Activity::Finished(&["MULTI", "EXEC"]),
    Activity::Finished(&["MULTI", "DISCARD"]),
    Activity::Finished(&["EREAD STREAMS idle-1 BLOCK 1"]),
];

pub(super) async fn run(admin: &Admin<'_>, draw: &mut Prng, machine: usize) -> Attempt {
    let mut visit = admin.visit(machine).await?;
    admin.set(&mut visit, OWN_USER, pick(draw, &DEFINITIONS)).await?;
    let before = admin.users(&visit)?.get(OWN_USER).cloned().ok_or(Stop::Interrupted)?;
    if draw.chance(1, 6) {
        return revoke_while_waiting(admin, visit).await;
    }
    let mut open = Vec::new();
    for activity in [pick(draw, &ACTIVITIES), pick(draw, &ACTIVITIES), Activity::Idle] {
        let mut connection = admin.log_in(&visit, OWN_USER).await?;
        if begin(admin, &mut connection, activity).await? {
            open.push((connection, activity));
        }
    }
    let change = draw_change(admin, draw, &visit)?;
    let changer = match open.first_mut() {
        Some((own, Activity::Subscribed("ESUB idle-1")))
            if before.is_unlimited() && is_steady(admin, own) =>
        {
            own
        }
        _ => &mut visit,
    };
    admin.change(changer, &change).await?;
    let after = admin.users(&visit)?.get(OWN_USER).cloned();
    for (connection, activity) in &mut open {
        check(admin, connection, *activity, &before, after.as_ref()).await?;
    }
    match open.pop() {
        Some((mut idle, _)) if after.is_some() => limited::send_drawn(admin, draw, &mut idle).await,
        _ => Ok(()),
    }
}

/// Returns whether the server is standalone or its cluster is healthy, so that a fault on another node cannot have
/// ended this connection's subscriptions.
fn is_steady(admin: &Admin<'_>, connection: &Connection) -> bool {
    admin.seat.is_single(connection.client.machine) || admin.seat.is_calm()
}

/// Starts an activity. Returns whether the server has accepted it.
async fn begin(
    admin: &Admin<'_>,
    connection: &mut Connection,
    activity: Activity,
) -> Attempt<bool> {
    let line = match activity {
        Activity::Idle => return Ok(true),
        Activity::Finished(lines) => {
            let requests: Vec<_> = lines.iter().map(|line| words(line)).collect();
            return limited::ask_judged(admin, connection, &requests).await.map(|_| true);
        }
        Activity::Subscribed(line) => line,
        Activity::Switched => "ESUB idle-1",
        Activity::Blocked => "EREAD STREAMS idle-1 BLOCK 1",
        Activity::Queued => "MULTI",
    };
    let (stage, request) = (&admin.seat.stage, words(line));
    let ticket = stage.rights.sent(stage, connection.client.machine, OWN_USER, &request);
    // Use the link directly, because `Connection::ask` skips push messages and the reply to `SUBSCRIBE` is a push.
    let reply = connection.link.ask(request).await.ok_or(Stop::Interrupted)?;
    stage.rights.replied(stage, &ticket, &[], &reply)?;
    if matches!(reply, Value::Error { .. }) {
        return Ok(false);
    }
    match (activity, &stage.login) {
        (Activity::Switched, Some((user, password))) => {
            return Ok(connection.ask(&format!("AUTH {user} {password}")).await? == ok());
        }
        (Activity::Blocked, _) => {
            connection.link.send(&[words("EREAD STREAMS idle-1 BLOCK 60000")]).await;
            // No reply confirms that the request has arrived, and the change must not overtake it.
            sleep_ms(admin.seat.spec().settings.latency_max_ms).await;
        }
        _ => {}
    }
    Ok(true)
}

fn draw_change(admin: &Admin<'_>, draw: &mut Prng, visit: &Connection) -> Attempt<Change> {
    Ok(match draw.below(8) {
        0 => Change::Delete(vec![OWN_USER.to_owned()]),
        1 => Change::Set(OWN_USER.to_owned(), rules::increments(draw)),
        2 if admin.seat.stage.rights.allows_edits() => {
            let mut lines = edits::lines_of(admin.file(visit).as_deref());
            edits::remove_user(&mut lines, OWN_USER);
            let other = format!("user {OWN_USER} {}", pick(draw, &DEFINITIONS));
            lines.push(pick(draw, &["# Deleted.", &other]).to_owned());
            edits::put(admin, visit, lines.join("\n").as_bytes())?;
            pick(draw, &[&Change::Load, &Change::Save]).clone()
        }
        _ => rules::set(OWN_USER, pick(draw, &CHANGES)),
    })
}

async fn check(
    admin: &Admin<'_>,
    connection: &mut Connection,
    activity: Activity,
    before: &User,
    after: Option<&User>,
) -> Attempt {
    let lasts = !matches!(activity, Activity::Idle | Activity::Finished(_));
    let must_close = after.is_none_or(|after| lasts && after.has_lost(before, &STREAMS));
    let must_stay = after.is_some_and(|after| !lasts || after.keeps(before));
    let wait_ms =
        if must_close { CLOSE_MS + admin.seat.spec().settings.latency_max_ms } else { 20 };
    while connection.link.next(wait_ms).await.is_some() {}
    let is_open = connection.link.is_open();
    if !connection.is_undisturbed(admin.seat) {
        return Ok(());
    }
    let describe = || {
        let (before, after) = (before.line(OWN_USER), after.map(|it| it.line(OWN_USER)));
        format!("the connection was {activity:?}; `{before}` became {after:?}")
    };
    admin.seat.stage.count(if is_open {
        "users: connections kept"
    } else {
        "users: connections closed"
    });
    require(!(must_close && is_open), "rights", "kept-open", describe)?;
    let may_end = matches!(activity, Activity::Subscribed(_) | Activity::Switched)
        && !is_steady(admin, connection);
    Ok(require(is_open || !must_stay || may_end, "rights", "disconnected", describe)?)
}

/// Revokes the permission for `ROLE` while a `ROLE` request is pipelined behind a delayed failed login, and checks that
/// the request is denied.
async fn revoke_while_waiting(admin: &Admin<'_>, mut visit: Connection) -> Attempt {
    let (stage, settings) = (&admin.seat.stage, &admin.seat.spec().settings);
    let mut connection = admin.log_in(&visit, OWN_USER).await?;
    connection.send(&[words("AUTH nobody wrong"), words("ROLE")]).await;
    admin.set(&mut visit, OWN_USER, "-role").await?;
    let changed_ms = now_ms();
    let ticket = stage.rights.sent(stage, visit.client.machine, OWN_USER, &words("ROLE"));
    connection.reply().await?;
    let was_waiting = now_ms() > changed_ms + settings.latency_max_ms + 3 * settings.tick_ms;
    let reply = connection.reply().await?;
    if was_waiting && connection.is_undisturbed(admin.seat) {
        stage.count("users: revoked while waiting");
        stage.rights.replied(stage, &ticket, &[], &reply)?;
    }
    Ok(())
}
