//! Tracks the users of each machine through changes, restarts and new disks.
//!
//! The model detects a restart when it is next queried about the machine. The administrator role queries the model
//! before touching the users file, so the model reads the same content that the server read at startup.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::AclModel;
use super::passwords::without_salts;
use super::shared::SharedHistory;
use super::users_file::{AclChange, AnonymousAccess, AuthSettings, UserTable, UsersFile, acl_list};
use crate::lane::everything::fleet::{Machine, MemberStatus, StartMode};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{RunContext, now_ms, now_us};

/// The clocks of two simulated hosts differ by less than this.
const SKEW_MS: u64 = 20;

#[derive(Debug)]
pub(super) struct AclState {
    pub(super) setup: Rc<AuthSettings>,
    /// `None` if each node has its own users.
    pub(super) shared: Option<SharedHistory>,
    pub(super) servers: Vec<ServerHistory>,
    /// Every user list that any machine may have had, or `None` if unknown. A new node that copies its users from the
    /// cluster must get one of these lists.
    sources: Option<Vec<Vec<String>>>,
    /// The user lists that a new node may derive from its preinstalled users file: the file as it is, and with `nopass`
    /// removed from `default`.
    own: Vec<Vec<String>>,
    /// The anonymous access that the run's initial settings allow.
    first_access: AnonymousAccess,
    /// The value of `RunContext::era` (the number of restores and recoveries), and the most permissive anonymous access that
    /// any machine may allow until that value changes. The simulated ACL changes never widen this access.
    floor: (usize, AnonymousAccess),
}

/// The history of one machine's users.
#[derive(Debug, Default)]
pub(super) struct ServerHistory {
    /// The server boot to which the latest entry in `spans` belongs.
    boot: u64,
    disk: Option<u32>,
    /// The number of a disk that came with an old users file, and the lists that replace `AclState::own` for that disk.
    old_users: Option<(u32, Vec<Vec<String>>)>,
    /// The users file as the server last read or wrote it. `None` if a change has an unknown outcome.
    stored: Option<UsersFile>,
    /// The user tables that the users file may contain after a crash. `None` if they are unknown.
    durable: Option<Vec<Rc<UserTable>>>,
    spans: Vec<TablePeriod>,
    /// Index of the first entry in `spans` whose user table may still be in effect.
    current: usize,
}

/// A period in which a user table may have been in effect. `users` is `None` if the table is unknown.
#[derive(Debug)]
struct TablePeriod {
    users: Option<Rc<UserTable>>,
    until_ms: u64,
}

/// A position in the history of a machine's users, usually recorded when a request is sent.
#[derive(Debug, Clone, Copy)]
pub struct HistoryCursor {
    machine: usize,
    boot: u64,
    first: usize,
}

/// A request to change users that has been sent but not yet answered.
#[derive(Debug)]
pub struct PendingChange {
    machine: usize,
    boot: u64,
    era: usize,
    before: (UsersFile, Rc<UserTable>),
    writes: bool,
    /// The predicted users file and number of deleted users, or a substring of the predicted error.
    pub expected: Result<(UsersFile, usize), String>,
}

/// The outcome of a request to change users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The server acknowledged the change.
    Acknowledged,
    /// The server rejected the change. After a disk error, the file may hold the change although the server does not
    /// apply it.
    Refused,
    /// No reply has arrived.
    Unknown,
}

impl ServerHistory {
    pub(super) fn latest_table(&self) -> Option<Rc<UserTable>> {
        self.spans.iter().rev().find_map(|span| span.users.clone())
    }

    /// Returns every user table that may have been in effect since `since_ms`, or `None` if any is unknown.
    pub(super) fn tables_since(&self, since_ms: u64) -> Option<Vec<Rc<UserTable>>> {
        let spans = self.spans.iter().filter(|it| it.until_ms.saturating_add(SKEW_MS) >= since_ms);
        spans.map(|span| span.users.clone()).collect()
    }

    /// Returns the user table now in effect, or `None` if it is not known for certain.
    fn current_table(&self) -> Option<Rc<UserTable>> {
        let [span] = self.spans.get(self.current..)? else { return None };
        span.users.clone()
    }

