//! Reads the users of a machine, and determines which changes it must have applied.
//!
//! A starting node binds its client port long before it serves. A request sent early is queued, so it observes the
//! node's users right at the end of startup.

use sierradb_protocol::{ErrorCode, Value};

use super::changes::current_boot;
use crate::config::FaultClass;
use crate::lane::everything::fleet::{MemberStatus, StartMode};
use crate::oracle::acl::users_file::AnonymousAccess;
use crate::oracle::shared_users::{Change, UserGrants};
use crate::roles::reply::text;
use crate::roles::{ActorEnv, split_args};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

const CHECK_INTERVAL_MS: u64 = 700;

/// How often a poller checks whether its machine has started again.
const POLL_MS: u64 = 20;

const TIMEOUT_MS: u64 = 5_000;

/// The maximum time to keep checking users after fault injection ends, while nodes may still be joining.
const OVERTIME_MS: u64 = 20_000;

/// How long a user change waits for the other nodes to apply it. Also the interval at which each node reads the users
/// from the log.
pub(super) const TICK_MS: u64 = 1_000;

/// Returns the start of the current fault-free period, or `None` if a fault could excuse an error.
pub(super) fn healthy_since_ms(env: &ActorEnv) -> Option<u64> {
    let is_fast =
        env.spec().settings.latency_max_ms <= 50 && env.ctx.world.trouble != FaultClass::Rot;
    match env.ctx.faults_ended() {
        true => env.healthy_since_ms(),
        false => env.fleet().stable_since_ms().filter(|_| env.is_stable() && is_fast),
    }
}

/// Checks the users of a machine after each of its starts, and periodically.
pub(super) async fn poll_users(env: &ActorEnv, machine: usize) -> CheckResult {
    let (until_ms, mut seen, mut next_ms) = (env.spec().settings.faults_ms + OVERTIME_MS, None, 0);
    while !env.ctx.faults_ended() || (env.fleet().is_changing() && now_ms() < until_ms) {
        let server = Some(current_boot(env, machine));
        let is_due = seen != server || now_ms() >= next_ms;
        if is_due
            && env.fleet().machine(machine).host.is_up()
            && check_users(env, machine).await?.is_some()
        {
            (seen, next_ms) = (server, now_ms() + CHECK_INTERVAL_MS);
        }
        sleep_ms(POLL_MS).await;
    }
    Ok(())
}

/// Fetches and checks a machine's `ACL LIST`. Returns the list, or `None` if the machine did not reply.
pub(super) async fn check_users(
    env: &ActorEnv,
    machine: usize,
) -> CheckResult<Option<Vec<String>>> {
    let (own, server) = (env.fleet().machine(machine), current_boot(env, machine));
    let Some(mut link) = env.dial(machine).await else { return Ok(None) };
    let (healthy_ms, sent_ms, was_serving) = (healthy_since_ms(env), now_ms(), own.is_serving());
    let login = env.ctx.login.iter().map(|(user, password)| format!("AUTH {user} {password}"));
    let lines = ["PING".to_owned()].into_iter().chain(login).chain(["ACL LIST".to_owned()]);
    let requests: Vec<_> = lines.map(|line| split_args(&line)).collect();
    link.send(&requests).await;
    let mut replies = Vec::new();
    for _ in &requests {
        // Treat `TRYAGAIN` as no reply, because a server returns it for every request while it is shutting down.
        let is_served = |it: &Value| !matches!(it, Value::Error { code: ErrorCode::TryAgain, .. });
        let Some(reply) = link.next(TIMEOUT_MS).await.filter(is_served) else { return Ok(None) };
        replies.push(reply);
    }
    if server != current_boot(env, machine)
        || matches!(own.status.get(), MemberStatus::Impostor | MemberStatus::Spare)
    {
        return Ok(None);
    }
    let is_closed = matches!(replies.first(), Some(Value::Error { code: ErrorCode::NoAuth, .. }));
    let access = env.ctx.acl.initial_access();
    let closes_later = access == AnonymousAccess::Unlimited && env.ctx.login.is_some();
    let matches_access = closes_later || is_closed == (access == AnonymousAccess::Refused);
    require(matches_access, "sharing", "access", || {
        format!("{} replies {replies:?} to a client without a login", own.name)
    })?;
    let Some(Value::Array(lines)) = replies.last() else {
        let detail = format!("{} replies {replies:?}", own.name);
        return Err(Violation::new("sharing", "login", detail));
    };
    let lines: Vec<String> = lines.iter().map(text).collect();
    let healthy_ms = healthy_ms.filter(|_| {
        healthy_ms == healthy_since_ms(env) && own.status.get() == MemberStatus::Member
    });
    let keeps_copy = !matches!(env.ctx.world.trouble, FaultClass::Errors | FaultClass::Full);
    let is_due = |change: &Change| {
        let due_ms = sent_ms.max(own.bare_start_ms.get());
        let Some(acked_ms) = change.acked_ms.filter(|it| *it <= due_ms) else { return false };
        let is_own = change.via.is_some_and(|it| {
            it == server || (keeps_copy && (it.machine, it.disk) == (machine, server.disk))
        });
        // The server waits up to `TICK_MS` for other nodes to apply a user change, so a change that was acknowledged
        // sooner has reached all connected nodes.
        let is_announced = |since_ms: u64| {
            change.via.is_some()
                && since_ms + crate::roles::actor_env::SETTLE_MS <= change.sent_ms
                && acked_ms < change.sent_ms + TICK_MS
        };
        is_own
            || own.launch.get() == StartMode::Single
            || acked_ms <= own.bare_start_ms.get()
            || healthy_ms.is_some_and(|it| is_announced(it) || acked_ms + 2 * TICK_MS <= sent_ms)
    };
    let holder = format!("{} at {sent_ms} ms", own.name);
    let users = UserGrants::parse(lines.iter().map(String::as_str));
    env.ctx.sharing.borrow().check(&holder, &users, is_due)?;
    env.ctx.count(if was_serving { "sharing: looks" } else { "sharing: first replies" });
    Ok(Some(lines))
}
