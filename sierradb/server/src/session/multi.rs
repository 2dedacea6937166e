//! The commands queued between MULTI and EXEC: the events of one transaction, and the form of each reply.
//!
//! Nothing of it reaches the store before EXEC, so a connection that ends first leaves no trace. Events are kept in
//! memory of their own, since a request shares its memory with all that was received beside it. Three bounds hold: the
//! size of a transaction, its number of events, and what may wait on the whole node.
//!
//! Invariant: once there is a fault nothing is kept, and EXEC says what it was.

use std::sync::Arc;

use bytes::Bytes;
use sierradb::limits::MAX_EVENTS_PER_TRANSACTION;
use sierradb_io::mutant;
use sierradb_protocol::command::{AnyCommand, AppendEvent, Command, Spec};
use sierradb_protocol::{PartitionId, Refusal, StreamId};
use uuid::Uuid;

use crate::clients::Client;
use crate::limits::QUEUED_COMMAND_BYTES;
use crate::shared::Shared;

/// The queue of one connection.
pub(crate) struct Multi {
    /// The partition key of all appends.
    pub(crate) key: Option<Uuid>,
    /// Their events, in order.
    pub(crate) events: Vec<AppendEvent>,
    /// Command by command.
    pub(crate) queued: Vec<Queued>,
    /// Why EXEC will refuse.
    fault: Option<Refusal>,
    place: Place,
}

/// One command that waits.
pub(crate) struct Queued {
    pub(crate) command: &'static Spec,
    pub(crate) what: What,
}

/// What is left of it beside its events.
pub(crate) enum What {
    /// EAPPEND.
    One,
    /// EMAPPEND: the stream ids as written.
    Many(Box<[StreamId]>),
    /// A command about the connection; it runs at EXEC.
    Other(Box<AnyCommand>),
}

/// What a queue takes of the node and shows to others, for as long as it lives.
struct Place {
    shared: Arc<Shared>,
    client: Arc<Client>,
    bytes: usize,
}

impl Multi {
    /// Nothing queued.
    pub(crate) fn new(shared: &Arc<Shared>, client: &Arc<Client>) -> Self {
        client.set_queued(Some(0));
        let (shared, client) = (Arc::clone(shared), Arc::clone(client));
        let place = Place { shared, client, bytes: 0 };
        Self { key: None, events: Vec::new(), queued: Vec::new(), fault: None, place }
    }

    /// Queues a command. One that does not belong here spoils the transaction.
    pub(crate) fn queue(&mut self, command: AnyCommand) -> Result<(), Refusal> {
        if self.fault.is_some() {
            return Ok(()); // as Redis answers; EXEC will tell
        }
        let added = self.add(command);
        if let Err(refusal) = &added {
            self.spoil(Refusal::DiscardedFor { cause: refusal.to_string() });
        }
        added
    }

    /// EXEC will answer with `fault`, if nothing was wrong before.
    pub(crate) fn spoil(&mut self, fault: Refusal) {
        self.fault.get_or_insert(fault);
        self.events = Vec::new();
        self.queued = Vec::new();
        self.place.give_back();
    }

    /// Why it cannot be executed.
    pub(crate) fn fault(&mut self) -> Option<Refusal> {
        self.fault.take()
    }

    /// The partition that it writes, if it has appends.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        self.key.map(|key| self.place.shared.database.partition_of_key(key))
    }

    /// Whether it consists of appends.
    pub(crate) fn has_appends_only(&self) -> bool {
        !self.queued.iter().any(|queued| matches!(queued.what, What::Other(_)))
    }

    fn add(&mut self, command: AnyCommand) -> Result<(), Refusal> {
        let spec = command.spec();
        let what = match command {
            AnyCommand::Base(Command::EAppend(append)) => {
                let rule = self.place.shared.database.key_rule();
                let default = || rule.key_of(append.event.stream_id.as_bytes());
                self.share(append.partition_key.unwrap_or_else(default))?;
                self.keep(vec![append.event])?;
                What::One
            }
            AnyCommand::Base(Command::EMAppend(append)) => {
                self.share(append.partition_key)?;
                let streams = append.events.iter().map(|event| event.stream_id.detached());
                let streams = streams.collect();
                self.keep(append.events)?;
                What::Many(streams)
            }
            other if spec.waits_in_transaction() => {
                let words = other.to_args().iter().map(Bytes::len).sum::<usize>();
                self.place.take(words + QUEUED_COMMAND_BYTES)?;
                What::Other(Box::new(other))
            }
            _ => return Err(Refusal::NotInTransaction),
        };
        self.queued.push(Queued { command: spec, what });
        self.place.client.set_queued(Some(self.queued.len()));
        Ok(())
    }

    /// All appends have one partition key.
    fn share(&mut self, key: Uuid) -> Result<(), Refusal> {
        if *self.key.get_or_insert(key) == key { Ok(()) } else { Err(Refusal::NotInTransaction) }
    }

    fn keep(&mut self, events: Vec<AppendEvent>) -> Result<(), Refusal> {
        let (count, limit) = (self.events.len() + events.len(), MAX_EVENTS_PER_TRANSACTION);
        if count > limit {
            return Err(Refusal::TooManyEvents { count, limit });
        }
        self.place.take(events.iter().map(AppendEvent::size_bytes).sum())?;
        self.events.extend(events.into_iter().map(detached));
        Ok(())
    }
}

impl Place {
    /// Takes room for `bytes` more.
    fn take(&mut self, bytes: usize) -> Result<(), Refusal> {
        let limit_bytes = self.shared.database.max_transaction_bytes();
        let size_bytes = u64::try_from(self.bytes + bytes).unwrap_or(u64::MAX);
        if size_bytes > limit_bytes {
            return Err(Refusal::TransactionTooLarge { size_bytes, limit_bytes });
        }
        if !self.shared.budget.hold(bytes) {
            return Err(Refusal::TooManyQueued);
        }
        self.bytes += bytes;
        Ok(())
    }

    fn give_back(&mut self) {
        if !mutant!(self.shared.io, queued_never_freed) {
            self.shared.budget.give_back(std::mem::take(&mut self.bytes));
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.give_back();
        self.client.set_queued(None);
    }
}

/// The event in memory of its own.
fn detached(event: AppendEvent) -> AppendEvent {
    AppendEvent {
        stream_id: event.stream_id.detached(),
        event_name: event.event_name.detached(),
        payload: Bytes::copy_from_slice(&event.payload),
        metadata: Bytes::copy_from_slice(&event.metadata),
        ..event
    }
}
