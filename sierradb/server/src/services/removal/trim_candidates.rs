//! Finds the next events of a stream to trim or restore, even if some of them are unreadable.
//!
//! A trim lists sequences, and an event's sequence is stored in its frame. For an unreadable frame, the indexes still
//! give its range of sequences and its range of the stream's versions. If both ranges have the same length, versions
//! map one-to-one to sequences. Otherwise the frame is *shared* with other streams, and this stream's sequences cannot
//! be determined.

use bytes::Bytes;
use sierradb::internal::removal::FrameOutline;
use sierradb::{Direction, EventRecord, ReadError, ReadRange};
use sierradb_protocol::{PartitionId, StreamId};

use super::leader::Leader;
use super::message::StepError;
use crate::base::limits::REMOVAL_STEP_TIME;

pub(super) fn is_unreadable(error: &ReadError) -> bool {
    matches!(error, ReadError::Damaged { .. } | ReadError::Disk { .. })
}

pub(super) struct EventKey {
    pub(super) stream_id: Bytes,
    pub(super) sequence: u64,
}

/// A batch of events that are trimmed together by one log record.
#[derive(Default)]
pub(super) struct TrimBatch {
    pub(super) events: Vec<EventRecord>,
    pub(super) unreadable: Vec<EventKey>,
}

impl TrimBatch {
    pub(super) fn len(&self) -> usize {
        self.events.len() + self.unreadable.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn sequences(&self) -> impl Iterator<Item = u64> {
        let events = self.events.iter().map(|it| it.partition_sequence);
        events.chain(self.unreadable.iter().map(|it| it.sequence))
    }

    pub(super) fn extend_before(&mut self, more: Self, end: u64) {
        self.events.extend(more.events.into_iter().filter(|it| it.partition_sequence < end));
        self.unreadable.extend(more.unreadable.into_iter().filter(|it| it.sequence < end));
    }
}

/// The oldest visible events of a stream.
#[derive(Default)]
pub(super) struct TrimCandidates {
    pub(super) trims: TrimBatch,
    /// The version after the last event in `trims`.
    pub(super) next_version: u64,
    /// Whether more events remain to be trimmed in a later step.
    pub(super) has_more: bool,
    /// If an unreadable multi-stream frame blocks trimming after `trims`, that frame's outline and its read error.
    pub(super) obstacle: Option<(FrameOutline, ReadError)>,
}

/// The newest trimmed events of a stream that can be restored.
#[derive(Default)]
pub(super) struct RestoreCandidates {
    pub(super) targets: Vec<EventKey>,
    /// The first visible version of the stream once `targets` are restored.
    pub(super) first_version: u64,
    pub(super) has_more: bool,
    /// The read error of an unreadable multi-stream frame that blocks further restores.
    pub(super) obstacle: Option<ReadError>,
}

/// Reads one stream from the leader's local replica.
#[derive(Clone, Copy)]
pub(super) struct StreamReader<'a> {
    pub(super) leader: Leader<'a>,
    pub(super) partition: PartitionId,
    pub(super) id: &'a StreamId,
}

