//! Users as text, in a file or in the settings: a line `user <name> <rule> …` for each, as in Redis' ACL files.
//!
//! People edit the file too. So a document keeps its comments and the order of its lines, and a change rewrites only the
//! line of the user that it changes. A line with a clear-text password is always rewritten with the hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use sierradb_io::Io;

use super::notes::AclLines;
use super::stamp::{Position, VersionStamp};
use super::user::User;
use crate::base::config::hints::{self, with_hint};
use crate::base::limits::{MAX_USERS, MAX_USERS_FILE_BYTES};
use crate::base::users_error::UsersError;

pub(super) const FILE_HEADER: &str =
    "# The users of SierraDB. After you have edited this file, send ACL LOAD.";

/// The comment line that marks the following user as copied from another node.
const COPIED_COMMENT: &str = "# The next user was copied from another node. A user with the same name in auth.users replaces it.";

/// The bytes of the users file's size limit that are reserved for the comment line with its log position (`VersionStamp`).
const STAMP_BYTES: usize = 256;

pub(super) type UserTable = BTreeMap<String, Arc<User>>;

#[derive(Clone, Default)]
pub(super) struct AclDocument {
    lines: Vec<Line>,
    /// If the file is a copy of the cluster-wide users in the log, the log position and digest of that copy.
    pub(super) stamp: Option<VersionStamp>,
}

#[derive(Clone)]
struct Line {
    text: String,
    /// The user that this line defines, or `None` for a comment or an empty line.
    user: Option<Arc<User>>,
    is_copied: bool,
}

impl AclDocument {
    /// Creates the content of a new users file, which has only the header comment.
    pub(super) fn new() -> Self {
        Self { lines: vec![Line::comment(FILE_HEADER)], stamp: None }
    }

    /// Parses ACL lines. `origin` names their source in error messages. This is slow if clear-text passwords must be
    /// hashed.
    ///
    /// Lines that also appear in `earlier` reuse its parsed users, so that verified passwords need not be hashed again.
    pub(super) fn parse(
        io: &Io,
        origin: &str,
        text: &str,
        earlier: &Self,
    ) -> Result<Self, UsersError> {
        let known: BTreeMap<_, _> = earlier.lines.iter().map(|it| (it.text.as_str(), it)).collect();
        let (mut lines, mut table, mut is_copied) = (Vec::new(), UserTable::new(), false);
        let mut stamp = None;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        for (text, number) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
            let wrong = |cause| UsersError::Line { origin: origin.to_owned(), line: number, cause };
            if text == COPIED_COMMENT {
                is_copied = true;
                continue;
            }
            if let Some(found) = VersionStamp::parse(text) {
                stamp = Some(found);
                continue;
            }
            let line = match known.get(text) {
                Some(line) => Line::clone(line),
                None => Line::parse(io, text).map_err(wrong)?,
            };
            if let Some(user) = &line.user
                && table.insert(user.name.clone(), Arc::clone(user)).is_some()
            {
                return Err(wrong(format!("user {} is defined more than once", user.name)));
            }
            if table.len() > MAX_USERS {
                return Err(UsersError::TooMany);
            }
            let is_copied = std::mem::take(&mut is_copied) && line.user.is_some();
            lines.push(Line { is_copied, ..line });
        }
        Ok(Self { lines, stamp })
    }

    /// Renders the document as the text of a users file. The text is never empty.
    pub(super) fn render(&self) -> Result<String, UsersError> {
        let mut text = String::new();
        for line in &self.lines {
            if line.is_copied {
                text.extend([COPIED_COMMENT, "\n"]);
            }
            text.extend([&line.text, "\n"]);
        }
        if self.users().count() > MAX_USERS || text.len() > MAX_USERS_FILE_BYTES - STAMP_BYTES {
            return Err(UsersError::TooMany);
        }
        text.extend(self.stamp.map(|stamp| format!("{stamp}\n")));
        Ok(if text.trim().is_empty() { format!("{FILE_HEADER}\n") } else { text })
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.lines.iter().filter_map(|line| line.user.as_ref())
    }

    /// Returns the users that were copied from another node's settings. These users are not stored in the replicated
    /// log.
    pub(super) fn copied_users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.lines.iter().filter(|line| line.is_copied).filter_map(|line| line.user.as_ref())
    }

    /// Returns the ACL line of each user, except for users that were copied from another node's settings.
    pub(super) fn uncopied_lines(&self) -> AclLines {
        let own =
            self.lines.iter().filter(|line| !line.is_copied).filter_map(|it| it.user.as_ref());
        own.map(|user| (user.name.clone(), user.acl_line())).collect()
    }

    /// Stamps the document as a copy of the shared users at the log position `position`.
    pub(super) fn set_position(&mut self, position: Position) {
        self.stamp = Some(VersionStamp { position, digest: self.digest() });
    }

    pub(super) fn log_position(&self) -> Option<Position> {
        self.stamp.map(|stamp| stamp.position)
    }

    /// Whether the document is an unedited copy of the shared users.
    pub(super) fn is_exact_copy(&self) -> bool {
        self.stamp.is_some_and(|stamp| stamp.digest == self.digest())
    }

    fn digest(&self) -> u64 {
        hash_lines(self.uncopied_lines().into_values())
    }

    /// Applies the difference between `before` and `after` to this document, leaving all other lines unchanged.
    pub(super) fn apply_diff(&mut self, before: &Self, after: &Self) {
        let (old, new) = (before.user_lines(), after.user_lines());
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            self.remove(name);
        }
        for (name, line) in new {
            let earlier = old.get(name);
            if earlier.is_none_or(|it| (&it.text, it.is_copied) != (&line.text, line.is_copied)) {
                self.put_line(line.clone());
            }
        }
        self.stamp = after.stamp;
    }

    fn user_lines(&self) -> BTreeMap<&str, &Line> {
        self.lines.iter().filter_map(|line| Some((line.user_name()?, line))).collect()
    }

    pub(super) fn table(&self) -> UserTable {
        self.users().map(|user| (user.name.clone(), Arc::clone(user))).collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.users().find(|user| user.name == name)
    }

    /// Adds `user`, replacing any existing user with the same name.
    pub(super) fn put_user(&mut self, user: User) {
        self.put_line(Line::from_user(user));
    }

    pub(super) fn put_copied_user(&mut self, user: User) {
        self.put_line(Line { is_copied: true, ..Line::from_user(user) });
    }

    /// Removes the user `name`, and returns whether it existed.
    pub(super) fn remove(&mut self, name: &str) -> bool {
        let count = self.lines.len();
        self.lines.retain(|line| line.user_name() != Some(name));
        self.lines.len() < count
    }

    /// Removes the users that were copied from another node and whose names are in `defined`.
    pub(super) fn remove_copies_of(&mut self, defined: &UserTable) {
        self.lines.retain(|it| {
            !(it.is_copied && it.user_name().is_some_and(|it| defined.contains_key(it)))
        });
    }

    fn put_line(&mut self, line: Line) {
        match self.lines.iter_mut().find(|old| old.user_name() == line.user_name()) {
            Some(old) => *old = line,
            None => self.lines.push(line),
        }
    }
}

