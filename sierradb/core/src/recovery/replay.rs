//! Replays the segments of one bucket, oldest first, for [recovery](super::open).
//!
//! A sealed segment is accepted on the strength of its index file, without reading its frames. For an unsealed segment,
//! the replay loads the checkpoint, then verifies and indexes each later frame up to the first position that holds no
//! valid frame. A [tail scan](super::tail_scan) and a [verdict](super::verdict) decide whether that position is
//! the clean end of the segment, a torn write, or corruption. Along the way, the replay collects the evidence of how
//! far the log was durable: the state file, index footers, checkpoints and sync markers.
//!
//! Invariants:
//! - Segment numbers are consecutive, and each header continues the log index and checksum chain of the segment before
//!   it. Anything else is corruption.
//! - The replay stops at the first corruption that it finds.
//! - In [`ReplayMode::ReadOnly`], which `sierradb repair` uses for its diagnosis, nothing is written.

mod sealed;
mod uncommitted_tail;
mod unsynced;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use sierradb_io::{DiskError, File, Io, mutant, site};

use self::unsynced::UnsyncedFrames;
use super::found_segments::{FoundSegment, TailContext, load_orphan_checkpoint};
use super::open::RecoverySettings;
use super::verdict::TailVerdict;
use crate::base::error::OpenError;
use crate::base::limits::{MAX_TIME_PROBES, START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::cache::cached_file::read;
use crate::checkpoint;
use crate::checkpoint::delta::{DeltaBuilder, LogPosition};
use crate::checkpoint::file::LoadedCheckpoint;
use crate::directory::corrupt_copies;
use crate::directory::data_dir::bucket_dir;
use crate::directory::state_file::PersistentState;
use crate::index::lookup::{CorruptLocation, DataFile, LiveSegment, SealedSegment};
use crate::index::memory::live::LiveIndex;
use crate::index::secondary::live::LiveSecondary;
use crate::recovery::tail_scan::{TailKind, TailScan};
use crate::recovery::terms::TermSegment;
use crate::replica::tail::{Tail, TailSegment};
use crate::segment::compacted::expand;
use crate::segment::event_codec::append_time_ns;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, LogEnd, SegmentHeader};
use crate::segment::frame::Frame;
use crate::segment::preallocate::SegmentSpace;
use crate::segment::reader::{BadFrameCause, FrameReader, ScanError, read_frame};
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

