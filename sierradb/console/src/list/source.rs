//! The commands that read the events of a list.

use futures_util::future::BoxFuture;
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::limits::SELECTOR_VALUES_MAX;
use sierradb_protocol::reply::{Event, EventBatch, PulledEvents};
use sierradb_protocol::{KeyRule, Value};
use uuid::Uuid;

use super::order::{self, AppendTime};
use super::scan::{Chunk, ListPosition, Ranks, Row, RowSource};
use crate::error::{PageError, Result};
use crate::limits::{MAX_PARTITIONS, READ_BYTES};
use crate::link::Link;
use crate::page_request::PageRequest;
use crate::server::{ServerConnection, field, lossy_string, number_field, reply_text};

const FIELDS: [&str; 8] = [
    "FIELDS",
    "6",
    "partition_key",
    "transaction_id",
    "stream_version",
    "timestamp",
    "event_name",
    "tags",
];

#[derive(Clone)]
pub(crate) struct ListSource {
    server: ServerConnection,
    kind: Kind,
    /// Arguments added to every read: the filter for `EREAD`, or the partition key for `ESCAN`.
    arguments: Vec<String>,
}

#[derive(Clone)]
enum Kind {
    /// The events of one stream. Positions are stream versions.
    Stream(String),
    /// The events of one partition key. Positions are partition sequences. Holds the keyword (`KEY` or `PARTITION_KEY`)
    /// and its value.
    Key(&'static str, String),
    /// The events of all partitions, with a separate position for each partition.
    Partitions,
}

impl ListSource {
    pub(crate) async fn from_request(visit: &mut PageRequest) -> Result<Self> {
        let (server, link) = (visit.server().await?, &visit.link);
        let Some(stream) = link.get("stream") else {
            let mut source = Self::for_partitions(server, link)?;
            if let Some(since) = link.get("since") {
                source.arguments.extend(["SINCE".to_owned(), visit.parse_time(since)?.to_string()]);
            }
            return Ok(source);
        };
        if link.get("view") != Some("story") {
            return Self::for_stream(server, link);
        }
        let key: Uuid = link
            .parse_param("key")?
            .unwrap_or_else(|| KeyRule::WholeName.key_of(stream.as_bytes()));
        // Prefer the partition key's name: the server can look up a name in an index, but must scan the partition for a
        // UUID.
        let name = KeyRule::Braces.text(stream.as_bytes());
        let kind = match default_partition_key(name) == key {
            true => Kind::Key("KEY", lossy_string(name)),
            false => Kind::Key("PARTITION_KEY", key.to_string()),
        };
        Ok(Self { kind, ..Self::for_partitions(server, &Link::default())? })
    }

    pub(crate) fn for_stream(server: ServerConnection, link: &Link) -> Result<Self> {
        let arguments = key_arguments(link).into_iter().map(str::to_owned).collect();
        Ok(Self { server, kind: Kind::Stream(link.require("stream")?.to_owned()), arguments })
    }

    /// Creates a source of all events that the user may read and that match the `name`, `prefix` and `tag` of `filter`.
    pub(crate) fn for_partitions(server: ServerConnection, filter: &Link) -> Result<Self> {
        let prefixes = match (filter.get("prefix"), &server.prefixes) {
            (Some(prefix), _) => vec![prefix.to_owned()],
            (None, None) => Vec::new(),
            (None, Some(own)) if own.is_empty() => return Err(no_prefixes_error()),
            (None, Some(own)) => own.clone(),
        };
        let alternative = |prefixes: &[String]| -> Vec<String> {
            let others = [("NAME", filter.get("name")), ("TAG", filter.get("tag"))];
            let all = prefixes.iter().map(|it| ("PREFIX", Some(it.as_str()))).chain(others);
            all.filter_map(|(word, value)| Some([word.to_owned(), value?.to_owned()]))
                .flatten()
                .collect()
        };
        let arguments = match prefixes.is_empty() {
            true => alternative(&[]),
            false => prefixes
                .chunks(SELECTOR_VALUES_MAX)
                .map(alternative)
                .collect::<Vec<_>>()
                .join(&"OR".to_owned()),
        };
        Ok(Self { server, kind: Kind::Partitions, arguments })
    }

