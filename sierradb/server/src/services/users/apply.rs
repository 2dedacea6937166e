//! Applies ACL changes to a running server: logs them, and closes the connections that depend on a revoked permission.

use std::sync::Arc;

use sierradb_protocol::DEFAULT_USER;

use super::document::UserTable;
use super::sharing::UserSync;
use super::sources::AclChange;
use super::{Users, login_record};
use crate::base::clients::{Client, ClientSelector, Clients};
use crate::base::limits::USERS_TICK;
use crate::base::users_error::ChangeError;
use crate::data::coordinator::{Coordinator, GROUPS_SERVICE, REFRESH_USERS};

/// The server components that an ACL change needs: the user table, the connections to close, and the coordinator that
/// notifies other nodes.
pub(crate) struct UserService {
    pub(crate) users: Arc<Users>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) coordinator: Coordinator,
}

impl UserService {
    pub(super) fn user_sync<'a>(&'a self, effects: &'a ChangeEffects) -> UserSync<'a> {
        UserSync { users: &self.users, store: &self.coordinator.database, effects }
    }
}

/// Rereads the users file, as `ACL LOAD` does. Does nothing if the server never had a users file.
///
/// # Errors
/// Fails, leaving the users unchanged, if the file cannot be read or parsed, or has lost the line that restricts the
/// `default` user.
pub(crate) async fn reload_users(service: &Arc<UserService>) -> Result<(), ChangeError> {
    apply_change(service, AclChange::Reload, None).await.map(drop)
}

/// Returns the number of removed users. `by` is the connection that requested the change.
pub(crate) fn apply_change(
    service: &Arc<UserService>,
    change: AclChange,
    by: Option<&Client>,
) -> impl Future<Output = Result<usize, ChangeError>> + Send + use<> {
    let (service, effects) = (Arc::clone(service), ChangeEffects::new(service, by));
    async move {
        let sharing = service.user_sync(&effects);
        let opens = service.users.check_opening(&change)?;
        let removed = sharing.apply_change(change).await?;
        if opens {
            login_record::reopen(sharing.users, sharing.store).await;
        }
        if sharing.is_enabled() {
            service.coordinator.broadcast(GROUPS_SERVICE, &REFRESH_USERS, USERS_TICK).await;
        }
        Ok(removed)
    }
}

/// Runs `ACL SHARE`, which replaces the cluster's shared users with this node's stored users. `by` is the requesting
/// connection.
pub(crate) fn share_users(
    service: &Arc<UserService>,
    by: &Client,
) -> impl Future<Output = Result<(), ChangeError>> + Send + use<> {
    let (service, effects) = (Arc::clone(service), ChangeEffects::new(service, Some(by)));
    async move {
        service.user_sync(&effects).share().await?;
        tracing::info!(target: "sierradb", by = effects.by, "the stored users of this node are now the shared users");
        service.coordinator.broadcast(GROUPS_SERVICE, &REFRESH_USERS, USERS_TICK).await;
        Ok(())
    }
}

/// The context for logging a change of users and closing the affected connections. Empty during startup.
#[derive(Clone, Default)]
pub(super) struct ChangeEffects {
    service: Option<Arc<UserService>>,
    /// The connection that asked for the change. It is not closed here, because it must get its reply first.
    own: Option<u64>,
    /// The name of the user who requested the change.
    by: Option<String>,
}

impl ChangeEffects {
    pub(super) fn new(service: &Arc<UserService>, by: Option<&Client>) -> Self {
        Self {
            service: Some(Arc::clone(service)),
            own: by.map(|client| client.id),
            by: by.map(|client| client.with_attributes(|named| named.user.clone())),
        }
    }

    pub(super) fn apply(self, before: &UserTable, after: &UserTable) {
        let Self { service: Some(service), own, by } = self else { return };
        let names = changed_names(before, after);
        if !names.is_empty() {
            tracing::info!(target: "sierradb", by, ?names, "users were changed");
        }
        let is_open =
            |users: &UserTable| users.get(DEFAULT_USER).is_some_and(|user| user.is_passwordless());
        if is_open(after) && !is_open(before) {
            tracing::warn!(target: "sierradb", by, "the default user no longer needs a password, so clients can connect without a login; if that is not intended, set one with ACL SETUSER default resetpass >PASSWORD");
        }
        let is_gone = |name: &String| before.contains_key(name) && !after.contains_key(name);
        let has_lost = |name: &&String| {
            before
                .get(*name)
                .is_some_and(|was| after.get(*name).is_none_or(|now| !now.has_permissions_of(was)))
        };
        let losers: Vec<_> = names.into_iter().filter(|it| has_lost(it)).collect();
        for client in service.clients.matching(&ClientSelector::default()) {
            let is_over = client.with_attributes(|it| {
                is_gone(&it.user) || losers.iter().any(|name| it.long_lived_users.contains(*name))
            });
            if own == Some(client.id) {
                client.with_attributes(|it| it.has_revoked_itself |= is_over);
            } else if is_over {
                client.kill.cancel();
            }
        }
    }
}

fn changed_names<'a>(before: &'a UserTable, after: &'a UserTable) -> Vec<&'a String> {
    let changed = after
        .iter()
        .filter(|(name, user)| before.get(*name).is_none_or(|it| it.acl_line() != user.acl_line()));
    let removed = before.keys().filter(|name| !after.contains_key(*name));
    changed.map(|(name, _)| name).chain(removed).collect()
}
