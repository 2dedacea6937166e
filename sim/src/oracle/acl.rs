//! P24: the model of each server's users and their permissions.
//!
//! The model has a history for each machine, which lists, in order, the user tables that may have been in effect. A
//! reply is correct if it matches a table in effect at some time between the request and the reply.
//!
//! - [`user`], [`rules`], [`permissions`] and [`categories`] define what one user may do. They are written from `acl.md`.
//! - [`users_file`](mod@file) predicts the reply to a change and the next content of the users file, as `security.md`
//!   describes them.
//! - `history` tracks changes, restarts and new disks. After a restart, the users come from the file on the simulated
//!   disk, which must hold the last acknowledged change or a later one. A new disk must not allow more anonymous access
//!   than its cluster.
//! - `shared` adds each change to the histories of all machines if the users are shared.
//! - `replies` compares replies with the history.

pub mod categories;
mod history;
pub mod passwords;
mod pattern;
pub mod permissions;
mod replies;
pub mod rules;
mod shared;
pub mod user;
pub mod users_file;

use std::cell::RefCell;
use std::rc::Rc;

use self::history::{AclState, ServerHistory};
pub use self::history::{ChangeOutcome, HistoryCursor, PendingChange};
use self::passwords::PASSWORDS;
pub use self::pattern::Access;
pub use self::replies::PendingAclCheck;
use self::user::User;

/// Names of the users with restricted permissions that any simulated client may log in as.
pub const SHARED_USERS: [&str; 2] = ["ann", "bob"];

/// The checker's model of the ACL users on all machines.
#[derive(Debug, Default)]
pub struct AclModel {
    /// The model of each machine's ACL users, or `None` if the simulation does not run `Role::Users`.
    model: RefCell<Option<AclState>>,
}

impl AclModel {
    /// Returns each name in `SHARED_USERS` with a password to try on `machine`. The users may not exist there.
    pub fn logins(&self, machine: usize) -> Vec<(String, String)> {
        let Some(latest) = self.with_server(machine, ServerHistory::latest_table) else {
            return Vec::new();
        };
        let login = |name: &str| {
            let user = latest.as_ref().and_then(|users| users.get(name));
            let mut texts = PASSWORDS.iter().map(|it| it.text);
            let password =
                texts.find(|it| user.is_some_and(|user| user.accepts_login(it.as_bytes())));
            (name.to_owned(), password.unwrap_or("pw0").to_owned())
        };
        SHARED_USERS.map(login).into()
    }

    /// Returns whether the definition of `user` may have changed on `machine` since `since_ms`. Such a change allows
    /// the server to close the user's connections or end its subscriptions.
    pub fn has_changed(&self, machine: usize, user: &str, since_ms: u64) -> bool {
        self.model.borrow().is_some()
            && self.unchanged_property(machine, user, since_ms, User::clone).is_none()
    }

    /// Returns true if `user` could read `stream` on `machine` at all times since `since_ms`, false if never, and
    /// `None` if that is unknown.
    pub fn may_read(
        &self,
        machine: usize,
        user: &str,
        stream: &[u8],
        since_ms: u64,
    ) -> Option<bool> {
        if self.model.borrow().is_none() {
            return Some(true);
        }
        self.unchanged_property(machine, user, since_ms, |user| {
            user.may_access(Access::Read, stream)
        })
    }

    /// Returns the [stream prefixes that `user` may read](User::read_prefixes), or `None` if they may have changed
    /// since `since_ms`.
    pub fn read_prefixes(
        &self,
        machine: usize,
        user: &str,
        since_ms: u64,
    ) -> Option<Option<std::collections::BTreeSet<Vec<u8>>>> {
        self.unchanged_property(machine, user, since_ms, User::read_prefixes)
    }

    /// Returns `property` of `user` on `machine`, or `None` if its value may have changed since `since_ms`.
    fn unchanged_property<T: PartialEq>(
        &self,
        machine: usize,
        user: &str,
        since_ms: u64,
        property: impl Fn(&User) -> T,
    ) -> Option<T> {
        let tables: Vec<Rc<users_file::UserTable>> =
            self.with_server(machine, |it| it.tables_since(since_ms))??;
        let mut values = tables.iter().map(|users| users.get(user).map(&property));
        let first = values.next()??;
        values.all(|it| it.as_ref() == Some(&first)).then_some(first)
    }

    fn with_server<T>(&self, machine: usize, look: impl FnOnce(&ServerHistory) -> T) -> Option<T> {
        self.model.borrow().as_ref()?.servers.get(machine).map(look)
    }
}
