//! Sends changes to shared users, and reports a violation for any error that no fault can explain.

use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::watch;
use crate::config::Trouble;
use crate::oracle::rights::Ending;
use crate::oracle::sharing::{Change, Effect, GRANT, Grants, USERS, Via, View, stored};
use crate::roles::{Link, Seat};
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::now_ms;

/// The timeout for a user change during faults. `CALM_PATIENCE_MS` applies afterwards, and allows 5 s for queuing and 5
/// s for the server's retries.
const PATIENCE_MS: u64 = 3_000;
const CALM_PATIENCE_MS: u64 = 12_000;

/// The kind of a change to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Grant,
    Reset,
    Delete,
}

/// The circumstances in which a change of users was sent.
#[derive(Debug, Clone, Copy)]
pub(in crate::roles::users) struct Sent {
    machine: usize,
    at_ms: u64,
    healthy_ms: Option<u64>,
}

impl Sent {
    pub(in crate::roles::users) fn now(seat: &Seat, machine: usize) -> Self {
        Self { machine, at_ms: now_ms(), healthy_ms: watch::healthy_since_ms(seat) }
    }

    fn is_healthy(self, seat: &Seat) -> bool {
        self.healthy_ms.is_some() && self.healthy_ms == watch::healthy_since_ms(seat)
    }

    /// Returns the machines that must have applied the change if it is acknowledged now.
    pub(in crate::roles::users) fn reached(self, seat: &Seat) -> Vec<usize> {
        let is_announced = self.is_healthy(seat) && now_ms() < self.at_ms + watch::TICK_MS;
        if is_announced { seat.members() } else { vec![self.machine] }
    }

    /// Returns the outcome of a failed change, or `None` if no fault explains the reply.
    pub(in crate::roles::users) fn excuse(
        self,
        seat: &Seat,
        reply: &Value,
    ) -> Checked<Option<Ending>> {
        let Value::Error { code, text } = reply else { return Ok(None) };
        let is_calm =
            seat.fleet().machine(self.machine).calm_since_ms().is_some_and(|it| it < self.at_ms);
        let may_fail = matches!(seat.stage.world.trouble, Trouble::Errors | Trouble::Full);
        Ok(match code {
            ErrorCode::TryAgain if seat.may_be_unconfirmed(text) => Some(Ending::Unknown),
            _ if self.is_healthy(seat) => None,
            ErrorCode::Err if text.ends_with("kept changing the users; retry") => {
                Some(Ending::Refused)
            }
            ErrorCode::Err if text.ends_with("the server is shutting down") => {
                Some(Ending::Unknown)
            }
            // After a disk error, the users file may contain the change although the server has not applied it.
            ErrorCode::Err => {
                (may_fail && !is_calm && text.contains('/')).then_some(Ending::Unknown)
            }
            ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout => {
                Some(Ending::Unknown)
            }
            ErrorCode::MisConf | ErrorCode::WriteErr => may_fail.then_some(Ending::Unknown),
            ErrorCode::ReadErr => {
                seat.stage.world.read_failed(None, text).map(|()| Some(Ending::Unknown))?
            }
            _ => None,
        })
    }
}

/// Identifies the server process that currently runs on a machine.
pub(super) fn via(seat: &Seat, machine: usize) -> Via {
    let own = seat.fleet().machine(machine);
    Via { machine, disk: own.disk_changes.get(), boot: own.host.boots() }
}

/// Sends a random change to a user through a member, and sometimes follows it with a check or another command.
pub(super) async fn send_drawn(seat: &Seat, member: u64, user: usize, draw: &mut Prng) -> Checked {
    let user = USERS.get(user).copied().unwrap_or(USERS[0]);
    // Reset or delete only the `temp` users. The other users only ever gain permissions, so that a lost permission is
    // detected and cannot be attributed to an unanswered deletion.
    let kind = match draw.below(4) {
        0 if user.starts_with("temp") => Kind::Reset,
        1 if user.starts_with("temp") => Kind::Delete,
        _ => Kind::Grant,
    };
    let Some(mut link) = send(seat, seat.fleet().member(member), user, kind).await? else {
        return Ok(());
    };
    match draw.below(12) {
        0 => back_up(seat, &mut link).await,
        // This node already has the shared users, so neither `ACL SHARE` nor `ACL SAVE` may change them.
        1 => request(seat, &mut link, "ACL SHARE").await.map(drop),
        2 => request(seat, &mut link, "ACL SAVE").await.map(drop),
        3..6 => watch::look(seat, link.machine).await.map(drop),
        6..9 => watch::look(seat, seat.fleet().member(draw.next_u64())).await.map(drop),
        _ => Ok(()),
    }
}

