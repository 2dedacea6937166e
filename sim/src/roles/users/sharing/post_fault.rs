//! The steps after the faults: all members must accept changes, agree with the log, and lock out a deleted user.

use futures_util::future::try_join_all;
use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::changes::{self, ChangeKind};
use super::operator::Upgrade;
use super::{FILE, poller, read_file};
use crate::disks::DIR;
use crate::lane::everything::fleet::{MemberStatus, StopMode};
use crate::oracle::acl::ChangeOutcome;
use crate::oracle::shared_users::{AUXILIARY, USERS, UserGrants, storage};
use crate::roles::ActorEnv;
use crate::roles::reply::info_value;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

/// The time allowed for all nodes to end up with the same users, given that each node syncs its users with the log once
/// a second.
const AGREE_MS: u64 = 2_500;

/// A user that logs in on all members and is then deleted.
const DELETED_USER: &str = "aux-leaver";

pub(super) async fn run(env: &ActorEnv, upgrade: Option<Upgrade>, rng: &mut Prng) -> CheckResult {
    if !env.ctx.sharing.borrow().has_begun() || env.healthy_since_ms().is_none() {
        return Ok(());
    }
    let members = env.members();
    let race = members.iter().map(|it| changes::send(env, *it, USERS[0], ChangeKind::Grant));
    // Stop if a change was not acknowledged. This is legitimate in a cluster that lost a node before shared users were
    // enabled, because it rejects all user changes.
    if try_join_all(race).await?.iter().any(Option::is_none) {
        return Ok(());
    }
    test_user_deletion(env, &members, rng).await?;
    if rng.chance(1, 2) {
        test_acl_load(env, env.fleet().member(rng.next_u64())).await?;
    }
    sleep_ms(AGREE_MS).await;
    let lines = compare_users(env, &members).await?;
    upgrade.iter().try_for_each(|upgrade| check_local_users(env, upgrade, &lines))?;
    env.ctx.count("sharing: audits");
    if rng.chance(1, 4) && !lines.is_empty() && env.ctx.acks.get() > 0 {
        test_missing_file(env, env.fleet().member(rng.next_u64())).await?;
    }
    Ok(())
}

async fn expect_ok(env: &ActorEnv, machine: usize, line: &str) -> CheckResult {
    let mut link = env.connect(machine).await.ok_or_else(|| no_reply_violation(machine))?;
    let ending = changes::request(env, &mut link, line).await?;
    require(ending == ChangeOutcome::Acknowledged, "sharing", "refused", || {
        format!("{line}: {ending:?}")
    })
}

fn no_reply_violation(machine: usize) -> Violation {
    Violation::new("sharing", "no-reply", format!("n{} does not reply", machine + 1))
}

/// Checks that a new user can log in on every member as soon as its creation is acknowledged, and is locked out of
/// every member as soon as its deletion is acknowledged.
async fn test_user_deletion(env: &ActorEnv, members: &[usize], rng: &mut Prng) -> CheckResult {
    let (fleet, login) = (env.fleet(), format!("AUTH {DELETED_USER} any"));
    let create = format!("ACL SETUSER {DELETED_USER} on nopass +ping");
    expect_ok(env, fleet.member(rng.next_u64()), &create).await?;
    let mut links = Vec::new();
    for machine in members {
        let mut link = env.dial(*machine).await.ok_or_else(|| no_reply_violation(*machine))?;
        let reply = link.request_line(&login).await;
        require(matches!(reply, Some(Value::Simple(_))), "sharing", "login", || {
            format!("a new user got {reply:?} from n{}", machine + 1)
        })?;
        links.push(link);
    }
    expect_ok(env, fleet.member(rng.next_u64()), &format!("ACL DELUSER {DELETED_USER}")).await?;
    for mut old in links {
        let mut new = env.dial(old.machine).await.ok_or_else(|| no_reply_violation(old.machine))?;
        let (pong, admitted) = (old.request_line("PING").await, new.request_line(&login).await);
        let is_locked_out =
            matches!(pong, None | Some(Value::Error { code: ErrorCode::NoAuth, .. }))
                && matches!(admitted, Some(Value::Error { code: ErrorCode::WrongPass, .. }));
        require(is_locked_out, "sharing", "not-revoked", || {
            format!("on n{}, a deleted user got {pong:?} and {admitted:?}", old.machine + 1)
        })?;
    }
    Ok(())
}

/// Adds a user to one member's users file, sends `ACL LOAD`, and checks that another member gets the user. All other
/// users must stay unchanged.
async fn test_acl_load(env: &ActorEnv, machine: usize) -> CheckResult {
    const LINE: &str = "user aux-edited off ~edited -@all";
    let file = read_file(env, machine, FILE).unwrap_or_default();
    let host = &env.fleet().machine(machine).host;
    host.put_file(format!("{DIR}/{FILE}"), format!("{file}\n{LINE}\n").as_bytes());
    expect_ok(env, machine, "ACL LOAD").await?;
    let other = env.fleet().member(machine as u64 + 1);
    let lines = poller::check_users(env, other).await?.ok_or_else(|| no_reply_violation(other))?;
    require(lines.iter().any(|line| line == LINE), "sharing", "not-loaded", || {
        format!("after ACL LOAD on n{}, n{} has {lines:?}", machine + 1, other + 1)
    })
}

