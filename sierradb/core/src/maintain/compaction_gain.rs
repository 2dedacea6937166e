//! Estimates how much a compaction would shrink a segment, by compacting a sample of its events.
//!
//! Payload sizes alone give a poor estimate: for small events most of the saving comes from compressing headers, and
//! the content of an already compacted file is compressed.
//!
//! The sample has up to 32 trimmed and 32 other events, or 32 blocks for the gain from compression.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use roaring::RoaringTreemap;

use crate::base::limits::{COMPACTED_BLOCK_BYTES, COMPACTION_SAMPLES};
use crate::bucket::state::Bucket;
use crate::cache::cached_file::read;
use crate::index::lookup::SealedSegment;
use crate::index::removed::RemovedEvents;
use crate::read::locate::sequence_frame;
use crate::segment::compacted::format::ZSTD_LEVEL;
use crate::segment::event_codec::{EventFlags, TRANSACTION_HEADER_LEN, decode_events};
use crate::segment::file::FIRST_FRAME_OFFSET;
use crate::segment::frame::{FRAME_HEADER_LEN, Frame};
use crate::segment::reader::read_frame;
use crate::segment::redact::redact;

type BoxError = Box<dyn Error + Send + Sync>;

/// Returns the percentage of a segment's file that dropping its removed events would free.
///
/// # Errors
/// Fails if a sampled event cannot be read.
pub(super) async fn gain_percent(
    bucket: &Bucket,
    segment: &SealedSegment,
    removed: &BTreeMap<u16, Arc<RemovedEvents>>,
) -> Result<u64, BoxError> {
    let (mut trimmed, mut others) = (Vec::new(), Vec::new());
    for partition in bucket.feed.partitions_of(bucket.id, bucket.segment_set.bucket_count()) {
        let (partition, mut all) = (partition.get(), RoaringTreemap::new());
        all.insert_range(segment.index.partition(partition).map_or(0..0, |it| it.sequences()));
        let gone = removed
            .get(&partition)
            .map(|it| (&all & &it.trimmed) - &it.undoable)
            .unwrap_or_default();
        others.push((partition, all - &gone));
        trimmed.push((partition, gone));
    }
    let stored_len = segment.file.view.compacted().map(|it| it.stored_len());
    let trial = GainSampler { bucket, is_compacted: stored_len.is_some() };
    let mut gain = trial.gain_bytes(&trimmed, EventFlags::COMPACTED).await?;
    // Also estimate the gain from the events that are not permanently trimmed. Those that were erased, or compacted on
    // another replica, contain filler bytes, which shrink when the file is first compressed.
    if stored_len.is_none() {
        gain += trial.gain_bytes(&others, EventFlags::NONE).await?;
    }
    Ok(100 * gain / stored_len.unwrap_or(segment.index.footer().used_len).max(1))
}

/// Returns the percentage by which compression shrinks a sample of an uncompacted segment.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn compression_percent(segment: &SealedSegment) -> Result<u64, BoxError> {
    let end = segment.index.footer().used_len;
    let stride = usize::try_from((end / COMPACTION_SAMPLES).max(COMPACTED_BLOCK_BYTES))?;
    let (mut before, mut after) = (0, SizeEstimator::default());
    for offset in (FIRST_FRAME_OFFSET..end).step_by(stride) {
        let bytes =
            read(segment.file.raw.as_ref(), offset, COMPACTED_BLOCK_BYTES.try_into()?).await?;
        before += bytes.len() as u64;
        after.add(&bytes, true)?;
    }
    Ok(100 * before.saturating_sub(after.finish()?) / before.max(1))
}

struct GainSampler<'a> {
    bucket: &'a Bucket,
    is_compacted: bool,
}