    /// Ends the periods of all current user tables, and starts a new period with `users`.
    pub(super) fn replace_table(&mut self, users: Option<Rc<UserTable>>) {
        self.end_periods();
        self.add_candidate(users);
    }

    pub(super) fn end_periods(&mut self) {
        self.spans.iter_mut().skip(self.current).for_each(|span| span.until_ms = now_ms());
        self.current = self.spans.len();
    }

    pub(super) fn add_candidate(&mut self, users: Option<Rc<UserTable>>) {
        self.spans.push(TablePeriod { users, until_ms: u64::MAX });
    }

    pub(super) fn has_started(&self) -> bool {
        self.disk.is_some()
    }
}

impl AclState {
    fn stored_file(&self, machine: usize) -> Option<UsersFile> {
        self.shared.as_ref().map_or(&self.servers.get(machine)?.stored, |it| &it.stored).clone()
    }

    fn file(&self, ctx: &RunContext, machine: usize) -> Option<Vec<u8>> {
        match self.shared.as_ref().filter(|it| !it.allows_edits) {
            Some(shared) => shared.stored.as_ref().map(|it| it.text().into_bytes()),
            None => ctx.fleet.machine(machine).host.current_image(&self.setup.path),
        }
    }

    fn add_copy_source(&mut self, users: &UserTable) {
        let users = acl_list(users);
        if let Some(sources) = self.sources.as_mut().filter(|it| !it.contains(&users)) {
            sources.push(users);
        }
    }

    /// Returns whether `lines` could result from a new node copying the users in `source`: they equal either `source`
    /// itself, or `source` merged with the node's own users.
    fn is_copy(lines: &[String], source: &[String], own: &[Vec<String>]) -> bool {
        let is_merged = |own: &Vec<String>| {
            // If both define a user, the node's own line overrides the line from `source`.
            let by_name: BTreeMap<_, _> =
                source.iter().chain(own).map(|line| (line.split(' ').nth(1), line)).collect();
            by_name.into_values().eq(lines)
        };
        lines == source || own.iter().any(is_merged)
    }

    fn anonymous_bound(&self, ctx: &RunContext) -> AnonymousAccess {
        if self.floor.0 == ctx.era() { self.floor.1 } else { self.first_access }
    }

