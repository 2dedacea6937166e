//! Finds the events of one bucket across all of its segments.
//!
//! A [`SegmentSet`] holds the unsealed segments with their in-memory indexes, and the sealed segments with their index
//! files. A lookup goes from newest to oldest: first the in-memory indexes, then the index files and merged indexes
//! that their filters do not rule out. Indexes store hashes, so a hit is only a candidate until a check word or the
//! frame itself confirms it.
//!
//! Frames are verified when they are read. A corrupt frame is recorded in [`corruption_list`] and fails the read. A
//! corrupt index page is recorded in [`repairs`], and the index is rebuilt from its segment.
//!
//! | Lookup | Uncached reads |
//! |---|---|
//! | event by id | one page and the frame |
//! | stream head | one page; a reader also needs a frame if the partition key is not the default |
//! | range of versions | one page for each index file that has the stream, the postings and the frames |
//! | partition sequence | the postings and the frame |
//! | log index | one page and at most 64 frame headers |
//! | absent key, with all filters in memory | 0.06 pages with 16 index files or runs, and 0.18 with 45 |
//!
//! An append looks up one absent key for each new stream, and for each event whose id comes from the client or a write
//! id.
//!
//! | In memory | Size | Eviction |
//! |---|---|---|
//! | live index | at most 25 bytes per event, with ten events per stream | at sealing |
//! | footer, fences and partitions | about 0.1 % of each index file | never |
//! | filters | 1.2 bytes per event, and per stream in each file | event ids before streams, older files first |
//! | stream heads | 16 bytes per stream, in tables at most half full | least recently written first |
//!
//! The buckets share the budgets for filters and heads equally, except that a bucket may use the filter memory that
//! others do not need. Startup loads the filters in the background.
//!
//! Invariants:
//! - One lock guards the segment list and the in-memory indexes, and writers raise the watermark under it. A reader
//!   that sees an event therefore also sees a watermark that covers it.
//! - The lock is never held during disk I/O. A location found under it stays valid, because readers keep a handle to the file
//!   and committed frames never move.
//! - Every unsealed segment is newer than every sealed one.

pub(crate) mod corruption_file;
pub(crate) mod corruption_list;
pub(crate) mod data_file;
pub(crate) mod file_search;
pub(crate) mod head_cache;
pub(crate) mod identify_stream;
pub(crate) mod new_streams;
pub(crate) mod repairs;
pub(crate) mod sealed_heads;
pub(crate) mod segments;
pub(crate) mod sources;

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use sierradb_io::{DiskErrorKind, Io, site};
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::{PartitionId, StreamId};
use tokio::sync::Notify;
use tokio::task::yield_now;
use uuid::Uuid;

use super::file::page_reader::IndexError;
use super::file::run::Run;
use super::lookup::corruption_list::CorruptionList;
pub(crate) use super::lookup::data_file::DataFile;
use super::lookup::file_search::FileSearch;
use super::lookup::head_cache::{HeadCache, StreamHead};
use super::lookup::identify_stream::StreamQuery;
use super::lookup::repairs::IndexRepairs;
pub(crate) use super::lookup::segments::{
    CorruptLocation, EventLocation, FoundStream, LiveSegment, Locations, SealedSegment, Segments,
    StreamLocation, overlap,
};
use super::lookup::sources::SealedSegments;
use super::secondary::file_set::SecondaryFiles;
use crate::base::error::ReadError;
use crate::base::event::EventPlace;
use crate::base::feed::Feed;
use crate::base::hash::{event_id_hash, stream_hash};
use crate::base::knobs::INLINE_FILTERS;
use crate::base::limits::PREFETCHED_FRAMES;
use crate::base::stats::DamagedPlace;
use crate::cache::cached_file::{self, CacheFill};
use crate::cache::parsed_frames::{ParsedFrame, VerifiedFrame, is_large};
use crate::cache::streams::StreamCache;
use crate::segment::frame::{self, FRAME_HEADER_LEN, FrameError};
use crate::segment::reader::{ReadFailure, read_frame};

