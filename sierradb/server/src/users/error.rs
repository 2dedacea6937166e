//! The error of reading and changing users.

use std::path::PathBuf;

use sierradb_io::DiskError;

use crate::limits::{MAX_USERS, MAX_USERS_FILE_BYTES};

/// Why users cannot be read, or not changed.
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
    #[error("{path} is missing: restore it, or send ACL SAVE to write the users of this server into it", path = path.display())]
    Missing { path: PathBuf },
    #[error("another process is changing {path}; retry", path = path.display())]
    Busy { path: PathBuf },
}

impl UsersError {
    pub(super) fn refused(cause: impl Into<String>) -> Self {
        Self::Refused { cause: cause.into() }
    }
}
