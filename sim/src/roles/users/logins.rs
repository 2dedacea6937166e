//! Logs in with correct and wrong passwords.
//!
//! Each login is checked against the model. A failed login must leave the connection's user unchanged, and its reply
//! must be delayed. A correct login must not be delayed, however many logins are failing.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::admin::Admin;
use super::connection::{Attempt, PATIENCE_MS, Stop, is_undisturbed};
use super::rules::OWN_USER;
use super::setup::VIEWER;
use super::{inspect, pick};
use crate::oracle::rights::Watch;
use crate::oracle::rights::passwords::{PASSWORDS, TRUSTED, TYPED};
use crate::roles::reply::{field, items, text};
use crate::roles::{Link, Seat, words};
use crate::violation::{Checked, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// The reply delay after the first wrong password. Each further wrong password doubles the delay.
const FIRST_DELAY_MS: u64 = 50;

const MAX_DELAY_MS: u64 = 2_000;

/// The time after a wrong password during which the server is certain not to have reset its login delay. It is safely
/// below the one minute after which the reset happens.
const REMEMBERED_MS: u64 = 50_000;

/// The extra time that a correct login may take compared with another request, excluding network latency.
const RIGHT_LOGIN_MS: u64 = 1_000;

/// The actor that logs in while the administrator changes users.
#[derive(Debug)]
pub(super) struct Visitor<'a> {
    seat: &'a Seat,
    /// For each machine and boot, the number of this actor's wrong passwords and the time of the last one.
    failures: BTreeMap<(usize, u64), (u64, u64)>,
}

impl<'a> Visitor<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self { seat, failures: BTreeMap::new() }
    }

    /// Logs in a few times on one connection, and checks `ACL WHOAMI` after each attempt.
    pub(super) async fn log_in(&mut self, draw: &mut Prng, machine: usize) -> Attempt {
        let stage = &self.seat.stage;
        let boot = stage.fleet.machine(machine).host.boots();
        let mut anonymous_since = stage.rights.watch(stage, machine);
        let mut link = self.seat.dial(machine).await.ok_or(Stop::Interrupted)?;
        let mut user = None;
        for _ in 0..draw.between(1, 3) {
            let watch = stage.rights.watch(stage, machine);
            if user.is_some() && draw.chance(1, 3) {
                link.ask_line("RESET").await.ok_or(Stop::Interrupted)?;
                (user, anonymous_since) = (None, watch);
            } else {
                user = self.try_login(draw, &mut link, boot).await?.or(user);
            }
            self.check_identity(&mut link, user.as_deref(), anonymous_since).await?;
        }
        Ok(())
    }

    /// Attempts a login with a random user and password, and checks the reply. Returns the user's name if the login
    /// succeeded.
    async fn try_login(
        &mut self,
        draw: &mut Prng,
        link: &mut Link,
        boot: u64,
    ) -> Attempt<Option<String>> {
        let (stage, machine) = (&self.seat.stage, link.machine);
        let (mut name, mut password) =
            draw.pick(&stage.rights.logins(machine)).cloned().unwrap_or_default();
        if draw.chance(1, 3) {
            pick(draw, &["default", "default", "default", VIEWER, "nobody"]).clone_into(&mut name);
        }
        if draw.chance(1, 3) {
            let other = pick(draw, &PASSWORDS);
            pick(draw, &[other.text, other.text, other.hash, TRUSTED.0, ""])
                .clone_into(&mut password);
        }
        let (start, named) = match name == "default" && draw.chance(1, 2) {
            true => ("AUTH".to_owned(), None),
            false => {
                (format!("{} {name}", pick(draw, &["AUTH", "HELLO 3 AUTH"])), Some(name.as_str()))
            }
        };
        let (watch, sent_ms) = (stage.rights.watch(stage, machine), now_ms());
        let login = format!("{start} {password}");
        let reply = link.ask_within(&login, PATIENCE_MS).await.ok_or(Stop::Interrupted)?;
        stage.rights.logged_in(stage, watch, named, &password, &reply)?;
        match reply {
            Value::Error { code: ErrorCode::WrongPass, .. } => {
                self.check_delay(machine, boot, sent_ms)?
            }
            Value::Error { .. } => {}
            _ => return Ok(Some(name)),
        }
        Ok(None)
    }

    /// Checks that the reply to a wrong password was delayed. Only a lower bound is known, because other actors also
    /// send wrong passwords.
    fn check_delay(&mut self, machine: usize, boot: u64, sent_ms: u64) -> Checked {
        if self.seat.fleet().machine(machine).host.boots() != boot {
            return Ok(());
        }
        let (count, last_ms) = self.failures.entry((machine, boot)).or_default();
        let earlier = if now_ms() < *last_ms + REMEMBERED_MS { *count } else { 0 };
        (*count, *last_ms) = (earlier + 1, sent_ms);
        let (least_ms, took_ms) =
            ((FIRST_DELAY_MS << earlier.min(6)).min(MAX_DELAY_MS), now_ms() - sent_ms);
        // Allow slack: a server's clock may drift, and the clocks of two hosts differ by up to one tick.
        let is_delayed = took_ms + 2 + self.seat.spec().settings.tick_ms >= least_ms;
        require(is_delayed, "rights", "login-delay", || {
            format!("after {earlier} wrong passwords, the next one was refused within {took_ms} ms")
        })
    }

    async fn check_identity(
        &self,
        link: &mut Link,
        user: Option<&str>,
        anonymous_since: Watch,
    ) -> Attempt {
        let (stage, request) = (&self.seat.stage, words("ACL WHOAMI"));
        let name = user.unwrap_or("default");
        let ticket = stage.rights.sent(stage, link.machine, name, &request);
        let reply = link.ask(request.clone()).await.ok_or(Stop::Interrupted)?;
        match user {
            Some(_) => stage.rights.replied(stage, &ticket, &[], &reply)?,
            None => stage.rights.replied_without_login(stage, anonymous_since, &request, &reply)?,
        }
        let is_right = matches!(reply, Value::Error { .. }) || text(&reply) == name;
        Ok(require(is_right, "rights", "acl-whoami", || format!("{name} is shown as {reply:?}"))?)
    }
}

