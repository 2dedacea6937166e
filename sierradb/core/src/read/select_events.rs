//! Selects the requested events from a frame, without copying them.

use smallvec::SmallVec;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use sierradb_protocol::PartitionId;

use super::first_events::FirstEvents;
use super::visibility::Visibility;
use crate::base::event::{EventRecord, EventRef};
use crate::base::extension::{self, ExtensionError};
use crate::cache::parsed_frames::{ParsedFrame, VerifiedFrame};
use crate::index::lookup::identify_stream::StreamQuery;
use crate::segment::event_codec::{DecodedEvent, EventError, EventFlags, decode_events};
use crate::segment::frame::Frame;

#[derive(Clone, Copy)]
pub(crate) enum ScanSource<'a> {
    Stream(&'a StreamQuery<'a>),
    Partition {
        partition: u16,
        /// Whether the reader skips the events around these, so that whole blocks are not worth loading.
        is_scattered: bool,
        /// Set if only the frames in which a stream begins are wanted.
        first_events: Option<&'a FirstEvents>,
    },
}

impl ScanSource<'_> {
    /// Returns the source for reading all events of a partition.
    pub(crate) fn partition(partition: u16) -> Self {
        Self::Partition { partition, is_scattered: false, first_events: None }
    }

    /// Whether only the wanted frames are read and cached, instead of their blocks.
    pub(super) fn is_scattered(self) -> bool {
        matches!(self, Self::Stream(_) | Self::Partition { is_scattered: true, .. })
    }
}

/// The reason why none of a frame's events can be returned.
pub(crate) enum SelectError {
    Malformed(EventError),
    /// The frame has a mandatory extension that this version does not understand.
    Unreadable(ExtensionError),
}

impl From<EventError> for SelectError {
    fn from(error: EventError) -> Self {
        Self::Malformed(error)
    }
}

/// The events in one frame that belong to the stream or partition being scanned.
pub(crate) enum SelectedEvents<'a> {
    /// The events were collected by scanning the frame.
    Decoded(DecodedEvents<'a>),
    /// The frame is indexed, so events are looked up on demand.
    Parsed { source: ScanSource<'a>, opened: &'a ParsedFrame, transaction_id: Uuid },
}

impl<'a> SelectedEvents<'a> {
    /// Selects the events of `source`. One event with an unknown mandatory extension makes the whole frame unreadable.
    pub(crate) fn new(
        source: ScanSource<'a>,
        frame: &'a VerifiedFrame,
    ) -> Result<Self, SelectError> {
        let opened = match frame {
            VerifiedFrame::Plain(frame) => {
                return DecodedEvents::new(source, frame).map(Self::Decoded);
            }
            VerifiedFrame::Parsed(opened) => opened,
        };
        if let Some(error) = &opened.unreadable {
            return Err(SelectError::Unreadable(error.clone()));
        }
        let first = opened.event(0);
        let transaction_id = first.map_or(Uuid::nil(), |first| transaction_id(frame, &first));
        Ok(Self::Parsed { source, opened, transaction_id })
    }

    /// Returns the event at `position`, which is a version in a stream scan and a sequence in a partition scan.
    pub(crate) fn get(&self, position: u64) -> Option<EventRef<'a>> {
        match self {
            Self::Decoded(walked) => walked.get(position),
            Self::Parsed { source, opened, transaction_id } => {
                let event = find_event(*source, opened, position)?;
                Some(event_ref(&opened.frame, opened.partition_key, *transaction_id, &event))
            }
        }
    }
}

/// Returns the event in `opened` at `position`, which is a version if `source` is a stream and a sequence if it is a
/// partition.
fn find_event<'a>(
    source: ScanSource<'_>,
    opened: &'a ParsedFrame,
    position: u64,
) -> Option<DecodedEvent<'a>> {
    let header = &opened.frame.header;
    match source {
        ScanSource::Partition { partition, .. } if partition == header.partition => {
            opened.event(u16::try_from(position.checked_sub(header.first_sequence)?).ok()?)
        }
        ScanSource::Stream(&StreamQuery { partition, id, .. }) if partition == header.partition => {
            opened.find_version(id.as_bytes(), position)
        }
        ScanSource::Partition { .. } | ScanSource::Stream(_) => None,
    }
}

/// The events in a frame that belong to the scanned stream or partition, collected by decoding the whole frame.
pub(crate) struct DecodedEvents<'a> {
    frame: &'a Frame,
    partition_key: Uuid,
    transaction_id: Uuid,
    /// Version or sequence of the first of `events`; the others follow without a gap.
    first_position: u64,
    /// The matching events. There is nearly always exactly one.
    events: SmallVec<DecodedEvent<'a>, 1>,
}

