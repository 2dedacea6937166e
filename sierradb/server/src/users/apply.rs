//! Applies a change of users to a running server: logs it, and closes the connections that it takes permissions from.

use std::sync::Arc;

use sierradb_io::mutant;

use super::document::Table;
use super::error::UsersError;
use super::sources::{Change, DEFAULT_USER};
use crate::clients::{Client, Filter};
use crate::shared::Shared;

/// Reads the users file again, as `ACL LOAD` does. A server that never had one stays as it is.
///
/// # Errors
/// If the file cannot be read or parsed, or has lost the line that makes `default` need a login. The users then stay as they are.
pub(crate) async fn reload_users(shared: &Arc<Shared>) -> Result<(), UsersError> {
    apply_change(shared, Change::Reload, None).await.map(drop)
}

/// Carries out `change` and returns how many users it removed. The connection `by`, which asked for it, is not closed
/// here, because it must get its reply first.
pub(crate) fn apply_change(
    shared: &Arc<Shared>,
    change: Change,
    by: Option<&Client>,
) -> impl Future<Output = Result<usize, UsersError>> + Send + use<> {
    let (shared, own) = (Arc::clone(shared), by.map(|client| client.id));
    let by = by.map(|client| client.named(|named| named.user.clone()));
    Arc::clone(&shared.users).change(change, move |before, after| {
        let names = changed_names(before, after);
        if !names.is_empty() {
            tracing::info!(target: "sierradb", by, ?names, "users were changed");
        }
        let is_open = |users: &Table| users.get(DEFAULT_USER).is_some_and(|user| user.is_open());
        if is_open(after) && !is_open(before) {
            tracing::warn!(target: "sierradb", by, "the default user no longer needs a password, so clients can connect without a login; if that is not intended, set one with ACL SETUSER default resetpass >PASSWORD");
        }
        let is_gone = |name: &String| before.contains_key(name) && !after.contains_key(name);
        let has_lost = |name: &&String| {
            before.get(*name).is_some_and(|was| after.get(*name).is_none_or(|now| !now.covers(was)))
        };
        let losers: Vec<_> = names.into_iter().filter(has_lost).collect();
        for client in shared.clients.matching(&Filter { except: own, ..Filter::default() }) {
            let is_over = client.named(|it| {
                is_gone(&it.user) || losers.iter().any(|name| it.lasting.contains(*name))
            });
            if is_over && !mutant!(shared.io, subscription_outlives_right) {
                client.kill.cancel();
            }
        }
    })
}

/// The users that were added, changed or removed.
fn changed_names<'a>(before: &'a Table, after: &'a Table) -> Vec<&'a String> {
    let changed = after
        .iter()
        .filter(|(name, user)| before.get(*name).is_none_or(|it| it.line() != user.line()));
    let removed = before.keys().filter(|name| !after.contains_key(*name));
    changed.map(|(name, _)| name).chain(removed).collect()
}
