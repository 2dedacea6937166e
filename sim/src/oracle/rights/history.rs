//! Tracks the users of each machine through changes, restarts and new disks.
//!
//! The model detects a restart when it is next queried about the machine. The administrator role queries the model
//! before touching the users file, so the model reads the same content that the server read at startup.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Rights;
use super::file::{Anonymous, Change, Document, Setup, Table, list};
use super::passwords::without_salts;
use super::shared::Shared;
use crate::lane::everything::fleet::{Machine, Standing};
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::{Stage, now_ms, now_us};

/// The clocks of two simulated hosts differ by less than this.
const SKEW_MS: u64 = 20;

#[derive(Debug)]
pub(super) struct Model {
    pub(super) setup: Rc<Setup>,
    /// `None` if each node has its own users.
    pub(super) shared: Option<Shared>,
    pub(super) servers: Vec<Server>,
    /// Every user list that any machine may have had, or `None` if unknown. A new node that copies its users from the
    /// cluster must get one of these lists.
    sources: Option<Vec<Vec<String>>>,
    /// The user lists that a new node may derive from its preinstalled users file: the file as it is, and with `nopass`
    /// removed from `default`.
    own: Vec<Vec<String>>,
    /// The anonymous access that the run's initial settings allow.
    first_access: Anonymous,
    /// The value of `Stage::era` (the number of restores and recoveries), and the most permissive anonymous access that
    /// any machine may allow until that value changes. The simulated ACL changes never widen this access.
    floor: (usize, Anonymous),
}

/// The history of one machine's users.
#[derive(Debug, Default)]
pub(super) struct Server {
    /// The server boot to which the latest entry in `spans` belongs.
    boot: u64,
    disk: Option<u32>,
    /// The users file as the server last read or wrote it. `None` if a change has an unknown outcome.
    stored: Option<Document>,
    /// The user tables that the users file may contain after a crash. `None` if they are unknown.
    durable: Option<Vec<Rc<Table>>>,
    spans: Vec<Span>,
    /// Index of the first entry in `spans` whose user table may still be in effect.
    current: usize,
}

/// A period in which a user table may have been in effect. `users` is `None` if the table is unknown.
#[derive(Debug)]
struct Span {
    users: Option<Rc<Table>>,
    until_ms: u64,
}

/// A position in the history of a machine's users, usually recorded when a request is sent.
#[derive(Debug, Clone, Copy)]
pub struct Watch {
    machine: usize,
    boot: u64,
    first: usize,
}

/// A request to change users that has been sent but not yet answered.
#[derive(Debug)]
pub struct Pending {
    machine: usize,
    boot: u64,
    era: usize,
    before: (Document, Rc<Table>),
    writes: bool,
    /// The predicted users file and number of deleted users, or a substring of the predicted error.
    pub expected: Result<(Document, usize), String>,
}

/// The outcome of a request to change users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The server acknowledged the change.
    Acknowledged,
    /// The server rejected the change. After a disk error, the file may hold the change although the server does not
    /// apply it.
    Refused,
    /// No reply has arrived.
    Unknown,
}

impl Server {
    /// Returns the most recent known user table.
    pub(super) fn latest(&self) -> Option<Rc<Table>> {
        self.spans.iter().rev().find_map(|span| span.users.clone())
    }

    /// Returns every user table that may have been in effect since `since_ms`, or `None` if any is unknown.
    pub(super) fn since(&self, since_ms: u64) -> Option<Vec<Rc<Table>>> {
        let spans = self.spans.iter().filter(|it| it.until_ms.saturating_add(SKEW_MS) >= since_ms);
        spans.map(|span| span.users.clone()).collect()
    }

    /// Returns the user table now in effect, or `None` if it is not known for certain.
    fn certain(&self) -> Option<Rc<Table>> {
        let [span] = self.spans.get(self.current..)? else { return None };
        span.users.clone()
    }

    /// Ends the periods of all current user tables, and starts a new period with `users`.
    pub(super) fn replace(&mut self, users: Option<Rc<Table>>) {
        self.end_spans();
        self.allow(users);
    }

    pub(super) fn end_spans(&mut self) {
        self.spans.iter_mut().skip(self.current).for_each(|span| span.until_ms = now_ms());
        self.current = self.spans.len();
    }

    /// Adds `users` to the tables that may be in effect.
    pub(super) fn allow(&mut self, users: Option<Rc<Table>>) {
        self.spans.push(Span { users, until_ms: u64::MAX });
    }

    pub(super) fn has_started(&self) -> bool {
        self.disk.is_some()
    }
}

