//! Limits the reads in flight to each peer, and the large replies to its reads.
//!
//! At most 512 reads are in flight to one peer, and 128 of them for one bucket. Buckets without a leader share another
//! 128.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sierradb_io::{Mono, NodeId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::large_replies::LARGE_REPLIES_PER_PEER;
use crate::base::knobs::{OPEN_READS_PER_BUCKET, OPEN_READS_PER_PEER};
use crate::base::lock;

/// The reads that share a limit. Each read counts for its bucket and for one of the next two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PermitPool {
    Bucket(u16),
    WithLeader,
    /// These reads usually keep their permits until they time out, so they must not take those of other reads.
    WithoutLeader,
    /// The peer's own reads that have large replies.
    LargeReplies,
    /// The coordinator's large replies to the peer. They do not wait for a slot, so reads that do would starve them.
    LargeBatches,
    /// This node's retries in a bucket that is busy with large replies.
    Retries(u16),
}

#[derive(Default)]
pub(crate) struct ReadPermits {
    pools: Mutex<BTreeMap<(NodeId, PermitPool), Arc<Semaphore>>>,
    /// The time at which the last large reply arrived for each bucket.
    last_large: Mutex<BTreeMap<u16, Mono>>,
}

impl ReadPermits {
    /// Waits until another read of a bucket may be sent to `peer`. The caller must apply a timeout.
    pub(crate) async fn acquire(
        &self,
        peer: NodeId,
        bucket_id: u16,
        has_leader: bool,
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        let of_bucket =
            self.semaphore(peer, PermitPool::Bucket(bucket_id)).acquire_owned().await.ok()?;
        let pool = if has_leader { PermitPool::WithLeader } else { PermitPool::WithoutLeader };
        Some([of_bucket, self.semaphore(peer, pool).acquire_owned().await.ok()?])
    }

    pub(super) fn record_large_reply(&self, bucket_id: u16, now: Mono) {
        lock(&self.last_large).insert(bucket_id, now);
    }

    pub(super) fn last_large_reply(&self, bucket_id: u16) -> Option<Mono> {
        lock(&self.last_large).get(&bucket_id).copied()
    }

    pub(crate) fn large_reply_slots(&self, peer: NodeId) -> Arc<Semaphore> {
        self.semaphore(peer, PermitPool::LargeReplies)
    }

    pub(crate) fn large_batch_slots(&self, peer: NodeId) -> Arc<Semaphore> {
        self.semaphore(peer, PermitPool::LargeBatches)
    }

    pub(super) fn retry_slots(&self, own: NodeId, bucket_id: u16) -> Arc<Semaphore> {
        self.semaphore(own, PermitPool::Retries(bucket_id))
    }

    fn semaphore(&self, peer: NodeId, pool: PermitPool) -> Arc<Semaphore> {
        let limit = match pool {
            PermitPool::LargeReplies | PermitPool::LargeBatches | PermitPool::Retries(_) => {
                LARGE_REPLIES_PER_PEER
            }
            PermitPool::WithLeader => OPEN_READS_PER_PEER.get(),
            PermitPool::Bucket(_) | PermitPool::WithoutLeader => OPEN_READS_PER_BUCKET.get(),
        };
        let mut pools = lock(&self.pools);
        Arc::clone(pools.entry((peer, pool)).or_insert_with(|| Arc::new(Semaphore::new(limit))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn buckets_without_a_leader_take_no_permits_from_the_others() {
        let permits = ReadPermits::default();
        let take_all = |buckets: std::ops::Range<u16>, has_leader| {
            let take = |it| permits.acquire(NodeId(1), it, has_leader).now_or_never();
            Vec::from_iter(buckets.cycle().take(2_000).filter_map(take))
        };
        let taken = [take_all(0..8, false), take_all(8..9, true), take_all(9..16, true)];
        assert_eq!(taken.map(|it| it.len()), [128, 128, 384]);
    }
}
