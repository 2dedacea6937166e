//! Users as text, in a file or in the settings: a line `user <name> <rule> …` for each, as in Redis' ACL files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

use super::user::User;
use crate::limits::{MAX_USERS, MAX_USERS_FILE_BYTES};

const HEAD: &str = "# The users of SierraDB. ACL SETUSER and ACL DELUSER write this file anew; ACL LOAD reads it again.\n";

/// Users by name.
pub(super) type Table = BTreeMap<String, Arc<User>>;

/// Why users cannot be read, or not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum UsersError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{origin}, line {line}: {cause}")]
    Line { origin: String, line: usize, cause: String },
    #[error("{path} is not UTF-8: save it as that, not as UTF-16 or Latin-1", path = path.display())]
    NotText { path: PathBuf },
    #[error("{path} is empty, as a failed copy leaves it: if there are no users yet, put a line with # into it", path = path.display())]
    Empty { path: PathBuf },
    #[error("there are at most {MAX_USERS} users, in at most {MAX_USERS_FILE_BYTES} bytes")]
    TooMany,
    #[error("{cause}")]
    Refused { cause: String },
}

/// The users of a text; `origin` says where it is from. Takes long for each password that is not hashed.
pub(super) fn parse(io: &Io, origin: &str, text: &str) -> Result<Table, UsersError> {
    let mut table = Table::new();
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    for (text, line) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
        let wrong = |cause| UsersError::Line { origin: origin.to_owned(), line, cause };
        let mut words = text.split_whitespace();
        let Some(first) = words.next().filter(|word| !word.starts_with('#')) else { continue };
        let Some(name) = words.next().filter(|_| first.eq_ignore_ascii_case("user")) else {
            return Err(wrong("a line is `user <name> <rule> …`, or begins with #".to_owned()));
        };
        let user = User::new(name.as_bytes()).map_err(|error| wrong(error.to_string()))?;
        let user = changed(io, user, words.map(str::as_bytes)).map_err(wrong)?;
        if table.insert(name.to_owned(), Arc::new(user)).is_some() {
            return Err(wrong(format!("user {name} stands on an earlier line too")));
        }
        if table.len() > MAX_USERS {
            return Err(UsersError::TooMany);
        }
    }
    Ok(table)
}

/// `user` after all of `rules`.
pub(super) fn changed<'a>(
    io: &Io,
    mut user: User,
    rules: impl Iterator<Item = &'a [u8]>,
) -> Result<User, String> {
    for (rule, number) in rules.zip(1..) {
        user.apply(io, rule).map_err(|error| format!("rule {number}: {error}"))?;
    }
    Ok(user)
}

/// The users of a file.
pub(super) async fn read(io: &Io, path: &Path) -> Result<Table, UsersError> {
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let len = usize::try_from(file.len().await?).ok().filter(|len| *len <= MAX_USERS_FILE_BYTES);
    let (bytes, read) = file.read_at(BytesMut::zeroed(len.ok_or(UsersError::TooMany)?), 0).await;
    read?;
    let text = std::str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| UsersError::NotText { path: path.to_owned() })?;
    if text.trim().is_empty() {
        return Err(UsersError::Empty { path: path.to_owned() });
    }
    parse(io, &path.display().to_string(), text)
}

/// Replaces the file, so that a crash leaves the old one or the new one. Durable on return.
pub(super) async fn write(io: &Io, path: &Path, table: &Table) -> Result<(), UsersError> {
    let text = table.values().fold(HEAD.to_owned(), |text, user| text + &user.line() + "\n");
    if table.len() > MAX_USERS || text.len() > MAX_USERS_FILE_BYTES {
        return Err(UsersError::TooMany);
    }
    let (disk, temporary) = (io.disk(), path.with_added_extension("tmp"));
    match disk.remove(&temporary).await {
        Err(error) if error.kind != DiskErrorKind::NotFound => return Err(error.into()),
        Ok(()) | Err(_) => {}
    }
    let file = disk.open(&temporary, OpenOptions::CREATE_NEW).await?;
    file.write_all_at(vec![text.into()], 0).await?;
    file.sync_data().await?;
    disk.rename(&temporary, path).await?;
    if sierradb_io::mutant!(io, users_not_synced) {
        return Ok(());
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    Ok(disk.sync_dir(dir.unwrap_or(Path::new("."))).await?)
}
