//! The queue of batches for one bucket. It makes appends take effect in the order in which they started on this node,
//! even if the leader changes.
//!
//! A leader plans the batches that it receives in one term in order, and if it refuses one because it no longer leads,
//! it refuses all later ones. So a batch may be sent while earlier ones are in flight to the same leader. If an attempt
//! ends without a result, all later unsent batches wait until that batch is in flight again.
//!
//! A link may lose one batch and deliver the next. Each batch therefore names its predecessor, and a leader that has
//! not received the predecessor refuses it.
//!
//! An append must not be retried once a later one is stored ([`retry_check`](crate::append::retry_check)). So the queue
//! tracks the appends in each batch, and the partitions in which appends were stored.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use sierradb::internal::Arrival;
use sierradb::{PartitionId, Transaction};
use sierradb_io::NodeId;
use tokio::sync::Notify;

use super::batch::{AppendBatch, ReplyFuture};
use crate::base::limits::LATER_APPENDS_CHECKED;
use crate::base::lock;
use crate::message::AppendId;

/// The ordered queue of one bucket's append batches that are still waiting for results.
#[derive(Default)]
pub(crate) struct AppendQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    next_number: u64,
    batches: BTreeMap<u64, QueuedBatch>,
    /// Batches whose attempt ended without a result, and that have not been resent.
    awaiting_retry: BTreeSet<u64>,
    /// Batches that no task has taken yet, with their queue numbers. New appends go into the last one.
    open: VecDeque<(u64, AppendBatch)>,
    /// The size of the last batch that was taken, used as the capacity of the next.
    last_len: usize,
    /// For each partition, the last batch that stored an append while earlier batches were still queued.
    stored: BTreeMap<u16, u64>,
}

struct QueuedBatch {
    destination: Option<Destination>,
    /// Notified when the earlier batches are in flight or finished.
    wake: Arc<Notify>,
    /// The partition and first event id of every append in the batch, answered or not. Empty until the forwarding task
    /// takes the batch.
    append_ids: Vec<AppendId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Destination {
    /// The leader and its term.
    pub(crate) leader: (NodeId, u64),
    /// The number of the request that carries the batch to the leader, or 0 if this node is the leader.
    pub(crate) call: u64,
}

/// A batch's position in the queue. Dropping it removes the batch.
pub(crate) struct QueueSlot {
    queue: Arc<AppendQueue>,
    number: u64,
    wake: Arc<Notify>,
}

impl AppendQueue {
    /// Adds an append to the last batch. The returned flag is true if that started a new batch, which the caller must
    /// then take with `take_batch`.
    pub(crate) fn push(
        &self,
        partition: PartitionId,
        append: Transaction,
        arrival: Arrival,
    ) -> (ReplyFuture, bool) {
        let mut state = lock(&self.0);
        let is_new = !state.open.back().is_some_and(|(_, last)| last.has_room(&append));
        if is_new {
            let number = state.add_batch();
            let batch = AppendBatch::new(arrival, state.last_len);
            state.open.push_back((number, batch));
        }
        let (_, batch) = state.open.back_mut().expect("a batch was added above");
        (batch.push(partition, append), is_new)
    }

    /// Takes the oldest batch that no forwarding task has taken yet, and returns it with its queue position.
    pub(crate) fn take_batch(self: &Arc<Self>) -> Option<(QueueSlot, AppendBatch)> {
        let (number, batch) = {
            let mut state = lock(&self.0);
            let (number, mut batch) = state.open.pop_front()?;
            state.last_len = batch.transactions.len();
            if let Some(standing) = state.batches.get_mut(&number) {
                standing.append_ids = std::mem::take(&mut batch.append_ids);
            }
            (number, batch)
        };
        Some((self.slot(number), batch))
    }

    fn slot(self: &Arc<Self>, number: u64) -> QueueSlot {
        let queue = Arc::clone(self);
        let wake = lock(&self.0).batches.get(&number).map(|it| Arc::clone(&it.wake));
        QueueSlot { queue, number, wake: wake.unwrap_or_default() }
    }
}

impl QueueState {
    fn add_batch(&mut self) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let standing =
            QueuedBatch { destination: None, wake: Arc::default(), append_ids: Vec::new() };
        self.batches.insert(number, standing);
        number
    }

    /// Wakes the next unsent batch after batch `number` was sent or removed.
    fn wake_next(&mut self, number: u64) {
        let was_back = self.awaiting_retry.remove(&number);
        let mut behind = self.batches.range(number + 1..).map(|(_, standing)| standing);
        // If this batch was waiting for a retry, later batches may still be in flight. Skip them to find the first
        // unsent batch.
        let next =
            if was_back { behind.find(|it| it.destination.is_none()) } else { behind.next() };
        if let Some(next) = next.filter(|it| it.destination.is_none()) {
            next.wake.notify_one();
        }
    }
}

