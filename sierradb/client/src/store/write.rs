//! Stores events under a write id, and finds the writes of earlier calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sierradb_protocol::limits::WRITE_ID_MAX_BYTES;
use sierradb_protocol::reply::{EventBatch, Written};
use sierradb_protocol::{ExpectedVersion, PartitionId, Position, Tenant, Value};

use super::error::Error;
use super::event::{EncodedEvent, Metadata, RawEvent};
use super::filter::Arguments;
use super::limits::SHARED_WRITE_MAX_BYTES;
use super::session::{KeyedSession, USE_TENANT};
use super::snapshot_format::split_id;
use crate::base::system;
use crate::connection::convert::words;
use crate::connection::router::Target;
use crate::connection::send::{ConnectionKind, SendOptions};

/// Describes a write. If a transaction appended nothing, it has only an `id`, which stays unused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The write id.
    pub id: String,
    /// The version of the last written event of each stream.
    pub versions: BTreeMap<String, u64>,
    /// The sequence of the last written event of each stream.
    pub sequences: BTreeMap<String, u64>,
    /// The partition of the events.
    pub partition: Option<PartitionId>,
    /// The position of the last event. It can be missing for a repeated write.
    pub position: Option<Position>,
    /// Whether an earlier call or attempt had stored the write.
    pub repeated: bool,
    /// Only the store of a tenant sets it. The keys of the maps then lack that tenant.
    pub tenant: Option<String>,
}

impl Receipt {
    pub(super) fn sequences_by_id(&self) -> impl Iterator<Item = (String, u64)> {
        let prefix = self.tenant.as_ref().map(|it| format!("@{it}/")).unwrap_or_default();
        self.sequences.iter().map(move |(name, sequence)| (format!("{prefix}{name}"), *sequence))
    }
}

/// Tells whether two payloads, each with its type, have equal data. For example, a hash map has no fixed order.
type IsSameData<'a> = dyn Fn([(&str, &[u8]); 2]) -> bool + Sync + 'a;

pub(super) fn write_id(given: Option<&str>) -> Result<String, Error> {
    match given {
        None => Ok(system::random_name()),
        // The server takes `*` for a write without an id, which a retry would store twice.
        Some(id) if id != "*" && (1..=WRITE_ID_MAX_BYTES).contains(&id.len()) => Ok(id.to_owned()),
        Some(_) => Err(Error::invalid("a write id must have 1 to 255 bytes, and cannot be *")),
    }
}

pub(super) fn expected_version(version: Option<u64>) -> ExpectedVersion {
    version.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact)
}

pub(super) fn stream_check(stream: &str, expected: ExpectedVersion) -> Arguments {
    vec!["CHECK".into(), "STREAM".into(), stream.into(), expected.to_string().into()]
}

pub(super) async fn write(
    scope: &KeyedSession,
    id: &str,
    checks: Arguments,
    events: &[EncodedEvent],
    timeout: Option<Duration>,
) -> Result<Receipt, Error> {
    let after = scope.session.position().map(|it| ("AFTER", it.to_string()));
    let mut words =
        words!["EWRITE", id, "STRICT", "WITHPOSITION", after, scope.write_key(), checks];
    let mut bytes = 0;
    for EncodedEvent { stream, event_type, payload, metadata, tags } in events {
        words.arg(("EVENT", stream, event_type, "PAYLOAD", payload));
        words.arg((!metadata.is_empty()).then_some(("METADATA", metadata)));
        for tag in tags {
            words.arg(("TAG", tag));
        }
        bytes += stream.len() + event_type.len() + payload.len() + metadata.len();
    }
    let is_large = bytes > SHARED_WRITE_MAX_BYTES;
    let channel = if is_large { ConnectionKind::Dedicated } else { ConnectionKind::Shared };
    let target = events.first().map_or(Target::Database, |it| scope.target(&it.stream));
    let how = SendOptions { target, channel, timeout, ..SendOptions::default() };
    let reply = scope.session.send_with_id(words, how, Some(id)).await?;
    parse_receipt(scope, id, &reply).map_err(|error| error.into_unknown(id))
}

