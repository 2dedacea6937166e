//! Tracks users that all nodes share.
//!
//! From the moment that a change is sent, any machine may have its result. A machine may also keep older users until
//! an acknowledgement proves that it has caught up. After a restart it may have any earlier users, because
//! [`crate::oracle::sharing`] checks how far a node may lag.

use std::rc::Rc;

use super::Rights;
use super::file::{Document, Table, list};
use super::history::{Model, Server};
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::Stage;

/// The history of the shared users.
#[derive(Debug, Default)]
pub(super) struct Shared {
    era: usize,
    /// Every user table that the database may have had. `None` stands for an unknown table.
    tables: Vec<Option<Rc<Table>>>,
    /// The index of the first table that may be the newest.
    newest: usize,
    /// The newest users, or `None` if a change may still take effect.
    pub(super) stored: Option<Document>,
    /// Whether the users files are up to date and may be edited.
    pub(super) allows_edits: bool,
}

impl Shared {
    /// Begins the history of a database that has one of `tables`.
    pub(super) fn new(tables: impl Iterator<Item = Table>) -> Self {
        Self { tables: tables.map(|it| Some(Rc::new(it))).collect(), ..Self::default() }
    }

    /// Gives a server that has just started all the tables that it may have.
    pub(super) fn start(&mut self, stage: &Stage, server: &mut Server) {
        if self.era != stage.era() {
            *self = Self { era: stage.era(), tables: vec![None], ..Self::default() };
        }
        server.end_spans();
        self.tables.iter().for_each(|users| server.allow(users.clone()));
    }

    /// Records that a change was sent. `users` is its result, or `None` if it must be refused.
    pub(super) fn propose(&mut self, servers: &mut [Server], users: Option<Table>) {
        self.stored = None;
        let Some(users) = users.map(Rc::new) else { return };
        for server in servers.iter_mut().filter(|it| it.has_started()) {
            server.allow(Some(Rc::clone(&users)));
        }
        self.tables.push(Some(users));
    }
}

impl Model {
    /// Records that `stored` holds the newest shared users, and that the machines in `reached` have them.
    pub(super) fn agree(&mut self, stage: &Stage, stored: Document, reached: &[usize]) {
        let users = Rc::new(self.setup.users(&stored));
        for number in reached {
            if self.refresh(stage, *number)
                && let Some(server) = self.servers.get_mut(*number)
            {
                server.replace(Some(Rc::clone(&users)));
            }
        }
        if let Some(shared) = &mut self.shared {
            (shared.newest, shared.stored) = (shared.tables.len(), Some(stored));
            shared.tables.push(Some(users));
        }
    }
}

impl Rights {
    /// Records that no earlier change can still take effect, and that the machines in `reached` have the newest shared
    /// users, whose `ACL LIST` is `lines`.
    ///
    /// # Errors
    /// Fails if these users result from neither the last acknowledged change nor a later one.
    pub fn fenced(&self, stage: &Stage, lines: &[String], reached: &[usize]) -> Checked {
        let mut model = self.model.borrow_mut();
        let Some(model) = model.as_mut() else { return Ok(()) };
        let is_stored = |line: &&String| !model.setup.is_fixed(line);
        let text: String = lines.iter().filter(is_stored).map(|it| format!("{it}\n")).collect();
        let stored =
            Document::parse(&text).map_err(|it| Violation::new("rights", "acl-list", it))?;
        let found = list(&model.setup.users(&stored));
        let newest = model.shared.iter().flat_map(|it| it.tables.iter().skip(it.newest));
        let expected: Option<Vec<_>> = newest.map(|it| it.as_deref().map(list)).collect();
        let is_expected = expected.as_ref().is_none_or(|all| all.contains(&found));
        require(is_expected, "rights", "lost", || {
            format!("the shared users are {found:?}, not one of {expected:?}")
        })?;
        model.agree(stage, stored, reached);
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