impl QueueSlot {
    /// Sends the batch by calling `begin`, if all earlier batches are in flight to `leader`. `begin` receives the
    /// predecessor's request number (0 for none), and returns its own request number and a result. It must not block.
    pub(crate) fn send_in_order<T>(
        &self,
        leader: (NodeId, u64),
        begin: impl FnOnce(u64) -> Option<(u64, T)>,
    ) -> Option<T> {
        let mut state = lock(&self.queue.0);
        if state.awaiting_retry.first().is_some_and(|first| *first < self.number) {
            return None;
        }
        let before = state.batches.range(..self.number).next_back();
        let after = match before.map(|(_, standing)| standing.destination) {
            None => 0,
            Some(Some(way)) if way.leader == leader => way.call,
            Some(_) => return None,
        };
        let (call, begun) = begin(after)?;
        if let Some(standing) = state.batches.get_mut(&self.number) {
            standing.destination = Some(Destination { leader, call });
        }
        state.wake_next(self.number);
        Some(begun)
    }

    /// Records that an attempt ended without a result. Later unsent batches must wait for the retry.
    pub(crate) fn mark_for_retry(&self) {
        let mut state = lock(&self.queue.0);
        if let Some(standing) = state.batches.get_mut(&self.number) {
            standing.destination = None;
            state.awaiting_retry.insert(self.number);
        }
    }

    /// Returns the partition and first event id of each append in this batch, and of the next `LATER_APPENDS_CHECKED` queued
    /// appends. That is enough to detect whether any later append was stored: appends are stored in order, so the first
    /// later append that was not refused would be stored too.
    pub(crate) fn append_ids(&self) -> Vec<AppendId> {
        let state = lock(&self.queue.0);
        let mut standing =
            state.batches.range(self.number..).map(|(_, standing)| &standing.append_ids);
        let mut marks = standing.next().cloned().unwrap_or_default();
        marks.extend(standing.flatten().take(LATER_APPENDS_CHECKED));
        marks
    }

    pub(crate) fn record_stored(&self, partitions: impl Iterator<Item = u16>) {
        let mut state = lock(&self.queue.0);
        if state.batches.range(..self.number).next().is_some() {
            for partition in partitions {
                let last = state.stored.entry(partition).or_default();
                *last = self.number.max(*last);
            }
        }
    }

    /// Whether a later batch has stored an append in `partition`.
    pub(crate) fn is_overtaken(&self, partition: u16) -> bool {
        let state = lock(&self.queue.0);
        state.stored.get(&partition).is_some_and(|number| *number > self.number)
    }

    pub(crate) fn is_first(&self) -> bool {
        lock(&self.queue.0).batches.range(..self.number).next().is_none()
    }

    /// Waits until the earlier batches are in flight or finished.
    pub(crate) async fn wait_for_earlier(&self) {
        self.wake.notified().await;
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.0);
        state.batches.remove(&self.number);
        state.wake_next(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const OLD: (NodeId, u64) = (NodeId(1), 2);
    const NEW: (NodeId, u64) = (NodeId(2), 3);

    fn send(place: &QueueSlot, to: (NodeId, u64), call: u64) -> Option<u64> {
        place.send_in_order(to, |after| Some((call, after)))
    }

    fn is_woken(place: &QueueSlot) -> bool {
        pin!(place.wait_for_earlier()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn three_slots() -> [QueueSlot; 3] {
        let line = Arc::new(AppendQueue::default());
        [(); 3].map(|()| {
            let number = lock(&line.0).add_batch();
            line.slot(number)
        })
    }

    #[test]
    fn no_batch_overtakes_one_that_awaits_a_retry() {
        let places = three_slots();
        assert_eq!(send(&places[0], OLD, 7), Some(0));
        assert_eq!(send(&places[1], OLD, 8), Some(7));
        places[0].mark_for_retry();
        assert_eq!(send(&places[2], NEW, 9), None, "the one before it went elsewhere");
        places[1].mark_for_retry();
        assert_eq!(send(&places[1], NEW, 9), None, "the first has to go first");
        assert_eq!(send(&places[0], NEW, 10), Some(0));
        assert_eq!(send(&places[1], NEW, 11), Some(10));
        let [first, second, third] = places;
        drop(first);
        drop(second);
        assert!(third.is_first());
        assert_eq!(send(&third, NEW, 12), Some(0));
    }

    #[test]
    fn a_batch_waits_for_an_earlier_retry_even_if_its_predecessor_is_in_flight() {
        let [first, second, third] = three_slots();
        assert_eq!(send(&first, OLD, 7), Some(0));
        assert_eq!(send(&second, OLD, 8), Some(7));
        while is_woken(&third) {}
        first.mark_for_retry();
        assert_eq!(send(&third, OLD, 9), None, "the first could only be behind it");
        assert_eq!(send(&first, OLD, 10), Some(0));
        assert!(is_woken(&third), "nobody else would wake it");
        first.mark_for_retry();
        drop(first);
        assert!(is_woken(&third), "the same for one that left");
        assert_eq!(send(&third, OLD, 11), Some(8));
    }
}
