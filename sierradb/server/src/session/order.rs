//! Keeps replies in request order, whatever the order in which their work finishes.
//!
//! Each request takes a slot. Appends and reads of one connection are in work at the same time; a slot that ended
//! waits until all before it are written. Only the first append is polled: those behind it end with it or later, so
//! a connection wakes once for all appends of a sync.
//!
//! What may run at once keeps the replies those of running requests one after another:
//!
//! | request | waits until nothing earlier is in work that is |
//! |---|---|
//! | append to p | a read of p |
//! | read of p | an append to p |
//! | read of all partitions | an append |
//! | everything else marked so ([`Touches::Everything`]) | anything |
//!
//! Requests are started in order: one that waits holds up those behind it. A large append counts as a read as well: nobody
//! but its own future knows when it has its place in the partition, so a further append waits for its end.
//! Invariants: `reads` names exactly the slots whose work has a future to be driven, in order; `appends` counts those that
//! are appends.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use sierradb::{AppendError, AppendResult, PendingAppend};
use sierradb_io::{Fut, Mono};
use sierradb_net::Dialect;
use sierradb_protocol::command::Spec;
use sierradb_protocol::{PartitionId, StreamId};

use crate::errors;
use crate::handler::Given;
use crate::limits::{
    IMMEDIATE_REPLY_SPEEDUP, MAX_ACTIVE_READS, MAX_HELD_REPLY_BYTES, MAX_REQUESTS_IN_FLIGHT,
    MAX_TURN_READ_BYTES,
};
use crate::session::{Answer, Reply};

/// What a request reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Touches {
    /// Nothing others could notice.
    Nothing,
    /// Writes this partition.
    Write(PartitionId),
    /// Reads this partition.
    Read(PartitionId),
    /// Reads any partition.
    ReadAny,
    /// Must be alone.
    Everything,
}

/// The work behind a reply.
pub(crate) enum Work {
    /// Done.
    Done(Reply),
    /// An append that was queued.
    Append {
        /// Its answer.
        pending: PendingAppend,
        /// Where it goes.
        partition: PartitionId,
        /// Its size by the rule of the transaction limit.
        size_bytes: usize,
        /// What its client is told then.
        answer: Answer,
        /// Its events with ids of the client's, to tell what is different if one is taken.
        given: Option<Box<Given>>,
    },
    /// The same for one that another thread judges: it is queued later than the request is taken.
    LargeAppend {
        /// What its client is told.
        future: Fut<'static, Reply>,
        /// Where it goes.
        partition: PartitionId,
        /// Its size by the rule of the transaction limit.
        size_bytes: usize,
    },
    /// A read in work.
    Read {
        /// Its result.
        future: Fut<'static, Reply>,
        /// What it reads; `None` for any partition.
        partition: Option<PartitionId>,
    },
    /// What later requests must find done: a subscription is made, or users are changed. Nothing else is in work meanwhile.
    Alone {
        /// Its result.
        future: Fut<'static, Reply>,
    },
}

/// What is remembered of a request until its reply is written.
#[derive(Debug, Clone)]
pub(crate) struct Ticket {
    /// The command; `None` for what is none.
    pub(crate) command: Option<&'static Spec>,
    /// When it was started.
    pub(crate) started: Mono,
    /// How its reply is written.
    pub(crate) dialect: Dialect,
    /// Its reply is not sent.
    pub(crate) is_muted: bool,
    /// The client asked it to wait, so it is left out of SLOWLOG.
    pub(crate) may_block: bool,
    /// The stream it is about, should it turn out slow.
    pub(crate) stream_id: Option<StreamId>,
}

struct Slot {
    ticket: Ticket,
    work: Work,
    /// Its read found no memory: it goes on as the first.
    is_postponed: bool,
}

/// The slots of one connection.
#[derive(Default)]
pub(crate) struct Order {
    slots: VecDeque<Slot>,
    /// Number of the first slot.
    first: u64,
    /// Numbers of slots with a future in work.
    reads: Vec<u64>,
    appends: usize,
    /// Bytes of those appends.
    append_bytes: usize,
    /// Event data in finished reads that wait for their turn.
    held_bytes: usize,
    /// Event data read since the task's turn began.
    turn_bytes: usize,
}

impl Order {
    /// No reply is due.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number that the next slot will get.
    pub(crate) fn next_number(&self) -> u64 {
        self.first + u64::try_from(self.slots.len()).unwrap_or(u64::MAX)
    }

    /// Whether the slot with this number has given up its reply.
    pub(crate) fn is_answered(&self, number: u64) -> bool {
        number < self.first
    }

    /// Bytes of the appends in work.
    pub(crate) fn append_bytes(&self) -> usize {
        self.append_bytes
    }

    /// Whether a request that touches `touches` may start now.
    pub(crate) fn admits(&self, touches: Touches) -> bool {
        if self.slots.len() >= MAX_REQUESTS_IN_FLIGHT || self.held_bytes >= MAX_HELD_REPLY_BYTES {
            return false;
        }
        match touches {
            Touches::Nothing => true,
            Touches::Write(partition) => {
                self.reads.is_empty() || !self.works().any(|work| work.reads(partition))
            }
            // A read may be answered as soon as it starts, so it waits for the next turn.
            Touches::Read(partition) => {
                !self.is_turn_over()
                    && self.reads.len() < MAX_ACTIVE_READS
                    && (self.appends == 0 || !self.works().any(|work| work.writes(partition)))
            }
            Touches::ReadAny => self.reads.len() < MAX_ACTIVE_READS && self.appends == 0,
            Touches::Everything => self.slots.is_empty(),
        }
    }

