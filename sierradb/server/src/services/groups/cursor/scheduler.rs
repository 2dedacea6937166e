//! Chooses the track of a lane that delivers next, so that no track can hold up another one.
//!
//! - The main track and the retries alternate, and each track has its own backoff.
//! - Among the retries, a stream keeps its turn for as long as it makes progress. Then the next stream follows.
//! - After a failed revisit or an expired retry, the main track catches up first, unless it stops making progress.
//! - While the main track lacks room to park a stream, every retry gets a turn between two of its deliveries.

use std::ops::Bound;

use sierradb_io::Mono;

use super::{Batch, Cursor, ParkState};

/// The wait of one track after `EGROUP FAIL` or a failed read of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::services::groups) struct Backoff {
    pub(in crate::services::groups) until: Option<Mono>,
    /// The reason for the last wait, until a batch is completely acknowledged.
    pub(in crate::services::groups) reason: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct TrackScheduler {
    /// The first sequence of the last delivery on the main track.
    pub(super) last_main: Option<u64>,
    /// The last delivery of a parked stream, and whether it had all waiting events of that stream.
    last_retry: Option<(Batch, bool)>,
    /// The main track goes first up to this sequence, or up to the end of the log.
    main_until: u64,
    /// Whether the main track keeps its turn after a delivery.
    catches_up: bool,
    /// The sequence of the last event whose stream could not be parked.
    pub(super) unparkable: Option<u64>,
}

impl Backoff {
    pub(in crate::services::groups) fn has_elapsed(&self, now: Mono) -> bool {
        self.until.is_none_or(|it| it <= now)
    }
}

impl TrackScheduler {
    pub(super) fn let_main_catch_up(&mut self) {
        (self.main_until, self.catches_up) = (u64::MAX, true);
    }
}

impl Cursor {
    /// Returns a parked stream whose retry can proceed.
    pub(in crate::services::groups) fn retryable_stream(
        &self,
        now: Mono,
    ) -> Option<(&String, &ParkState)> {
        self.parks.iter().find(|(name, it)| self.can_retry(name, it, now))
    }

    fn can_retry(&self, name: &str, park: &ParkState, now: Mono) -> bool {
        // `RETRY … FROM` can move a stream's position ahead of the main position. Its retry then waits until the main position
        // has caught up, so that the skipped events are not delivered. A crash can leave a tenant's position ahead too.
        (park.is_retrying || park.is_revisited)
            && park.backoff.has_elapsed(now)
            && (park.position.next..=self.position.next).contains(&self.end_of(name))
    }

    /// Returns the parked stream whose turn it is, or `None` for the main track, which can deliver events before `end`.
    pub(in crate::services::groups) fn next_track(
        &mut self,
        now: Mono,
        end: u64,
    ) -> Option<String> {
        self.turns.main_until = self.turns.main_until.min(end);
        let mut next = None;
        if let Some((batch, is_complete)) = &self.turns.last_retry
            && let Some(stream) = batch.parked_stream()
        {
            let park = self.parks.get(stream).filter(|it| self.can_retry(stream, it, now));
            let position = park.map(|it| it.position.next);
            // Unpark the stream before the main track passes more of its events, or a busy stream would never catch up.
            if *is_complete && position >= Some(batch.end) {
                return Some(stream.to_owned());
            }
            let from = if position > batch.first {
                Bound::Included(stream)
            } else {
                Bound::Excluded(stream)
            };
            let mut rest = self.parks.range::<str, _>((from, Bound::Unbounded));
            next = rest.find(|(name, it)| self.can_retry(name, it, now));
        }
        if self.position.next < self.turns.main_until
            && !(next.is_some() && self.awaits_park_slot())
        {
            return None;
        }
        next.or_else(|| self.retryable_stream(now)).map(|(stream, _)| stream.clone())
    }

    /// Records the delivery of `batch`. `is_complete` says that it has all waiting events of a parked stream.
    pub(in crate::services::groups) fn record_delivery(
        &mut self,
        batch: &Batch,
        is_complete: bool,
    ) {
        let turns = &mut self.turns;
        if batch.retry.is_some() {
            turns.last_retry = Some((batch.clone(), is_complete));
            (turns.main_until, turns.catches_up) = (u64::MAX, false);
            return;
        }
        if !turns.catches_up || turns.last_main == batch.first {
            turns.main_until = 0;
        }
        turns.last_main = batch.first;
    }

    /// Returns whether `stream` can be parked. If not, and `batch` is on the main track, records that its event at `sequence`
    /// waits for room.
    pub(in crate::services::groups) fn request_park_slot(
        &mut self,
        batch: &Batch,
        stream: &str,
        sequence: u64,
    ) -> bool {
        let has_room = self.parks.contains_key(stream) || self.has_park_slot(stream);
        if batch.retry.is_none() {
            self.turns.unparkable = (!has_room).then_some(sequence);
        }
        has_room
    }

    /// Returns whether the main track is held up by an event whose stream could not be parked.
    pub(in crate::services::groups) fn awaits_park_slot(&self) -> bool {
        self.turns.unparkable >= Some(self.position.next)
    }
}