    /// Loads a serving machine's users from its users file, and checks them against the changes acknowledged so far.
    fn load(&mut self, ctx: &RunContext, number: usize) -> CheckResult {
        let (machine, floor) = (ctx.fleet.machine(number), self.anonymous_bound(ctx));
        if let Some((shared, server)) = self.shared.as_mut().zip(self.servers.get_mut(number)) {
            (server.boot, server.disk) =
                (machine.host.boot_count(), Some(machine.disk_changes.get()));
            shared.init_server(ctx, server);
            return Ok(());
        }
        let stored = self.setup.load_file(machine.host.current_image(&self.setup.path).as_deref());
        let stored = stored.map_err(|cause| {
            Violation::new("rights", "invalid-file", format!("{} serves: {cause}", machine.name))
        })?;
        let users = Rc::new(self.setup.effective_users(&stored));
        let Some(server) = self.servers.get_mut(number) else { return Ok(()) };
        let is_new_disk =
            server.disk.replace(machine.disk_changes.get()) != Some(machine.disk_changes.get());
        (server.boot, server.stored) = (machine.host.boot_count(), Some(stored));
        server.replace_table(Some(Rc::clone(&users)));
        let lines = acl_list(&users);
        if !is_new_disk {
            let is_expected = |all: &Vec<Rc<UserTable>>| all.iter().any(|it| acl_list(it) == lines);
            let is_kept = server.durable.as_ref().is_none_or(is_expected);
            return require(is_kept, "rights", "lost", || {
                format!("{} has the users {lines:?}, not the last acknowledged ones", machine.name)
            });
        }
        server.durable = Some(vec![Rc::clone(&users)]);
        if machine.status.get() == MemberStatus::Impostor {
            return Ok(());
        }
        ctx.count("users: new disks");
        require(AnonymousAccess::from_users(&users) >= floor, "rights", "new-node-open", || {
            let name = &machine.name;
            format!("{name} serves with {lines:?}, but its cluster has the access {floor:?}")
        })?;
        let old = server.old_users.take().filter(|it| Some(it.0) == server.disk);
        let own = old.as_ref().map_or(&self.own, |it| &it.1);
        let is_known_copy = self
            .sources
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| Self::is_copy(&lines, it, own)));
        require(is_known_copy, "rights", "copy", || {
            format!("the new node {} has the users {lines:?}, which no node had", machine.name)
        })
    }

    /// Reloads the model's users for machine `number` if its server has restarted. Returns whether the model is up to
    /// date with that machine's latest boot.
    pub(super) fn refresh(&mut self, ctx: &RunContext, number: usize) -> bool {
        let machine = ctx.fleet.machine(number);
        let is_current = |model: &Self| {
            let server = model.servers.get(number);
            server.is_some_and(|it| it.has_started() && it.boot == machine.host.boot_count())
        };
        // A single server beside the cluster has none of its shared users.
        let is_separate = self.shared.is_some()
            && machine.status.get() == MemberStatus::Impostor
            && machine.launch.get() == StartMode::Single;
        if !is_current(self)
            && machine.is_serving()
            && !is_separate
            && let Err(violation) = self.load(ctx, number)
        {
            ctx.report_violation(violation, now_us());
        }
        is_current(self)
    }

    /// Tightens the bound on anonymous access (`floor`) to the most permissive access that any machine in use still
    /// allows. Does nothing if a machine's users are unknown.
    fn tighten_anonymous(&mut self, ctx: &RunContext) -> Option<()> {
        let mut lowest = AnonymousAccess::Refused;
        for (number, machine) in ctx.fleet.machines.iter().enumerate() {
            if machine.status.get() != MemberStatus::Spare || machine.host.is_up() {
                (machine.is_serving() && self.refresh(ctx, number)).then_some(())?;
                let server = self.servers.get(number)?;
                let all = server.durable.clone()?.into_iter().chain([server.current_table()?]);
                lowest =
                    all.map(|users| AnonymousAccess::from_users(&users)).fold(lowest, Ord::min);
            }
        }
        self.floor = (ctx.era(), lowest.max(self.anonymous_bound(ctx)));
        Some(())
    }
}

/// A new node keeps the users in its own users file. If that file lets `default` log in without a password, the node may
/// have to remove `nopass`. Returns the users after that.
fn closed(lines: &[String]) -> Vec<String> {
    lines.iter().map(|line| line.replace("user default on nopass", "user default on")).collect()
}

impl AclModel {
    /// Records the users file with which a removed node is about to join again.
    pub fn expect_old_users(&self, ctx: &RunContext, number: usize) {
        let machine = ctx.fleet.machine(number);
        if let Some(model) = self.model.borrow_mut().as_mut()
            && let Some(server) = model.servers.get_mut(number)
            && let Some(image) = machine.host.current_image(&model.setup.path)
            && let Ok(file) = model.setup.load_file(Some(&image))
        {
            let own = acl_list(&file.users().cloned().collect());
            server.old_users = Some((machine.disk_changes.get(), vec![closed(&own), own]));
        }
    }

