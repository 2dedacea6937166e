//! Merges the users from the settings and the users file, and applies changes to that file.
//!
//! Every change rereads the file first, so it never overwrites a manual edit or a change by another node.
//!
//! If no line defines `default`, that user has all permissions and needs no password. So a server that has restricted
//! `default` refuses a file that has lost that user's line, unless `auth.password` is set. Likewise, a server that has had
//! `auth.password` or client certificates does not start without them, unless a line defines `default`. A line with
//! `nopass` counts only if these settings have not overridden one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sierradb::internal::Engine;
use sierradb_io::Io;
use sierradb_protocol::DEFAULT_USER;

use super::document::{AclDocument, UserTable};
use super::file;
use super::notes::Snapshot;
use super::user::User;
use crate::base::config::Config;
use crate::base::limits::MAX_RULES;
use crate::base::users_error::UsersError;
use crate::data::marker_files;

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod local_copy;

/// The name of the users file in the data directory, used unless `auth.users_file` is set.
pub(super) const FILE_NAME: &str = "users.acl";

/// The settings that determine where users come from. They are fixed while the server runs.
pub(super) struct UserSources {
    pub(super) io: Io,
    pub(super) dir: PathBuf,
    pub(super) path: PathBuf,
    /// Whether `path` was set explicitly with `auth.users_file`, in which case the file must exist.
    is_explicit: bool,
    /// The users that are defined in the `auth.users` setting.
    fixed: UserTable,
    /// The value of `auth.password`.
    password: Option<String>,
    /// Whether clients on other machines need a certificate.
    pub(super) wants_certificates: bool,
    /// The database, once it is open. It keeps the directory locked while a write outlives a cancelled startup.
    pub(super) database: Mutex<Option<Engine>>,
}

/// An operation on the users file.
#[derive(Clone)]
pub(crate) enum AclChange {
    /// Rereads the users file for `ACL LOAD`.
    Load,
    /// Rereads the users file after SIGHUP. The file may be missing if the server has no stored users.
    Reload,
    Write(FileEdit),
}

/// An ACL change that rewrites the users file.
#[derive(Clone)]
pub(crate) enum FileEdit {
    Set {
        name: Bytes,
        rules: Vec<Bytes>,
    },
    Remove(Vec<Bytes>),
    /// `ACL SAVE`, which modifies no user but creates the users file if it is missing.
    Save,
    /// Adds the users from a peer's ACL lines, unless they are defined locally, and makes `default` require a login.
    Adopt(String),
    /// Like `Adopt`, but `default` may remain passwordless if its permissions are limited.
    AdoptLimited(String),
}

/// The result of an ACL change, including the new content of the users file.
pub(super) struct ChangeOutcome {
    pub(super) stored: AclDocument,
    /// How many users [`FileEdit::Remove`] has removed.
    pub(super) removed: usize,
    /// The error from writing the users file, if the change is in effect but was not saved.
    pub(super) unsaved: Option<UsersError>,
}

pub(super) enum UsersUpdate {
    /// A change to the local users file that does not involve the shared users in the log.
    Local(AclChange),
    /// Overwrites the users file with the shared users from the log. If the change originated on this node, the
    /// `AclDocument` is the file content that `UserSources::plan_change` computed for it.
    Copy(Snapshot, Option<AclDocument>),
}

impl ChangeOutcome {
    fn new(stored: AclDocument, removed: usize) -> Self {
        Self { stored, removed, unsaved: None }
    }
}

impl UserSources {
    pub(super) fn new(io: &Io, config: &Config) -> Result<Self, UsersError> {
        let fixed = config.users.as_deref().unwrap_or_default();
        Ok(Self {
            io: io.clone(),
            dir: config.dir.clone(),
            path: config.users_file.clone().unwrap_or_else(|| config.dir.join(FILE_NAME)),
            is_explicit: config.users_file.is_some(),
            fixed: AclDocument::parse(io, "auth.users", fixed, &AclDocument::default())?.table(),
            password: config.password.clone(),
            wants_certificates: config.requires_client_cert(),
            database: Mutex::default(),
        })
    }

