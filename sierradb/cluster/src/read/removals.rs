//! Keeps a lagging replica from serving erased or trimmed events, and reads trimmed events on request.
//!
//! A replica can have all events of a partition and still lack the note (internal log record) that erases or trims one
//! of them. So before a request reads locally, it learns how many notes the bucket has committed. It then uses the
//! local replica only if that replica has all of those notes.

use std::sync::Arc;

use sierradb::internal::{Feature, Subject};
use sierradb::{EventVisitor, PartitionId, ReadError, ReadRange, Visited};

use super::{ReadMode, ReadRouter};
use crate::message::ReadRequest;

impl ReadRouter {
    pub(crate) fn has_applied_removals(&self, partition: PartitionId) -> bool {
        let database = &self.cx.database;
        let hidden = self.removal_partition(partition.get() % database.bucket_count());
        hidden.is_none_or(|hidden| database.is_caught_up(hidden))
    }

    pub(crate) async fn visit_with_trimmed(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        subject: &Subject,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let database = self.cx.database.with_trimmed();
        let stream = match subject {
            Subject::Stream(id) => Some(id),
            Subject::Partition => None,
        };
        let here = match (self.catch_up(mode, partition).await, stream) {
            (Ok(()), Some(id)) => database.visit_stream(partition, id, range, visitor).await,
            (Ok(()), None) => database.visit_partition(partition, range, visitor).await,
            (Err(error), _) => Err(error),
        };
        let Err(error) = here else { return here };
        let stream_id = stream.map(|id| id.to_bytes());
        let question =
            ReadRequest::WithTrimmed { partition: partition.get(), stream_id, range: range.into() };
        Ok(self.remote_events(partition, question, error).await?.show(visitor))
    }

    /// Returns true if erasure or trimming is enabled, so that a local event may already be removed on other nodes.
    /// Checking the local features is enough, because every node enables them before the first removal.
    pub(crate) fn is_removal_enabled(&self) -> bool {
        let features = self.cx.database.features();
        features.contains(Feature::Redaction) || features.contains(Feature::Trim)
    }

    /// Returns the hidden partition that stores the log records of a bucket's erasures and trims, or `None` if neither
    /// erasure nor trimming is enabled.
    pub(crate) fn removal_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        self.cx.database.hidden_partition(bucket_id).filter(|_| self.is_removal_enabled())
    }
}
