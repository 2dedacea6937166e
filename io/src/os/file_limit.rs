//! The process's limit on open files and connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit on open files to try if the system reports an unlimited hard limit but refuses an unlimited soft
/// limit.
const FALLBACK_SOFT_LIMIT: u64 = 10_240;

/// Raises the soft limit on open files to the hard limit. Returns the resulting limit, or [`u64::MAX`] if there is
/// none. Shells and service managers often set a far lower soft limit, for compatibility with old programs.
pub fn raise_open_files_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    for wanted in [limit.maximum, Some(FALLBACK_SOFT_LIMIT)] {
        let is_more = wanted.unwrap_or(u64::MAX) > limit.current.unwrap_or(u64::MAX);
        let wanted = Rlimit { current: wanted, maximum: limit.maximum };
        if is_more && setrlimit(Resource::Nofile, wanted).is_ok() {
            break;
        }
    }
    open_files_limit()
}

/// Returns the soft limit on open files, or [`u64::MAX`] if there is none.
pub(super) fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