    pub(super) fn server(&self) -> &ServerConnection {
        &self.server
    }

    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.kind, Kind::Stream(_))
    }

    /// Returns true if the list is unfiltered, so that it includes the event at every position that is not trimmed.
    pub(crate) fn is_unfiltered(&self) -> bool {
        self.is_stream() || (matches!(self.kind, Kind::Partitions) && self.arguments.is_empty())
    }

    /// Returns the cursor at the end of the list: the next position of the stream, or of each partition.
    pub(crate) async fn end_cursor(&self) -> Result<Vec<u64>> {
        if let Kind::Stream(stream) = &self.kind {
            let version = self.call(&["ESVER", stream], &[]).await?;
            return Ok(vec![version.number().map_or(0, |last: u64| last + 1)]);
        }
        let mut ends = self.search("*", "LATEST", &["NOPAYLOAD", "COUNT", "0"]).await?.next;
        if ends.len() > MAX_PARTITIONS {
            return Err(PageError::Invalid(format!(
                "The console lists the events of at most {MAX_PARTITIONS} partitions. Open a stream by its id."
            )));
        }
        ends.sort_by_cached_key(|(partition, _)| lossy_string(partition).parse::<u16>().ok());
        Ok(ends.into_iter().map(|(_, end)| end).collect())
    }

    /// Reads one event with its payload.
    pub(crate) fn read_event(&self, place: ListPosition) -> BoxFuture<'_, Result<Event>> {
        Box::pin(async move {
            let position = place.position.to_string();
            let (event, trimmed) = if let Kind::Stream(stream) = &self.kind {
                let mut found = EventBatch::read(
                    &self.call(&["ESCAN", stream, &position, &position], &[]).await?,
                )?;
                (found.events.pop(), found.trimmed)
            } else {
                let mut found =
                    self.search(&place.track.to_string(), &position, &["COUNT", "1"]).await?;
                let event = found.events.pop().filter(|it| it.partition_sequence == place.position);
                (event, found.trimmed)
            };
            event.ok_or_else(|| match trimmed {
                0 => no_event_error(),
                _ => PageError::Trimmed,
            })
        })
    }

    async fn search(&self, partitions: &str, from: &str, options: &[&str]) -> Result<PulledEvents> {
        let (word, name) = match &self.kind {
            Kind::Key(word, key) => (*word, key.as_str()),
            Kind::Stream(_) | Kind::Partitions => ("PARTITIONS", partitions),
        };
        Ok(PulledEvents::read(&self.call(&["EREAD", word, name, "FROM", from], options).await?)?)
    }

    /// Sends the command `start`, followed by this source's filter or partition key arguments, and then `options`.
    pub(crate) fn call(
        &self,
        start: &[&str],
        options: &[&str],
    ) -> BoxFuture<'static, Result<Value>> {
        let own: Vec<_> = self.arguments.iter().map(String::as_str).collect();
        self.server.call(&[start, &own, options].concat())
    }
}

impl RowSource for ListSource {
    fn read(&self, from: ListPosition, count: u64) -> BoxFuture<'_, Result<Chunk>> {
        Box::pin(async move {
            let (position, count) = (from.position.to_string(), count.to_string());
            let chunk = if let Kind::Stream(stream) = &self.kind {
                let reply =
                    self.call(&["ESCAN", stream, &position, "+", "COUNT", &count], &FIELDS).await?;
                let rows = field(&reply, "events").items()?.iter().map(|it| stream_row(stream, it));
                let rows = rows.collect::<Result<Vec<_>>>()?;
                let passed =
                    from.position.saturating_add(number_field(&reply, "trimmed").unwrap_or(0));
                Chunk { next: rows.last().map_or(passed, |row| row.version + 1), rows }
            } else {
                let options = ["NOPAYLOAD", "COUNT", &count, "BYTES", &READ_BYTES.to_string()];
                let found = self.search(&from.track.to_string(), &position, &options).await?;
                let rows = found.events.iter().map(|event| event_row(from.track, event)).collect();
                Chunk { rows, next: found.next.first().map_or(0, |(_, next)| *next) }
            };
            // If the read did not advance, the requested position is at or past the end of the stream or partition.
            if chunk.next > from.position { Ok(chunk) } else { Err(no_event_error()) }
        })
    }

    fn rank<'a>(&'a self, rows: &'a [&'a Row]) -> BoxFuture<'a, Result<Ranks>> {
        Box::pin(order::rank_rows(self, rows))
    }
}

/// Returns the `PARTITION_KEY` arguments for the `key` parameter of `link`, or nothing if it has no such parameter.
pub(crate) fn key_arguments(link: &Link) -> Vec<&str> {
    link.get("key").map(|key| vec!["PARTITION_KEY", key]).unwrap_or_default()
}

fn no_event_error() -> PageError {
    PageError::NotFound("There is no such event.".to_owned())
}

fn no_prefixes_error() -> PageError {
    let text =
        "A list needs a pattern such as ~order-*. Enter the id of a stream in the search box";
    PageError::Denied(text.to_owned())
}

fn stream_row(stream: &str, fields: &Value) -> Result<Row> {
    let [key, transaction, version, time, name, tags] = fields.items()? else {
        return Err(fields.unexpected("six fields").into());
    };
    Ok(Row {
        place: ListPosition { track: 0, position: version.number()? },
        time_ms: time.number()?,
        appended: AppendTime::default(),
        stream: stream.to_owned(),
        key: key.uuid()?,
        transaction: transaction.uuid()?,
        version: version.number()?,
        name: reply_text(name),
        tags: tags.items()?.iter().map(reply_text).collect(),
        is_erased: false,
        preview: None,
    })
}

fn event_row(track: usize, event: &Event) -> Row {
    Row {
        place: ListPosition { track, position: event.partition_sequence },
        time_ms: event.timestamp_ms,
        appended: AppendTime::estimate(event),
        stream: lossy_string(&event.stream_id),
        key: event.partition_key,
        transaction: event.transaction_id,
        version: event.stream_version,
        name: lossy_string(&event.event_name),
        tags: event.tags.iter().map(|tag| lossy_string(tag)).collect(),
        is_erased: event.is_erased,
        preview: None,
    }
}
