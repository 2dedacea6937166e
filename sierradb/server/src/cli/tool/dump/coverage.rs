//! Checks that a dump has exactly the versions of each stream that its trim lines do not stand in for.
//!
//! A trim during the dump does no harm if its events were already printed, and one that was undone can have left a gap.
//!
//! The check needs no memory per stream. A range of versions counts as the hash of its end minus the hash of its start,
//! so adjacent ranges add up to their union. The sum of the printed trims and events must equal that of the streams.
//! Only to say which versions were missed, the next version of up to [`TRACKED_STREAMS`] streams is kept.

use std::collections::BTreeMap;
use std::ops::Range;

use sierradb_net::RespClient;
use sierradb_protocol::reply::{Event, EventBatch, StreamInfo};
use sierradb_protocol::{PartitionId, PartitionSelector};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::trims::parse_stream_id;
use super::{BoundedSource, DumpError, PAGE_EVENTS, Source};

/// The streams in which a repair collects lost events of unknown streams. Any of their versions can be trimmed.
const LOST_PREFIX: &[u8] = b"sierradb.lost.";

/// These take about 120 MB. Streams that were trimmed before the dump come first.
const TRACKED_STREAMS: usize = 4_000_000;

#[derive(Default)]
pub(super) struct Coverage {
    printed: u64,
    /// The sum of the streams that were listed in this round.
    expected: u64,
    /// The sequence at which the dump ends in each partition.
    next_sequences: BTreeMap<PartitionId, u64>,
    /// The version at which the dump of a single stream ends.
    next_version: Option<u64>,
    /// The version after the printed ones, by the hash of the stream.
    tracked: BTreeMap<u64, u64>,
    max_tracked: usize,
    /// The end of the last missed versions, by the hash of the stream.
    missed: BTreeMap<u64, u64>,
    /// Whether this round has missed versions.
    has_missed: bool,
}

impl Coverage {
    /// If the database has never trimmed, it is unlikely to begin now, and no stream is tracked.
    pub(super) fn new(has_trimmed: bool) -> Self {
        Self { max_tracked: if has_trimmed { TRACKED_STREAMS } else { 0 }, ..Self::default() }
    }

    /// Takes the ends of `parts`, and lets each begin at its end in the previous round.
    pub(super) fn begin_round(&mut self, parts: &mut [BoundedSource], partitions: u16) {
        for BoundedSource { source, first, last } in parts {
            let partition = match source {
                Source::Stream(..) => {
                    *first = self.next_version.replace(*last + 1).unwrap_or(0);
                    continue;
                }
                Source::Partition(PartitionSelector::Id(id)) => *id,
                Source::Partition(PartitionSelector::Key(key)) => {
                    PartitionId::of_key(*key, partitions)
                }
            };
            *first = self.next_sequences.get(&partition).copied().unwrap_or(0);
            self.extend_to(partition, *last);
        }
    }

    /// Returns whether the round has missed versions. Fails if the dump is not exact.
    pub(super) fn end_round(&mut self) -> Result<bool, DumpError> {
        let is_exact = std::mem::take(&mut self.expected) == self.printed;
        is_exact.then(|| std::mem::take(&mut self.has_missed)).ok_or(DumpError::TrimsChanged)
    }

    pub(super) fn add_trimmed(&mut self, stream: &StreamInfo, first_version: u64) {
        self.add(hash_stream(stream.partition_id, &stream.stream_id), 0..first_version);
    }

    pub(super) fn add_missed(&mut self, stream: &StreamInfo, versions: Range<u64>) {
        let hash = hash_stream(stream.partition_id, &stream.stream_id);
        self.missed.extend(hash.map(|hash| (hash, versions.end)));
        self.has_missed = true;
        self.add(hash, versions);
    }

    pub(super) fn add_printed(&mut self, event: &Event) {
        // An ordered dump can go beyond the ends that it has looked up.
        self.extend_to(event.partition_id, event.partition_sequence);
        let version = event.stream_version;
        self.add(hash_stream(event.partition_id, &event.stream_id), version..version + 1);
    }

    /// Returns the versions of a stream between the printed ones and `version`. They are empty if it is not tracked.
    pub(super) fn missed_before(
        &self,
        partition: PartitionId,
        id: &[u8],
        version: u64,
    ) -> Range<u64> {
        let of_new = (self.tracked.len() < self.max_tracked).then_some(0);
        let next =
            hash_stream(partition, id).and_then(|it| self.tracked.get(&it).copied().or(of_new));
        next.unwrap_or(version)..version
    }

    /// Expects the versions of `stream` up to the end of the round, and returns the next one. Fails if the trim of missed
    /// versions was undone.
    pub(super) async fn add_expected(
        &mut self,
        peer: &mut RespClient,
        stream: &StreamInfo,
        first_version: u64,
    ) -> Result<u64, DumpError> {
        let next = match self.next_version {
            Some(next) => next,
            None => self.find_next_version(peer, stream).await?,
        };
        if let Some(hash) = hash_stream(stream.partition_id, &stream.stream_id) {
            if self.missed.get(&hash).is_some_and(|end| first_version < *end) {
                return Err(DumpError::TrimsChanged);
            }
            self.expected = self.expected.wrapping_add(hash_range(hash, &(0..next)));
        }
        Ok(next)
    }

    fn add(&mut self, stream: Option<u64>, versions: Range<u64>) {
        let Some(stream) = stream else { return };
        self.printed = self.printed.wrapping_add(hash_range(stream, &versions));
        if self.tracked.len() < self.max_tracked || self.tracked.contains_key(&stream) {
            let next = self.tracked.entry(stream).or_default();
            *next = versions.end.max(*next);
        }
    }

    fn extend_to(&mut self, partition: PartitionId, last_sequence: u64) {
        let next = self.next_sequences.entry(partition).or_default();
        *next = (*next).max(last_sequence + 1);
    }

    /// Returns the first version of `stream` after the end of the dump. A concurrent trim can only make the result too
    /// high, and then all versions below it are trimmed.
    async fn find_next_version(
        &self,
        peer: &mut RespClient,
        stream: &StreamInfo,
    ) -> Result<u64, DumpError> {
        let end = self.next_sequences.get(&stream.partition_id).copied().unwrap_or(0);
        if stream.last_partition_sequence < end {
            return Ok(stream.stream_version + 1);
        }
        let id = parse_stream_id(stream.stream_id.clone())?;
        let source = Source::Stream(id, Some(stream.partition_key));
        let (mut next, mut count) = (stream.stream_version, 1);
        while next > 0 {
            let reply = peer.request(&source.scan_command(0..=next - 1, true, count)).await?;
            let events = EventBatch::read(&reply)?.events;
            let newer = events.iter().filter(|event| event.partition_sequence >= end);
            let Some(oldest) = newer.map(|event| event.stream_version).min() else { break };
            (next, count) = (oldest, PAGE_EVENTS.min(count * 8));
        }
        Ok(next)
    }
}

/// Returns `None` for a stream that is not checked.
fn hash_stream(partition: PartitionId, id: &[u8]) -> Option<u64> {
    (!id.starts_with(LOST_PREFIX)).then(|| xxh3_64_with_seed(id, partition.get().into()))
}

fn hash_range(stream: u64, versions: &Range<u64>) -> u64 {
    let hash = |version: u64| xxh3_64_with_seed(&version.to_le_bytes(), stream);
    hash(versions.end).wrapping_sub(hash(versions.start))
}
