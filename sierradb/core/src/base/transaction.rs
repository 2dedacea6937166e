//! The input of an append: events, and the [`Transaction`] that groups and validates them.

use bytes::Bytes;
use sierradb_io::{Io, Mono};
use sierradb_protocol::id::event_id_of_write;
use sierradb_protocol::{
    Condition, EventName, ExpectedVersion, Key, KeyRule, PartitionId, PartitionSelector, StreamId,
};
use uuid::Uuid;

use crate::base::error::InvalidTransaction;
use crate::base::extension::{self, Extension};
use crate::base::id::{
    default_partition_key, uuid_to_partition_hash, uuid_v7_with_partition_hash_in,
};
use crate::base::limits::{EVENT_SIZE_OVERHEAD, MAX_EVENTS_PER_TRANSACTION, MAX_TIMESTAMP_NS};
use crate::base::note;

/// An event to append with [`Database::append`](crate::Database::append).
///
/// The database adds the timestamp, and an id unless the event has one. Use [`NewEvent`] to choose every field yourself.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventData {
    /// The event type, 1 to 255 bytes. The append checks the length.
    pub event_name: String,
    /// The contents of the event, in any encoding.
    pub payload: Vec<u8>,
    /// Application-defined metadata, in any encoding.
    pub metadata: Vec<u8>,
    /// The event id, or `None` to let the database generate one.
    pub event_id: Option<Uuid>,
}

impl EventData {
    /// Creates an event without metadata and without an id.
    pub fn new(event_name: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        let (event_name, payload) = (event_name.into(), payload.into());
        Self { event_name, payload, metadata: Vec::new(), event_id: None }
    }

    /// Sets the metadata.
    #[must_use]
    pub fn with_metadata(self, metadata: impl Into<Vec<u8>>) -> Self {
        Self { metadata: metadata.into(), ..self }
    }

    /// Sets the event id, which must be unique within the partition. If all events of an append have ids, the append is
    /// idempotent: a retry stores nothing and returns the original result.
    #[must_use]
    pub fn with_event_id(self, event_id: Uuid) -> Self {
        Self { event_id: Some(event_id), ..self }
    }
}

/// An event of a [`Transaction`], with every field chosen by the caller. [`EventData`] is the simpler form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvent {
    /// Any UUID that is unique within the partition. A retry with the same ids returns the original result.
    pub event_id: Uuid,
    /// The stream to append to.
    pub stream_id: StreamId,
    /// The version that the stream must have just before this event, after any earlier events of the same transaction.
    pub stream_version: ExpectedVersion,
    /// The event type, 1 to 255 bytes.
    pub event_name: String,
    /// Nanoseconds since the Unix epoch. The value is stored as given and does not have to increase.
    pub timestamp: u64,
    /// The contents of the event, in any encoding.
    pub payload: Vec<u8>,
    /// Application-defined metadata, in any encoding.
    pub metadata: Vec<u8>,
}

/// The source of an event id, which decides whether the append checks it for duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdOrigin {
    /// The caller chose the id, so the append may be a retry and the id is looked up.
    Given,
    /// The id was generated for this attempt and cannot be stored yet, so the lookup is skipped.
    Assigned,
}

/// How a transaction got its partition key, which decides what happens if a stream has another one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyOrigin {
    /// The caller chose the key. The append fails with [`AppendError::KeyMismatch`](crate::AppendError::KeyMismatch).
    #[default]
    Given,
    /// The key is the default key of all streams, and the caller named none. The append returns the transaction in
    /// [`AppendError::Misplaced`](crate::AppendError::Misplaced).
    Implied,
    /// The transaction copies events of an older database. It creates a second stream with the id.
    Copied,
}

/// The form of [`NewEvent`] that the server uses: its bytes are shared, and its timestamp is optional.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventDraft {
    /// The event id, unique within the partition.
    pub event_id: Uuid,
    /// Whether `event_id` may already be stored.
    pub id_origin: IdOrigin,
    /// The stream to append to.
    pub stream_id: StreamId,
    /// The version that the stream must have before this event.
    pub expected: ExpectedVersion,
    /// The event type.
    pub event_name: EventName,
    /// Nanoseconds since the Unix epoch, or `None` for the time of the append.
    pub timestamp_ns: Option<u64>,
    /// The contents of the event.
    pub payload: Bytes,
    /// Application-defined metadata.
    pub metadata: Bytes,
    /// Encoded extensions (empty for none); see [`Extension`].
    pub extensions: Bytes,
}