impl Model {
    fn stored(&self, machine: usize) -> Option<Document> {
        self.shared.as_ref().map_or(&self.servers.get(machine)?.stored, |it| &it.stored).clone()
    }

    fn file(&self, stage: &Stage, machine: usize) -> Option<Vec<u8>> {
        match self.shared.as_ref().filter(|it| !it.allows_edits) {
            Some(shared) => shared.stored.as_ref().map(|it| it.text().into_bytes()),
            None => stage.fleet.machine(machine).host.current_image(&self.setup.path),
        }
    }

    fn add_source(&mut self, users: &Table) {
        let users = list(users);
        if let Some(sources) = self.sources.as_mut().filter(|it| !it.contains(&users)) {
            sources.push(users);
        }
    }

    /// Returns whether `lines` could result from a new node copying the users in `source`: they equal either `source`
    /// itself, or `source` merged with the node's own users.
    fn is_copy(&self, lines: &[String], source: &[String]) -> bool {
        let is_merged = |own: &Vec<String>| {
            // If both define a user, the node's own line overrides the line from `source`.
            let by_name: BTreeMap<_, _> =
                source.iter().chain(own).map(|line| (line.split(' ').nth(1), line)).collect();
            by_name.into_values().eq(lines)
        };
        lines == source || self.own.iter().any(is_merged)
    }

    fn floor(&self, stage: &Stage) -> Anonymous {
        if self.floor.0 == stage.era() { self.floor.1 } else { self.first_access }
    }

    /// Loads a serving machine's users from its users file, and checks them against the changes acknowledged so far.
    fn load(&mut self, stage: &Stage, number: usize) -> Checked {
        let (machine, floor) = (stage.fleet.machine(number), self.floor(stage));
        if let Some((shared, server)) = self.shared.as_mut().zip(self.servers.get_mut(number)) {
            (server.boot, server.disk) = (machine.host.boots(), Some(machine.disk_changes.get()));
            shared.start(stage, server);
            return Ok(());
        }
        let stored = self.setup.read(machine.host.current_image(&self.setup.path).as_deref());
        let stored = stored.map_err(|cause| {
            Violation::new("rights", "invalid-file", format!("{} serves: {cause}", machine.name))
        })?;
        let users = Rc::new(self.setup.users(&stored));
        let Some(server) = self.servers.get_mut(number) else { return Ok(()) };
        let is_new_disk =
            server.disk.replace(machine.disk_changes.get()) != Some(machine.disk_changes.get());
        (server.boot, server.stored) = (machine.host.boots(), Some(stored));
        server.replace(Some(Rc::clone(&users)));
        let lines = list(&users);
        if !is_new_disk {
            let is_expected = |all: &Vec<Rc<Table>>| all.iter().any(|it| list(it) == lines);
            return require(
                server.durable.as_ref().is_none_or(is_expected),
                "rights",
                "lost",
                || {
                    format!(
                        "{} has the users {lines:?}, not the last acknowledged ones",
                        machine.name
                    )
                },
            );
        }
        server.durable = Some(vec![Rc::clone(&users)]);
        if machine.standing.get() == Standing::Impostor {
            return Ok(());
        }
        stage.count("users: new disks");
        require(Anonymous::of(&users) >= floor, "rights", "new-node-open", || {
            format!(
                "{} serves with {lines:?}, but its cluster has the access {floor:?}",
                machine.name
            )
        })?;
        let is_known_copy =
            self.sources.as_ref().is_none_or(|all| all.iter().any(|it| self.is_copy(&lines, it)));
        require(is_known_copy, "rights", "copy", || {
            format!("the new node {} has the users {lines:?}, which no node had", machine.name)
        })
    }

    /// Reloads the model's users for machine `number` if its server has restarted. Returns whether the model is up to
    /// date with that machine's latest boot.
    pub(super) fn refresh(&mut self, stage: &Stage, number: usize) -> bool {
        let machine = stage.fleet.machine(number);
        let is_current = |model: &Self| {
            model
                .servers
                .get(number)
                .is_some_and(|it| it.has_started() && it.boot == machine.host.boots())
        };
        if !is_current(self)
            && machine.is_serving()
            && let Err(violation) = self.load(stage, number)
        {
            stage.report(violation, now_us());
        }
        is_current(self)
    }

