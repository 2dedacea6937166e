//! The backup file `pruning`, which saves a bucket's trims as of the oldest snapshot, so that pruning reads each frame
//! only once. A missing, corrupt or unsuitable file is rebuilt from the log.
//!
//! The file consists of the magic `SIERRPR1`, the content, and a CRC-32C of both. Numbers are varints. The content is:
//!
//! 1. the database id (16 bytes) and the bucket;
//! 2. the position in the log: segment, offset, next index, term, chained checksum and number of events;
//! 3. for each segment up to there, the bytes of its events in 32 size classes, its number of partitions, and their
//!    sequence ranges;
//! 4. the set of the events without content, and a complete [`removals` file](crate::index::removed::file).

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use super::copy::CopyEnd;
use super::error::BackupError;
use super::files::LogFiles;
use super::origin::{LogPlace, Snapshot};
use super::ranges::SequenceRanges;
use super::trims::TrimReplay;
use crate::base::limits::MAX_SEGMENT_NUMBER;
use crate::base::{envelope, varint};
use crate::index::removed::{EventSet, RemovalState};
use crate::segment::event_codec::decode_events;
use crate::segment::file::{ActiveSegment, LogEnd, SegmentHeader};
use crate::segment::frame::Frame;

pub(crate) const MAGIC: [u8; 8] = *b"SIERRPR1";
const NAME: &str = "pruning";

/// What pruning knows about a prefix of one log.
#[derive(Clone)]
pub(crate) struct PruningState {
    database: Uuid,
    /// The end of the prefix.
    end: ActiveSegment,
    segments: BTreeMap<u64, SegmentSummary>,
    pub(super) trims: TrimReplay,
}

#[derive(Clone, Default)]
struct SegmentSummary {
    /// Element `n` is the total size of the events that have at least `2^n` and fewer than `2^(n+1)` bytes.
    bytes_by_size: [u64; 32],
    ranges: SequenceRanges,
}

impl PruningState {
    /// Returns the state of the empty prefix of the log that begins with `header`.
    pub(crate) fn new(database: Uuid, header: SegmentHeader) -> Self {
        let end = ActiveSegment::new(header);
        Self { database, end, segments: BTreeMap::new(), trims: TrimReplay::default() }
    }

    /// Returns the saved state of `log` if it covers at most `events` events, and otherwise the empty state.
    pub(super) async fn load(log: &LogFiles<'_>, snapshot: &Snapshot, events: u64) -> Self {
        let start = CopyEnd::empty(snapshot, log.end.position().bucket_id);
        let empty = Self::new(snapshot.database, *start.segment.header());
        let saved = log.read_hint(NAME, usize::MAX).await.and_then(|bytes| empty.decode(&bytes));
        saved.filter(|it| it.trims.events <= events).unwrap_or(empty)
    }

    pub(super) async fn store(&self, log: &LogFiles<'_>) -> Result<(), BackupError> {
        log.write_hint(NAME, self.encode()).await
    }

    pub(super) fn position(&self) -> LogPlace {
        LogPlace::end_of(&self.end)
    }

    /// Extends the prefix to `events` events.
    pub(super) async fn advance(
        &mut self,
        log: &LogFiles<'_>,
        events: u64,
        on_read: &mut (dyn FnMut(LogPlace) + Send),
    ) -> Result<(), BackupError> {
        let visit = &mut |number, frame: &Frame| {
            let summary = self.segments.entry(number).or_default();
            summary.ranges.add(&frame.header);
            for event in decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten()) {
                let len = event.encoded_len();
                if let Some(bytes) = summary.bytes_by_size.get_mut(len.ilog2() as usize) {
                    *bytes += u64::from(len);
                }
            }
        };
        self.trims.advance(log, &mut self.end, events, visit, on_read).await?;
        self.trims.compacted.optimize();
        Ok(())
    }

    /// Returns an upper bound on the bytes that `events` take in a segment.
    pub(super) fn max_event_bytes(&self, number: u64, events: &EventSet) -> u64 {
        let Some(summary) = self.segments.get(&number) else { return 0 };
        // For any size, the events take at most that size each, plus the bytes of all events that are as large.
        let (count, mut larger, mut bound) = (summary.ranges.count(events), 0_u64, u64::MAX);
        for (class, bytes) in summary.bytes_by_size.iter().enumerate().rev() {
            bound = bound.min(count.saturating_mul(2 << class).saturating_add(larger));
            larger = larger.saturating_add(*bytes);
        }
        bound
    }

    /// Records that a segment no longer has the content of `events`.
    pub(super) fn set_dropped(&mut self, number: u64, events: &EventSet) {
        if let Some(summary) = self.segments.get(&number) {
            self.trims.compacted.merge(events.within_ranges(&summary.ranges.0));
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let (place, LogEnd { last_term, chain, .. }) = (self.position(), self.end.end());
        let LogPlace { bucket_id, segment, offset, index } = place;
        envelope::encode(MAGIC, |out| {
            out.extend(self.database.as_bytes());
            let events = self.trims.events;
            let numbers =
                [bucket_id.into(), segment, offset, index, last_term, chain.into(), events];
            numbers.into_iter().for_each(|number| varint::put(out, number));
            for number in 1..=segment {
                let summary = self.segments.get(&number).cloned().unwrap_or_default();
                summary.bytes_by_size.iter().for_each(|bytes| varint::put(out, *bytes));
                varint::put(out, summary.ranges.0.len() as u64);
                summary.ranges.to_numbers().for_each(|number| varint::put(out, number));
            }
            self.trims.compacted.encode(out);
            out.extend(self.trims.state.encode());
        })
    }

    /// Decodes a state of the same log as this one.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Option<Self> {
        let rest = &mut envelope::decode(MAGIC, bytes)?.strip_prefix(self.database.as_bytes())?;
        let numbers: Option<Vec<u64>> = (0..7).map(|_| varint::take(rest)).collect();
        let [
            bucket_id,
            number @ 1..MAX_SEGMENT_NUMBER,
            end_offset,
            next_index,
            last_term,
            chain,
            events,
        ] = *numbers?
        else {
            return None;
        };
        let end = LogEnd { next_index, last_term, chain: chain.try_into().ok()?, end_offset };
        let end = ActiveSegment::resume(SegmentHeader { number, ..*self.end.header() }, end);
        let mut segments = BTreeMap::new();
        for number in 1..=number {
            let SegmentSummary { mut bytes_by_size, mut ranges } = SegmentSummary::default();
            for bytes in &mut bytes_by_size {
                *bytes = varint::take(rest)?;
            }
            (0..varint::take(rest)?).try_for_each(|_| ranges.decode_partition(rest))?;
            segments.insert(number, SegmentSummary { bytes_by_size, ranges });
        }
        let compacted = EventSet::decode(rest)?;
        let trims = TrimReplay { state: RemovalState::decode(rest)?, compacted, events };
        let is_same_log = bucket_id == u64::from(self.position().bucket_id);
        is_same_log.then_some(Self { database: self.database, end, segments, trims })
    }
}