/// The time at which an append arrived, by the clocks of the database's `Io`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The monotonic time at which the append timeout starts.
    pub now: Mono,
    /// Nanoseconds since the Unix epoch.
    pub wall_ns: u64,
}

impl Arrival {
    /// The present time.
    pub fn now(io: &Io) -> Self {
        Self { now: io.clock().now(), wall_ns: io.clock().wall_ns() }
    }

    /// Caps the wall time at the largest valid timestamp.
    pub(crate) fn clamp_wall_time(self) -> Self {
        Self { wall_ns: self.wall_ns.min(MAX_TIMESTAMP_NS), ..self }
    }
}

/// The default partition key of a stream, together with that stream's id.
///
/// Hashing the stream id is a significant part of the cost of an append, so it is done only once. The fields are private,
/// which guarantees that the key belongs to the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultKey {
    stream_id: StreamId,
    partition_key: Uuid,
}

impl DefaultKey {
    /// Computes the default partition key of `stream_id`.
    pub fn of(stream_id: &StreamId) -> Self {
        let partition_key = default_partition_key(stream_id.as_bytes());
        Self { stream_id: stream_id.clone(), partition_key }
    }

    /// The partition key.
    pub fn partition_key(&self) -> Uuid {
        self.partition_key
    }
}

/// Events that are appended to one partition atomically and in order. They may belong to several streams, which then
/// share the partition key.
///
/// Pass it to [`Database::append_events`](crate::Database::append_events).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub(crate) partition_key: Uuid,
    pub(crate) partition: PartitionSelector,
    pub(crate) events: Vec<EventDraft>,
    pub(crate) size_bytes: u64,
    /// Whether the partition key is known to be the default key of the first event's stream.
    has_default_key: bool,
    /// Whether the events own their memory, rather than sharing a receive buffer.
    is_detached: bool,
    /// Whether this transaction is a note (internal log record). If so, its partition key encodes a bucket id, and it
    /// is stored in that bucket's hidden partition.
    is_note: bool,
    key_origin: KeyOrigin,
    conditions: Option<Box<Conditions>>,
}

/// The conditions of a transaction. Few transactions have any, so they are boxed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Conditions {
    list: Vec<Condition>,
    key_name: Option<StreamId>,
}

impl Transaction {
    /// Creates a transaction on the partition that `partition_key` hashes to.
    ///
    /// `partition` must name that same partition. Pass the key again, or a partition id, which the append checks.
    ///
    /// # Errors
    /// [`InvalidTransaction`] if there are no events or too many, an event name is empty or too long, a timestamp is out of
    /// range, two events have the same id, or `partition` is a key with a different hash.
    pub fn new(
        partition_key: Uuid,
        partition: impl Into<PartitionSelector>,
        events: impl IntoIterator<Item = NewEvent>,
    ) -> Result<Self, InvalidTransaction> {
        let drafts = events.into_iter().map(EventDraft::try_from).collect::<Result<Vec<_>, _>>()?;
        let made = Self::from_drafts(partition_key, partition, drafts)?;
        Ok(Self { is_detached: true, ..made })
    }