pub(super) async fn append(
    scope: &KeyedSession,
    stream: &str,
    events: &[EncodedEvent],
    expect: ExpectedVersion,
    id: Option<&str>,
    is_same_data: &IsSameData<'_>,
) -> Result<Receipt, Error> {
    let id = write_id(id)?;
    if events.is_empty() {
        return Err(Error::invalid("there are no events: append at least one"));
    }
    let checks =
        if expect == ExpectedVersion::Any { Vec::new() } else { stream_check(stream, expect) };
    let mut message = match write(scope, &id, checks, events, None).await {
        Err(Error::DuplicateId { message }) => message,
        outcome => return outcome,
    };
    // A repeated call usually has another trace context, which the server takes for content.
    match find_identical_write(scope, stream, events, &id, is_same_data).await {
        Ok(Some(receipt)) => return Ok(receipt),
        Ok(None) => {}
        Err(Error::Denied { .. }) => {
            message += "; to ignore trace contexts, the user must be able to read the stream"
        }
        Err(error) => return Err(error),
    }
    Err(Error::DuplicateId { message })
}

pub(super) async fn find_receipt(
    scope: &KeyedSession,
    id: &str,
    stream: Option<&str>,
) -> Result<Option<Receipt>, Error> {
    let found = find_write(scope, &write_id(Some(id))?, stream).await?;
    found.map(|reply| parse_receipt(scope, id, &reply)).transpose()
}

async fn find_write(
    scope: &KeyedSession,
    id: &str,
    stream: Option<&str>,
) -> Result<Option<Value>, Error> {
    let key = scope.write_key().or_else(|| stream.map(|it| ("KEY", it.to_owned())));
    let target = scope.key_name().or(stream).map_or(Target::Database, Target::Name);
    match scope.session.request(words!["EWRITTEN", id, &key, "WITHPOSITION"], target).await {
        Ok(Value::Null) => Ok(None),
        Err(Error::Invalid { message, code }) if key.is_none() => Err(Error::Invalid {
            message: format!("{message}; pass a stream, or use the write's tenant. {USE_TENANT}"),
            code,
        }),
        reply => reply.map(Some),
    }
}

/// Returns the receipt of the write `id` if it has stored these events.
async fn find_identical_write(
    scope: &KeyedSession,
    stream: &str,
    events: &[EncodedEvent],
    id: &str,
    is_same_data: &IsSameData<'_>,
) -> Result<Option<Receipt>, Error> {
    let Some(reply) = find_write(scope, id, Some(stream)).await? else { return Ok(None) };
    let stored = Written::read(&reply)?.appended.events;
    if stored.len() != events.len() || stored.iter().any(|it| it.stream_id.as_str() != stream) {
        return Ok(None);
    }
    let mut compared = 0;
    while let (Some(next), Some(last)) = (stored.get(compared), stored.last()) {
        let (start, end) = (next.stream_version, last.stream_version);
        let words = words!["ESCAN", stream, start, end, scope.key_arguments()];
        let page = EventBatch::read(&scope.request(words, stream).await?)?;
        if page.trimmed > 0 || (page.events.is_empty() && !page.has_more) {
            return Ok(None);
        }
        for (found, event) in page.events.into_iter().zip(events.iter().skip(compared)) {
            if !is_same_event(scope, &RawEvent::new(found), event, is_same_data) {
                return Ok(None);
            }
            compared += 1;
        }
    }
    parse_receipt(scope, id, &reply).map(Some)
}

fn is_same_event(
    scope: &KeyedSession,
    stored: &RawEvent,
    event: &EncodedEvent,
    is_same_data: &IsSameData<'_>,
) -> bool {
    // Erased content cannot be compared.
    scope.session.types.families().are_related(&stored.event_type, &event.event_type)
        && stored.data.as_ref().is_some_and(|payload| {
            BTreeSet::from_iter(&stored.tags) == BTreeSet::from_iter(&event.tags)
                && Metadata::is_same(&stored.metadata, &event.metadata)
                && (stored.event_type == event.event_type && *payload == event.payload
                    || is_same_data([
                        (&stored.event_type, payload),
                        (&event.event_type, &event.payload),
                    ]))
        })
}

fn parse_receipt(scope: &KeyedSession, id: &str, reply: &Value) -> Result<Receipt, Error> {
    let written = Written::read(reply)?;
    let position = written.position;
    scope.session.observe_position(position);
    let (mut versions, mut sequences) = (BTreeMap::new(), BTreeMap::new());
    let tenant = scope.prefix().and_then(|it| Tenant::of(it.as_bytes())).map(|it| it.to_string());
    for (event, sequence) in written.events.iter().zip(written.first_partition_sequence..) {
        let id = event.stream_id.as_str();
        let name = if tenant.is_some() { split_id(id).1 } else { id };
        versions.insert(name.to_owned(), event.stream_version);
        sequences.insert(name.to_owned(), sequence);
    }
    let (partition, repeated) = (Some(written.partition_id), written.repeated);
    Ok(Receipt { id: id.to_owned(), versions, sequences, partition, position, repeated, tenant })
}
