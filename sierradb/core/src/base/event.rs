//! What is stored and what an append answers.

use bytes::Bytes;
use sierradb_protocol::PartitionId;
use smallvec::SmallVec;
use uuid::Uuid;

/// One stored event. All byte fields are slices of the frame they were read in: cloning copies nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRecord {
    /// The event's own id.
    pub event_id: Uuid,
    /// Key shared by all events of its stream.
    pub partition_key: Uuid,
    /// The partition that the key hashes to.
    pub partition_id: PartitionId,
    /// Equal for all events of one append and for no others.
    pub transaction_id: Uuid,
    /// Position in the partition: 0, 1, 2 … without gaps.
    pub partition_sequence: u64,
    /// Position in the stream: 0, 1, 2 … without gaps.
    pub stream_version: u64,
    /// Nanoseconds since 1970, by the client's or the server's clock.
    pub timestamp_ns: u64,
    /// The stream; UTF-8.
    pub stream_id: Bytes,
    /// The event's type; UTF-8.
    pub event_name: Bytes,
    /// Any bytes.
    pub metadata: Bytes,
    /// Any bytes.
    pub payload: Bytes,
    /// Encoded extensions.
    pub extensions: Bytes,
}

/// Bytes that limits count for an event beside its parts of any length.
const FIXED_LEN: usize = 136;

impl EventRecord {
    /// Bytes of this event that a reply carries, for limits: ids and names included, framing not.
    pub fn data_len(&self) -> usize {
        let parts = [&self.stream_id, &self.event_name, &self.metadata, &self.payload];
        parts.iter().fold(FIXED_LEN, |sum, part| sum + part.len())
    }
}

/// One stored event where it lies in memory, for as long as it is looked at: nothing is copied for it.
#[derive(Debug, Clone, Copy)]
pub struct EventRef<'a> {
    /// The event's own id.
    pub event_id: Uuid,
    /// Key shared by all events of its stream.
    pub partition_key: Uuid,
    /// The partition that the key hashes to.
    pub partition_id: PartitionId,
    /// Equal for all events of one append and for no others.
    pub transaction_id: Uuid,
    /// Position in the partition: 0, 1, 2 … without gaps.
    pub partition_sequence: u64,
    /// Position in the stream: 0, 1, 2 … without gaps.
    pub stream_version: u64,
    /// Nanoseconds since 1970, by the client's or the server's clock.
    pub timestamp_ns: u64,
    /// The stream; UTF-8.
    pub stream_id: &'a [u8],
    /// The event's type; UTF-8.
    pub event_name: &'a [u8],
    /// Any bytes.
    pub metadata: &'a [u8],
    /// Any bytes.
    pub payload: &'a [u8],
    /// Encoded extensions.
    pub extensions: &'a [u8],
    /// All of the above lie in here.
    pub(crate) body: &'a Bytes,
}

impl EventRef<'_> {
    /// As [`EventRecord::data_len`].
    pub fn data_len(&self) -> usize {
        let parts = [self.stream_id, self.event_name, self.metadata, self.payload];
        parts.iter().fold(FIXED_LEN, |sum, part| sum + part.len())
    }

    /// The same to keep. Its bytes are shared, not copied.
    pub fn to_record(&self) -> EventRecord {
        let part = |part: &[u8]| self.body.slice_ref(part);
        EventRecord {
            event_id: self.event_id,
            partition_key: self.partition_key,
            partition_id: self.partition_id,
            transaction_id: self.transaction_id,
            partition_sequence: self.partition_sequence,
            stream_version: self.stream_version,
            timestamp_ns: self.timestamp_ns,
            stream_id: part(self.stream_id),
            event_name: part(self.event_name),
            metadata: part(self.metadata),
            payload: part(self.payload),
            extensions: part(self.extensions),
        }
    }
}

/// Takes the events of a read one after another, in the order asked for.
pub trait EventVisitor: Send {
    /// About so many follow, perhaps fewer or more. Told before the first.
    fn expect(&mut self, events: usize);

    /// The next event.
    fn event(&mut self, event: &EventRef<'_>);
}

impl EventVisitor for Vec<EventRecord> {
    fn expect(&mut self, events: usize) {
        self.reserve(events);
    }

