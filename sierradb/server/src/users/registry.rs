//! All users of a server: logins, and changes, one at a time.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use sierradb_io::{DiskErrorKind, Io};
use sierradb_protocol::Refusal;
use sierradb_protocol::command::Auth;

use super::file::{self, Table, UsersError};
use super::password::Guess;
use super::user::User;
use crate::compute::on_own_thread;
use crate::config::Config;
use crate::limits::{MAX_LOGIN_BYTES, MAX_RULES};

/// Who a connection is before it logs in, if that needs no password; and who logs in without a name.
pub(crate) const DEFAULT_USER: &str = "default";

/// Name of the file inside the data directory, unless the settings name another.
const FILE_NAME: &str = "users.acl";

/// The users.
pub(crate) struct Users {
    sources: Sources,
    /// Those of the file. Held while it is changed.
    stored: Arc<tokio::sync::Mutex<Table>>,
    /// All together.
    current: Mutex<Arc<Table>>,
    /// Rises after `current` has changed.
    generation: AtomicU64,
    /// Held while a password of a login is hashed: guesses take one thread at most.
    hashing: Arc<tokio::sync::Mutex<()>>,
}

/// What does not change while a server runs.
struct Sources {
    io: Io,
    path: PathBuf,
    /// Those of the settings.
    fixed: Table,
    /// `auth.password`.
    password: Option<String>,
}

/// A change of the file's users.
pub(crate) enum Change {
    Set {
        name: Bytes,
        rules: Vec<Bytes>,
    },
    Remove(Vec<Bytes>),
    /// To what the file says now.
    Load,
    /// The same, but a server that has no stored users needs no file.
    Reload,
    /// Adds the users of these lines that are not defined here, and makes `default` need a login.
    Adopt(String),
}

impl Users {
    /// Those of the settings and of the file.
    pub(crate) async fn load(io: &Io, config: &Config) -> Result<Self, UsersError> {
        let path = config.users_file.clone().unwrap_or_else(|| config.dir.join(FILE_NAME));
        let fixed = file::parse(io, "auth.users", config.users.as_deref().unwrap_or_default())?;
        let sources = Sources { io: io.clone(), path, fixed, password: config.password.clone() };
        // A file that was named and is missing would leave the server open.
        let is_optional = config.users_file.is_none();
        let stored = match sources.read().await {
            Err(UsersError::Disk(error))
                if error.kind == DiskErrorKind::NotFound && is_optional =>
            {
                Table::new()
            }
            read => read?,
        };
        Ok(Self {
            current: Mutex::new(sources.with(&stored)),
            stored: Arc::new(stored.into()),
            sources,
            generation: AtomicU64::new(0),
            hashing: Arc::default(),
        })
    }

    /// Another number after each change. To be asked before the users are.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// All of them, by name.
    pub(crate) fn all(&self) -> Arc<Table> {
        Arc::clone(&self.current.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.all().get(std::str::from_utf8(name).ok()?).cloned()
    }

    /// A number below 2^53 that is equal on nodes whose users have the same names, flags, key patterns, permissions and
    /// number of passwords. Nothing in it derives from a password.
    pub(crate) fn digest(&self) -> u64 {
        let text: String = self.all().values().map(|user| user.summary() + "\n").collect();
        let hash = Sha256::digest(text);
        hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)) >> 11
    }

    /// All users as ACL lines, with hashed passwords. `auth.password` is left out.
    pub(crate) fn export(&self) -> String {
        self.all().values().map(|user| user.line() + "\n").collect()
    }

    /// Closes a new cluster node that would otherwise be open. The data directory must exist.
    ///
    /// This durably stores the users of another node's [`Self::export`] that this node does not define itself. If
    /// `default` would still be open, it loses `nopass`: nobody can log in as `default` until `auth.password` is set.
    ///
    /// # Errors
    /// If `auth.users` makes `default` open, if `lines` cannot be parsed, or if the file cannot be written.
    pub(crate) async fn close_like(self: Arc<Self>, lines: String) -> Result<(), UsersError> {
        self.change(Change::Adopt(lines), |_, _| ()).await
    }

    /// Who a new connection is; `None` if it must log in.
    pub(crate) fn without_login(&self) -> Option<Arc<User>> {
        self.get(DEFAULT_USER.as_bytes()).filter(|user| user.is_open())
    }

    /// What must be done before [`Self::log_in`] can judge this; mostly nothing.
    pub(crate) fn prepare(&self, auth: &Auth) -> Option<impl Future<Output = ()> + Send + use<>> {
        let user = self.asked(auth).filter(|user| user.has_unknown_password())?;
        if user.admits(&Guess::of(&auth.password)) {
            return None;
        }
        let (io, hashing, text) =
            (self.sources.io.clone(), Arc::clone(&self.hashing), auth.password.clone());
        Some(async move {
            // One place in the line for each user: guesses at one hold up no other.
            let turn = (Arc::clone(&user.hashing).lock_owned().await, hashing.lock_owned().await);
            if user.has_unknown_password() {
                let learn = async move {
                    user.learn(&text);
                    drop(turn);
                };
                on_own_thread(&io, "password", learn).await;
            }
        })
    }

    /// Who logs in with this.
    pub(crate) fn log_in(&self, auth: &Auth) -> Result<Arc<User>, Refusal> {
        if auth.user.is_none() && self.without_login().is_some() {
            return Err(Refusal::NoPasswordConfigured);
        }
        let user = self.asked(auth).filter(|user| user.admits(&Guess::of(&auth.password)));
        user.ok_or(Refusal::WrongLogin)
    }

    fn asked(&self, auth: &Auth) -> Option<Arc<User>> {
        let user = self.get(auth.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()));
        user.filter(|_| auth.password.len() <= MAX_LOGIN_BYTES)
    }

    /// Carries out a change, whole or not at all, and durable on return. `follow` is given the users before and after it,
    /// whether or not anybody still waits.
    pub(crate) async fn change<T: Send + 'static>(
        self: Arc<Self>,
        change: Change,
        follow: impl FnOnce(&Table, &Table) -> T + Send + 'static,
    ) -> Result<T, UsersError> {
        let mut stored = Arc::clone(&self.stored).lock_owned().await;
        let io = self.sources.io.clone();
        let work = async move {
            *stored = self.sources.changed(stored.clone(), change).await?;
            let (before, after) = (self.all(), self.sources.with(&stored));
            *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&after);
            self.generation.fetch_add(1, Ordering::SeqCst);
            Ok(follow(&before, &after))
        };
        let stopped = || Err(refused("the server stops".to_owned()));
        on_own_thread(&io, "users", work).await.unwrap_or_else(stopped)
    }
}

