//! Replies of EREAD, EALL, ESTREAMS and ESINFO.

use bytes::Bytes;
use uuid::Uuid;

use crate::cursor::Cursor;
use crate::partition::PartitionId;
use crate::reply::event::Event;
use crate::reply::fields::{Fields, ReplyError, read_each};
use crate::reply::group::write_number;
use crate::value::{Sink, Value};

/// Reply of EREAD.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PulledEvents {
    /// The events, in order within each stream or partition.
    pub events: Vec<Event>,
    /// For each stream id or partition, the version or sequence to continue from.
    pub next: Vec<(Bytes, u64)>,
    /// The streams or partitions whose requested start position is beyond their end, each with its next version or
    /// sequence.
    pub ahead: Vec<(Bytes, u64)>,
    /// Whether the read may have left events unexamined. The server reports it only if the read has a filter or selects
    /// a partition key.
    pub has_more: bool,
    /// The number of trimmed events that the read skipped.
    pub trimmed: u64,
}

/// Reply of EALL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventPage {
    /// The cursor to continue from.
    pub cursor: Cursor,
    /// Whether the server stopped before it had examined all events.
    pub has_more: bool,
    /// The events, in order within each partition.
    pub events: Vec<Event>,
    /// The number of trimmed events that the read skipped.
    pub trimmed: u64,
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
    /// The first version that is not trimmed. It is `stream_version + 1` if all events are trimmed.
    pub first_version: u64,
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
    read_each(fields.get("events")?, Event::read)
}

fn read_cursor(fields: &Fields<'_>) -> Result<Cursor, ReplyError> {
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
        Ok(Self {
            events: read_events(&fields)?,
            next: read_positions(fields.get("next")?)?,
            ahead: fields.find("ahead").map_or(Ok(Vec::new()), read_positions)?,
            has_more: fields.find("has_more").map_or(Ok(false), Value::boolean)?,
            trimmed: fields.count("trimmed")?,
        })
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
        Ok(Self {
            cursor: read_cursor(&fields)?,
            has_more,
            events: read_events(&fields)?,
            trimmed: fields.count("trimmed")?,
        })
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
        sink.map(9 + usize::from(self.first_version > 0));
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
        if self.first_version > 0 {
            write_number(sink, "first_version", self.first_version);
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
            first_version: fields.count("first_version")?,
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
            (has_more, is_search, has_ahead) in any::<(bool, bool, bool)>(),
            trimmed in 0..3_u64,
            next in prop::collection::vec(0..u64::MAX >> 1, 1..5),
        ) {
            let write = |head: PageHead<'_>| Value::collect(|sink| {
                head.write_start(sink, events.len(), trimmed);
                events.iter().for_each(|event| event.view().write(None, sink));
                head.write_end(sink, trimmed);
            });
            let cursor = Cursor { turn: 0, next: next.clone() };
            let value = write(PageHead::All { cursor: &cursor, has_more });
            let page = EventPage { cursor, has_more, events: events.clone(), trimmed };
            prop_assert_eq!(EventPage::read(&value), Ok(page.clone()));
            prop_assert_eq!(EventPage::read(&to_resp2(value)), Ok(page));
            let next: Vec<_> = next.iter().map(|at| (Bytes::from(at.to_string()), *at)).collect();
            let ahead = if has_ahead { next.clone() } else { vec![] };
            let value = write(PageHead::Read { next: &next, ahead: &ahead, has_more: is_search.then_some(has_more) });
            if is_search && trimmed == 0 {
                prop_assert_eq!(Fields::of(&value).unwrap().keys().last(), Some("has_more"));
            }
            let pulled = PulledEvents { events: events.clone(), next, ahead, has_more: is_search && has_more, trimmed };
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
            first_version: 1,
        };
        let value = Value::collect(|sink| info.write_to(sink));
        assert_eq!(StreamInfo::read(&value).as_ref(), Ok(&Some(info.clone())));
        assert_eq!(StreamInfo::read(&to_resp2(value)), Ok(Some(info)));
        assert_eq!(StreamInfo::read(&Value::Null), Ok(None));
    }
}
