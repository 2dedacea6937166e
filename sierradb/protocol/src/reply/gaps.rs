//! The parts of replies that mark erased events and count trimmed events.
//!
//! The entries `erased`, `trimmed` and `first_version` come last in their map, and appear only if events were erased or
//! trimmed. They never shift the other entries, so clients that read a RESP2 map by position keep working.

use bytes::Bytes;
use uuid::Uuid;

use crate::field::{EventField, FieldList};
use crate::reply::event::EventFields;
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::pull::{read_positions, write_positions};
use crate::value::{Sink, Value};

/// The `trimmed` frame, which reports that a subscription with `PUSH event` skipped trimmed events.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrimmedFrame {
    /// The subscription that skipped the events.
    pub subscription_id: Uuid,
    /// The cursor (delivery number) that the subscription's next event will have.
    pub next_cursor: u64,
    /// For each stream id or partition, the number of skipped trimmed events that no earlier frame has reported.
    pub counts: Vec<(Bytes, u64)>,
}

impl TrimmedFrame {
    /// Creates a frame for a single stream or partition.
    #[must_use]
    pub fn new(subscription_id: Uuid, next_cursor: u64, source: Bytes, count: u64) -> Self {
        Self { subscription_id, next_cursor, counts: vec![(source, count)] }
    }

    /// Writes the frame.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.push(4);
        sink.word("trimmed");
        sink.uuid(self.subscription_id);
        sink.integer(self.next_cursor);
        write_positions(sink, self.counts.iter().cloned());
    }

    /// Decodes the frame. Returns `None` for other frame types, which [`Frame::read`](super::Frame::read) handles.
    ///
    /// # Errors
    /// Fails if the frame is malformed.
    pub fn read(frame: &Value) -> Result<Option<Self>, ReplyError> {
        match frame.items()? {
            [kind, id, cursor, counts] if kind.text()? == "trimmed" => Ok(Some(Self {
                subscription_id: id.uuid()?,
                next_cursor: cursor.number()?,
                counts: read_positions(counts)?,
            })),
            _ => Ok(None),
        }
    }
}

impl EventFields<'_> {
    /// Writes the event map of an erased event, whose payload and metadata are empty.
    #[cold]
    pub fn write_erased<S: Sink + ?Sized>(&self, sink: &mut S) {
        let fields = EventField::ALL.iter().filter(|field| field.is_always_present());
        sink.map(fields.clone().count() + 1);
        for &field in fields {
            sink.word(field.name());
            self.write_field(field, &[], sink);
        }
        sink.word("erased");
        sink.boolean(true);
    }

    /// Writes the selected `fields` of an erased event as an array, with null for the payload.
    #[cold]
    pub fn write_erased_row<S: Sink + ?Sized>(&self, fields: FieldList, sink: &mut S) {
        sink.array(fields.as_slice().len());
        for &field in fields.as_slice() {
            if field == EventField::Payload {
                sink.null();
            } else {
                self.write_field(field, &[], sink);
            }
        }
    }
}

/// Returns the number of trimmed events that a reply to `ESCAN`, `EPSCAN`, `EREAD` or `EALL` skipped.
///
/// # Errors
/// Fails if the reply is not a map, or its `trimmed` entry is not a number.
pub fn read_trimmed(reply: &Value) -> Result<u64, ReplyError> {
    trimmed_count(&Fields::of(reply)?)
}

/// Returns the stream's first untrimmed version, as reported by an `ESINFO` reply. The result is 0 if the stream does
/// not exist, and the stream's last version plus one if all its events are trimmed.
///
/// # Errors
/// Fails if the reply is neither null nor a map, or its `first_version` entry is not a number.
pub fn read_first_version(reply: &Value) -> Result<u64, ReplyError> {
    if *reply == Value::Null {
        return Ok(0);
    }
    Fields::of(reply)?.find("first_version").map_or(Ok(0), Value::number)
}

/// Returns true if the push frame contains an event and that event is erased.
///
/// # Errors
/// Fails if the frame is malformed.
pub fn read_frame_erased(frame: &Value) -> Result<bool, ReplyError> {
    match frame.items()? {
        [kind, _, _, event] if matches!(kind.text()?, "message" | "event") => {
            is_erased(&Fields::of(event)?)
        }
        _ => Ok(false),
    }
}

pub(super) fn trimmed_count(reply: &Fields<'_>) -> Result<u64, ReplyError> {
    reply.find("trimmed").map_or(Ok(0), Value::number)
}

pub(super) fn is_erased(event: &Fields<'_>) -> Result<bool, ReplyError> {
    event.find("erased").map_or(Ok(false), Value::boolean)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reply::PageHead;
    use crate::reply::event::tests::any_event;
    use crate::reply::fields::to_resp2;
    use crate::reply::{Event, EventBatch, EventRow, RowBatch, TaggedBatch};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn all_batch_decoders_accept_erased_events_and_a_trimmed_count(event in any_event(), trimmed in 0..3_u64) {
            let event = Event { payload: Bytes::new(), metadata: Bytes::new(), ..event };
            let fields = FieldList::new(EventField::Payload).with(EventField::Tags);
            let row = Value::collect(|sink| event.fields().write_erased_row(fields, sink));
            let row = EventRow::read(&row, fields).unwrap();
            prop_assert_eq!(&row.payload, &None);
            let reply = Value::collect(|sink| {
                PageHead::Scan { has_more: false }.write_start(sink, 1, trimmed);
                event.fields().write_erased(sink);
                PageHead::Scan { has_more: false }.write_end(sink, trimmed);
            });
            for reply in [to_resp2(reply.clone()), reply] {
                prop_assert_eq!(&EventBatch::read(&reply).unwrap().events[0], &event);
                let batch = TaggedBatch::read(&reply).unwrap();
                prop_assert_eq!((batch.events[0].is_erased, batch.trimmed), (true, trimmed));
                prop_assert_eq!(&RowBatch::read_maps(&reply, fields).unwrap().rows[0], &row);
            }
        }
    }

    #[test]
    fn a_trimmed_frame_round_trips() {
        let frame = TrimmedFrame::new(Uuid::from_u128(1), 2, "s".into(), 3);
        let value = Value::collect(|sink| frame.write_to(sink));
        assert_eq!(TrimmedFrame::read(&value), Ok(Some(frame.clone())));
        assert_eq!(TrimmedFrame::read(&to_resp2(value)), Ok(Some(frame)));
    }
}