    fn event(&mut self, event: &EventRef<'_>) {
        self.push(event.to_record());
    }
}

/// How a read that showed its events to an [`EventVisitor`] ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Visited {
    /// How many were shown.
    pub events: usize,
    /// Exactly: does the range asked for hold an event behind the last one shown?
    pub has_more: bool,
}

/// The answer to an append: where its events stand, for ever.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendResult {
    /// The transaction's key.
    pub partition_key: Uuid,
    /// The partition written to.
    pub partition_id: PartitionId,
    /// Sequence of the first event.
    pub first_partition_sequence: u64,
    /// Sequence of the last event.
    pub last_partition_sequence: u64,
    /// Per event, in order; one nearly always.
    pub events: SmallVec<[AppendedEvent; 1]>,
    /// Whether these event ids were stored before, and this is their first answer again.
    pub duplicate: bool,
}

impl AppendResult {
    /// The stream version of each event, in order.
    pub fn stream_versions(&self) -> impl Iterator<Item = u64> + '_ {
        self.events.iter().map(|event| event.stream_version)
    }
}

/// Where one event of an append stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedEvent {
    /// Its id.
    pub event_id: Uuid,
    /// Its position in its stream.
    pub stream_version: u64,
    /// Its time, in nanoseconds since 1970.
    pub timestamp_ns: u64,
}

/// A bounded piece of a stream or partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBatch {
    /// In the order asked for.
    pub events: Vec<EventRecord>,
    /// Exactly: does the range asked for hold an event behind the last one returned?
    pub has_more: bool,
}

impl EventBatch {
    /// Shows its events to `visitor`, as a read of this database would.
    pub fn show(&self, visitor: &mut dyn EventVisitor) -> Visited {
        visitor.expect(self.events.len());
        for event in &self.events {
            let parts: [&[u8]; 5] = [
                &event.stream_id,
                &event.event_name,
                &event.metadata,
                &event.payload,
                &event.extensions,
            ];
            // In one piece, as frames have them: whoever keeps the event keeps a part of that.
            let body = Bytes::from(parts.concat());
            let mut rest: &[u8] = &body;
            let mut next = |len: usize| {
                let (part, behind) = rest.split_at(len);
                rest = behind;
                part
            };
            let [stream_id, event_name, metadata, payload, extensions] =
                parts.map(|part| next(part.len()));
            visitor.event(&EventRef {
                event_id: event.event_id,
                partition_key: event.partition_key,
                partition_id: event.partition_id,
                transaction_id: event.transaction_id,
                partition_sequence: event.partition_sequence,
                stream_version: event.stream_version,
                timestamp_ns: event.timestamp_ns,
                stream_id,
                event_name,
                metadata,
                payload,
                extensions,
                body: &body,
            });
        }
        Visited { events: self.events.len(), has_more: self.has_more }
    }
}

/// Which way to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the oldest.
    Forward,
    /// From the newest.
    Backward,
}

/// Where an event is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventPlace {
    /// Its partition.
    pub partition_id: PartitionId,
    /// Its sequence in the partition.
    pub partition_sequence: u64,
    /// Its stream.
    pub stream_id: Bytes,
}

impl EventPlace {
    /// The place with these fields.
    pub fn new(partition_id: PartitionId, partition_sequence: u64, stream_id: Bytes) -> Self {
        Self { partition_id, partition_sequence, stream_id }
    }
}

/// Which events of a stream or partition to read, and when to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadRange {
    /// First version or sequence, inclusive.
    pub start: u64,
    /// Last version or sequence, inclusive; `u64::MAX` for the end.
    pub end: u64,
    /// From which side.
    pub direction: Direction,
    /// At most this many events.
    pub max_events: usize,
    /// Stop before this many bytes of event data, but after at least one event.
    pub max_bytes: usize,
}

impl ReadRange {
    /// Everything from `start` on, oldest first, up to `max_events`.
    pub fn from(start: u64, max_events: usize) -> Self {
        Self {
            start,
            end: u64::MAX,
            direction: Direction::Forward,
            max_events,
            max_bytes: crate::base::limits::DEFAULT_REPLY_MAX_BYTES,
        }
    }
}
