//! Changes a user while it has open connections.
//!
//! If the user loses a permission, the server must close its connections that are subscribed, blocked or inside MULTI. If the user
//! is deleted, it must close all of them. Every other connection must stay open and follow the change from its next request.

use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::admin::Admin;
use super::connection::{Connection, StepError, StepResult};
use super::requests::STREAMS;
use super::rules::{self, OWN_USER};
use super::{edits, pick, restricted_user};
use crate::oracle::acl::user::User;
use crate::oracle::acl::users_file::AclChange;
use crate::roles::reply::ok;
use crate::roles::split_args;
use crate::violation::require;
use crate::workload::context::{now_ms, sleep_ms};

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

pub(super) async fn run(admin: &Admin<'_>, rng: &mut Prng, machine: usize) -> StepResult {
    let mut visit = admin.connect_and_sync(machine).await?;
    admin.set_user(&mut visit, OWN_USER, pick(rng, &DEFINITIONS)).await?;
    let before = admin.users(&visit)?.get(OWN_USER).cloned().ok_or(StepError::Interrupted)?;
    if rng.chance(1, 6) {
        return revoke_while_waiting(admin, visit).await;
    }
    let mut open = Vec::new();
    for activity in [pick(rng, &ACTIVITIES), pick(rng, &ACTIVITIES), Activity::Idle] {
        let mut connection = admin.log_in(&visit, OWN_USER).await?;
        if begin_activity(admin, &mut connection, activity).await? {
            open.push((connection, activity));
        }
    }
    let change = random_change(admin, rng, &visit)?;
    let changer = match open.first_mut() {
        Some((own, Activity::Subscribed("ESUB idle-1")))
            if before.is_unlimited() && is_stable(admin, own) =>
        {
            own
        }
        _ => &mut visit,
    };
    admin.change_users(changer, &change).await?;
    let after = admin.users(&visit)?.get(OWN_USER).cloned();
    for (connection, activity) in &mut open {
        check(admin, connection, *activity, &before, after.as_ref()).await?;
    }
    match open.pop() {
        Some((mut idle, _)) if after.is_some() => {
            restricted_user::send_random(admin, rng, &mut idle).await
        }
        _ => Ok(()),
    }
}

/// Returns whether the server is standalone or its cluster is healthy, so that a fault on another node cannot have
/// ended this connection's subscriptions.
fn is_stable(admin: &Admin<'_>, connection: &Connection) -> bool {
    admin.env.is_standalone(connection.client.machine) || admin.env.is_stable()
}

/// Starts an activity. Returns whether the server has accepted it.
async fn begin_activity(
    admin: &Admin<'_>,
    connection: &mut Connection,
    activity: Activity,
) -> StepResult<bool> {
    let line = match activity {
        Activity::Idle => return Ok(true),
        Activity::Finished(lines) => {
            let requests: Vec<_> = lines.iter().map(|line| split_args(line)).collect();
            restricted_user::request_and_check(admin, connection, &requests).await?;
            return Ok(true);
        }
        Activity::Subscribed(line) => line,
        Activity::Switched => "ESUB idle-1",
        Activity::Blocked => "EREAD STREAMS idle-1 BLOCK 1",
        Activity::Queued => "MULTI",
    };
    let (ctx, request) = (&admin.env.ctx, split_args(line));
    let ticket = ctx.acl.begin_request(ctx, connection.client.machine, OWN_USER, &request);
    // Use the link directly, because `Connection::reply` skips push messages and the reply to `SUBSCRIBE` is a push.
    let reply = connection.link.request(request).await.ok_or(StepError::Interrupted)?;
    ctx.acl.check_reply(ctx, &ticket, &[], &reply)?;
    if matches!(reply, Value::Error { .. }) {
        if line == "MULTI" {
            connection.request("DISCARD").await?;
        }
        return Ok(false);
    }
    match (activity, &ctx.login) {
        (Activity::Switched, Some((user, password))) => {
            return Ok(connection.request(&format!("AUTH {user} {password}")).await? == ok());
        }
        (Activity::Blocked, _) => {
            connection.link.send(&[split_args("EREAD STREAMS idle-1 BLOCK 60000")]).await;
            // No reply confirms that the request has arrived, and the change must not overtake it.
            sleep_ms(admin.env.spec().settings.latency_max_ms).await;
        }
        _ => {}
    }
    Ok(true)
}