#[derive(Debug)]
pub(crate) struct SegmentSet {
    bucket_id: u16,
    bucket_count: u16,
    hash_seed: u64,
    feed: Arc<Feed>,
    segments: RwLock<Segments>,
    pub(crate) heads: HeadCache,
    pub(crate) streams: StreamCache,
    /// The secondary index files. `None` in offline tools, which do not search.
    pub(crate) secondary: Option<SecondaryFiles>,
    /// The most disk reads of frames that a scan has in flight.
    pub(crate) prefetched_frames: u64,
    /// Wakes the index merge and filter loading tasks when the set of index files changes or a merged index becomes
    /// unusable.
    pub(crate) sources_changed: Arc<Notify>,
    /// The index files that were found to be corrupt while serving.
    pub(crate) repairs: IndexRepairs,
    /// The corrupt frames that were found while serving.
    pub(crate) corruptions: CorruptionList,
}

/// The end of a stream, as a reader sees it.
pub(crate) struct StreamEnd<'a> {
    pub(crate) stream: StreamQuery<'a>,
    /// The version after the stream's last event, or 0 if it has no events.
    pub(crate) next_version: u64,
    /// Corruption that may hide later events.
    pub(crate) corruption: Option<CorruptLocation>,
}

impl SegmentSet {
    pub(crate) fn new(
        bucket_id: u16,
        bucket_count: u16,
        hash_seed: u64,
        feed: Arc<Feed>,
        segments: Segments,
    ) -> Self {
        Self {
            bucket_id,
            bucket_count,
            hash_seed,
            feed,
            heads: HeadCache::new(segments.last_sealed()),
            streams: StreamCache::default(),
            secondary: None,
            prefetched_frames: PREFETCHED_FRAMES,
            segments: RwLock::new(segments),
            sources_changed: Arc::default(),
            repairs: IndexRepairs::default(),
            corruptions: CorruptionList::default(),
        }
    }

    /// Applies the tuning overrides that the simulator has set in `io`.
    pub(crate) fn apply_knobs(&mut self, io: &Io) {
        self.streams = StreamCache::new(io);
        self.prefetched_frames = io.knob(site!("read.prefetched_frames"), PREFETCHED_FRAMES, 2);
    }

    pub(crate) fn bucket_id(&self) -> u16 {
        self.bucket_id
    }

    pub(crate) fn bucket_count(&self) -> u16 {
        self.bucket_count
    }

    pub(crate) fn hash_seed(&self) -> u64 {
        self.hash_seed
    }

