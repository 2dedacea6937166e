//! Finds out whether a partition has an event id, also if the event is trimmed, which `EGET` does not show.
//!
//! A *probe* is an append that expects a version which no stream reaches. It stores nothing, but the server looks for
//! duplicates before it checks versions.

use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{AppendEvent, EGet};
use sierradb_protocol::{Command, ErrorCode, ExpectedVersion, Value};
use uuid::Uuid;

use crate::base::limits::IMPORT_WINDOW;
use crate::cli::tool::import::{Append, EventLine};
use crate::cli::tool::import_policy::build_request;

pub(in crate::cli::tool) const UNREACHABLE_VERSION: ExpectedVersion =
    ExpectedVersion::Exact(1 << 62);

/// How an append compares with what is stored under its ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probed {
    /// The ids are unused, or the user may not append.
    Absent,
    Equal,
    /// An id is used. If its event is trimmed, the server does not say whether the content differs or is gone.
    Used,
}

pub(super) async fn probe(
    peer: &mut RespClient,
    appends: &[&Append],
) -> Result<Vec<Probed>, RespError> {
    let event = |line: &EventLine| AppendEvent {
        expected_version: UNREACHABLE_VERSION,
        ..line.event.clone()
    };
    let request = |append: &&Append| {
        let key = append.lines.first()?.partition_key;
        build_request(append, key, append.lines.iter().map(event).collect())
    };
    let mut results = Vec::with_capacity(appends.len());
    for some in appends.chunks(IMPORT_WINDOW) {
        let requests = Vec::from_iter(some.iter().filter_map(request));
        requests.iter().for_each(|request| peer.queue(request));
        for _ in requests {
            results.push(match peer.next_reply().await {
                Ok(_) => Probed::Equal,
                Err(RespError::Refused { code: ErrorCode::DupEvent, .. }) => Probed::Used,
                Err(error @ RespError::Refused { .. }) if !error.is_transient() => Probed::Absent,
                Err(error) => return Err(error),
            });
        }
    }
    Ok(results)
}

/// Returns whether the database has `event_id`: visible, or trimmed in the partition of one of the `keys`. The probes
/// name the stream of `line`, to which the user may append.
pub(super) async fn has_event(
    peer: &mut RespClient,
    event_id: Uuid,
    keys: &[Uuid],
    line: &EventLine,
) -> Result<bool, RespError> {
    if peer.request(&Command::EGet(EGet::new(event_id))).await? != Value::Null {
        return Ok(true);
    }
    let event = AppendEvent { event_id: Some(event_id), ..line.event.clone() };
    let with_key = |key: &Uuid| {
        Append::new(vec![EventLine { partition_key: *key, event: event.clone(), ..line.clone() }])
    };
    let appends = Vec::from_iter(keys.iter().map(with_key));
    Ok(probe(peer, &Vec::from_iter(&appends)).await?.iter().any(|it| *it != Probed::Absent))
}
