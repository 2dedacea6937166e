//! The backup file `<segment>.seq`, which lists each partition's sequence range in a full segment.
//!
//! A backup has no index. An erasure therefore writes this file for each segment that it had to read, so that later
//! erasures can skip segments without their target events. A missing, corrupt or stale file is ignored.
//!
//! The file consists of the magic `SIERRSQ1`, varints, and a CRC-32C of both. The varints are the next log index and
//! the chained checksum at the end of the segment, then each partition's number, first sequence and event count.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::error::BackupError;
use super::files::{ExpectedEnd, LogFiles};
use crate::base::limits::MAX_RANGES_BYTES;
use crate::base::{envelope, varint};
use crate::index::removed::EventSet;
use crate::segment::frame::FrameHeader;

pub(crate) const MAGIC: [u8; 8] = *b"SIERRSQ1";

/// The sequences of each partition in one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SequenceRanges(pub(super) BTreeMap<u16, Range<u64>>);

impl SequenceRanges {
    pub(super) fn add(&mut self, header: &FrameHeader) {
        if header.kind.has_events() {
            let first = header.first_sequence;
            let range = self.0.entry(header.partition).or_insert(first..first);
            range.end = range.end.max(header.next_sequence());
        }
    }

    pub(crate) fn count(&self, events: &EventSet) -> u64 {
        self.0.iter().map(|(partition, range)| events.count_in(*partition, range.clone())).sum()
    }

    /// Returns each partition's number, first sequence and event count.
    pub(super) fn to_numbers(&self) -> impl Iterator<Item = u64> {
        self.0
            .iter()
            .flat_map(|(partition, it)| [u64::from(*partition), it.start, it.end - it.start])
    }

    /// Decodes the [numbers](Self::to_numbers) of one more partition.
    pub(super) fn decode_partition(&mut self, rest: &mut &[u8]) -> Option<()> {
        let (partition, first) = (varint::take(rest)?.try_into().ok()?, varint::take(rest)?);
        self.0.insert(partition, first..first.checked_add(varint::take(rest)?)?);
        Some(())
    }

    pub(crate) fn encode(&self, end: ExpectedEnd) -> Bytes {
        let numbers = [end.next_index, end.chain.into()].into_iter().chain(self.to_numbers());
        envelope::encode(MAGIC, |out| numbers.for_each(|number| varint::put(out, number)))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, ExpectedEnd)> {
        let rest = &mut envelope::decode(MAGIC, bytes)?;
        let next_index = varint::take(rest)?;
        let end = ExpectedEnd { next_index, chain: varint::take(rest)?.try_into().ok()? };
        let mut ranges = Self::default();
        while !rest.is_empty() {
            ranges.decode_partition(rest)?;
        }
        Some((ranges, end))
    }

    /// Reads the `.seq` file of a segment. Returns `None` if the file is missing, corrupt or stale.
    pub(super) async fn load(log: &LogFiles<'_>, number: u64) -> Option<Self> {
        let bytes = log.read_hint(&file_name(number), MAX_RANGES_BYTES).await?;
        let (ranges, end) = Self::decode(&bytes)?;
        (log.expected_end(number).await.ok()?? == end).then_some(ranges)
    }

    pub(super) async fn store(
        &self,
        log: &LogFiles<'_>,
        number: u64,
        end: ExpectedEnd,
    ) -> Result<(), BackupError> {
        log.write_hint(&file_name(number), self.encode(end)).await
    }
}

fn file_name(number: u64) -> String {
    format!("{number:010}.seq")
}
