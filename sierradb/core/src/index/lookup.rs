//! Finds the events of one bucket across all of its segments.
//!
//! A [`SegmentSet`] holds the unsealed segments with their in-memory indexes, and the sealed segments with their index
//! files. A lookup goes from newest to oldest: first the in-memory indexes, then the index files and merged indexes
//! that their filters do not rule out. Indexes store hashes, so a hit is only a candidate until a check word or the
//! frame itself confirms it.
//!
//! Frames are verified when they are read. A corrupt frame is recorded in [`damages`] and fails the read. A corrupt
//! index page is recorded in [`repairs`], and the index is rebuilt from its segment.
//!
//! Invariants:
//! - One lock guards the segment list and the in-memory indexes, and writers raise the watermark under it. A reader
//!   that sees an event therefore also sees a watermark that covers it.
//! - The lock is never held during disk I/O. A location found under it stays valid, because readers keep the file open
//!   and committed frames never move.
//! - Every unsealed segment is newer than every sealed one.

pub(crate) mod damage_notes;
pub(crate) mod damages;
pub(crate) mod data_file;
pub(crate) mod heads;
pub(crate) mod identify;
pub(crate) mod new_streams;
pub(crate) mod repairs;
pub(crate) mod sealed_heads;
pub(crate) mod search;
pub(crate) mod segments;
pub(crate) mod sources;

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use sierradb_io::{DiskErrorKind, Io, MutantFlag, mutant_flag, site};
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::{PartitionId, StreamId};
use tokio::sync::Notify;
use tokio::task::yield_now;
use uuid::Uuid;

use super::file::pages::IndexError;
use super::file::run::Run;
use super::lookup::damages::DamageList;
pub(crate) use super::lookup::data_file::DataFile;
use super::lookup::heads::{HeadCache, StreamHead};
use super::lookup::identify::Wanted;
use super::lookup::repairs::IndexRepairs;
use super::lookup::search::Search;
pub(crate) use super::lookup::segments::{
    Damage, FoundStream, LiveSegment, Place, Places, SealedSegment, Segments, StreamPlace, overlap,
};
use super::lookup::sources::Sealed;
use super::secondary::files::SecondaryFiles;
use crate::base::error::ReadError;
use crate::base::event::EventPlace;
use crate::base::feed::Feed;
use crate::base::hash::{event_id_hash, stream_hash};
use crate::base::limits::{INLINE_FILTERS, PREFETCHED_FRAMES};
use crate::base::stats::DamagedPlace;
use crate::cache::fetch::{self, Keep};
use crate::cache::opened::{OpenedFrame, ReadFrame, is_large};
use crate::cache::streams::StreamCache;
use crate::segment::frame::{self, FRAME_HEADER_LEN, FrameError};
use crate::segment::reader::read_frame;

/// The segments of one bucket and how to find things in them.
#[derive(Debug)]
pub(crate) struct SegmentSet {
    bucket_id: u16,
    bucket_count: u16,
    hash_seed: u64,
    feed: Arc<Feed>,
    segments: RwLock<Segments>,
    pub(crate) heads: HeadCache,
    pub(crate) streams: StreamCache,
    /// `None` in offline tools, which do not search.
    pub(crate) secondary: Option<SecondaryFiles>,
    /// The most disk reads of frames that a scan has in flight.
    pub(crate) prefetched_frames: u64,
    /// Wakes those who merge indexes and keep filters: the sources have changed, or a run has failed.
    pub(crate) sources_changed: Arc<Notify>,
    /// Index files found damaged while serving.
    pub(crate) repairs: IndexRepairs,
    /// Damaged frames met while serving.
    pub(crate) damages: DamageList,
    pub(crate) bugs: Bugs,
}

/// Deliberate bugs of look-ups.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bugs {
    frame: frame::Bugs,
    /// The hash of a stream is taken for proof of stream and key.
    ignores_check_word: MutantFlag,
    /// The segments of a run that failed are not asked.
    passes_failed_run: MutantFlag,
    /// A scan skips the first frame that it has not prefetched.
    pub(crate) skips_frame: MutantFlag,
    /// A search misses candidates at the end of a segment's last chunk of rows.
    pub(crate) misses_chunk_end: MutantFlag,
    /// A search skips the unsealed segments.
    pub(crate) skips_unsealed: MutantFlag,
    /// A search skips the events that have no secondary index.
    pub(crate) skips_unindexed: MutantFlag,
    /// A scan reports more events although only trimmed ones follow.
    pub(crate) counts_trimmed: MutantFlag,
    /// A scan returns the salt as an extension.
    pub(crate) shows_salt: MutantFlag,
    /// A redaction keeps the recent frames, and a scan returns their content.
    pub(crate) keeps_recent: MutantFlag,
}