    fn works(&self) -> impl Iterator<Item = &Work> {
        self.slots.iter().map(|slot| &slot.work)
    }

    /// Takes the next slot.
    pub(crate) fn push(&mut self, ticket: Ticket, work: Work) {
        let number = self.next_number();
        match &work {
            Work::Done(reply) => {
                self.held_bytes += reply.held_bytes();
                self.turn_bytes += reply.held_bytes() / IMMEDIATE_REPLY_SPEEDUP;
            }
            Work::Append { size_bytes, .. } => {
                self.appends += 1;
                self.append_bytes += size_bytes;
            }
            Work::LargeAppend { size_bytes, .. } => {
                self.appends += 1;
                self.append_bytes += size_bytes;
                self.reads.push(number);
            }
            Work::Read { .. } | Work::Alone { .. } => self.reads.push(number),
        }
        self.slots.push_back(Slot { ticket, work, is_postponed: false });
    }

    /// The next reply that is due, in order; `None` if it is not there yet. `context` is woken when it may be, once
    /// reads were [driven](Self::poll_reads).
    pub(crate) fn next_due(&mut self, context: &mut Context<'_>) -> Option<(Ticket, Reply)> {
        let Slot { work, .. } = self.slots.front_mut()?;
        let reply = match work {
            Work::Append { pending, answer, size_bytes, given, partition } => {
                let Poll::Ready(result) = Pin::new(pending).poll(context) else { return None };
                self.appends -= 1;
                self.append_bytes -= *size_bytes;
                if let (Err(AppendError::Duplicate { event_id, .. }), Some(given)) =
                    (&result, given.take())
                {
                    // The slot becomes the read that says more. It is the first, and driven in the next turn.
                    let (partition, future) = (*partition, given.refuse(*event_id, *partition));
                    *work = Work::Read { future: Box::pin(future), partition: Some(partition) };
                    self.reads.insert(0, self.first);
                    context.waker().wake_by_ref();
                    return None;
                }
                reply_to_append(result, std::mem::replace(answer, Answer::One))
            }
            Work::Read { .. } | Work::Alone { .. } | Work::LargeAppend { .. } => return None,
            Work::Done(reply) => {
                let reply = std::mem::replace(reply, Reply::OK);
                self.held_bytes = self.held_bytes.saturating_sub(reply.held_bytes());
                reply
            }
        };
        let slot = self.slots.pop_front()?;
        self.first += 1;
        Some((slot.ticket, reply))
    }

    /// The task's turn begins: it may read again.
    pub(crate) fn begin_turn(&mut self) {
        self.turn_bytes = 0;
    }

    /// Whether the task has read so much in this turn that others come first. Reads may be left that were not driven.
    pub(crate) fn is_turn_over(&self) -> bool {
        self.turn_bytes >= MAX_TURN_READ_BYTES
    }

    /// Drives reads in work, until the [turn is over](Self::is_turn_over).
    pub(crate) fn poll_reads(&mut self, context: &mut Context<'_>) {
        if self.reads.is_empty() {
            return;
        }
        let (first, slots, held) = (self.first, &mut self.slots, &mut self.held_bytes);
        let (turn, appends) = (&mut self.turn_bytes, (&mut self.appends, &mut self.append_bytes));
        self.reads.retain(|number| {
            if *turn >= MAX_TURN_READ_BYTES {
                return true;
            }
            let slot = usize::try_from(number - first).ok().and_then(|at| slots.get_mut(at));
            let Some(slot) = slot else { return false };
            let (future, append_bytes) = match &mut slot.work {
                Work::Read { future, .. } | Work::Alone { future } => (future, None),
                Work::LargeAppend { future, size_bytes, .. } => (future, Some(*size_bytes)),
                Work::Append { .. } | Work::Done(_) => return false,
            };
            loop {
                if slot.is_postponed && *number != first {
                    return true;
                }
                match future.as_mut().poll(context) {
                    Poll::Pending => return true,
                    Poll::Ready(Reply::Postponed(again)) => {
                        (*future, slot.is_postponed) = (again.0, true);
                    }
                    Poll::Ready(reply) => {
                        *held += reply.held_bytes();
                        *turn += reply.held_bytes();
                        if let Some(size_bytes) = append_bytes {
                            *appends.0 -= 1;
                            *appends.1 -= size_bytes;
                        }
                        slot.work = Work::Done(reply);
                        return false;
                    }
                }
            }
        });
    }
}

/// What the client of an append is told.
pub(crate) fn reply_to_append(result: Result<AppendResult, AppendError>, answer: Answer) -> Reply {
    match (result, answer) {
        (Ok(result), Answer::One) => Reply::Appended(result),
        (Ok(result), Answer::Many(streams)) => Reply::AppendedMany(result, streams),
        (Ok(result), Answer::Written(streams)) => Reply::Written(result, streams),
        (Ok(result), Answer::Parts(parts)) => Reply::Executed(Some(result), parts),
        (Ok(_), Answer::Ready(reply)) => *reply,
        (Err(error), _) => errors::of_append(error).into(),
    }
}

impl Work {
    fn reads(&self, of: PartitionId) -> bool {
        match self {
            Self::Read { partition, .. } => partition.is_none_or(|it| it == of),
            Self::LargeAppend { partition, .. } => *partition == of,
            Self::Append { .. } | Self::Alone { .. } | Self::Done(_) => false,
        }
    }

    fn writes(&self, to: PartitionId) -> bool {
        match self {
            Self::Append { partition, .. } | Self::LargeAppend { partition, .. } => {
                *partition == to
            }
            Self::Read { .. } | Self::Alone { .. } | Self::Done(_) => false,
        }
    }
}

#[cfg(test)]
mod tests;
