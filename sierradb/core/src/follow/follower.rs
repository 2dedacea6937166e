//! Delivers the events of a subscription one at a time.

use std::collections::VecDeque;

use sierradb_protocol::{PartitionId, StreamId};
use uuid::Uuid;

use crate::base::error::ReadError;
use crate::base::event::{EventBatch, EventRecord, ReadRange};
use crate::base::features::Feature;
use crate::base::id::default_partition_key;
use crate::follow::{Source, Sources, Subject};
use crate::store::database::Database;
use crate::store::engine::Engine;

const BATCH_EVENTS: usize = 256;

/// A subscription to a stream or to all partitions. It delivers stored events, then each new one as soon as it is
/// durable.
///
/// The events of each stream or partition arrive in order and without duplicates. The only gaps are trimmed events,
/// which [`Follower::next`] reports. At most one batch is buffered, so a slow reader continues from disk.
#[derive(Debug)]
pub struct Follower {
    database: Database,
    sources: Sources,
    ready: VecDeque<EventRecord>,
}

impl Database {
    /// Follows a stream from `version` on, inclusive. `partition_key` is the one that its events were appended with.
    /// The stream's default key and the hash of its whole id both stand for whatever key it has or gets.
    pub fn follow_stream(
        &self,
        stream_id: StreamId,
        partition_key: Uuid,
        version: u64,
    ) -> Follower {
        let partition = self.partition_of_key(partition_key);
        let name = stream_id.as_bytes();
        let defaults = [default_partition_key(name), self.key_rule().key_of(name)];
        let source = match defaults.contains(&partition_key) {
            true => Source::without_key(&Engine(self.clone()), stream_id, version),
            false => Source::new(partition, Subject::Stream(stream_id), version),
        };
        Follower::new(self, vec![source])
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
    /// After [`ReadError::PassedTrimmed`], the next call continues without the trimmed events.
    pub async fn next(&mut self) -> Result<EventRecord, ReadError> {
        let feed = self.database.watch_all();
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            if self.sources.needs_place(&feed) {
                let ids = Engine(self.database.clone()).ids();
                let failed = self.sources.place(&ids, &feed, |it| it.needs_place(&feed)).await;
                failed.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))?;
            }
            let Some(turn) = self.sources.next_turn(&feed) else {
                if let Some(error) = self.sources.take_error() {
                    return Err(error);
                }
                tokio::select! {
                    biased; // deliver the remaining events before reporting the close
                    () = self.sources.changed(&feed) => continue,
                    () = self.database.wait_closed() => return Err(ReadError::Closed),
                }
            };
            let (partition_id, start) = (turn.source().partition.get(), turn.source().next);
            match read_batch(&self.database, turn.source()).await {
                Ok((batch, next)) => {
                    turn.passed(next, batch.has_more);
                    let count = next - start - batch.events.len() as u64;
                    self.ready = batch.events.into();
                    if count > 0 {
                        return Err(ReadError::PassedTrimmed { partition_id, count });
                    }
                }
                Err(error) => turn.failed(error),
            }
        }
    }
}

/// Returns the next events of `source`, and the position after them and after any trimmed events at its end.
async fn read_batch(database: &Database, source: &Source) -> Result<(EventBatch, u64), ReadError> {
    let Source { partition, subject, next, .. } = source;
    // Look up the end first, because an event that is appended after the read must not count as trimmed.
    let last = match subject {
        _ if !database.store.feed.features().contains(Feature::Trim) => Ok(None),
        Subject::Stream(id) => database.stream_version(*partition, id).await,
        Subject::Partition => database.partition_sequence(*partition),
    };
    let range = ReadRange::from(*next, BATCH_EVENTS);
    let batch = match subject {
        Subject::Stream(id) => database.read_stream(*partition, id, range).await,
        Subject::Partition => database.read_partition(*partition, range).await,
    }?;
    // If corruption hides the end, a later read reports it.
    let end = last.ok().flatten().filter(|_| !batch.has_more).map_or(0, |last| last + 1);
    let next = source.next_after(&batch).max(end);
    Ok((batch, next))
}
