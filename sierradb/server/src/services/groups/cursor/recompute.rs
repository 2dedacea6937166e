//! Checks in simulation that a cursor's lease and failures agree with its position.

use sierradb_io::Mono;

use super::{Cursor, Position};

impl Cursor {
    /// Checks a cursor whose lease was removed if it was overdue at `now`.
    pub(in crate::services::groups) fn check_invariants(&self, now: Mono, claimed_ms: u64) {
        let Position { next, failures, failed_end, has_failed_alone, .. } = self.position;
        assert_eq!(failures > 0, next < failed_end, "recomputed failed batch: {self:?}");
        // Only the first failure of an event can be shared with other events.
        let possible = if has_failed_alone { 1..=u32::MAX } else { 0..=1 };
        assert!(possible.contains(&failures), "recomputed failures: {self:?}");
        let Some(lease) = &self.lease else { return };
        assert!(!self.is_busy, "recomputed reservation of a leased partition: {self:?}");
        assert!(lease.duration_ms <= claimed_ms, "recomputed claim of {claimed_ms} ms: {self:?}");
        assert!(
            now.since(Mono(lease.began)).as_millis() < lease.duration_ms.into(),
            "recomputed expiry at {now:?}: {self:?}"
        );
        // A retry delivers only events that the main track has passed.
        assert_eq!(
            lease.batch.retry.is_some(),
            lease.batch.end <= next
                && (lease.batch.retry.is_some() || lease.skipped_end < lease.batch.end),
            "recomputed track: {self:?}"
        );
    }
}
