//! Sends changes to shared users, and reports a violation for any error that no fault can explain.

use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::poller;
use crate::config::FaultClass;
use crate::oracle::acl::ChangeOutcome::{self, Acknowledged, Refused, Unknown};
use crate::oracle::shared_users::{
    Change, Effect, GRANT, Grants, ServerBoot, USERS, UserGrants, storage,
};
use crate::roles::{ActorEnv, Link};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::now_ms;

/// The timeout for a user change during faults. `HEALTHY_TIMEOUT_MS` applies afterwards, and allows 5 s for queuing and 5
/// s for the server's retries.
const TIMEOUT_MS: u64 = 3_000;
const HEALTHY_TIMEOUT_MS: u64 = 12_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Grant,
    Reset,
    Delete,
}

/// The circumstances in which a change of users was sent.
#[derive(Debug, Clone, Copy)]
pub(in crate::roles::users) struct SentChange {
    machine: usize,
    at_ms: u64,
    healthy_ms: Option<u64>,
}

impl SentChange {
    pub(in crate::roles::users) fn now(env: &ActorEnv, machine: usize) -> Self {
        Self { machine, at_ms: now_ms(), healthy_ms: poller::healthy_since_ms(env) }
    }

    fn is_healthy(self, env: &ActorEnv) -> bool {
        self.healthy_ms.is_some() && self.healthy_ms == poller::healthy_since_ms(env)
    }

    /// Returns the machines that must have applied the change if it is acknowledged now.
    pub(in crate::roles::users) fn updated_machines(self, env: &ActorEnv) -> Vec<usize> {
        let is_announced = self.is_healthy(env) && now_ms() < self.at_ms + poller::TICK_MS;
        if is_announced { env.members() } else { vec![self.machine] }
    }

    /// Returns the outcome of a failed change, or `None` if no fault explains the reply.
    pub(in crate::roles::users) fn classify_error(
        self,
        env: &ActorEnv,
        reply: &Value,
    ) -> CheckResult<Option<ChangeOutcome>> {
        let Value::Error { code, text } = reply else { return Ok(None) };
        let is_calm =
            env.fleet().machine(self.machine).stable_since_ms().is_some_and(|it| it < self.at_ms);
        let may_fail = matches!(env.ctx.world.trouble, FaultClass::Errors | FaultClass::Full);
        Ok(match code {
            ErrorCode::TryAgain if env.is_flag_error_excused(text) => Some(Unknown),
            _ if self.is_healthy(env) => None,
            ErrorCode::Err if text.ends_with("kept changing the users; retry") => Some(Refused),
            ErrorCode::Err if text.ends_with("the server is shutting down") => Some(Unknown),
            // After a disk error, the users file may contain the change although the server has not applied it.
            ErrorCode::Err => (may_fail && !is_calm && text.contains('/')).then_some(Unknown),
            ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout => Some(Unknown),
            ErrorCode::MisConf | ErrorCode::WriteErr => may_fail.then_some(Unknown),
            ErrorCode::ReadErr => {
                env.ctx.world.check_read_error(None, text).map(|()| Some(Unknown))?
            }
            _ => None,
        })
    }
}

pub(super) fn current_boot(env: &ActorEnv, machine: usize) -> ServerBoot {
    let own = env.fleet().machine(machine);
    ServerBoot { machine, disk: own.disk_changes.get(), boot: own.host.boot_count() }
}

/// Sends a random change to a user through a member, and sometimes follows it with a check or another command.
pub(super) async fn send_random(
    env: &ActorEnv,
    member: u64,
    user: usize,
    rng: &mut Prng,
) -> CheckResult {
    let user = USERS.get(user).copied().unwrap_or(USERS[0]);
    // Reset or delete only the `temp` users. The other users only ever gain permissions, so that a lost permission is
    // detected and cannot be attributed to an unanswered deletion.
    let kind = match rng.below(4) {
        0 if user.starts_with("temp") => ChangeKind::Reset,
        1 if user.starts_with("temp") => ChangeKind::Delete,
        _ => ChangeKind::Grant,
    };
    let Some(mut link) = send(env, env.fleet().member(member), user, kind).await? else {
        return Ok(());
    };
    match rng.below(12) {
        0 => back_up(env, &mut link).await,
        // This node already has the shared users, so neither `ACL SHARE` nor `ACL SAVE` may change them.
        1 => request(env, &mut link, "ACL SHARE").await.map(drop),
        2 => request(env, &mut link, "ACL SAVE").await.map(drop),
        3..6 => poller::check_users(env, link.machine).await.map(drop),
        6..9 => poller::check_users(env, env.fleet().member(rng.next_u64())).await.map(drop),
        _ => Ok(()),
    }
}

