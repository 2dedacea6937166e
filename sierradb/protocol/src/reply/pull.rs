//! Replies of EREAD, EALL, ESTREAMS and ESINFO.

use bytes::Bytes;
use uuid::Uuid;

use crate::cursor::Cursor;
use crate::partition::PartitionId;
use crate::reply::event::Event;
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::group::write_number;
use crate::value::{Sink, Value};

/// Reply of EREAD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulledEvents {
    /// The events, in order within each stream or partition.
    pub events: Vec<Event>,
    /// For each stream id or partition, the version or sequence to continue from.
    pub next: Vec<(Bytes, u64)>,
}

/// Reply of EALL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventPage {
    /// The cursor to continue from.
    pub cursor: Cursor,
    /// Whether more events are available now.
    pub has_more: bool,
    /// The events, in order within each partition.
    pub events: Vec<Event>,
}

/// Reply of ESTREAMS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamPage {
    /// The cursor to continue from.
    pub cursor: Cursor,
    /// False once all existing streams have been listed.
    pub has_more: bool,
    /// The streams of this page.
    pub streams: Vec<ListedStream>,
}

/// One stream of a [`StreamPage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedStream {
    /// The id of the stream.
    pub stream_id: Bytes,
    /// The partition key of the stream.
    pub partition_key: Uuid,
}

/// Reply of ESINFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamInfo {
    /// The id of the stream.
    pub stream_id: Bytes,
    /// The partition key of the stream.
    pub partition_key: Uuid,
    /// The partition that stores the stream.
    pub partition_id: PartitionId,
    /// The version of the last event. Versions start at 0.
    pub stream_version: u64,
    /// The timestamp of the first event, in milliseconds since the Unix epoch.
    pub first_timestamp_ms: u64,
    /// The timestamp of the last event, in milliseconds since the Unix epoch.
    pub last_timestamp_ms: u64,
    /// The id of the last event.
    pub last_event_id: Uuid,
    /// The name of the last event.
    pub last_event_name: Bytes,
    /// The partition sequence of the last event.
    pub last_partition_sequence: u64,
}

/// Writes a map from stream id or partition to position.
pub(crate) fn write_positions<S: Sink + ?Sized>(
    sink: &mut S,
    positions: impl ExactSizeIterator<Item = (Bytes, u64)>,
) {
    sink.map(positions.len());
    for (name, position) in positions {
        sink.bulk(&name);
        sink.integer(position);
    }
}

/// Decodes a map from stream id or partition to position.
pub(crate) fn read_positions(value: &Value) -> Result<Vec<(Bytes, u64)>, ReplyError> {
    match value {
        Value::Map(entries) => {
            entries.iter().map(|(name, at)| read_position_entry(name, at)).collect()
        }
        Value::Array(items) => items
            .chunks(2)
            .map(|pair| match pair {
                [name, at] => read_position_entry(name, at),
                _ => Err(value.unexpected("positions")),
            })
            .collect(),
        other => Err(other.unexpected("a map")),
    }
}

/// Decodes the `ahead` entry of an `EREAD` reply. It lists the streams or partitions whose requested start position is
/// beyond their end, each with its next version or sequence.
///
/// # Errors
///
/// Fails if `value` is an error or a different kind of reply.
pub fn read_ahead(value: &Value) -> Result<Vec<(Bytes, u64)>, ReplyError> {
    let fields = Fields::of(value)?;
    if fields.keys().any(|key| key == "ahead") {
        return read_positions(fields.get("ahead")?);
    }
    Ok(Vec::new())
}

/// Writes the start of the reply to `ESTREAMS`. The caller must then write the [streams](write_listed_stream).
pub fn write_stream_page_head<S: Sink + ?Sized>(
    sink: &mut S,
    cursor: &Cursor,
    has_more: bool,
    streams: usize,
) {
    sink.map(3);
    write_paging_fields(sink, cursor, has_more);
    sink.word("streams");
    sink.array(streams);
}

/// Writes one element of the `streams` array in the reply to `ESTREAMS`.
pub fn write_listed_stream<S: Sink + ?Sized>(sink: &mut S, stream_id: &[u8], partition_key: Uuid) {
    sink.map(2);
    sink.word("stream_id");
    sink.bulk(stream_id);
    sink.word("partition_key");
    sink.uuid(partition_key);
}

pub(super) fn write_paging_fields<S: Sink + ?Sized>(sink: &mut S, cursor: &Cursor, has_more: bool) {
    sink.word("cursor");
    sink.word(&cursor.to_string());
    sink.word("has_more");
    sink.boolean(has_more);
}

fn read_events(fields: &Fields<'_>) -> Result<Vec<Event>, ReplyError> {
    fields.get("events")?.items()?.iter().map(Event::read).collect()
}

pub(super) fn read_cursor(fields: &Fields<'_>) -> Result<Cursor, ReplyError> {
    let cursor = fields.get("cursor")?;
    Cursor::from_word(&cursor.bytes()?).ok_or_else(|| cursor.unexpected("a cursor"))
}

impl PulledEvents {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self { events: read_events(&fields)?, next: read_positions(fields.get("next")?)? })
    }
}

fn read_position_entry(name: &Value, at: &Value) -> Result<(Bytes, u64), ReplyError> {
    Ok((name.bytes()?, at.number()?))
}

impl EventPage {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let has_more = fields.get("has_more")?.boolean()?;
        Ok(Self { cursor: read_cursor(&fields)?, has_more, events: read_events(&fields)? })
    }
}