/// Returns a 53-bit hash of `lines`.
pub(super) fn hash_lines(lines: impl Iterator<Item = String>) -> u64 {
    let hash = Sha256::digest(lines.map(|line| line + "\n").collect::<String>());
    hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)) >> 11
}

impl Line {
    fn comment(text: &str) -> Self {
        Self { text: text.to_owned(), user: None, is_copied: false }
    }

    fn from_user(user: User) -> Self {
        Self { text: user.acl_line(), user: Some(Arc::new(user)), is_copied: false }
    }

    fn parse(io: &Io, text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let Some(first) = words.next().filter(|word| !word.starts_with('#')) else {
            return Ok(Self::comment(text));
        };
        let Some(name) = words.next().filter(|_| first.eq_ignore_ascii_case("user")) else {
            let message = "expected `user <name> <rule> …` or a # comment".to_owned();
            return Err(with_hint(message, hints::user_rule_hint(first)));
        };
        let has_clear_text = words.clone().any(|rule| rule.starts_with(['>', '<']));
        let mut user = User::new(name.as_bytes()).map_err(|error| error.to_string())?;
        for (rule, number) in words.zip(1..) {
            user.apply_rule(io, rule.as_bytes()).map_err(|error| {
                with_hint(format!("rule {number}: {error}"), hints::user_rule_hint(rule))
            })?;
        }
        if let Some(hint) = text.split_whitespace().find_map(hints::invisible_char_hint) {
            tracing::warn!(target: "sierradb", user = name, "a user's name, password or pattern may not be what it looks like; {hint}, unless it is intended");
        }
        let line = Self::from_user(user);
        Ok(if has_clear_text { line } else { Self { text: text.to_owned(), ..line } })
    }

    fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.name.as_str())
    }
}
