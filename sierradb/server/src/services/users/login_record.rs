//! Records in the log that a database needs a login, and closes a node that has none to other machines.
//!
//! The marker files protect one data directory. This record also reaches backups and the other nodes. It is a note in the
//! stream `features`, which has no payload, exists whether or not users are shared, and is skipped by older releases.
//!
//! The note is `login-required`. A node whose `default` is open on purpose writes `login-optional`, once all other
//! nodes report that they are open too.
//!
//! A line with `nopass` outranks the record, because it is newer. That fails if `auth.password` or client certificates
//! have overridden such a line, or if `auth.users` or `auth.users_file` has replaced a shared one. The node then writes
//! `login-overrides`, and the first two settings and a restore also write the marker `users.overridden`. With either,
//! the line counts as absent. They are withdrawn at once on the node that receives the request to open the database,
//! and in the log when all other nodes report that they admit clients without a login.
//!
//! Invariants:
//! - Only a `default` user that a line opens on purpose withdraws the record, and only while no other node is stricter.
//! - Once a setting has overridden a line with `nopass`, no line shows a purpose any more, because it may be the old one.
//!   Only the request `ACL SETUSER default nopass` then opens the database.
//! - A database without events gets no note, because a directory with notes cannot join a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Arrival, Feature};
use sierradb::{Direction, EventRecord, ReadRange};
use sierradb_cluster::{AnonymousAccess, PeerAuth};
use sierradb_protocol::{DEFAULT_USER, Refusal};

use super::notes::{AclLines, StoredUsers, UserNotes, expected_version};
use super::registry::Users;
use super::sources::{AclChange, FileEdit};
use crate::base::compute::on_own_thread;
use crate::base::errors;
use crate::base::limits::{USERS_CHANGE_TIMEOUT, USERS_TICK};
use crate::base::users_error::UsersError;
use crate::data::marker_files::{USERS_CLOSED, USERS_OVERRIDDEN, has_events};
use crate::data::store::Store;

const STREAM: (u16, NoteStream) = (0, NoteStream::Features);

/// What the log records about clients without a login, from the least strict to the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Optional,
    /// The built-in `default` user must not serve other machines.
    Required,
    /// Neither must a line with `nopass`.
    Overriding,
}

impl Need {
    /// Returns what the notes of the stream `features`, newest first, record.
    pub(super) fn of(notes: &[EventRecord]) -> Self {
        let all = [Self::Optional, Self::Required, Self::Overriding];
        let need = |note: &EventRecord| all.into_iter().find(|it| note.event_name == it.name());
        notes.iter().find_map(need).unwrap_or(Self::Optional)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Optional => "login-optional",
            Self::Required => "login-required",
            Self::Overriding => "login-overrides",
        }
    }
}

#[derive(Default)]
pub(super) struct LoginRecord {
    /// Whether the log, a restore or another node has shown that the database needs a login.
    is_required: AtomicBool,
    /// Whether the log or a marker has shown [`Need::Overriding`].
    is_overridden: AtomicBool,
    /// Whether the log had [`Need::Overriding`] when it was last read. Its absence then means that it was withdrawn.
    was_logged: AtomicBool,
    /// Whether a request to this node has opened the database, and [`Need::Overriding`] is yet to be withdrawn.
    is_reopened: AtomicBool,
    /// The policy, the value of `is_required` and the need of the other nodes with which the log is known to agree.
    settled: tokio::sync::Mutex<Option<(Policy, bool, Option<Need>)>>,
}

/// What the settings and the users of one node say about clients without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    /// A setting refuses them, although a line has `nopass`.
    Overriding,
    Refusing,
    /// A line admits them, with all permissions or with some.
    Line {
        is_unlimited: bool,
    },
    Unset,
}

impl Users {
    /// Whether this node refuses anonymous clients on other machines, because its database needs a login and it has none.
    pub(crate) fn is_local_only(&self) -> bool {
        let is_overridden = self.record.is_in_force();
        (is_overridden || self.record.is_required.load(SeqCst))
            && match self.policy() {
                Policy::Unset => true,
                Policy::Line { .. } => is_overridden,
                Policy::Overriding | Policy::Refusing => false,
            }
    }

    /// Replaces `refusal`, which asks for a login, if the client cannot get in with a password for `default`.
    pub(crate) fn explain(&self, refusal: Refusal) -> Refusal {
        if self.is_local_only() { Refusal::LocalOnly } else { refusal }
    }

