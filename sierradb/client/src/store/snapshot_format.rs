//! Saves snapshots of aggregates, and loads an aggregate from its newest snapshot.
//!
//! A snapshot is an ordinary event named `Snapshot` in the stream `snapshot-<stream_id>`. Its payload is the state, and
//! its metadata is the text `<version> <event id> <schema>`. The version and the id name the last event that the state
//! includes.
//!
//! `Store` shares this format, but not [`load`]: it reads forwards page by page and refuses erased events, while `load`
//! reads backwards to save a round trip, and returns them.
//!
//! Invariant: a load uses a snapshot only after it has found that event id at that version of the stream. So it never
//! depends on a snapshot of events that a restore has removed. The exception is a stream that is trimmed up to and
//! including exactly that event, whose id can no longer be read.

use bytes::Bytes;
use sierradb_protocol::reply::{Appended, Event, ReplyError, RowBatch};
use sierradb_protocol::{ErrorCode, EventField, ExpectedVersion, FieldList};
use uuid::Uuid;

use crate::low_level::any_command::SierraAnyCommandExt;
use crate::base::error::ClientError;
use crate::low_level::load::LoadedEvent;
use crate::low_level::append::EAppendOptions;

pub(crate) const EVENT_NAME: &str = "Snapshot";
pub(crate) const STREAM_PREFIX: &str = "snapshot-";
pub(crate) const FIELDS: FieldList = LoadedEvent::FIELDS.with(EventField::EventId);

/// Identifies the last event that the state of an aggregate includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastEvent {
    /// The version of the event.
    pub stream_version: u64,
    /// The id of the event.
    pub event_id: Uuid,
}

impl From<Appended> for LastEvent {
    fn from(appended: Appended) -> Self {
        Self { stream_version: appended.stream_version, event_id: appended.event_id }
    }
}

/// The data from which an application rebuilds an aggregate. `load` returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// The aggregate state from the newest snapshot, or `None` if there is no snapshot or the newest one is unusable.
    pub state: Option<Bytes>,
    /// The events to apply to `state`, oldest first. If `state` is `None`, these are all events of the stream.
    pub events: Vec<LoadedEvent>,
    /// The last event of the stream, or `None` if it has no events.
    pub last: Option<LastEvent>,
}

impl Loaded {
    /// Returns the expected version for an append that is based on this load.
    pub fn expected_version(&self) -> ExpectedVersion {
        self.last.map_or(ExpectedVersion::Empty, |last| ExpectedVersion::Exact(last.stream_version))
    }
}

pub(crate) async fn save<C: SierraAnyCommandExt + ?Sized>(
    client: &C,
    stream_id: &str,
    schema: &str,
    last: LastEvent,
    state: Vec<u8>,
) -> Result<bool, ClientError> {
    let snapshots = snapshot_stream(stream_id);
    // A server with `append.strict_versioning` refuses an append without an expected version.
    let version = client.esver(&snapshots, None).await?;
    let options = EAppendOptions::new()
        .expected_version(version.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact))
        .metadata(snapshot_metadata(last, schema))
        .payload(state);
    match client.eappend(&snapshots, EVENT_NAME, options).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(ErrorCode::WrongVer) => Ok(false),
        Err(error) => Err(error),
    }
}

pub(crate) async fn load<C: SierraAnyCommandExt + ?Sized>(
    client: &C,
    stream_id: &str,
    schema: &str,
    interval: u64,
) -> Result<Loaded, ClientError> {
    let newest = client.escan(&snapshot_stream(stream_id), 0, None, Some(1)).reversed();
    // Read one event more than `interval`, to get the last event that the snapshot includes and verify its id.
    let recent = client.escan(stream_id, 0, None, Some(interval.saturating_add(1))).reversed();
    let (newest, recent) = tokio::join!(biased; newest.execute(), recent.execute_fields(FIELDS));
    let recent = recent?;
    // If the scan returned no events, the stream is empty or fully trimmed.
    let first = recent.rows.last().and_then(|row| row.stream_version).unwrap_or(recent.trimmed);
    let mut tail = StreamTail { client, stream_id, first, events: events_with_ids(recent)? };
    tail.events.reverse();
    let snapshot = newest?.events.pop().and_then(|event| read_snapshot(event, schema));

    if let Some((included, state)) = snapshot {
        tail.extend_back_to(included.stream_version).await?;
        if let Some(at) = tail.events.iter().position(|(event, _)| *event == included) {
            return Ok(tail.into_loaded(Some(state), at + 1));
        }
        if tail.first.checked_sub(1) == Some(included.stream_version) {
            let loaded = tail.into_loaded(Some(state), 0);
            return Ok(Loaded { last: loaded.last.or(Some(included)), ..loaded });
        }
    }
    tail.extend_back_to(0).await?;
    if tail.first > 0 {
        let stream_id = stream_id.to_owned();
        return Err(ClientError::Trimmed { stream_id, first_version: tail.first });
    }
    Ok(tail.into_loaded(None, 0))
}