    /// Locks the segments for reading. Hold the guard only briefly, and never across an await.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Segments> {
        self.segments.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Segments> {
        self.segments.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Modifies a copy of the list of sealed segments and publishes it. Readers keep the snapshot that they have.
    pub(crate) fn update_sealed<T>(&self, change: impl FnOnce(&mut SealedSegments) -> T) -> T {
        let mut segments = self.write();
        let old = Arc::clone(&segments.sealed);
        let outcome = change(Arc::make_mut(&mut segments.sealed));
        drop(segments);
        drop(old); // outside the lock, because this may close files and free filters
        outcome
    }

    /// Returns the watermark of a partition, and the corruption at the end of the log (if any) that may hide later
    /// events.
    pub(crate) fn partition_end(&self, partition: PartitionId) -> (u64, Option<CorruptLocation>) {
        let segments = self.read();
        (self.feed.watermark(partition), segments.corruption.clone())
    }

    /// Returns the watermark of a partition. `_segments` proves that the caller holds the segment lock, under which the
    /// watermark cannot change.
    pub(crate) fn watermark(&self, _segments: &Segments, partition: PartitionId) -> u64 {
        self.feed.watermark(partition)
    }

    /// Records a corrupt location in the log, and logs an error the first time.
    pub(crate) fn record_corruption(&self, segment: u64, offset: u64, cause: &str) {
        if self.corruptions.record(segment, offset, cause) {
            tracing::error!(
                bucket = self.bucket_id,
                segment,
                offset,
                cause,
                "corruption in the log: acknowledged events at this offset cannot be read. A cluster repairs them from another \
                 replica; on a single node, restore a backup, or stop the server and run `sierradb repair`"
            );
        }
    }

    /// Restores the corrupt locations that were saved before the restart, and logs a warning about them.
    pub(crate) fn restore_corruptions(&self, places: Vec<DamagedPlace>) {
        if let Some(DamagedPlace { segment, offset, cause }) = places.first() {
            let (bucket, count) = (self.bucket_id, places.len());
            tracing::warn!(
                bucket,
                count,
                segment,
                offset,
                cause,
                "the log has known corruption (first range shown); a cluster repairs it from another replica. On a single \
                 node, restore a backup, or stop the server and run `sierradb repair`"
            );
        }
        self.corruptions.restore(places);
    }

    /// Whether any corrupt location of this bucket is known.
    pub(crate) fn has_corruption(&self) -> bool {
        self.read().corruption.is_some() || !self.corruptions.is_empty()
    }

    /// Returns all known corrupt locations of this bucket, without duplicates.
    pub(crate) fn corrupt_locations(&self) -> Vec<DamagedPlace> {
        let end = self.read().corruption.clone();
        let mut places = self.corruptions.locations();
        places.retain(|place| {
            end.as_ref()
                .is_none_or(|end| (end.segment, end.offset) != (place.segment, place.offset))
        });
        end.into_iter().chain(places).collect()
    }

    /// Returns the error for an operation that needs the corrupt part of the log.
    pub(crate) fn corruption_error(&self, corruption: &CorruptLocation) -> ReadError {
        let CorruptLocation { segment, offset, cause } = corruption.clone();
        ReadError::Damaged { bucket_id: self.bucket_id, segment, offset, cause }
    }

    /// Returns a stream's next version and partition key, or `None` if the stream has no events.
    pub(crate) async fn head(
        &self,
        partition: u16,
        stream_id: &StreamId,
    ) -> Result<Option<StreamHead>, ReadError> {
        let (sealed, corruption) = {
            let segments = self.read();
            if let Some(head) = segments.live_head(partition, stream_id) {
                return match &segments.corruption {
                    Some(corruption) => Err(self.corruption_error(corruption)),
                    None => Ok(Some(head)),
                };
            }
            (segments.sealed.clone(), segments.corruption.clone())
        };
        match corruption {
            Some(corruption) => Err(self.corruption_error(&corruption)),
            None => {
                let key = default_partition_key(stream_id.as_bytes());
                self.sealed_head(&sealed, &self.stream_query(partition, stream_id, key)).await
            }
        }
    }

    /// Returns the next version of a stream, if it is known without a disk read and the end of the log is not corrupt.
    pub(crate) fn known_end_of_stream(
        &self,
        partition: u16,
        stream_id: &StreamId,
        hash: u64,
    ) -> Option<u64> {
        let sealed = {
            let segments = self.read();
            if segments.corruption.is_some() {
                return None;
            }
            if let Some(found) = segments.live_stream(partition, stream_id.as_bytes(), hash) {
                return Some(found.next_version);
            }
            segments.sealed.clone()
        };
        let stream =
            self.stream_query(partition, stream_id, default_partition_key(stream_id.as_bytes()));
        self.cached_next_version(&sealed, &stream)
    }

    /// Like [`Self::known_end_of_stream`], but computes the stream hash itself.
    pub(crate) fn known_stream_len(&self, partition: u16, stream_id: &StreamId) -> Option<u64> {
        let hash = stream_hash(self.hash_seed(), partition, stream_id.as_bytes());
        self.known_end_of_stream(partition, stream_id, hash)
    }

    /// Returns a stream's next version. Unlike [`Self::head`], it does not determine the partition key, and it succeeds
    /// even if the end of the log is corrupt. If `needs_all` is set, it prefetches the index pages for all of the
    /// stream's versions.
    pub(crate) async fn end_of_stream<'a>(
        &self,
        partition: u16,
        stream_id: &'a StreamId,
        needs_all: bool,
    ) -> Result<StreamEnd<'a>, ReadError> {
        let (sealed, corruption) = {
            let segments = self.read();
            let corruption = segments.corruption.clone();
            if let Some(head) = segments.live_head(partition, stream_id) {
                let stream = self.stream_query(partition, stream_id, head.partition_key);
                return Ok(StreamEnd { stream, next_version: head.next_version, corruption });
            }
            (segments.sealed.clone(), corruption)
        };
        let stream =
            self.stream_query(partition, stream_id, default_partition_key(stream_id.as_bytes()));
        let next_version = self.sealed_next_version(&sealed, &stream, needs_all).await?;
        Ok(StreamEnd { stream, next_version, corruption })
    }

    /// Returns true if in-memory filters and time ranges prove that no sealed segment contains `event_id`. Does no I/O,
    /// so `false` means that the id may or may not be present.
    pub(crate) fn rules_out_event(&self, sealed: &SealedSegments, event_id: Uuid) -> bool {
        let (hash, sources) = (event_id_hash(self.hash_seed, &event_id), sealed.sources());
        sources.len() <= INLINE_FILTERS.get()
            && sources.iter().rev().all(|source| source.lacks_event(&event_id, hash))
    }

    /// Finds the frame that holds `event_id`, with `wanted` choosing between partitions. The search continues past
    /// unreadable data, and returns an error only if the event is not found elsewhere.
    pub(crate) async fn find_event(
        &self,
        wanted: PartitionScope,
        event_id: Uuid,
    ) -> Result<EventLookup, ReadError> {
        let hash = event_id_hash(self.hash_seed, &event_id);
        let (candidates, sealed, corruption) = {
            let segments = self.read();
            let candidates = segments.candidate_frames(live_hash(hash));
            (candidates, segments.sealed.clone(), segments.corruption.clone())
        };
        let mut found =
            EventLookup { frame: None, places: Vec::new(), seen: Vec::new(), corruption };
        let mut unread = None;
        for Locations { file, frames } in candidates {
            for place in frames {
                let offset = place.offset;
                let frame = match place.bytes {
                    Some(_) => self.frame(&file, place).await,
                    None => self.single_frame(&file, offset).await,
                };
                let frame = match frame {
                    Ok(frame) => frame,
                    Err(error) => {
                        unread.get_or_insert(error);
                        continue;
                    }
                };
                if self.check_candidate(&file, frame, wanted, event_id, &mut found)? {
                    return Ok(found);
                }
                found.seen.push((file.number, offset));
            }
        }
        let mut search = FileSearch::new(self, &sealed);
        while let Some(frames) = search.next_frames(&event_id, hash).await.transpose() {
            let looked = match frames {
                Ok(frames) => self.search_candidates(&frames, wanted, event_id, &mut found).await,
                Err(error) => Err(error),
            };
            match looked {
                Ok(false) => {}
                Ok(true) => return Ok(found),
                Err(error) => {
                    unread.get_or_insert(error);
                }
            }
        }
        match unread {
            Some(error) if found.frame.is_none() => Err(error),
            Some(_) | None => Ok(found),
        }
    }

    /// Checks candidate frames in sealed segments, continuing past corrupt ones. Returns `true` if the search can end.
    async fn search_candidates(
        &self,
        frames: &[(&SealedSegment, u64)],
        wanted: PartitionScope,
        event_id: Uuid,
        found: &mut EventLookup,
    ) -> Result<bool, ReadError> {
        let mut unread = None;
        for (segment, offset) in frames {
            let frame = match self.single_frame(&segment.file, *offset).await {
                Ok(frame) => frame,
                Err(error) => {
                    unread.get_or_insert(error);
                    continue;
                }
            };
            if self.check_candidate(&segment.file, frame, wanted, event_id, found)? {
                return Ok(true);
            }
        }
        unread.map_or(Ok(false), Err)
    }

    /// Adds a candidate frame to `found` if it holds the event; `true` if the search can end.
    fn check_candidate(
        &self,
        file: &DataFile,
        frame: VerifiedFrame,
        wanted: PartitionScope,
        event_id: Uuid,
        found: &mut EventLookup,
    ) -> Result<bool, ReadError> {
        let offset = frame.offset;
        let malformed = |error| self.frame_error(file, offset, &error);
        if wanted == PartitionScope::Every {
            found.places.extend(frame.locate_event(event_id).map_err(malformed)?);
            return Ok(false);
        }
        Ok(frame.has_event(event_id).map_err(malformed)? && found.record_match(frame, wanted))
    }

    /// Returns the verified frame at `place`. Uses `place.bytes` if they contain the whole frame, and reads `file`
    /// otherwise.
    pub(crate) async fn frame(
        &self,
        file: &DataFile,
        place: EventLocation,
    ) -> Result<VerifiedFrame, ReadError> {
        match place.bytes.map(|bytes| self.decode(file, bytes, place.offset)) {
            Some(Ok(frame)) => Ok(frame),
            // Box this future, which would otherwise enlarge the future of every read.
            None | Some(Err(FrameError::Short { .. })) => {
                Box::pin(self.frame_at(file, place.offset)).await
            }
            Some(Err(error)) => Err(self.frame_error(file, place.offset, &error)),
        }
    }

    /// Reads and verifies the frame at `offset` of a file, without loading the surrounding block.
    pub(crate) async fn single_frame(
        &self,
        file: &DataFile,
        offset: u64,
    ) -> Result<VerifiedFrame, ReadError> {
        let bytes = file.data.frames(offset..=offset, CacheFill::Yes).await;
        self.frame(file, EventLocation { offset, position: 0, bytes }).await
    }

    /// Reads and verifies the frame at `offset` of a file, loading the surrounding block into the block cache.
    pub(crate) async fn frame_at(
        &self,
        file: &DataFile,
        offset: u64,
    ) -> Result<VerifiedFrame, ReadError> {
        if let Some(bytes) = file.data.try_get_from(offset) {
            match self.decode(file, bytes, offset) {
                Ok(frame) => return Ok(frame),
                Err(FrameError::Short { .. }) => {} // the frame extends past the available bytes
                Err(error) => return Err(self.frame_error(file, offset, &error)),
            }
        }
        let header = self.read_bytes(file, offset, FRAME_HEADER_LEN).await?;
        let header = frame::decode_header(&header);
        let header = header.map_err(|error| self.frame_error(file, offset, &error))?;
        let cached =
            || is_large(&header).then(|| file.data.parsed_frame(offset, &header)).flatten();
        if let Some(opened) = cached() {
            return Ok(VerifiedFrame::Parsed(opened));
        }
        let len = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
        let memory = file.data.reserve_memory(len).await;
        // Another reader may have loaded the frame during the wait.
        if let Some(opened) = memory.as_ref().and_then(|_| cached()) {
            return Ok(VerifiedFrame::Parsed(opened));
        }
        let epoch = file.data.epoch();
        let bytes = match file.data.try_get(offset, len) {
            Some(bytes) => bytes,
            None => self.read_bytes(file, offset, len).await?,
        };
        if is_large(&header) {
            yield_now().await; // reading, verifying and parsing a large frame each take milliseconds
        }
        let decoded = self.decode(file, bytes, offset);
        if is_large(&header) {
            file.data.drop_stale_parsed(epoch);
        }
        let error = match decoded {
            Ok(frame) => return Ok(frame),
            Err(error) => error,
        };
        // The cached blocks may mix data from before and after a redaction, so retry without the cache.
        if file.view.generation() > 0
            && let Ok(frame) = Box::pin(read_frame(file.raw.as_ref(), offset)).await
        {
            return Ok(VerifiedFrame::Plain(frame));
        }
        Err(self.frame_error(file, offset, &error))
    }

    /// Drops the frames of a file from memory, after a redaction.
    pub(crate) fn drop_cached_frames(&self, file: &DataFile) {
        file.data.invalidate();
        let recent = std::mem::take(&mut self.write().recent);
        drop(recent); // outside the lock
    }

    /// Decodes the frame at the start of `bytes`. A large frame is also indexed and cached.
    fn decode(
        &self,
        file: &DataFile,
        bytes: Bytes,
        offset: u64,
    ) -> Result<VerifiedFrame, FrameError> {
        let header = frame::decode_header(&bytes)?;
        if !is_large(&header) {
            return frame::decode_body(header, bytes, offset).map(VerifiedFrame::Plain);
        }
        if let Some(opened) = file.data.parsed_frame(offset, &header) {
            return Ok(VerifiedFrame::Parsed(opened));
        }
        let frame = frame::decode_body(header, bytes, offset)?;
        // If the events cannot be parsed, return the plain frame. The caller gets the error when it reads them.
        let Ok(opened) = ParsedFrame::new(frame.clone(), self.hash_seed) else {
            return Ok(VerifiedFrame::Plain(frame));
        };
        let opened = Arc::new(opened);
        file.data.cache_parsed(offset, &opened);
        Ok(VerifiedFrame::Parsed(opened))
    }

    async fn read_bytes(
        &self,
        file: &DataFile,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, ReadError> {
        let mut bytes = file.data.get(offset, len).await;
        if bytes.as_ref().is_err_and(|error| error.kind == DiskErrorKind::Io) {
            // Reading the whole block failed. Retry with the exact range, which may avoid the unreadable sector.
            bytes = cached_file::read(file.raw.as_ref(), offset, len).await;
        }
        bytes.map_err(|source| {
            if source.kind == DiskErrorKind::Io {
                self.record_corruption(file.number, offset, &source.to_string());
            }
            ReadError::Disk { bucket_id: self.bucket_id, source }
        })
    }

    /// Records a corrupt frame, and returns the read error for it.
    pub(crate) fn frame_error(
        &self,
        file: &DataFile,
        offset: u64,
        cause: &dyn std::error::Error,
    ) -> ReadError {
        self.record_corruption(file.number, offset, &cause.to_string());
        self.unreadable_error(file, offset, cause)
    }

    /// Like [`Self::frame_error`], unless the read failed for lack of file descriptors.
    pub(crate) fn read_error(
        &self,
        file: &DataFile,
        offset: u64,
        cause: &dyn ReadFailure,
    ) -> ReadError {
        self.fd_limit_error(cause).unwrap_or_else(|| self.frame_error(file, offset, cause))
    }

    fn fd_limit_error(&self, cause: &dyn ReadFailure) -> Option<ReadError> {
        Some(ReadError::Disk { bucket_id: self.bucket_id, source: cause.fd_limit_error()?.clone() })
    }

    /// Returns the error for unreadable data at `offset` of a file, without recording it as log corruption.
    pub(crate) fn unreadable_error(
        &self,
        file: &DataFile,
        offset: u64,
        cause: &dyn std::error::Error,
    ) -> ReadError {
        let cause = cause.to_string();
        ReadError::Damaged { bucket_id: self.bucket_id, segment: file.number, offset, cause }
    }

    /// Requests a rebuild of a segment's index after a page failed, and returns the read error.
    pub(crate) fn index_error(&self, file: &DataFile, cause: &IndexError) -> ReadError {
        self.fd_limit_error(cause).unwrap_or_else(|| {
            self.repairs.request(file.number);
            self.unreadable_error(file, 0, cause)
        })
    }

    /// Records a read error in a merged index file. Unless the error may be transient, the file is marked as failed,
    /// and lookups use the per-segment indexes until it is rebuilt.
    pub(crate) fn record_run_error(&self, run: &Run, error: &IndexError) {
        if error.fd_limit_error().is_none() && run.record_error(error) {
            let error = error as &dyn std::error::Error;
            tracing::warn!(bucket = self.bucket_id, segments = %run.span, error, "failed to read a merged index; using the segment indexes until it is rebuilt. No events are affected");
            self.sources_changed.notify_waiters();
        }
    }
}

