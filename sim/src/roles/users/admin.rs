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

use super::connection::{Abandoned, Attempt, ClientId, Connection, Stop};
use super::setup::{JOINER, LIMITED_DEFAULT, ROOT};
use super::sharing::{self, Sent};
use super::{inspect, rules};
use crate::config::Trouble;
use crate::disks::DIR;
use crate::oracle::rights::file::{Anonymous, Change, Document, Setup, Table};
use crate::oracle::rights::passwords::PASSWORDS;
use crate::oracle::rights::{Ending, Pending};
use crate::oracle::sharing::AUXILIARY;
use crate::roles::reply::{items, ok, text};
use crate::roles::{Seat, words};
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::now_ms;

/// The administrator of all machines.
#[derive(Debug)]
pub(super) struct Admin<'a> {
    pub(super) seat: &'a Seat,
    pub(super) setup: Rc<Setup>,
    /// Whether the run shares its users.
    pub(super) is_shared: bool,
    /// The machine through which the current step changes shared users.
    pub(super) via: Cell<Option<usize>>,
    /// The connection whose change got no reply, until a fence has followed it.
    unanswered: Cell<Option<ClientId>>,
    abandoned: Abandoned,
}

/// The path of the file which records that a server requires a login.
pub(super) fn marker_path() -> String {
    format!("{DIR}/users.required")
}

