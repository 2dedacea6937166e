//! The interface through which a backup reads the database that it copies.

use bytes::Bytes;
use uuid::Uuid;

use super::error::BackupError;
use crate::base::options::DatabaseOptions;

/// The source of a backup: a database, a cluster node, or a connection to either.
pub trait Origin {
    /// Returns a snapshot with every append that was acknowledged before this call. If it includes an event, it also
    /// includes all events that were acknowledged before that event was sent.
    fn moment(&mut self) -> impl Future<Output = Result<Moment, BackupError>> + Send;

    /// Returns at least one committed frame after `place`. Content that was erased before this call is redacted.
    fn frames(
        &mut self,
        place: LogPlace,
    ) -> impl Future<Output = Result<Frames, BackupError>> + Send;
}

/// A snapshot of a database, given as one position in the log of every bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moment {
    /// The id of the database.
    pub database: Uuid,
    /// The number of partitions in the database.
    pub partition_count: u16,
    /// The database's segment size.
    pub segment_size_bytes: u64,
    /// The size of the largest transaction that the database may contain.
    pub max_transaction_bytes: u64,
    /// The time of the snapshot by the database's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// How many events each bucket had, including those that the server writes for itself.
    pub events: Vec<u64>,
}

/// A position between two entries of a bucket's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPlace {
    /// The bucket that the log belongs to.
    pub bucket_id: u16,
    /// The segment number.
    pub segment: u64,
    /// The byte offset in the segment.
    pub offset: u64,
    /// The log index of the entry that follows this position.
    pub index: u64,
}

/// Consecutive, complete frames from one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frames {
    /// The number of the segment that contains the frames: the requested segment, or the next segment if the request
    /// was at a segment's end.
    pub segment: u64,
    /// The frames in their stored encoding.
    pub bytes: Bytes,
}

impl Moment {
    /// Returns the total number of events in all buckets.
    pub fn event_count(&self) -> u64 {
        self.events.iter().fold(0, |sum, events| sum.saturating_add(*events))
    }

    /// Returns default options with this snapshot's partition count, bucket count, segment size and transaction size
    /// limit.
    pub fn sizes(&self) -> DatabaseOptions {
        DatabaseOptions {
            partition_count: self.partition_count,
            bucket_count: u16::try_from(self.events.len()).unwrap_or(0),
            segment_size_bytes: self.segment_size_bytes,
            max_transaction_bytes: Some(self.max_transaction_bytes),
            ..DatabaseOptions::default()
        }
    }
}
