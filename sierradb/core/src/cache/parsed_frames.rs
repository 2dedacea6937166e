//! A cache of parsed ("opened") frames that are long or hold many events. All readers share them.
//!
//! A frame is verified as a whole, and finding one of its events means scanning all earlier ones. Readers that page
//! through a transaction, or read one of its many streams, would repeat that work and take quadratic time. A
//! [large](is_large) frame is therefore verified once and indexed, so that its events can be found directly by
//! position, by stream and version, or by id.
//!
//! The lookup tables only supply candidates, which are always compared with the frame itself.
//!
//! The cache has its own budget of 32 MiB. At most 8 frames over 1 MiB are loaded at a time, within half of the block
//! cache's capacity or 16 MiB. A further read waits, and then uses the frame if another read has loaded it.

#![expect(
    clippy::disallowed_types,
    reason = "the lookup tables are derived from the frame and dropped with it"
)]

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use sierradb_protocol::PartitionId;
use uuid::Uuid;

use super::block_cache::FileId;
use crate::base::event::EventPlace;
use crate::base::extension::{self, ExtensionError};
use crate::base::hash::{event_id_hash, stream_hash};
use crate::base::knobs::{LARGE_FRAME_EVENTS, MAX_CACHED_RANGE, OPENED_FRAMES_BYTES};
use crate::segment::event_codec::{
    DecodedEvent, EventError, decode_events, event_at, first_event_offset,
};
use crate::segment::frame::{Frame, FrameHeader};

/// The number of low bits of a `PositionTable` entry that hold the event's position. The rest hold a hash prefix.
const NUMBER_BITS: u32 = u16::BITS;

/// Returns true if a frame should be cached in parsed form. That applies to frames with at least `LARGE_FRAME_EVENTS`
/// events, and to frames that are too long for the block cache.
pub(crate) fn is_large(header: &FrameHeader) -> bool {
    let is_long = usize::try_from(header.body_len).is_ok_and(|len| len > MAX_CACHED_RANGE.get());
    header.event_count >= LARGE_FRAME_EVENTS.get() || is_long
}

/// A verified frame. A large frame (`Parsed`) comes with lookup tables for its events.
#[derive(Debug, Clone)]
pub(crate) enum VerifiedFrame {
    Plain(Frame),
    Parsed(Arc<ParsedFrame>),
}

impl Deref for VerifiedFrame {
    type Target = Frame;

    fn deref(&self) -> &Frame {
        match self {
            Self::Plain(frame) => frame,
            Self::Parsed(opened) => &opened.frame,
        }
    }
}

