//! Reads the users of a machine, and determines which changes it must have applied.
//!
//! A starting node binds its client port long before it serves. A request sent early is queued, so it observes the
//! node's users right at the end of startup.

use sierradb_protocol::{ErrorCode, Value};

use super::changes::via;
use crate::config::Trouble;
use crate::lane::everything::fleet::{Launch, Standing};
use crate::oracle::rights::file::Anonymous;
use crate::oracle::sharing::{Change, View};
use crate::roles::reply::text;
use crate::roles::{Seat, words};
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// The interval between `ACL LIST` checks of a running server.
const LOOK_MS: u64 = 700;

/// How often a watcher checks whether its machine has started again.
const POLL_MS: u64 = 20;

/// How long a request waits for its reply.
const GIVE_UP_MS: u64 = 5_000;

/// The maximum time to keep checking users after fault injection ends, while nodes may still be joining.
const OVERTIME_MS: u64 = 20_000;

/// How long a user change waits for the other nodes to apply it. Also the interval at which each node reads the users
/// from the log.
pub(super) const TICK_MS: u64 = 1_000;

/// Returns the start of the current fault-free period, or `None` if a fault could excuse an error.
pub(super) fn healthy_since_ms(seat: &Seat) -> Option<u64> {
    let is_fast =
        seat.spec().settings.latency_max_ms <= 50 && seat.stage.world.trouble != Trouble::Rot;
    match seat.stage.is_quiet() {
        true => seat.healthy_since_ms(),
        false => seat.fleet().calm_since_ms().filter(|_| seat.is_calm() && is_fast),
    }
}

/// Checks the users of a machine after each of its starts, and periodically.
pub(super) async fn follow(seat: &Seat, machine: usize) -> Checked {
    let (until_ms, mut seen, mut next_ms) = (seat.spec().settings.faults_ms + OVERTIME_MS, None, 0);
    while !seat.stage.is_quiet() || (seat.fleet().is_changing() && now_ms() < until_ms) {
        let server = Some(via(seat, machine));
        let is_due = seen != server || now_ms() >= next_ms;
        if is_due
            && seat.fleet().machine(machine).host.is_up()
            && look(seat, machine).await?.is_some()
        {
            (seen, next_ms) = (server, now_ms() + LOOK_MS);
        }
        sleep_ms(POLL_MS).await;
    }
    Ok(())
}

/// Fetches and checks a machine's `ACL LIST`. Returns the list, or `None` if the machine did not reply.
pub(super) async fn look(seat: &Seat, machine: usize) -> Checked<Option<Vec<String>>> {
    let (own, server) = (seat.fleet().machine(machine), via(seat, machine));
    let Some(mut link) = seat.dial(machine).await else { return Ok(None) };
    let (healthy_ms, sent_ms, was_serving) = (healthy_since_ms(seat), now_ms(), own.is_serving());
    let login = seat.stage.login.iter().map(|(user, password)| format!("AUTH {user} {password}"));
    let lines = ["PING".to_owned()].into_iter().chain(login).chain(["ACL LIST".to_owned()]);
    let requests: Vec<_> = lines.map(|line| words(&line)).collect();
    link.send(&requests).await;
    let mut replies = Vec::new();
    for _ in &requests {
        // Treat `TRYAGAIN` as no reply, because a server returns it for every request while it is shutting down.
        let is_served = |it: &Value| !matches!(it, Value::Error { code: ErrorCode::TryAgain, .. });
        let Some(reply) = link.next(GIVE_UP_MS).await.filter(is_served) else { return Ok(None) };
        replies.push(reply);
    }
    if server != via(seat, machine)
        || matches!(own.standing.get(), Standing::Impostor | Standing::Spare)
    {
        return Ok(None);
    }
    let is_closed = matches!(replies.first(), Some(Value::Error { code: ErrorCode::NoAuth, .. }));
    let access = seat.stage.rights.first_access();
    let closes_later = access == Anonymous::Unlimited && seat.stage.login.is_some();
    let matches_access = closes_later || is_closed == (access == Anonymous::Refused);
    require(matches_access, "sharing", "access", || {
        format!("{} replies {replies:?} to a client without a login", own.name)
    })?;
    let Some(Value::Array(lines)) = replies.last() else {
        return Err(Violation::new(
            "sharing",
            "login",
            format!("{} replies {replies:?}", own.name),
        ));
    };
    let lines: Vec<String> = lines.iter().map(text).collect();
    let healthy_ms = healthy_ms
        .filter(|_| healthy_ms == healthy_since_ms(seat) && own.standing.get() == Standing::Member);
    let keeps_copy = !matches!(seat.stage.world.trouble, Trouble::Errors | Trouble::Full);
    let is_due = |change: &Change| {
        let Some(acked_ms) =
            change.acked_ms.filter(|it| *it <= sent_ms.max(own.bare_start_ms.get()))
        else {
            return false;
        };
        let is_own = change.via.is_some_and(|it| {
            it == server || (keeps_copy && (it.machine, it.disk) == (machine, server.disk))
        });
        // The server waits up to `TICK_MS` for other nodes to apply a user change, so a change that was acknowledged
        // sooner has reached all connected nodes.
        let is_announced = |since_ms: u64| {
            change.via.is_some()
                && since_ms + crate::roles::seat::SETTLE_MS <= change.sent_ms
                && acked_ms < change.sent_ms + TICK_MS
        };
        is_own
            || own.launch.get() == Launch::Single
            || acked_ms <= own.bare_start_ms.get()
            || healthy_ms.is_some_and(|it| is_announced(it) || acked_ms + 2 * TICK_MS <= sent_ms)
    };
    let holder = format!("{} at {sent_ms} ms", own.name);
    seat.stage.sharing.borrow().check(
        &holder,
        &View::of(lines.iter().map(String::as_str)),
        is_due,
    )?;
    seat.stage.count(if was_serving { "sharing: looks" } else { "sharing: first replies" });
    Ok(Some(lines))
}
