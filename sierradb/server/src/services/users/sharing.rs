//! Synchronises a node's users file with the shared users in the log.
//!
//! In a cluster the log is authoritative: a change is appended first, and each node's file is a copy. On a single-node
//! server the file is authoritative, and is mirrored to the log for backups and for nodes that are added later.
//!
//! A change in a cluster has three steps:
//! 1. The node reads the newest users, applies the change, and appends the difference with an expected version. If
//!    another node was faster, it starts again, for up to 5 seconds. It never repeats an append whose outcome is
//!    unknown, because that could undo a later change.
//! 2. It puts the users into effect, and rewrites its file. If that fails, the users still apply, and it retries in the
//!    background.
//! 3. It tells the other nodes to read the log, and waits for them for up to one second.
//!
//! If a node cannot parse a shared line, it keeps its copy and logs the error. A new kind of rule therefore needs its
//! own feature flag. A single-node server appends the difference after each change, and retries before a backup and at
//! shutdown.
//!
//! Invariants:
//! - A change is derived from the newest shared users, and is appended only if they are still the newest.
//! - A node never reverts to older users: if notes are lost, it keeps its copy until `ACL SHARE` begins a later epoch.
//! - An upgraded database shares nothing before `ACL SHARE`.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use sierradb::backup::Fork;
use sierradb::internal::Feature;
use sierradb::{AppendError, ExpectedVersion};
use sierradb_cluster::{PeerAuth, UsersVersion};
use sierradb_protocol::Refusal;
use tokio::sync::{Mutex, MutexGuard};

use super::apply::ChangeEffects;
use super::document::AclDocument;
use super::notes::{AclLines, Snapshot, StoredUsers, UserNotes, expected_version};
use super::registry::Users;
use super::sources::{AclChange, ChangeOutcome, FileEdit, UserSources, UsersUpdate};
use super::stamp::Position;
use crate::base::compute::on_own_thread;
use crate::base::errors;
use crate::base::limits::{USERS_CHANGE_TIMEOUT, USERS_RETRY_PAUSE_MS};
use crate::base::users_error::{ChangeError, UsersError};
use crate::data::marker_files::{self, has_events};
use crate::data::store::Store;

pub(super) struct UserSyncState {
    /// Held while comparing the shared users in the log with the users file, or while changing either.
    change_lock: Mutex<()>,
    /// The number of changes that have succeeded through this node of a cluster.
    changes: AtomicU64,
    /// Whether the users file is a symbolic link or is set by `auth.users_file`. If so, the node does not share users.
    pub(super) is_external: bool,
    /// Whether the users file existed at startup, or was written since.
    has_file: AtomicBool,
    /// Whether the database is new and has not shared its initial users yet, as recorded by the file [`marker_files::USERS_NEW`].
    is_new: AtomicBool,
    /// Whether some ACL changes are in effect but could not be saved to the users file.
    is_unsaved: AtomicBool,
    /// The log position of the shared users that are in effect on this node.
    position: std::sync::Mutex<Option<Position>>,
}

impl UserSyncState {
    pub(super) async fn new(sources: &UserSources, stored: &AclDocument, has_file: bool) -> Self {
        let is_external = sources.is_external().await;
        Self {
            change_lock: Mutex::new(()),
            changes: 0.into(),
            is_external,
            has_file: has_file.into(),
            is_new: false.into(),
            is_unsaved: false.into(),
            position: stored.log_position().filter(|_| !is_external).into(),
        }
    }

    fn position(&self) -> std::sync::MutexGuard<'_, Option<Position>> {
        self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn version(&self) -> u64 {
        self.position().map_or(0, |it| it.version)
    }

    pub(super) fn has_file(&self) -> bool {
        self.has_file.load(Ordering::SeqCst)
    }

