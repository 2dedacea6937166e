//! The steps after the faults: all members must accept changes, agree with the log, and lock out a deleted user.

use futures_util::future::try_join_all;
use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::changes::{self, Kind};
use super::operator::Upgrade;
use super::{FILE, read_file, watch};
use crate::disks::DIR;
use crate::lane::everything::fleet::{Halt, Standing};
use crate::oracle::rights::Ending;
use crate::oracle::sharing::{AUXILIARY, USERS, View, stored};
use crate::roles::Seat;
use crate::roles::reply::info_value;
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// The time allowed for all nodes to end up with the same users, given that each node syncs its users with the log once
/// a second.
const AGREE_MS: u64 = 2_500;

/// A user that logs in on all members and is then deleted.
const LEAVER: &str = "aux-leaver";

pub(super) async fn run(seat: &Seat, upgrade: Option<Upgrade>, draw: &mut Prng) -> Checked {
    if !seat.stage.sharing.borrow().has_begun() || seat.healthy_since_ms().is_none() {
        return Ok(());
    }
    let members = seat.members();
    let race = members.iter().map(|it| changes::send(seat, *it, USERS[0], Kind::Grant));
    // Stop if a change was not acknowledged. This is legitimate in a cluster that lost a node before shared users were
    // enabled, because it rejects all user changes.
    if try_join_all(race).await?.iter().any(Option::is_none) {
        return Ok(());
    }
    delete_leaver(seat, &members, draw).await?;
    if draw.chance(1, 2) {
        load_edit(seat, seat.fleet().member(draw.next_u64())).await?;
    }
    sleep_ms(AGREE_MS).await;
    let lines = compare(seat, &members).await?;
    upgrade.iter().try_for_each(|upgrade| check_locals(seat, upgrade, &lines))?;
    seat.stage.count("sharing: audits");
    if draw.chance(1, 4) && !lines.is_empty() && seat.stage.acks.get() > 0 {
        lose_file(seat, seat.fleet().member(draw.next_u64())).await?;
    }
    Ok(())
}

async fn expect_ok(seat: &Seat, machine: usize, line: &str) -> Checked {
    let mut link = seat.connect(machine).await.ok_or_else(|| silent(machine))?;
    let ending = changes::request(seat, &mut link, line).await?;
    require(ending == Ending::Acknowledged, "sharing", "refused", || format!("{line}: {ending:?}"))
}

fn silent(machine: usize) -> Violation {
    Violation::new("sharing", "no-reply", format!("n{} does not reply", machine + 1))
}

