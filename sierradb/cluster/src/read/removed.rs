//! Keeps a lagging replica from serving erased or trimmed events, and reads trimmed events on request.
//!
//! A replica can have all events of a partition and still lack the note (internal log record) that erases or trims one
//! of them. So before a request reads locally, it learns how many notes the bucket has committed. It then uses the
//! local replica only if that replica has all of those notes.

use sierradb::{EventVisitor, Feature, PartitionId, ReadError, ReadRange, Subject, Visited};
use sierradb_io::mutant;

use crate::message::read::Question;
use crate::node::handle::{Node, Shared};

impl Node {
    /// Fetches and remembers how many notes (internal log records, including erasures and trims) a bucket has
    /// committed. Does nothing unless erasure or trimming is enabled.
    ///
    /// # Errors
    /// Fails if no replica can serve the read.
    pub async fn learn_removals(&self, bucket_id: u16) -> Result<(), ReadError> {
        if let Some(hidden) = self.shared.removal_partition(bucket_id)
            && let Some(last) = Box::pin(self.partition_sequence(hidden)).await?
        {
            self.shared.database.note_watermark(hidden, last + 1);
        }
        Ok(())
    }

    /// Returns true if the local replica of a partition has applied every erasure and trim that was committed as of the
    /// last [`Self::learn_removals`] call.
    #[must_use]
    pub fn has_known_removals(&self, partition: PartitionId) -> bool {
        let database = &self.shared.database;
        let hidden = self.shared.removal_partition(partition.get() % database.bucket_count());
        hidden.is_none_or(|hidden| database.is_level(hidden))
    }

    /// Like [`Self::visit_stream`] or [`Self::visit_partition`], but includes trimmed events.
    ///
    /// # Errors
    /// Fails if no node can serve the read.
    pub async fn visit_with_trimmed(
        &self,
        partition: PartitionId,
        subject: &Subject,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let (shared, database) = (&self.shared, self.shared.database.with_trimmed());
        let stream = match subject {
            Subject::Stream(id) => Some(id),
            Subject::Partition => None,
        };
        let here = match (self.catch_up(partition).await, stream) {
            (Ok(()), Some(id)) => database.visit_stream(partition, id, range, visitor).await,
            (Ok(()), None) => database.visit_partition(partition, range, visitor).await,
            (Err(error), _) => Err(error),
        };
        let Err(error) = here else { return here };
        let stream_id = stream.map(|id| id.to_bytes());
        let question =
            Question::WithTrimmed { partition: partition.get(), stream_id, range: range.into() };
        Ok(shared.ask(partition, question, error).await?.show(visitor))
    }
}

impl Shared {
    /// Returns true if erasure or trimming is enabled, so that a local event may already be removed on other nodes.
    /// Checking the local features is enough, because every node enables them before the first removal.
    pub(crate) fn checks_removals(&self) -> bool {
        let features = self.database.features();
        (features.contains(Feature::Redaction) || features.contains(Feature::Trim))
            && !mutant!(self.io, stale_replica_serves_erased)
    }

    /// Returns the hidden partition that stores the log records of a bucket's erasures and trims, or `None` if neither
    /// erasure nor trimming is enabled.
    fn removal_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        self.database.hidden_partition(bucket_id).filter(|_| self.checks_removals())
    }
}