    /// As [`Transaction::new`], but from shared bytes. They may be slices of a larger buffer: an in-flight append does not
    /// keep that buffer alive.
    ///
    /// # Errors
    /// As [`Transaction::new`].
    pub fn from_drafts(
        partition_key: Uuid,
        partition: impl Into<PartitionSelector>,
        events: Vec<EventDraft>,
    ) -> Result<Self, InvalidTransaction> {
        let partition = partition.into();
        if let PartitionSelector::Key(selector) = partition
            && uuid_to_partition_hash(selector) != uuid_to_partition_hash(partition_key)
        {
            return Err(InvalidTransaction::SelectorMismatch { partition_key, selector });
        }
        if events.is_empty() {
            return Err(InvalidTransaction::Empty);
        }
        if events.len() > MAX_EVENTS_PER_TRANSACTION {
            return Err(InvalidTransaction::TooManyEvents { count: events.len() });
        }
        let mut size_bytes = 0u64;
        for (position, event) in events.iter().enumerate() {
            if !event.extensions.is_empty() {
                check_extensions(&event.extensions, position)?;
            }
            if let Some(at) = event.timestamp_ns.filter(|at| *at > MAX_TIMESTAMP_NS) {
                return Err(InvalidTransaction::Timestamp { timestamp_ns: at });
            }
            if let Some((field, len)) = event.oversized_field() {
                return Err(InvalidTransaction::FieldTooLarge { field, len });
            }
            size_bytes = size_bytes.saturating_add(event.size_bytes());
        }
        if events.len() > 1
            && let Some(event_id) = first_repeated_id(&events)
        {
            return Err(InvalidTransaction::RepeatedId { event_id });
        }
        let (has_default_key, is_detached, is_note) = (false, false, false);
        Ok(Self {
            partition_key,
            partition,
            events,
            size_bytes,
            has_default_key,
            is_detached,
            is_note,
            key_origin: KeyOrigin::Given,
            conditions: None,
        })
    }

    /// As [`Transaction::from_drafts`], with a default partition key. This saves hashing the first event's stream id again.
    ///
    /// # Errors
    /// As [`Transaction::new`].
    pub fn with_default_key(
        key: &DefaultKey,
        events: Vec<EventDraft>,
    ) -> Result<Self, InvalidTransaction> {
        let mut made = Self::from_drafts(key.partition_key, key.partition_key, events)?;
        made.has_default_key =
            made.events.first().is_some_and(|first| first.stream_id == key.stream_id);
        Ok(made)
    }

    /// Builds a transaction on one stream, with the ids and timestamps that the server uses for an `EAPPEND` without
    /// options.
    pub(crate) fn for_stream(
        io: &Io,
        stream_id: &StreamId,
        rule: KeyRule,
        mut expected: ExpectedVersion,
        events: impl IntoIterator<Item = EventData>,
    ) -> Result<Self, InvalidTransaction> {
        let name = stream_id.as_bytes();
        let has_default_key = rule == KeyRule::WholeName && KeyRule::fixed_key(name).is_none();
        let key = rule.key_of(name);
        let hash = uuid_to_partition_hash(key);
        let mut drafts = Vec::new();
        for EventData { event_name, payload, metadata, event_id } in events {
            drafts.push(EventDraft {
                event_id: event_id.unwrap_or_else(|| uuid_v7_with_partition_hash_in(io, hash)),
                id_origin: if event_id.is_some() { IdOrigin::Given } else { IdOrigin::Assigned },
                stream_id: stream_id.clone(),
                // Only the first event checks the expected version. `take` leaves `Any` for the remaining events.
                expected: std::mem::take(&mut expected),
                event_name: checked_name(event_name)?,
                timestamp_ns: None,
                payload: payload.into(),
                metadata: metadata.into(),
                extensions: Bytes::new(),
            });
        }
        let made = Self::from_drafts(key, key, drafts)?.with_key_origin(KeyOrigin::Implied);
        Ok(Self { is_detached: true, has_default_key, ..made })
    }

    /// Records how the transaction got its key.
    #[must_use]
    pub fn with_key_origin(self, key_origin: KeyOrigin) -> Self {
        Self { key_origin, ..self }
    }

    /// How the transaction got its key.
    pub fn key_origin(&self) -> KeyOrigin {
        self.key_origin
    }

    /// Gives a [misplaced](crate::AppendError::Misplaced) transaction the key of its stream. If it has a write id, that
    /// gives its events new ids.
    #[must_use]
    pub fn with_key(mut self, key: Uuid, write_id: Option<&[u8]>) -> Self {
        self.conditions.iter_mut().for_each(|it| it.key_name = None);
        if let Some(write_id) = write_id {
            for (position, event) in (0..=u16::MAX).zip(&mut self.events) {
                event.event_id = event_id_of_write(key, write_id, position);
            }
        }
        let (partition, key_origin) = (key.into(), KeyOrigin::Given);
        Self { partition_key: key, partition, has_default_key: false, key_origin, ..self }
    }