impl GainSampler<'_> {
    /// Estimates the bytes freed by redacting `events` with `flags` and compressing them. With `EventFlags::NONE`, only
    /// events that are already redacted contribute.
    async fn gain_bytes(
        &self,
        events: &[(u16, RoaringTreemap)],
        flags: EventFlags,
    ) -> Result<u64, BoxError> {
        let total: u64 = events.iter().map(|(_, set)| set.len()).sum();
        let samples = total.min(COMPACTION_SAMPLES);
        let (mut before, mut after) = (SizeEstimator::default(), SizeEstimator::default());
        // Pick each sample at a random position, because evenly spaced samples could be biased by a repeating pattern
        // of events.
        let mut prng = sierradb_io::Prng::new(total);
        for nth in 0..samples {
            let rank = prng.between(nth * total / samples, (nth + 1) * total / samples - 1);
            let (partition, sequence) =
                nth_event(events, rank).ok_or("a sample is out of range")?;
            let old = self.read_frame(partition, sequence).await?;
            let flags_of = |it| if it == sequence { flags } else { EventFlags::NONE };
            let new = redact(&old, flags_of)?.map_or_else(|| old.clone(), |it| it.frame);
            let (bytes, is_redacted) = stored_event(&new, sequence)?;
            if is_redacted || flags != EventFlags::NONE {
                after.add(&bytes, true)?;
                before.add(&stored_event(&old, sequence)?.0, self.is_compacted)?;
            }
        }
        let gain = before.finish()?.saturating_sub(after.finish()?);
        Ok(gain.saturating_mul(total).checked_div(samples).unwrap_or(0))
    }

    async fn read_frame(&self, partition: u16, sequence: u64) -> Result<Frame, BoxError> {
        let segments = &self.bucket.segment_set;
        let (file, offset) = sequence_frame(segments, partition, sequence)
            .await?
            .ok_or("an event is in no index")?;
        let frame = read_frame(file.raw.as_ref(), offset).await;
        Ok(frame.map_err(|error| segments.read_error(&file, offset, &error))?)
    }
}

/// Adds up the stored size of data, part of which is compressed in blocks.
#[derive(Default)]
struct SizeEstimator {
    block: Vec<u8>,
    size_bytes: u64,
}

impl SizeEstimator {
    fn add(&mut self, bytes: &[u8], is_compressed: bool) -> std::io::Result<()> {
        if !is_compressed {
            self.size_bytes += bytes.len() as u64;
            return Ok(());
        }
        if (self.block.len() + bytes.len()) as u64 > COMPACTED_BLOCK_BYTES {
            self.finish()?;
        }
        self.block.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(&mut self) -> std::io::Result<u64> {
        if !self.block.is_empty() {
            self.size_bytes += zstd::bulk::compress(&self.block, ZSTD_LEVEL)?.len() as u64;
            self.block.clear();
        }
        Ok(self.size_bytes)
    }
}

/// Returns the on-disk bytes of the event at `sequence`, and whether the event is redacted. For the first event of a
/// frame, the bytes include the frame and transaction headers.
fn stored_event(frame: &Frame, sequence: u64) -> Result<(Vec<u8>, bool), BoxError> {
    let (mut start, mut end) = (0, FRAME_HEADER_LEN + TRANSACTION_HEADER_LEN);
    for (event, own) in decode_events(frame)?.1.zip(frame.header.first_sequence..) {
        let event = event?;
        end += event.encoded_len() as usize;
        if own == sequence {
            let mut stored = Vec::new();
            frame.put_stored(&mut stored);
            stored.truncate(end);
            return Ok((stored.split_off(start), event.flags.contains(EventFlags::REDACTED)));
        }
        start = end;
    }
    Err("an event is not in its frame".into())
}

/// Returns the partition and sequence of the event at zero-based position `rank` in the concatenated `events` sets.
fn nth_event(events: &[(u16, RoaringTreemap)], mut rank: u64) -> Option<(u16, u64)> {
    events.iter().find_map(|(partition, set)| {
        let found = set.select(rank);
        rank = rank.saturating_sub(set.len());
        found.map(|sequence| (*partition, sequence))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_data_counts_with_its_compressed_size() {
        let mut blocks = SizeEstimator::default();
        blocks.add(&[7; 1_000], true).unwrap();
        assert!((1..100).contains(&blocks.finish().unwrap()));
    }
}
