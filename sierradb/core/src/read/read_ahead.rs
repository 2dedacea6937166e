//! Read-ahead for scans: fetches adjacent frames in one read and prefetches them into the CPU caches.
//!
//! The events of a stream lie far apart, so decoding them one by one causes a series of CPU cache misses that cannot
//! overlap. This module first reads one byte of every cache line of all the frames. Those loads are independent, so the
//! processor runs many of them in parallel.
//!
//! Read-ahead never changes a result. The scan itself reads the frames that are not in memory. For a stream, they have
//! already been requested by then, so the disk fetches them in parallel.
//!
//! A stream read requests its index pages together, then its postings, and then up to 128 frames, so a cold load waits
//! for the disk about three times.

use std::hint::black_box;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::select_events::ScanSource;
use crate::cache::cached_file::CacheFill;
use crate::index::lookup::{DataFile, EventLocation, Locations};
use crate::segment::frame::unverified_frame_len;

const CACHE_LINE: usize = 64;

/// The most bytes prefetched per frame. The hardware prefetcher handles the rest, which is contiguous.
const MAX_PREFETCH_BYTES: usize = 1 << 10;

/// Frames of a stream that start within this distance of each other are fetched in one read. A separate read costs
/// several times more than copying the bytes between them.
const NEAR_BYTES: u64 = 4 << 10;

/// The maximum distance between the starts of the first and the last frame of a combined read.
const MAX_NEIGHBOURS_BYTES: u64 = 64 << 10;

/// The maximum number of bytes that a stream scan reads ahead. This limits the wasted reads if the scan stops early.
const AHEAD_BYTES: usize = 128 << 10;

/// The minimum number of bytes that one read deducts from the read-ahead budget. A read's buffer is about this large
/// even for a short frame.
const MIN_READ_COST: usize = 1 << 10;

/// The same for a read that may decode a block. It limits how long read-ahead occupies its thread.
const MIN_DECODED_BYTES: usize = 8 << 10;

pub(super) struct ReadAheadBudget {
    bytes: usize,
    /// The number of background disk reads that may still be started.
    requests: u64,
    keep: CacheFill,
}

impl ReadAheadBudget {
    pub(super) fn new(requests: u64, keep: CacheFill) -> Self {
        Self { bytes: AHEAD_BYTES, requests, keep }
    }
}

/// Sets `bytes` for each frame in `located` that is already in memory, and prefetches those bytes into the CPU cache.
/// For a stream scan, also starts disk reads for the uncached frames, and truncates `located` once `allowance` permits
/// no more reads.
pub(super) fn fetch_ahead(
    source: ScanSource<'_>,
    located: &mut Vec<Locations>,
    mut allowance: ReadAheadBudget,
) {
    if matches!(located.as_slice(), [only] if only.frames.len() < 2) {
        return;
    }
    located.retain_mut(|Locations { file, frames }| {
        match source {
            ScanSource::Stream(_) => {
                let covered = load_cached_frames(file, frames, &mut allowance);

                frames.truncate(covered);
            }
            ScanSource::Partition { first_events: Some(_), .. } => {
                load_cached_frames(file, frames, &mut allowance);
            }
            ScanSource::Partition { .. } => {
                for place in first_per_frame(frames).filter(|place| place.bytes.is_none()) {
                    place.bytes = file.data.cached_from(place.offset);
                }
            }
        }
        !frames.is_empty()
    });
    let bytes =
        || located.iter().flat_map(|it| &it.frames).filter_map(|place| place.bytes.as_ref());
    let headers: usize =
        bytes().map(|bytes| usize::from(bytes.first().copied().unwrap_or(0))).sum();
    black_box(headers);
    let bodies: usize = bytes().map(prefetch_body).sum();
    black_box(bodies);
}

/// Reads the frame of `places[0]` together with nearby frames of `places` in one disk read, and sets the `bytes` field
/// of those locations. On a disk error, the fields stay `None`.
pub(super) async fn read_neighbours(
    file: &DataFile,
    places: &mut [EventLocation],
    keep: CacheFill,
) {
    if let Some((count, starts)) = neighbour_range(places)
        && let Some(bytes) = file.data.frames(starts.clone(), keep).await
    {
        assign_slices(places.split_at_mut(count).0, *starts.start(), bytes);
    }
}