impl StreamReader<'_> {
    /// The first untrimmed version, or the last version plus one if all events are trimmed.
    pub(super) async fn first_version(self) -> Result<u64, StepError> {
        let Self { leader, partition, id } = self;
        let end =
            leader.database().stream_version(partition, id).await?.ok_or(StepError::Retry)? + 1;
        match leader.database().read_stream(partition, id, ReadRange::from(0, 1)).await {
            Ok(page) => return Ok(page.events.first().map_or(end, |it| it.stream_version)),
            Err(error) if is_unreadable(&error) => {}
            Err(error) => return Err(error.into()),
        }
        let (mut low, mut high) = (0, end);
        while low < high {
            let middle = low.midpoint(high);
            let is_trimmed = Box::pin(self.is_trimmed(middle, end)).await?;
            (low, high) = if is_trimmed { (middle + 1, high) } else { (low, middle) };
        }
        Ok(low)
    }

    /// Returns the frame at `first`, a result of [`Self::first_version`], if it is shared, unreadable and partly trimmed.
    /// The trimmed events may belong to this stream, so `first` is then only a lower bound.
    pub(super) async fn ambiguous_frame(
        self,
        first: u64,
    ) -> Result<Option<(FrameOutline, ReadError)>, ReadError> {
        if self.leader.database().stream_version(self.partition, self.id).await? < Some(first) {
            return Ok(None);
        }
        Ok(Box::pin(self.frame_if_unreadable(first)).await?.filter(|(frame, _)| {
            frame.sequence_of(first).is_none()
                && frame.sequences.clone().any(|it| !frame.visible.contains(&it))
        }))
    }

    /// Returns true only if `version` is known to be trimmed. `end` is the stream's last version plus one.
    async fn is_trimmed(self, mut version: u64, end: u64) -> Result<bool, StepError> {
        while version < end {
            let frame = match self.frame_if_unreadable(version).await? {
                Some((frame, _)) => frame,
                None => {
                    let event = self.leader.outline_at_version(self.partition, self.id, version);
                    return Ok(event.await?.ok_or(StepError::Retry)?.is_trimmed);
                }
            };
            match frame.sequence_of(version) {
                Some(sequence) => return Ok(!frame.visible.contains(&sequence)),
                None if frame.visible.is_empty() => return Ok(true),
                // Trims remove the oldest events first, so if a later version is trimmed, this one is too.
                None => version = frame.versions.end,
            }
        }
        Ok(false)
    }

    /// If the event at this stream version is unreadable, returns its frame's outline and the read error.
    async fn frame_if_unreadable(
        self,
        version: u64,
    ) -> Result<Option<(FrameOutline, ReadError)>, ReadError> {
        let Self { leader, partition, id } = self;
        let range = leader.step_range(version, version);
        match leader.database().outline_stream(partition, id, range).await {
            Ok(_) => Ok(None),
            Err(error) if is_unreadable(&error) => {
                match Box::pin(leader.database().outline_frame(partition, id, version)).await? {
                    Some(frame) => Ok(Some((frame, error))),
                    None => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns up to `max_events` of the stream's oldest untrimmed events with versions below `before`.
    pub(super) async fn trim_candidates(
        self,
        before: u64,
        max_events: usize,
    ) -> Result<TrimCandidates, StepError> {
        let Some(last) = before.checked_sub(1) else { return Ok(TrimCandidates::default()) };
        // Fast path: if version `last` is trimmed, all earlier versions are trimmed too.
        if self.read(last, before, 1).await.is_ok_and(|it| it.trims.is_empty()) {
            return Ok(TrimCandidates::default());
        }
        match self.read(0, before, max_events).await {
            Err(error) if is_unreadable(&error) => {
                Box::pin(self.scan_past_unreadable(before, max_events)).await
            }
            read => Ok(read?),
        }
    }

    async fn read(
        self,
        start: u64,
        before: u64,
        max_events: usize,
    ) -> Result<TrimCandidates, ReadError> {
        let range = ReadRange { max_events, ..self.leader.step_range(start, before - 1) };
        let page = self.leader.database().read_stream(self.partition, self.id, range).await?;
        let next_version = page.events.last().map_or(before, |it| it.stream_version + 1);
        let mut oldest =
            TrimCandidates { next_version, has_more: page.has_more, ..TrimCandidates::default() };
        // Copy the events, so that they do not pin cache blocks in memory.
        page.show(&mut oldest.trims.events);
        Ok(oldest)
    }

    async fn scan_past_unreadable(
        self,
        before: u64,
        max_events: usize,
    ) -> Result<TrimCandidates, StepError> {
        let clock = self.leader.service.io.clock();
        let next_version = self.first_version().await?;
        let mut oldest = TrimCandidates { next_version, ..TrimCandidates::default() };
        let deadline = clock.now() + REMOVAL_STEP_TIME;
        while oldest.next_version < before && !oldest.has_more {
            let Some((frame, error)) = self.frame_if_unreadable(oldest.next_version).await? else {
                if oldest.trims.is_empty() {
                    return Ok(self.read(oldest.next_version, before, max_events).await?);
                }
                return Ok(TrimCandidates { has_more: true, ..oldest });
            };
            let room = max_events - oldest.trims.len();
            for version in (oldest.next_version..before.min(frame.versions.end)).take(room) {
                let Some(sequence) = frame.sequence_of(version) else {
                    return Ok(TrimCandidates { obstacle: Some((frame, error)), ..oldest });
                };
                oldest.trims.unreadable.push(self.event_key(sequence));
                oldest.next_version = version + 1;
            }
            let is_full = oldest.trims.len() == max_events || clock.now() >= deadline;
            oldest.has_more = is_full && oldest.next_version < before;
        }
        Ok(oldest)
    }

    /// Returns the stream's newest trimmed events that can still be restored, as many as fit in one undo step.
    pub(super) async fn restore_candidates(self) -> Result<RestoreCandidates, StepError> {
        let first_version = self.first_version().await?;
        let mut newest = RestoreCandidates { first_version, ..RestoreCandidates::default() };
        if let Some((frame, error)) = self.ambiguous_frame(first_version).await?
            && !frame.undoable.is_empty()
        {
            // Restoring only the older events could leave a gap in the stream.
            return Ok(RestoreCandidates { obstacle: Some(error), ..newest });
        }
        let Some(last) = first_version.checked_sub(1) else { return Ok(newest) };
        let range = ReadRange { direction: Direction::Backward, ..self.leader.step_range(0, last) };
        let read = self.leader.database().outline_stream(self.partition, self.id, range).await;
        let events: Vec<(u64, bool)> = match read {
            Ok(events) => events.iter().map(|it| (it.sequence, it.is_undoable)).collect(),
            Err(error) if is_unreadable(&error) => {
                let (frame, _) = self.frame_if_unreadable(last).await?.ok_or(StepError::Retry)?;
                if frame.undoable.is_empty() {
                    return Ok(newest);
                }
                let versions = (frame.versions.start..first_version).rev().take(range.max_events);
                let sequences: Option<Vec<u64>> =
                    versions.map(|it| frame.sequence_of(it)).collect();
                let Some(sequences) = sequences else {
                    return Ok(RestoreCandidates { obstacle: Some(error), ..newest });
                };
                sequences.into_iter().map(|it| (it, frame.undoable.contains(&it))).collect()
            }
            Err(error) => return Err(error.into()),
        };
        let undoable = events.iter().take_while(|(_, is_undoable)| *is_undoable);
        newest.targets = undoable.map(|(sequence, _)| self.event_key(*sequence)).collect();
        newest.first_version -= newest.targets.len() as u64;
        newest.has_more = newest.first_version > 0 && newest.targets.len() == events.len();
        Ok(newest)
    }

    fn event_key(self, sequence: u64) -> EventKey {
        EventKey { stream_id: self.id.to_bytes(), sequence }
    }
}
