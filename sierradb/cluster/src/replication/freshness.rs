//! Tracks whether a replica is current enough for [local reads](crate::read::local).

use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::Mono;

/// The times that decide whether a replica may serve local reads.
#[derive(Default)]
pub(crate) struct Freshness {
    /// The replica has applied everything that was committed at this time.
    confirmed_ns: AtomicU64,
    /// The last time at which another node answered a read of the bucket.
    remote_read_ns: AtomicU64,
}

impl Freshness {
    /// Records that the replica has applied a read index that was requested at `asked`.
    pub(crate) fn record_read_index(&self, asked: Mono) {
        self.confirmed_ns.fetch_max(asked.0, Ordering::AcqRel);
    }

    pub(crate) fn record_remote_read(&self, now: Mono) {
        self.remote_read_ns.fetch_max(now.0, Ordering::AcqRel);
    }

    /// Returns the time up to which the replica is complete, unless a reader may have seen more.
    pub(crate) fn current_as_of(&self) -> Option<Mono> {
        let confirmed_ns = self.confirmed_ns.load(Ordering::Acquire);
        (confirmed_ns > self.remote_read_ns.load(Ordering::Acquire)).then_some(Mono(confirmed_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_read_suspends_local_reads_until_a_later_read_index() {
        let freshness = Freshness::default();
        assert_eq!(freshness.current_as_of(), None);
        freshness.record_read_index(Mono(5));
        assert_eq!(freshness.current_as_of(), Some(Mono(5)));
        freshness.record_remote_read(Mono(7));
        freshness.record_read_index(Mono(7));
        assert_eq!(freshness.current_as_of(), None);
        freshness.record_read_index(Mono(8));
        assert_eq!(freshness.current_as_of(), Some(Mono(8)));
    }
}