    /// Returns whether `change` gives `default` `nopass`.
    ///
    /// # Errors
    /// Fails if it would store the `nopass` of the built-in user, and so open a database that needs a login by accident.
    pub(super) fn check_opening(&self, change: &AclChange) -> Result<bool, UsersError> {
        let rules = match change {
            AclChange::Write(FileEdit::Set { name, rules }) if name == DEFAULT_USER => rules,
            _ => return Ok(false),
        };
        let has = |word: &str| rules.iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
        let decides = ["nopass", "off", "reset", "resetpass"].into_iter().any(has)
            || rules.iter().any(|it| it.starts_with(b">") || it.starts_with(b"#"));
        if !decides && self.policy() == Policy::Unset && self.is_local_only() {
            return Err(UsersError::refused(
                "this database needs a login, but the default user has no password; add the rule >PASSWORD, or nopass to open the database to other machines",
            ));
        }
        Ok(has("nopass"))
    }

    fn policy(&self) -> Policy {
        let Some(user) = self.get(DEFAULT_USER.as_bytes()) else { return Policy::Refusing };
        match (user.is_passwordless(), user.is_implicit(), self.sources.wants_certificates) {
            (true, true, false) => Policy::Unset,
            (true, false, false) => Policy::Line { is_unlimited: user.is_unlimited() },
            (true, false, true) => Policy::Overriding,
            _ if user.overrides_nopass() => Policy::Overriding,
            _ => Policy::Refusing,
        }
    }

    /// Sets `flag`, which belongs to the record, and warns if that closes this node.
    fn require_login(&self, flag: &AtomicBool, cause: &str) {
        let was_closed = self.is_local_only();
        flag.store(true, SeqCst);
        if self.is_local_only() && !was_closed {
            tracing::warn!(target: "sierradb", "{cause}, but this server has no password, so it refuses clients on other machines that have no login. Set auth.password and restart, or send ACL SETUSER default >PASSWORD from this machine. To open it on purpose, send ACL SETUSER default nopass");
        }
    }

    /// Makes this node follow what the log records. Returns false if a marker could not be removed.
    async fn follow(&self, logged: Need, policy: Policy) -> bool {
        let record = &self.record;
        if logged > Need::Optional && policy == Policy::Unset {
            self.require_login(&record.is_required, "this database needs a login");
        }
        if logged == Need::Overriding || policy == Policy::Overriding {
            self.require_login(&record.is_overridden, "this database needs a login");
        } else if record.was_logged.load(SeqCst) || record.is_reopened.load(SeqCst) {
            let sources = Arc::clone(&self.sources);
            let remove =
                async move { USERS_OVERRIDDEN.set(&sources.io, &sources.dir, false).await };
            if !matches!(on_own_thread(&self.sources.io, "users", remove).await, Some(Ok(()))) {
                return false;
            }
            record.is_overridden.store(false, SeqCst);
            record.is_reopened.store(false, SeqCst);
        }
        record.was_logged.store(logged == Need::Overriding, SeqCst);
        true
    }
}

impl LoginRecord {
    /// Whether a line with `nopass` does not open the database.
    fn is_in_force(&self) -> bool {
        self.is_overridden.load(SeqCst) && !self.is_reopened.load(SeqCst)
    }
}

/// Returns whether `lines`, which the server has written, let `default` in without a password.
pub(super) fn has_nopass_default(lines: &AclLines) -> bool {
    lines.get(DEFAULT_USER).is_some_and(|it| it.split(' ').skip(2).take(2).eq(["on", "nopass"]))
}

/// Finds out, before a node without a login serves clients, whether its database needs one. If the log is unavailable,
/// clients cannot read it either, and [`sync_loop`] catches up.
pub(super) async fn check_at_startup(users: &Users, store: &Store) -> Result<(), UsersError> {
    let (io, dir, record) = (&users.sources.io, &users.sources.dir, &users.record);
    if USERS_OVERRIDDEN.exists(io, dir).await? {
        users.require_login(&record.is_overridden, "this database needs a login");
    }
    match users.policy() {
        Policy::Overriding | Policy::Refusing => return Ok(()),
        Policy::Unset if USERS_CLOSED.exists(io, dir).await? => {
            users.require_login(&record.is_required, "the restored database needs a login");
        }
        Policy::Unset | Policy::Line { .. } => {}
    }
    match store.node() {
        Some(_) => drop(io.timeout(USERS_TICK, try_sync(users, store)).await),
        None => try_sync(users, store).await,
    }
    Ok(())
}

