//! The comment in a users file that says which version of the shared users it is a copy of.
//!
//! The stamp has the version, event id and epoch of the newest note, and a digest of the users. The digest reveals
//! manual edits. The event id reveals that the log has lost the note, even if another note has the same version.

use std::fmt;

use uuid::Uuid;

const PREFIX: &str = "# Copy of the shared users (do not edit this line):";

/// A position in the internal `users` stream, which identifies one version of the cluster-wide users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of records in the internal `users` stream up to this position.
    pub(super) version: u64,
    /// The event id of the last log record at this position. `version` alone is ambiguous, because it can be reused
    /// after `sierradb recover`.
    pub(super) id: Uuid,
    /// A number that increases with each `ACL SHARE`, even if earlier log records were lost.
    pub(super) epoch: u64,
}

/// Identifies the version of the shared users that a users file was copied from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VersionStamp {
    pub(super) position: Position,
    /// The digest of the users as they were copied, which reveals later edits.
    pub(super) digest: u64,
}

impl VersionStamp {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.strip_prefix(PREFIX)?.split_whitespace().collect();
        let ["version", version, "note", id, "epoch", epoch, "digest", digest] = words[..] else {
            return None;
        };
        let version = version.parse().ok().filter(|version| *version > 0)?;
        let position = Position { version, id: id.parse().ok()?, epoch: epoch.parse().ok()? };
        Some(Self { position, digest: digest.parse().ok()? })
    }
}

impl fmt::Display for VersionStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position: Position { version, id, epoch }, digest } = self;
        write!(f, "{PREFIX} version {version} note {id} epoch {epoch} digest {digest}")
    }
}