/// Sends many wrong passwords for a user with an Argon2id hash, and checks that a correct login is still answered
/// promptly.
pub(super) async fn flood(admin: &Admin<'_>, draw: &mut Prng, machine: usize) -> Attempt {
    let slow: Vec<_> = PASSWORDS.iter().filter(|it| it.is_argon2()).collect();
    let (seat, password) = (admin.seat, pick(draw, &slow));
    if seat.spec().settings.extra.contains_key("network.max_clients") {
        return Ok(());
    }
    let mut visit = admin.visit(machine).await?;
    admin.set(&mut visit, OWN_USER, &format!("reset on #{}", password.hash)).await?;
    let dials = (0..pick(draw, &[4, 4, 12, 70])).map(|_| seat.dial(machine));
    let mut links: Vec<Link> =
        futures_util::future::join_all(dials).await.into_iter().flatten().collect();
    let mut right = links.pop().ok_or(Stop::Interrupted)?;
    for (number, link) in links.iter_mut().enumerate() {
        let guess = if draw.chance(1, 12) { 0 } else { number };
        link.send(&[words(&format!("AUTH {OWN_USER} wrong-{guess}"))]).await;
        if draw.chance(1, 12) {
            link.close();
        }
    }
    sleep_ms(pick(draw, &[30, 100, 900])).await;
    let watch = seat.stage.rights.watch(&seat.stage, machine);
    right.send(&[words(&format!("AUTH {OWN_USER} {}", password.text))]).await;
    visit.ask("PING").await?;
    let reply = right.next(RIGHT_LOGIN_MS + 2 * seat.spec().settings.latency_max_ms).await;
    if let Some(reply) = reply {
        return Ok(seat.stage.rights.logged_in(
            &seat.stage,
            watch,
            Some(OWN_USER),
            password.text,
            &reply,
        )?);
    }
    Ok(require(
        !is_undisturbed(seat, machine, visit.link.since_ms),
        "rights",
        "login-waits",
        || format!("a right login got no reply after {} wrong ones", links.len()),
    )?)
}

/// Sets a cleartext password, and checks that the user can log in with the hash that the server generated from it.
pub(super) async fn hash(admin: &Admin<'_>, draw: &mut Prng, machine: usize) -> Attempt {
    const USER: &str = "cleo";
    let mut visit = admin.visit(machine).await?;
    admin.set(&mut visit, USER, &format!("reset on nopass >{TYPED}")).await?;
    inspect::compare(admin, &mut visit, draw).await?;
    admin.log_in_with(&visit, USER, TYPED).await?;
    let described = visit.ask(&format!("ACL GETUSER {USER}")).await?;
    let hash = items(field(&described, "passwords")).first().map(text).unwrap_or_default();
    admin.set(&mut visit, USER, &format!("resetpass #{hash}")).await?;
    admin.log_in_with(&visit, USER, TYPED).await?;
    admin.set(&mut visit, USER, &format!("<{TYPED}")).await
}