    pub(super) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::SeqCst)
    }

    pub(super) fn summary(&self) -> UsersVersion {
        // Read `is_new` before the position. The writer sets the position before it clears `is_new`, so this order
        // cannot miss both.
        if self.is_new() {
            return UsersVersion::Pending;
        }
        let copy = |Position { version, id, epoch }| UsersVersion::Copy { version, id, epoch };
        self.position().map_or(UsersVersion::None, copy)
    }

    /// Records that a copy of the shared users is in effect.
    pub(super) fn record_copy(&self, changed: &ChangeOutcome) {
        *self.position() = changed.stored.log_position();
        self.has_file.store(true, Ordering::SeqCst);
        let was_unsaved = self.is_unsaved.swap(changed.unsaved.is_some(), Ordering::SeqCst);
        if let Some(error) = changed.unsaved.as_ref().filter(|_| !was_unsaved) {
            tracing::warn!(target: "sierradb", "failed to save the shared users in the users file; they are in effect, and the server will retry: {error}");
        }
    }
}

/// The result of comparing a node's users with the shared users in the log.
pub(super) enum SyncStatus {
    /// The node's users are not shared through the log.
    Local,
    /// The node has the newest shared users.
    Current(Snapshot),
    /// The log has lost records of the shared users, so the node keeps its local copy.
    Stranded,
}

enum SyncError {
    /// Another node has changed the users meanwhile.
    Outdated,
    Failed(ChangeError),
}

impl<T: Into<ChangeError>> From<T> for SyncError {
    fn from(error: T) -> Self {
        Self::Failed(error.into())
    }
}

fn to_sync_error(error: AppendError) -> SyncError {
    match error {
        AppendError::WrongVersion { .. } => SyncError::Outdated,
        error => errors::append_refusal(error).into(),
    }
}

#[derive(Clone, Copy)]
pub(super) struct UserSync<'a> {
    pub(super) users: &'a Arc<Users>,
    pub(super) store: &'a Store,
    pub(super) effects: &'a ChangeEffects,
}

