//! The state of one consumer group in one bucket, and the claim that allows its leader to deliver.
//!
//! A group is *open* while workers may have leases that the log does not show. A leader must commit that, together with
//! the longest lease, before it delivers. It *closes* the group before a handover and when the group is idle.
//!
//! A longer lease needs a new note. A group is idle if it has had no delivery out since the previous periodic save.
//!
//! Before a planned transfer or stop, the leader stops delivering, and saves the open deliveries with the closed group.
//! The next leader takes them over with fresh leases. If the transfer fails, the group is opened again after 2 seconds.
//! A transfer because of a slow or full disk writes no such note.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_io::Mono;

use super::cursor::Cursor;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupState {
    /// The version of the group's definition.
    pub(super) version: u64,
    /// Whether workers may have leases that are missing from the saved `cursors`.
    pub(super) is_open: bool,
    /// The longest lease that a worker may have. 0.6.0 did not save it; see [`Self::expire_leases`].
    #[serde(default)]
    pub(super) lease_ms: u64,
    /// One cursor for each lane of each partition of the bucket, sorted by partition and then by lane.
    pub(super) cursors: Vec<Cursor>,
    /// The value of `Progress::epoch` when this leader durably saved `is_open` and `lease_ms`. The leader may deliver
    /// batches to the group only while that epoch is current.
    #[serde(skip)]
    pub(super) claimed: Option<u64>,
    /// Counts the changes that invalidate a claim whose save is still in flight.
    #[serde(skip)]
    pub(super) revision: u64,
    /// While leases of an earlier leader may be active: the time before which all of them began.
    #[serde(skip)]
    pub(super) inherited_at: Option<Mono>,
    /// Whether a delivery has been out since the previous periodic save.
    #[serde(skip)]
    pub(super) was_active: bool,
    /// The index in `cursors` at which the next round-robin search for a batch begins.
    #[serde(skip)]
    pub(super) turn: usize,
}

impl GroupState {
    /// Ends the leases and the wait that are over at `now`. State from 0.6.0 gets the lease of its `EGROUP CREATE`.
    pub(super) fn expire_leases(&mut self, now: Mono, created_lease_ms: u64) {
        if self.lease_ms == 0 {
            self.lease_ms = created_lease_ms;
            let leases = self.cursors.iter_mut().filter_map(|it| it.lease.as_mut());
            leases.for_each(|lease| lease.duration_ms = created_lease_ms);
        }
        if self.blocked_until().is_some_and(|until| until <= now) {
            self.inherited_at = None;
        }
        self.cursors.iter_mut().for_each(|cursor| cursor.expire_lease(now));
    }

    /// Returns when the unknown leases of an earlier leader have expired, if there may be any.
    pub(super) fn blocked_until(&self) -> Option<Mono> {
        self.inherited_at.map(|it| it + Duration::from_millis(self.lease_ms))
    }

    /// Returns whether the next leader would wait for a new lease of `lease_ms`.
    pub(super) fn is_claimed(&self, epoch: u64, lease_ms: u64) -> bool {
        self.claimed == Some(epoch) && lease_ms <= self.lease_ms
    }

    /// Begins a claim for leases of `lease_ms`. It is valid once it is saved, unless `revision` has changed by then.
    pub(super) fn open_claim(&mut self, lease_ms: u64) {
        (self.is_open, self.was_active) = (true, true);
        if lease_ms > self.lease_ms {
            (self.lease_ms, self.claimed, self.revision) = (lease_ms, None, self.revision + 1);
        }
    }

    /// Gives up the claim, and returns whether that changes the saved state. The group stays open while leases of an
    /// earlier leader may be active, because only that makes the next leader wait for them.
    pub(super) fn release_claim(&mut self) -> bool {
        let closes = self.is_open && self.inherited_at.is_none();
        if closes {
            (self.is_open, self.claimed, self.revision) = (false, None, self.revision + 1);
        }
        closes
    }

    /// Shortens what the next leader would wait for, before a periodic save. Closes the group if it has been idle since
    /// the previous call. Returns whether the saved state changes.
    pub(super) fn shrink_claim(&mut self, lease_ms: u64) -> bool {
        if self.inherited_at.is_some() {
            return false;
        }
        let longest =
            self.cursors.iter().filter_map(|it| Some(it.lease.as_ref()?.duration_ms)).max();
        let needed_ms = lease_ms.max(longest.unwrap_or(0));
        let is_shortened = needed_ms < self.lease_ms;
        self.lease_ms = self.lease_ms.min(needed_ms);
        let was_active = std::mem::replace(&mut self.was_active, longest.is_some());
        let has_changed = match (was_active, longest) {
            (_, Some(_)) => false,
            // The note of a handover still has the leases that have expired since.
            (true, None) => !self.is_open,
            (false, None) => self.release_claim(),
        };
        has_changed || is_shortened
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::groups::cursor::{Batch, Lease};

    fn claimed_state(lease_ms: u64) -> GroupState {
        let mut state = GroupState { cursors: vec![Cursor::at(0)], ..GroupState::default() };
        state.open_claim(lease_ms);
        GroupState { claimed: Some(1), ..state }
    }

    #[test]
    fn a_group_is_closed_after_one_whole_interval_without_a_delivery() {
        let mut state = claimed_state(100);
        let revision = state.revision;
        assert_eq!(
            [(); 3].map(|()| (state.shrink_claim(100), state.is_claimed(1, 100))),
            [(false, true), (true, false), (false, false)]
        );
        assert!(!state.is_open && state.revision != revision);
    }

    #[test]
    fn the_saved_lease_covers_every_delivery_and_grows_only_with_a_new_claim() {
        let mut state = claimed_state(900);
        state.cursors[0].lease = Some(Lease::new(1, "w", Batch::default(), Mono(0), 900, None));
        assert_eq!((state.shrink_claim(100), state.lease_ms), (false, 900));
        state.cursors[0].lease = None;
        assert_eq!((state.shrink_claim(100), state.lease_ms), (true, 100));
        assert!(state.is_claimed(1, 100) && !state.is_claimed(1, 101));
        let revision = state.revision;
        state.open_claim(100);
        assert!(state.is_claimed(1, 100) && state.revision == revision);
        state.open_claim(101);
        assert!(!state.is_claimed(1, 101) && state.revision != revision);
    }

    #[test]
    fn state_of_0_6_0_waits_for_the_lease_that_the_group_was_created_with() {
        let lease = r#"{"number":1,"consumer":"w","batch":{"end":1,"events":1,"retry":null}}"#;
        let saved =
            format!(r#"{{"version":0,"is_open":true,"cursors":[{{"next":0,"lease":{lease}}}]}}"#);
        let mut state =
            GroupState { inherited_at: Some(Mono(0)), ..serde_json::from_str(&saved).unwrap() };
        for (ms, is_over) in [(499, false), (500, true)] {
            state.expire_leases(Mono(0) + Duration::from_millis(ms), 500);
            assert_eq!(
                (state.release_claim(), state.cursors[0].lease.is_none()),
                (is_over, is_over)
            );
        }
    }
}
