//! Collects the appends that this node receives for one bucket into batches for the bucket's leader.
//!
//! There is no timer. A batch grows until its forwarding task runs, which is after the tasks that were ready earlier.
//! So the busier a node is, the larger its batches are.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use sierradb::internal::Arrival;
use sierradb::{AppendError, AppendResult, PartitionId, Transaction};

use crate::base::knobs::{PARCEL_APPENDS, PARCEL_BYTES};
use crate::base::lock;
use crate::message::{AppendId, conditions_bytes};

pub(crate) type AppendReply = Result<AppendResult, AppendError>;

/// Appends of one bucket, in order.
pub(crate) struct AppendBatch {
    /// The arrival time of the first append.
    pub(crate) arrival: Arrival,
    pub(crate) transactions: Vec<Transaction>,
    /// The partition and first event id of each transaction.
    pub(crate) append_ids: Vec<AppendId>,
    pub(crate) answers: ReplySender,
    bytes: u64,
}

impl AppendBatch {
    /// Creates an empty batch with an initial capacity of `usual` appends.
    pub(crate) fn new(arrival: Arrival, usual: usize) -> Self {
        let slots = ReplySlots { slots: Vec::with_capacity(usual), is_closed: false };
        let (transactions, append_ids) = (Vec::with_capacity(usual), Vec::with_capacity(usual));
        let answers = ReplySender(Arc::new(Mutex::new(slots)));
        Self { arrival, transactions, append_ids, answers, bytes: 0 }
    }

    pub(crate) fn has_room(&self, transaction: &Transaction) -> bool {
        self.transactions.len() < PARCEL_APPENDS.get()
            && self.bytes.saturating_add(size_bytes(transaction)) <= PARCEL_BYTES.get()
    }

    pub(crate) fn push(&mut self, partition: PartitionId, transaction: Transaction) -> ReplyFuture {
        self.bytes = self.bytes.saturating_add(size_bytes(&transaction));
        let number = self.transactions.len();
        let first = transaction.events().first().map(|first| first.event_id);
        self.append_ids.push((partition.get(), first.unwrap_or_default()));
        self.transactions.push(transaction);
        lock(&self.answers.0).slots.push(ReplySlot::default());
        ReplyFuture { answers: Arc::clone(&self.answers.0), number }
    }
}

/// Returns the size of a transaction in bytes, including its conditions.
fn size_bytes(transaction: &Transaction) -> u64 {
    transaction.size_bytes().saturating_add(conditions_bytes(transaction))
}

/// Stores the results of a batch's appends until each append's `ReplyFuture` collects its result.
struct ReplySlots {
    slots: Vec<ReplySlot>,
    /// Whether the sender was dropped, so that no more results will arrive.
    is_closed: bool,
}

#[derive(Default)]
struct ReplySlot {
    answer: Option<AppendReply>,
    waker: Option<Waker>,
}

/// The sender of a batch's results. When it is dropped, unanswered appends fail with [`AppendError::Closing`].
pub(crate) struct ReplySender(Arc<Mutex<ReplySlots>>);

impl ReplySender {
    pub(crate) fn send(&self, number: usize, answer: AppendReply) {
        let waker = {
            let mut answers = lock(&self.0);
            let Some(slot) = answers.slots.get_mut(number) else { return };
            slot.answer = Some(answer);
            slot.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        let wakers: Vec<Waker> = {
            let mut answers = lock(&self.0);
            answers.is_closed = true;
            answers.slots.iter_mut().filter_map(|slot| slot.waker.take()).collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

pub(crate) struct ReplyFuture {
    answers: Arc<Mutex<ReplySlots>>,
    number: usize,
}

impl Future for ReplyFuture {
    type Output = AppendReply;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<AppendReply> {
        let mut answers = lock(&self.answers);
        let is_closed = answers.is_closed;
        let Some(slot) = answers.slots.get_mut(self.number) else { return Poll::Pending };
        if let Some(answer) = slot.answer.take() {
            return Poll::Ready(answer);
        }
        if is_closed {
            return Poll::Ready(Err(AppendError::Closing));
        }
        match &mut slot.waker {
            Some(waker) => waker.clone_from(context.waker()), // clones only if the waker differs
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::pin::pin;

    use sierradb::{NewEvent, StreamId};
    use sierradb_io::Mono;
    use uuid::Uuid;

    use super::*;

    const PARTITION: PartitionId = PartitionId::new(3);

    pub(crate) fn transaction(payload_bytes: usize) -> Transaction {
        let key = Uuid::from_u128(1);
        let event = NewEvent {
            event_id: Uuid::from_u128(2),
            stream_id: StreamId::new("account-1").unwrap(),
            stream_version: sierradb::ExpectedVersion::Any,
            event_name: "Opened".to_owned(),
            timestamp: 1,
            payload: vec![0; payload_bytes],
            metadata: Vec::new(),
        };
        Transaction::new(key, key, vec![event]).unwrap()
    }

    fn batch() -> AppendBatch {
        AppendBatch::new(Arrival { now: Mono(0), wall_ns: 0 }, 0)
    }

    fn poll(claim: &mut ReplyFuture) -> Poll<AppendReply> {
        pin!(claim).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn each_append_gets_its_own_result_or_a_closing_error_if_the_batch_is_dropped() {
        let mut batch = batch();
        let [mut first, mut second] = [(); 2].map(|()| batch.push(PARTITION, transaction(10)));
        assert!(poll(&mut second).is_pending());
        batch.answers.send(1, Err(AppendError::NotLeader { bucket_id: 3 }));
        assert!(poll(&mut first).is_pending());
        assert_eq!(poll(&mut second), Poll::Ready(Err(AppendError::NotLeader { bucket_id: 3 })));
        drop(batch);
        assert_eq!(poll(&mut first), Poll::Ready(Err(AppendError::Closing)));
    }

    #[test]
    fn a_batch_has_waiters_until_its_last_result_future_is_dropped() {
        let mut batch = batch();
        let claims = [(); 2].map(|()| batch.push(PARTITION, transaction(10)));
        let [first, second] = claims;
        drop(first);
        assert!(batch.answers.has_waiters());
        drop(second);
        assert!(!batch.answers.has_waiters());
    }

    #[test]
    fn a_large_transaction_gets_its_own_batch() {
        let mut batch = batch();
        let limit = usize::try_from(PARCEL_BYTES.get()).unwrap();
        assert!(!batch.has_room(&transaction(limit)));
        drop(batch.push(PARTITION, transaction(limit)));
        assert!(!batch.has_room(&transaction(10)));
    }
}
