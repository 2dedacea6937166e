//! The process's limit on open files and connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What systems accept that say "no limit" and mean another.
const OFTEN_ACCEPTED: u64 = 10_240;

/// Allows this process as many open files and connections as its user may allow it, and returns that number; [`u64::MAX`]
/// without a limit. What shells and service managers give at first is often far less, for the sake of old programs.
pub fn raise_open_files_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    for wanted in [limit.maximum, Some(OFTEN_ACCEPTED)] {
        let is_more = wanted.unwrap_or(u64::MAX) > limit.current.unwrap_or(u64::MAX);
        let wanted = Rlimit { current: wanted, maximum: limit.maximum };
        if is_more && setrlimit(Resource::Nofile, wanted).is_ok() {
            break;
        }
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
