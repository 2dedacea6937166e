//! The entry point through which a fuzzer checks how the users file is read, merged with the settings and changed.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_protocol::DEFAULT_USER;

use super::{AclChange, FILE_NAME, FileEdit, UserSources};
use crate::services::users::document::AclDocument;
use crate::services::users::file;
use crate::services::users::fuzzing::{describe, may_hash_slowly};

/// A fuzz input: a server's initial users, and one ACL change to apply.
#[derive(Debug, Clone, Copy)]
pub struct UsersInput<'a> {
    /// The content of the users file.
    pub file: &'a [u8],
    /// The ACL change to apply: `set <name> <rule> …`, `remove <name> …`, `adopt <lines>` or `limit <lines>`. Anything
    /// else means `ACL SAVE`.
    pub change: &'a str,
    /// The value of `auth.users`.
    pub users: &'a str,
    /// The value of `auth.password`.
    pub password: Option<&'a str>,
}

/// Loads the users of `input` as at startup, and applies `input.change`. Returns whether the users file was accepted.
/// `dir` must be an empty directory.
///
/// # Panics
/// Panics if the disk fails, a byte order mark or CRLF changes the result, a rejected change alters the file, an
/// accepted change affects other users or is lost in a restart, or losing the file gives anonymous clients full access.
pub async fn check_users_file(io: &Io, dir: &Path, input: UsersInput<'_>) -> bool {
    let UsersInput { file, change, users, password } = input;
    if [file, change.as_bytes(), users.as_bytes()].into_iter().any(may_hash_slowly) {
        return false;
    }
    let Ok(fixed) = AclDocument::parse(io, "auth.users", users, &AclDocument::default()) else {
        return false;
    };
    let sources = UserSources {
        io: io.clone(),
        dir: dir.to_owned(),
        path: dir.join(FILE_NAME),
        is_explicit: false,
        fixed: fixed.table(),
        password: password.map(str::to_owned),
        wants_certificates: false,
        database: Default::default(),
    };
    let stored = write_and_load(&sources, file).await;
    let Some(text) = std::str::from_utf8(file).ok().filter(|text| !text.contains('\0')) else {
        assert!(stored.is_err(), "a file that is not text was accepted");
        return false;
    };
    if !text.contains('\r') && !text.starts_with('\u{feff}') {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let again = write_and_load(&sources, windows.as_bytes()).await;
        assert_eq!(again.as_ref().map(contents), stored.as_ref().map(contents));
    }
    let Ok(stored) = stored else { return false };
    let written = stored.render().expect("the input is small");
    assert!(written.len() <= 64 * file.len() + 128, "{text:?} became {written:?}");
    sources.update_login_marker(&stored).await;
    let stored = check_change(&sources, stored, change).await;
    sources.update_login_marker(&stored).await;
    if let Ok(lost) = write_and_load(&sources, b"# The users were lost.").await {
        assert!(is_open(&sources, &stored) || !is_open(&sources, &lost), "the server opened");
    }
    true
}

/// Overwrites the users file with `file`, and reads it as a server does at startup.
async fn write_and_load(sources: &UserSources, file: &[u8]) -> Result<AclDocument, String> {
    let file = Bytes::copy_from_slice(file);
    let written = sources.io.replace_file(&sources.dir, FILE_NAME, file).await;
    written.expect("no disk faults are injected");
    sources.read_at_startup().await.map(|(stored, _)| stored).map_err(|error| error.to_string())
}

/// Applies an ACL change, checks that it is persisted and affects only the named users, and returns the resulting users
/// file.
async fn check_change(sources: &UserSources, before: AclDocument, change: &str) -> AclDocument {
    let (verb, rest) = change.split_once(' ').unwrap_or((change, ""));
    let mut words = rest.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
    let edit = match verb {
        "set" => FileEdit::Set { name: words.next().unwrap_or_default(), rules: words.collect() },
        "remove" => FileEdit::Remove(words.collect()),
        "adopt" => FileEdit::Adopt(rest.to_owned()),
        "limit" => FileEdit::AdoptLimited(rest.to_owned()),
        _ => FileEdit::Save,
    };
    let old = file::read(&sources.io, &sources.path).await.expect("the file was read before");
    let changed = sources.apply_change(&before, AclChange::Write(edit)).await;
    let new = file::read(&sources.io, &sources.path).await.expect("the file is still text");
    let Ok(changed) = changed else {
        assert_eq!(new, old, "the change was rejected");
        return before;
    };
    let after = changed.stored;
    let (restarted, _) = sources.read_at_startup().await.expect("a written file is valid");
    assert_eq!(contents(&restarted), contents(&after));
    let loaded =
        sources.apply_change(&before, AclChange::Load).await.expect("a written file is valid");
    assert_eq!(contents(&loaded.stored), contents(&after));
    assert!(!new.lines().any(has_clear_text), "{new}");

    let mut removed = 0;
    for user in before.users() {
        let (name, now) = (user.name.as_str(), after.get(&user.name).map(|it| describe(it)));
        match verb {
            "remove" if rest.split(' ').any(|it| it == name) => {
                assert_eq!(now, None);
                removed += 1;
            }
            "set" if rest.split(' ').next() == Some(name) => assert!(now.is_some()),
            "adopt" | "limit" if name == DEFAULT_USER => assert!(now.is_some()),
            _ => assert_eq!(now, Some(describe(user))),
        }
    }
    assert_eq!(changed.removed, removed);
    assert!(!(matches!(verb, "adopt" | "limit") && is_open(sources, &after)), "{new}");
    after
}

/// Returns a document's file text and a description of each user, for comparing documents.
fn contents(document: &AclDocument) -> (Option<String>, Vec<String>) {
    (document.render().ok(), document.users().map(|user| describe(user)).collect())
}

/// Whether a client without a login may do everything.
fn is_open(sources: &UserSources, stored: &AclDocument) -> bool {
    let users = sources.merged_table(stored);
    users.get(DEFAULT_USER).is_some_and(|it| it.is_passwordless() && it.is_unlimited())
}

/// Whether a line defines a user with a clear-text password.
fn has_clear_text(line: &str) -> bool {
    let mut words = line.split_whitespace();
    words.next().is_some_and(|first| !first.starts_with('#'))
        && words.skip(1).any(|rule| rule.starts_with(['>', '<']))
}
