//! Limits the reads in flight to each peer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use sierradb_io::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::knobs::{OPEN_READS_PER_BUCKET, OPEN_READS_PER_PEER};

/// The reads that share a limit. Each read counts for its bucket and for one of the other two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    Bucket(u16),
    WithLeader,
    /// These reads usually keep their permits until they time out, so they must not take those of other reads.
    WithoutLeader,
}

#[derive(Default)]
pub(crate) struct ReadPermits(Mutex<BTreeMap<(NodeId, Pool), Arc<Semaphore>>>);

impl ReadPermits {
    /// Waits until another read of a bucket may be sent to `peer`. The caller must apply a timeout.
    pub(crate) async fn acquire(
        &self,
        peer: NodeId,
        bucket_id: u16,
        has_leader: bool,
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        let of_bucket = self.semaphore(peer, Pool::Bucket(bucket_id)).acquire_owned().await.ok()?;
        let pool = if has_leader { Pool::WithLeader } else { Pool::WithoutLeader };
        Some([of_bucket, self.semaphore(peer, pool).acquire_owned().await.ok()?])
    }

    fn semaphore(&self, peer: NodeId, pool: Pool) -> Arc<Semaphore> {
        let limit = match pool {
            Pool::WithLeader => OPEN_READS_PER_PEER.get(),
            Pool::Bucket(_) | Pool::WithoutLeader => OPEN_READS_PER_BUCKET.get(),
        };
        let mut pools = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
