//! Logs in with correct and wrong passwords.
//!
//! Each login is checked against the model. A failed login must leave the connection's user unchanged, and its reply
//! must be delayed. A correct login must not be delayed, however many logins are failing.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::admin::Admin;
use super::connection::{StepError, StepResult, TIMEOUT_MS, is_fault_free};
use super::rules::OWN_USER;
use super::setup::VIEWER;
use super::{inspect, pick};
use crate::oracle::acl::HistoryCursor;
use crate::oracle::acl::passwords::{CLEARTEXT, PASSWORDS, TRUSTED};
use crate::roles::reply::{field, items, text};
use crate::roles::{ActorEnv, Link, split_args};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// The reply delay after the first wrong password. Each further wrong password doubles the delay.
const FIRST_DELAY_MS: u64 = 50;

const MAX_DELAY_MS: u64 = 2_000;

/// The time after a wrong password during which the server is certain not to have reset its login delay. It is safely
/// below the one minute after which the reset happens.
const DELAY_KEPT_MS: u64 = 50_000;

/// The extra time that a correct login may take compared with another request, excluding network latency.
const VALID_LOGIN_MS: u64 = 1_000;

/// The actor that logs in while the administrator changes users.
#[derive(Debug)]
pub(super) struct LoginClient<'a> {
    env: &'a ActorEnv,
    /// For each machine and boot, the number of this actor's wrong passwords and the time of the last one.
    failures: BTreeMap<(usize, u64), (u64, u64)>,
}

impl<'a> LoginClient<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self { env, failures: BTreeMap::new() }
    }

    /// Logs in a few times on one connection, and checks `ACL WHOAMI` after each attempt.
    pub(super) async fn log_in(&mut self, rng: &mut Prng, machine: usize) -> StepResult {
        let ctx = &self.env.ctx;
        let boot = ctx.fleet.machine(machine).host.boot_count();
        let mut anonymous_since = ctx.acl.cursor(ctx, machine);
        let mut link = self.env.dial(machine).await.ok_or(StepError::Interrupted)?;
        let mut user = None;
        for _ in 0..rng.between(1, 3) {
            let watch = ctx.acl.cursor(ctx, machine);
            if user.is_some() && rng.chance(1, 3) {
                link.request_line("RESET").await.ok_or(StepError::Interrupted)?;
                (user, anonymous_since) = (None, watch);
            } else {
                user = self.try_login(rng, &mut link, boot).await?.or(user);
            }
            self.check_identity(&mut link, user.as_deref(), anonymous_since).await?;
        }
        Ok(())
    }

    /// Attempts a login with a random user and password, and checks the reply. Returns the user's name if the login
    /// succeeded.
    async fn try_login(
        &mut self,
        rng: &mut Prng,
        link: &mut Link,
        boot: u64,
    ) -> StepResult<Option<String>> {
        let (ctx, machine) = (&self.env.ctx, link.machine);
        let (mut name, mut password) =
            rng.pick(&ctx.acl.logins(machine)).cloned().unwrap_or_default();
        if rng.chance(1, 3) {
            pick(rng, &["default", "default", "default", VIEWER, "nobody"]).clone_into(&mut name);
        }
        if rng.chance(1, 3) {
            let other = pick(rng, &PASSWORDS);
            pick(rng, &[other.text, other.text, other.hash, TRUSTED.0, ""])
                .clone_into(&mut password);
        }
        let (start, named) = match name == "default" && rng.chance(1, 2) {
            true => ("AUTH".to_owned(), None),
            false => {
                (format!("{} {name}", pick(rng, &["AUTH", "HELLO 3 AUTH"])), Some(name.as_str()))
            }
        };
        let (watch, sent_ms) = (ctx.acl.cursor(ctx, machine), now_ms());
        let login = format!("{start} {password}");
        let reply = link.request_within(&login, TIMEOUT_MS).await.ok_or(StepError::Interrupted)?;
        ctx.acl.check_login(ctx, watch, named, &password, &reply)?;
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
    fn check_delay(&mut self, machine: usize, boot: u64, sent_ms: u64) -> CheckResult {
        if self.env.fleet().machine(machine).host.boot_count() != boot {
            return Ok(());
        }
        let (count, last_ms) = self.failures.entry((machine, boot)).or_default();
        let earlier = if now_ms() < *last_ms + DELAY_KEPT_MS { *count } else { 0 };
        (*count, *last_ms) = (earlier + 1, sent_ms);
        let (least_ms, took_ms) =
            ((FIRST_DELAY_MS << earlier.min(6)).min(MAX_DELAY_MS), now_ms() - sent_ms);
        // Allow slack: a server's clock may drift, and the clocks of two hosts differ by up to one tick.
        let is_delayed = took_ms + 2 + self.env.spec().settings.tick_ms >= least_ms;
        require(is_delayed, "rights", "login-delay", || {
            format!("after {earlier} wrong passwords, the next one was refused within {took_ms} ms")
        })
    }

    async fn check_identity(
        &self,
        link: &mut Link,
        user: Option<&str>,
        anonymous_since: HistoryCursor,
    ) -> StepResult {
        let (ctx, request) = (&self.env.ctx, split_args("ACL WHOAMI"));
        let name = user.unwrap_or("default");
        let ticket = ctx.acl.begin_request(ctx, link.machine, name, &request);
        let reply = link.request(request.clone()).await.ok_or(StepError::Interrupted)?;
        match user {
            Some(_) => ctx.acl.check_reply(ctx, &ticket, &[], &reply)?,
            None => ctx.acl.check_anonymous_reply(ctx, anonymous_since, &request, &reply)?,
        }
        let is_right = matches!(reply, Value::Error { .. }) || text(&reply) == name;
        Ok(require(is_right, "rights", "acl-whoami", || format!("{name} is shown as {reply:?}"))?)
    }
}