impl<'a> UserSync<'a> {
    fn state(self) -> &'a UserSyncState {
        &self.users.sharing
    }

    fn notes(self) -> UserNotes<'a> {
        UserNotes { io: &self.users.sources.io, store: self.store }
    }

    /// Returns whether the database has shared users enabled and this node takes part in sharing.
    pub(super) fn is_enabled(self) -> bool {
        !self.state().is_external && self.store.has_feature(Feature::Users)
    }

    /// Whether this node must compare its users with the log.
    pub(super) fn is_active(self) -> bool {
        self.is_enabled() || self.state().is_new()
    }

    /// Carries out a change, and returns how many users it has removed. Durable on return.
    pub(super) async fn apply_change(self, change: AclChange) -> Result<usize, ChangeError> {
        if self.store.node().is_some() {
            let _turn = self.lock_changes().await?;
            let removed = self.retry(|| self.try_change(change.clone())).await?;
            self.state().changes.fetch_add(1, Ordering::Relaxed);
            return Ok(removed);
        }
        // Write the users file first, so that access can be revoked even while the log refuses appends.
        let removed = self.update(UsersUpdate::Local(change)).await?.removed;
        self.state().has_file.store(true, Ordering::SeqCst);
        let io = self.notes().io;
        // Try to copy the change to the log now. Ignore any failure, because the background task retries and logs it.
        io.timeout(USERS_CHANGE_TIMEOUT, self.catch_up()).await;
        Ok(removed)
    }

    async fn try_change(self, change: AclChange) -> Result<usize, SyncError> {
        let base = match self.reconcile().await? {
            SyncStatus::Local => return Ok(self.update(UsersUpdate::Local(change)).await?.removed),
            SyncStatus::Stranded => return Err(UsersError::Stranded.into()),
            SyncStatus::Current(base) => base,
        };
        let is_save = matches!(change, AclChange::Write(FileEdit::Save));
        let ChangeOutcome { stored, removed, .. } =
            Arc::clone(self.users).plan_change(change).await?;
        stored.render()?;
        // A change derived from an outdated users file would revert newer changes in the log.
        if stored.log_position().is_some_and(|it| it != base.position) && !self.is_unsaved() {
            let path = self.users.sources.path.clone();
            if !is_save {
                return Err(UsersError::Outdated { path }.into());
            }
            return require_saved(self.update(UsersUpdate::Copy(base, None)).await?).map(|()| 0);
        }
        if self.is_unsaved() {
            // The users file lacks some changes. Save them first, then retry this change.
            return require_saved(self.update(UsersUpdate::Copy(base, None)).await?)
                .and(Err(SyncError::Outdated));
        }
        let difference = self.users.sources.diff_from_shared(&base.lines, &stored);
        let shared = self.notes().append_diff(base, &difference).await.map_err(to_sync_error)?;
        let changed = self.update(UsersUpdate::Copy(shared, Some(stored))).await?;
        if is_save && difference.is_empty() {
            require_saved(changed)?;
        }
        Ok(removed)
    }

    /// Replaces the shared users with the stored users of this node. Durable on return.
    pub(super) async fn share(self) -> Result<(), ChangeError> {
        if self.state().is_external {
            return Err(UsersError::External.into());
        }
        let _turn = self.lock_changes().await?;
        self.store.enable_feature(Feature::Users).await?;
        self.retry(|| async move {
            let replaced = match self.notes().read().await? {
                StoredUsers::Users(shared) => {
                    // Catch up with the log first. Otherwise a lagging node would share its outdated users and revert
                    // the changes that it has missed.
                    if self.local_document().await.stamp.is_some() {
                        self.reconcile().await?;
                    }
                    let expected = expected_version(shared.position.version);
                    self.publish_snapshot(shared.position.epoch, expected).await
                }
                StoredUsers::Nothing(count) => {
                    self.publish_snapshot(0, expected_version(count)).await
                }
                StoredUsers::Corrupt => self.publish_snapshot(0, ExpectedVersion::Any).await,
            };
            replaced.map(drop)
        })
        .await
    }

    /// Synchronises the users file with the log. Returns false if that is impossible because log records were lost.
    pub(super) async fn catch_up(self) -> Result<bool, ChangeError> {
        if !self.is_active() {
            return Ok(true);
        }
        let _turn = self.lock_changes().await?;
        if self.store.node().is_some() && self.is_enabled() && !self.state().is_new() {
            let newest = self.notes().newest().await.map(|note| note.map(|it| it.event_id));
            let known = self.users.stored.lock().await;
            let is_same = match newest {
                Err(Refusal::Read { .. }) => false,
                newest => newest? == known.log_position().map(|it| it.id),
            };
            if is_same && !self.is_unsaved() && (known.stamp.is_none() || known.is_exact_copy()) {
                return Ok(true);
            }
        }
        Ok(!matches!(self.retry(|| self.reconcile()).await?, SyncStatus::Stranded))
    }

    /// Like [`Self::catch_up`], but for a node that has no copy of the shared users yet. Detects lost log records by
    /// checking that the log covers the position of each peer's copy.
    pub(super) async fn initial_sync(self) -> Result<bool, ChangeError> {
        let peers = self.store.node().map(|node| node.peer_auth()).unwrap_or_default();
        let found = self.notes().read().await?;
        for (_, peer) in peers {
            let PeerAuth::Reported(access) = peer else { continue };
            let UsersVersion::Copy { version, id, epoch } = access.shared else { continue };
            let StoredUsers::Users(shared) = &found else { return Ok(false) };
            if !self.notes().may_overwrite(shared, Position { version, id, epoch }).await? {
                return Ok(false);
            }
        }
        self.catch_up().await
    }

    /// Updates the copy of a recovered directory, if the log continues it. Otherwise a single-node server would take its
    /// file for an edit, and undo the changes that the recovery has found in the logs of other nodes.
    pub(super) async fn adopt_recovered(self) -> Result<(), ChangeError> {
        let known = self.local_document().await;
        if let Some(own) =
            known.log_position().filter(|_| self.is_enabled() && known.is_exact_copy())
            && let StoredUsers::Users(shared) = self.notes().read().await?
            && self.notes().may_overwrite(&shared, own).await?
            && let Some(error) = self.update(UsersUpdate::Copy(shared, None)).await?.unsaved
        {
            return Err(error.into());
        }
        Ok(())
    }

    async fn reconcile(self) -> Result<SyncStatus, SyncError> {
        let found = match self.is_enabled() {
            true => self.notes().read().await?,
            false => StoredUsers::Nothing(0),
        };
        let known = self.local_document().await;
        let is_single = self.store.node().is_none();
        // A restore leaves `users.new` if it has written newer users into the file than the log has.
        let UserSources { io, dir, .. } = &*self.users.sources;
        let is_restored = self.state().is_new() && Fork::load(io, dir).await.is_some();
        let file_decides = self.state().has_file()
            && (is_single || ((is_restored || self.has_no_peers()) && known.stamp.is_none()));
        let shared = match found {
            StoredUsers::Users(shared) => shared,
            StoredUsers::Nothing(count) if self.state().is_new() => {
                return self.publish_initial(&known, count).await;
            }
            StoredUsers::Nothing(_) if is_single || known.stamp.is_none() => {
                return Ok(SyncStatus::Local);
            }
            StoredUsers::Corrupt if file_decides => {
                let published = self.publish_snapshot(0, ExpectedVersion::Any).await;
                return published.map(SyncStatus::Current);
            }
            StoredUsers::Nothing(_) | StoredUsers::Corrupt => return Ok(SyncStatus::Stranded),
        };
        let position = known.log_position();
        // In a new cluster, the first node with any stored users supplies the initial shared users.
        let is_first = self.state().is_new()
            && shared.position.version == 1
            && shared.lines.is_empty()
            && !known.uncopied_lines().is_empty();
        let is_current = position == Some(shared.position);
        if file_decides || is_first || (is_current && !known.is_exact_copy()) {
            let difference = self.users.sources.diff_from_shared(&shared.lines, &known);
            let shared =
                self.notes().append_diff(shared, &difference).await.map_err(to_sync_error)?;
            return Ok(SyncStatus::Current(self.mark_published(shared, known).await?));
        }
        if let Some(own) = position
            && !self.notes().may_overwrite(&shared, own).await?
        {
            return Ok(SyncStatus::Stranded);
        }
        if !is_current || self.is_unsaved() {
            let changed = self.update(UsersUpdate::Copy(shared.clone(), None)).await?;
            if is_single {
                require_saved(changed)?;
            }
        }
        self.set_new_database(false).await;
        Ok(SyncStatus::Current(shared))
    }

    /// `count` is the number of records already in the `users` stream.
    async fn publish_initial(
        self,
        known: &AclDocument,
        count: u64,
    ) -> Result<SyncStatus, SyncError> {
        // Write nothing to the log while a single-node server has no events or no stored users, because a data
        // directory with a non-empty log cannot join a cluster.
        let is_unused = || known.uncopied_lines().is_empty() || !has_events(self.store.local());
        if self.store.node().is_none() && is_unused() {
            return Ok(SyncStatus::Local);
        }
        match self.store.enable_feature(Feature::Users).await {
            Err(Refusal::FeatureUnsupported { .. } | Refusal::FeatureNeedsPartitions { .. }) => {
                self.set_new_database(false).await;
                return Ok(SyncStatus::Local);
            }
            enabled => enabled?,
        }
        self.publish_snapshot(0, expected_version(count)).await.map(SyncStatus::Current)
    }

    /// Writes this node's stored users to the log as a full snapshot, with an epoch greater than `epoch`.
    async fn publish_snapshot(
        self,
        epoch: u64,
        expected: ExpectedVersion,
    ) -> Result<Snapshot, SyncError> {
        let mut known = self.local_document().await;
        if known.stamp.is_none() && !self.state().is_new() {
            // Before sharing starts, users copied from other nodes count as ordinary stored users, so share them too.
            let copies: Vec<_> = known.copied_users().map(|user| user.as_ref().clone()).collect();
            copies.into_iter().for_each(|user| known.put_user(user));
        }
        let lines: AclLines = known.uncopied_lines();
        // Use at least the wall-clock time as the new epoch, so that it also exceeds the epochs of any lost log
        // records.
        let last = epoch.max(known.log_position().map_or(0, |it| it.epoch));
        let epoch = last.saturating_add(1).max(self.notes().io.clock().wall().0);
        let shared =
            self.notes().append_snapshot(lines, epoch, expected).await.map_err(to_sync_error)?;
        Ok(self.mark_published(shared, known).await?)
    }

    /// Updates this node's position in the shared users, after the users in `known` were written to the log as
    /// `shared`.
    async fn mark_published(
        self,
        shared: Snapshot,
        known: AclDocument,
    ) -> Result<Snapshot, UsersError> {
        if self.store.node().is_some() {
            self.update(UsersUpdate::Copy(shared.clone(), Some(known))).await?;
        } else {
            *self.state().position() = Some(shared.position);
        }
        self.set_new_database(false).await;
        Ok(shared)
    }

    /// Retries `attempt` while it conflicts with changes by other nodes, up to a time limit.
    async fn retry<T, F: Future<Output = Result<T, SyncError>>>(
        self,
        attempt: impl Fn() -> F,
    ) -> Result<T, ChangeError> {
        let io = self.notes().io;
        let deadline = io.clock().now() + USERS_CHANGE_TIMEOUT;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(SyncError::Failed(error)) => return Err(error),
                Err(SyncError::Outdated) if io.clock().now() >= deadline => {
                    return Err(UsersError::Contended.into());
                }
                Err(SyncError::Outdated) => {
                    let mut random = io.entropy().stream("users", io.clock().now().0);
                    io.sleep(Duration::from_millis(random.below(USERS_RETRY_PAUSE_MS))).await;
                }
            }
        }
    }

    /// Acquires the lock that serialises ACL changes. The wait continues for as long as earlier changes keep succeeding.
    /// That ends, because the lock is fair.
    async fn lock_changes(self) -> Result<MutexGuard<'a, ()>, Refusal> {
        let changes = || self.state().changes.load(Ordering::Relaxed);
        let mut lock = pin!(self.state().change_lock.lock());
        loop {
            let before = changes();
            match self.notes().io.timeout(USERS_CHANGE_TIMEOUT, &mut lock).await {
                None if changes() != before => {}
                turn => return turn.ok_or(Refusal::PartitionUnavailable),
            }
        }
    }

    async fn update(self, update: UsersUpdate) -> Result<ChangeOutcome, UsersError> {
        let effects = self.effects.clone();
        Arc::clone(self.users)
            .update(update, move |before, after| effects.apply(before, after))
            .await
    }

    async fn local_document(self) -> AclDocument {
        self.users.stored.lock().await.clone()
    }

    fn is_unsaved(self) -> bool {
        self.state().is_unsaved.load(Ordering::SeqCst)
    }

    /// Returns whether this node has no peers that could have a copy of the shared users.
    pub(super) fn has_no_peers(self) -> bool {
        self.store.node().is_none_or(|node| node.is_founder() && node.peer_auth().is_empty())
    }

    /// A users file in a new data directory may have been copied from another database.
    pub(super) async fn clear_stamp(self) {
        self.users.stored.lock().await.stamp = None;
        *self.state().position() = None;
    }

    /// Clearing the flag also removes the `users.new` marker file. A failure to remove it is harmless.
    pub(super) async fn set_new_database(self, is_new: bool) {
        if self.state().is_new.swap(is_new, Ordering::SeqCst) && !is_new {
            let sources = Arc::clone(&self.users.sources);
            let remove =
                async move { marker_files::USERS_NEW.set(&sources.io, &sources.dir, false).await };
            if let Some(Err(error)) = on_own_thread(self.notes().io, "users", remove).await {
                tracing::warn!(target: "sierradb", "failed to remove the file users.new: {error}");
            }
        }
    }
}

fn require_saved(changed: ChangeOutcome) -> Result<(), SyncError> {
    changed.unsaved.map_or(Ok(()), |error| Err(error.into()))
}
