//! The user table of a server. It authenticates logins and serialises changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use sierradb_cluster::UsersVersion;
use sierradb_io::Io;
use sierradb_protocol::command::Auth;
use sierradb_protocol::{DEFAULT_USER, Refusal};
use tokio::sync::OwnedMutexGuard;

use super::document::{AclDocument, UserTable, hash_lines};
use super::hasher::{Login, LoginHasher};
use super::login_record::LoginRecord;
use super::password::PasswordDigest;
use super::sharing::UserSyncState;
use super::sources::{AclChange, ChangeOutcome, FileEdit, UserSources, UsersUpdate};
use super::user::User;
use crate::base::clients::Client;
use crate::base::compute::on_own_thread;
use crate::base::config::Config;
use crate::base::limits::MAX_LOGIN_BYTES;
use crate::base::mutex::lock;
use crate::base::users_error::UsersError;

/// The users of a server, from both the settings and the users file.
pub(crate) struct Users {
    pub(super) sources: Arc<UserSources>,
    pub(super) sharing: UserSyncState,
    pub(super) record: LoginRecord,
    /// The content of the users file as last read or written. The lock is held while the file is changed.
    pub(super) stored: Arc<tokio::sync::Mutex<AclDocument>>,
    /// The merged table of all users in effect.
    current: Mutex<Arc<UserTable>>,
    /// Incremented after each change of `current`.
    generation: AtomicU64,
    hasher: Arc<LoginHasher>,
}

impl Users {
    /// Loads the users from the settings and the users file. This writes nothing.
    pub(crate) async fn load(io: &Io, config: &Config) -> Result<Self, UsersError> {
        let sources = UserSources::new(io, config)?;
        let (stored, has_file) = sources.read_at_startup().await?;
        Ok(Self {
            sharing: UserSyncState::new(&sources, &stored, has_file).await,
            record: LoginRecord::default(),
            current: Mutex::new(sources.merged_table(&stored)),
            stored: Arc::new(stored.into()),
            sources: Arc::new(sources),
            generation: AtomicU64::new(0),
            hasher: Arc::default(),
        })
    }

    /// Records in the data directory whether a login is required, so that the next startup can detect a lost users
    /// file. Call this once the directory is open; later ACL changes update the marker themselves. Also makes the lock
    /// of a shared users file accessible to servers that run as other Unix users.
    pub(crate) async fn update_login_marker(&self) {
        let stored = Arc::clone(&self.stored).lock_owned().await;
        let sources = Arc::clone(&self.sources);
        on_own_thread(&self.sources.io, "users", async move {
            sources.update_login_marker(&stored).await;
            sources.sync_lock_permissions().await;
        })
        .await;
    }

