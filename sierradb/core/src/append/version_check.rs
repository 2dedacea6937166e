//! Checks an expected stream version against the current one, and decides when a conflict may be reported.
//!
//! A rejection must not reveal an entry that may still be lost. A conflict with committed events is therefore reported
//! immediately, with the committed version. A conflict that depends on in-flight entries is held until they commit.
//! A cluster leader holds both kinds, because its committed version may be stale: it passes a `committed_next` of 0.

use sierradb_protocol::{CurrentVersion, ExpectedVersion};

/// The committed and in-flight versions of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    /// The next version, counting only committed entries.
    pub(crate) committed_next: u64,
    /// The next version, including entries in flight.
    pub(crate) next: u64,
    /// The last entry in flight that changed the stream, if any.
    pub(crate) in_flight: Option<u64>,
}

/// The result of checking an expected version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// The expectation is met.
    Met,
    /// The expectation is not met, regardless of the entries in flight.
    Refused { current: CurrentVersion },
    /// The expectation is not met, but this may be reported only after entry `index` commits.
    Held { current: CurrentVersion, index: u64 },
}

/// Checks `expected` against the stream's versions.
pub(crate) fn judge(expected: ExpectedVersion, standing: Standing) -> Judgement {
    let current = current(standing.next);
    if expected.is_met_by(current) {
        return Judgement::Met;
    }
    match standing.in_flight {
        None => Judgement::Refused { current },
        Some(_) if is_hopeless(expected, standing.committed_next) => {
            Judgement::Refused { current: self::current(standing.committed_next) }
        }
        Some(index) => Judgement::Held { current, index },
    }
}

/// Converts a stream's next version to the current version that replies report.
pub(crate) fn current(next_version: u64) -> CurrentVersion {
    next_version.checked_sub(1).map_or(CurrentVersion::Empty, CurrentVersion::Current)
}

/// Returns true if the stream's committed version is already past `expected`, so that no further event can satisfy it.
fn is_hopeless(expected: ExpectedVersion, committed_next: u64) -> bool {
    match expected {
        ExpectedVersion::Any | ExpectedVersion::Exists => false,
        ExpectedVersion::Empty => committed_next > 0,
        ExpectedVersion::Exact(version) => committed_next > version.saturating_add(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(committed_next: u64, next: u64) -> Standing {
        Standing { committed_next, next, in_flight: (next > committed_next).then_some(77) }
    }

    #[test]
    fn a_version_conflict_with_in_flight_entries_is_deferred_until_they_commit() {
        let held = judge(ExpectedVersion::Exact(2), standing(3, 5));
        assert_eq!(held, Judgement::Held { current: CurrentVersion::Current(4), index: 77 });
        let held = judge(ExpectedVersion::Empty, standing(0, 1));
        assert_eq!(held, Judgement::Held { current: CurrentVersion::Current(0), index: 77 });
    }

    #[test]
    fn a_committed_conflict_is_reported_immediately_with_the_committed_version() {
        let refused = judge(ExpectedVersion::Exact(1), standing(3, 5));
        assert_eq!(refused, Judgement::Refused { current: CurrentVersion::Current(2) });
        let refused = judge(ExpectedVersion::Exists, standing(0, 0));
        assert_eq!(refused, Judgement::Refused { current: CurrentVersion::Empty });
        let refused = judge(ExpectedVersion::Exact(9), standing(3, 3));
        assert_eq!(refused, Judgement::Refused { current: CurrentVersion::Current(2) });
    }

    #[test]
    fn in_flight_entries_can_satisfy_an_expected_version() {
        for expected in [ExpectedVersion::Any, ExpectedVersion::Exists, ExpectedVersion::Exact(4)] {
            assert_eq!(judge(expected, standing(0, 5)), Judgement::Met);
        }
    }
}
