//! Gives a restored or recovered data directory the newest users that are known, so that no revoked access comes back.
//!
//! The logs of such a directory stay exact prefixes of the old ones. The users go into its files, and the server writes
//! them to the log at its first start.

use std::path::{Path, PathBuf};

use sierradb::backup::{AccessFile, AccessNotes};
use sierradb::repair::LOST_EVENT_NAME;
use sierradb_io::Io;
use sierradb_protocol::DEFAULT_USER;

use super::document::FILE_HEADER;
use super::file;
use super::login_record::{Need, has_nopass_default};
use super::notes::newest_lines;
use super::sources::FILE_NAME;
use super::stamp::VersionStamp;
use crate::base::users_error::UsersError;
use crate::data::marker_files::{USERS_CLOSED, USERS_NEW, USERS_OVERRIDDEN, USERS_RECOVERED};

/// Whom a restored server serves until `auth.password` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoredAccess {
    /// The stored users define `default`.
    AsStored,
    /// Only its own machine, and the stored users.
    LocalOnly,
    /// The backup does not record that a login is needed.
    Open,
}

impl RestoredAccess {
    pub(crate) fn of(notes: &AccessNotes) -> Self {
        match newest_lines(&notes.users).is_some_and(|it| it.contains_key(DEFAULT_USER)) {
            true if may_override_line(notes) => Self::LocalOnly,
            true => Self::AsStored,
            false if may_need_login(notes) => Self::LocalOnly,
            false => Self::Open,
        }
    }
}

/// Returns whether the backup records that a login is needed, or corruption may hide that record.
fn may_need_login(notes: &AccessNotes) -> bool {
    Need::of(&notes.features) > Need::Optional || is_damaged(notes)
}

/// Returns whether the stored `default` has `nopass`, although a login may have been required since.
fn may_override_line(notes: &AccessNotes) -> bool {
    newest_lines(&notes.users).is_some_and(|it| has_nopass_default(&it))
        && (Need::of(&notes.features) == Need::Overriding || is_damaged(notes))
}

fn is_damaged(notes: &AccessNotes) -> bool {
    let mut all = notes.users.iter().chain(&notes.features);
    notes.is_incomplete || all.any(|it| it.event_name == LOST_EVENT_NAME)
}

/// Returns the files that a restored directory needs for the access rules at the end of its backup.
pub(crate) fn restored_files(notes: &AccessNotes) -> Vec<AccessFile> {
    let lines = newest_lines(&notes.users).filter(|_| notes.has_later_users);
    let users = lines.map(|lines| {
        let lines = [FILE_HEADER].into_iter().chain(lines.values().map(String::as_str));
        lines.flat_map(|line| [line, "\n"]).collect::<String>()
    });
    vec![
        USERS_CLOSED.as_file(may_need_login(notes)),
        USERS_OVERRIDDEN
            .as_file(Need::of(&notes.features) == Need::Overriding || may_override_line(notes)),
        USERS_NEW.as_file(users.is_some()),
        AccessFile { name: FILE_NAME, text: users },
    ]
}

/// Gives `dir`, which is about to be recovered, the newest copy of the shared users among it and `others`. Its server then
/// compares that copy with the recovered log. Durable on return.
///
/// # Errors
/// Fails if a users file cannot be read or written.
pub(crate) async fn take_newest_users(
    io: &Io,
    dir: &Path,
    others: &[PathBuf],
) -> Result<(), UsersError> {
    let age = |text: &str| {
        let position = text.lines().find_map(VersionStamp::parse)?.position;
        Some((position.epoch, position.version))
    };
    let path = dir.join(FILE_NAME);
    if file::follow_links(io, &path).await? != path {
        return Ok(()); // this node does not share users
    }
    let own = file::read_if_present(io, &path).await?;
    let mut newest = own.clone();
    for other in others {
        let copy = file::read_if_present(io, &other.join(FILE_NAME)).await?;
        if copy.as_deref().and_then(age) > newest.as_deref().and_then(age) {
            newest = copy;
        }
    }
    USERS_RECOVERED.set(io, dir, true).await?;
    match newest.filter(|text| own.as_ref() != Some(text)) {
        Some(text) => file::replace(io, &path, own.as_deref(), text).await,
        None => Ok(()),
    }
}
