//! Schedules the synchronisation of a node's users with the shared users in the log: at startup, every second, and
//! before a backup or shutdown.
//!
//! What a node does before it serves clients depends on its directory:
//! - An unused one, without events or `node.key`, gets the marker `users.new`. A cluster shares its users as soon as
//!   all nodes have met. A single-node server waits until it has a user and an event, because a directory with notes
//!   cannot join a cluster.
//! - After an upgrade, or a restore of a snapshot without users, nothing is shared until `ACL SHARE`.
//! - A restore to a moment before the last change of users has written the newest users to `users.acl`, and has created
//!   `users.new`. The file replaces the users in the log, and joining nodes wait for that.
//! - `recover` has taken the newest copy among its directories, and has created `users.recovered`. If the log continues
//!   that copy, a single-node server takes the users from the log.
//! - A node with a copy tries to update it for up to 2 seconds.
//! - A joined or restored node with the flag `users` waits until it has read the users. Otherwise `default` would have
//!   all permissions.
//!
//! Greetings say which note the sender's copy has, or that the sender has yet to share its first users. A joining node
//! waits for those, even before the flag is enabled. It also waits for `ACL SHARE` if the log has lost the note of a
//! peer's copy. Before it copies a peer's restrictions, it reads the log again if that peer has a different copy.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::join;
use sierradb::internal::Feature;
use sierradb_cluster::{JoinError, Node, PeerAuth, UsersVersion};
use sierradb_io::{Io, NodeId, TaskName};

use super::UserService;
use super::apply::ChangeEffects;
use super::login_record;
use super::registry::Users;
use super::sharing::UserSync;
use crate::base::compute::on_own_thread;
use crate::base::limits::{
    USERS_CHANGE_TIMEOUT, USERS_STARTUP_PAUSE, USERS_STARTUP_WAIT, USERS_TICK,
};
use crate::base::mutex::lock;
use crate::base::start_error::StartError;
use crate::base::users_error::UsersError;
use crate::data::marker_files;
use crate::data::store::Store;

/// Waits until this node has the users that it needs to serve clients. A node without a local copy waits for the log.
///
/// # Errors
/// Fails if a server without peers has no users file and cannot read its users from the log, or if the node is excluded
/// from its cluster while it waits.
pub(crate) async fn sync_at_startup(users: &Arc<Users>, store: &Store) -> Result<(), StartError> {
    *lock(&users.sources.database) = Some(store.local().clone());
    let (io, dir) = (&users.sources.io, &users.sources.dir);
    let sharing = UserSync { users, store, effects: &ChangeEffects::default() };
    sharing
        .set_new_database(marker_files::USERS_NEW.exists(io, dir).await.map_err(UsersError::from)?)
        .await;
    let has_joined = store.node().is_some_and(|node| !node.is_founder());
    if has_joined || users.sharing.is_external {
        sharing.set_new_database(false).await;
    }
    if users.sharing.is_external {
        if store.has_feature(Feature::Users) {
            tracing::warn!(target: "sierradb", "this node ignores the shared users, and backups lack its changes of users, because auth.users_file is set or users.acl is a symbolic link");
        }
        return Ok(());
    }
    if marker_files::USERS_RECOVERED.exists(io, dir).await.map_err(UsersError::from)? {
        // A node needs no help, because its log decides.
        if store.node().is_none() {
            sharing.adopt_recovered().await.map_err(|error| {
                UsersError::refused(format!("failed to take the users from the log: {error}"))
            })?;
        }
        let sources = Arc::clone(&users.sources);
        let remove = async move {
            marker_files::USERS_RECOVERED.set(&sources.io, &sources.dir, false).await
        };
        on_own_thread(io, "users", remove).await.transpose().map_err(UsersError::from)?;
    }
    let Some(node) = store.node() else { return wait_for_users(sharing, false).await };
    let is_newcomer = has_joined && node.is_auth_unchecked();
    if is_newcomer || users.sharing.is_new() {
        sharing.clear_stamp().await;
    }
    let wait = async {
        if is_newcomer {
            wait_for_peers(io, node).await;
        }
        wait_for_users(sharing, is_newcomer).await
    };
    run_while_member(node, dir, wait).await
}

/// Makes a joining node read the shared users again if `peer` has a different copy of them. Returns whether it did.
///
/// # Errors
/// Fails if the node is excluded from its cluster while it waits.
pub(super) async fn catch_up_with(
    users: &Arc<Users>,
    store: &Store,
    peer: NodeId,
) -> Result<bool, StartError> {
    let sharing = UserSync { users, store, effects: &ChangeEffects::default() };
    let Some(node) = store.node().filter(|node| !node.is_founder() && sharing.is_enabled()) else {
        return Ok(false);
    };
    let differs = node.auth_summary_of(peer).is_some_and(|it| {
        matches!(it.shared, UsersVersion::Copy { .. }) && it.shared != users.sharing_summary()
    });
    if differs {
        run_while_member(node, &users.sources.dir, wait_for_users(sharing, true)).await?;
    }
    Ok(differs)
}

/// Runs `wait`, and fails if the node is excluded from its cluster first.
async fn run_while_member(
    node: &Node,
    dir: &Path,
    wait: impl Future<Output = Result<(), StartError>>,
) -> Result<(), StartError> {
    tokio::select! {
        biased; // errors take priority
        () = node.duplicate_detected() => Err(JoinError::StaleCopy { dir: dir.to_owned(), node: node.id().0 - 1 }.into()),
        () = node.wait_until_removed() => Err(JoinError::Removed { dir: dir.to_owned(), node: node.id().0 - 1 }.into()),
        settled = wait => settled,
    }
}

