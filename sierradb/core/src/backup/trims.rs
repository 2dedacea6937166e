//! Determines which events are trimmed in a snapshot, by replaying the removal records in its log.
//!
//! A restore drops the content of events that are permanently trimmed in its snapshot. Trim records follow the events
//! that they trim, so the restore reads each log twice: once here, and once to copy it. This first pass also finds
//! events that the snapshot should show, but whose content the server had compacted away before the backup copied them.

use super::copy::CopyEnd;
use super::error::BackupError;
use super::files::LogFiles;
use super::mirror::frames_after;
use super::origin::LogPlace;
use super::salvage::find_end;
use crate::base::removal::Targets;
use crate::index::removed::frames::compacted_sequences;
use crate::index::removed::{EventSet, RemovalState};
use crate::repair::visit_readable_frames;
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, Frame};

/// The erasure and trim state that results from replaying a prefix of one log.
#[derive(Clone, Default)]
pub(super) struct TrimReplay {
    pub(super) state: RemovalState,
    /// The events whose content a compaction has dropped.
    pub(super) compacted: EventSet,
    /// The total number of events in the frames added so far.
    pub(super) events: u64,
}

impl TrimReplay {
    pub(super) fn add(&mut self, log: &LogFiles<'_>, frame: &Frame) {
        self.state.replay(frame, log.end.segment.header().partition_count, 0);
        compacted_sequences(frame).for_each(|it| self.compacted.insert(frame.header.partition, it));
        self.events += u64::from(frame.header.event_count);
    }

    /// Returns the number of events that are not trimmed as of the frames added so far, but whose content was compacted
    /// away after a later trim.
    pub(super) fn trimmed_later(&self) -> u64 {
        let mut events = self.compacted.clone();
        events.subtract(&self.state.collect_events(|it| it.trimmed.clone()));
        events.len()
    }

    /// Returns whether one of `targets` has no content, although it is not trimmed yet.
    pub(super) fn lacks_visible(&self, Targets { partition, sequences }: &Targets) -> bool {
        let partition = partition.get();
        let lacks = |it| self.compacted.contains(partition, it) && !self.is_trimmed(partition, it);
        sequences.iter().copied().any(lacks)
    }

    /// Returns whether `frame` has lost the content of a visible event since this replay has read it.
    pub(super) fn is_pruned_since(&self, frame: &Frame) -> bool {
        let partition = frame.header.partition;
        compacted_sequences(frame)
            .any(|it| !self.compacted.contains(partition, it) && !self.is_trimmed(partition, it))
    }

    fn is_trimmed(&self, partition: u16, sequence: u64) -> bool {
        self.state.partitions.get(&partition).is_some_and(|it| it.trimmed.contains(sequence))
    }

    /// Returns the events whose trims are final, but which still have their content.
    pub(super) fn expired_events(&self) -> EventSet {
        let mut events = self.state.collect_events(|it| &it.trimmed - &it.undoable);
        events.subtract(&self.compacted);
        events
    }

    /// Reads the first `events` events of `log`. `start` must be the empty log. `on_read` receives the position after
    /// each read.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoFrame`] if that part of the log is corrupt, or with a disk error.
    pub(super) async fn read(
        log: &LogFiles<'_>,
        start: CopyEnd,
        events: u64,
        on_read: &mut (dyn FnMut(LogPlace) + Send),
    ) -> Result<Self, BackupError> {
        let (mut trims, mut segment) = (Self::default(), start.segment);
        trims.advance(log, &mut segment, events, &mut |_, _| {}, on_read).await?;
        Ok(trims)
    }

    /// Continues [`Self::read`] at the end of `segment`. `visit` receives each frame with its segment number.
    pub(super) async fn advance(
        &mut self,
        log: &LogFiles<'_>,
        segment: &mut ActiveSegment,
        events: u64,
        visit: &mut (dyn FnMut(u64, &Frame) + Send),
        on_read: &mut (dyn FnMut(LogPlace) + Send),
    ) -> Result<(), BackupError> {
        let mut reader = log.reader();
        while self.events < events {
            let frames = frames_after(&mut reader, LogPlace::end_of(segment)).await?;
            if frames.segment != segment.header().number {
                *segment = ActiveSegment::new(segment.roll().next_header());
            }
            for frame in frame::decode_all(&frames.bytes) {
                if self.events < events {
                    let place = LogPlace::end_of(segment);
                    segment
                        .try_advance(&frame.header, place.offset)
                        .map_err(|it| place.no_frame_error(it))?;
                    self.add(log, &frame);
                    visit(place.segment, &frame);
                }
            }
            on_read(LogPlace::end_of(segment));
        }
        Ok(())
    }

    /// Like [`Self::read`], but skips corrupt frames. Erasures and trims recorded in corrupt frames are treated as
    /// lost, as they will be in the repaired database.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn read_past_holes(
        log: &LogFiles<'_>,
        start: CopyEnd,
        events: u64,
    ) -> Result<Self, BackupError> {
        let mut trims = Self::default();
        let Some(end) = find_end(log, start, events).await? else { return Ok(trims) };
        let (mut next_index, mut chain) = (start.position().index, start.segment.end().chain);
        let mut is_foreign = false;
        for number in 1..=end.header().number {
            let Some(file) = log.open(number).await? else { continue };
            let visit = |frame: &Frame| {
                let header = frame.header;
                // A checksum chain mismatch means that the frames come from a different log, whose trim records must
                // not be applied to this log.
                is_foreign |= header.index == next_index && header.prev_crc != chain;
                if !is_foreign && (next_index..end.end().next_index).contains(&header.index) {
                    (next_index, chain) = (header.index + 1, header.header_crc);
                    trims.add(log, frame);
                }
            };
            visit_readable_frames(file, log.used_len(number, u64::MAX), visit).await?;
        }
        Ok(trims)
    }
}
