//! The queue of batches for one bucket. It makes appends take effect in the order in which they started on this node,
//! even if the leader changes.
//!
//! All that were sent to one leader in one term are planned there in that order, and if it refuses one because it does
//! not lead any more, it refuses all behind it. So an append may begin while those before it are on their way to the same
//! leader; once one of them came back without an answer, those behind it wait until it is on its way again, whoever else
//! stands between them.
//!
//! A link may lose one and deliver the next. Each therefore names the one before it, and a leader that did not get that
//! one refuses it.
//!
//! One that came back may have been refused for good reasons while one behind it was stored: then it is too late to try it
//! again ([`look_back`](crate::append::look_back)). So the line knows what its batches hold, and where something was stored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb::{Arrival, PartitionId, Transaction};
use sierradb_io::NodeId;
use tokio::sync::Notify;

use crate::append::batch::{AppendBatch, Claim, Mark};
use crate::limits::MARKS_BEHIND;

/// The batches of one bucket that have no answer yet.
#[derive(Default)]
pub(crate) struct AppendQueue(Mutex<State>);

#[derive(Default)]
struct State {
    next_number: u64,
    places: BTreeMap<u64, Standing>,
    /// Those that came back and are not on their way again.
    back: BTreeSet<u64>,
    /// Parcels that have not left yet, with the numbers of their places. The last one takes more.
    open: VecDeque<(u64, AppendBatch)>,
    /// How many appends were in the last one that left.
    usual: usize,
    /// The last place from which an append to a partition was stored while others stood before it.
    stored: BTreeMap<u16, u64>,
}

/// How a batch stands.
struct Standing {
    way: Option<Way>,
    /// Told when those before it are on their way, or have left.
    wake: Arc<Notify>,
    /// What it holds, answered or not; empty until it was taken.
    marks: Vec<Mark>,
}

/// Where a batch is on its way to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Way {
    /// Who leads, and in which term.
    pub(crate) leader: (NodeId, u64),
    /// Number of the question it was sent with; 0 if it is planned on this node.
    pub(crate) call: u64,
}

/// One batch in the line; leaves it when dropped.
pub(crate) struct Place {
    line: Arc<AppendQueue>,
    number: u64,
    wake: Arc<Notify>,
}

impl AppendQueue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Puts an append into a batch at the end of the line. If that is a new one, somebody has to take it from here.
    pub(crate) fn put(
        &self,
        (partition, append): (PartitionId, Transaction),
        arrival: Arrival,
    ) -> (Claim, bool) {
        let mut state = self.lock();
        let is_new = !state.open.back().is_some_and(|(_, last)| last.has_room(&append));
        if is_new {
            let number = state.join();
            let batch = AppendBatch::new(arrival, state.usual);
            state.open.push_back((number, batch));
        }
        let (_, batch) = state.open.back_mut().expect("there is one now");
        (batch.put(partition, append), is_new)
    }

    /// Takes the first batch that has not left, with its place.
    pub(crate) fn take(self: &Arc<Self>) -> Option<(Place, AppendBatch)> {
        let (number, batch) = {
            let mut state = self.lock();
            let (number, mut batch) = state.open.pop_front()?;
            state.usual = batch.transactions.len();
            if let Some(standing) = state.places.get_mut(&number) {
                standing.marks = std::mem::take(&mut batch.marks);
            }
            (number, batch)
        };
        Some((self.place(number), batch))
    }

    fn place(self: &Arc<Self>, number: u64) -> Place {
        let line = Arc::clone(self);
        let wake = self.lock().places.get(&number).map(|it| Arc::clone(&it.wake));
        Place { line, number, wake: wake.unwrap_or_default() }
    }
}

impl State {
    /// The end of the line.
    fn join(&mut self) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let standing = Standing { way: None, wake: Arc::default(), marks: Vec::new() };
        self.places.insert(number, standing);
        number
    }

    /// A place has set out or left: wakes who waits for that.
    fn wake_behind(&mut self, number: u64) {
        let was_back = self.back.remove(&number);
        let mut behind = self.places.range(number + 1..).map(|(_, standing)| standing);
        // Behind one that had come back there may be some that are on their way yet.
        let next = if was_back { behind.find(|it| it.way.is_none()) } else { behind.next() };
        if let Some(next) = next.filter(|it| it.way.is_none()) {
            next.wake.notify_one();
        }
    }
}

