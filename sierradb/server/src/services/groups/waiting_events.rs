//! Finds the event at which a track waits, to report its age or to skip it.
//!
//! A position alone does not tell: the events after it can be filtered, parked or in another lane. The search needs no
//! worker, so it also covers a group whose workers have stopped.

use std::ops::Range;
use std::time::Duration;

use sierradb::{EventRecord, Search};
use sierradb_protocol::{PartitionId, Refusal};

use super::cursor::{Cursor, Position, tenant_prefix_of};
use super::deliver::stream_id_str;
use super::leader::{missing_cursor_error, partition_lanes};
use super::message::{GroupError, LanesRow, Outcome, WaitingEvent};
use super::serve::GroupLeader;
use crate::base::errors;
use crate::base::limits::GROUP_CHANGE_ATTEMPTS;

/// How long `EGROUP INFO` or a scrape looks for the oldest waiting events. It then reports what it has found so far, and
/// the next request continues.
pub(super) const OLDEST_SEARCH_TIME: Duration = Duration::from_millis(500);

/// The events that one read returns while searching for the first of a track.
const PAGE_EVENTS: usize = 16;

#[derive(Clone, Copy)]
struct LaneId {
    partition: PartitionId,
    index: usize,
}

impl GroupLeader<'_> {
    /// Updates the oldest waiting event of every lane in the bucket. It can be cancelled at any point.
    pub(super) async fn refresh_oldest(self) {
        let feed = self.service.database.local().watch_all();
        let behind = self.lead.with_group(self.service, self.group, |state, _| {
            let cursors = self.lead.partitions(self.service, self.group).zip(&state.cursors);
            cursors
                .enumerate()
                .filter(|(_, (partition, it))| {
                    it.positions().any(|it| it.next < feed.watermark(*partition))
                })
                .map(|(nth, (partition, _))| LaneId {
                    partition,
                    index: nth % self.group.lane_count(),
                })
                .collect::<Vec<_>>()
        });
        for lane in behind.into_iter().flatten() {
            // A lane that cannot be read keeps its last result. Its deliveries report the error.
            self.refresh_lane_oldest(lane, feed.watermark(lane.partition)).await.ok();
            self.refresh_tenants_oldest(lane).await.ok();
        }
    }

    async fn refresh_tenants_oldest(self, lane: LaneId) -> Result<(), GroupError> {
        let unknown = self.with_lane(lane, |cursor| {
            let tracks = cursor.tenant_tracks();
            let tracks = tracks
                .filter(|(_, it)| oldest_waiting(&it.position, it.oldest.as_deref()).is_none());
            Vec::from_iter(
                tracks.map(|(name, it)| (name.clone(), it.position.next..cursor.position.next)),
            )
        })?;
        for (track, mut sequences) in unknown {
            let mut found = None;
            while found.is_none() && !sequences.is_empty() {
                (found, sequences.start) =
                    self.search_track(lane, Some(&track), sequences.clone()).await?;
            }
            self.with_lane(lane, |it| {
                it.parks.get_mut(&track).map(|it| it.oldest = found.map(Box::new))
            })?;
        }
        Ok(())
    }

    async fn refresh_lane_oldest(self, lane: LaneId, end: u64) -> Result<(), GroupError> {
        loop {
            let (start, unparked) =
                self.with_lane(lane, |it| (it.position.next.max(it.searched), it.unparked))?;
            if start >= end {
                return Ok(());
            }
            let (found, next) = self.search_track(lane, None, start..end).await?;
            let is_found = found.is_some();
            self.with_lane(lane, |cursor| {
                if cursor.unparked == unparked {
                    (cursor.oldest, cursor.searched) = (found.map(Box::new), next);
                }
            })?;
            if is_found {
                return Ok(());
            }
        }
    }

    /// Describes the lanes of each partition, with the results of [`Self::refresh_oldest`].
    pub(super) fn lanes_rows(self) -> Result<Vec<LanesRow>, GroupError> {
        let delay_ms = self.group.settings().delay_ms;
        let row = |lanes: &[Cursor]| {
            let tenants = lanes
                .iter()
                .flat_map(Cursor::tenant_tracks)
                .map(|(_, it)| (&it.position, &it.oldest));
            let tracks = lanes.iter().map(|it| (&it.position, &it.oldest)).chain(tenants);
            let tracks = Vec::from_iter(
                tracks.map(|(it, oldest)| (it, oldest_waiting(it, oldest.as_deref()))),
            );
            let appended_ns =
                tracks.iter().filter_map(|(_, it)| *it).map(|it| it.appended_ns).min();
            let failing = tracks.iter().filter(|(it, _)| it.failures > 0);
            // The event that failed may have been trimmed or erased since. The next one is not to blame.
            let failing =
                failing.max_by_key(|(it, _)| it.failures).and_then(|(position, oldest)| {
                    oldest.filter(|it| !position.has_failed_before(it.sequence))
                });
            LanesRow {
                positions: tracks.iter().map(|(it, _)| it.next).collect(),
                waiting_since_ms: appended_ns
                    .map(|it| self.group.created_ms.max(it / 1_000_000 + delay_ms)),
                failing: failing.cloned(),
            }
        };
        self.lead.with_group(self.service, self.group, |state, _| {
            state.cursors.chunks(self.group.lane_count()).map(row).collect()
        })
    }

    /// Runs `EGROUP SKIP`. The outcome is 0 if the group was not going to deliver the event.
    pub(super) async fn skip_event(
        self,
        partition: PartitionId,
        sequence: u64,
    ) -> Result<Outcome, GroupError> {
        let end =
            self.service.database.next_sequence(partition).await.map_err(errors::read_refusal)?;
        if sequence >= end {
            return Err(Refusal::BeyondEnd { partition, from: sequence }.into());
        }
        let Some(event) = self.event_at(partition, sequence).await? else {
            return Ok(Outcome::Number(0));
        };
        for _ in 0..GROUP_CHANGE_ATTEMPTS {
            if let Some(is_skipped) = self.try_skip(&event).await? {
                self.lead.save(self.service).await?;
                return Ok(Outcome::Number(is_skipped.into()));
            }
        }
        Err(Refusal::GroupsContended.into())
    }

    /// Returns whether `event` was waiting, or `None` if its lane has changed during the attempt.
    async fn try_skip(self, event: &EventRecord) -> Result<Option<bool>, GroupError> {
        let (partition, sequence, stream) =
            (event.partition_id, event.partition_sequence, stream_id_str(event));
        let lane = LaneId { partition, index: self.group.lane_of(&event.stream_id) };
        let state_of = |it: &mut Cursor| {
            let track = it.track_of(stream).map(str::to_owned);
            (it.position_mut(track.as_deref()).next, track, it.unparked)
        };
        let before = self.with_lane(lane, state_of)?;
        let (mut start, track) = (before.0, before.1.as_deref());
        if sequence < start {
            return Ok(Some(false));
        }
        let not_next = Refusal::SkipNotNext { partition, sequence };
        while start < sequence {
            match self.search_track(lane, track, start..sequence).await? {
                (Some(_), _) => return Err(not_next.into()),
                (None, next) => start = next,
            }
        }
        self.lead.change_lanes(self.service, self.group, partition, |lanes, _| {
            let cursor = lanes.get_mut(lane.index).ok_or_else(missing_cursor_error)?;
            if state_of(cursor) != before {
                return Ok(None);
            }
            let is_skipped = cursor.skip(stream, event.stream_version, sequence);
            is_skipped.then_some(Some(true)).ok_or(not_next)
        })
    }

    /// Reads one page of `sequences`. Returns its first event on `track` or else on the main track,
    /// and the sequence before which that track has no event.
    async fn search_track(
        self,
        lane: LaneId,
        track: Option<&str>,
        sequences: Range<u64>,
    ) -> Result<(Option<WaitingEvent>, u64), GroupError> {
        let filter = self.group.search.filter();
        let of_tenant =
            track.and_then(tenant_prefix_of).and_then(|it| filter.within(it)).map(Search::new);
        let search = of_tenant.as_ref().unwrap_or(&self.group.search);
        let page = self.service.search_page(lane.partition, search, sequences, PAGE_EVENTS).await?;
        self.with_lane(lane, |cursor| {
            let mut events = page.events.iter().zip(&page.append_times_ns);
            let found = events.find(|(it, _)| {
                self.group.lane_of(&it.stream_id) == lane.index
                    && cursor.track_of(stream_id_str(it)) == track
            });
            let next = found.map_or(page.next, |(it, _)| it.partition_sequence);
            let found = found.map(|(it, appended_ns)| WaitingEvent {
                stream: stream_id_str(it).to_owned(),
                version: it.stream_version,
                sequence: it.partition_sequence,
                appended_ns: *appended_ns,
            });
            (found, next)
        })
    }

    fn with_lane<T>(
        self,
        lane: LaneId,
        read: impl FnOnce(&mut Cursor) -> T,
    ) -> Result<T, GroupError> {
        self.lead.with_group(self.service, self.group, |state, _| {
            let lanes = partition_lanes(self.service, self.group, state, lane.partition)?;
            Ok(read(lanes.get_mut(lane.index).ok_or_else(missing_cursor_error)?))
        })?
    }
}

fn oldest_waiting<'a>(
    position: &Position,
    found: Option<&'a WaitingEvent>,
) -> Option<&'a WaitingEvent> {
    found.filter(|it| it.sequence >= position.next)
}