/// Sends one change if the users are shared. Returns the connection if the change was acknowledged.
pub(super) async fn send(
    env: &ActorEnv,
    machine: usize,
    user: &'static str,
    kind: ChangeKind,
) -> CheckResult<Option<Link>> {
    let (history, server) = (&env.ctx.sharing, current_boot(env, machine));
    let link = env.connect(machine).await.filter(|_| server == current_boot(env, machine));
    let Some(mut link) = link.filter(|_| history.borrow().has_begun()) else { return Ok(None) };
    let number = history.borrow_mut().add(|grant| {
        let effect = match kind {
            ChangeKind::Grant => Effect::Add(grant),
            ChangeKind::Reset => Effect::Replace([grant].into()),
            ChangeKind::Delete => Effect::Replace(Grants::new()),
        };
        Change { user, effect, via: Some(server), sent_ms: now_ms(), acked_ms: None }
    });
    let line = match kind {
        ChangeKind::Grant => format!("ACL SETUSER {user} {GRANT}{number}"),
        ChangeKind::Reset => format!("ACL SETUSER {user} reset {GRANT}{number}"),
        ChangeKind::Delete => format!("ACL DELUSER {user}"),
    };
    env.trace_event("sharing.change", &[("n", machine as u64 + 1), ("grant", number)]);
    match request(env, &mut link, &line).await? {
        Acknowledged => history.borrow_mut().acknowledge(number, now_ms()),
        Refused => {
            history.borrow_mut().refuse(number);
            return Ok(None);
        }
        Unknown => {
            env.ctx.count("sharing: unknown outcomes");
            return Ok(None);
        }
    }
    env.ctx.count("sharing: changes");
    if !env.is_standalone(machine) {
        check_log(env, now_ms())?;
    }
    Ok(Some(link))
}

/// Sends a request that changes users.
pub(in crate::roles::users) async fn request(
    env: &ActorEnv,
    link: &mut Link,
    line: &str,
) -> CheckResult<ChangeOutcome> {
    let sent = SentChange::now(env, link.machine);
    let patience_ms = if env.ctx.faults_ended() { HEALTHY_TIMEOUT_MS } else { TIMEOUT_MS };
    let reply = link.request_within(line, patience_ms).await;
    let ending = match &reply {
        Some(Value::Simple(text)) if text == "OK" => Some(Acknowledged),
        Some(Value::Integer(0 | 1)) if line.contains("DELUSER") => Some(Acknowledged),
        Some(reply) => sent.classify_error(env, reply)?,
        None => (!env.ctx.faults_ended() || !sent.is_healthy(env)).then_some(Unknown),
    };
    ending.ok_or_else(|| {
        let detail = format!("{line} to n{} at {} ms got {reply:?}", link.machine + 1, sent.at_ms);
        Violation::new("sharing", "refused", detail)
    })
}

/// Sends `EBACKUP MOMENT`, and checks that the log then has every acknowledged user change, even on a single-node
/// server. Applies only once the database has an event.
async fn back_up(env: &ActorEnv, link: &mut Link) -> CheckResult {
    let (sent_ms, has_events) = (now_ms(), env.ctx.acks.get() > 0);
    let reply = link.request_line("EBACKUP MOMENT").await;
    // Require a healthy disk: if the disk fails or stalls, the server takes the backup snapshot without first writing
    // the users to the log.
    let is_sound = !matches!(env.ctx.world.trouble, FaultClass::Errors | FaultClass::Full)
        && env.fleet().machine(link.machine).stable_since_ms().is_some_and(|it| it < link.since_ms);
    if matches!(reply, Some(Value::Map(_))) && has_events && is_sound {
        env.ctx.count("sharing: backups");
        check_log(env, sent_ms)?;
    }
    Ok(())
}

/// Checks that the durable log contains every user change acknowledged up to `until_ms`.
pub(super) fn check_log(env: &ActorEnv, until_ms: u64) -> CheckResult {
    let world = &env.ctx.world;
    if !crate::disks::DurableView::refresh(&world.disks)? {
        return Ok(());
    }
    world.read_disks()?;
    let disk_log = world.disk_log.borrow();
    let users = storage::replay_users(&storage::user_notes(disk_log.notes().iter()));
    require(users.is_some(), "sharing", "not-durable", || {
        "a change was acknowledged, but the log has no users".to_owned()
    })?;
    let view = UserGrants::parse(users.iter().flat_map(|it| it.values()).map(String::as_str));
    env.ctx.sharing.borrow().check("the log", &view, |it| it.acked_ms <= Some(until_ms))
}
