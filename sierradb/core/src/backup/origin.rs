//! The interface through which a backup reads the database that it copies.

use bytes::Bytes;
use uuid::Uuid;

use super::error::BackupError;
use crate::base::options::DatabaseOptions;

/// A database, a node of a cluster, or a connection to either.
pub trait Origin {
    /// A moment that has all that was answered before this call, and no event without those that were answered before it
    /// was sent.
    fn moment(&mut self) -> impl Future<Output = Result<Moment, BackupError>> + Send;

    /// Committed frames behind `place`, at least one. They lack all content that was erased before this call.
    fn frames(
        &mut self,
        place: LogPlace,
    ) -> impl Future<Output = Result<Frames, BackupError>> + Send;
}

/// One position in the log of every bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moment {
    /// Names the database.
    pub database: Uuid,
    /// Its partitions.
    pub partition_count: u16,
    /// The size of its segments.
    pub segment_size_bytes: u64,
    /// The largest transaction that it may hold.
    pub max_transaction_bytes: u64,
    /// When, by its clock, in ms since 1970.
    pub time_ms: u64,
    /// How many events each bucket had, including those that the server writes for itself.
    pub events: Vec<u64>,
}

/// Where an entry of a log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPlace {
    /// Of which bucket.
    pub bucket_id: u16,
    /// In which segment.
    pub segment: u64,
    /// At which byte.
    pub offset: u64,
    /// Log index of the entry behind it.
    pub index: u64,
}

/// Whole frames that lie one behind the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frames {
    /// The segment that was asked for, or the next one if they begin it.
    pub segment: u64,
    /// As they are stored.
    pub bytes: Bytes,
}

impl Moment {
    /// Events of all buckets.
    pub fn event_count(&self) -> u64 {
        self.events.iter().fold(0, |sum, events| sum.saturating_add(*events))
    }

    /// Options that a database like this one is opened with.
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