pub(crate) fn snapshot_metadata(last: LastEvent, schema: &str) -> String {
    format!("{} {} {schema}", last.stream_version, last.event_id)
}

pub(crate) fn snapshot_stream(stream_id: &str) -> String {
    format!("{STREAM_PREFIX}{stream_id}")
}

/// If `event` is a snapshot with this schema, returns the last event that the snapshot covers and the saved state.
fn read_snapshot(event: Event, schema: &str) -> Option<(LastEvent, Bytes)> {
    let (last, its_schema) = read_metadata(&event.event_name, &event.metadata)?;
    (its_schema == schema).then_some((last, event.payload))
}

/// If an event with this name and metadata is a snapshot, returns the last event that it covers and its schema.
pub(crate) fn read_metadata<'a>(name: &[u8], metadata: &'a [u8]) -> Option<(LastEvent, &'a str)> {
    let (version, rest) = str::from_utf8(metadata).ok()?.split_once(' ')?;
    let (id, schema) = rest.split_once(' ')?;
    let last = LastEvent { stream_version: version.parse().ok()?, event_id: id.parse().ok()? };
    (name == EVENT_NAME.as_bytes()).then_some((last, schema))
}

/// The last events of a stream, oldest first and without gaps.
struct StreamTail<'a, C: ?Sized> {
    client: &'a C,
    stream_id: &'a str,
    /// The version at which `events` begin.
    first: u64,
    events: Vec<(LastEvent, LoadedEvent)>,
}

impl<C: SierraAnyCommandExt + ?Sized> StreamTail<'_, C> {
    /// Reads and prepends the earlier events, back to version `start` or to the first event that is not trimmed.
    async fn extend_back_to(&mut self, start: u64) -> Result<(), ClientError> {
        let first = self.first;
        let (mut earlier, mut next) = (Vec::new(), start);
        while next < first {
            let scan = self.client.escan(self.stream_id, next, Some(first - 1), None);
            let mut page = events_with_ids(scan.execute_fields(FIELDS).await?)?;
            let Some((last, _)) = page.last() else { break };
            next = last.stream_version + 1;
            earlier.append(&mut page);
        }
        // If the stream was trimmed between two page reads, the versions have a gap. Keep only the events after the
        // gap.
        let pairs = earlier.iter().rev().zip((0..first).rev());
        let adjacent =
            pairs.take_while(|((event, _), version)| event.stream_version == *version).count();
        self.first -= adjacent as u64;
        self.events.splice(..0, earlier.split_off(earlier.len() - adjacent));
        Ok(())
    }

    /// Builds the result, without the first `included` events, which are already part of `state`.
    fn into_loaded(self, state: Option<Bytes>, included: usize) -> Loaded {
        let last = self.events.last().map(|(event, _)| *event);
        let events = self.events.into_iter().skip(included).map(|(_, event)| event).collect();
        Loaded { state, events, last }
    }
}

pub(crate) fn events_with_ids(page: RowBatch) -> Result<Vec<(LastEvent, LoadedEvent)>, ReplyError> {
    let events = page.rows.into_iter().map(|row| {
        let event_id = row.event_id.ok_or(ReplyError::Missing { name: "event_id" })?;
        let event = LoadedEvent::from_row(row)?;
        Ok((LastEvent { stream_version: event.stream_version, event_id }, event))
    });
    events.collect()
}

#[cfg(test)]
mod tests;