    /// Tightens the bound on anonymous access (`floor`) to the most permissive access that any machine in use still
    /// allows. Does nothing if a machine's users are unknown.
    fn raise_floor(&mut self, stage: &Stage) -> Option<()> {
        let mut lowest = Anonymous::Refused;
        for (number, machine) in stage.fleet.machines.iter().enumerate() {
            if machine.standing.get() != Standing::Spare || machine.host.is_up() {
                (machine.is_serving() && self.refresh(stage, number)).then_some(())?;
                let server = self.servers.get(number)?;
                let all = server.durable.clone()?.into_iter().chain([server.certain()?]);
                lowest = all.map(|users| Anonymous::of(&users)).fold(lowest, Ord::min);
            }
        }
        self.floor = (stage.era(), lowest.max(self.floor(stage)));
        Some(())
    }
}

impl Rights {
    /// Initialises the users model on the first call, and returns the `auth` settings.
    pub fn begin(&self, stage: &Stage) -> Rc<Setup> {
        let new = || {
            let settings = &stage.fleet.spec.settings;
            let setup = Rc::new(Setup::of(settings));
            let files = [settings.files.get(&setup.path).map(String::as_bytes), None];
            let tables: Vec<Table> =
                files.iter().filter_map(|it| Some(setup.users(&setup.read(*it).ok()?))).collect();
            let first_access = tables.first().map_or(Anonymous::Unlimited, Anonymous::of);
            // A new node keeps the users in its own users file. If that file lets `default` log in without a password,
            // the node only removes `nopass`.
            let closed = |line: &String| line.replace("user default on nopass", "user default on");
            let mut sources: Vec<Vec<String>> = tables.iter().map(list).collect();
            let file = sources.first().filter(|_| settings.files.contains_key(&setup.path));
            let own = file.map(|own| vec![own.clone(), own.iter().map(closed).collect()]);
            sources.extend(sources.first().map(|own| own.iter().map(closed).collect()));
            // A node that joins before `ACL SHARE` has no users file, unless it needs one to restrict access.
            let first = tables.into_iter().take(if settings.is_new_database { 1 } else { 2 });
            let first = first.filter(|it| Anonymous::of(it) == first_access);
            Model {
                shared: stage.fleet.spec.has_shared_users().then(|| Shared::new(first)),
                servers: stage.fleet.machines.iter().map(|_| Server::default()).collect(),
                sources: Some(sources),
                own: own.unwrap_or_default(),
                floor: (0, first_access),
                first_access,
                setup,
            }
        };
        Rc::clone(&self.model.borrow_mut().get_or_insert_with(new).setup)
    }

    /// Runs `work` on the model. Returns `None` instead if the model has not loaded the users of the latest boot of
    /// `machine`.
    fn with<T>(
        &self,
        stage: &Stage,
        machine: usize,
        work: impl FnOnce(&mut Model) -> Option<T>,
    ) -> Option<T> {
        let mut model = self.model.borrow_mut();
        let model = model.as_mut()?;
        model.refresh(stage, machine).then(|| work(model))?
    }

    /// Returns the users in effect on `machine`, or `None` if a change is in flight or has an unknown outcome.
    pub fn users(&self, stage: &Stage, machine: usize) -> Option<Rc<Table>> {
        self.with(stage, machine, |model| model.servers.get(machine)?.certain())
    }

    /// Returns the users file as `machine` last read or wrote it, or the newest shared users.
    pub fn stored(&self, stage: &Stage, machine: usize) -> Option<Document> {
        self.with(stage, machine, |model| model.stored(machine))
    }

    /// Returns the users file to which `machine` applies its next change. A node updates its copy of the shared users
    /// first, so this may differ from the file on its disk.
    pub fn file(&self, stage: &Stage, machine: usize) -> Option<Vec<u8>> {
        self.model.borrow().as_ref()?.file(stage, machine)
    }

    /// Returns the anonymous access that the run's initial settings allow.
    pub fn first_access(&self) -> Anonymous {
        self.model.borrow().as_ref().map_or(Anonymous::Unlimited, |it| it.first_access)
    }

    /// Returns the current position in the history of the users of `machine`.
    pub fn watch(&self, stage: &Stage, machine: usize) -> Watch {
        let current = self.with(stage, machine, |it| Some(it.servers.get(machine)?.current));
        let first = current.or_else(|| self.read(machine, |it| it.spans.len())).unwrap_or(0);
        Watch { machine, boot: stage.fleet.machine(machine).host.boots(), first }
    }

    /// Returns every user table that may have been in effect since `watch`. Returns `None` if a table is unknown or the
    /// machine has restarted.
    pub fn candidates(&self, stage: &Stage, watch: Watch) -> Option<Vec<Rc<Table>>> {
        self.with(stage, watch.machine, |model| {
            let server = model.servers.get(watch.machine).filter(|it| it.boot == watch.boot)?;
            server.spans.iter().skip(watch.first).map(|span| span.users.clone()).collect()
        })
    }