    /// Whether the transaction's partition key is the default key of `stream_id`.
    pub(crate) fn has_default_key_of(&self, stream_id: &StreamId) -> bool {
        let is_first = |first: &EventDraft| {
            std::ptr::eq(&first.stream_id, stream_id) || first.stream_id == *stream_id
        };
        self.has_default_key && self.events.first().is_some_and(is_first)
            || default_partition_key(stream_id.as_bytes()) == self.partition_key
    }

    /// Sets conditions that are checked against the events preceding the transaction in the log. Only events with the
    /// transaction's partition key are considered.
    ///
    /// A retry of a stored transaction returns the original result and does not check the conditions again.
    ///
    /// # Errors
    /// Fails with [`InvalidTransaction::Condition`] if the conditions exceed a limit.
    pub fn with_conditions(self, conditions: &[Condition]) -> Result<Self, InvalidTransaction> {
        Condition::check_all(conditions)?;
        let list: Vec<_> = conditions.iter().map(Condition::detached).collect();
        let conditions = (!list.is_empty()).then(|| Box::new(Conditions { list, key_name: None }));
        Ok(Self { conditions, ..self })
    }

    /// Returns the conditions that must hold for the transaction to be stored.
    pub fn conditions(&self) -> &[Condition] {
        self.conditions.as_ref().map_or(&[], |conditions| &conditions.list)
    }

    /// Records the name that the partition key was derived from, which speeds up checking conditions that have no tags.
    #[must_use]
    pub fn with_key_name(mut self, name: &StreamId) -> Self {
        if let Some(conditions) = &mut self.conditions {
            conditions.key_name = Some(name.detached());
        }
        self
    }

    /// The name that [`Transaction::with_key_name`] has set.
    pub fn key_name(&self) -> Option<&StreamId> {
        self.conditions.as_ref()?.key_name.as_ref()
    }

    /// Returns the partition key as `Key::Name` if the name that it was derived from is known, and otherwise as
    /// `Key::Uuid`.
    pub(crate) fn key(&self) -> Key {
        let first = self.events.first().map(|event| &event.stream_id);
        let name = self.key_name().into_iter().chain(first).find(|it| self.has_default_key_of(it));
        name.map_or(Key::Uuid(self.partition_key), |name| Key::Name(name.detached()))
    }

    /// Copies the events out of any shared buffer. Otherwise a ten-byte payload would keep a whole receive buffer
    /// alive.
    pub(crate) fn unshare_buffers(&mut self) {
        if !std::mem::replace(&mut self.is_detached, true) {
            self.events.iter_mut().for_each(EventDraft::unshare_buffers);
        }
    }

    pub(crate) fn has_client_ids(&self) -> bool {
        self.events.iter().any(|event| event.id_origin == IdOrigin::Given)
    }

    /// Adds an [`Extension`] to the event at index `event`.
    ///
    /// # Errors
    /// [`InvalidTransaction`] if there is no such event, or the extension is invalid or reserved.
    pub fn with_extension(
        mut self,
        event: usize,
        extension: &Extension,
    ) -> Result<Self, InvalidTransaction> {
        let count = self.events.len();
        let draft =
            self.events.get_mut(event).ok_or(InvalidTransaction::NoSuchEvent { event, count })?;
        let before = draft.extensions.len();
        draft.extensions = extension::insert(&draft.extensions, extension)
            .map_err(|source| InvalidTransaction::Extension { event, source })?;
        check_extensions(&draft.extensions, event)?;
        let grown = draft.extensions.len().saturating_sub(before);
        self.size_bytes = self.size_bytes.saturating_add(u64::try_from(grown).unwrap_or(u64::MAX));
        Ok(self)
    }

    /// Returns a copy for a retry after an unknown outcome. The first attempt may have stored the generated ids, so the
    /// retry checks all ids for duplicates.
    #[must_use]
    pub fn again(&self) -> Self {
        let mut again = self.clone();
        again.events.iter_mut().for_each(|event| event.id_origin = IdOrigin::Given);
        again
    }

    /// Marks the transaction as a [note](super::note) (internal log record). Has no effect unless its partition key is
    /// one of the keys reserved for notes.
    #[must_use]
    pub fn into_note(self) -> Self {
        Self { is_note: note::bucket_of(self.partition_key).is_some(), ..self }
    }

    /// Returns whether the transaction is a [note](super::note) (internal log record).
    pub fn is_note(&self) -> bool {
        self.is_note
    }

