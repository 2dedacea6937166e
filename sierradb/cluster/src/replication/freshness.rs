//! Tracks whether a replica is current enough for [local reads](crate::read::local).

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::Mono;

/// The times that decide whether a replica may serve local reads.
#[derive(Default)]
pub(crate) struct Freshness {
    /// The replica has applied everything that was committed at this time.
    confirmed_ns: AtomicU64,
    /// The last time at which another node answered a read of the bucket.
    bypassed_ns: AtomicU64,
}

impl Freshness {
    /// Records that the replica has applied a read index that was requested at `asked`.
    pub(crate) fn confirm(&self, asked: Mono) {
        self.confirmed_ns.fetch_max(asked.0, Ordering::AcqRel);
    }

    pub(crate) fn bypass(&self, now: Mono) {
        self.bypassed_ns.fetch_max(now.0, Ordering::AcqRel);
    }

    /// Returns the time up to which the replica is complete, unless a reader may have seen more.
    pub(crate) fn complete_at(&self) -> Option<Mono> {
        let confirmed_ns = self.confirmed_ns.load(Ordering::Acquire);
        (confirmed_ns > self.bypassed_ns.load(Ordering::Acquire)).then_some(Mono(confirmed_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_read_suspends_local_reads_until_a_later_read_index() {
        let freshness = Freshness::default();
        assert_eq!(freshness.complete_at(), None);
        freshness.confirm(Mono(5));
        assert_eq!(freshness.complete_at(), Some(Mono(5)));
        freshness.bypass(Mono(7));
        freshness.confirm(Mono(7));
        assert_eq!(freshness.complete_at(), None);
        freshness.confirm(Mono(8));
        assert_eq!(freshness.complete_at(), Some(Mono(8)));
    }
}