fn random_change(admin: &Admin<'_>, rng: &mut Prng, visit: &Connection) -> StepResult<AclChange> {
    Ok(match rng.below(8) {
        0 => AclChange::Delete(vec![OWN_USER.to_owned()]),
        1 => AclChange::Set(OWN_USER.to_owned(), rules::random_rules(rng)),
        2 if admin.env.ctx.acl.allows_edits() => {
            let mut lines = edits::lines_of(admin.file(visit).as_deref());
            edits::remove_user(&mut lines, OWN_USER);
            let other = format!("user {OWN_USER} {}", pick(rng, &DEFINITIONS));
            lines.push(pick(rng, &["# Deleted.", &other]).to_owned());
            edits::write_users_file(admin, visit, lines.join("\n").as_bytes())?;
            pick(rng, &[&AclChange::Load, &AclChange::Save]).clone()
        }
        _ => rules::set_user(OWN_USER, pick(rng, &CHANGES)),
    })
}

async fn check(
    admin: &Admin<'_>,
    connection: &mut Connection,
    activity: Activity,
    before: &User,
    after: Option<&User>,
) -> StepResult {
    let lasts = !matches!(activity, Activity::Idle | Activity::Finished(_));
    let must_close = after.is_none_or(|after| lasts && after.has_lost_access(before, &STREAMS));
    let must_stay = after.is_some_and(|after| !lasts || after.has_permissions_of(before));
    let wait_ms = if must_close { CLOSE_MS + admin.env.spec().settings.latency_max_ms } else { 20 };
    while connection.link.next(wait_ms).await.is_some() {}
    let is_open = connection.link.is_open();
    if !connection.is_fault_free(admin.env) {
        return Ok(());
    }
    let describe = || {
        let (before, after) = (before.acl_line(OWN_USER), after.map(|it| it.acl_line(OWN_USER)));
        format!("the connection was {activity:?}; `{before}` became {after:?}")
    };
    let counter = if is_open { "users: connections kept" } else { "users: connections closed" };
    admin.env.ctx.count(counter);
    require(!(must_close && is_open), "rights", "kept-open", describe)?;
    let may_end = matches!(activity, Activity::Subscribed(_) | Activity::Switched)
        && !is_stable(admin, connection);
    Ok(require(is_open || !must_stay || may_end, "rights", "disconnected", describe)?)
}

/// Revokes the permission for `ROLE` while a `ROLE` request is pipelined behind a delayed failed login, and checks that
/// the request is denied.
async fn revoke_while_waiting(admin: &Admin<'_>, mut visit: Connection) -> StepResult {
    let (ctx, settings) = (&admin.env.ctx, &admin.env.spec().settings);
    let mut connection = admin.log_in(&visit, OWN_USER).await?;
    connection.send(&[split_args("AUTH nobody wrong"), split_args("ROLE")]).await;
    admin.set_user(&mut visit, OWN_USER, "-role").await?;
    let changed_ms = now_ms();
    let ticket = ctx.acl.begin_request(ctx, visit.client.machine, OWN_USER, &split_args("ROLE"));
    connection.reply().await?;
    let was_waiting = now_ms() > changed_ms + settings.latency_max_ms + 3 * settings.tick_ms;
    let reply = connection.reply().await?;
    if was_waiting && connection.is_fault_free(admin.env) {
        ctx.count("users: revoked while waiting");
        ctx.acl.check_reply(ctx, &ticket, &[], &reply)?;
    }
    Ok(())
}