/// Sends many wrong passwords for a user with an Argon2id hash, and checks that a correct login is still answered
/// promptly.
pub(super) async fn test_login_flood(
    admin: &Admin<'_>,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    let slow: Vec<_> = PASSWORDS.iter().filter(|it| it.is_argon2()).collect();
    let (env, password) = (admin.env, pick(rng, &slow));
    if env.spec().settings.extra.contains_key("network.max_clients") {
        return Ok(());
    }
    let mut visit = admin.connect_and_sync(machine).await?;
    admin.set_user(&mut visit, OWN_USER, &format!("reset on #{}", password.hash)).await?;
    let dials = (0..pick(rng, &[4, 4, 12, 70])).map(|_| env.dial(machine));
    let mut links: Vec<Link> =
        futures_util::future::join_all(dials).await.into_iter().flatten().collect();
    let mut right = links.pop().ok_or(StepError::Interrupted)?;
    for (number, link) in links.iter_mut().enumerate() {
        let guess = if rng.chance(1, 12) { 0 } else { number };
        link.send(&[split_args(&format!("AUTH {OWN_USER} wrong-{guess}"))]).await;
        if rng.chance(1, 12) {
            link.close();
        }
    }
    sleep_ms(pick(rng, &[30, 100, 900])).await;
    let watch = env.ctx.acl.cursor(&env.ctx, machine);
    right.send(&[split_args(&format!("AUTH {OWN_USER} {}", password.text))]).await;
    visit.request("PING").await?;
    let reply = right.next(VALID_LOGIN_MS + 2 * env.spec().settings.latency_max_ms).await;
    if let Some(reply) = reply {
        env.ctx.acl.check_login(&env.ctx, watch, Some(OWN_USER), password.text, &reply)?;
        return Ok(());
    }
    Ok(require(!is_fault_free(env, machine, visit.link.since_ms), "rights", "login-waits", || {
        format!("a right login got no reply after {} wrong ones", links.len())
    })?)
}

/// Sets a cleartext password, and checks that the user can log in with the hash that the server generated from it.
pub(super) async fn test_password_hashing(
    admin: &Admin<'_>,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    const USER: &str = "cleo";
    let mut visit = admin.connect_and_sync(machine).await?;
    admin.set_user(&mut visit, USER, &format!("reset on nopass >{CLEARTEXT}")).await?;
    inspect::compare_users(admin, &mut visit, rng).await?;
    admin.log_in_with(&visit, USER, CLEARTEXT).await?;
    let described = visit.request(&format!("ACL GETUSER {USER}")).await?;
    let hash = items(field(&described, "passwords")).first().map(text).unwrap_or_default();
    admin.set_user(&mut visit, USER, &format!("resetpass #{hash}")).await?;
    admin.log_in_with(&visit, USER, CLEARTEXT).await?;
    admin.set_user(&mut visit, USER, &format!("<{CLEARTEXT}")).await
}