    /// Reads the users file at startup. Also returns whether that file exists.
    pub(super) async fn read_at_startup(&self) -> Result<(AclDocument, bool), UsersError> {
        let text = match self.is_explicit {
            true => Some(file::read(&self.io, &self.path).await?),
            false => file::read_if_present(&self.io, &self.path).await?,
        };
        let stored = text.as_ref().map(|text| self.parse(text, &AclDocument::default()));
        let stored = stored.transpose()?.unwrap_or_else(AclDocument::new);
        // Ignore an unreadable directory here. Opening the database fails next, with a clearer error.
        if self.explicit_default_user(&stored).is_none()
            && marker_files::USERS_REQUIRED.exists(&self.io, &self.dir).await.unwrap_or(false)
        {
            if self.password.is_none() {
                return Err(UsersError::Vanished { path: self.path.clone() });
            }
            let path = self.path.display();
            tracing::warn!(target: "sierradb", "neither {path} nor auth.users defines the default user any more: it logs in with auth.password and has all permissions");
        }
        if !self.has_login_setting()
            && !self.requires_login(&stored)
            && marker_files::USERS_LOGIN.exists(&self.io, &self.dir).await.unwrap_or(false)
        {
            if self.explicit_default_user(&stored).is_none() {
                return Err(UsersError::LoginForgotten { path: self.path.clone() });
            }
            if marker_files::USERS_OVERRIDDEN.exists(&self.io, &self.dir).await? {
                let marker = marker_files::USERS_LOGIN.path(&self.dir);
                return Err(UsersError::NopassOverridden { marker });
            }
        }
        Ok((stored, text.is_some()))
    }

    /// Returns whether the users file is set by `auth.users_file` or is a symbolic link. Such a file is never
    /// overwritten with the shared users.
    pub(super) async fn is_external(&self) -> bool {
        self.is_explicit || self.io.disk().read_link(&self.path).await.is_ok_and(|it| it.is_some())
    }

    /// Merges the users of `stored` with those of the settings.
    pub(super) fn merged_table(&self, stored: &AclDocument) -> Arc<UserTable> {
        let mut all = stored.table();
        all.extend(self.fixed.clone());
        let default = all
            .entry(DEFAULT_USER.to_owned())
            .or_insert_with(|| Arc::new(self.builtin_default_user().into_implicit()));
        if let Some(password) = &self.password {
            *default = Arc::new(default.with_password(password));
        }
        Arc::new(all)
    }

    /// A failure is only logged, because the users are in effect regardless.
    pub(super) async fn update_login_marker(&self, stored: &AclDocument) {
        let (io, dir) = (&self.io, &self.dir);
        let updated = async {
            marker_files::USERS_REQUIRED.set(io, dir, self.is_restricted(stored)).await?;
            let line = self.explicit_default_user(stored);
            if self.has_login_setting() && line.is_some_and(|it| it.is_passwordless()) {
                marker_files::USERS_OVERRIDDEN.set(io, dir, true).await?;
            }
            if self.has_login_setting() || line.is_some() {
                marker_files::USERS_LOGIN.set(io, dir, self.has_login_setting()).await?;
                marker_files::USERS_CLOSED.set(io, dir, false).await?;
            }
            Ok::<_, UsersError>(())
        };
        if let Err(error) = updated.await {
            tracing::warn!(target: "sierradb", "failed to record in the data directory whether a login is required: {error}. The current users are in effect. Check the disk, then restart");
        }
    }

    /// The permissions of the users file may have changed since its lock file was created.
    pub(super) async fn sync_lock_permissions(&self) {
        if let Ok(path) = file::follow_links(&self.io, &self.path).await {
            file::sync_lock_permissions(&self.io, &path).await;
        }
    }

    /// Durably applies an update to the users file. `known` is the file's content as last read or written.
    pub(super) async fn update(
        &self,
        known: &AclDocument,
        update: UsersUpdate,
    ) -> Result<ChangeOutcome, UsersError> {
        match update {
            UsersUpdate::Local(change) => self.apply_change(known, change).await,
            UsersUpdate::Copy(shared, planned) => self.copy_shared(known, &shared, planned).await,
        }
    }

    async fn apply_change(
        &self,
        known: &AclDocument,
        change: AclChange,
    ) -> Result<ChangeOutcome, UsersError> {
        let AclChange::Write(edit) = change else { return self.plan_change(known, change).await };
        let path = file::follow_links(&self.io, &self.path).await?;
        let may_be_shared = self.is_explicit || path != self.path;
        let _lock = if may_be_shared { Some(file::lock(&self.io, &path).await?) } else { None };
        let old = file::read_if_present(&self.io, &path).await?;
        let changed = self.apply_edit(known, &path, old.as_deref(), edit)?;
        file::replace(&self.io, &path, old.as_deref(), changed.stored.render()?).await?;
        Ok(changed)
    }