    /// Records that `change` is sent to `machine` now, and predicts its result. `None` if the machine's users are unknown.
    pub fn changing(&self, stage: &Stage, machine: usize, change: &Change) -> Option<Pending> {
        self.with(stage, machine, |model| {
            let (file, known) = (model.file(stage, machine), model.stored(machine)?);
            let server = model.servers.get_mut(machine)?;
            let (boot, before) = (server.boot, (known, server.certain()?));
            let expected = model.setup.apply(&before.0, file.as_deref(), change);
            if let Some(shared) = &mut model.shared {
                let users = expected.as_ref().ok().map(|(stored, _)| model.setup.users(stored));
                shared.propose(&mut model.servers, users);
            } else if let Ok((stored, _)) = &expected {
                let users = Rc::new(model.setup.users(stored));
                server.allow(Some(Rc::clone(&users)));
                server.durable.iter_mut().for_each(|all| all.push(Rc::clone(&users)));
                model.add_source(&users);
            }
            Some(Pending {
                machine,
                boot,
                era: stage.era(),
                before,
                writes: *change != Change::Load,
                expected,
            })
        })
    }

    /// Records the outcome of a request to change users. An acknowledged change of shared users must be in effect on
    /// the machines in `reached`.
    ///
    /// # Errors
    /// Fails if an acknowledged change is not durable.
    pub fn changed(
        &self,
        stage: &Stage,
        pending: Pending,
        ending: Ending,
        reached: &[usize],
    ) -> Checked {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return Ok(()) };
        if model.shared.is_some() {
            let has_restarted = stage.fleet.machine(pending.machine).host.boots() != pending.boot;
            match (ending, pending.expected) {
                // The reply says nothing about a later process or database.
                _ if has_restarted || pending.era != stage.era() => {}
                (Ending::Acknowledged, Ok((stored, _))) => model.agree(stage, stored, reached),
                (Ending::Refused, Err(_)) => model.agree(stage, pending.before.0, &[]),
                _ => {}
            }
            return Ok(());
        }
        let server = model.servers.get_mut(pending.machine).filter(|it| it.boot == pending.boot);
        let Some(server) = server else { return Ok(()) };
        let (Ending::Acknowledged, Ok((stored, _))) = (ending, pending.expected) else {
            let (stored, users) = (ending == Ending::Refused).then_some(pending.before).unzip();
            server.stored = stored;
            server.replace(users);
            return Ok(());
        };
        let users = Rc::new(model.setup.users(&stored));
        server.stored = Some(stored.clone());
        server.replace(Some(Rc::clone(&users)));
        let machine = stage.fleet.machine(pending.machine);
        if pending.writes {
            server.durable = Some(vec![users]);
            if machine.is_serving() && machine.host.boots() == pending.boot {
                check_durable(&model.setup, machine, &stored)?;
            }
        }
        if model.floor(stage) < Anonymous::Refused {
            model.raise_floor(stage);
        }
        Ok(())
    }

    /// Records that the users file of `machine` was edited directly and synced. `is_racing` is true if an ACL change
    /// may have been in flight.
    pub fn edited(&self, stage: &Stage, machine: usize, is_racing: bool) {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return };
        let file = stage.fleet.machine(machine).host.current_image(&model.setup.path);
        let stored = model.setup.read(file.as_deref()).ok().filter(|_| !is_racing);
        let users = stored.map(|stored| Rc::new(model.setup.users(&stored)));
        match &users {
            Some(users) => model.add_source(users),
            None => model.sources = None,
        }
        if let Some(server) = model.servers.get_mut(machine) {
            server.durable = users.map(|users| vec![users]);
            if is_racing {
                server.stored = None;
                server.replace(None);
            }
        }
    }

    /// Records that the users in effect on `machine` match its users file, and that no change is in flight.
    ///
    /// # Errors
    /// Fails if the file matches neither the state before an unacknowledged change nor the state after it.
    pub fn saved(&self, stage: &Stage, machine: usize) -> Checked {
        self.with(stage, machine, |model| Some(model.load(stage, machine))).unwrap_or(Ok(()))
    }
}

fn check_durable(setup: &Setup, machine: &Machine, stored: &Document) -> Checked {
    let durable = machine.host.durable_image(&setup.path);
    let found = durable.map(|bytes| without_salts(&String::from_utf8_lossy(&bytes)));
    let expected = without_salts(&stored.text());
    require(found.as_ref() == Some(&expected), "rights", "file", || {
        let path = &setup.path;
        format!(
            "after a change, {path} of {} durably holds {found:?}, not {expected:?}",
            machine.name
        )
    })
}
