//! Sends changes to users, and compares the replies and the resulting users files with the model.
//!
//! Only one change is in flight at a time. If its reply is lost, the administrator's next connection to that machine
//! kills the old connection and sends `ACL SAVE`. After that the change has either happened or can no longer happen,
//! and the users file shows which.
//!
//! A change of shared users can also wait in the log of a former leader. So instead of `ACL SAVE`, the administrator
//! sends a *fence*: a change of an unrelated user, after which the earlier append has the wrong expected version.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::connection::{AbandonedClients, ClientId, Connection, StepError, StepResult};
use super::setup::{JOINER, LIMITED_DEFAULT, ROOT};
use super::sharing::{self, SentChange};
use super::{inspect, rules};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::oracle::acl::ChangeOutcome::{Acknowledged, Refused, Unknown};
use crate::oracle::acl::passwords::PASSWORDS;
use crate::oracle::acl::users_file::{
    AclChange, AnonymousAccess, AuthSettings, UserTable, UsersFile,
};
use crate::oracle::acl::{ChangeOutcome, PendingChange};
use crate::oracle::shared_users::AUXILIARY;
use crate::roles::reply::{items, ok, text};
use crate::roles::{ActorEnv, split_args};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::now_ms;

/// The administrator of all machines.
#[derive(Debug)]
pub(super) struct Admin<'a> {
    pub(super) env: &'a ActorEnv,
    pub(super) settings: Rc<AuthSettings>,
    pub(super) is_shared: bool,
    /// The machine through which the current step changes shared users.
    pub(super) via: Cell<Option<usize>>,
    /// The connection whose change got no reply, until a fence has followed it.
    unanswered: Cell<Option<ClientId>>,
    abandoned: AbandonedClients,
}

/// The path of the file which records that a server requires a login.
pub(super) fn marker_path() -> String {
    format!("{DIR}/users.required")
}

