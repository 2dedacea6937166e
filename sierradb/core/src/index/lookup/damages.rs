//! The corrupt locations found in a bucket's log while serving.
//!
//! Each location is recorded and logged once, however often it is read. It is removed when it becomes readable again,
//! or when its segment is repaired from another node. The list persists across restarts
//! ([`damage_notes`](super::damage_notes)).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::base::limits::MAX_DAMAGES_NOTED;
use crate::base::stats::DamagedPlace;

/// The corrupt locations of one bucket, by segment and offset.
#[derive(Debug, Default)]
pub(crate) struct DamageList {
    noted: Mutex<Noted>,
    /// Notified when a segment needs repair.
    came: Notify,
}

#[derive(Debug, Default)]
struct Noted {
    places: BTreeMap<(u64, u64), String>,
    /// The segments that are queued for repair.
    to_mend: BTreeSet<u64>,
    /// Whether a task repairs this bucket from other replicas.
    has_mender: bool,
    /// Whether the list has unsaved changes.
    is_changed: bool,
    /// Wakes the task that saves the list.
    keeper: Option<Arc<Notify>>,
    /// The (segment, offset) of the corrupt location that was most recently re-read to see whether it has become
    /// readable.
    read_again: (u64, u64),
}

impl Noted {
    fn change(&mut self) {
        self.is_changed = true;
        if let Some(keeper) = &self.keeper {
            keeper.notify_one();
        }
    }
}

impl DamageList {
    /// Records a corrupt location. Returns `false` if it is already known or the list is full.
    pub(crate) fn note(&self, segment: u64, offset: u64, cause: &str) -> bool {
        let mut noted = self.lock();
        if noted.places.len() >= MAX_DAMAGES_NOTED || noted.places.contains_key(&(segment, offset))
        {
            return false;
        }
        noted.places.insert((segment, offset), cause.to_owned());
        noted.to_mend.insert(segment);
        noted.change();
        drop(noted);
        self.came.notify_waiters();
        true
    }

    /// Queues the segment for another repair attempt, if this location is already known to be corrupt.
    pub(crate) fn remind(&self, segment: u64, offset: u64) {
        let mut noted = self.lock();
        if noted.places.contains_key(&(segment, offset)) {
            noted.to_mend.insert(segment);
        }
        drop(noted);
        self.came.notify_waiters();
    }

    /// Restores the locations that were saved before the restart.
    pub(crate) fn recall(&self, places: Vec<DamagedPlace>) {
        let mut noted = self.lock();
        for DamagedPlace { segment, offset, cause } in places {
            noted.places.insert((segment, offset), cause);
            noted.to_mend.insert(segment);
        }
        drop(noted);
        self.came.notify_waiters();
    }

    /// Registers `keeper` to be notified whenever the list needs saving.
    pub(crate) fn expect_keeper(&self, keeper: Arc<Notify>) {
        self.lock().keeper = Some(keeper);
    }

    /// Returns all locations for saving, if they have changed since the last call.
    pub(crate) fn take_changed(&self) -> Option<Vec<DamagedPlace>> {
        let is_changed = std::mem::take(&mut self.lock().is_changed);
        is_changed.then(|| self.places())
    }

    /// Marks the list as changed again after a failed save, so that the save is retried.
    pub(crate) fn not_kept(&self) {
        self.lock().is_changed = true;
    }

    /// Returns the next location to recheck, in round-robin order.
    pub(crate) fn next_to_read(&self) -> Option<(u64, u64)> {
        let mut noted = self.lock();
        let behind = (Bound::Excluded(noted.read_again), Bound::Unbounded);
        let next = noted.places.range(behind).next().or_else(|| noted.places.first_key_value());
        let next = next.map(|(place, _)| *place)?;
        noted.read_again = next;
        Some(next)
    }

    /// Removes a location that has become readable again.
    pub(crate) fn forget(&self, place: (u64, u64)) {
        let mut noted = self.lock();
        if noted.places.remove(&place).is_some() {
            noted.change();
        }
    }

    /// Waits for the next segment to repair. Cancel-safe.
    pub(crate) async fn next_segment(&self) -> u64 {
        loop {
            let came = self.came.notified();
            if let Some(segment) = self.lock().to_mend.pop_first() {
                return segment;
            }
            came.await;
        }
    }

    /// Records that corruption in this bucket will be repaired from other replicas.
    pub(crate) fn expect_mender(&self) {
        self.lock().has_mender = true;
    }

    /// Whether corruption in this bucket is repaired from other replicas.
    pub(crate) fn has_mender(&self) -> bool {
        self.lock().has_mender
    }

    /// Removes all locations of a repaired segment.
    pub(crate) fn mended(&self, segment: u64) {
        let mut noted = self.lock();
        let before = noted.places.len();
        noted.places.retain(|(damaged, _), _| *damaged != segment);
        if noted.places.len() < before {
            noted.change();
        }
    }

    /// Returns all recorded locations in log order.
    pub(crate) fn places(&self) -> Vec<DamagedPlace> {
        let noted = self.lock();
        let place = |(&(segment, offset), cause): (&(u64, u64), &String)| DamagedPlace {
            segment,
            offset,
            cause: cause.clone(),
        };
        noted.places.iter().map(place).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_location_is_recorded_once_and_the_list_is_bounded() {
        let list = DamageList::default();
        assert!(list.note(2, 4096, "first"));
        assert!(!list.note(2, 4096, "again"));
        assert!(list.note(1, 8192, "earlier"));
        let places = list.places();
        assert_eq!((places[0].segment, places[1].cause.as_str()), (1, "first"));
        for offset in 0..1000 {
            list.note(3, offset, "more");
        }
        assert_eq!(list.places().len(), MAX_DAMAGES_NOTED);
        list.mended(3);
        assert_eq!(list.places().len(), 2);
    }

    #[test]
    fn damage_list_reports_each_change_once_and_rechecks_locations_round_robin() {
        use futures_util::FutureExt;

        let (list, wake) = (DamageList::default(), Arc::new(Notify::new()));
        list.expect_keeper(wake.clone());
        let known = DamagedPlace { segment: 1, offset: 4096, cause: "known".to_owned() };
        list.recall(vec![known.clone()]);
        assert_eq!(list.take_changed(), None, "it is kept already");
        assert!(!list.note(1, 4096, "again"));
        assert!(list.note(2, 8192, "new"));
        assert!(wake.notified().now_or_never().is_some());
        assert_eq!(list.take_changed().map(|places| places.len()), Some(2));
        assert_eq!(list.take_changed(), None);
        list.not_kept();
        assert!(list.take_changed().is_some());
        let turns = [(); 3].map(|()| list.next_to_read());
        assert_eq!(turns, [Some((1, 4096)), Some((2, 8192)), Some((1, 4096))]);
        list.forget((2, 8192));
        assert_eq!(list.take_changed(), Some(vec![known]));
        list.mended(1);
        assert_eq!((list.take_changed(), list.next_to_read()), (Some(Vec::new()), None));
    }

    #[test]
    fn a_segment_with_several_corrupt_locations_is_queued_for_repair_once() {
        use futures_util::FutureExt;

        let list = DamageList::default();
        assert_eq!(list.next_segment().now_or_never(), None);
        list.note(2, 4096, "one");
        list.note(2, 8192, "another");
        assert_eq!(list.next_segment().now_or_never(), Some(2));
        list.remind(3, 4096);
        assert_eq!(list.next_segment().now_or_never(), None);
        list.remind(2, 4096);
        assert_eq!(list.next_segment().now_or_never(), Some(2), "and again if it is met again");
    }
}