pub(super) struct Replay<'a> {
    pub(super) io: &'a Io,
    pub(super) settings: &'a RecoverySettings,
    pub(super) bucket_id: u16,
    pub(super) dir: PathBuf,
    /// Highest index known to have been durable.
    pub(super) durable_index: u64,
    pub(super) sealed: Vec<Arc<SealedSegment>>,
    pub(super) live: Vec<LiveSegment>,
    /// The segment that the log ends in.
    pub(super) active: Option<(ActiveSegment, Arc<dyn File>)>,
    /// Whether the active segment's header is on disk.
    pub(super) has_header: bool,
    pub(super) corruption: Option<CorruptLocation>,
    pub(super) last_append_time_ns: u64,
    /// Index of the last good frame.
    pub(super) last_index: u64,
    /// The end of the last replayed segment.
    end: Option<LogEnd>,
    /// The frames of the last replayed segment that may not have reached the disk.
    unsynced: Option<UnsyncedFrames>,
    /// The event indexes loaded from checkpoints whose frames are missing or corrupt. Only `ReplayMode::ReadOnly`
    /// collects them.
    pub(super) unused: Vec<LiveIndex>,
    pub(super) mode: ReplayMode,
    pub(super) unreadable: OnUnreadable,
    /// In a cluster, the uncommitted entries, which a leader may replace.
    pub(super) tail: Option<Tail>,
    /// The replayed segments, oldest first.
    pub(super) spans: Vec<TermSegment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplayMode {
    Repair,
    ReadOnly,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        io: &'a Io,
        bucket_id: u16,
        settings: &'a RecoverySettings,
        state: &PersistentState,
        mode: ReplayMode,
        unreadable: OnUnreadable,
    ) -> Self {
        Self {
            io,
            settings,
            bucket_id,
            dir: bucket_dir(&settings.dir, bucket_id),
            durable_index: state.durable_commit,
            sealed: Vec::new(),
            live: Vec::new(),
            active: None,
            has_header: true,
            corruption: None,
            last_append_time_ns: 0,
            last_index: state.base_index,
            end: None,
            unsynced: None,
            unused: Vec::new(),
            mode,
            unreadable,
            tail: settings.members.as_ref().map(|_| Tail::new(state.durable_commit)),
            spans: Vec::new(),
        }
    }

    pub(super) async fn run(
        &mut self,
        candidates: Vec<FoundSegment>,
        first_segment: u64,
    ) -> Result<(), OpenError> {
        let mut expected: Option<LogEnd> = None;
        let mut left = candidates.as_slice();
        let mut next_number = first_segment;
        while let Some((candidate, later)) = left.split_first() {
            if candidate.number != next_number {
                self.record_corruption(next_number, 0, "the segment file is missing");
                if self.tail.is_some() && self.mode == ReplayMode::Repair {
                    let size = self.settings.manifest.segment_size_bytes;
                    let space = SegmentSpace::create(self.io, &self.dir, next_number, size).await?;
                    self.prepare_rewrite(next_number, expected, space.file());
                }
                break;
            }
            let header = match self.check_header(candidate, expected, later).await? {
                Some(header) => header,
                None if self.tail.is_some() => return self.make_writable(candidate).await,
                None => break,
            };
            self.unsynced = None; // earlier segments were synced before this one began
            let end = match self.load_sealed(candidate, header, later).await? {
                Some(end) => Some(end),
                None => {
                    self.make_writable(candidate).await?;
                    self.replay_unsealed(candidate, header, later).await?
                }
            };
            let sealed = self.sealed.last().filter(|it| it.file.number == header.number).cloned();
            self.spans.push(TermSegment { header, file: candidate.file.clone(), sealed });
            let Some(end) = end else { break };
            (expected, self.end) = (Some(end), Some(end));
            next_number += 1;
            left = later;
        }
        Ok(())
    }

    /// Returns the header of `candidate` if that segment continues the log. Returns `None`, which ends the replay, if
    /// the segment is unused, torn or corrupt.
    async fn check_header(
        &mut self,
        candidate: &FoundSegment,
        expected: Option<LogEnd>,
        later: &[FoundSegment],
    ) -> Result<Option<SegmentHeader>, OpenError> {
        let first = self.settings.manifest.first_header(self.bucket_id);
        let end = expected.unwrap_or_else(|| ActiveSegment::new(first).end());
        if let Ok(header) = &candidate.header {
            let fits = (header.first_index, header.chain) == (end.next_index, end.chain)
                && header.group == first.group;
            if fits {
                return Ok(Some(*header));
            }
            self.record_corruption(candidate.number, 0, "the segment does not continue the log");
            self.prepare_rewrite(candidate.number, expected, &candidate.file);
            return Ok(None);
        }
        // There is no header: the file was preallocated and never used, or its first batch was torn.
        let scene_end = LogEnd { end_offset: 0, ..end };
        let (verdict, nonzero_end) = self.classify_end(candidate, scene_end, false, later).await?;
        match verdict {
            TailVerdict::CleanEnd => {
                self.io.mark(site!("recovery.prepared_segment_empty"));
            }
            TailVerdict::Torn => self.truncate_torn(candidate, 0..nonzero_end).await?,
            TailVerdict::CorruptMiddle { .. } | TailVerdict::CorruptTail => {
                self.record_corruption(candidate.number, 0, "the segment header is corrupt");
                self.prepare_rewrite(candidate.number, expected, &candidate.file);
                return Ok(None);
            }
        }
        if expected.is_none() {
            self.active = Some((ActiveSegment::new(first), candidate.file.clone()));
            self.live.push(LiveSegment::empty(
                self.data_file(candidate.number, &candidate.file),
                self.settings.manifest.hash_seed,
            ));
            self.has_header = false;
        }
        Ok(None)
    }

    /// Replays an unsealed segment. Returns its end position if the log continues in the next segment, and `None` if
    /// the log ends here.
    async fn replay_unsealed(
        &mut self,
        candidate: &FoundSegment,
        header: SegmentHeader,
        later: &[FoundSegment],
    ) -> Result<Option<LogEnd>, OpenError> {
        let hash_seed = self.settings.manifest.hash_seed;
        let mut recalled =
            checkpoint::file::load_checkpoint(self.io, &self.dir, &header, hash_seed).await;
        if let Some(marker) = &recalled.marker {
            self.durable_index = self.durable_index.max(marker.index);
        }
        if later.iter().any(|later| later.has_index) {
            // Ignore any leftover checkpoint. This segment is unsealed although a later one is sealed, so it must
            // contain a corrupt frame. Replay must stop at that frame, and resuming from the checkpoint could skip it.
            recalled.index = LiveIndex::new(hash_seed);
            recalled.end = None;
        }
        let marked_index = recalled.marker.map(|marker| marker.index);
        let checkpointed = recalled.end.map_or(0, |end| end.end_offset);
        let (mut live, position) = self.resume_at_checkpoint(candidate, header, recalled).await;
        self.index_before_checkpoint(&mut live);
        let scanned = self.scan_frames(candidate, position, later, &mut live).await?;
        let mut active = scanned.0;
        let end = active.end();
        (self.last_index, self.end) = (end.next_index - 1, Some(end));
        let is_rolled = if self.corruption.is_some() {
            false
        } else {
            let cause =
                scanned.1.map_or_else(|| "unexpected end of file".to_owned(), |bad| bad.message());
            let was_longer = end.end_offset < checkpointed || marked_index >= Some(end.next_index);
            if was_longer {
                self.durable_index = self.durable_index.max(end.next_index);
            }
            self.handle_segment_end(candidate, end, was_longer, later, &cause).await?
                && !self.is_before_sealed(candidate, end, later)
        };
        if self.tail.is_none() {
            live.used_len = end.end_offset;
        }
        live.is_rolled = is_rolled;
        self.live.push(live);
        if is_rolled {
            return Ok(Some(end));
        }
        if self.tail.is_some() && marked_index.is_none() && self.corruption.is_none() {
            // A replica erases its sync markers before truncating its log. So if there is no marker, a truncation may
            // have been interrupted before it was durable. Truncate again.
            self.truncate(candidate, end.end_offset).await?;
        }
        if end.end_offset == FIRST_FRAME_OFFSET {
            active = ActiveSegment::new(*active.header());
        }
        self.active = Some((active, candidate.file.clone()));
        Ok(None)
    }

    /// Classifies and handles the end of a segment's frames. Returns whether the log continues in the next segment.
    async fn handle_segment_end(
        &mut self,
        candidate: &FoundSegment,
        end: LogEnd,
        was_longer: bool,
        later: &[FoundSegment],
        cause: &str,
    ) -> Result<bool, OpenError> {
        let (verdict, nonzero_end) = self.classify_end(candidate, end, was_longer, later).await?;
        match verdict {
            TailVerdict::CleanEnd if later.first().is_some_and(|next| next.header.is_ok()) => {
                Ok(true)
            }
            TailVerdict::CleanEnd => {
                self.clear_later_segments(candidate.number, end, later).await?;
                Ok(false)
            }
            TailVerdict::Torn => {
                self.truncate_torn(candidate, end.end_offset..nonzero_end).await?;
                self.truncate_zero_files(later).await?;
                Ok(false)
            }
            TailVerdict::CorruptMiddle { .. } | TailVerdict::CorruptTail => {
                let place = (candidate.number, end.end_offset);
                let noted = self.settings.ends.end_beyond(self.bucket_id, place);
                let noted = noted.filter(|_| verdict == TailVerdict::CorruptTail);
                let told = noted.map(|noted| format!("{cause}, but the log went up to {noted}"));
                self.record_corruption(place.0, place.1, told.as_deref().unwrap_or(cause));
                Ok(false)
            }
        }
    }

    /// Truncates the remains of a torn first batch in the preallocated files after the end of the log. These files must
    /// be all zeros before they are used. The log ends in the segment `last`.
    async fn clear_later_segments(
        &mut self,
        last: u64,
        end: LogEnd,
        later: &[FoundSegment],
    ) -> Result<(), OpenError> {
        let (all, mut left) = (later, later);
        while let Some((candidate, later)) = left.split_first() {
            left = later;
            let start = LogEnd { end_offset: 0, ..end };
            let (verdict, nonzero_end) = self.classify_end(candidate, start, false, later).await?;
            match verdict {
                TailVerdict::CleanEnd => {}
                TailVerdict::Torn => self.truncate_torn(candidate, 0..nonzero_end).await?,
                TailVerdict::CorruptMiddle { .. } | TailVerdict::CorruptTail => {
                    // `repair` begins at the reported segment, so it would leave an earlier gap in the files.
                    let is_missing = |number: &u64| all.iter().all(|it| it.number != *number);
                    match (last + 1..candidate.number).find(is_missing) {
                        Some(number) if self.tail.is_none() => {
                            self.record_corruption(number, 0, "the segment file is missing");
                        }
                        _ => self.record_corruption(
                            candidate.number,
                            0,
                            "the segment header is corrupt",
                        ),
                    }
                    return Ok(());
                }
            }
        }
        self.truncate_zero_files(all).await
    }

    /// Restores a live segment from its checkpoint, and returns it with the position at which replay continues.
    async fn resume_at_checkpoint(
        &mut self,
        candidate: &FoundSegment,
        header: SegmentHeader,
        recalled: LoadedCheckpoint,
    ) -> (LiveSegment, ActiveSegment) {
        let hash_seed = self.settings.manifest.hash_seed;
        let file = self.data_file(candidate.number, &candidate.file);
        let fresh = ActiveSegment::new(header);
        let Some(end) = recalled.end else {
            return (LiveSegment::empty(file, hash_seed), fresh);
        };
        let proven = log_end(candidate.scanned.as_ref(), end).await;
        let (position, last) = proven.map_or((None, None), |(end, last)| (Some(end), last));
        match position {
            Some(position) => {
                self.io.mark(site!("recovery.checkpoint_used"));
                let scanned = candidate.scanned.as_ref();
                let time_ns = newest_time_ns(scanned, &recalled.index, last.as_ref()).await;
                self.last_append_time_ns = self.last_append_time_ns.max(time_ns.unwrap_or(0));
                if let Some(tail) = &mut self.tail {
                    tail.commit(position.next_index - 1);
                }
                let live = LiveSegment {
                    delta: DeltaBuilder::new(&recalled.index),
                    index: recalled.index,
                    secondary: LiveSecondary::missing(),
                    used_len: end.end_offset,
                    checkpointed_len: end.end_offset,
                    is_checkpoint_inherited: true,
                    next_delta_offset: recalled.next_delta_offset,
                    end: Some(end),
                    is_rolled: false,
                    file,
                };
                (live, ActiveSegment::resume(header, position))
            }
            None => {
                self.io.mark(site!("recovery.checkpoint_beyond_log"));
                if self.mode == ReplayMode::ReadOnly {
                    self.unused.push(recalled.index);
                }
                (LiveSegment::empty(file, hash_seed), fresh)
            }
        }
    }

    /// Reads and indexes frames until the end of the file or the first invalid frame.
    async fn scan_frames(
        &mut self,
        candidate: &FoundSegment,
        position: ActiveSegment,
        later: &[FoundSegment],
        live: &mut LiveSegment,
    ) -> Result<(ActiveSegment, Option<crate::segment::reader::BadFrame>), OpenError> {
        let reader = FrameReader::open(candidate.scanned.clone(), position).await?.exclusive();
        let mut reader = reader.on_unreadable(self.unreadable);
        let header = *position.header();
        let segment = Arc::new(TailSegment { header, file: live.file.clone() });
        if self.mode == ReplayMode::Repair {
            self.unsynced = Some(UnsyncedFrames::new(candidate.file.clone(), &position));
        }
        // The next segment's header proves that the frames before it were synced.
        let next = later.first().and_then(|it| it.header.as_ref().ok());
        let next = next.filter(|it| (it.group, it.number) == (header.group, header.number + 1));
        let rolled_index = next.map_or(0, |it| it.first_index.saturating_sub(1));
        loop {
            let term_before = reader.segment().end().last_term;
            match reader.next().await {
                Ok(None) => return Ok((*reader.segment(), None)),
                Ok(Some(frame)) => {
                    let offset = frame.offset;
                    if let Some(unproven) = &mut self.unsynced {
                        let is_alone = self.tail.is_none();
                        let hint = if is_alone { frame.header.commit_hint } else { 0 };
                        let bytes = reader.stored_bytes(&frame);
                        let durable_index = self.durable_index.max(hint).max(rolled_index);
                        unproven.push_frame(frame.header.index, bytes, durable_index).await?;
                    }
                    if let Err(cause) = self.add_frame(frame, &segment, term_before, live) {
                        self.record_corruption(candidate.number, offset, &cause.to_string());
                        return Ok((*reader.segment(), None));
                    }
                }
                Err(ScanError::Disk(error)) => return Err(error.into()),
                Err(ScanError::Bad(bad)) => {
                    if let BadFrameCause::Unread(error) = &bad.cause {
                        self.confirm_unreadable(candidate, error).await?;
                    }
                    return Ok((*reader.segment(), Some(bad)));
                }
            }
        }
    }

    /// Classifies a position without a valid frame. Also returns the end of the non-zero bytes after it.
    async fn classify_end(
        &mut self,
        candidate: &FoundSegment,
        expected: LogEnd,
        was_longer: bool,
        later: &[FoundSegment],
    ) -> Result<(TailVerdict, u64), OpenError> {
        if expected.end_offset == 0 {
            self.load_durable_index(candidate.number, expected.next_index).await;
        }
        let noted = self.settings.ends.get(self.bucket_id);
        if noted.is_some_and(|noted| noted.place > (candidate.number, expected.end_offset)) {
            self.durable_index = self.durable_index.max(expected.next_index);
        }
        let evidence = TailContext {
            manifest: &self.settings.manifest,
            durable_index: self.durable_index,
            was_longer,
            is_replica: self.tail.is_some(),
            noted,
            unreadable: self.unreadable,
        };
        let (verdict, tail_scan) = evidence.classify(candidate, expected, later).await?;
        tracing::debug!(
            bucket = self.bucket_id, segment = candidate.number, offset = expected.end_offset,
            ?verdict, nature = ?tail_scan.nature, "classified the end of the log"
        );
        if matches!(verdict, TailVerdict::CorruptTail | TailVerdict::CorruptMiddle { .. }) {
            if mutant!(self.io, cut_any_bad_tail) && tail_scan.nature != TailKind::Zeros {
                return Ok((TailVerdict::Torn, tail_scan.nonzero_end));
            }
            self.check_still_invalid(candidate, &tail_scan).await?;
        }
        if verdict == TailVerdict::CleanEnd {
            self.truncate_unreadable(candidate, &tail_scan).await?;
        }
        Ok((verdict, tail_scan.nonzero_end))
    }

    /// Decompresses a compacted segment on disk, because new frames may have to be appended to it.
    async fn make_writable(&self, segment: &FoundSegment) -> Result<(), OpenError> {
        if let Some(view) = segment.view.as_ref().filter(|_| self.mode == ReplayMode::Repair) {
            expand(self.io, &self.dir, segment.number, view).await?;
        }
        Ok(())
    }

    pub(super) fn data_file(&self, number: u64, file: &Arc<dyn File>) -> Arc<DataFile> {
        DataFile::new(number, SegmentView::new(file.clone()), self.settings.cache.clone(), 0)
    }
}

