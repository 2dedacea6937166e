//! The commands queued between MULTI and EXEC: the events of one transaction, and the form of each reply.
//!
//! Nothing reaches the store before EXEC, so a connection that closes first leaves no trace. Events are copied, because
//! a request would otherwise pin the whole receive buffer. Three limits apply: the size of a transaction, its number of
//! events, and the bytes queued on the whole node.
//!
//! Invariant: after an error the queue stays empty, and EXEC returns that error.

use std::sync::Arc;

use bytes::Bytes;
use sierradb::internal::KeyOrigin;
use sierradb::limits::MAX_EVENTS_PER_TRANSACTION;
use sierradb_protocol::command::{AppendEvent, Command, Spec};
use sierradb_protocol::{PartitionId, Refusal, StreamId};

use crate::base::clients::Client;
use crate::base::limits::QUEUED_COMMAND_BYTES;
use crate::serve::handler::append::AppendKey;
use crate::serve::shared::Shared;

pub(crate) struct Multi {
    /// The partition key that all queued appends must share, or `None` until the first append is queued.
    pub(crate) key: Option<AppendKey>,
    /// The events of all queued appends, in order.
    pub(crate) events: Vec<AppendEvent>,
    pub(crate) queued: Vec<QueuedCommand>,
    /// The error that `EXEC` will return, if any.
    error: Option<Refusal>,
    place: QueueGuard,
}

pub(crate) struct QueuedCommand {
    pub(crate) command: &'static Spec,
    pub(crate) kind: QueuedKind,
}

/// The kind of a queued command, with the data needed to build its reply. Its events are stored separately, in
/// `Multi::events`.
pub(crate) enum QueuedKind {
    /// An `EAPPEND`.
    One,
    /// An `EMAPPEND`, with its stream ids in request order.
    Many(Box<[StreamId]>),
    /// A command other than an append, which is stored here and run at `EXEC`.
    Other(Box<Command>),
}

/// Tracks the append budget that a `MULTI` queue has reserved. Dropping it releases that budget and resets the queue
/// length shown in `CLIENT LIST`.
struct QueueGuard {
    shared: Arc<Shared>,
    client: Arc<Client>,
    bytes: usize,
}

impl Multi {
    pub(crate) fn new(shared: &Arc<Shared>, client: &Arc<Client>) -> Self {
        client.set_queued(Some(0));
        let (shared, client) = (Arc::clone(shared), Arc::clone(client));
        let place = QueueGuard { shared, client, bytes: 0 };
        Self { key: None, events: Vec::new(), queued: Vec::new(), error: None, place }
    }

    /// Queues a command. A command that cannot be queued aborts the transaction.
    pub(crate) fn queue(&mut self, command: Command) -> Result<(), Refusal> {
        if self.error.is_some() {
            return Ok(()); // reply QUEUED as Redis does; EXEC reports the error
        }
        let added = self.try_queue(command);
        if let Err(refusal) = &added {
            self.abort(Refusal::DiscardedFor { cause: refusal.to_string() });
        }
        added
    }

    /// Aborts the transaction. `EXEC` will return `fault`, unless there was an earlier error.
    pub(crate) fn abort(&mut self, fault: Refusal) {
        self.error.get_or_insert(fault);
        self.events = Vec::new();
        self.queued = Vec::new();
        self.place.release();
    }

    pub(crate) fn take_error(&mut self) -> Option<Refusal> {
        self.error.take()
    }

    /// Returns the partition that the transaction writes, or `None` if it has no appends.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        self.key
            .as_ref()
            .map(|key| self.place.shared.database.partition_of_key(key.partition_key()))
    }

    pub(crate) fn has_appends_only(&self) -> bool {
        !self.queued.iter().any(|queued| matches!(queued.kind, QueuedKind::Other(_)))
    }

    fn try_queue(&mut self, command: Command) -> Result<(), Refusal> {
        let spec = command.spec();
        let kind = match command {
            Command::EAppend(append) => {
                let implied =
                    || AppendKey::implied(&self.place.shared.database, &append.event.stream_id);
                let key = append.partition_key.map_or_else(implied, AppendKey::given);
                // The default key holds a view of the request's buffer.
                let origin = if key.is_implied() { KeyOrigin::Implied } else { KeyOrigin::Given };
                self.require_same_key(AppendKey::Other(key.partition_key(), origin))?;
                self.buffer_events(vec![append.event])?;
                QueuedKind::One
            }
            Command::EMAppend(append) => {
                self.require_same_key(AppendKey::given(append.partition_key))?;
                let streams = append.events.iter().map(|event| event.stream_id.detached());
                let streams = streams.collect();
                self.buffer_events(append.events)?;
                QueuedKind::Many(streams)
            }
            other if spec.waits_in_transaction() => {
                let words = other.to_args().iter().map(Bytes::len).sum::<usize>();
                self.place.reserve(words + QUEUED_COMMAND_BYTES)?;
                QueuedKind::Other(Box::new(other))
            }
            _ => return Err(Refusal::NotInTransaction),
        };
        self.queued.push(QueuedCommand { command: spec, kind });
        self.place.client.set_queued(Some(self.queued.len()));
        Ok(())
    }

    /// Records the partition key, and fails if an earlier append used a different one.
    fn require_same_key(&mut self, key: AppendKey) -> Result<(), Refusal> {
        if self.key.as_ref().is_some_and(|it| it.partition_key() != key.partition_key()) {
            return Err(Refusal::NotInTransaction);
        }
        self.key = Some(self.key.take().filter(|it| !it.is_implied()).unwrap_or(key));
        Ok(())
    }

    fn buffer_events(&mut self, events: Vec<AppendEvent>) -> Result<(), Refusal> {
        let (count, limit) = (self.events.len() + events.len(), MAX_EVENTS_PER_TRANSACTION);
        if count > limit {
            return Err(Refusal::TooManyEvents { count, limit });
        }
        self.place.reserve(events.iter().map(AppendEvent::size_bytes).sum())?;
        self.events.extend(events.into_iter().map(copy_event));
        Ok(())
    }
}

impl QueueGuard {
    /// Reserves `bytes` more, within the transaction size limit and the node's budget.
    fn reserve(&mut self, bytes: usize) -> Result<(), Refusal> {
        let limit_bytes = self.shared.database.local().max_transaction_bytes();
        let size_bytes = u64::try_from(self.bytes + bytes).unwrap_or(u64::MAX);
        if size_bytes > limit_bytes {
            return Err(Refusal::TransactionTooLarge { size_bytes, limit_bytes });
        }
        if !self.shared.budget.try_reserve(bytes) {
            return Err(Refusal::TooManyQueued);
        }
        self.bytes += bytes;
        Ok(())
    }

    fn release(&mut self) {
        self.shared.budget.release(std::mem::take(&mut self.bytes));
    }
}

impl Drop for QueueGuard {
    fn drop(&mut self) {
        self.release();
        self.client.set_queued(None);
    }
}

/// Copies an event out of the receive buffer.
fn copy_event(event: AppendEvent) -> AppendEvent {
    AppendEvent {
        stream_id: event.stream_id.detached(),
        event_name: event.event_name.detached(),
        payload: Bytes::copy_from_slice(&event.payload),
        metadata: Bytes::copy_from_slice(&event.metadata),
        ..event
    }
}