impl VerifiedFrame {
    /// Whether the frame contains an event with this id.
    ///
    /// # Errors
    /// Fails if an earlier event in the frame cannot be decoded.
    pub(crate) fn has_event(&self, event_id: Uuid) -> Result<bool, EventError> {
        match self {
            Self::Parsed(opened) => Ok(opened.event_by_id(event_id).is_some()),
            Self::Plain(frame) => {
                for event in decode_events(frame)?.1 {
                    if event?.event_id == event_id {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }

    /// Returns the partition, sequence and stream of the event with this id, if the frame contains it.
    ///
    /// # Errors
    /// Fails if an earlier event in the frame cannot be decoded.
    pub(crate) fn locate_event(&self, event_id: Uuid) -> Result<Option<EventPlace>, EventError> {
        let place = |event: DecodedEvent<'_>| {
            EventPlace::new(
                PartitionId::new(self.header.partition),
                self.header.first_sequence + u64::from(event.position),
                Bytes::copy_from_slice(event.stream_id),
            )
        };
        match self {
            Self::Parsed(opened) => Ok(opened.event_by_id(event_id).map(place)),
            Self::Plain(frame) => {
                let is_last = |event: &Result<DecodedEvent<'_>, _>| {
                    event.as_ref().map_or(true, |event| event.event_id == event_id)
                };
                Ok(decode_events(frame)?.1.find(is_last).transpose()?.map(place))
            }
        }
    }

    /// Returns the frame's partition key, and whether the frame has an event of this stream.
    ///
    /// # Errors
    /// Fails if the frame does not hold a transaction.
    pub(crate) fn has_stream(&self, stream_id: &[u8]) -> Result<(Uuid, bool), EventError> {
        match self {
            Self::Parsed(opened) => {
                Ok((opened.partition_key, opened.stream_events(stream_id).next().is_some()))
            }
            Self::Plain(frame) => {
                let (partition_key, mut events) = decode_events(frame)?;
                let is_it = |event: Result<DecodedEvent<'_>, _>| {
                    event.is_ok_and(|event| event.stream_id == stream_id)
                };
                Ok((partition_key, events.any(is_it)))
            }
        }
    }
}

/// A verified frame, with the offsets of its events and lookup tables for them.
#[derive(Debug)]
pub(crate) struct ParsedFrame {
    pub(crate) frame: Frame,
    pub(crate) partition_key: Uuid,
    /// Where each event begins in the body.
    starts: Box<[u32]>,
    /// The extension error, if any, that prevents the frame's events from being returned to readers.
    pub(crate) unreadable: Option<ExtensionError>,
    hash_seed: u64,
    streams: OnceLock<PositionTable>,
    ids: OnceLock<PositionTable>,
}

impl ParsedFrame {
    /// Scans a verified frame and records the offset of each event.
    ///
    /// # Errors
    /// Fails if an event extends past the body, or the frame does not hold a transaction.
    pub(crate) fn new(frame: Frame, hash_seed: u64) -> Result<Self, EventError> {
        let (partition_key, events) = decode_events(&frame)?;
        let mut starts = Vec::with_capacity(usize::from(frame.header.event_count));
        let (mut next, mut unreadable) = (first_event_offset(), None);
        for event in events {
            let event = event?;
            starts.push(next);
            next = next.saturating_add(event.encoded_len());
            if !event.extensions.is_empty() && unreadable.is_none() {
                unreadable = extension::check_readable(event.extensions).err();
            }
        }
        let starts = starts.into_boxed_slice();
        let (streams, ids) = (OnceLock::new(), OnceLock::new());
        Ok(Self { partition_key, starts, unreadable, hash_seed, streams, ids, frame })
    }

    pub(crate) fn event(&self, nth: u16) -> Option<DecodedEvent<'_>> {
        let start = self.starts.get(usize::from(nth))?;
        event_at(&self.frame.body, *start, nth).ok()
    }

    fn events(&self) -> impl Iterator<Item = DecodedEvent<'_>> {
        (0..self.frame.header.event_count).filter_map(|nth| self.event(nth))
    }

    pub(crate) fn event_by_id(&self, event_id: Uuid) -> Option<DecodedEvent<'_>> {
        let hash = |id: &Uuid| event_id_hash(self.hash_seed, id);
        let ids = self
            .ids
            .get_or_init(|| PositionTable::new(self.events().map(|event| hash(&event.event_id))));
        let found =
            ids.find(hash(&event_id)).iter().filter_map(|entry| self.event(event_position(*entry)));
        found.filter(|event| event.event_id == event_id).min_by_key(|event| event.position)
    }

    fn stream_events<'a>(&'a self, stream_id: &'a [u8]) -> impl Iterator<Item = DecodedEvent<'a>> {
        let found = self.stream_entries(stream_id).iter();
        let found = found.filter_map(|entry| self.event(event_position(*entry)));
        found.filter(move |event| event.stream_id == stream_id)
    }

    fn stream_entries(&self, stream_id: &[u8]) -> &[u64] {
        let partition = self.frame.header.partition;
        let hash = |id: &[u8]| stream_hash(self.hash_seed, partition, id);
        let streams = self
            .streams
            .get_or_init(|| PositionTable::new(self.events().map(|event| hash(event.stream_id))));
        streams.find(hash(stream_id))
    }

    /// Returns the event of a stream with this version. Versions are consecutive, so its position follows from the
    /// stream's first event. A linear search is the fallback for streams whose hashes collide.
    pub(crate) fn find_version(&self, stream_id: &[u8], version: u64) -> Option<DecodedEvent<'_>> {
        let entries = self.stream_entries(stream_id);
        let is_it = |event: &DecodedEvent<'_>| {
            event.stream_version == version && event.stream_id == stream_id
        };
        let first = self.event(event_position(*entries.first()?))?;
        let ahead = version.checked_sub(first.stream_version);
        let ahead = ahead.and_then(|ahead| usize::try_from(ahead).ok());
        let expected = ahead.and_then(|ahead| entries.get(ahead));
        let expected = expected.and_then(|entry| self.event(event_position(*entry))).filter(is_it);
        let all =
            || entries.iter().filter_map(|entry| self.event(event_position(*entry))).find(is_it);
        expected.or_else(all)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let per_event = size_of::<u32>() + 2 * size_of::<u64>();
        self.frame.body.len().saturating_add(self.starts.len() * per_event)
    }
}

