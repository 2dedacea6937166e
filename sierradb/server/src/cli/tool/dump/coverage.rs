//! Checks that a dump has exactly the versions of each stream that follow the trim which it has printed.
//!
//! A trim during the dump does no harm if its events were already printed, and one that was undone can have left a gap.
//!
//! The check needs no memory per stream. A range of versions counts as the hash of its end minus the hash of its start,
//! so adjacent ranges add up to their union. Printed trims and events are added, and each stream's range is subtracted.

use std::collections::BTreeMap;

use sierradb_protocol::reply::{Event, StreamInfo, TaggedBatch};
use sierradb_protocol::{PartitionId, PartitionSelector, StreamId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{BoundedSource, DumpError, PAGE_EVENTS, Source};
use crate::data::resp_client::RespClient;

/// The streams in which a repair collects lost events of unknown streams. Any of their versions can be trimmed.
const LOST_PREFIX: &[u8] = b"sierradb.lost.";

/// The difference between the printed and the expected versions.
#[derive(Default)]
pub(super) struct Coverage {
    difference: u64,
    /// The sequence at which the dump ends in each partition.
    next_sequences: BTreeMap<PartitionId, u64>,
    /// The version at which the dump of a single stream ends.
    next_version: Option<u64>,
}

impl Coverage {
    pub(super) fn set_ends(&mut self, parts: &[BoundedSource], partitions: u16) {
        for BoundedSource { source, last } in parts {
            match source {
                Source::Stream(..) => self.next_version = Some(last + 1),
                Source::Partition(PartitionSelector::Id(id)) => self.extend_to(*id, *last),
                Source::Partition(PartitionSelector::Key(key)) => {
                    self.extend_to(PartitionId::of_key(*key, partitions), *last);
                }
            }
        }
    }

    pub(super) fn add_trimmed(&mut self, stream: &StreamInfo, first_version: u64) {
        let hash = hash_range(stream.partition_id, &stream.stream_id, 0, first_version);
        self.difference = self.difference.wrapping_add(hash);
    }

    pub(super) fn add_printed(&mut self, event: &Event) {
        // An ordered dump can go beyond the ends that it has looked up.
        self.extend_to(event.partition_id, event.partition_sequence);
        let version = event.stream_version;
        let hash = hash_range(event.partition_id, &event.stream_id, version, version + 1);
        self.difference = self.difference.wrapping_add(hash);
    }

    /// Subtracts the versions of `stream` up to the end of the dump.
    pub(super) async fn subtract_expected(
        &mut self,
        peer: &mut RespClient,
        stream: &StreamInfo,
    ) -> Result<(), DumpError> {
        let next = match self.next_version {
            Some(next) => next,
            None => self.find_next_version(peer, stream).await?,
        };
        let hash = hash_range(stream.partition_id, &stream.stream_id, 0, next);
        self.difference = self.difference.wrapping_sub(hash);
        Ok(())
    }

    pub(super) fn is_exact(&self) -> bool {
        self.difference == 0
    }

    fn extend_to(&mut self, partition: PartitionId, last_sequence: u64) {
        let next = self.next_sequences.entry(partition).or_default();
        *next = (*next).max(last_sequence + 1);
    }

    /// Returns the first version of `stream` after the end of the dump. A concurrent trim can only make the result too
    /// high, which fails the check.
    async fn find_next_version(
        &self,
        peer: &mut RespClient,
        stream: &StreamInfo,
    ) -> Result<u64, DumpError> {
        let end = self.next_sequences.get(&stream.partition_id).copied().unwrap_or(0);
        if stream.last_partition_sequence < end {
            return Ok(stream.stream_version + 1);
        }
        let id = StreamId::from_bytes(stream.stream_id.clone());
        let id = id.map_err(|error| DumpError::Argument(error.to_string()))?;
        let source = Source::Stream(id, Some(stream.partition_key));
        let (mut next, mut count) = (stream.stream_version, 1);
        while next > 0 {
            let reply = peer.request(&source.scan_command(0..=next - 1, true, count)).await?;
            let events = TaggedBatch::read(&reply)?.events;
            let newer = events.iter().filter(|event| event.partition_sequence >= end);
            let Some(oldest) = newer.map(|event| event.stream_version).min() else { break };
            (next, count) = (oldest, PAGE_EVENTS.min(count * 8));
        }
        Ok(next)
    }
}

fn hash_range(partition: PartitionId, stream_id: &[u8], first: u64, next: u64) -> u64 {
    if stream_id.starts_with(LOST_PREFIX) {
        return 0;
    }
    let seed = xxh3_64_with_seed(stream_id, partition.get().into());
    let hash = |version: u64| xxh3_64_with_seed(&version.to_le_bytes(), seed);
    hash(next).wrapping_sub(hash(first))
}