impl Place {
    /// Sets out to `leader` with `begin`, if all before it are on their way there. `begin` is told the question of the one
    /// before it, 0 for none, and returns its own with whatever else it has; it must not wait.
    pub(crate) fn set_out<T>(
        &self,
        leader: (NodeId, u64),
        begin: impl FnOnce(u64) -> Option<(u64, T)>,
    ) -> Option<T> {
        let mut state = self.line.lock();
        if state.back.first().is_some_and(|first| *first < self.number) {
            return None;
        }
        let before = state.places.range(..self.number).next_back();
        let after = match before.map(|(_, standing)| standing.way) {
            None => 0,
            Some(Some(way)) if way.leader == leader => way.call,
            Some(_) => return None,
        };
        let (call, begun) = begin(after)?;
        if let Some(standing) = state.places.get_mut(&self.number) {
            standing.way = Some(Way { leader, call });
        }
        state.wake_behind(self.number);
        Some(begun)
    }

    /// Came back without an answer: those behind it that have not set out must wait.
    pub(crate) fn come_back(&self) {
        let mut state = self.line.lock();
        if let Some(standing) = state.places.get_mut(&self.number) {
            standing.way = None;
            state.back.insert(self.number);
        }
    }

    /// What it holds, and a part of what is behind it: if any of that was stored, the first that was not refused was.
    pub(crate) fn marks(&self) -> Vec<Mark> {
        let state = self.line.lock();
        let mut standing = state.places.range(self.number..).map(|(_, standing)| &standing.marks);
        let mut marks = standing.next().cloned().unwrap_or_default();
        marks.extend(standing.flatten().take(MARKS_BEHIND));
        marks
    }

    /// Appends of it to `partitions` are stored.
    pub(crate) fn note_stored(&self, partitions: impl Iterator<Item = u16>) {
        let mut state = self.line.lock();
        if state.places.range(..self.number).next().is_some() {
            for partition in partitions {
                let last = state.stored.entry(partition).or_default();
                *last = self.number.max(*last);
            }
        }
    }

    /// Whether an append to `partition` was stored that stood behind it.
    pub(crate) fn is_outrun(&self, partition: u16) -> bool {
        let state = self.line.lock();
        state.stored.get(&partition).is_some_and(|number| *number > self.number)
    }

    /// Whether nobody is before it.
    pub(crate) fn is_first(&self) -> bool {
        self.line.lock().places.range(..self.number).next().is_none()
    }

    /// Waits until those before it have set out or left.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.line.lock();
        state.places.remove(&self.number);
        state.wake_behind(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const OLD: (NodeId, u64) = (NodeId(1), 2);
    const NEW: (NodeId, u64) = (NodeId(2), 3);

    fn goes(place: &Place, to: (NodeId, u64), call: u64) -> Option<u64> {
        place.set_out(to, |after| Some((call, after)))
    }

    fn is_woken(place: &Place) -> bool {
        pin!(place.woken()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn three() -> [Place; 3] {
        let line = Arc::new(AppendQueue::default());
        [(); 3].map(|()| {
            let number = line.lock().join();
            line.place(number)
        })
    }

    #[test]
    fn nobody_overtakes_who_came_back() {
        let places = three();
        assert_eq!(goes(&places[0], OLD, 7), Some(0));
        assert_eq!(goes(&places[1], OLD, 8), Some(7));
        places[0].come_back();
        assert_eq!(goes(&places[2], NEW, 9), None, "the one before it went elsewhere");
        places[1].come_back();
        assert_eq!(goes(&places[1], NEW, 9), None, "the first has to go first");
        assert_eq!(goes(&places[0], NEW, 10), Some(0));
        assert_eq!(goes(&places[1], NEW, 11), Some(10));
        let [first, second, third] = places;
        drop(first);
        drop(second);
        assert!(third.is_first());
        assert_eq!(goes(&third, NEW, 12), Some(0));
    }

    #[test]
    fn nobody_follows_one_that_follows_who_came_back() {
        let [first, second, third] = three();
        assert_eq!(goes(&first, OLD, 7), Some(0));
        assert_eq!(goes(&second, OLD, 8), Some(7));
        while is_woken(&third) {}
        first.come_back();
        assert_eq!(goes(&third, OLD, 9), None, "the first could only be behind it");
        assert_eq!(goes(&first, OLD, 10), Some(0));
        assert!(is_woken(&third), "nobody else would wake it");
        first.come_back();
        drop(first);
        assert!(is_woken(&third), "the same for one that left");
        assert_eq!(goes(&third, OLD, 11), Some(8));
    }
}