    /// Returns a counter that increases with each change. Read it before reading the users, so that no change is
    /// missed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    pub(crate) fn all(&self) -> Arc<UserTable> {
        Arc::clone(&lock(&self.current))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.all().get(std::str::from_utf8(name).ok()?).cloned()
    }

    /// Returns a 53-bit hash for comparing the users of different nodes. It covers names, flags, key patterns,
    /// permissions and the number of passwords, but not the passwords themselves.
    pub(crate) fn digest(&self) -> u64 {
        hash_lines(self.all().values().map(|user| user.summary()))
    }

    /// Returns the version of this node's copy of the cluster-wide users, or 0 if the node has only local users.
    pub(crate) fn version(&self) -> u64 {
        self.sharing.version()
    }

    /// Returns the state of the shared users that this node publishes to its peers.
    pub(crate) fn sharing_summary(&self) -> UsersVersion {
        self.sharing.summary()
    }

    /// Returns the users that a new node may copy, as ACL lines with hashed passwords. Omits `auth.password`. Also
    /// omits shared users other than `default`, because a local copy would survive the shared user's deletion.
    pub(crate) fn export(&self) -> String {
        let is_local = |user: &&Arc<User>| {
            self.sharing_summary() == UsersVersion::None
                || user.name == DEFAULT_USER
                || self.sources.is_from_settings(&user.name)
        };
        self.all().values().filter(is_local).map(|user| user.acl_line() + "\n").collect()
    }

    /// Makes a new cluster node require a login. The data directory must exist.
    ///
    /// This durably stores the users of another node's [`Self::export`] that this node does not define itself. If
    /// `default` would still be open, it loses `nopass`: nobody can log in as `default` until `auth.password` is set. A
    /// user with the same name in `auth.users` later replaces such a copy.
    ///
    /// # Errors
    /// Fails if `auth.users` makes `default` open, if `lines` cannot be parsed, or if the file cannot be written.
    pub(crate) async fn adopt_required_login(
        self: Arc<Self>,
        lines: String,
    ) -> Result<(), UsersError> {
        self.change_local(AclChange::Write(FileEdit::Adopt(lines)), |_, _| ()).await.map(drop)
    }

    /// Like [`Self::adopt_required_login`], but for a cluster that grants anonymous clients limited permissions. This node then
    /// grants the same permissions.
    pub(crate) async fn adopt_anonymous_limits(
        self: Arc<Self>,
        lines: String,
    ) -> Result<(), UsersError> {
        self.change_local(AclChange::Write(FileEdit::AdoptLimited(lines)), |_, _| ())
            .await
            .map(drop)
    }

    /// Returns the user of a new connection, or `None` if a login is required.
    pub(crate) fn anonymous_user(&self) -> Option<Arc<User>> {
        self.get(DEFAULT_USER.as_bytes()).filter(|user| user.is_passwordless())
    }

    /// Returns a future that hashes the password, if that must happen before [`Self::log_in`] can check `auth`. Usually
    /// returns `None`.
    pub(crate) fn prepare_login(
        &self,
        client: &Arc<Client>,
        auth: &Auth,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let (user, guess) = (self.login_user(auth)?, PasswordDigest::new(&auth.password));
        if !user.needs_hash(&guess) {
            return None;
        }
        let login =
            Login { client: Arc::clone(client), user, password: auth.password.clone(), guess };
        Some(Arc::clone(&self.hasher).verify(self.sources.io.clone(), login))
    }

    pub(crate) fn log_in(&self, auth: &Auth) -> Result<Arc<User>, Refusal> {
        if auth.user.is_none() && self.anonymous_user().is_some() {
            return Err(Refusal::NoPasswordConfigured);
        }
        let user = self
            .login_user(auth)
            .filter(|user| user.accepts_password(&PasswordDigest::new(&auth.password)));
        user.ok_or(Refusal::WrongLogin)
    }

    fn login_user(&self, auth: &Auth) -> Option<Arc<User>> {
        let user = self.get(auth.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()));
        user.filter(|_| auth.password.len() <= MAX_LOGIN_BYTES)
    }

    /// Applies a change to the local users file only, through [`Self::update`]. Returns the number of users that
    /// `FileEdit::Remove` deleted.
    pub(super) async fn change_local(
        self: Arc<Self>,
        change: AclChange,
        follow: impl FnOnce(&UserTable, &UserTable) + Send + 'static,
    ) -> Result<usize, UsersError> {
        Ok(self.update(UsersUpdate::Local(change), follow).await?.removed)
    }

    /// Applies an update atomically. Durable on return. `follow` receives the users before and after the update, even
    /// if the caller has stopped waiting.
    pub(super) async fn update(
        self: Arc<Self>,
        update: UsersUpdate,
        follow: impl FnOnce(&UserTable, &UserTable) + Send + 'static,
    ) -> Result<ChangeOutcome, UsersError> {
        self.with_file_lock(move |users, mut known| async move {
            let is_copy = matches!(update, UsersUpdate::Copy(..));
            let changed = users.sources.update(&known, update).await?;
            let (before, after) = (users.all(), users.sources.merged_table(&changed.stored));
            known.clone_from(&changed.stored);
            *lock(&users.current) = Arc::clone(&after);
            users.generation.fetch_add(1, Ordering::SeqCst);
            if is_copy {
                users.sharing.record_copy(&changed);
            }
            follow(&before, &after);
            if changed.unsaved.is_none() {
                users.sources.update_login_marker(&known).await;
            }
            Ok(changed)
        })
        .await
    }

    pub(super) async fn plan_change(
        self: Arc<Self>,
        change: AclChange,
    ) -> Result<ChangeOutcome, UsersError> {
        self.with_file_lock(|users, known| async move {
            users.sources.plan_change(&known, change).await
        })
        .await
    }

    /// Runs `work` on a dedicated thread that may block on disk I/O, while holding the users file's mutex.
    async fn with_file_lock<
        F: Future<Output = Result<ChangeOutcome, UsersError>> + Send + 'static,
    >(
        self: Arc<Self>,
        work: impl FnOnce(Arc<Self>, OwnedMutexGuard<AclDocument>) -> F,
    ) -> Result<ChangeOutcome, UsersError> {
        let known = Arc::clone(&self.stored).lock_owned().await;
        let io = self.sources.io.clone();
        let stopped = || Err(UsersError::refused("the server is shutting down"));
        on_own_thread(&io, "users", work(self, known)).await.unwrap_or_else(stopped)
    }
}

#[cfg(test)]
mod tests;