impl Replay<'_> {
    /// Loads the checkpoint of a segment whose header is lost, and raises `durable_index` to the highest log index that
    /// the checkpoint proves durable.
    pub(super) async fn load_durable_index(&mut self, number: u64, first_index: u64) {
        let manifest = &self.settings.manifest;
        let (io, bucket_id) = (self.io, self.bucket_id);
        let (recalled, durable_index) =
            load_orphan_checkpoint(io, &self.dir, bucket_id, manifest, number, first_index).await;
        self.durable_index = self.durable_index.max(durable_index);
        if self.mode == ReplayMode::ReadOnly && recalled.end.is_some() {
            self.unused.push(recalled.index);
        }
    }

    /// Saves a copy of a torn write, then durably truncates it.
    pub(super) async fn truncate_torn(
        &self,
        candidate: &FoundSegment,
        torn: Range<u64>,
    ) -> Result<(), OpenError> {
        if self.mode == ReplayMode::ReadOnly {
            return Ok(());
        }
        self.io.mark(site!("recovery.torn_tail_zeroed"));
        let offset = torn.start;
        tracing::info!(
            bucket = self.bucket_id,
            segment = candidate.number,
            offset,
            "discarding an incomplete write at the end of the log; this node never acknowledged it"
        );
        corrupt_copies::save_copy(self.io, &self.dir, candidate.number, &candidate.file, torn)
            .await?;
        self.truncate(candidate, offset).await
    }

    /// Durably truncates a segment's file at `offset`. The space is preallocated again before the next write.
    ///
    /// Overwriting with zeros would be unsafe: if the sync failed, the next startup would see zeros in the page cache
    /// while the old bytes remained on disk. File lengths are journaled by the file system.
    pub(super) async fn truncate(
        &self,
        candidate: &FoundSegment,
        offset: u64,
    ) -> Result<(), OpenError> {
        candidate.file.set_len(offset).await?;
        candidate.file.sync_data().await?;
        Ok(())
    }

    /// Confirms that a position is unreadable before it counts as corrupt. If a retry succeeds, this returns the
    /// original error, so that recovery starts over.
    pub(super) async fn confirm_unreadable(
        &self,
        candidate: &FoundSegment,
        error: &DiskError,
    ) -> Result<(), OpenError> {
        for _ in 0..START_READ_ATTEMPTS {
            self.io.sleep(START_READ_PAUSE).await;
            match read(candidate.scanned.as_ref(), error.offset.unwrap_or(0), 1).await {
                Ok(_) => return Err(error.clone().into()),
                Err(again) if again.is_unreadable() => {}
                Err(again) => return Err(again.into()),
            }
        }
        Ok(())
    }

    /// Truncates the unused space after the end of the log if part of it is unreadable. A partial write to an
    /// unreadable page would fail, but the disk remaps the page once all of it is rewritten.
    pub(super) async fn truncate_unreadable(
        &self,
        candidate: &FoundSegment,
        found: &TailScan,
    ) -> Result<(), OpenError> {
        let end = found.expected.end_offset;
        let is_unreadable = found.nature == TailKind::Zeros && found.unreadable_end > end;
        if !is_unreadable || self.mode == ReplayMode::ReadOnly {
            return Ok(());
        }
        self.io.mark(site!("recovery.unreadable_space_renewed"));
        self.truncate(candidate, end).await
    }

    pub(super) fn record_corruption(&mut self, segment: u64, offset: u64, cause: &str) {
        tracing::error!(
            bucket = self.bucket_id,
            segment,
            offset,
            cause,
            "corruption in the log: acknowledged events from this offset on may be unavailable. A cluster restores them from \
             other nodes; on a single node the bucket is read-only until you restore a backup or run `sierradb repair`"
        );
        self.io.mark(site!("recovery.damage"));
        let corruption = CorruptLocation { segment, offset, cause: cause.to_owned() };
        self.corruption.get_or_insert(corruption);
    }
}

