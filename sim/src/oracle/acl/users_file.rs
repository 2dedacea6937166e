//! A model of the users file and the `auth` settings, and of how ACL commands change the file.

use std::collections::BTreeMap;

use super::rules::{MAX_RULES, check_name};
use super::user::User;
use crate::disks::DIR;
use crate::oracle::shared_users::{is_reserved, storage::last_applied_id};
use crate::spec::Settings;

/// Maximum number of users in a file.
pub const MAX_USERS: usize = 1_000;

/// The comment line that a server writes in the users file above a user copied from another node.
pub const COPY_COMMENT: &str = "# The next user was copied from another node. A user with the same name in auth.users replaces it.";

const FIRST_COMMENT: &str =
    "# The users of SierraDB. After you have edited this file, send ACL LOAD.";

const LOST_DEFAULT: &str = "this server used to restrict clients without a login";

/// Users by name.
pub type UserTable = BTreeMap<String, User>;

/// The access of a client without a login, ordered from most to least permissive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnonymousAccess {
    /// Full access.
    Unlimited,
    /// Access to some commands or streams.
    Limited,
    /// No access.
    Refused,
}

impl AnonymousAccess {
    /// Returns the anonymous access that `users` allow.
    pub fn from_users(users: &UserTable) -> Self {
        match users.get("default").filter(|user| user.is_passwordless()) {
            Some(user) if user.is_unlimited() => Self::Unlimited,
            Some(_) => Self::Limited,
            None => Self::Refused,
        }
    }
}

/// Returns the expected reply to `ACL LIST` for `users`.
pub fn acl_list(users: &UserTable) -> Vec<String> {
    users.iter().map(|(name, user)| user.acl_line(name)).collect()
}

/// A request that changes users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AclChange {
    /// `ACL SETUSER`.
    Set(String, Vec<String>),
    /// `ACL DELUSER`.
    Delete(Vec<String>),
    /// `ACL SAVE`.
    Save,
    /// `ACL LOAD`.
    Load,
}

/// The lines of a users file.
#[derive(Debug, Clone)]
pub struct UsersFile {
    lines: Vec<Line>,
}

#[derive(Debug, Clone)]
struct Line {
    text: String,
    user: Option<(String, User)>,
    is_copy: bool,
}

impl Line {
    fn comment(text: &str) -> Self {
        Self { text: text.to_owned(), user: None, is_copy: false }
    }

    fn for_user(name: &str, user: User) -> Self {
        Self { text: user.acl_line(name), user: Some((name.to_owned(), user)), is_copy: false }
    }

    /// Parses a line. Keeps its original text unless it contains a clear-text password.
    fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (name, rules) = match words.as_slice() {
            [] => return Ok(Self::comment(text)),
            [first, ..] if first.starts_with('#') => return Ok(Self::comment(text)),
            [first, name, rules @ ..] if first.eq_ignore_ascii_case("user") => (name, rules),
            _ => return Err("expected `user <name>".to_owned()),
        };
        check_name(name)?;
        let mut user = User::default();
        for (number, rule) in (1..).zip(rules) {
            user.apply(rule).map_err(|cause| format!("rule {number}: {cause}"))?;
        }
        let line = Self::for_user(name, user);
        let has_clear_text = rules.iter().any(|rule| rule.starts_with(['>', '<']));
        Ok(if has_clear_text { line } else { Self { text: text.to_owned(), ..line } })
    }

    fn name(&self) -> Option<&str> {
        self.user.as_ref().map(|(name, _)| name.as_str())
    }
}

impl UsersFile {
    fn new() -> Self {
        Self { lines: vec![Line::comment(FIRST_COMMENT)] }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let texts = text.trim_start_matches('\u{feff}').lines().flat_map(|it| it.split('\r'));
        let (mut lines, mut names, mut is_copy) = (Vec::new(), BTreeMap::new(), false);
        for (number, text) in (1..).zip(texts) {
            if text == COPY_COMMENT {
                is_copy = true;
                continue;
            }
            let line = Line::parse(text).map_err(|cause| format!("line {number}: {cause}"))?;
            if let Some(name) = line.name()
                && names.insert(name.to_owned(), number).is_some()
            {
                return Err(format!("line {number}: user {name} is defined more than once"));
            }
            let is_marked = std::mem::take(&mut is_copy);
            lines.push(Line { is_copy: is_marked && line.user.is_some(), ..line });
        }
        Self { lines }.check_user_limit()
    }