impl StreamPage {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let stream = |value: &Value| {
            let fields = Fields::of(value)?;
            let partition_key = fields.get("partition_key")?.uuid()?;
            Ok(ListedStream { stream_id: fields.get("stream_id")?.bytes()?, partition_key })
        };
        let streams = fields.get("streams")?.items()?.iter().map(stream);
        Ok(Self {
            cursor: read_cursor(&fields)?,
            has_more: fields.get("has_more")?.boolean()?,
            streams: streams.collect::<Result<_, _>>()?,
        })
    }
}

impl StreamInfo {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        self.write_from(0, sink);
    }

    /// Writes the reply for a stream whose events before `first_version` are trimmed.
    pub fn write_from<S: Sink + ?Sized>(&self, first_version: u64, sink: &mut S) {
        sink.map(9 + usize::from(first_version > 0));
        sink.word("stream_id");
        sink.bulk(&self.stream_id);
        sink.word("partition_key");
        sink.uuid(self.partition_key);
        write_number(sink, "partition_id", self.partition_id.get());
        write_number(sink, "stream_version", self.stream_version);
        write_number(sink, "first_timestamp", self.first_timestamp_ms);
        write_number(sink, "last_timestamp", self.last_timestamp_ms);
        sink.word("last_event_id");
        sink.uuid(self.last_event_id);
        sink.word("last_event_name");
        sink.bulk(&self.last_event_name);
        write_number(sink, "last_partition_sequence", self.last_partition_sequence);
        if first_version > 0 {
            write_number(sink, "first_version", first_version);
        }
    }

    /// Decodes the reply. Returns `None` if the stream does not exist.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Option<Self>, ReplyError> {
        if *value == Value::Null {
            return Ok(None);
        }
        let fields = Fields::of(value)?;
        Ok(Some(Self {
            stream_id: fields.get("stream_id")?.bytes()?,
            partition_key: fields.get("partition_key")?.uuid()?,
            partition_id: PartitionId::new(fields.get("partition_id")?.number()?),
            stream_version: fields.get("stream_version")?.number()?,
            first_timestamp_ms: fields.get("first_timestamp")?.number()?,
            last_timestamp_ms: fields.get("last_timestamp")?.number()?,
            last_event_id: fields.get("last_event_id")?.uuid()?,
            last_event_name: fields.get("last_event_name")?.bytes()?,
            last_partition_sequence: fields.get("last_partition_sequence")?.number()?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reply::PageHead;
    use crate::reply::event::tests::any_event;
    use crate::reply::fields::to_resp2;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn eall_and_eread_replies_round_trip(
            events in prop::collection::vec(any_event(), 0..4),
            has_more: bool,
            next in prop::collection::vec(0..u64::MAX >> 1, 1..5),
        ) {
            let cursor = Cursor { turn: 0, next: next.clone() };
            let fields = || events.iter().map(Event::fields);
            let value = Value::collect(|sink| {
                PageHead::All { cursor: &cursor, has_more }.write_start(sink, events.len(), 0);
                fields().for_each(|event| event.write_to(sink));
            });
            let page = EventPage { cursor, has_more, events: events.clone() };
            prop_assert_eq!(EventPage::read(&value), Ok(page.clone()));
            prop_assert_eq!(EventPage::read(&to_resp2(value)), Ok(page));
            let next: Vec<_> = next.iter().map(|at| (Bytes::from(at.to_string()), *at)).collect();
            let ahead = if has_more { next.clone() } else { vec![] };
            let value = Value::collect(|sink| {
                let head = PageHead::Read { next: &next, ahead: &ahead, has_more: None };
                head.write_start(sink, events.len(), 0);
                fields().for_each(|event| event.write_to(sink));
                head.write_end(sink, 0);
            });
            prop_assert_eq!(read_ahead(&value), Ok(ahead.clone()));
            prop_assert_eq!(read_ahead(&to_resp2(value.clone())), Ok(ahead));
            let pulled = PulledEvents { events: events.clone(), next };
            prop_assert_eq!(PulledEvents::read(&value), Ok(pulled.clone()));
            prop_assert_eq!(PulledEvents::read(&to_resp2(value)), Ok(pulled));
        }
    }

    #[test]
    fn estreams_and_esinfo_replies_round_trip() {
        let partition_key = Uuid::from_u128(5);
        let streams = vec![ListedStream { stream_id: "a".into(), partition_key }];
        let page =
            StreamPage { cursor: Cursor { turn: 1, next: vec![3] }, has_more: true, streams };
        let value = Value::collect(|sink| {
            write_stream_page_head(sink, &page.cursor, page.has_more, page.streams.len());
            write_listed_stream(sink, b"a", partition_key);
        });
        assert_eq!(StreamPage::read(&value).as_ref(), Ok(&page));
        assert_eq!(StreamPage::read(&to_resp2(value)), Ok(page));
        let info = StreamInfo {
            stream_id: "a".into(),
            partition_key,
            partition_id: PartitionId::new(7),
            stream_version: 1,
            first_timestamp_ms: 2,
            last_timestamp_ms: 3,
            last_event_id: Uuid::from_u128(4),
            last_event_name: "E".into(),
            last_partition_sequence: 5,
        };
        let value = Value::collect(|sink| info.write_to(sink));
        assert_eq!(StreamInfo::read(&value).as_ref(), Ok(&Some(info.clone())));
        assert_eq!(StreamInfo::read(&to_resp2(value)), Ok(Some(info)));
        assert_eq!(StreamInfo::read(&Value::Null), Ok(None));
    }
}