/// Returns the log's state at the end of a checkpoint, and the last frame that the checkpoint covers if it is intact.
///
/// The position is confirmed by that frame or, if it is corrupt, by the next frame's `prev_crc`. Returns `None` if
/// neither matches: the end of the log is corrupt, or the checkpoint belongs to another log.
pub(super) async fn log_end(file: &dyn File, end: LogPosition) -> Option<(LogEnd, Option<Frame>)> {
    let last = read_frame(file, end.last_frame_offset).await.ok().filter(|frame| {
        frame.header.header_crc == end.chain && frame.end_offset() == end.end_offset
    });
    let (next_index, last_term) = match &last {
        Some(last) => (last.header.index + 1, last.header.term),
        None => {
            let next = read_frame(file, end.end_offset).await.ok();
            let next = next.filter(|next| next.header.prev_crc == end.chain)?;
            (next.header.index, next.header.term)
        }
    };
    let LogPosition { end_offset, chain, .. } = end;
    Some((LogEnd { next_index, last_term, chain, end_offset }, last))
}

/// Returns the append time of the newest readable event that a checkpoint covers. Earlier frames are read if `last`,
/// the last covered frame, is corrupt or has no events.
pub(super) async fn newest_time_ns(
    file: &dyn File,
    index: &LiveIndex,
    last: Option<&Frame>,
) -> Option<u64> {
    if let Some(time_ns) = last.and_then(append_time_ns) {
        return Some(time_ns);
    }
    let mut before = u64::MAX;
    let offsets = (0..index.len()).rev().filter_map(|ordinal| index.frame_offset(ordinal));
    let offsets = offsets.filter(|offset| std::mem::replace(&mut before, *offset) > *offset);
    for offset in offsets.take(MAX_TIME_PROBES) {
        if let Some(time_ns) = read_frame(file, offset).await.ok().as_ref().and_then(append_time_ns)
        {
            return Some(time_ns);
        }
    }
    None
}

#[cfg(test)]
mod tests;
