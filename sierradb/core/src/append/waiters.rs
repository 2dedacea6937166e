//! Futures and reply slots of pending appends.
//!
//! Almost every append is planned immediately. Its result is then known, and it only waits for the shared committed
//! index to reach it ([`CommitTracker`]). Appends that wait before being planned, and rejections that depend on an
//! in-flight entry, use a one-shot slot that is lighter than a tokio channel. The slot's lock is held only briefly, and
//! never while a waker runs.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use sierradb_io::{Fut, Mono};

use super::commits::CommitTracker;
use crate::base::error::AppendError;
use crate::base::event::AppendResult;

pub(crate) type AppendReply = Result<AppendResult, AppendError>;

/// The one-shot slot that a `ReplySender` and its `PendingAppend` share.
#[derive(Debug, Default)]
struct ReplySlot(Mutex<ReplyState>);

#[derive(Debug, Default)]
struct ReplyState {
    reply: Option<AppendReply>,
    waker: Option<Waker>,
    /// Whether the `ReplySender` was dropped without sending a result.
    is_abandoned: bool,
}

impl ReplySlot {
    fn lock(&self) -> MutexGuard<'_, ReplyState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll(&self, bucket_id: u16, context: &Context<'_>) -> Poll<AppendReply> {
        let mut content = self.lock();
        if let Some(answer) = content.reply.take() {
            return Poll::Ready(answer);
        }
        if content.is_abandoned {
            let cause = "the database was stopped".to_owned();
            let error = AppendError::OutcomeUnknown { bucket_id, waited: Duration::ZERO, cause };
            return Poll::Ready(Err(error));
        }
        // A slot that is polled again after completion stays pending forever.
        match &mut content.waker {
            Some(waker) => waker.clone_from(context.waker()), // clones only if the waker has changed
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

#[derive(Debug)]
pub(crate) struct ReplySender(Option<Arc<ReplySlot>>);

impl ReplySender {
    /// Sends the result. It is discarded if the receiver was dropped.
    pub(crate) fn send(mut self, answer: AppendReply) {
        let Some(slot) = self.0.take() else { return };
        let waker = {
            let mut content = slot.lock();
            content.reply = Some(answer);
            content.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        let Some(slot) = self.0.take() else { return };
        let waker = {
            let mut content = slot.lock();
            content.is_abandoned = true;
            content.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A future for the result of a queued append; see [`Database::begin_append`](crate::Database::begin_append). Dropping
/// it does not cancel the append.
pub struct PendingAppend(PendingState);

enum PendingState {
    /// The append is planned and waits for its entry to commit.
    Planned {
        commits: Arc<CommitTracker>,
        index: u64,
        begun: Mono,
        /// The result, which is taken when the future completes.
        result: Option<AppendResult>,
    },
    /// The append waits for a `ReplySender` to send the result.
    Slot { slot: Arc<ReplySlot>, bucket_id: u16 },
    /// The append is routed through the cluster, and may have to be tried on several nodes.
    Elsewhere(Fut<'static, AppendReply>),
}

impl std::fmt::Debug for PendingAppend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let waits_for = match &self.0 {
            PendingState::Planned { index, .. } => format!("entry {index}"),
            PendingState::Slot { bucket_id, .. } => format!("bucket {bucket_id}"),
            PendingState::Elsewhere(_) => "other nodes".to_owned(),
        };
        f.debug_tuple("PendingAppend").field(&waits_for).finish()
    }
}

impl PendingAppend {
    /// Wraps a cluster append that may take several attempts. It makes progress only while it is polled.
    pub fn elsewhere(answer: Fut<'static, Result<AppendResult, AppendError>>) -> Self {
        Self(PendingState::Elsewhere(answer))
    }

    /// Returns whether the append passed its checks and got its append time as soon as it began. It can then fail only
    /// through the disk, and each append that begins later gets a later time. In a cluster, this is never known.
    pub fn is_planned(&self) -> bool {
        matches!(self.0, PendingState::Planned { .. })
    }

    pub(crate) fn ready(answer: AppendReply) -> Self {
        let (waiter, pending) = Self::with_sender(0);
        waiter.send(answer);
        pending
    }

    pub(crate) fn with_sender(bucket_id: u16) -> (ReplySender, Self) {
        let slot = Arc::new(ReplySlot::default());
        (ReplySender(Some(slot.clone())), Self(PendingState::Slot { slot, bucket_id }))
    }

    pub(crate) fn awaiting_commit(
        commits: Arc<CommitTracker>,
        index: u64,
        begun: Mono,
        result: AppendResult,
    ) -> Self {
        Self(PendingState::Planned { commits, index, begun, result: Some(result) })
    }
}

impl Future for PendingAppend {
    type Output = AppendReply;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<AppendReply> {
        match &mut self.get_mut().0 {
            PendingState::Planned { commits, index, begun, result } => {
                if result.is_none() {
                    return Poll::Pending; // polled again after completion
                }
                let ended = ready!(commits.poll(*index, *begun, context));
                let result = result.take();
                Poll::Ready(ended.map(|()| result.expect("the result is taken only once")))
            }
            PendingState::Slot { slot, bucket_id } => slot.poll(*bucket_id, context),
            PendingState::Elsewhere(answer) => answer.as_mut().poll(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicU32);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn poll(pending: &mut PendingAppend, woken: &Arc<Woken>) -> Poll<AppendReply> {
        let waker = Waker::from(woken.clone());
        Pin::new(pending).poll(&mut Context::from_waker(&waker))
    }

    #[test]
    fn an_append_result_wakes_the_latest_waker_and_is_delivered_once() {
        let (waiter, mut pending) = PendingAppend::with_sender(3);
        let (first, second) = (Arc::new(Woken::default()), Arc::new(Woken::default()));
        assert!(poll(&mut pending, &first).is_pending());
        assert!(poll(&mut pending, &second).is_pending());
        waiter.send(Err(AppendError::Closing));
        let wakes = [&first, &second].map(|woken| woken.0.load(Ordering::Relaxed));
        assert_eq!(wakes, [0, 1]);
        assert_eq!(poll(&mut pending, &first), Poll::Ready(Err(AppendError::Closing)));
        assert!(poll(&mut pending, &first).is_pending());
    }

    #[test]
    fn an_append_whose_result_sender_is_dropped_has_an_unknown_outcome() {
        let (waiter, mut pending) = PendingAppend::with_sender(3);
        let woken = Arc::new(Woken::default());
        assert!(poll(&mut pending, &woken).is_pending());
        drop(waiter);
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        let answer = poll(&mut pending, &woken);
        let Poll::Ready(Err(AppendError::OutcomeUnknown { bucket_id, .. })) = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(bucket_id, 3);
    }

    #[test]
    fn sending_a_result_to_a_dropped_append_future_does_not_panic() {
        let (waiter, pending) = PendingAppend::with_sender(0);
        drop(pending);
        waiter.send(Err(AppendError::Closing));
        let woken = Arc::new(Woken::default());
        let mut pending = PendingAppend::ready(Err(AppendError::Closing));
        assert_eq!(poll(&mut pending, &woken), Poll::Ready(Err(AppendError::Closing)));
    }
}