    pub(super) async fn plan_change(
        &self,
        known: &AclDocument,
        change: AclChange,
    ) -> Result<ChangeOutcome, UsersError> {
        let text = match change {
            AclChange::Write(edit) => {
                let old = file::read_if_present(&self.io, &self.path).await?;
                return self.apply_edit(known, &self.path, old.as_deref(), edit);
            }
            AclChange::Reload if !self.is_explicit && known.users().next().is_none() => {
                file::read_if_present(&self.io, &self.path).await?
            }
            AclChange::Load | AclChange::Reload => Some(file::read(&self.io, &self.path).await?),
        };
        let stored = text.map_or_else(|| Ok(known.clone()), |text| self.parse(&text, known))?;
        self.check_stays_restricted(known, &stored)?;
        Ok(ChangeOutcome::new(stored, 0))
    }

    fn apply_edit(
        &self,
        known: &AclDocument,
        path: &Path,
        old: Option<&str>,
        edit: FileEdit,
    ) -> Result<ChangeOutcome, UsersError> {
        let is_save = matches!(edit, FileEdit::Save);
        let mut stored = match old {
            Some(text) if is_save && is_blank(text) => known.clone(),

            Some(text) => self.parse(text, known)?,
            // Recreating a shared file from memory could undo changes that another node has made.
            None if self.is_explicit && !is_save => {
                return Err(UsersError::Missing { path: path.to_owned() });
            }
            None => known.clone(),
        };
        self.check_stays_restricted(known, &stored)?;
        let mut removed = 0;
        match edit {
            FileEdit::Set { name, rules } => {
                let user = self.set_user(&stored, &name, &rules)?;
                // A line for the unchanged built-in user would open a database that needs a login, which takes `nopass`.
                let is_builtin = user.name == DEFAULT_USER
                    && stored.get(DEFAULT_USER).is_none()
                    && user.is_passwordless()
                    && user.is_unlimited();
                if !is_builtin || rules.iter().any(|it| it.eq_ignore_ascii_case(b"nopass")) {
                    stored.put_user(user);
                }
            }
            FileEdit::Remove(names) => removed = self.remove_users(&mut stored, &names)?,
            FileEdit::Adopt(lines) => self.adopt_peer_users(&mut stored, &lines, |_| false)?,
            FileEdit::AdoptLimited(lines) => {
                self.adopt_peer_users(&mut stored, &lines, |user| !user.is_unlimited())?
            }
            FileEdit::Save => {}
        }
        Ok(ChangeOutcome::new(stored, removed))
    }

    fn parse(&self, text: &str, known: &AclDocument) -> Result<AclDocument, UsersError> {
        if is_blank(text) {
            return Err(UsersError::Empty { path: self.path.clone() });
        }
        let path = self.path.display().to_string();
        let mut stored = AclDocument::parse(&self.io, &path, text, known)?;
        stored.remove_copies_of(&self.fixed);
        // A name clash with `auth.users` is an error only for local users. For shared users, `auth.users` takes
        // precedence.
        let is_doubled = |user: &&Arc<User>| self.fixed.contains_key(&user.name);
        if let Some(user) = stored.users().find(is_doubled).filter(|_| stored.stamp.is_none()) {
            let name = &user.name;
            let cause = format!("user {name} is defined in both auth.users and {path}; remove one");
            return Err(UsersError::refused(cause));
        }
        Ok(stored)
    }

    fn explicit_default_user<'a>(&'a self, stored: &'a AclDocument) -> Option<&'a Arc<User>> {
        self.fixed.get(DEFAULT_USER).or_else(|| stored.get(DEFAULT_USER))
    }

    fn has_login_setting(&self) -> bool {
        self.password.is_some() || self.wants_certificates
    }

    fn requires_login(&self, stored: &AclDocument) -> bool {
        self.explicit_default_user(stored).is_some_and(|user| !user.is_passwordless())
    }

    /// Returns whether the `default` user is explicitly restricted, so that losing its ACL line would give anonymous
    /// clients more access.
    fn is_restricted(&self, stored: &AclDocument) -> bool {
        self.explicit_default_user(stored)
            .is_some_and(|user| !(user.is_passwordless() && user.is_unlimited()))
    }

    /// Fails if `after` lacks the line that restricted the `default` user in `before`, and so would allow anonymous
    /// access.
    fn check_stays_restricted(
        &self,
        before: &AclDocument,
        after: &AclDocument,
    ) -> Result<(), UsersError> {
        let is_open = self.explicit_default_user(after).is_none() && self.password.is_none();
        match is_open && self.is_restricted(before) {
            true => Err(UsersError::Vanished { path: self.path.clone() }),
            false => Ok(()),
        }
    }

