//! Local reads, which a client requests with `READONLY`, reuse a recent read index instead of asking for a new one.
//!
//! While any client wants them, each replica renews its read index several times a second. A replica that is cut off or
//! lags cannot do that, and its reads become linearizable again.
//!
//! # Invariants
//!
//! - A local read sees everything that was committed [`LOCAL_READ_AGE`] before it began.
//! - It sees everything that an earlier read of its bucket through this node has seen, even if another node answered
//!   that read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use sierradb::{PartitionId, ReadError};
use sierradb_io::{Mono, mutant, site};

use crate::base::limits::{LOCAL_READ_AGE, LOCAL_READ_RENEWAL};
use crate::node::handle::{Node, Shared};
use crate::replication::handle::ReplicaHandle;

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
    pub(super) fn confirm(&self, asked: Mono) {
        self.confirmed_ns.fetch_max(asked.0, Ordering::AcqRel);
    }

    fn bypass(&self, now: Mono) {
        self.bypassed_ns.fetch_max(now.0, Ordering::AcqRel);
    }

    /// Returns the time up to which the replica is complete, unless a reader may have seen more.
    fn complete_at(&self) -> Option<Mono> {
        let confirmed_ns = self.confirmed_ns.load(Ordering::Acquire);
        (confirmed_ns > self.bypassed_ns.load(Ordering::Acquire)).then_some(Mono(confirmed_ns))
    }
}

impl Node {
    /// Returns a handle whose reads ask no other node while the local replica is at most a second behind.
    #[must_use]
    pub fn with_local_reads(&self) -> Self {
        let local_reads = Some(Arc::new(self.shared.local_readers.add()));
        Self { shared: Arc::clone(&self.shared), local_reads }
    }

    /// Waits briefly for the replicas that lack a recent read index, so that the next reads can be local.
    pub async fn prepare_local_reads(&self) {
        let buckets = (0..self.shared.database.bucket_count()).filter(|it| self.serves(*it));
        let waits = join_all(buckets.map(|it| self.catch_up(PartitionId::new(it))));
        self.shared.io.timeout(LOCAL_READ_RENEWAL, waits).await;
    }

    /// Returns a handle whose reads are linearizable.
    #[must_use]
    pub fn without_local_reads(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), local_reads: None }
    }

    /// Waits until the local replica is current enough for a read through this handle. Fails if the replica is missing
    /// or lags, so that the caller can read from another node.
    pub(super) async fn catch_up(&self, partition: PartitionId) -> Result<(), ReadError> {
        if self.local_reads.is_some() && self.is_fresh(partition) {
            self.shared.io.mark(site!("read.local"));
            return Ok(());
        }
        self.shared.caught_up(partition, true).await
    }

    fn is_fresh(&self, partition: PartitionId) -> bool {
        let Shared { io, database, replicas, .. } = &*self.shared;
        let handle = replicas.active(partition.get() % database.bucket_count());
        let Some(complete_at) = handle.and_then(|it| it.freshness.complete_at()) else {
            return false;
        };
        let is_recent = io.clock().now().since(complete_at) < LOCAL_READ_AGE
            || mutant!(io, local_reads_never_expire);
        // A reader that has been told of later events expects to find them.
        is_recent && database.is_level(partition) && self.has_known_removals(partition)
    }
}

impl Shared {
    /// Records that a reader has seen another node's copy of a partition, which can be ahead of the local one.
    pub(super) fn record_remote_read(&self, partition: PartitionId) {
        if let Some(handle) = self.replicas.handle(partition.get() % self.database.bucket_count()) {
            handle.freshness.bypass(self.io.clock().now());
        }
    }

    /// Renews the read index of a replica whenever a client wants local reads, until the replica is retired.
    pub(crate) async fn keep_fresh(self: Arc<Self>, handle: Arc<ReplicaHandle>) {
        let renew = async {
            loop {
                self.local_readers.wait().await;
                let next = self.io.clock().now() + LOCAL_READ_RENEWAL;
                let partition = PartitionId::new(handle.log.bucket_id());
                // After a failure, the last read index expires.
                self.caught_up(partition, true).await.unwrap_or_default();
                self.io.clock().sleep_until(next).await;
            }
        };
        handle.retired.run_until_cancelled(renew).await;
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
