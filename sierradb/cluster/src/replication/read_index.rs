//! Readers that wait for the current commit index. One request to the leader serves all readers that arrived before it
//! was sent. Several requests can be in flight, so that a reader need not wait for an earlier one to return.
//!
//! With 32 requests in flight, further readers share the next one.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::base::knobs::READ_INDEX_REQUESTS;
use crate::base::limits::READ_RETRY_TICKS;

/// A read that waits for its replica to catch up.
pub(crate) struct WaitingRead {
    pub(crate) sender: oneshot::Sender<()>,
    /// Whether the read can fall back to another node.
    pub(crate) can_forward: bool,
}

struct AwaitingApply {
    index: u64,
    ticks: u32,
    readers: Vec<WaitingRead>,
}

/// The pending linearizable reads of a bucket.
#[derive(Default)]
pub(crate) struct ReadIndexQueue {
    /// Readers that arrived after the last read index request was sent.
    waiting: Vec<WaitingRead>,
    /// Readers that wait for a reply, with the number of the first request that was sent after they arrived.
    in_flight: VecDeque<(u64, Vec<WaitingRead>)>,
    /// The request number of the most recent read index request.
    last: u64,
    age_ticks: u32,
    /// Readers that have their read index and wait for it to be applied.
    awaiting_apply: Vec<AwaitingApply>,
    /// The highest read index received. Later requests never get a lower one.
    committed: u64,
}

impl ReadIndexQueue {
    pub(crate) fn add(&mut self, readers: Vec<WaitingRead>) {
        self.waiting.extend(readers);
    }

    /// Starts a read index request if readers are waiting and few are in flight, and returns its number.
    pub(crate) fn next_request(&mut self) -> Option<u64> {
        if self.in_flight.len() >= READ_INDEX_REQUESTS.get() || self.waiting.is_empty() {
            return None;
        }
        let number = self.start_request();
        self.in_flight.push_back((number, std::mem::take(&mut self.waiting)));
        Some(number)
    }

    fn start_request(&mut self) -> u64 {
        self.last += 1;
        self.age_ticks = 0;
        self.last
    }

    /// Advances one tick, and returns a new request number if the last request must be retried. Drops cancelled
    /// readers, so that they do not pile up while the disk stalls.
    pub(crate) fn tick(&mut self) -> Option<u64> {
        self.retain(|reader| !reader.sender.is_closed());
        self.awaiting_apply.iter_mut().for_each(|it| it.ticks += 1);
        self.age_ticks += 1;
        let is_due = !self.in_flight.is_empty() && self.age_ticks >= READ_RETRY_TICKS;
        is_due.then(|| self.start_request())
    }

    /// Records `index` as the read index for request `number` and all earlier ones.
    pub(crate) fn set_read_index(&mut self, number: u64, index: u64) {
        self.committed = self.committed.max(index);
        while let Some((_, readers)) = self.in_flight.pop_front_if(|(first, _)| *first <= number) {
            self.awaiting_apply.push(AwaitingApply { index, ticks: 0, readers });
        }
    }

    fn retain(&mut self, keep: impl Fn(&WaitingRead) -> bool) {
        let answered = self.awaiting_apply.iter_mut().map(|it| &mut it.readers);
        let asking = self.in_flight.iter_mut().map(|(_, readers)| readers);
        for readers in answered.chain(asking).chain([&mut self.waiting]) {
            readers.retain(&keep);
        }
        self.in_flight.retain(|(_, readers)| !readers.is_empty());
        self.awaiting_apply.retain(|it| !it.readers.is_empty());
    }

    /// Whether entries after `applied` are known to be committed.
    pub(crate) fn is_behind(&self, applied: u64) -> bool {
        self.committed > applied
    }

    /// Returns the longest time, in ticks, that any current reader has waited for its read index to be applied.
    pub(crate) fn longest_wait_ticks(&self) -> u32 {
        self.awaiting_apply.iter().map(|it| it.ticks).max().unwrap_or(0)
    }

    /// If the replica lacks committed entries after `applied`, fails the readers that can fall back to another node.
    /// Called while the replica lags. Newly arrived readers would need the same entries, so they fail without a read
    /// index request.
    pub(crate) fn reject_forwardable(&mut self, applied: u64) {
        if self.is_behind(applied) {
            self.retain(|reader| !reader.can_forward);
        }
    }

    /// Fails all readers, because this replica cannot learn the commit index.
    pub(crate) fn reject_all(&mut self) {
        self.retain(|_| false);
    }

    /// Wakes the readers whose read index is at most the applied `index`.
    pub(crate) fn wake_applied(&mut self, index: u64) {
        for it in self.awaiting_apply.extract_if(.., |it| it.index <= index) {
            // Ignore send errors, because the reader may have been cancelled.
            it.readers.into_iter().for_each(|reader| reader.sender.send(()).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn a_read_index_serves_only_the_readers_that_arrived_before_its_request() {
        let mut reads = ReadIndexQueue::default();
        let mut requests = [0; 3].map(|_| {
            let (sender, told) = oneshot::channel();
            reads.add(vec![WaitingRead { sender, can_forward: false }]);
            (reads.next_request().unwrap(), told)
        });
        reads.set_read_index(requests[1].0, 7);
        reads.wake_applied(7);
        assert_eq!(requests.each_mut().map(|it| it.1.try_recv().is_ok()), [true, true, false]);
    }

    #[test]
    fn cancelled_readers_are_dropped_even_if_nothing_is_applied() {
        let mut reads = ReadIndexQueue::default();
        let (readers, mut waits): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        for (sender, index) in readers.into_iter().zip([7, 8, 9]) {
            reads.add(vec![WaitingRead { sender, can_forward: false }]);
            let question = reads.next_request().unwrap();
            reads.set_read_index(question, index);
        }
        drop(waits.remove(1));
        assert_eq!(reads.tick(), None);
        assert_eq!(reads.awaiting_apply.iter().map(|it| it.index).collect::<Vec<_>>(), [7, 9]);
        reads.wake_applied(7);
        let woken = waits.iter_mut().map(oneshot::Receiver::try_recv).filter(Result::is_ok).count();
        assert_eq!(woken, 1);
    }

    #[test]
    fn a_lagging_replica_rejects_only_reads_that_can_fall_back_to_another_node() {
        let mut reads = ReadIndexQueue::default();
        let read = |reads: &mut ReadIndexQueue, can_forward| {
            let (sender, told) = oneshot::channel();
            reads.add(vec![WaitingRead { sender, can_forward }]);
            told
        };
        let mut at_hand = read(&mut reads, true);
        reads.reject_forwardable(7);
        let question = reads.next_request().expect("nobody knows yet what is committed");
        reads.set_read_index(question, 7);
        reads.wake_applied(7);
        assert_eq!(at_hand.try_recv(), Ok(()));

        let (mut flexible, mut bound) = (read(&mut reads, true), read(&mut reads, false));
        let question = reads.next_request().unwrap();
        reads.set_read_index(question, 8);
        reads.reject_forwardable(7);
        assert_eq!(flexible.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(bound.try_recv(), Err(TryRecvError::Empty));
        let mut later = read(&mut reads, true);
        reads.reject_forwardable(7);
        assert_eq!(later.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(reads.next_request(), None, "nobody is left to ask for");
        reads.wake_applied(8);
        assert_eq!(bound.try_recv(), Ok(()));
    }
}