    fn check_user_limit(self) -> Result<Self, String> {
        if self.users().count() > MAX_USERS { Err("too many users".to_owned()) } else { Ok(self) }
    }

    /// Returns the text that a server would write to the users file for this document.
    pub fn text(&self) -> String {
        let line = |line: &Line| match line.is_copy {
            true => format!("{COPY_COMMENT}\n{}\n", line.text),
            false => format!("{}\n", line.text),
        };
        let text: String = self.lines.iter().map(line).collect();
        if text.trim().is_empty() { format!("{FIRST_COMMENT}\n") } else { text }
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &(String, User)> {
        self.lines.iter().filter_map(|line| line.user.as_ref())
    }

    fn get(&self, name: &str) -> Option<&User> {
        self.users().find(|(own, _)| own == name).map(|(_, user)| user)
    }
}

/// The `auth` settings that define users. They are the same on all machines of a simulation.
#[derive(Debug, Clone)]
pub struct AuthSettings {
    /// The path of the users file.
    pub path: String,
    /// Whether `path` is set explicitly by `auth.users_file`.
    pub is_named: bool,
    /// The users of `auth.users`.
    pub fixed: UserTable,
    /// `auth.password`.
    pub password: Option<String>,
}

impl AuthSettings {
    /// Extracts the `auth` settings from the simulation's server settings.
    pub fn from_settings(settings: &Settings) -> Self {
        let get = |key: &str| settings.extra.get(key).map(|it| it.trim_matches('\'').to_owned());
        let fixed = get("auth.users").and_then(|text| UsersFile::parse(&text).ok());
        Self {
            path: get("auth.users_file").unwrap_or_else(|| format!("{DIR}/users.acl")),
            is_named: get("auth.users_file").is_some(),
            fixed: fixed.iter().flat_map(UsersFile::users).cloned().collect(),
            password: get("auth.password"),
        }
    }

    /// Parses the users file as a server does at startup.
    ///
    /// # Errors
    /// Fails with a substring of the error that the server must report.
    pub fn load_file(&self, file: Option<&[u8]>) -> Result<UsersFile, String> {
        match file {
            Some(bytes) => self.parse(bytes),
            None if self.is_named => Err(self.path.clone()),
            None => Ok(UsersFile::new()),
        }
    }

    fn parse(&self, bytes: &[u8]) -> Result<UsersFile, String> {
        let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or("is not UTF-8")?;
        if text.strip_prefix('\u{feff}').unwrap_or(text).trim().is_empty() {
            return Err("is empty".to_owned());
        }
        let mut stored = UsersFile::parse(text)?;
        let is_fixed = |line: &Line| line.name().is_some_and(|name| self.fixed.contains_key(name));
        stored.lines.retain(|line| !(line.is_copy && is_fixed(line)));
        // In a copy of the shared users, `auth.users` takes precedence.
        let clash =
            stored.lines.iter().find(|line| is_fixed(line) && last_applied_id(text).is_none());
        match clash.and_then(Line::name) {
            Some(name) => Err(format!("user {name} is defined in both auth.users and")),
            None => Ok(stored),
        }
    }

    /// Returns a server's effective users: the users in the file `stored`, combined with the `auth` settings.
    pub fn effective_users(&self, stored: &UsersFile) -> UserTable {
        let mut users: UserTable = stored.users().cloned().chain(self.fixed.clone()).collect();
        users.retain(|name, _| !is_reserved(name));
        let default =
            users.entry("default".to_owned()).or_insert_with(|| self.initial_default_user());
        if self.password.is_some() {
            (default.hashes, default.has_nopass) = (Vec::new(), false);
            default.setting.clone_from(&self.password);
        }
        users
    }

    /// Returns whether a line of `ACL LIST` describes a user of `auth.users`.
    pub fn is_configured_user(&self, line: &str) -> bool {
        line.split(' ').nth(1).is_some_and(|name| self.fixed.contains_key(name))
    }

    fn initial_default_user(&self) -> User {
        let mut user = User { is_on: true, has_nopass: self.password.is_none(), ..User::default() };
        ["~*", "+@all"].into_iter().for_each(|rule| user.apply(rule).unwrap_or_default());
        user
    }

    fn default_line<'a>(&'a self, stored: &'a UsersFile) -> Option<&'a User> {
        self.fixed.get("default").or_else(|| stored.get("default"))
    }