/// Checks that a new user can log in on every member as soon as its creation is acknowledged, and is locked out of
/// every member as soon as its deletion is acknowledged.
async fn delete_leaver(seat: &Seat, members: &[usize], draw: &mut Prng) -> Checked {
    let (fleet, login) = (seat.fleet(), format!("AUTH {LEAVER} any"));
    let create = format!("ACL SETUSER {LEAVER} on nopass +ping");
    expect_ok(seat, fleet.member(draw.next_u64()), &create).await?;
    let mut links = Vec::new();
    for machine in members {
        let mut link = seat.dial(*machine).await.ok_or_else(|| silent(*machine))?;
        let reply = link.ask_line(&login).await;
        require(matches!(reply, Some(Value::Simple(_))), "sharing", "login", || {
            format!("a new user got {reply:?} from n{}", machine + 1)
        })?;
        links.push(link);
    }
    expect_ok(seat, fleet.member(draw.next_u64()), &format!("ACL DELUSER {LEAVER}")).await?;
    for mut old in links {
        let mut new = seat.dial(old.machine).await.ok_or_else(|| silent(old.machine))?;
        let (pong, admitted) = (old.ask_line("PING").await, new.ask_line(&login).await);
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
async fn load_edit(seat: &Seat, machine: usize) -> Checked {
    const LINE: &str = "user aux-edited off ~edited -@all";
    let file = read_file(seat, machine, FILE).unwrap_or_default();
    let host = &seat.fleet().machine(machine).host;
    host.put_file(format!("{DIR}/{FILE}"), format!("{file}\n{LINE}\n").as_bytes());
    expect_ok(seat, machine, "ACL LOAD").await?;
    let other = seat.fleet().member(machine as u64 + 1);
    let lines = watch::look(seat, other).await?.ok_or_else(|| silent(other))?;
    require(lines.iter().any(|line| line == LINE), "sharing", "not-loaded", || {
        format!("after ACL LOAD on n{}, n{} has {lines:?}", machine + 1, other + 1)
    })
}

/// Checks that every member's effective users and users file match the shared users in the log. Returns the common `ACL
/// LIST`.
async fn compare(seat: &Seat, members: &[usize]) -> Checked<Vec<String>> {
    let (world, mut first) = (&seat.stage.world, None);
    let setup = seat.stage.rights.begin(&seat.stage);
    world.advance()?;
    let (logged, version) = {
        let ghost = world.ghost.borrow();
        let stream = stored::stream(ghost.notes().iter());
        (stored::users(&stream), stream.len())
    };
    // A new single-node server does not write its users to the log until it has stored an event.
    let is_single = seat.is_single(seat.fleet().member(0));
    if !is_single || seat.stage.acks.get() > 0 {
        changes::check_log(seat, now_ms())?;
    }
    for machine in members.iter().copied() {
        let lines = watch::look(seat, machine).await?.ok_or_else(|| silent(machine))?;
        let is_stored = |line: &&String| {
            let has_default = logged.iter().any(|it| it.contains_key("default"));
            !setup.is_fixed(line) && (has_default || !line.starts_with("user default "))
        };
        let file = read_file(seat, machine, FILE).unwrap_or_default();
        let is_equal = *first.get_or_insert_with(|| lines.clone()) == lines
            && logged.iter().all(|it| it.values().eq(lines.iter().filter(is_stored)))
            && View::of(file.lines()) == View::of(lines.iter().map(String::as_str));
        require(is_equal, "sharing", "disagree", || {
            format!(
                "n{} has {lines:?} and the file {file:?}; the first member has {first:?}, and the log {logged:?}",
                machine + 1
            )
        })?;
        let mut link = seat.connect(machine).await.ok_or_else(|| silent(machine))?;
        let info = link.ask_line("INFO server").await.ok_or_else(|| silent(machine))?;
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
fn check_locals(seat: &Seat, upgrade: &Upgrade, lines: &[String]) -> Checked {
    for (machine, disk) in &upgrade.locals {
        let (own, start) = (seat.fleet().machine(*machine), format!("user {AUXILIARY}{machine} "));
        if own.disk_changes.get() != *disk
            || own.standing.get() != Standing::Member
            || seat.stage.era() > 0
        {
            continue;
        }
        let is_in_effect = lines.iter().any(|line| line.starts_with(&start));
        let aside = read_file(seat, *machine, &format!("{FILE}.local"));
        let is_aside = aside.as_ref().is_some_and(|text| text.contains(&start));
        let is_source = *machine == upgrade.source;
        require((is_in_effect, is_aside) == (is_source, !is_source), "sharing", "local", || {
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
async fn lose_file(seat: &Seat, machine: usize) -> Checked {
    let (_turn, own) = (seat.fleet().turn().await, seat.fleet().machine(machine));
    // Skip this step if logins are required, because the server would refuse to start without its users file, or if the
    // cluster would replace the stopped node.
    if seat.stage.login.is_some() || seat.replaces_soon() {
        return Ok(());
    }
    own.stop(Halt::Shutdown).await;
    own.host.remove_file(format!("{DIR}/{FILE}"));
    own.start();
    let until_ms = now_ms() + 20_000;
    while watch::look(seat, machine).await?.is_none() {
        require(now_ms() < until_ms, "sharing", "no-reply", || {
            format!("{} does not serve without its users file", own.name)
        })?;
        sleep_ms(10).await;
    }
    seat.stage.count("sharing: files lost");
    seat.until_calm().await;
    Ok(())
}