/// Waits for the handshake of a serving peer, which reports the cluster's enabled features. In a new cluster, also
/// waits until the founding nodes have written their users to the log.
async fn wait_for_peers(io: &Io, node: &Node) {
    let (began, mut logged) = (io.clock().now(), "");
    let is_pending = |peer: &PeerAuth| matches!(peer, PeerAuth::Reported(it) if it.shared == UsersVersion::Pending);
    loop {
        let peers = node.peer_auth();
        let awaited = if peers.iter().any(|(_, it)| is_pending(it)) {
            "the first nodes of the cluster have shared their users"
        } else if !peers.is_empty() && peers.iter().all(|(_, it)| *it == PeerAuth::Unknown) {
            "another node reports whether the cluster shares its users"
        } else {
            return;
        };
        if io.clock().now().since(began) >= USERS_STARTUP_WAIT && logged != awaited {
            tracing::warn!(target: "sierradb", "this new node will not serve clients until {awaited}; check that the other nodes are up");
            logged = awaited;
        }
        io.sleep(USERS_STARTUP_PAUSE).await;
    }
}

async fn wait_for_users(sharing: UserSync<'_>, is_newcomer: bool) -> Result<(), StartError> {
    let (io, state) = (&sharing.users.sources.io, &sharing.users.sharing);
    let has_copy = !is_newcomer && (state.has_file() || state.is_new());
    if has_copy || !sharing.is_enabled() {
        // Try to catch up with the log, so that a user who was deleted while this node was down cannot log in. Wait
        // only briefly, because logins must work even while bucket 0, which stores the users, is unavailable.
        let caught_up = async {
            while sharing.catch_up().await.is_err() && sharing.store.node().is_some() {
                io.sleep(USERS_STARTUP_PAUSE).await;
            }
        };
        io.timeout(USERS_STARTUP_WAIT, caught_up).await;
        return Ok(());
    }
    let (began, mut logged) = (io.clock().now(), String::new());
    loop {
        let caught_up = sharing.initial_sync().await;
        let is_late = io.clock().now().since(began) >= USERS_STARTUP_WAIT;
        let cause = match &caught_up {
            Ok(true) => return Ok(()),
            Ok(false) if sharing.has_no_peers() => {
                return Err(
                    UsersError::Unreadable { path: sharing.users.sources.path.clone() }.into()
                );
            }
            Err(error) if sharing.store.node().is_none() => {
                return Err(UsersError::refused(format!(
                    "failed to take the users from the log: {error}"
                ))
                .into());
            }
            Ok(false) => UsersError::Stranded.to_string(),
            Err(error) => error.to_string(),
        };
        if is_late && cause != logged {
            tracing::warn!(target: "sierradb", "this node will not serve clients until it has read the shared users: {cause}");
            logged = cause;
        }
        io.sleep(if is_late { USERS_TICK } else { USERS_STARTUP_PAUSE }).await;
    }
}

/// Spawns the task that keeps this node's users in sync with the log until shutdown begins.
pub(crate) fn start(service: &Arc<UserService>) {
    let owner = Arc::clone(service);
    let body = async move {
        let record = login_record::sync_loop(&owner.users, &owner.coordinator.database);
        owner.coordinator.stopping.run_until_cancelled(join(sync_loop(&owner), record)).await;
    };
    let name = TaskName { role: "shared-users", key: 0 };
    service.coordinator.io.spawner().spawn(name, Box::pin(body));
}

async fn sync_loop(service: &Arc<UserService>) {
    let effects = ChangeEffects::new(service, None);
    let sharing @ UserSync { users, store, .. } = service.user_sync(&effects);
    let (mut logged, mut mirrored) = (None, None);
    loop {
        // On a single-node server only local ACL changes affect the shared users, so skip the sync if there were none.
        let generation = Some(users.generation());
        if store.node().is_some() || users.sharing.is_new() || mirrored != generation {
            let problem = match sharing.catch_up().await {
                Ok(true) => None,
                Ok(false) => Some(UsersError::Stranded.to_string()),
                Err(error) => Some(error.to_string()),
            };
            mirrored = generation.filter(|_| problem.is_none());
            if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
                tracing::warn!(target: "sierradb", "failed to synchronise the users with the log; this node keeps its current users: {problem}");
            }
            logged = problem;
        }
        service.coordinator.io.sleep(USERS_TICK).await;
    }
}

/// Applies the changes that another node has announced. A failure is retried and logged in the background.
pub(crate) async fn refresh(service: &Arc<UserService>) {
    let effects = ChangeEffects::new(service, None);
    let io = &service.coordinator.io;
    io.timeout(USERS_CHANGE_TIMEOUT, service.user_sync(&effects).catch_up()).await;
}

/// On a single-node server, tries to write the current users and the need for a login to the log, so that backups
/// include them.
pub(crate) async fn flush_to_log(service: &Arc<UserService>) {
    if service.coordinator.database.node().is_none() {
        refresh(service).await;
        let record = login_record::try_sync(&service.users, &service.coordinator.database);
        service.coordinator.io.timeout(USERS_CHANGE_TIMEOUT, record).await;
    }
}
