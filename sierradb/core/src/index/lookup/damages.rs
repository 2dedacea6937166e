//! The corrupt locations found in a bucket's log while serving.
//!
//! Each place is noted and logged once, however often it is met. It leaves the list once it can be read again, or its
//! segment is whole again, which other nodes can bring about. The list outlives the process
//! ([`damage_notes`](super::damage_notes)).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::base::limits::MAX_DAMAGES_NOTED;
use crate::base::stats::DamagedPlace;

/// Damaged places of one bucket, by segment and offset.
#[derive(Debug, Default)]
pub(crate) struct DamageList {
    noted: Mutex<Noted>,
    /// A segment is to be mended.
    came: Notify,
}

#[derive(Debug, Default)]
struct Noted {
    places: BTreeMap<(u64, u64), String>,
    /// Segments with new places, for whoever can mend them.
    to_mend: BTreeSet<u64>,
    /// Somebody can.
    has_mender: bool,
    /// It is not as the next start would find it.
    is_changed: bool,
    /// Wakes who keeps it for the next start.
    keeper: Option<Arc<Notify>>,
    /// The place that was read again last.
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
    /// Notes a place; `true` if it is a new one. A full list takes no more.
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

    /// If this place is known, it is still damaged: whoever has given up mending it tries again.
    pub(crate) fn remind(&self, segment: u64, offset: u64) {
        let mut noted = self.lock();
        if noted.places.contains_key(&(segment, offset)) {
            noted.to_mend.insert(segment);
        }
        drop(noted);
        self.came.notify_waiters();
    }

    /// Takes over what was known before the start.
    pub(crate) fn recall(&self, places: Vec<DamagedPlace>) {
        let mut noted = self.lock();
        for DamagedPlace { segment, offset, cause } in places {
            noted.places.insert((segment, offset), cause);
            noted.to_mend.insert(segment);
        }
        drop(noted);
        self.came.notify_waiters();
    }

    /// `keeper` is woken whenever there is something to keep for the next start.
    pub(crate) fn expect_keeper(&self, keeper: Arc<Notify>) {
        self.lock().keeper = Some(keeper);
    }

    /// All places, if they are others than at the last call; for who keeps them.
    pub(crate) fn take_changed(&self) -> Option<Vec<DamagedPlace>> {
        let is_changed = std::mem::take(&mut self.lock().is_changed);
        is_changed.then(|| self.places())
    }

    /// They could not be kept: they are to be taken again, at the next occasion.
    pub(crate) fn not_kept(&self) {
        self.lock().is_changed = true;
    }

    /// The place to be read again next: all get their turn.
    pub(crate) fn next_to_read(&self) -> Option<(u64, u64)> {
        let mut noted = self.lock();
        let behind = (Bound::Excluded(noted.read_again), Bound::Unbounded);
        let next = noted.places.range(behind).next().or_else(|| noted.places.first_key_value());
        let next = next.map(|(place, _)| *place)?;
        noted.read_again = next;
        Some(next)
    }

    /// A place can be read again.
    pub(crate) fn forget(&self, place: (u64, u64)) {
        let mut noted = self.lock();
        if noted.places.remove(&place).is_some() {
            noted.change();
        }
    }

    /// The next segment to mend. Waits until there is one; cancel-safe.
    pub(crate) async fn next_segment(&self) -> u64 {
        loop {
            let came = self.came.notified();
            if let Some(segment) = self.lock().to_mend.pop_first() {
                return segment;
            }
            came.await;
        }
    }

    /// Other nodes have what is damaged here, and it will be mended.
    pub(crate) fn expect_mender(&self) {
        self.lock().has_mender = true;
    }

    /// Whether somebody mends what is noted here.
    pub(crate) fn has_mender(&self) -> bool {
        self.lock().has_mender
    }

    /// A segment is whole again.
    pub(crate) fn mended(&self, segment: u64) {
        let mut noted = self.lock();
        let before = noted.places.len();
        noted.places.retain(|(damaged, _), _| *damaged != segment);
        if noted.places.len() < before {
            noted.change();
        }
    }

    /// All places noted, in the order of the log.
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
    fn a_place_is_noted_once_and_the_list_is_bounded() {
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
    fn changes_are_kept_once_and_each_place_is_read_again_in_turn() {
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
    fn a_segment_is_mended_once_for_all_that_was_noted_before() {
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
