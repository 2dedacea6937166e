//! Read-ahead for scans: fetches adjacent frames in one read and prefetches them into the CPU caches.
//!
//! The events of a stream lie far apart. Decoded one by one, each begins with a wait for main memory, and the next
//! wait cannot begin before this frame is understood. Here a byte of every cache line is read first, of all frames
//! one after another: these reads depend on nothing, so the processor has many of them under way at a time.
//!
//! Nothing is decided here. Frames that are not in memory are left to whoever reads them; but those of a stream have
//! been asked for by then, so the disk fetches them side by side.

use std::hint::black_box;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::pick::Source;
use crate::index::lookup::{DataFile, Place, Places};
use crate::segment::frame::unverified_frame_len;

/// Bytes that come from memory at once.
const CACHE_LINE: usize = 64;

/// Of a longer body only the start is brought: the rest follows it in memory, which processors notice by themselves.
const MAX_TOUCHED_BYTES: usize = 1 << 10;

/// Frames of a stream that begin no further apart are read together: a read costs as much as to copy several times this.
const NEAR_BYTES: u64 = 4 << 10;

/// And so far apart at most begin the first and the last of them.
const MAX_NEIGHBOURS_BYTES: u64 = 64 << 10;

/// Bytes of a stream that are read ahead of a scan, which may end before them; a read counts as [`NEAR_BYTES`] at least.
const AHEAD_BYTES: u64 = 128 << 10;

/// Gives each place its bytes where memory has them, and touches them.
pub(super) fn fetch_ahead(source: Source<'_>, located: &mut [Places]) {
    if matches!(located, [only] if only.frames.len() < 2) {
        return;
    }
    let mut room = AHEAD_BYTES;
    for Places { file, frames } in located.iter_mut() {
        match source {
            Source::Stream(_) => take_frames(file, frames, &mut room),
            Source::Partition { .. } => {
                for place in firsts(frames).filter(|place| place.bytes.is_none()) {
                    place.bytes = file.data.cached_from(place.offset);
                }
            }
        }
    }
    let bytes =
        || located.iter().flat_map(|it| &it.frames).filter_map(|place| place.bytes.as_ref());
    let headers: usize =
        bytes().map(|bytes| usize::from(bytes.first().copied().unwrap_or(0))).sum();
    black_box(headers);
    let bodies: usize = bytes().map(touch_body).sum();
    black_box(bodies);
}

/// Gives the first of a stream's `places` its bytes, and its neighbours theirs, unless the disk fails.
pub(super) async fn read_neighbours(file: &DataFile, places: &mut [Place]) {
    if let Some((count, starts)) = neighbours(places)
        && let Some(bytes) = file.data.frames(starts.clone()).await
    {
        share(places.split_at_mut(count).0, *starts.start(), bytes);
    }
}

fn take_frames(file: &DataFile, mut places: &mut [Place], room: &mut u64) {
    while !places.is_empty() {
        let (count, starts) = neighbours(places).unzip();
        let (near, rest) = places.split_at_mut(count.unwrap_or(1));
        if let Some(starts) = starts
            && let Some(bytes) =
                file.data.cached_frames(&starts).or_else(|| try_read(file, &starts, room))
        {
            share(near, *starts.start(), bytes);
        }
        places = rest;
    }
}

fn try_read(file: &DataFile, starts: &RangeInclusive<u64>, room: &mut u64) -> Option<Bytes> {
    if *room == 0 {
        return None;
    }
    let bytes = file.data.try_frames(starts);
    *room =
        room.saturating_sub(NEAR_BYTES.max(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)));
    bytes
}

/// How many places from the first on lack their bytes and are read together, and where their frames begin.
fn neighbours(places: &[Place]) -> Option<(usize, RangeInclusive<u64>)> {
    let first = places.first()?.offset;
    let (mut count, mut last) = (0, first);
    for Place { offset, bytes, .. } in places {
        let is_near =
            offset.abs_diff(last) <= NEAR_BYTES && offset.abs_diff(first) <= MAX_NEIGHBOURS_BYTES;
        if bytes.is_some() || !is_near {
            break;
        }
        (count, last) = (count + 1, *offset);
    }
    (count > 0).then(|| (count, first.min(last)..=first.max(last)))
}

/// Gives places their parts of `bytes`, which begin at `start`.
fn share(places: &mut [Place], start: u64, bytes: Bytes) {
    if let [only] = places {
        only.bytes = Some(bytes);
        return;
    }
    for place in firsts(places) {
        let skip = place.offset.checked_sub(start).and_then(|skip| usize::try_from(skip).ok());
        place.bytes = skip.filter(|skip| *skip < bytes.len()).map(|skip| bytes.slice(skip..));
    }
}

/// Events that lie in one frame are read together, from the first one's bytes.
fn firsts(places: &mut [Place]) -> impl Iterator<Item = &mut Place> {
    places.chunk_by_mut(|a, b| a.offset == b.offset).filter_map(<[Place]>::first_mut)
}

/// Reads a byte of each cache line of a body. The length is not verified yet: it only bounds what is touched.
fn touch_body(bytes: &Bytes) -> usize {
    let len = unverified_frame_len(bytes).unwrap_or(0).min(MAX_TOUCHED_BYTES);
    bytes.iter().take(len).step_by(CACHE_LINE).map(|byte| usize::from(*byte)).sum()
}