/// A sorted table that maps the hash of an event id or stream to event positions.
#[derive(Debug)]
struct PositionTable(Box<[u64]>);

impl PositionTable {
    /// Builds the table from the hash of each event, in frame order.
    fn new(hashes: impl Iterator<Item = u64>) -> Self {
        let mut entries: Vec<u64> =
            hashes.zip(0..).map(|(hash, nth)| hash_prefix(hash) | nth).collect();
        entries.sort_unstable();
        Self(entries.into_boxed_slice())
    }

    /// Returns the entries for this hash in frame order. They may include false positives.
    fn find(&self, hash: u64) -> &[u64] {
        let begin = self.0.partition_point(|entry| *entry < hash_prefix(hash));
        let rest = self.0.get(begin..).unwrap_or_default();
        let count = rest.partition_point(|entry| hash_prefix(*entry) == hash_prefix(hash));
        rest.get(..count).unwrap_or_default()
    }
}

const fn hash_prefix(hash: u64) -> u64 {
    hash >> NUMBER_BITS << NUMBER_BITS
}

fn event_position(entry: u64) -> u16 {
    u16::try_from(entry ^ hash_prefix(entry)).expect("the value fits in 16 bits")
}

#[derive(Debug)]
pub(crate) struct ParsedFrameCache {
    pub(super) max_bytes: usize,
    pub(super) state: Mutex<LruState>,
}

#[derive(Debug, Default)]
pub(super) struct LruState {
    /// The frames by file and offset, each with the time of its last use.
    pub(super) frames: BTreeMap<(FileId, u64), (u64, Arc<ParsedFrame>)>,
    pub(super) bytes: usize,
    /// A logical clock that counts accesses.
    time: u64,
}

impl ParsedFrameCache {
    /// Creates a cache whose size is an eighth of the block cache's `capacity_bytes`, clamped to fixed limits.
    pub(crate) fn for_block_cache(capacity_bytes: u64) -> Self {
        let share = usize::try_from(capacity_bytes / 8).unwrap_or(usize::MAX);
        let max_bytes = share.clamp(OPENED_FRAMES_BYTES.get() / 8, OPENED_FRAMES_BYTES.get());
        Self { max_bytes, state: Mutex::default() }
    }

    /// Returns the cached frame at this file and offset, if it has this header.
    pub(crate) fn get(
        &self,
        place: (FileId, u64),
        header: &FrameHeader,
    ) -> Option<Arc<ParsedFrame>> {
        let mut kept = self.lock();
        kept.time += 1;
        let time = kept.time;
        let (used, opened) = kept.frames.get_mut(&place)?;
        *used = time;
        (opened.frame.header == *header).then(|| Arc::clone(opened))
    }

    /// Caches a frame, then evicts the least recently used frames until the cache fits into `max_bytes` or only one
    /// frame is left.
    pub(crate) fn insert(&self, place: (FileId, u64), opened: &Arc<ParsedFrame>) {
        let mut kept = self.lock();
        kept.remove(place);
        kept.time += 1;
        let time = kept.time;
        kept.bytes = kept.bytes.saturating_add(opened.memory_bytes());
        kept.frames.insert(place, (time, Arc::clone(opened)));
        while kept.bytes > self.max_bytes && kept.frames.len() > 1 {
            let oldest = kept.frames.iter().min_by_key(|(_, (used, _))| *used);
            let Some(oldest) = oldest.map(|(place, _)| *place) else { return };
            kept.remove(oldest);
        }
    }

    pub(crate) fn remove_file(&self, file: FileId) {
        let mut kept = self.lock();
        let of_it = kept.frames.range((file, 0)..=(file, u64::MAX)).map(|(place, _)| *place);
        for place in of_it.collect::<Vec<_>>() {
            kept.remove(place);
        }
    }

    fn lock(&self) -> MutexGuard<'_, LruState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LruState {
    fn remove(&mut self, place: (FileId, u64)) {
        if let Some((_, opened)) = self.frames.remove(&place) {
            self.bytes = self.bytes.saturating_sub(opened.memory_bytes());
        }
    }
}

#[cfg(test)]
mod tests;