impl<'a> Admin<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self {
            seat,
            setup: seat.stage.rights.begin(&seat.stage),
            is_shared: seat.spec().has_shared_users(),
            via: Cell::new(None),
            unanswered: Cell::new(None),
            abandoned: Rc::default(),
        }
    }

    /// Returns whether `ACL SHARE` is still to come, and could replace the users.
    pub(super) fn awaits_sharing(&self) -> bool {
        self.is_shared && !self.seat.stage.sharing.borrow().has_begun()
    }

    /// Connects to `machine` with all permissions. Also kills abandoned connections and resolves unanswered changes, so
    /// that the machine's users are known exactly.
    pub(super) async fn visit(&self, machine: usize) -> Attempt<Connection> {
        if self.is_shared {
            let is_elsewhere = |old: &ClientId| {
                let host = &self.seat.fleet().machine(old.machine).host;
                old.machine != machine && host.is_up() && host.boots() == old.boot
            };
            // Only the node that may still be retrying a change can order the fence after it.
            if let Some(old) = self.unanswered.get().filter(is_elsewhere) {
                self.resolve(&mut self.connect(old.machine).await?).await?;
            }
            // A change could permit a harmful request that is still on its way to another node.
            let abandoned = self.abandoned.borrow().clone();
            for old in abandoned.into_iter().filter(is_elsewhere) {
                self.connect(old.machine).await?;
            }
        }
        let mut connection = self.connect(machine).await?;
        self.resolve(&mut connection).await?;
        Ok(connection)
    }

    /// Connects to `machine` with all permissions, and kills the connections that were abandoned there.
    async fn connect(&self, machine: usize) -> Attempt<Connection> {
        let login = self.seat.stage.login.as_ref();
        if !self.seat.fleet().machine(machine).is_serving() {
            return Err(Stop::Interrupted);
        }
        let login = login.map(|(user, password)| (user.as_str(), password.as_str()));
        let mut connection = Connection::open(self.seat, machine, login, &self.abandoned).await?;
        let abandoned = self.abandoned.borrow().clone();
        for old in abandoned.into_iter().filter(|it| it.machine == machine) {
            if old.boot == connection.client.boot {
                connection.ask(&format!("CLIENT KILL ID {}", old.id)).await?;
            }
            self.abandoned.borrow_mut().retain(|it| *it != old);
        }
        Ok(connection)
    }

    /// Makes sure that the model knows the users of the server of `visit`, and that no earlier change can alter them.
    async fn resolve(&self, visit: &mut Connection) -> Attempt {
        let (seat, stage, machine) = (self.seat, &self.seat.stage, visit.client.machine);
        if self.awaits_sharing() {
            return Err(Stop::Interrupted);
        }
        if stage.rights.users(stage, machine).and(stage.rights.stored(stage, machine)).is_some() {
            return Ok(());
        }
        if !self.is_shared {
            if visit.ask("ACL SAVE").await? != ok() || !self.is_current(visit) {
                return Err(Stop::Interrupted);
            }
            stage.count("users: unknown outcomes resolved");
            return Ok(stage.rights.saved(stage, machine)?);
        }
        let (sent, fence) =
            (Sent::now(seat, machine), format!("ACL SETUSER {AUXILIARY}fence reset ~{}", now_ms()));
        if sharing::request(seat, &mut visit.link, &fence).await? != Ending::Acknowledged {
            return Err(Stop::Interrupted);
        }
        let lines: Vec<String> = items(&visit.ask("ACL LIST").await?).iter().map(text).collect();
        if lines.is_empty() || !self.is_current(visit) {
            return Err(Stop::Interrupted);
        }
        self.unanswered.set(None);
        stage.count("users: fences");
        Ok(stage.rights.fenced(stage, &lines, &sent.reached(seat))?)
    }

    /// Opens a second connection to `visit`'s server, logged in as the user `name`. Interrupts the step if none of the
    /// test passwords is valid for that user.
    pub(super) async fn log_in(&self, visit: &Connection, name: &str) -> Attempt<Connection> {
        let users = self.users(visit)?;
        let admits =
            |password: &&str| users.get(name).is_some_and(|it| it.admits(password.as_bytes()));
        let password = PASSWORDS.iter().map(|it| it.text).find(admits).ok_or(Stop::Interrupted)?;
        self.log_in_with(visit, name, password).await
    }

    pub(super) async fn log_in_with(
        &self,
        visit: &Connection,
        name: &str,
        password: &str,
    ) -> Attempt<Connection> {
        Connection::open(self.seat, visit.client.machine, Some((name, password)), &self.abandoned)
            .await
    }

    /// Whether the server of a connection still runs.
    fn is_current(&self, connection: &Connection) -> bool {
        let machine = self.seat.fleet().machine(connection.client.machine);
        machine.is_serving() && machine.host.boots() == connection.client.boot
    }

    /// Returns the users that the model expects on the server that `connection` is connected to.
    pub(super) fn users(&self, connection: &Connection) -> Attempt<Rc<Table>> {
        let stage = &self.seat.stage;
        let users = stage.rights.users(stage, connection.client.machine);
        users.filter(|_| self.is_current(connection)).ok_or(Stop::Interrupted)
    }

    /// Returns the users file to which the server of `connection` applies its next change.
    pub(super) fn file(&self, connection: &Connection) -> Option<Vec<u8>> {
        self.seat.stage.rights.file(&self.seat.stage, connection.client.machine)
    }

    /// Returns whether applying `change` to the users file `file` keeps the logins and anonymous access that other
    /// roles depend on.
    pub(super) fn is_safe(&self, visit: &Connection, file: Option<&[u8]>, change: &Change) -> bool {
        let stage = &self.seat.stage;
        let Some(known) = stage.rights.stored(stage, visit.client.machine) else { return false };
        let Ok((stored, _)) = self.setup.apply(&known, file, change) else { return true };
        let (before, after) = (self.setup.users(&known), self.setup.users(&stored));
        let trusted = stage.login.as_ref().map_or("default", |(user, _)| user);
        after.get(trusted).is_some_and(|it| it.is_on && it.is_unlimited())
            && [ROOT, JOINER].iter().all(|name| before.get(*name) == after.get(*name))
            && Anonymous::of(&before) == Anonymous::of(&after)
    }

    pub(super) async fn change_at_random(&self, draw: &mut Prng, machine: usize) -> Attempt {
        let mut visit = self.visit(machine).await?;
        for _ in 0..draw.between(1, 3) {
            let change = rules::change(draw);
            if self.is_safe(&visit, self.file(&visit).as_deref(), &change) {
                self.change(&mut visit, &change).await?;
            }
        }
        inspect::compare(self, &mut visit, draw).await
    }

    pub(super) async fn reach_limit(&self, draw: &mut Prng, machine: usize) -> Attempt {
        let mut visit = self.visit(machine).await?;
        for change in rules::around_limit(draw) {
            self.change(&mut visit, &change).await?;
        }
        Ok(())
    }

    /// Disables or restricts the `default` user on every member where it still has full permissions. The seed selects
    /// the ACL rules, so all members get the same rules.
    pub(super) async fn close_all(&self) -> Attempt {
        let rules = if self.seat.spec().seed.is_multiple_of(3) { LIMITED_DEFAULT } else { "off" };
        for machine in self.seat.members() {
            let mut visit = self.visit(machine).await?;
            if Anonymous::of(&*self.users(&visit)?) == Anonymous::Unlimited {
                self.change(&mut visit, &rules::set("default", rules)).await?;
            }
        }
        Ok(())
    }

    /// Sends `ACL SETUSER` with valid `rules`. Interrupts the step if the change is not acknowledged.
    pub(super) async fn set(&self, visit: &mut Connection, name: &str, rules: &str) -> Attempt {
        let is_done = self.change(visit, &rules::set(name, rules)).await?;
        if is_done { Ok(()) } else { Err(Stop::Interrupted) }
    }

    /// Changes the users of the server of `connection`, possibly through another node. Returns whether the change was
    /// acknowledged.
    pub(super) async fn change(
        &self,
        connection: &mut Connection,
        change: &Change,
    ) -> Attempt<bool> {
        let is_other =
            |it: &usize| *it != connection.client.machine && connection.user != rules::OWN_USER;
        let Some(via) = self.via.get().filter(is_other) else {
            return self.send(connection, change).await;
        };
        let mut other = Box::pin(self.visit(via)).await?;
        // The change was chosen for the users of this server, which a restore may have replaced meanwhile.
        self.users(connection)?;
        let is_done = self.send(&mut other, change).await?;
        self.resolve(connection).await?;
        self.seat.stage.count("users: changes through another node");
        Ok(is_done)
    }

    /// Sends a user change and checks the reply. Returns whether the change was acknowledged.
    async fn send(&self, connection: &mut Connection, change: &Change) -> Attempt<bool> {
        let (stage, number) = (&self.seat.stage, connection.client.machine);
        self.users(connection)?;
        let pending = stage.rights.changing(stage, number, change).ok_or(Stop::Interrupted)?;
        let (machine, sent_ms) = (stage.fleet.machine(number), now_ms());
        let had_marker = machine.host.current_image(marker_path()).is_some();
        let sent = Sent::now(self.seat, number);
        connection.send(&[request(change)]).await;
        let reply = connection.reply().await.ok();
        self.unanswered.set(reply.is_none().then_some(connection.client));
        let is_calm = machine.calm_since_ms().is_some_and(|since| since < sent_ms);
        let ending = match &reply {
            Some(reply) if self.is_shared && sent.excuse(self.seat, reply)?.is_some() => {
                Ending::Unknown
            }
            Some(reply) => self.judge(change, &pending, reply, is_calm)?,
            None => Ending::Unknown,
        };
        if let (Ending::Acknowledged, Ok((stored, _))) = (ending, &pending.expected) {
            stage.count("users: changes");
            // With `auth.password`, `ACL LIST` does not reveal whether the shared users define `default`.
            let knows_default = !self.is_shared || self.setup.password.is_none();
            if is_calm && knows_default && self.is_current(connection) {
                self.check_marker(number, stored, had_marker)?;
            }
        }
        stage.rights.changed(stage, pending, ending, &sent.reached(self.seat))?;
        match ending {
            Ending::Unknown => Err(Stop::Interrupted),
            ending => Ok(ending == Ending::Acknowledged),
        }
    }

    fn judge(
        &self,
        change: &Change,
        pending: &Pending,
        reply: &Value,
        is_calm: bool,
    ) -> Checked<Ending> {
        let stage = &self.seat.stage;
        let cause = match reply {
            Value::Error { code: ErrorCode::Err, text } => {
                text.strip_prefix("no user was changed: ")
            }
            _ => None,
        };
        let may_fail = !is_calm && matches!(stage.world.trouble, Trouble::Errors | Trouble::Full);
        match (&pending.expected, cause) {
            (Ok((_, count)), None) if *reply == success(change, *count) => Ok(Ending::Acknowledged),
            (Err(part), Some(cause)) if cause.contains(part) && !cause.contains("pw") => {
                stage.count("users: changes refused");
                Ok(Ending::Refused)
            }
            (_, Some("the server is shutting down")) if !is_calm => Ok(Ending::Unknown),
            (_, Some(cause)) if may_fail && cause.contains('/') => {
                stage.count("users: disk errors");
                Ok(Ending::Refused)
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
    fn check_marker(&self, number: usize, stored: &Document, had_marker: bool) -> Checked {
        let (host, is_due) =
            (&self.seat.fleet().machine(number).host, self.setup.is_restricted(stored));
        let image = match had_marker == is_due {
            true => host.current_image(marker_path()),
            false => host.durable_image(marker_path()),
        };
        require(image.is_some() == is_due, "rights", "marker", || {
            format!("users.required must exist: {is_due}; the users are {:?}", stored.text())
        })
    }
}

fn request(change: &Change) -> Vec<Bytes> {
    let (command, arguments) = match change {
        Change::Set(name, rules) => ("ACL SETUSER", [std::slice::from_ref(name), rules].concat()),
        Change::Delete(names) => ("ACL DELUSER", names.clone()),
        Change::Save => ("ACL SAVE", Vec::new()),
        Change::Load => ("ACL LOAD", Vec::new()),
    };
    words(command).into_iter().chain(arguments.into_iter().map(Bytes::from)).collect()
}

fn success(change: &Change, deleted: usize) -> Value {
    match change {
        Change::Delete(_) => Value::Integer(i64::try_from(deleted).unwrap_or(i64::MAX)),
        _ => ok(),
    }
}
