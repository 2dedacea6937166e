//! Records in the log that a database needs a login, and closes a node that has none to other machines.
//!
//! The marker files protect one data directory. This record also reaches backups and the other nodes. It is a note in the
//! stream `features`, which has no payload, exists whether or not users are shared, and is skipped by older releases.
//!
//! Invariants:
//! - Only a `default` user that a line opens on purpose withdraws the record, and only while no other node is stricter.
//! - A database without events gets no note, because a directory with notes cannot join a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use sierradb::note::{self, NoteStream};
use sierradb::{Arrival, Direction, EventRecord, Feature, ReadRange};
use sierradb_cluster::{AnonymousAccess, PeerAuth};
use sierradb_protocol::Refusal;

use super::notes::expected_version;
use super::registry::Users;
use crate::base::config::DEFAULT_USER;
use crate::base::errors;
use crate::base::limits::USERS_TICK;
use crate::base::users_error::UsersError;
use crate::data::marker_files::{self, has_events};
use crate::data::store::Store;

const STREAM: (u16, NoteStream) = (0, NoteStream::Features);
const REQUIRED: &str = "login-required";
const OPTIONAL: &str = "login-optional";

#[derive(Default)]
pub(super) struct LoginRecord {
    /// Whether the log, a restore or another node has shown that the database needs a login.
    is_required: AtomicBool,
    /// The policy and the value of `is_required` with which the log is known to agree.
    settled: tokio::sync::Mutex<Option<(Policy, bool)>>,
}

/// What the settings and the users of one node say about clients without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    Restricted,
    OpenOnPurpose,
    Unset,
}

impl Users {
    /// Whether this node refuses anonymous clients on other machines, because its database needs a login and it has none.
    pub(crate) fn is_local_only(&self) -> bool {
        self.record.is_required.load(Ordering::SeqCst) && self.policy() == Policy::Unset
    }

    /// Replaces `refusal`, which asks for a login, if the client cannot get in with a password for `default`.
    pub(crate) fn explain(&self, refusal: Refusal) -> Refusal {
        if self.is_local_only() { Refusal::LocalOnly } else { refusal }
    }

    fn policy(&self) -> Policy {
        match self.get(DEFAULT_USER.as_bytes()).filter(|_| !self.sources.wants_certificates) {
            Some(user) if user.is_passwordless() && user.is_implicit() => Policy::Unset,
            Some(user) if user.is_passwordless() && user.is_unlimited() => Policy::OpenOnPurpose,
            _ => Policy::Restricted,
        }
    }

    fn require_login(&self, cause: &str) {
        if !self.record.is_required.swap(true, Ordering::SeqCst) {
            tracing::warn!(target: "sierradb", "{cause}, but this server has no password, so it refuses clients on other machines that have no login. Set auth.password and restart, or send ACL SETUSER default >PASSWORD from this machine");
        }
    }
}

/// Finds out, before a node without a login serves clients, whether its database needs one. If the log is unavailable,
/// clients cannot read it either, and [`sync_loop`] catches up.
pub(super) async fn check_at_startup(users: &Users, store: &Store) -> Result<(), UsersError> {
    let (io, dir) = (&users.sources.io, &users.sources.dir);
    if users.policy() != Policy::Unset {
        return Ok(());
    }
    if marker_files::USERS_CLOSED.exists(io, dir).await? {
        users.require_login("the restored database needs a login");
    }
    match store.node() {
        Some(_) => drop(io.timeout(USERS_TICK, try_sync(users, store)).await),
        None => try_sync(users, store).await,
    }
    Ok(())
}

/// Keeps the record and this node in agreement. Never returns.
pub(super) async fn sync_loop(users: &Arc<Users>, store: &Store) {
    loop {
        try_sync(users, store).await;
        users.sources.io.sleep(USERS_TICK).await;
    }
}

/// A failure is retried by [`sync_loop`]. It means that the log is unavailable, which has its own messages.
pub(super) async fn try_sync(users: &Users, store: &Store) {
    if let Err(error) = sync(users, store).await {
        tracing::debug!(target: "sierradb_server::users", %error, "failed to compare the need for a login with the log");
    }
}

async fn sync(users: &Users, store: &Store) -> Result<(), Refusal> {
    let (io, record) = (&users.sources.io, &users.record);
    let mut settled = record.settled.lock().await;
    let (policy, peers) =
        (users.policy(), store.node().map(|it| it.peer_auth()).unwrap_or_default());
    let is_open = |peer: &PeerAuth| match peer {
        PeerAuth::Reported(it) => Some(it.anonymous == AnonymousAccess::Unlimited),
        PeerAuth::NotReported { .. } | PeerAuth::Unknown => None,
    };
    let stricter = peers.iter().find(|(_, peer)| is_open(peer) == Some(false));
    if policy != Policy::Unset {
        record.is_required.store(false, Ordering::SeqCst);
    } else if let Some((peer, _)) = stricter {
        users.require_login(&format!("node {} requires a login", peer.0 - 1));
    }
    let state = || (policy, record.is_required.load(Ordering::SeqCst));
    if *settled == Some(state()) {
        return Ok(());
    }
    let (mut is_logged, mut count) = read(store).await?;
    if policy == Policy::Unset && is_logged {
        users.require_login("this database needs a login");
    }
    let is_required = policy == Policy::Restricted || state().1;
    if is_required && !is_logged {
        if !has_events(store.local()) && !store.has_feature(Feature::Notes) {
            return Ok(());
        }
        store.enable_feature(Feature::Notes).await?;
        (is_logged, count) = read(store).await?;
    }
    if is_required != is_logged {
        if !is_required && !peers.iter().all(|(_, peer)| is_open(peer) == Some(true)) {
            return Ok(());
        }
        let content = (if is_required { REQUIRED } else { OPTIONAL }, Bytes::new());
        let note = note::new(io, STREAM, content, expected_version(count));
        store.begin_append(note, Arrival::now(io)).await.map_err(errors::append_refusal)?;
    }
    *settled = Some(state());
    Ok(())
}

/// Returns whether the log records the need for a login, and the length of the stream.
async fn read(store: &Store) -> Result<(bool, u64), Refusal> {
    if !store.has_feature(Feature::Notes) {
        return Ok((false, 0));
    }
    let range = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, usize::MAX) };
    let notes = store.read_notes(STREAM, range).await?.events;
    Ok((is_login_required(&notes), notes.first().map_or(0, |it| it.stream_version + 1)))
}

/// Returns whether the notes of the stream `features`, newest first, record the need for a login.
pub(super) fn is_login_required(notes: &[EventRecord]) -> bool {
    let newest = notes.iter().find(|it| it.event_name == REQUIRED || it.event_name == OPTIONAL);
    newest.is_some_and(|note| note.event_name == REQUIRED)
}