impl Sources {
    async fn read(&self) -> Result<Table, UsersError> {
        let stored = file::read(&self.io, &self.path).await?;
        match stored.keys().find(|name| self.fixed.contains_key(*name)) {
            Some(name) => Err(refused(format!(
                "user {name} stands in auth.users and in {}: take one out",
                self.path.display()
            ))),
            None => Ok(stored),
        }
    }

    /// All users, if the file has these.
    fn with(&self, stored: &Table) -> Arc<Table> {
        let mut all = stored.clone();
        all.extend(self.fixed.clone());
        let default =
            all.entry(DEFAULT_USER.to_owned()).or_insert_with(|| Arc::new(self.first_default()));
        if let Some(password) = &self.password {
            *default = Arc::new(default.with_password(password));
        }
        Arc::new(all)
    }

    /// The user `default` before anybody has changed it. If it has a password, it is never stored as open.
    fn first_default(&self) -> User {
        let open = if self.password.is_some() { "resetpass" } else { "nopass" };
        let rules = ["on", open, "~*", "+@all"].map(str::as_bytes);
        let user = User::new(DEFAULT_USER.as_bytes()).expect("it is a name");
        file::changed(&self.io, user, rules.into_iter()).expect("these are rules")
    }

    /// The users of the file after a change. Durable on return.
    async fn changed(&self, mut stored: Table, change: Change) -> Result<Table, UsersError> {
        match change {
            Change::Load => return self.read().await,
            Change::Reload => {
                return match self.read().await {
                    Err(UsersError::Disk(error))
                        if error.kind == DiskErrorKind::NotFound && stored.is_empty() =>
                    {
                        Ok(stored)
                    }
                    read => read,
                };
            }
            Change::Adopt(lines) => self.adopt(&mut stored, &lines)?,
            Change::Set { name, rules } => {
                let user = self.set(&stored, &name, &rules).map_err(refused)?;
                stored.insert(user.name.clone(), Arc::new(user));
            }
            Change::Remove(names) => {
                for name in names.iter().filter_map(|name| std::str::from_utf8(name).ok()) {
                    self.require_stored(name).map_err(refused)?;
                    if name == DEFAULT_USER {
                        return Err(refused(
                            "the user default cannot be removed: switch it off".to_owned(),
                        ));
                    }
                    stored.remove(name);
                }
            }
        }
        file::write(&self.io, &self.path, &stored).await?;
        Ok(stored)
    }

    fn adopt(&self, stored: &mut Table, lines: &str) -> Result<(), UsersError> {
        for (name, user) in file::parse(&self.io, "the users of the other node", lines)? {
            let has_password = name == DEFAULT_USER && self.password.is_some();
            if !self.fixed.contains_key(&name) && !has_password {
                stored.entry(name).or_insert(user);
            }
        }
        if !self.with(stored).get(DEFAULT_USER).is_some_and(|user| user.is_open()) {
            return Ok(());
        }
        if self.fixed.contains_key(DEFAULT_USER) {
            return Err(refused(
                "auth.users lets the user default in without a password: give it one there, or switch it off".to_owned(),
            ));
        }
        let rules = [Bytes::from_static(b"resetpass")];
        let closed = self.set(stored, DEFAULT_USER.as_bytes(), &rules).map_err(refused)?;
        stored.insert(DEFAULT_USER.to_owned(), Arc::new(closed));
        Ok(())
    }

    fn set(&self, stored: &Table, name: &[u8], rules: &[Bytes]) -> Result<User, String> {
        let new = User::new(name).map_err(|error| error.to_string())?;
        self.require_stored(&new.name)?;
        if rules.len() > MAX_RULES {
            return Err(format!("one request has at most {MAX_RULES} rules"));
        }
        let is_default = new.name == DEFAULT_USER;
        let is_of_password = |rule: &Bytes| {
            rule.first().is_some_and(|first| b"><#!".contains(first))
                || rule.eq_ignore_ascii_case(b"nopass")
                || rule.eq_ignore_ascii_case(b"resetpass")
        };
        if is_default && self.password.is_some() && rules.iter().any(is_of_password) {
            return Err(
                "the password of default is auth.password: change it in the settings".to_owned()
            );
        }
        let user = match stored.get(&new.name) {
            Some(user) => User::clone(user),
            None if is_default => self.first_default(),
            None => new,
        };
        file::changed(&self.io, user, rules.iter().map(|rule| rule.as_ref()))
    }

    fn require_stored(&self, name: &str) -> Result<(), String> {
        match self.fixed.contains_key(name) {
            true => Err(format!("user {name} stands in auth.users: change it in the settings")),
            false => Ok(()),
        }
    }
}

fn refused(cause: String) -> UsersError {
    UsersError::Refused { cause }
}
