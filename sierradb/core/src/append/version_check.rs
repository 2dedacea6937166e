//! Checks an expected stream version against the current one, and decides when a conflict may be reported.
//!
//! A rejection must not reveal an entry that may still be lost. A conflict with committed events is therefore reported
//! immediately, with the committed version. A conflict that depends on in-flight entries is held until they commit.
//! A cluster leader holds both kinds, because its committed version may be stale: it passes a `committed_next` of 0.

use sierradb_protocol::{CurrentVersion, ExpectedVersion};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamVersions {
    /// The next version, counting only committed entries.
    pub(crate) committed_next: u64,
    /// The next version, including entries in flight.
    pub(crate) next: u64,
    /// The last entry in flight that changed the stream, if any.
    pub(crate) in_flight: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionCheck {
    /// The expectation is met.
    Met,
    /// The expectation is not met, regardless of the entries in flight.
    Refused { current: CurrentVersion },
    /// The expectation is not met, but this may be reported only after entry `index` commits.
    Held { current: CurrentVersion, index: u64 },
}

pub(crate) fn check_expected(expected: ExpectedVersion, standing: StreamVersions) -> VersionCheck {
    let current = current_version(standing.next);
    if expected.is_met_by(current) {
        return VersionCheck::Met;
    }
    match standing.in_flight {
        None => VersionCheck::Refused { current },
        Some(_) if is_unsatisfiable(expected, standing.committed_next) => {
            VersionCheck::Refused { current: self::current_version(standing.committed_next) }
        }
        Some(index) => VersionCheck::Held { current, index },
    }
}

pub(crate) fn current_version(next_version: u64) -> CurrentVersion {
    next_version.checked_sub(1).map_or(CurrentVersion::Empty, CurrentVersion::Current)
}

/// Returns true if the stream's committed version is already past `expected`, so that no further event can satisfy it.
fn is_unsatisfiable(expected: ExpectedVersion, committed_next: u64) -> bool {
    match expected {
        ExpectedVersion::Any | ExpectedVersion::Exists => false,
        ExpectedVersion::Empty => committed_next > 0,
        ExpectedVersion::Exact(version) => committed_next > version.saturating_add(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream_versions(committed_next: u64, next: u64) -> StreamVersions {
        StreamVersions { committed_next, next, in_flight: (next > committed_next).then_some(77) }
    }

    #[test]
    fn a_version_conflict_with_in_flight_entries_is_deferred_until_they_commit() {
        let held = check_expected(ExpectedVersion::Exact(2), stream_versions(3, 5));
        assert_eq!(held, VersionCheck::Held { current: CurrentVersion::Current(4), index: 77 });
        let held = check_expected(ExpectedVersion::Empty, stream_versions(0, 1));
        assert_eq!(held, VersionCheck::Held { current: CurrentVersion::Current(0), index: 77 });
    }

    #[test]
    fn a_committed_conflict_is_reported_immediately_with_the_committed_version() {
        let refused = check_expected(ExpectedVersion::Exact(1), stream_versions(3, 5));
        assert_eq!(refused, VersionCheck::Refused { current: CurrentVersion::Current(2) });
        let refused = check_expected(ExpectedVersion::Exists, stream_versions(0, 0));
        assert_eq!(refused, VersionCheck::Refused { current: CurrentVersion::Empty });
        let refused = check_expected(ExpectedVersion::Exact(9), stream_versions(3, 3));
        assert_eq!(refused, VersionCheck::Refused { current: CurrentVersion::Current(2) });
    }

    #[test]
    fn in_flight_entries_can_satisfy_an_expected_version() {
        for expected in [ExpectedVersion::Any, ExpectedVersion::Exists, ExpectedVersion::Exact(4)] {
            assert_eq!(check_expected(expected, stream_versions(0, 5)), VersionCheck::Met);
        }
    }
}
