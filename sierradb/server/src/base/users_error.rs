//! Errors from loading or changing users.

use std::path::PathBuf;

use sierradb_io::DiskError;
use sierradb_protocol::Refusal;

use crate::base::limits::{MAX_USERS, MAX_USERS_FILE_BYTES};

/// An error while reading or changing users.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum UsersError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("invalid user definition in {origin}, line {line}: {cause}")]
    Line { origin: String, line: usize, cause: String },
    #[error("{path} is not UTF-8; save it as UTF-8, not as UTF-16 or Latin-1", path = path.display())]
    NotText { path: PathBuf },
    #[error("{path} is empty, possibly after a failed copy; restore it, or add a comment line (#) if there are no users yet", path = path.display())]
    Empty { path: PathBuf },
    #[error("too many users: the limit is {MAX_USERS} users and {MAX_USERS_FILE_BYTES} bytes")]
    TooMany,
    #[error("{cause}")]
    Refused { cause: String },
    #[error(
        "this server used to restrict clients without a login, but neither {path} nor auth.users defines the default user any more, so anyone would get full access. Restore the users, or set auth.password. To open the server on purpose, add this line to that file: user default on nopass ~* +@all", path = path.display()
    )]
    Vanished { path: PathBuf },
    #[error(
        "this database needs a login, but neither auth.password (SIERRA_AUTH_PASSWORD) nor tls.client_ca_file is set, so anyone could read its events. Set the one that it had, or define the default user in {path} or auth.users. To open the server on purpose, add this line to that file: user default on nopass ~* +@all", path = path.display()
    )]
    LoginForgotten { path: PathBuf },
    #[error(
        "this database needs a login, but neither auth.password (SIERRA_AUTH_PASSWORD) nor tls.client_ca_file is set. The line that gives the default user nopass does not open it, because it has had one of these settings despite such a line. Set the one that it had. To open the server on purpose, delete {marker}, start the server, and send ACL SETUSER default nopass from its machine", marker = marker.display()
    )]
    NopassOverridden { marker: PathBuf },
    #[error("{path} is missing: restore it, or send ACL SAVE to write the users of this server into it", path = path.display())]
    Missing { path: PathBuf },
    #[error("another process is changing {path}; retry", path = path.display())]
    Busy { path: PathBuf },
    #[error(
        "the log has lost changes of the shared users; run ACL SHARE on a node whose users are correct"
    )]
    Stranded,
    #[error("{path} is a copy of older shared users, and would undo the changes since then; send ACL SAVE, then repeat your edits", path = path.display())]
    Outdated { path: PathBuf },
    #[error(
        "this node does not share users, because auth.users_file is set or users.acl is a symbolic link; copy that file to users.acl in the data directory, remove the setting and restart"
    )]
    External,
    #[error("other nodes kept changing the users; retry")]
    Contended,
    #[error("the users in the log are incomplete or corrupt, and {path} is missing; put the users into that file", path = path.display())]
    Unreadable { path: PathBuf },
}

impl UsersError {
    pub(crate) fn refused(cause: impl Into<String>) -> Self {
        Self::Refused { cause: cause.into() }
    }
}

/// The reason why a change to the users failed or could not be confirmed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// The change was rejected, and the users are unchanged.
    #[error(transparent)]
    Users(#[from] UsersError),
    /// The bucket log that stores the shared users could not be read or written.
    #[error(transparent)]
    Log(#[from] Refusal),
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Users(error) => Self::UsersUnchanged { cause: error.to_string() },
            ChangeError::Log(refusal) => refusal,
        }
    }
}