/// Checks that every member's effective users and users file match the shared users in the log. Returns the common `ACL
/// LIST`.
async fn compare_users(env: &ActorEnv, members: &[usize]) -> CheckResult<Vec<String>> {
    let (world, mut first) = (&env.ctx.world, None);
    let setup = env.ctx.acl.init(&env.ctx);
    world.read_disks()?;
    let (logged, version) = {
        let disk_log = world.disk_log.borrow();
        let stream = storage::user_notes(disk_log.notes().iter());
        (storage::replay_users(&stream), stream.len())
    };
    // A new single-node server does not write its users to the log until it has stored an event.
    let is_single = env.is_standalone(env.fleet().member(0));
    if !is_single || env.ctx.acks.get() > 0 {
        changes::check_log(env, now_ms())?;
    }
    for machine in members.iter().copied() {
        let lines =
            poller::check_users(env, machine).await?.ok_or_else(|| no_reply_violation(machine))?;
        let is_stored = |line: &&String| {
            let has_default = logged.iter().any(|it| it.contains_key("default"));
            !setup.is_configured_user(line) && (has_default || !line.starts_with("user default "))
        };
        let file = read_file(env, machine, FILE).unwrap_or_default();
        let is_equal = *first.get_or_insert_with(|| lines.clone()) == lines
            && logged.iter().all(|it| it.values().eq(lines.iter().filter(is_stored)))
            && UserGrants::parse(file.lines())
                == UserGrants::parse(lines.iter().map(String::as_str));
        require(is_equal, "sharing", "disagree", || {
            format!(
                "n{} has {lines:?} and the file {file:?}; the first member has {first:?}, and the log {logged:?}",
                machine + 1
            )
        })?;
        let mut link = env.connect(machine).await.ok_or_else(|| no_reply_violation(machine))?;
        let info =
            link.request_line("INFO server").await.ok_or_else(|| no_reply_violation(machine))?;
        let shown = info_value(&info, "users_version:");
        require(shown == Some(version), "sharing", "version", || {
            format!(
                "n{} shows users_version {shown:?}, but the log has {version} notes",
                machine + 1
            )
        })?;
    }
    Ok(first.unwrap_or_default())
}

/// Checks that `ACL SHARE` kept the local users of the node that received it, and that every other node moved its local
/// users to `users.acl.local`.
fn check_local_users(env: &ActorEnv, upgrade: &Upgrade, lines: &[String]) -> CheckResult {
    for (machine, disk) in &upgrade.locals {
        let (own, start) = (env.fleet().machine(*machine), format!("user {AUXILIARY}{machine} "));
        let is_replaced = own.disk_changes.get() != *disk;
        if is_replaced || own.status.get() != MemberStatus::Member || env.ctx.era() > 0 {
            continue;
        }
        let is_in_effect = lines.iter().any(|line| line.starts_with(&start));
        let aside = read_file(env, *machine, &format!("{FILE}.local"));
        let is_aside = aside.as_ref().is_some_and(|text| text.contains(&start));
        let is_source = *machine == upgrade.source;
        // A source that fails to save the shared users at once later keeps its old file, like any other node.
        let may_be_unsaved = own.host.boot_count() > 1 || !own.host.fault_counts().is_empty();
        let is_file_right = is_aside != is_source || (is_source && may_be_unsaved);
        require(is_in_effect == is_source && is_file_right, "sharing", "local", || {
            format!(
                "after ACL SHARE on n{}, {} has {lines:?} and has set aside {aside:?}",
                upgrade.source + 1,
                own.name
            )
        })?;
    }
    Ok(())
}

/// Restarts a server without its users file, and checks that its first reply already reflects the shared users in the
/// log.
async fn test_missing_file(env: &ActorEnv, machine: usize) -> CheckResult {
    let (_turn, own) = (env.fleet().lock_servers().await, env.fleet().machine(machine));
    // Skip this step if logins are required, because the server would refuse to start without its users file, or if the
    // cluster would replace the stopped node.
    if env.ctx.login.is_some() || env.has_fast_replacement() {
        return Ok(());
    }
    own.stop(StopMode::Shutdown).await;
    own.host.remove_file(format!("{DIR}/{FILE}"));
    own.start();
    let until_ms = now_ms() + 20_000;
    while poller::check_users(env, machine).await?.is_none() {
        require(now_ms() < until_ms, "sharing", "no-reply", || {
            format!("{} does not serve without its users file", own.name)
        })?;
        sleep_ms(10).await;
    }
    env.ctx.count("sharing: files lost");
    env.wait_until_stable().await;
    Ok(())
}
