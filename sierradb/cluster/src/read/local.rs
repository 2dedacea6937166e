//! Local reads, which a client requests with `READONLY`, reuse a recent read index instead of asking for a new one.
//!
//! While any client wants them, each replica renews its read index several times a second. A replica that is cut off or
//! lags cannot do that, and its reads become linearizable again.
//!
//! The read index is renewed every 300 ms. A heartbeat would not be enough, because a replica can hear its leader and
//! still be hours behind.
//!
//! # Invariants
//!
//! - A local read sees everything that was committed [`LOCAL_READ_AGE`] before it began.
//! - It sees everything that an earlier read of its bucket through this node has seen, even if another node answered
//!   that read.

use std::sync::Arc;

use sierradb::{PartitionId, ReadError};
use sierradb_io::site;

use super::ReadRouter;
use crate::base::NodeContext;
use crate::base::limits::{LOCAL_READ_AGE, LOCAL_READ_RENEWAL};
use crate::replication::ReplicaHandle;

/// How current the result of a read must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Linearizable,
    Local,
}

impl ReadRouter {
    /// Waits until the local replica is current enough for a read in this `mode`. Fails if the replica is missing
    /// or lags, so that the caller can read from another node.
    pub(crate) async fn catch_up(
        &self,
        mode: ReadMode,
        partition: PartitionId,
    ) -> Result<(), ReadError> {
        if mode == ReadMode::Local && self.is_replica_fresh(partition) {
            self.cx.io.mark(site!("read.local"));
            return Ok(());
        }
        self.await_read_index(partition, true).await
    }

    fn is_replica_fresh(&self, partition: PartitionId) -> bool {
        let NodeContext { io, database, .. } = &*self.cx;
        let handle = self.replicas.active(partition.get() % database.bucket_count());
        let Some(complete_at) = handle.and_then(|it| it.freshness.current_as_of()) else {
            return false;
        };
        let is_recent = io.clock().now().since(complete_at) < LOCAL_READ_AGE;
        // A reader that has been told of later events expects to find them.
        is_recent && database.is_caught_up(partition) && self.has_applied_removals(partition)
    }

    /// Records that a reader has seen another node's copy of a partition, which can be ahead of the local one.
    pub(super) fn record_remote_read(&self, partition: PartitionId) {
        if let Some(handle) =
            self.replicas.handle(partition.get() % self.cx.database.bucket_count())
        {
            handle.freshness.record_remote_read(self.cx.io.clock().now());
        }
    }

    /// Renews the read index of a replica whenever a client wants local reads, until the replica is retired.
    pub(crate) async fn renew_read_index(self: Arc<Self>, handle: Arc<ReplicaHandle>) {
        let renew = async {
            loop {
                self.local_readers.wait_for_reader().await;
                let next = self.cx.io.clock().now() + LOCAL_READ_RENEWAL;
                let partition = PartitionId::new(handle.log.bucket_id());
                // After a failure, the last read index expires.
                self.await_read_index(partition, true).await.unwrap_or_default();
                self.cx.io.clock().sleep_until(next).await;
            }
        };
        handle.retired.run_until_cancelled(renew).await;
    }
}
