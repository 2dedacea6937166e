//! The stored form of a snapshot, which all client packages share.
//!
//! A snapshot is an ordinary event named `Snapshot` in the stream `snapshot-<stream_id>`, or for a tenant's stream in
//! `@<tenant>/snapshot-<name>`. Its payload is the state, and its metadata is the text `<version> <event id> <schema>`.
//! The version and the id name the last event that the state includes.
//!
//! Invariant: a load uses a snapshot only after it has found that event id at that version of the stream. So it never
//! depends on a snapshot of events that a restore has removed. The exception is a stream that is trimmed up to and
//! including exactly that event, whose id can no longer be read.

use sierradb_protocol::tenant::local_name;
use uuid::Uuid;

pub(super) const EVENT_NAME: &str = "Snapshot";
pub(super) const STREAM_PREFIX: &str = "snapshot-";

/// Identifies the last event that the state of an aggregate includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastEvent {
    pub(super) stream_version: u64,
    pub(super) event_id: Uuid,
}

pub(super) fn snapshot_metadata(last: LastEvent, schema: &str) -> String {
    format!("{} {} {schema}", last.stream_version, last.event_id)
}

pub(super) fn snapshot_stream(stream_id: &str) -> String {
    let (tenant, name) = split_id(stream_id);
    format!("{tenant}{STREAM_PREFIX}{name}")
}

/// Splits an id into the prefix of its tenant, which can be empty, and the rest.
pub(super) fn split_id(stream_id: &str) -> (&str, &str) {
    stream_id.split_at(stream_id.len() - local_name(stream_id.as_bytes()).len())
}

/// Returns the stream in which 0.8.0 kept the snapshots. It differs only for a tenant's stream.
pub(super) fn old_snapshot_stream(stream_id: &str) -> String {
    format!("{STREAM_PREFIX}{stream_id}")
}

/// If an event with this name and metadata is a snapshot, returns the last event that it covers and its schema.
pub(super) fn read_metadata<'a>(name: &[u8], metadata: &'a [u8]) -> Option<(LastEvent, &'a str)> {
    let (version, rest) = str::from_utf8(metadata).ok()?.split_once(' ')?;
    let (id, schema) = rest.split_once(' ')?;
    let last = LastEvent { stream_version: version.parse().ok()?, event_id: id.parse().ok()? };
    (name == EVENT_NAME.as_bytes()).then_some((last, schema))
}