/// Opens the database after a request that has given `default` `nopass`.
pub(super) async fn reopen(users: &Users, store: &Store) {
    if users.record.is_overridden.load(SeqCst) && matches!(users.policy(), Policy::Line { .. }) {
        users.record.is_reopened.store(true, SeqCst);
        users.sources.io.timeout(USERS_CHANGE_TIMEOUT, try_sync(users, store)).await;
    }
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
    // The strictest record that a peer may depend on.
    let need_of = |peer: &PeerAuth| match peer {
        PeerAuth::Reported(it) => Some(match it.anonymous {
            AnonymousAccess::Unlimited => Need::Optional,
            AnonymousAccess::Limited => Need::Required,
            AnonymousAccess::Refused => Need::Overriding,
        }),
        PeerAuth::Unknown => None,
    };
    let stricter = peers.iter().find(|(_, peer)| need_of(peer) > Some(Need::Optional));
    if policy != Policy::Unset {
        record.is_required.store(false, SeqCst);
    } else if let Some((peer, _)) = stricter {
        users.require_login(&record.is_required, &format!("node {} requires a login", peer.0 - 1));
    }
    let has_line = matches!(policy, Policy::Line { .. });
    if !has_line {
        record.is_reopened.store(false, SeqCst);
    }
    // Another node can override this node's line, or withdraw that, at any time.
    let of_peers = peers.iter().filter_map(|(_, it)| need_of(it)).max().filter(|_| has_line);
    let may_change =
        of_peers == Some(Need::Overriding) || has_line && record.is_overridden.load(SeqCst);
    let state = || (policy, record.is_required.load(SeqCst), of_peers);
    if *settled == Some(state()) && !may_change {
        return Ok(());
    }
    let (mut logged, mut count) = read(store).await?;
    if !users.follow(logged, policy).await {
        return Ok(());
    }
    let wanted = match policy {
        _ if record.is_in_force() => Need::Overriding,
        Policy::Refusing if overrides_shared_line(users, store).await? => Need::Overriding,
        Policy::Line { is_unlimited: true } | Policy::Unset if !state().1 => Need::Optional,
        _ => Need::Required,
    };
    if wanted > logged {
        if !has_events(store.local()) && !store.has_feature(Feature::Notes) {
            return Ok(());
        }
        store.enable_feature(Feature::Notes).await?;
        (logged, count) = read(store).await?;
    }
    let needs = peers.iter().map(|(_, peer)| need_of(peer).unwrap_or(Need::Overriding));
    let mut new = needs.map(|it| it.min(logged)).fold(wanted, Need::max);
    if logged == Need::Overriding && !record.is_reopened.load(SeqCst) {
        new = logged;
    }
    if new != logged {
        let note = note::new(io, STREAM, (new.name(), Bytes::new()), expected_version(count));
        store.begin_append(note, Arrival::now(io)).await.map_err(errors::append_refusal)?;
    }
    *settled = (users.follow(new, policy).await && new == wanted).then(state);
    Ok(())
}

/// Returns whether the shared users, which a restore would use, admit `default` without a password, while this node takes
/// that user from its settings.
async fn overrides_shared_line(users: &Users, store: &Store) -> Result<bool, Refusal> {
    let is_replaced = users.sharing.is_external || users.sources.is_from_settings(DEFAULT_USER);
    if !is_replaced || !store.has_feature(Feature::Users) {
        return Ok(false);
    }
    let shared = UserNotes { io: &users.sources.io, store }.read().await?;
    Ok(matches!(shared, StoredUsers::Users(it) if has_nopass_default(&it.lines)))
}

/// Returns what the log records, and the length of the stream.
async fn read(store: &Store) -> Result<(Need, u64), Refusal> {
    if !store.has_feature(Feature::Notes) {
        return Ok((Need::Optional, 0));
    }
    let range = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, usize::MAX) };
    let notes = store.read_notes(STREAM, range).await?.events;
    Ok((Need::of(&notes), notes.first().map_or(0, |it| it.stream_version + 1)))
}
