//! Looks up streams and partitions in the durable log, and bounds the log states that a reply may reflect.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::command::{FollowFrom, StreamSource};
use sierradb_protocol::limits::POSITION_MAX;
use sierradb_protocol::{NoSuchPartition, PartitionId, PartitionSelector, PartitionSet, StreamId};
use uuid::Uuid;

use super::to_usize;
use crate::history::SeenEvent;
use crate::oracle::disk_log::DiskLog;
use crate::oracle::removals::RemovalCounts;
use crate::oracle::trimmed::ReadChecker;
use crate::workload::checks::Oracle;
use crate::workload::keyspace::default_key;

pub(super) const NS_PER_MS: u64 = 1_000_000;

/// The fixed overhead of an event in the size of a reply.
const FIXED_BYTES: usize = 136;
/// The fixed overhead of a tag in the size of a reply.
const TAG_BYTES: usize = 4;

/// The number of events in each partition.
pub(super) type PartitionEnds = BTreeMap<u16, u64>;

/// A partition, or a stream in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) partition: u16,
    pub(super) stream: Option<Bytes>,
}

/// The streams or partitions to read, each with its start position. A position of `None` means `LATEST`.
pub(super) type StartPositions = Vec<(Source, Option<u64>)>;

/// The oldest and newest log states that a reply may reflect.
#[derive(Debug)]
pub(super) struct LogBounds {
    /// The lower bound for each partition. It covers all events that any client had seen when the request was sent, and
    /// earlier appends in the same pipeline.
    pub(super) floors: PartitionEnds,
    /// The upper bound for each partition: the end of the durable log, or the first event of a later append in the same
    /// pipeline.
    pub(super) ceilings: PartitionEnds,
    /// For each bucket, the number of erasure and trim records that had been acknowledged when the request was sent.
    pub(super) removals: RemovalCounts,
    /// Whether the reply must be complete, because no fault can have prevented the server from reading a stream or
    /// partition.
    pub(super) is_complete: bool,
}

impl LogBounds {
    /// Returns a checker for a read of the partition of `source` that allows for erased and trimmed events.
    pub(super) fn read_checker<'a>(
        &'a self,
        disk_log: &'a DiskLog,
        source: &Source,
    ) -> ReadChecker<'a> {
        ReadChecker { disk_log, floors: &self.removals, partition: source.partition, stream: None }
    }

    /// Returns the minimum and maximum number of events that `source` may have had when the request ran.
    pub(super) fn len_range(&self, world: &Oracle, source: &Source) -> (u64, u64) {
        (source.end(world, &self.floors), source.end(world, &self.ceilings))
    }
}

impl Source {
    pub(super) fn partition(partition: u16) -> Self {
        Self { partition, stream: None }
    }

    pub(super) fn stream(world: &Oracle, id: &StreamId, key: Option<Uuid>) -> Self {
        let key = key.or_else(|| world.keyspace.key_of_id(id.as_str()));
        let key = key.unwrap_or_else(|| default_key(id.as_bytes()));
        let partition = PartitionId::of_key(key, world.partitions).get();
        Self { partition, stream: Some(id.to_bytes()) }
    }

    /// Returns whether this partition has erased or trimmed events. Always false for a stream, because this client
    /// reads no streams that can be erased or trimmed.
    pub(super) fn has_removals(&self, world: &Oracle) -> bool {
        self.stream.is_none() && world.disk_log.borrow().removals.affects_partition(self.partition)
    }

    /// Returns the source's name in `FROM MAP` and in replies.
    pub(super) fn name(&self) -> Bytes {
        self.stream.clone().unwrap_or_else(|| self.partition.to_string().into())
    }

    pub(super) fn event_at(&self, world: &Oracle, position: u64) -> Option<SeenEvent> {
        let disk_log = world.disk_log.borrow();
        let id =
            disk_log.event_ids(self.partition, self.stream.as_ref()).get(to_usize(position))?;
        disk_log.events().get(id).cloned()
    }

    /// Returns how many events this stream or partition has if each partition is cut off at its length in `ends`.
    pub(super) fn end(&self, world: &Oracle, ends: &PartitionEnds) -> u64 {
        let (disk_log, end) =
            (world.disk_log.borrow(), ends.get(&self.partition).copied().unwrap_or(0));
        let is_before = |id: &u128| disk_log.events().get(id).is_some_and(|it| it.sequence < end);
        disk_log.event_ids(self.partition, self.stream.as_ref()).partition_point(is_before) as u64
    }

    /// Returns the version of `seen` in this stream or its sequence in this partition, or `None` if the event belongs
    /// elsewhere.
    pub(super) fn position(&self, seen: &SeenEvent) -> Option<u64> {
        match &self.stream {
            _ if seen.partition != self.partition => None,
            Some(stream) => (*stream == seen.stream).then_some(seen.version),
            None => Some(seen.sequence),
        }
    }
}

pub(super) fn observed_ends(world: &Oracle) -> PartitionEnds {
    world.ledger.borrow().partitions().collect()
}

/// Returns each partition's durable event count, as of the model's last read of the disks.
pub(super) fn durable_ends(world: &Oracle) -> PartitionEnds {
    world.disk_log.borrow().next_positions().sequences().clone()
}

/// Returns the size of an event as `network.reply_max_bytes` counts it.
pub(super) fn data_bytes(seen: &SeenEvent) -> u64 {
    let parts = [&seen.stream, &seen.name, &seen.metadata, &seen.payload];
    let tags: usize = seen.tags.iter().map(|tag| TAG_BYTES + tag.len()).sum();
    parts.iter().fold(FIXED_BYTES + tags, |sum, part| sum + part.len()) as u64
}

pub(super) fn stream_starts(
    world: &Oracle,
    sources: &[StreamSource],
    from: &FollowFrom<StreamId>,
) -> StartPositions {
    let starts = from.stream_starts(sources).map(|(it, start)| {
        (Source::stream(world, &it.stream_id, it.partition_key), start.map(clamp_position))
    });
    starts.collect()
}

pub(super) fn partition_starts(
    world: &Oracle,
    partitions: &PartitionSet,
    from: &FollowFrom<PartitionSelector>,
) -> Result<StartPositions, NoSuchPartition> {
    let starts = from.partition_starts(partitions, world.partitions)?.into_iter();
    Ok(starts.map(|(it, start)| (Source::partition(it.get()), start.map(clamp_position))).collect())
}

pub(super) fn clamp_position(position: u64) -> u64 {
    position.min(POSITION_MAX)
}