    /// If `auth.password` is set, the user lacks `nopass`, so that it is never stored as passwordless.
    fn builtin_default_user(&self) -> User {
        let open = if self.password.is_some() { "resetpass" } else { "nopass" };
        let mut user = User::new(DEFAULT_USER.as_bytes()).expect("DEFAULT_USER is a valid name");
        for rule in ["on", open, "~*", "+@all"] {
            user.apply_rule(&self.io, rule.as_bytes()).expect("the built-in rules are valid");
        }
        user
    }

    fn set_user(
        &self,
        stored: &AclDocument,
        name: &[u8],
        rules: &[Bytes],
    ) -> Result<User, UsersError> {
        let new = User::new(name).map_err(|error| UsersError::refused(error.to_string()))?;
        self.require_editable(&new.name)?;
        if rules.len() > MAX_RULES {
            return Err(UsersError::refused(format!("too many rules: the limit is {MAX_RULES}")));
        }
        let is_default = new.name == DEFAULT_USER;
        let has_fixed_password = is_default && self.password.is_some();
        let has = |word: &[u8]| rules.iter().any(|rule| rule.eq_ignore_ascii_case(word));
        let names_password = |rule: &Bytes| rule.first().is_some_and(|it| b"><#!".contains(it));
        if has_fixed_password
            && (rules.iter().any(names_password) || has(b"nopass") || has(b"resetpass"))
        {
            let cause = "the password of the default user is set by auth.password; change it there";
            return Err(UsersError::refused(cause));
        }
        let before = match stored.get(&new.name) {
            Some(user) => User::clone(user),
            None if is_default => self.builtin_default_user(),
            None => new,
        };
        let mut user = before.clone();
        user.apply_setuser(&self.io, rules).map_err(UsersError::refused)?;
        if is_default && !has(b"nopass") {
            user.drop_idle_grants(&before);
        } else if is_default && (has(b"+@all") || has(b"allcommands")) {
            user.open_administration();
        }
        if has_fixed_password && has(b"reset") && user.is_enabled() {
            return Err(UsersError::refused(
                "reset cannot remove the password of the default user, which is auth.password: use resetkeys and nocommands instead",
            ));
        }
        Ok(user)
    }

    fn remove_users(&self, stored: &mut AclDocument, names: &[Bytes]) -> Result<usize, UsersError> {
        let mut removed = 0;
        for name in names.iter().filter_map(|name| std::str::from_utf8(name).ok()) {
            self.require_editable(name)?;
            if name == DEFAULT_USER {
                let cause =
                    "the default user cannot be removed; disable it with ACL SETUSER default off";
                return Err(UsersError::refused(cause));
            }
            removed += usize::from(stored.remove(name));
        }
        Ok(removed)
    }

    fn adopt_peer_users(
        &self,
        stored: &mut AclDocument,
        lines: &str,
        may_stay_open: fn(&User) -> bool,
    ) -> Result<(), UsersError> {
        let origin = "the users of the other node";
        for user in AclDocument::parse(&self.io, origin, lines, &AclDocument::default())?.users() {
            let is_defined = self.fixed.contains_key(&user.name)
                || stored.get(&user.name).is_some()
                || (user.name == DEFAULT_USER && self.password.is_some());
            if !is_defined {
                stored.put_copied_user(User::clone(user));
            }
        }
        let may_stay =
            self.merged_table(stored).get(DEFAULT_USER).is_some_and(|user| may_stay_open(user));
        if self.password.is_some() || self.requires_login(stored) || may_stay {
            return Ok(());
        }
        if self.fixed.contains_key(DEFAULT_USER) {
            return Err(UsersError::refused(
                "auth.users lets the default user log in without a password; give it a password there, or set it to off",
            ));
        }
        let rules = [Bytes::from_static(b"resetpass")];
        stored.put_copied_user(self.set_user(stored, DEFAULT_USER.as_bytes(), &rules)?);
        Ok(())
    }

    fn require_editable(&self, name: &str) -> Result<(), UsersError> {
        if !self.fixed.contains_key(name) {
            return Ok(());
        }
        let cause = format!("user {name} is defined in auth.users; change it in the settings");
        Err(UsersError::refused(cause))
    }
}

/// Whether a file holds nothing but whitespace, after the byte order mark that some editors write.
fn is_blank(text: &str) -> bool {
    text.strip_prefix('\u{feff}').unwrap_or(text).trim().is_empty()
}