#[derive(Debug)]
pub(crate) struct EventLookup {
    pub(crate) frame: Option<VerifiedFrame>,
    /// The locations of all matching events. Filled instead of `frame` for [`PartitionScope::Every`].
    pub(crate) places: Vec<EventPlace>,
    /// The (segment, offset) of each candidate frame in unsealed segments that was read but was not a definitive match.
    pub(crate) seen: Vec<(u64, u64)>,
    /// Corruption that hides the end of the log. If set, "not found" is uncertain.
    pub(crate) corruption: Option<CorruptLocation>,
}

/// Selects the partitions in which to find an event id. The same id can occur once in each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartitionScope {
    Only(u16),
    /// This partition if it has the event, otherwise the lowest one that does.
    Preferably(u16),
    /// Every partition that has an event with the id.
    Every,
}

impl EventLookup {
    /// Keeps `frame`, which holds the id, if it is the best match so far. Returns `true` if no better match is
    /// possible.
    fn record_match(&mut self, frame: VerifiedFrame, wanted: PartitionScope) -> bool {
        let partition = frame.header.partition;
        match wanted {
            PartitionScope::Every => false,
            PartitionScope::Only(only) if partition != only => false,
            PartitionScope::Only(best) | PartitionScope::Preferably(best) if partition == best => {
                self.frame = Some(frame);
                true
            }
            PartitionScope::Only(_) | PartitionScope::Preferably(_) => {
                let lowest = self.frame.as_ref().map_or(u16::MAX, |it| it.header.partition);
                if self.frame.is_none() || partition < lowest {
                    self.frame = Some(frame);
                }
                false
            }
        }
    }
}

pub(crate) fn live_hash(hash: u64) -> u32 {
    u32::try_from(hash >> 32).expect("the value fits in 32 bits")
}