impl<'a> DecodedEvents<'a> {
    fn new(source: ScanSource<'_>, frame: &'a Frame) -> Result<Self, SelectError> {
        let (partition_key, events) = decode_events(frame)?;
        let first_position = frame.header.first_sequence;
        let mut picked = Self {
            frame,
            partition_key,
            transaction_id: Uuid::nil(),
            first_position,
            events: SmallVec::new(),
        };
        for event in events {
            let event = event?;
            if event.position == 0 {
                picked.transaction_id = transaction_id(frame, &event);
            }
            if !event.extensions.is_empty() {
                extension::check_readable(event.extensions).map_err(SelectError::Unreadable)?;
            }
            picked.push_if_selected(source, event);
        }
        Ok(picked)
    }

    fn push_if_selected(&mut self, source: ScanSource<'_>, event: DecodedEvent<'a>) {
        let here = self.frame.header.partition;
        match source {
            ScanSource::Partition { partition, .. } if partition == here => {}
            ScanSource::Stream(&StreamQuery { partition, id, .. })
                if partition == here && event.stream_id == id.as_bytes() =>
            {
                if self.events.is_empty() {
                    self.first_position = event.stream_version;
                }
            }
            ScanSource::Partition { .. } | ScanSource::Stream(_) => return,
        }
        self.events.push(event);
    }

    fn get(&self, position: u64) -> Option<EventRef<'a>> {
        let nth = usize::try_from(position.checked_sub(self.first_position)?).ok()?;
        let event = self.events.get(nth)?;
        Some(event_ref(self.frame, self.partition_key, self.transaction_id, event))
    }
}

pub(super) fn event_ref<'a>(
    frame: &'a Frame,
    partition_key: Uuid,
    transaction_id: Uuid,
    event: &DecodedEvent<'a>,
) -> EventRef<'a> {
    let stored = EventRef {
        event_id: event.event_id,
        partition_key,
        partition_id: PartitionId::new(frame.header.partition),
        transaction_id,
        partition_sequence: frame.header.first_sequence + u64::from(event.position),
        stream_version: event.stream_version,
        timestamp_ns: event.timestamp_ns,
        stream_id: event.stream_id,
        event_name: event.name,
        metadata: event.metadata,
        payload: event.payload,
        extensions: event.extensions,
        body: &frame.body,
    };
    if !event.flags.contains(EventFlags::REDACTED) {
        return stored;
    }
    let is_compacted = event.flags.contains(EventFlags::COMPACTED);
    let marker = if is_compacted { extension::COMPACTED_MARKER } else { extension::ERASED_MARKER };
    stored.without_content(marker)
}

/// Returns the event `event_id` from `frame`, unless it is absent or hidden. Parses only that event's extensions and
/// the first event's, which may hold the transaction id.
pub(crate) fn find_record(
    frame: &VerifiedFrame,
    event_id: Uuid,
    visibility: &Visibility,
) -> Result<Option<EventRecord>, EventError> {
    let readable = |event: &DecodedEvent<'_>| {
        let refused = |source| EventError::Extensions { position: event.position, source };
        extension::check_readable(event.extensions).map_err(refused)
    };
    if let VerifiedFrame::Parsed(opened) = frame {
        let (Some(first), Some(event)) = (opened.event(0), opened.event_by_id(event_id)) else {
            return Ok(None);
        };
        readable(&event)?;
        let transaction_id = transaction_id(frame, &first);
        return Ok(visibility
            .apply(&event_ref(frame, opened.partition_key, transaction_id, &event))
            .map(|it| it.to_record()));
    }
    let (partition_key, events) = decode_events(frame)?;
    let mut first = None;
    for event in events {
        let event = event?;
        let first = *first.get_or_insert(event);
        if event.event_id != event_id {
            continue;
        }
        readable(&event)?;
        let transaction_id = transaction_id(frame, &first);
        return Ok(visibility
            .apply(&event_ref(frame, partition_key, transaction_id, &event))
            .map(|it| it.to_record()));
    }
    Ok(None)
}

/// Returns the transaction's explicit id, or else a version 8 UUID hashed from its partition and first event id. The
/// derived id is unique to the transaction, since event ids are unique within a partition.
pub(super) fn transaction_id(frame: &Frame, first: &DecodedEvent<'_>) -> Uuid {
    if let Ok(Some(given)) = extension::transaction_id(first.extensions) {
        return given;
    }
    let mut key = [0u8; 18];
    let (number, id) = key.split_at_mut(2);
    number.copy_from_slice(&frame.header.partition.to_le_bytes());
    id.copy_from_slice(first.event_id.as_bytes());
    uuid::Builder::from_custom_bytes(xxh3_128(&key).to_be_bytes()).into_uuid()
}
