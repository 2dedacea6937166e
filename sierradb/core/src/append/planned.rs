//! Entries that have their sequences and versions but are not committed yet.
//!
//! An entry's content is encoded into its [frame](super::frames) when it is planned. The types here keep only what the
//! commit needs: sequences and versions for the index, and the events themselves if a client could retry them.

use bytes::Bytes;
use sierradb_protocol::PartitionId;
use smallvec::SmallVec;
use uuid::Uuid;

use crate::base::event::{AppendResult, AppendedEvent};
use crate::base::extension::Salt;
use crate::base::transaction::{EventDraft, IdOrigin};
use crate::index::lookup::StreamLocation;
use crate::index::secondary::terms::IndexTerms;
use crate::segment::event_codec::{
    EventFlags, NewEventRef, TRANSACTION_HEADER_LEN, put_transaction,
};
use crate::segment::frame::{self, EntryFields, LogEntry};

/// An entry whose sequences and versions are assigned, but which is not committed yet.
#[derive(Debug)]
pub(crate) struct PlannedEntry {
    pub(crate) index: u64,
    pub(crate) fields: EntryFields,
    pub(crate) partition_key: Uuid,
    /// The append time from the bucket's clock, which never goes backwards.
    pub(crate) append_time_ns: u64,
    /// The assigned version and index data of each event.
    pub(crate) events: SmallVec<PlannedEvent, 1>,
    /// The entry's terms for the secondary index.
    pub(crate) terms: IndexTerms,
    pub(crate) body_len: u32,
    pub(crate) salt: Option<Salt>,
    /// The events, for comparison with a retry. Empty unless the caller supplied an event id.
    pub(crate) drafts: Vec<EventDraft>,
}

/// The assigned version and index data of an event, kept until it commits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlannedEvent {
    /// The upper 32 bits of the event id's hash.
    pub(crate) id_hash: u32,
    pub(crate) version: u64,
    /// Whether the event starts its stream and the client gave an expected version. Such a stream is likely to be read
    /// soon.
    pub(crate) starts_stream: bool,
    /// Hash of partition and stream id.
    pub(crate) stream_hash: u64,
    /// The stream's location in the index of an unsealed segment, which saves a lookup at commit.
    pub(crate) place: Option<StreamLocation>,
}

impl PlannedEntry {
    pub(crate) fn body_len(drafts: &[EventDraft], salt_len: usize) -> u32 {
        let lens = drafts.iter().map(|draft| event_ref(draft, 0, 0).encoded_len());
        let len = lens.fold(TRANSACTION_HEADER_LEN + salt_len, usize::saturating_add);
        u32::try_from(len).expect("the transaction size limit is below 4 GiB")
    }

    pub(crate) fn frame_len(&self) -> u64 {
        frame::frame_len(self.body_len)
    }

    pub(crate) fn partition(&self) -> PartitionId {
        PartitionId::new(self.fields.partition)
    }

    /// Appends the entry's encoded body to `out`. `drafts` must be its events.
    pub(crate) fn put_body(&self, drafts: &[EventDraft], out: &mut Vec<u8>) {
        let events = self.event_refs(drafts);
        put_transaction(out, self.partition_key, self.append_time_ns, self.salt, events);
    }

    fn event_refs<'a>(&'a self, drafts: &'a [EventDraft]) -> impl Iterator<Item = NewEventRef<'a>> {
        let events = drafts.iter().zip(&self.events);
        events.map(|(draft, event)| event_ref(draft, event.version, self.append_time_ns))
    }

    /// Encodes the entry in its stored form, for comparison with a retry. The body has no events if the caller supplied
    /// no event id.
    pub(crate) fn to_log_entry(&self) -> LogEntry {
        let mut body = Vec::with_capacity(usize::try_from(self.body_len).unwrap_or(0));
        self.put_body(&self.drafts, &mut body);
        LogEntry::new(self.fields, Bytes::from(body))
    }

    /// Returns the result to report once the entry commits. `drafts` must be its events.
    pub(crate) fn result(&self, drafts: &[EventDraft]) -> AppendResult {
        let EntryFields { first_sequence, event_count, .. } = self.fields;
        let appended = |event: NewEventRef<'_>| AppendedEvent {
            event_id: event.event_id,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
        };
        let mut events = self.event_refs(drafts).map(appended);
        let events = match events.next() {
            Some(only) if event_count == 1 => SmallVec::from([only]), // the common case
            first => first.into_iter().chain(events).collect(),
        };
        AppendResult {
            partition_key: self.partition_key,
            partition_id: self.partition(),
            first_partition_sequence: first_sequence,
            last_partition_sequence: first_sequence + u64::from(event_count) - 1,
            events,
            duplicate: false,
        }
    }

    /// Returns the event ids that the caller supplied, which a retry may repeat.
    pub(crate) fn client_ids(&self) -> impl Iterator<Item = Uuid> {
        let given = self.drafts.iter().filter(|draft| draft.id_origin == IdOrigin::Given);
        given.map(|draft| draft.event_id)
    }

    /// Returns the segment whose index had all of the entry's streams at planning time, if any.
    pub(crate) fn indexed_segment(&self) -> Option<u64> {
        let mut segments = self.events.iter().map(|event| event.place.map(|place| place.segment));
        let first = segments.next()?;
        first.filter(|_| segments.all(|segment| segment == first))
    }
}

impl PlannedEvent {
    /// Whether the index of `segment` had the event's stream at planning time.
    pub(crate) fn is_indexed_in(&self, segment: u64) -> bool {
        self.place.is_some_and(|place| place.segment == segment)
    }
}

#[derive(Debug, Default)]
pub(crate) struct StreamIdList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl StreamIdList {
    pub(crate) fn push(&mut self, name: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.ends.push(self.bytes.len());
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        let ranges = starts.zip(&self.ends);
        ranges.map(|(start, end)| self.bytes.get(start..*end).unwrap_or_default())
    }
}

fn event_ref(draft: &EventDraft, stream_version: u64, append_time_ns: u64) -> NewEventRef<'_> {
    let mut flags = EventFlags::NONE;
    if draft.timestamp_ns.is_none() {
        flags = flags.with(EventFlags::TIMESTAMP_ASSIGNED);
    }
    if draft.id_origin == IdOrigin::Assigned {
        flags = flags.with(EventFlags::ID_ASSIGNED);
    }
    NewEventRef {
        event_id: draft.event_id,
        stream_version,
        timestamp_ns: draft.timestamp_ns.unwrap_or(append_time_ns),
        flags,
        stream_id: draft.stream_id.as_bytes(),
        name: draft.event_name.as_bytes(),
        extensions: &draft.extensions,
        metadata: &draft.metadata,
        payload: &draft.payload,
    }
}