    /// Returns the transaction's partition in a database with `partition_count` visible partitions.
    pub fn partition_among(&self, partition_count: u16) -> PartitionId {
        let bucket_id = self.is_note.then(|| note::bucket_of(self.partition_key)).flatten();
        let hidden = bucket_id.and_then(|it| note::partition_of(it, partition_count));
        hidden.unwrap_or_else(|| PartitionId::of_key(self.partition_key, partition_count))
    }

    /// The partition key that all events share.
    pub fn partition_key(&self) -> Uuid {
        self.partition_key
    }

    /// The events in order.
    pub fn events(&self) -> &[EventDraft] {
        &self.events
    }

    /// The size that counts against the transaction limit: for each event, its stream id, name, payload, metadata and
    /// extensions, plus 128 bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the transaction's partition. Fails if the caller gave a partition id that does not match the key.
    pub(crate) fn partition_id(
        &self,
        partition_count: u16,
    ) -> Result<PartitionId, InvalidTransaction> {
        let by_key = self.partition_among(partition_count);
        match self.partition {
            PartitionSelector::Id(id) if id != by_key => Err(InvalidTransaction::WrongPartition {
                partition_key: self.partition_key,
                expected: by_key.get(),
                found: id.get(),
            }),
            PartitionSelector::Id(_) | PartitionSelector::Key(_) => Ok(by_key),
        }
    }
}

impl EventDraft {
    /// Returns the name and length of the first field that is too large to encode, if any.
    fn oversized_field(&self) -> Option<(&'static str, usize)> {
        if u32::try_from(self.payload.len()).is_err() {
            Some(("payload", self.payload.len()))
        } else if u32::try_from(self.metadata.len()).is_err() {
            Some(("metadata", self.metadata.len()))
        } else if u16::try_from(self.extensions.len()).is_err() {
            Some(("extensions", self.extensions.len()))
        } else {
            None
        }
    }

    fn unshare_buffers(&mut self) {
        self.stream_id = self.stream_id.detached();
        self.event_name = self.event_name.detached();
        for part in [&mut self.payload, &mut self.metadata, &mut self.extensions] {
            *part = Bytes::copy_from_slice(part);
        }
    }

    fn size_bytes(&self) -> u64 {
        [
            self.stream_id.as_bytes().len(),
            self.event_name.as_bytes().len(),
            self.payload.len(),
            self.metadata.len(),
            self.extensions.len(),
        ]
        .into_iter()
        .map(|len| u64::try_from(len).unwrap_or(u64::MAX))
        .fold(EVENT_SIZE_OVERHEAD, u64::saturating_add)
    }
}

impl TryFrom<NewEvent> for EventDraft {
    type Error = InvalidTransaction;

    fn try_from(event: NewEvent) -> Result<Self, InvalidTransaction> {
        Ok(Self {
            event_id: event.event_id,
            id_origin: IdOrigin::Given,
            stream_id: event.stream_id,
            expected: event.stream_version,
            event_name: checked_name(event.event_name)?,
            timestamp_ns: Some(event.timestamp),
            payload: Bytes::from(event.payload),
            metadata: Bytes::from(event.metadata),
            extensions: Bytes::new(),
        })
    }
}

fn checked_name(name: String) -> Result<EventName, InvalidTransaction> {
    EventName::new(name).map_err(|source| InvalidTransaction::EventName { source })
}

fn check_extensions(extensions: &Bytes, event: usize) -> Result<(), InvalidTransaction> {
    let failed = |source| InvalidTransaction::Extension { event, source };
    extension::check_writable(extensions, event).map_err(failed)?;
    if extension::idempotency_key(extensions).map_err(failed)?.is_some() {
        // The format supports idempotency keys, but the planner does not check them, so they must not be stored.
        return Err(InvalidTransaction::Reserved { event, what: "idempotency key" });
    }
    Ok(())
}

fn first_repeated_id(events: &[EventDraft]) -> Option<Uuid> {
    let mut ids: Vec<Uuid> = events.iter().map(|event| event.event_id).collect();
    ids.sort_unstable();
    ids.windows(2).find_map(|pair| match pair {
        [first, second] if first == second => Some(*first),
        _ => None,
    })
}