    /// Initialises the users model on the first call, and returns the `auth` settings.
    pub fn init(&self, ctx: &RunContext) -> Rc<AuthSettings> {
        let new = || {
            let settings = &ctx.fleet.spec.settings;
            let setup = Rc::new(AuthSettings::from_settings(settings));
            let files = [settings.files.get(&setup.path).map(String::as_bytes), None];
            let load = |file| Some(setup.effective_users(&setup.load_file(file).ok()?));
            let tables: Vec<UserTable> = files.into_iter().filter_map(load).collect();
            let first_access =
                tables.first().map_or(AnonymousAccess::Unlimited, AnonymousAccess::from_users);
            let mut sources: Vec<Vec<String>> = tables.iter().map(acl_list).collect();
            let file = sources.first().filter(|_| settings.files.contains_key(&setup.path));
            let own = file.map(|own| vec![own.clone(), closed(own)]);
            sources.extend(sources.first().map(|own| closed(own)));
            // A node that joins before `ACL SHARE` has no users file, unless it needs one to restrict access.
            let first = tables.into_iter().take(if settings.is_new_database { 1 } else { 2 });
            let first = first.filter(|it| AnonymousAccess::from_users(it) == first_access);
            AclState {
                shared: ctx.fleet.spec.has_shared_users().then(|| SharedHistory::new(first)),
                servers: ctx.fleet.machines.iter().map(|_| ServerHistory::default()).collect(),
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
    fn with_state<T>(
        &self,
        ctx: &RunContext,
        machine: usize,
        work: impl FnOnce(&mut AclState) -> Option<T>,
    ) -> Option<T> {
        let mut model = self.model.borrow_mut();
        let model = model.as_mut()?;
        model.refresh(ctx, machine).then(|| work(model))?
    }

    /// Returns the users in effect on `machine`, or `None` if a change is in flight or has an unknown outcome.
    pub fn users(&self, ctx: &RunContext, machine: usize) -> Option<Rc<UserTable>> {
        self.with_state(ctx, machine, |model| model.servers.get(machine)?.current_table())
    }

    /// Returns the users file as `machine` last read or wrote it, or the newest shared users.
    pub fn stored_file(&self, ctx: &RunContext, machine: usize) -> Option<UsersFile> {
        self.with_state(ctx, machine, |model| model.stored_file(machine))
    }

    /// Returns the users file to which `machine` applies its next change. A node updates its copy of the shared users
    /// first, so this may differ from the file on its disk.
    pub fn file(&self, ctx: &RunContext, machine: usize) -> Option<Vec<u8>> {
        self.model.borrow().as_ref()?.file(ctx, machine)
    }

    /// Returns the anonymous access that the run's initial settings allow.
    pub fn initial_access(&self) -> AnonymousAccess {
        self.model.borrow().as_ref().map_or(AnonymousAccess::Unlimited, |it| it.first_access)
    }

    /// Returns the current position in the history of the users of `machine`.
    pub fn cursor(&self, ctx: &RunContext, machine: usize) -> HistoryCursor {
        let current = self.with_state(ctx, machine, |it| Some(it.servers.get(machine)?.current));
        let first = current.or_else(|| self.with_server(machine, |it| it.spans.len())).unwrap_or(0);
        HistoryCursor { machine, boot: ctx.fleet.machine(machine).host.boot_count(), first }
    }

    /// Returns every user table that may have been in effect since `watch`. Returns `None` if a table is unknown or the
    /// machine has restarted.
    pub fn possible_tables(
        &self,
        ctx: &RunContext,
        watch: HistoryCursor,
    ) -> Option<Vec<Rc<UserTable>>> {
        self.with_state(ctx, watch.machine, |model| {
            let server = model.servers.get(watch.machine).filter(|it| it.boot == watch.boot)?;
            server.spans.iter().skip(watch.first).map(|span| span.users.clone()).collect()
        })
    }

    /// Records that `change` is sent to `machine` now, and predicts its result. `None` if the machine's users are unknown.
    pub fn begin_change(
        &self,
        ctx: &RunContext,
        machine: usize,
        change: &AclChange,
    ) -> Option<PendingChange> {
        self.with_state(ctx, machine, |model| {
            let (file, known) = (model.file(ctx, machine), model.stored_file(machine)?);
            let server = model.servers.get_mut(machine)?;
            let (boot, before) = (server.boot, (known, server.current_table()?));
            let expected = model.setup.apply(&before.0, file.as_deref(), change);
            if let Some(shared) = &mut model.shared {
                let users =
                    expected.as_ref().ok().map(|(stored, _)| model.setup.effective_users(stored));
                shared.propose(&mut model.servers, users);
            } else if let Ok((stored, _)) = &expected {
                let users = Rc::new(model.setup.effective_users(stored));
                server.add_candidate(Some(Rc::clone(&users)));
                server.durable.iter_mut().for_each(|all| all.push(Rc::clone(&users)));
                model.add_copy_source(&users);
            }
            let writes = *change != AclChange::Load;
            Some(PendingChange { machine, boot, era: ctx.era(), before, writes, expected })
        })
    }

    /// Records the outcome of a request to change users. An acknowledged change of shared users must be in effect on
    /// the machines in `reached`.
    ///
    /// # Errors
    /// Fails if an acknowledged change is not durable.
    pub fn finish_change(
        &self,
        ctx: &RunContext,
        pending: PendingChange,
        ending: ChangeOutcome,
        reached: &[usize],
    ) -> CheckResult {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return Ok(()) };
        if model.shared.is_some() {
            let has_restarted =
                ctx.fleet.machine(pending.machine).host.boot_count() != pending.boot;
            match (ending, pending.expected) {
                // The reply says nothing about a later process or database.
                _ if has_restarted || pending.era != ctx.era() => {}
                (ChangeOutcome::Acknowledged, Ok((stored, _))) => {
                    model.commit_shared(ctx, stored, reached)
                }
                (ChangeOutcome::Refused, Err(_)) => model.commit_shared(ctx, pending.before.0, &[]),
                _ => {}
            }
            return Ok(());
        }
        let server = model.servers.get_mut(pending.machine).filter(|it| it.boot == pending.boot);
        let Some(server) = server else { return Ok(()) };
        let (ChangeOutcome::Acknowledged, Ok((stored, _))) = (ending, pending.expected) else {
            let (stored, users) =
                (ending == ChangeOutcome::Refused).then_some(pending.before).unzip();
            server.stored = stored;
            server.replace_table(users);
            return Ok(());
        };
        let users = Rc::new(model.setup.effective_users(&stored));
        server.stored = Some(stored.clone());
        server.replace_table(Some(Rc::clone(&users)));
        let machine = ctx.fleet.machine(pending.machine);
        if pending.writes {
            server.durable = Some(vec![users]);
            if machine.is_serving() && machine.host.boot_count() == pending.boot {
                check_durable(&model.setup, machine, &stored)?;
            }
        }
        if model.anonymous_bound(ctx) < AnonymousAccess::Refused {
            model.tighten_anonymous(ctx);
        }
        Ok(())
    }

    /// Records that the users file of `machine` was edited directly and synced. `is_racing` is true if an ACL change
    /// may have been in flight.
    pub fn record_edit(&self, ctx: &RunContext, machine: usize, is_racing: bool) {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return };
        let file = ctx.fleet.machine(machine).host.current_image(&model.setup.path);
        let stored = model.setup.load_file(file.as_deref()).ok().filter(|_| !is_racing);
        let users = stored.map(|stored| Rc::new(model.setup.effective_users(&stored)));
        match &users {
            Some(users) => model.add_copy_source(users),
            None => model.sources = None,
        }
        if let Some(server) = model.servers.get_mut(machine) {
            server.durable = users.map(|users| vec![users]);
            if is_racing {
                server.stored = None;
                server.replace_table(None);
            }
        }
    }

    /// Records that the users in effect on `machine` match its users file, and that no change is in flight.
    ///
    /// # Errors
    /// Fails if the file matches neither the state before an unacknowledged change nor the state after it.
    pub fn record_save(&self, ctx: &RunContext, machine: usize) -> CheckResult {
        self.with_state(ctx, machine, |model| Some(model.load(ctx, machine))).unwrap_or(Ok(()))
    }
}

fn check_durable(setup: &AuthSettings, machine: &Machine, stored: &UsersFile) -> CheckResult {
    let durable = machine.host.durable_image(&setup.path);
    let found = durable.map(|bytes| without_salts(&String::from_utf8_lossy(&bytes)));
    let expected = without_salts(&stored.text());
    require(found.as_ref() == Some(&expected), "rights", "file", || {
        let path = &setup.path;
        let name = &machine.name;
        format!("after a change, {path} of {name} durably holds {found:?}, not {expected:?}")
    })
}