impl<'a> Admin<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self {
            env,
            settings: env.ctx.acl.init(&env.ctx),
            is_shared: env.spec().has_shared_users(),
            via: Cell::new(None),
            unanswered: Cell::new(None),
            abandoned: Rc::default(),
        }
    }

    /// Returns whether `ACL SHARE` is still to come, and could replace the users.
    pub(super) fn awaits_sharing(&self) -> bool {
        self.is_shared && !self.env.ctx.sharing.borrow().has_begun()
    }

    /// Connects to `machine` with all permissions. Also kills abandoned connections and resolves unanswered changes, so
    /// that the machine's users are known exactly.
    pub(super) async fn connect_and_sync(&self, machine: usize) -> StepResult<Connection> {
        if self.is_shared {
            let is_elsewhere = |old: &ClientId| {
                let host = &self.env.fleet().machine(old.machine).host;
                old.machine != machine && host.is_up() && host.boot_count() == old.boot
            };
            // Only the node that may still be retrying a change can order the fence after it.
            if let Some(old) = self.unanswered.get().filter(is_elsewhere) {
                self.sync_model(&mut self.connect(old.machine).await?).await?;
            }
            // A change could permit a harmful request that is still on its way to another node.
            let abandoned = self.abandoned.borrow().clone();
            for old in abandoned.into_iter().filter(is_elsewhere) {
                self.connect(old.machine).await?;
            }
        }
        let mut connection = self.connect(machine).await?;
        self.sync_model(&mut connection).await?;
        Ok(connection)
    }

    /// Connects to `machine` with all permissions, and kills the connections that were abandoned there.
    async fn connect(&self, machine: usize) -> StepResult<Connection> {
        let login = self.env.ctx.login.as_ref();
        if !self.env.fleet().machine(machine).is_serving() {
            return Err(StepError::Interrupted);
        }
        let login = login.map(|(user, password)| (user.as_str(), password.as_str()));
        let mut connection = Connection::open(self.env, machine, login, &self.abandoned).await?;
        let abandoned = self.abandoned.borrow().clone();
        for old in abandoned.into_iter().filter(|it| it.machine == machine) {
            if old.boot == connection.client.boot {
                connection.request(&format!("CLIENT KILL ID {}", old.id)).await?;
            }
            self.abandoned.borrow_mut().retain(|it| *it != old);
        }
        Ok(connection)
    }

    /// Makes sure that the model knows the users of the server of `visit`, and that no earlier change can alter them.
    async fn sync_model(&self, visit: &mut Connection) -> StepResult {
        let (env, ctx, machine) = (self.env, &self.env.ctx, visit.client.machine);
        if self.awaits_sharing() {
            return Err(StepError::Interrupted);
        }
        if ctx.acl.users(ctx, machine).and(ctx.acl.stored_file(ctx, machine)).is_some() {
            return Ok(());
        }
        if !self.is_shared {
            if visit.request("ACL SAVE").await? != ok() || !self.is_same_boot(visit) {
                return Err(StepError::Interrupted);
            }
            ctx.count("users: unknown outcomes resolved");
            return Ok(ctx.acl.record_save(ctx, machine)?);
        }
        let sent = SentChange::now(env, machine);
        let fence = format!("ACL SETUSER {AUXILIARY}fence reset ~{}", now_ms());
        if sharing::request(env, &mut visit.link, &fence).await? != Acknowledged {
            return Err(StepError::Interrupted);
        }
        let lines: Vec<String> =
            items(&visit.request("ACL LIST").await?).iter().map(text).collect();
        if lines.is_empty() || !self.is_same_boot(visit) {
            return Err(StepError::Interrupted);
        }
        self.unanswered.set(None);
        ctx.count("users: fences");
        Ok(ctx.acl.record_fence(ctx, &lines, &sent.updated_machines(env))?)
    }

    /// Opens a second connection to `visit`'s server, logged in as the user `name`. Interrupts the step if none of the
    /// test passwords is valid for that user.
    pub(super) async fn log_in(&self, visit: &Connection, name: &str) -> StepResult<Connection> {
        let users = self.users(visit)?;
        let admits = |password: &&str| {
            users.get(name).is_some_and(|it| it.accepts_login(password.as_bytes()))
        };
        let password =
            PASSWORDS.iter().map(|it| it.text).find(admits).ok_or(StepError::Interrupted)?;
        self.log_in_with(visit, name, password).await
    }

    pub(super) async fn log_in_with(
        &self,
        visit: &Connection,
        name: &str,
        password: &str,
    ) -> StepResult<Connection> {
        Connection::open(self.env, visit.client.machine, Some((name, password)), &self.abandoned)
            .await
    }

    fn is_same_boot(&self, connection: &Connection) -> bool {
        let machine = self.env.fleet().machine(connection.client.machine);
        machine.is_serving() && machine.host.boot_count() == connection.client.boot
    }

    pub(super) fn users(&self, connection: &Connection) -> StepResult<Rc<UserTable>> {
        let ctx = &self.env.ctx;
        let users = ctx.acl.users(ctx, connection.client.machine);
        users.filter(|_| self.is_same_boot(connection)).ok_or(StepError::Interrupted)
    }

    /// Returns the users file to which the server of `connection` applies its next change.
    pub(super) fn file(&self, connection: &Connection) -> Option<Vec<u8>> {
        self.env.ctx.acl.file(&self.env.ctx, connection.client.machine)
    }

    /// Returns whether applying `change` to the users file `file` keeps the logins and anonymous access that other
    /// roles depend on.
    pub(super) fn is_safe_change(
        &self,
        visit: &Connection,
        file: Option<&[u8]>,
        change: &AclChange,
    ) -> bool {
        let ctx = &self.env.ctx;
        let Some(known) = ctx.acl.stored_file(ctx, visit.client.machine) else { return false };
        let Ok((stored, _)) = self.settings.apply(&known, file, change) else { return true };
        let (before, after) =
            (self.settings.effective_users(&known), self.settings.effective_users(&stored));
        let trusted = ctx.login.as_ref().map_or("default", |(user, _)| user);
        after.get(trusted).is_some_and(|it| it.is_on && it.is_unlimited())
            && [ROOT, JOINER].iter().all(|name| before.get(*name) == after.get(*name))
            && AnonymousAccess::from_users(&before) == AnonymousAccess::from_users(&after)
    }

    pub(super) async fn change_at_random(&self, rng: &mut Prng, machine: usize) -> StepResult {
        let mut visit = self.connect_and_sync(machine).await?;
        for _ in 0..rng.between(1, 3) {
            let change = rules::random_change(rng);
            if self.is_safe_change(&visit, self.file(&visit).as_deref(), &change) {
                self.change_users(&mut visit, &change).await?;
            }
        }
        inspect::compare_users(self, &mut visit, rng).await
    }

    pub(super) async fn test_limit(&self, rng: &mut Prng, machine: usize) -> StepResult {
        let mut visit = self.connect_and_sync(machine).await?;
        for change in rules::changes_at_limit(rng) {
            self.change_users(&mut visit, &change).await?;
        }
        Ok(())
    }

    /// Disables or restricts the `default` user on every member where it still has full permissions. The seed selects
    /// the ACL rules, so all members get the same rules.
    pub(super) async fn restrict_default_user(&self) -> StepResult {
        let rules = if self.env.spec().seed.is_multiple_of(3) { LIMITED_DEFAULT } else { "off" };
        for machine in self.env.members() {
            let mut visit = self.connect_and_sync(machine).await?;
            if AnonymousAccess::from_users(&*self.users(&visit)?) == AnonymousAccess::Unlimited {
                self.change_users(&mut visit, &rules::set_user("default", rules)).await?;
            }
        }
        Ok(())
    }

    /// Sends `ACL SETUSER` with valid `rules`. Interrupts the step if the change is not acknowledged.
    pub(super) async fn set_user(
        &self,
        visit: &mut Connection,
        name: &str,
        rules: &str,
    ) -> StepResult {
        let is_done = self.change_users(visit, &rules::set_user(name, rules)).await?;
        if is_done { Ok(()) } else { Err(StepError::Interrupted) }
    }

    /// Changes the users of the server of `connection`, possibly through another node. Returns whether the change was
    /// acknowledged.
    pub(super) async fn change_users(
        &self,
        connection: &mut Connection,
        change: &AclChange,
    ) -> StepResult<bool> {
        let is_other =
            |it: &usize| *it != connection.client.machine && connection.user != rules::OWN_USER;
        let Some(via) = self.via.get().filter(is_other) else {
            return self.send(connection, change).await;
        };
        let mut other = Box::pin(self.connect_and_sync(via)).await?;
        // The change was chosen for the users of this server, which a restore may have replaced meanwhile.
        self.users(connection)?;
        let is_done = self.send(&mut other, change).await?;
        self.sync_model(connection).await?;
        self.env.ctx.count("users: changes through another node");
        Ok(is_done)
    }

    /// Sends a user change and checks the reply. Returns whether the change was acknowledged.
    async fn send(&self, connection: &mut Connection, change: &AclChange) -> StepResult<bool> {
        let (ctx, number) = (&self.env.ctx, connection.client.machine);
        self.users(connection)?;
        let pending = ctx.acl.begin_change(ctx, number, change).ok_or(StepError::Interrupted)?;
        let (machine, sent_ms) = (ctx.fleet.machine(number), now_ms());
        let had_marker = machine.host.current_image(marker_path()).is_some();
        let sent = SentChange::now(self.env, number);
        connection.send(&[change_request(change)]).await;
        let reply = connection.reply().await.ok();
        self.unanswered.set(reply.is_none().then_some(connection.client));
        let is_calm = machine.stable_since_ms().is_some_and(|since| since < sent_ms);
        let ending = match &reply {
            Some(reply) if self.is_shared && sent.classify_error(self.env, reply)?.is_some() => {
                Unknown
            }
            Some(reply) => self.check_reply(change, &pending, reply, is_calm)?,
            None => Unknown,
        };
        if let (Acknowledged, Ok((stored, _))) = (ending, &pending.expected) {
            ctx.count("users: changes");
            // With `auth.password`, `ACL LIST` does not reveal whether the shared users define `default`.
            let knows_default = !self.is_shared || self.settings.password.is_none();
            if is_calm && knows_default && self.is_same_boot(connection) {
                self.check_marker(number, stored, had_marker)?;
            }
        }
        ctx.acl.finish_change(ctx, pending, ending, &sent.updated_machines(self.env))?;
        match ending {
            Unknown => Err(StepError::Interrupted),
            ending => Ok(ending == Acknowledged),
        }
    }

    fn check_reply(
        &self,
        change: &AclChange,
        pending: &PendingChange,
        reply: &Value,
        is_calm: bool,
    ) -> CheckResult<ChangeOutcome> {
        let ctx = &self.env.ctx;
        let cause = match reply {
            Value::Error { code: ErrorCode::Err, text } => {
                text.strip_prefix("no user was changed: ")
            }
            _ => None,
        };
        let may_fail =
            !is_calm && matches!(ctx.world.trouble, FaultClass::Errors | FaultClass::Full);
        match (&pending.expected, cause) {
            (Ok((_, count)), None) if *reply == success_reply(change, *count) => Ok(Acknowledged),
            (Err(part), Some(cause)) if cause.contains(part) && !cause.contains("pw") => {
                ctx.count("users: changes refused");
                Ok(Refused)
            }
            (_, Some("the server is shutting down")) if !is_calm => Ok(Unknown),
            (_, Some(cause)) if may_fail && cause.contains('/') => {
                ctx.count("users: disk errors");
                Ok(Refused)
            }
            (expected, _) => {
                let expected = expected.as_ref().map(|(_, deleted)| deleted);
                let change = format!("{change:?}");
                let detail = format!("{change:.400} got {reply:?}, but the model has {expected:?}");
                Err(Violation::new("rights", "change", detail))
            }
        }
    }

    /// Checks that the marker file `users.required` exists if and only if the `default` user is restricted, and that
    /// the file's creation or removal is durable.
    fn check_marker(&self, number: usize, stored: &UsersFile, had_marker: bool) -> CheckResult {
        let (host, is_due) =
            (&self.env.fleet().machine(number).host, self.settings.is_restricted(stored));
        let image = match had_marker == is_due {
            true => host.current_image(marker_path()),
            false => host.durable_image(marker_path()),
        };
        require(image.is_some() == is_due, "rights", "marker", || {
            format!("users.required must exist: {is_due}; the users are {:?}", stored.text())
        })
    }
}

fn change_request(change: &AclChange) -> Vec<Bytes> {
    let (command, arguments) = match change {
        AclChange::Set(name, rules) => {
            ("ACL SETUSER", [std::slice::from_ref(name), rules].concat())
        }
        AclChange::Delete(names) => ("ACL DELUSER", names.clone()),
        AclChange::Save => ("ACL SAVE", Vec::new()),
        AclChange::Load => ("ACL LOAD", Vec::new()),
    };
    split_args(command).into_iter().chain(arguments.into_iter().map(Bytes::from)).collect()
}

fn success_reply(change: &AclChange, deleted: usize) -> Value {
    match change {
        AclChange::Delete(_) => Value::Integer(i64::try_from(deleted).unwrap_or(i64::MAX)),
        _ => ok(),
    }
}
