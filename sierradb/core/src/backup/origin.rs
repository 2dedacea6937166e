//! The interface through which a backup reads the database that it copies.

use std::time::Duration;

use bytes::Bytes;
use sierradb_io::Io;
use uuid::Uuid;

use super::error::BackupError;
use crate::base::options::DatabaseOptions;

/// The source of a backup: a database, a cluster node, or a connection to either.
pub trait Origin {
    /// Returns a cut with every append that was acknowledged before this call.
    fn cut(&mut self) -> impl Future<Output = Result<Cut, BackupError>> + Send;

    /// Returns at least one committed frame after `place`. Content that was erased before this call is redacted.
    fn frames(
        &mut self,
        place: LogPlace,
    ) -> impl Future<Output = Result<Frames, BackupError>> + Send;

    /// Tells the origin that a backup durably holds everything up to `moment`.
    fn record_backup(&mut self, _moment: &Snapshot) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// The end of a snapshot. A backup copies each log up to its first event after the closed time, so appends go on while
/// the cut is taken, and the snapshot is a prefix of the order of all events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The event counts, which can include events after the closed time.
    pub snapshot: Snapshot,
    /// `None` if the origin cannot close a time, as with a failed disk. The counts are then consistent by themselves: with
    /// an event, they include all that were acknowledged before it was sent.
    pub closed: Option<Closed>,
}

/// Says up to when the counts of a [`Cut`] include every transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed {
    /// No further transaction can get an append time at or before this one, whatever the clocks do. It is at least the
    /// append time of every event that was acknowledged before the cut was requested.
    pub time_ns: u64,
    /// By the origin's wall clock, a millisecond since the Unix epoch at whose end no event after `time_ns` was stored
    /// or in flight.
    pub wall_ms: u64,
}

impl Cut {
    /// Takes a cut of an origin. `close` closes the newest append time after waiting for the appends in flight, and
    /// `count` counts the events.
    ///
    /// # Errors
    /// Fails if the first `close` or `count` does.
    pub async fn take<C: Future<Output = Result<u64, BackupError>>>(
        io: &Io,
        close: impl Fn() -> C,
        count: impl Future<Output = Result<Snapshot, BackupError>>,
    ) -> Result<Self, BackupError> {
        let wall_ms = io.clock().wall().0.saturating_sub(1);
        let mut closed = Closed { time_ns: close().await?, wall_ms };
        let snapshot = count.await?;
        // An idle database is complete up to the time of the snapshot, which is the time that users see.
        io.sleep(Duration::from_millis(1)).await;
        if close().await.is_ok_and(|time_ns| time_ns == closed.time_ns) {
            closed.wall_ms = snapshot.time_ms;
        }
        Ok(Self { snapshot, closed: Some(closed) })
    }
}

/// A snapshot of a database, given as one position in the log of every bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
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

impl Snapshot {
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