impl Bugs {
    /// Returns the bugs that are switched on in `io`.
    fn of(io: &Io) -> Self {
        Self {
            frame: frame::Bugs::of(io),
            ignores_check_word: mutant_flag!(io, check_word_ignored),
            passes_failed_run: mutant_flag!(io, failed_run_passed),
            skips_frame: mutant_flag!(io, window_skips_frame),
            misses_chunk_end: mutant_flag!(io, chunk_end_missed),
            skips_unsealed: mutant_flag!(io, unsealed_skipped),
            skips_unindexed: mutant_flag!(io, unindexed_skipped),
            counts_trimmed: mutant_flag!(io, has_more_ignores_trims),
            shows_salt: mutant_flag!(io, salt_shown),
            keeps_recent: mutant_flag!(io, recent_frames_kept),
        }
    }
}

/// How far a stream goes, for a reader.
pub(crate) struct StreamEnd<'a> {
    pub(crate) stream: Wanted<'a>,
    /// One above its last version; 0 without events.
    pub(crate) next_version: u64,
    /// What may hide more.
    pub(crate) damage: Option<Damage>,
}

impl SegmentSet {
    /// The segments of bucket `bucket_id` of `bucket_count`.
    pub(crate) fn new(
        (bucket_id, bucket_count): (u16, u16),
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
            damages: DamageList::default(),
            bugs: Bugs::default(),
        }
    }

    /// Applies the tunables and deliberate bugs of `io`.
    pub(crate) fn tune(&mut self, io: &Io) {
        self.bugs = Bugs::of(io);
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

    /// The segments, for a short look without any wait.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Segments> {
        self.segments.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The segments, for commit, roll and seal alone.
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Segments> {
        self.segments.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the list of sealed segments and sources; readers keep the one they have.
    pub(crate) fn change_sealed<T>(&self, change: impl FnOnce(&mut Sealed) -> T) -> T {
        let mut segments = self.write();
        let old = Arc::clone(&segments.sealed);
        let outcome = change(Arc::make_mut(&mut segments.sealed));
        drop(segments);
        drop(old); // outside the lock: it may be the last to hold files and filters
        outcome
    }

    /// The watermark of a partition together with the damage that may hide more.
    pub(crate) fn end_of_partition(&self, partition: PartitionId) -> (u64, Option<Damage>) {
        let segments = self.read();
        (self.feed.watermark(partition), segments.damage.clone())
    }

    /// The watermark of a partition, which cannot change while the caller holds `_segments`.
    pub(crate) fn watermark(&self, _segments: &Segments, partition: PartitionId) -> u64 {
        self.feed.watermark(partition)
    }

    /// Notes damage of the log at a place, for operators.
    pub(crate) fn note_damage(&self, segment: u64, offset: u64, cause: &str) {
        if self.damages.note(segment, offset, cause) {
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

    /// Takes over damage that was known before the start, and says so.
    pub(crate) fn recall_damages(&self, places: Vec<DamagedPlace>) {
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
        self.damages.recall(places);
    }

    /// All damage known of this bucket, each place once.
    pub(crate) fn damaged_places(&self) -> Vec<DamagedPlace> {
        let end = self.read().damage.clone();
        let mut places = self.damages.places();
        places.retain(|place| {
            end.as_ref()
                .is_none_or(|end| (end.segment, end.offset) != (place.segment, place.offset))
        });
        end.into_iter().chain(places).collect()
    }

    /// What an operation that needs the lost part of the log is told.
    pub(crate) fn damaged(&self, damage: &Damage) -> ReadError {
        ReadError::Damaged {
            bucket_id: self.bucket_id,
            segment: damage.segment,
            offset: damage.offset,
            cause: damage.cause.clone(),
        }
    }

    /// Head of a stream; `None` if it has no events.
    pub(crate) async fn head(
        &self,
        partition: u16,
        stream_id: &StreamId,
    ) -> Result<Option<StreamHead>, ReadError> {
        let (sealed, damage) = {
            let segments = self.read();
            if let Some(head) = segments.live_head(partition, stream_id) {
                return match &segments.damage {
                    Some(damage) => Err(self.damaged(damage)),
                    None => Ok(Some(head)),
                };
            }
            (segments.sealed.clone(), segments.damage.clone())
        };
        match damage {
            Some(damage) => Err(self.damaged(&damage)),
            None => {
                let key = default_partition_key(stream_id.as_bytes());
                self.sealed_head(&sealed, &self.wanted(partition, stream_id, key)).await
            }
        }
    }

    /// One above the last version of the stream with this hash, if memory can tell and the log has no known corruption at
    /// its end.
    pub(crate) fn known_end_of_stream(
        &self,
        partition: u16,
        stream_id: &StreamId,
        hash: u64,
    ) -> Option<u64> {
        let sealed = {
            let segments = self.read();
            if segments.damage.is_some() {
                return None;
            }
            if let Some(found) = segments.live_stream(partition, stream_id.as_bytes(), hash) {
                return Some(found.next_version);
            }
            segments.sealed.clone()
        };
        let stream = self.wanted(partition, stream_id, default_partition_key(stream_id.as_bytes()));
        self.remembered_next_version(&sealed, &stream)
    }

    /// As [`Self::known_end_of_stream`], for a caller without the hash.
    pub(crate) fn known_len(&self, partition: u16, stream_id: &StreamId) -> Option<u64> {
        let hash = stream_hash(self.hash_seed(), partition, stream_id.as_bytes());
        self.known_end_of_stream(partition, stream_id, hash)
    }

    /// As [`Self::head`] for those who need no key, and also before damage. A caller that `needs_all` versions has the index
    /// pages for them requested together with the first one.
    pub(crate) async fn end_of_stream<'a>(
        &self,
        partition: u16,
        stream_id: &'a StreamId,
        needs_all: bool,
    ) -> Result<StreamEnd<'a>, ReadError> {
        let (sealed, damage) = {
            let segments = self.read();
            let damage = segments.damage.clone();
            if let Some(head) = segments.live_head(partition, stream_id) {
                let stream = self.wanted(partition, stream_id, head.partition_key);
                return Ok(StreamEnd { stream, next_version: head.next_version, damage });
            }
            (segments.sealed.clone(), damage)
        };
        let stream = self.wanted(partition, stream_id, default_partition_key(stream_id.as_bytes()));
        let next_version = self.sealed_next_version(&sealed, &stream, needs_all).await?;
        Ok(StreamEnd { stream, next_version, damage })
    }

    /// Whether memory rules an event id out of all of `sealed`. Reads nothing; `false` is no answer.
    pub(crate) fn rules_out_event(&self, sealed: &Sealed, event_id: Uuid) -> bool {
        let (hash, sources) = (event_id_hash(self.hash_seed, &event_id), sealed.sources());
        sources.len() <= INLINE_FILTERS
            && sources.iter().rev().all(|source| source.lacks_event(&event_id, hash))
    }

    /// The frame that holds `event_id`; in which of several partitions is up to `wanted`. What cannot be read hides
    /// nothing that can: an error is the answer only if the event is found nowhere else.
    pub(crate) async fn find_event(
        &self,
        wanted: WantedPartition,
        event_id: Uuid,
    ) -> Result<Found, ReadError> {
        let hash = event_id_hash(self.hash_seed, &event_id);
        let (candidates, sealed, damage) = {
            let segments = self.read();
            (segments.candidates(live_hash(hash)), segments.sealed.clone(), segments.damage.clone())
        };
        let mut found = Found { frame: None, places: Vec::new(), seen: Vec::new(), damage };
        let mut unread = None;
        for Places { file, frames } in candidates {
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
                if self.examine(&file, frame, (wanted, event_id), &mut found)? {
                    return Ok(found);
                }
                found.seen.push((file.number, offset));
            }
        }
        let mut search = Search::new(self, &sealed);
        while let Some(frames) = search.next_frames(&event_id, hash).await.transpose() {
            let looked = match frames {
                Ok(frames) => self.find_among(&frames, wanted, event_id, &mut found).await,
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

    /// Looks into frames of sealed segments; `true` if nothing better can be found elsewhere. A damaged candidate does not
    /// hide the others.
    async fn find_among(
        &self,
        frames: &[(&SealedSegment, u64)],
        wanted: WantedPartition,
        event_id: Uuid,
        found: &mut Found,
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
            if self.examine(&segment.file, frame, (wanted, event_id), found)? {
                return Ok(true);
            }
        }
        unread.map_or(Ok(false), Err)
    }

    /// Adds a candidate frame to `found` if it holds the event; `true` if the search can end.
    fn examine(
        &self,
        file: &DataFile,
        frame: ReadFrame,
        (wanted, event_id): (WantedPartition, Uuid),
        found: &mut Found,
    ) -> Result<bool, ReadError> {
        let offset = frame.offset;
        let malformed = |error| self.frame_error(file, offset, &error);
        if wanted == WantedPartition::Every {
            found.places.extend(frame.place_of(event_id).map_err(malformed)?);
            return Ok(false);
        }
        Ok(frame.has_event(event_id).map_err(malformed)? && found.is_enough(frame, wanted))
    }

    /// Reads and verifies the frame at a place of a file.
    pub(crate) async fn frame(
        &self,
        file: &DataFile,
        place: Place,
    ) -> Result<ReadFrame, ReadError> {
        match place.bytes.map(|bytes| self.decode(file, bytes, place.offset)) {
            Some(Ok(frame)) => Ok(frame),
            // Boxed: the future of each read would else carry it, and be copied with it.
            None | Some(Err(FrameError::Short { .. })) => {
                Box::pin(self.frame_at(file, place.offset)).await
            }
            Some(Err(error)) => Err(self.frame_error(file, place.offset, &error)),
        }
    }

    /// Reads and verifies the frame at `offset` of a file, whose neighbours nobody wants.
    pub(crate) async fn single_frame(
        &self,
        file: &DataFile,
        offset: u64,
    ) -> Result<ReadFrame, ReadError> {
        let bytes = file.data.frames(offset..=offset, Keep::Yes).await;
        self.frame(file, Place { offset, position: 0, bytes }).await
    }

    /// Reads and verifies the frame at `offset` of a file, with the block around it.
    pub(crate) async fn frame_at(
        &self,
        file: &DataFile,
        offset: u64,
    ) -> Result<ReadFrame, ReadError> {
        if let Some(bytes) = file.data.try_from(offset) {
            match self.decode(file, bytes, offset) {
                Ok(frame) => return Ok(frame),
                Err(FrameError::Short { .. }) => {} // it goes on behind what was at hand
                Err(error) => return Err(self.frame_error(file, offset, &error)),
            }
        }
        let header = self.bytes(file, offset, FRAME_HEADER_LEN).await?;
        let header = self.bugs.frame.decode_header(&header);
        let header = header.map_err(|error| self.frame_error(file, offset, &error))?;
        if let Some(opened) = is_large(&header).then(|| file.data.opened(offset, &header)).flatten()
        {
            return Ok(ReadFrame::Opened(opened));
        }
        let len = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
        let bytes = match file.data.try_get(offset, len) {
            Some(bytes) => bytes,
            None => self.bytes(file, offset, len).await?,
        };
        if is_large(&header) {
            yield_now().await; // each of reading, checking and opening it takes some milliseconds
        }
        let error = match self.decode(file, bytes, offset) {
            Ok(frame) => return Ok(frame),
            Err(error) => error,
        };
        // Its blocks may be from before and after a redaction.
        if file.view.generation() > 0
            && let Ok(frame) = Box::pin(read_frame(file.raw.as_ref(), offset)).await
        {
            return Ok(ReadFrame::Plain(frame));
        }
        Err(self.frame_error(file, offset, &error))
    }

    /// Drops the frames of a file from memory, after a redaction.
    pub(crate) fn drop_cached_frames(&self, file: &DataFile) {
        file.data.invalidate();
        if self.bugs.keeps_recent.is_on() {
            return;
        }
        let recent = std::mem::take(&mut self.write().recent);
        drop(recent); // outside the lock
    }

    /// The frame that `bytes` of a file begin with, opened if it is a large one.
    fn decode(&self, file: &DataFile, bytes: Bytes, offset: u64) -> Result<ReadFrame, FrameError> {
        let header = self.bugs.frame.decode_header(&bytes)?;
        if !is_large(&header) {
            return self.bugs.frame.decode_body(header, bytes, offset).map(ReadFrame::Plain);
        }
        if let Some(opened) = file.data.opened(offset, &header) {
            return Ok(ReadFrame::Opened(opened));
        }
        let frame = self.bugs.frame.decode_body(header, bytes, offset)?;
        // What cannot be opened shows why to whoever looks for an event in it.
        let Ok(opened) = OpenedFrame::new(frame.clone(), self.hash_seed) else {
            return Ok(ReadFrame::Plain(frame));
        };
        let opened = Arc::new(opened);
        file.data.keep_open(offset, &opened);
        Ok(ReadFrame::Opened(opened))
    }

    async fn bytes(&self, file: &DataFile, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        let mut bytes = file.data.get(offset, len).await;
        if bytes.as_ref().is_err_and(|error| error.kind == DiskErrorKind::Io) {
            // A whole block was read: what lies beside an unreadable sector is read without it.
            bytes = fetch::read(file.raw.as_ref(), offset, len).await;
        }
        bytes.map_err(|source| {
            if source.kind == DiskErrorKind::Io {
                self.note_damage(file.number, offset, &source.to_string());
            }
            ReadError::Disk { bucket_id: self.bucket_id, source }
        })
    }

    /// A frame is damaged: notes it.
    pub(crate) fn frame_error(
        &self,
        file: &DataFile,
        offset: u64,
        cause: &dyn std::error::Error,
    ) -> ReadError {
        self.note_damage(file.number, offset, &cause.to_string());
        self.unreadable(file, offset, cause)
    }

    /// Something at `offset` of a file cannot be read, which need not be damage of the log.
    pub(crate) fn unreadable(
        &self,
        file: &DataFile,
        offset: u64,
        cause: &dyn std::error::Error,
    ) -> ReadError {
        let cause = cause.to_string();
        ReadError::Damaged { bucket_id: self.bucket_id, segment: file.number, offset, cause }
    }

    /// A page of a segment's index cannot be used: the index is wanted anew.
    pub(crate) fn index_error(&self, file: &DataFile, cause: &dyn std::error::Error) -> ReadError {
        self.repairs.want(file.number);
        self.unreadable(file, 0, cause)
    }

    /// A page of a run cannot be used: its segments answer until it is merged again.
    pub(crate) fn run_failed(&self, run: &Run, error: &IndexError) {
        if run.fail_for(error) {
            let error = error as &dyn std::error::Error;
            tracing::warn!(bucket = self.bucket_id, segments = %run.span, error, "failed to read a merged index; using the segment indexes until it is rebuilt. No events are affected");
            self.sources_changed.notify_waiters();
        }
    }
}

/// Result of a search for an event id.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) frame: Option<ReadFrame>,
    /// The result for [`WantedPartition::Every`], which keeps no frame.
    pub(crate) places: Vec<EventPlace>,
    /// Candidates that were looked at and are not what was wanted alone: (segment, offset).
    pub(crate) seen: Vec<(u64, u64)>,
    /// The log goes on where it cannot be read: "not found" is not certain.
    pub(crate) damage: Option<Damage>,
}

/// Which partition's event is meant, since an id may be used once in each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WantedPartition {
    /// This one alone.
    Only(u16),
    /// This one, else the lowest.
    Preferably(u16),
    /// All that have an event with the id.
    Every,
}

impl Found {
    /// Takes a frame that holds the id, if it is better than what is there; `true` if none can be better.
    fn is_enough(&mut self, frame: ReadFrame, wanted: WantedPartition) -> bool {
        let partition = frame.header.partition;
        match wanted {
            WantedPartition::Every => false,
            WantedPartition::Only(only) if partition != only => false,
            WantedPartition::Only(best) | WantedPartition::Preferably(best)
                if partition == best =>
            {
                self.frame = Some(frame);
                true
            }
            WantedPartition::Only(_) | WantedPartition::Preferably(_) => {
                let lowest = self.frame.as_ref().map_or(u16::MAX, |it| it.header.partition);
                if self.frame.is_none() || partition < lowest {
                    self.frame = Some(frame);
                }
                false
            }
        }
    }
}

/// The part of an id's hash that live indexes keep.
pub(crate) fn live_hash(hash: u64) -> u32 {
    u32::try_from(hash >> 32).expect("32 bits remain")
}