/// Sends one change if the users are shared. Returns the connection if the change was acknowledged.
pub(super) async fn send(
    seat: &Seat,
    machine: usize,
    user: &'static str,
    kind: Kind,
) -> Checked<Option<Link>> {
    let (history, server) = (&seat.stage.sharing, via(seat, machine));
    let link = seat.connect(machine).await.filter(|_| server == via(seat, machine));
    let Some(mut link) = link.filter(|_| history.borrow().has_begun()) else { return Ok(None) };
    let number = history.borrow_mut().add(|grant| {
        let effect = match kind {
            Kind::Grant => Effect::Add(grant),
            Kind::Reset => Effect::Replace([grant].into()),
            Kind::Delete => Effect::Replace(Grants::new()),
        };
        Change { user, effect, via: Some(server), sent_ms: now_ms(), acked_ms: None }
    });
    let line = match kind {
        Kind::Grant => format!("ACL SETUSER {user} {GRANT}{number}"),
        Kind::Reset => format!("ACL SETUSER {user} reset {GRANT}{number}"),
        Kind::Delete => format!("ACL DELUSER {user}"),
    };
    seat.note("sharing.change", &[("n", machine as u64 + 1), ("grant", number)]);
    match request(seat, &mut link, &line).await? {
        Ending::Acknowledged => history.borrow_mut().acknowledge(number, now_ms()),
        Ending::Refused => {
            history.borrow_mut().refuse(number);
            return Ok(None);
        }
        Ending::Unknown => {
            seat.stage.count("sharing: unknown outcomes");
            return Ok(None);
        }
    }
    seat.stage.count("sharing: changes");
    if !seat.is_single(machine) {
        check_log(seat, now_ms())?;
    }
    Ok(Some(link))
}

/// Sends a request that changes users.
pub(in crate::roles::users) async fn request(
    seat: &Seat,
    link: &mut Link,
    line: &str,
) -> Checked<Ending> {
    let sent = Sent::now(seat, link.machine);
    let patience_ms = if seat.stage.is_quiet() { CALM_PATIENCE_MS } else { PATIENCE_MS };
    let reply = link.ask_within(line, patience_ms).await;
    let ending = match &reply {
        Some(Value::Simple(text)) if text == "OK" => Some(Ending::Acknowledged),
        Some(Value::Integer(0 | 1)) if line.contains("DELUSER") => Some(Ending::Acknowledged),
        Some(reply) => sent.excuse(seat, reply)?,
        None => (!seat.stage.is_quiet() || !sent.is_healthy(seat)).then_some(Ending::Unknown),
    };
    ending.ok_or_else(|| {
        let detail = format!("{line} to n{} at {} ms got {reply:?}", link.machine + 1, sent.at_ms);
        Violation::new("sharing", "refused", detail)
    })
}

/// Sends `EBACKUP MOMENT`, and checks that the log then has every acknowledged user change, even on a single-node
/// server. Applies only once the database has an event.
async fn back_up(seat: &Seat, link: &mut Link) -> Checked {
    let (sent_ms, has_events) = (now_ms(), seat.stage.acks.get() > 0);
    let reply = link.ask_line("EBACKUP MOMENT").await;
    // Require a healthy disk: if the disk fails or stalls, the server takes the backup snapshot without first writing
    // the users to the log.
    let is_sound = !matches!(seat.stage.world.trouble, Trouble::Errors | Trouble::Full)
        && seat.fleet().machine(link.machine).calm_since_ms().is_some_and(|it| it < link.since_ms);
    if matches!(reply, Some(Value::Map(_))) && has_events && is_sound {
        seat.stage.count("sharing: backups");
        check_log(seat, sent_ms)?;
    }
    Ok(())
}

/// Checks that the durable log contains every user change acknowledged up to `until_ms`.
pub(super) fn check_log(seat: &Seat, until_ms: u64) -> Checked {
    let world = &seat.stage.world;
    if !crate::disks::Device::refresh(&world.disks)? {
        return Ok(());
    }
    world.advance()?;
    let ghost = world.ghost.borrow();
    let users = stored::users(&stored::stream(ghost.notes().iter()));
    require(users.is_some(), "sharing", "not-durable", || {
        "a change was acknowledged, but the log has no users".to_owned()
    })?;
    let view = View::of(users.iter().flat_map(|it| it.values()).map(String::as_str));
    seat.stage.sharing.borrow().check("the log", &view, |it| it.acked_ms <= Some(until_ms))
}
