//! Runs a read within the server's memory budget for unsent output.
//!
//! If the budget is exhausted, the read's [`ReplyBudget`] only measures the reply's size. The read is retried once it is the
//! oldest request of its connection and that much memory has been reserved.

use std::fmt;

use bytes::BytesMut;
use sierradb_io::Fut;
use sierradb_net::{OutputBudget, OutputLease};
use sierradb_protocol::Refusal;

use crate::read::reply_budget::ReplyBudget;
use crate::serve::session::Reply;

/// A read that may produce a long reply and is safe to retry.
pub(crate) trait BudgetedRead: Send + Sync + 'static {
    /// Performs the read. If `meter` runs out of output memory, the reply may be incomplete, and the read is retried.
    fn read(&self, meter: &mut ReplyBudget) -> impl Future<Output = Reply> + Send;
}

/// An encoded reply, with the leases that reserve its memory in the server's output budget.
#[derive(Debug)]
pub(crate) struct LeasedReply {
    pub(crate) bytes: BytesMut,
    pub(crate) leases: Vec<OutputLease>,
}

/// The retry of a read that ran out of output memory. Poll it only after all earlier requests of its connection have
/// finished.
pub(crate) struct PostponedRead(pub(crate) Fut<'static, Reply>);

impl fmt::Debug for PostponedRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostponedRead").finish_non_exhaustive()
    }
}

/// Runs `read` within `budget`, or returns a postponed retry if the budget is exhausted.
pub(crate) async fn run_within_budget(budget: OutputBudget, read: impl BudgetedRead) -> Reply {
    let mut meter = ReplyBudget::new(budget.clone(), None);
    let reply = read.read(&mut meter).await;
    if !meter.is_exhausted() {
        return attach_leases(meter, reply);
    }
    let needed = meter.needed;
    Reply::Postponed(PostponedRead(Box::pin(async move {
        let lease = budget.reserve(needed).await;
        let mut meter = ReplyBudget::new(budget, Some(lease));
        let reply = read.read(&mut meter).await;
        attach_leases(meter, reply)
    })))
}

/// Reserves output memory for a finished reply. If none is available, returns a placeholder that is never sent, because
/// the read will be retried.
pub(super) fn reserve_reply(meter: &mut ReplyBudget, reply: Result<Reply, Refusal>) -> Reply {
    match reply {
        Ok(reply) if meter.try_reserve(reply.held_bytes()) => reply,
        Ok(_too_long) => Reply::OK,
        Err(refusal) => refusal.into(),
    }
}

/// Moves the output memory reserved by `meter` into `reply`, so that it stays reserved until the reply is sent.
pub(super) fn attach_leases(meter: ReplyBudget, reply: Reply) -> Reply {
    match reply {
        Reply::Encoded(bytes) if !meter.leases.is_empty() => {
            Reply::Leased(Box::new(LeasedReply { bytes, leases: meter.leases }))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::task::{Context, Poll, Waker};

    use sierradb_net::limits::UNBUDGETED_OUTPUT_BYTES;

    use super::*;

    /// A read whose reply is the given number of zero bytes.
    struct Zeros(usize);

    impl BudgetedRead for Zeros {
        async fn read(&self, meter: &mut ReplyBudget) -> Reply {
            Reply::Encoded(BytesMut::zeroed(if meter.try_reserve(self.0) { self.0 } else { 0 }))
        }
    }

    fn poll(future: &mut Fut<'static, Reply>) -> Poll<Reply> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn long_reply_is_postponed_until_memory_is_available() {
        let budget = OutputBudget::new(4 << 20);
        let read = |bytes| -> Fut<'static, Reply> {
            Box::pin(run_within_budget(budget.clone(), Zeros(bytes)))
        };
        let Poll::Ready(Reply::Leased(first)) = poll(&mut read(1 << 20)) else {
            panic!("no reply")
        };
        assert_eq!(first.bytes.len(), 1 << 20);
        assert_matches!(poll(&mut read(UNBUDGETED_OUTPUT_BYTES)), Poll::Ready(Reply::Encoded(_)));
        let mut waits = [0; 2].map(|_| {
            let Poll::Ready(Reply::Postponed(again)) = poll(&mut read(3 << 19)) else {
                panic!("there was memory for it")
            };
            again.0
        });
        let Poll::Ready(Reply::Leased(second)) = poll(&mut waits[0]) else { panic!("its turn") };
        assert!(poll(&mut waits[1]).is_pending());
        drop((first, second));
        assert_matches!(poll(&mut waits[1]), Poll::Ready(Reply::Leased(_)));
        assert_eq!(budget.used_bytes(), 0);
    }
}