    /// Returns whether the users file or `auth.users` has a line for the `default` user.
    pub fn defines_default(&self, stored: &UsersFile) -> bool {
        self.default_line(stored).is_some()
    }

    /// Returns whether the users file or `auth.users` restricts the `default` user. If so, the data directory has the
    /// file `users.required`.
    pub fn is_restricted(&self, stored: &UsersFile) -> bool {
        self.default_line(stored)
            .is_some_and(|user| !user.is_passwordless() || !user.is_unlimited())
    }

    /// Returns whether replacing the users file `before` with `after` would give anonymous clients full access only
    /// because `after` has no line for the `default` user.
    pub fn has_lost_default(&self, before: &UsersFile, after: &UsersFile) -> bool {
        self.is_restricted(before) && self.default_line(after).is_none() && self.password.is_none()
    }

    /// Returns the users file as it should be after `change`, and the number of deleted users. `known` is the users
    /// file as the server last read it, and `file` is the current content on disk.
    ///
    /// # Errors
    /// Fails with a substring of the error that the server must report.
    pub fn apply(
        &self,
        known: &UsersFile,
        file: Option<&[u8]>,
        change: &AclChange,
    ) -> Result<(UsersFile, usize), String> {
        let mut stored = match (file, change) {
            (Some(bytes), AclChange::Save) if bytes.trim_ascii().is_empty() => known.clone(),
            (Some(bytes), _) => self.parse(bytes)?,
            (None, AclChange::Load) => return Err(self.path.clone()),
            (None, AclChange::Set(..) | AclChange::Delete(_)) if self.is_named => {
                return Err("is missing".to_owned());
            }
            (None, _) => known.clone(),
        };
        if self.has_lost_default(known, &stored) {
            return Err(LOST_DEFAULT.to_owned());
        }
        let count = stored.lines.len();
        match change {
            AclChange::Set(name, rules) => self.set_user(&mut stored, name, rules)?,
            AclChange::Delete(names) => {
                names.iter().try_for_each(|it| self.delete_user(&mut stored, it))?
            }
            AclChange::Save | AclChange::Load => {}
        }
        let deleted = count.saturating_sub(stored.lines.len());
        Ok((stored.check_user_limit()?, deleted))
    }

    fn set_user(&self, stored: &mut UsersFile, name: &str, rules: &[String]) -> Result<(), String> {
        check_name(name)?;
        self.check_changeable(name)?;
        if rules.len() > MAX_RULES {
            return Err("too many rules".to_owned());
        }
        let has_setting = name == "default" && self.password.is_some();
        let has = |keyword: &str| rules.iter().any(|rule| rule.eq_ignore_ascii_case(keyword));
        let has_password = rules.iter().any(|rule| rule.starts_with(['>', '<', '#', '!']));
        if has_setting && (has_password || has("nopass") || has("resetpass")) {
            return Err("the password of the default user is set by auth.password".to_owned());
        }
        let new = || if name == "default" { self.initial_default_user() } else { User::default() };
        let before = stored.get(name).cloned().unwrap_or_else(new);
        let mut user = before.clone();
        user.apply_request(rules)?;
        if name == "default" && !has("nopass") {
            user.drop_idle_grants(&before);
        } else if name == "default"
            && (has("+@all") || has("allcommands"))
            && user.has_nopass
            && user.command_rules == ["+@all"]
        {
            user.command_rules.push("+@admin".to_owned());
        }
        if has_setting && has("reset") && user.is_on {
            return Err("reset cannot remove the password".to_owned());
        }
        match stored.lines.iter_mut().find(|line| line.name() == Some(name)) {
            Some(line) => *line = Line::for_user(name, user),
            // Only `nopass` stores a line for the built-in user with all of its permissions.
            None if name == "default"
                && user.is_passwordless()
                && user.is_unlimited()
                && !has("nopass") => {}
            None => stored.lines.push(Line::for_user(name, user)),
        }
        Ok(())
    }

    fn delete_user(&self, stored: &mut UsersFile, name: &str) -> Result<(), String> {
        self.check_changeable(name)?;
        if name == "default" {
            return Err("the default user cannot be removed".to_owned());
        }
        stored.lines.retain(|line| line.name() != Some(name));
        Ok(())
    }

    fn check_changeable(&self, name: &str) -> Result<(), String> {
        match self.fixed.contains_key(name) {
            true => Err(format!("user {name} is defined in auth.users")),
            false => Ok(()),
        }
    }
}
