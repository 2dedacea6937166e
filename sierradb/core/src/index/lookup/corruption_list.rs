//! The corrupt locations found in a bucket's log while serving.
//!
//! Each location is recorded and logged once, however often it is read. It is removed when it becomes readable again,
//! or when its segment is repaired from another node. The list persists across restarts
//! ([`corruption_file`](super::corruption_file)).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::base::limits::MAX_DAMAGES_NOTED;
use crate::base::stats::DamagedPlace;

#[derive(Debug, Default)]
pub(crate) struct CorruptionList {
    state: Mutex<ListState>,
    /// Notified when a segment needs repair.
    queued: Notify,
}

#[derive(Debug, Default)]
struct ListState {
    places: BTreeMap<(u64, u64), String>,
    to_repair: BTreeSet<u64>,
    /// Whether a task repairs this bucket from other replicas.
    has_repairer: bool,
    /// Whether the list has unsaved changes.
    is_changed: bool,
    /// Wakes the task that saves the list.
    saver: Option<Arc<Notify>>,
    /// The (segment, offset) of the corrupt location that was most recently re-read to see whether it has become
    /// readable.
    read_again: (u64, u64),
}

impl ListState {
    fn mark_changed(&mut self) {
        self.is_changed = true;
        if let Some(keeper) = &self.saver {
            keeper.notify_one();
        }
    }
}

impl CorruptionList {
    /// Records a corrupt location. Returns `false` if it is already known or the list is full.
    pub(crate) fn record(&self, segment: u64, offset: u64, cause: &str) -> bool {
        let mut noted = self.lock();
        if noted.places.len() >= MAX_DAMAGES_NOTED || noted.places.contains_key(&(segment, offset))
        {
            return false;
        }
        noted.places.insert((segment, offset), cause.to_owned());
        noted.to_repair.insert(segment);
        noted.mark_changed();
        drop(noted);
        self.queued.notify_waiters();
        true
    }

    /// Queues the segment for another repair attempt, if this location is already known to be corrupt.
    pub(crate) fn requeue_repair(&self, segment: u64, offset: u64) {
        let mut noted = self.lock();
        if noted.places.contains_key(&(segment, offset)) {
            noted.to_repair.insert(segment);
        }
        drop(noted);
        self.queued.notify_waiters();
    }

    /// Restores the locations that were saved before the restart.
    pub(crate) fn restore(&self, places: Vec<DamagedPlace>) {
        let mut noted = self.lock();
        for DamagedPlace { segment, offset, cause } in places {
            noted.places.insert((segment, offset), cause);
            noted.to_repair.insert(segment);
        }
        drop(noted);
        self.queued.notify_waiters();
    }

    pub(crate) fn register_saver(&self, keeper: Arc<Notify>) {
        self.lock().saver = Some(keeper);
    }

    /// Returns all locations for saving, if they have changed since the last call.
    pub(crate) fn take_changed(&self) -> Option<Vec<DamagedPlace>> {
        let is_changed = std::mem::take(&mut self.lock().is_changed);
        is_changed.then(|| self.locations())
    }

    /// Marks the list as changed again after a failed save, so that the save is retried.
    pub(crate) fn mark_unsaved(&self) {
        self.lock().is_changed = true;
    }

    /// Returns the next location to recheck, in round-robin order.
    pub(crate) fn next_to_recheck(&self) -> Option<(u64, u64)> {
        let mut noted = self.lock();
        let behind = (Bound::Excluded(noted.read_again), Bound::Unbounded);
        let next = noted.places.range(behind).next().or_else(|| noted.places.first_key_value());
        let next = next.map(|(place, _)| *place)?;
        noted.read_again = next;
        Some(next)
    }

    /// Removes a location that has become readable again.
    pub(crate) fn remove(&self, place: (u64, u64)) {
        let mut noted = self.lock();
        if noted.places.remove(&place).is_some() {
            noted.mark_changed();
        }
    }

    /// Waits for the next segment to repair. Cancel-safe.
    pub(crate) async fn next_to_repair(&self) -> u64 {
        loop {
            let came = self.queued.notified();
            if let Some(segment) = self.lock().to_repair.pop_first() {
                return segment;
            }
            came.await;
        }
    }

    /// Records that corruption in this bucket will be repaired from other replicas.
    pub(crate) fn register_repairer(&self) {
        self.lock().has_repairer = true;
    }

    pub(crate) fn has_repairer(&self) -> bool {
        self.lock().has_repairer
    }

    /// Removes all locations of a repaired segment.
    pub(crate) fn mark_repaired(&self, segment: u64) {
        let mut noted = self.lock();
        let before = noted.places.len();
        noted.places.retain(|(corrupt, _), _| *corrupt != segment);
        if noted.places.len() < before {
            noted.mark_changed();
        }
    }

    /// Returns all recorded locations in log order.
    pub(crate) fn locations(&self) -> Vec<DamagedPlace> {
        let noted = self.lock();
        let place = |(&(segment, offset), cause): (&(u64, u64), &String)| DamagedPlace {
            segment,
            offset,
            cause: cause.clone(),
        };
        noted.places.iter().map(place).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().places.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, ListState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_location_is_recorded_once_and_the_list_is_bounded() {
        let list = CorruptionList::default();
        assert!(list.record(2, 4096, "first"));
        assert!(!list.record(2, 4096, "again"));
        assert!(list.record(1, 8192, "earlier"));
        let places = list.locations();
        assert_eq!((places[0].segment, places[1].cause.as_str()), (1, "first"));
        for offset in 0..1000 {
            list.record(3, offset, "more");
        }
        assert_eq!(list.locations().len(), MAX_DAMAGES_NOTED);
        list.mark_repaired(3);
        assert_eq!(list.locations().len(), 2);
    }

    #[test]
    fn damage_list_reports_each_change_once_and_rechecks_locations_round_robin() {
        use futures_util::FutureExt;

        let (list, wake) = (CorruptionList::default(), Arc::new(Notify::new()));
        list.register_saver(wake.clone());
        let known = DamagedPlace { segment: 1, offset: 4096, cause: "known".to_owned() };
        list.restore(vec![known.clone()]);
        assert_eq!(list.take_changed(), None, "it is kept already");
        assert!(!list.record(1, 4096, "again"));
        assert!(list.record(2, 8192, "new"));
        assert!(wake.notified().now_or_never().is_some());
        assert_eq!(list.take_changed().map(|places| places.len()), Some(2));
        assert_eq!(list.take_changed(), None);
        list.mark_unsaved();
        assert!(list.take_changed().is_some());
        let turns = [(); 3].map(|()| list.next_to_recheck());
        assert_eq!(turns, [Some((1, 4096)), Some((2, 8192)), Some((1, 4096))]);
        list.remove((2, 8192));
        assert_eq!(list.take_changed(), Some(vec![known]));
        list.mark_repaired(1);
        assert_eq!((list.take_changed(), list.next_to_recheck()), (Some(Vec::new()), None));
    }

    #[test]
    fn a_segment_with_several_corrupt_locations_is_queued_for_repair_once() {
        use futures_util::FutureExt;

        let list = CorruptionList::default();
        assert_eq!(list.next_to_repair().now_or_never(), None);
        list.record(2, 4096, "one");
        list.record(2, 8192, "another");
        assert_eq!(list.next_to_repair().now_or_never(), Some(2));
        list.requeue_repair(3, 4096);
        assert_eq!(list.next_to_repair().now_or_never(), None);
        list.requeue_repair(2, 4096);
        assert_eq!(list.next_to_repair().now_or_never(), Some(2), "and again if it is met again");
    }
}
