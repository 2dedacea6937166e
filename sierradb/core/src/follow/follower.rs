//! Delivers the events of a subscription one at a time.

use std::collections::VecDeque;

use sierradb_protocol::{PartitionId, StreamId};
use uuid::Uuid;

use crate::base::error::ReadError;
use crate::base::event::{EventRecord, ReadRange};
use crate::follow::{Source, Sources, Subject};
use crate::store::database::Database;

const BATCH_EVENTS: usize = 256;

/// A subscription to a stream or to all partitions. It delivers stored events, then each new one as soon as it is
/// durable.
///
/// The events of each stream or partition arrive in order and without duplicates. The only gaps are trimmed events. At
/// most one batch is buffered, so a slow reader continues from disk.
#[derive(Debug)]
pub struct Follower {
    database: Database,
    sources: Sources,
    ready: VecDeque<EventRecord>,
}

impl Database {
    /// Follows a stream from `version` on, inclusive. `partition_key` is the one that its events were appended with.
    pub fn follow_stream(
        &self,
        stream_id: StreamId,
        partition_key: Uuid,
        version: u64,
    ) -> Follower {
        let partition = self.partition_of_key(partition_key);
        Follower::new(self, vec![Source::new(partition, Subject::Stream(stream_id), version)])
    }

    /// Follows all partitions, each from the sequence `start(partition)`, inclusive. A projection can resume by saving
    /// the next sequence of each partition.
    pub fn follow_all(&self, start: impl Fn(PartitionId) -> u64) -> Follower {
        let partitions = (0..self.partition_count()).map(PartitionId::new);
        let source = |partition| Source::new(partition, Subject::Partition, start(partition));
        Follower::new(self, partitions.map(source).collect())
    }
}

impl Follower {
    fn new(database: &Database, sources: Vec<Source>) -> Self {
        let (database, sources) = (database.clone(), Sources::new(sources));
        Self { database, sources, ready: VecDeque::new() }
    }

    /// Waits for the next event. Cancel-safe.
    ///
    /// # Errors
    /// Fails with [`ReadError`] after all readable events have been delivered. Calling it again retries the read.
    pub async fn next(&mut self) -> Result<EventRecord, ReadError> {
        let feed = self.database.watch_all();
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let Some(turn) = self.sources.next_turn(&feed) else {
                if let Some(error) = self.sources.take_error() {
                    return Err(error);
                }
                let sources = &self.sources;
                tokio::select! {
                    biased; // deliver the remaining events before reporting the close
                    () = feed.until(|feed| sources.is_behind(|it| feed.watermark(it))) => continue,
                    () = self.database.wait_closed() => return Err(ReadError::Closed),
                }
            };
            let Source { partition, subject, next, .. } = turn.source();
            let range = ReadRange::from(*next, BATCH_EVENTS);
            let read = match subject {
                Subject::Stream(id) => self.database.read_stream(*partition, id, range).await,
                Subject::Partition => self.database.read_partition(*partition, range).await,
            };
            match read {
                Ok(batch) => {
                    turn.delivered(&batch);
                    self.ready = batch.events.into();
                }
                Err(error) => turn.failed(error),
            }
        }
    }
}
