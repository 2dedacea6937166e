//! Tracks users that all nodes share.
//!
//! From the moment that a change is sent, any machine may have its result. A machine may also keep older users until
//! an acknowledgement proves that it has caught up. After a restart it may have any earlier users, because
//! [`crate::oracle::shared_users`] checks how far a node may lag.

use std::rc::Rc;

use super::AclModel;
use super::history::{AclState, ServerHistory};
use super::users_file::{UserTable, UsersFile, acl_list};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::RunContext;

#[derive(Debug, Default)]
pub(super) struct SharedHistory {
    era: usize,
    /// Every user table that the database may have had. `None` stands for an unknown table.
    tables: Vec<Option<Rc<UserTable>>>,
    /// The index of the first table that may be the newest.
    newest: usize,
    /// The newest users, or `None` if a change may still take effect.
    pub(super) stored: Option<UsersFile>,
    /// Whether the users files are up to date and may be edited.
    pub(super) allows_edits: bool,
}

impl SharedHistory {
    /// Begins the history of a database that has one of `tables`.
    pub(super) fn new(tables: impl Iterator<Item = UserTable>) -> Self {
        Self { tables: tables.map(|it| Some(Rc::new(it))).collect(), ..Self::default() }
    }

    /// Gives a server that has just started all the tables that it may have.
    pub(super) fn init_server(&mut self, ctx: &RunContext, server: &mut ServerHistory) {
        if self.era != ctx.era() {
            *self = Self { era: ctx.era(), tables: vec![None], ..Self::default() };
        }
        server.end_periods();
        self.tables.iter().for_each(|users| server.add_candidate(users.clone()));
    }

    /// Records that a change was sent. `users` is its result, or `None` if it must be refused.
    pub(super) fn propose(&mut self, servers: &mut [ServerHistory], users: Option<UserTable>) {
        self.stored = None;
        let Some(users) = users.map(Rc::new) else { return };
        for server in servers.iter_mut().filter(|it| it.has_started()) {
            server.add_candidate(Some(Rc::clone(&users)));
        }
        self.tables.push(Some(users));
    }
}

impl AclState {
    /// Records that `stored` holds the newest shared users, and that the machines in `reached` have them.
    pub(super) fn commit_shared(&mut self, ctx: &RunContext, stored: UsersFile, reached: &[usize]) {
        let users = Rc::new(self.setup.effective_users(&stored));
        for number in reached {
            if self.refresh(ctx, *number)
                && let Some(server) = self.servers.get_mut(*number)
            {
                server.replace_table(Some(Rc::clone(&users)));
            }
        }
        if let Some(shared) = &mut self.shared {
            (shared.newest, shared.stored) = (shared.tables.len(), Some(stored));
            shared.tables.push(Some(users));
        }
    }
}

impl AclModel {
    /// Records that no earlier change can still take effect, and that the machines in `reached` have the newest shared
    /// users, whose `ACL LIST` is `lines`.
    ///
    /// # Errors
    /// Fails if these users result from neither the last acknowledged change nor a later one.
    pub fn record_fence(
        &self,
        ctx: &RunContext,
        lines: &[String],
        reached: &[usize],
    ) -> CheckResult {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return Ok(()) };
        let is_stored = |line: &&String| !model.setup.is_configured_user(line);
        let text: String = lines.iter().filter(is_stored).map(|it| format!("{it}\n")).collect();
        let stored =
            UsersFile::parse(&text).map_err(|it| Violation::new("rights", "acl-list", it))?;
        let found = acl_list(&model.setup.effective_users(&stored));
        let newest = model.shared.iter().flat_map(|it| it.tables.iter().skip(it.newest));
        let expected: Option<Vec<_>> = newest.map(|it| it.as_deref().map(acl_list)).collect();
        let is_expected = expected.as_ref().is_none_or(|all| all.contains(&found));
        require(is_expected, "rights", "lost", || {
            format!("the shared users are {found:?}, not one of {expected:?}")
        })?;
        model.commit_shared(ctx, stored, reached);
        Ok(())
    }

    /// Records that all copies of the shared users are up to date, and that only one actor changes them from now on.
    pub fn allow_edits(&self) {
        if let Some(shared) = self.model.borrow_mut().as_mut().and_then(|it| it.shared.as_mut()) {
            shared.allows_edits = true;
        }
    }

    /// Returns whether the model can predict the effect of editing a users file.
    pub fn allows_edits(&self) -> bool {
        self.model.borrow().iter().flat_map(|it| &it.shared).all(|it| it.allows_edits)
    }
}