/// Reads `block` once for all leading `places` that begin in it, and sets their `bytes` field. If the cache cannot keep
/// the block, each frame would otherwise read and decompress it again. On a disk error, the fields stay `None`.
pub(super) async fn share_block(file: &DataFile, places: &mut [EventLocation], block: Range<u64>) {
    let count =
        places.iter().take_while(|it| it.bytes.is_none() && block.contains(&it.offset)).count();
    let inside = places.split_at_mut(count).0;
    let has_several_frames = first_per_frame(inside).nth(1).is_some();
    if has_several_frames && let Some(bytes) = file.data.block_at(block.start).await {
        assign_slices(inside, block.start, bytes);
    }
}

/// Loads the frames of `places` that are in memory, and starts background disk reads for the rest. Returns how many
/// places were processed before `allowance.requests` ran out.
fn load_cached_frames(
    file: &DataFile,
    mut places: &mut [EventLocation],
    allowance: &mut ReadAheadBudget,
) -> usize {
    let count = places.len();
    while !places.is_empty() && allowance.requests > 0 {
        let (count, starts) = neighbour_range(places).unzip();
        let (near, rest) = places.split_at_mut(count.unwrap_or(1));
        if let Some(starts) = starts
            && let Some(bytes) =
                file.data.cached_frames(&starts).or_else(|| try_read(file, &starts, allowance))
        {
            assign_slices(near, *starts.start(), bytes);
        }
        places = rest;
    }
    count - places.len()
}

fn try_read(
    file: &DataFile,
    starts: &RangeInclusive<u64>,
    allowance: &mut ReadAheadBudget,
) -> Option<Bytes> {
    if allowance.bytes == 0 {
        return None;
    }
    let bytes = file.data.try_frames(starts, allowance.keep);
    match &bytes {
        Some(bytes) => {
            let least =
                if file.view.compacted().is_some() { MIN_DECODED_BYTES } else { MIN_READ_COST };
            allowance.bytes = allowance.bytes.saturating_sub(bytes.len().max(least));
        }
        None => allowance.requests -= 1,
    }
    bytes
}

/// Returns how many leading `places` are unread and close enough for one read, and the range of their frame offsets.
fn neighbour_range(places: &[EventLocation]) -> Option<(usize, RangeInclusive<u64>)> {
    let first = places.first()?.offset;
    let (mut count, mut last) = (0, first);
    for EventLocation { offset, bytes, .. } in places {
        let is_near =
            offset.abs_diff(last) <= NEAR_BYTES && offset.abs_diff(first) <= MAX_NEIGHBOURS_BYTES;
        if bytes.is_some() || !is_near {
            break;
        }
        (count, last) = (count + 1, *offset);
    }
    (count > 0).then(|| (count, first.min(last)..=first.max(last)))
}

/// Gives each event location in `places` its frame's slice of `bytes`. `start` is the file offset of `bytes`.
fn assign_slices(places: &mut [EventLocation], start: u64, bytes: Bytes) {
    if let [only] = places {
        only.bytes = Some(bytes);
        return;
    }
    for place in first_per_frame(places) {
        let skip = place.offset.checked_sub(start).and_then(|skip| usize::try_from(skip).ok());
        place.bytes = skip.filter(|skip| *skip < bytes.len()).map(|skip| bytes.slice(skip..));
    }
}

/// Returns the first `EventLocation` of each frame. Only that location needs the frame's bytes, because the scan
/// decodes all events of a frame together.
fn first_per_frame(places: &mut [EventLocation]) -> impl Iterator<Item = &mut EventLocation> {
    places.chunk_by_mut(|a, b| a.offset == b.offset).filter_map(<[EventLocation]>::first_mut)
}

/// Prefetches a frame into the CPU cache by reading one byte per cache line. Using the unverified frame length is safe,
/// because it only limits the prefetch.
fn prefetch_body(bytes: &Bytes) -> usize {
    let len = unverified_frame_len(bytes).unwrap_or(0).min(MAX_PREFETCH_BYTES);
    prefetch_bytes(bytes, len)
}

/// Prefetches the first `len` bytes into the CPU cache. The caller must pass the result to `black_box`.
pub(super) fn prefetch_bytes(bytes: &[u8], len: usize) -> usize {
    let prefix = bytes.get(..len).unwrap_or(bytes);
    prefix.iter().step_by(CACHE_LINE).map(|byte| usize::from(*byte)).sum()
}
