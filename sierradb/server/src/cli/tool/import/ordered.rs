//! Pipelines the appends that the file marks as ordered, and finds out whether their order can still be kept.
//!
//! After `CLIENT ORDERED ON`, a single server gives pipelined appends rising positions, and refuses all that follow a
//! refused one. But its buckets sync independently, so a crash or a full disk can lose an append and keep a later one.
//! Nothing can be inserted before the later one, so the import fails at such a *gap*, and leaves it open.

use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{ClientCommand, EGet, Switch};
use sierradb_protocol::{Command, ErrorCode, Value};

use crate::cli::tool::import::Append;
use crate::cli::tool::import_policy::{AppendFailure, StreamStates, VersionPolicy};

/// Runs of this many appends to one partition share their syncs well enough without the ordered mode.
const LONG_RUN_APPENDS: usize = 64;

const PERMISSION_HINT: &str =
    "note: an ordered import is much faster if its user has the permission +client|ordered";

/// Returns whether `appends` need the ordered mode and are safe in it. They must have versions, by which [`find_gap`]
/// works. Existing versions are faster without the mode, because the server reads each duplicate from disk.
pub(in crate::cli::tool) fn suit_ordered_mode(
    appends: &[Append],
    versions: VersionPolicy,
    streams: &StreamStates,
    partitions: u16,
) -> bool {
    let is_new = |it| !versions.has_open_version(it) && !versions.has_existing_version(it, streams);
    let changes = appends
        .chunk_by(|a, b| !b.is_ordered() || a.partition(partitions) == b.partition(partitions))
        .skip(1);
    changes.count() * LONG_RUN_APPENDS >= appends.len() && appends.iter().all(is_new)
}

/// Switches the ordered mode of the connection. Returns false if the server is in a cluster, or the user may not.
pub(in crate::cli::tool) async fn switch_ordered_mode(
    peer: &mut RespClient,
    switch: Switch,
    tell: &(dyn Fn(&str) + Sync),
) -> Result<bool, RespError> {
    peer.queue(&Command::Client(ClientCommand::Ordered(switch)));
    match peer.next_reply().await {
        Err(RespError::Refused { code, .. }) => {
            if code == ErrorCode::NoPerm {
                tell(PERMISSION_HINT);
            }
            Ok(false)
        }
        reply => reply.map(|_| true),
    }
}

/// Interprets the failures of appends that were sent in the ordered mode. Those that the server refused because of the
/// first one are marked as not sent. Returns whether an append may yet be stored although an earlier one was refused.
pub(in crate::cli::tool) fn interpret_failures(failures: &mut [Option<AppendFailure>]) -> bool {
    let has_code = |failure: &AppendFailure, wanted| matches!(failure, AppendFailure::Refused(RespError::Refused { code, .. }) if *code == wanted);
    let mut failures = failures.iter_mut().flatten();
    let is_refused = failures.next().is_some_and(|first| !has_code(first, ErrorCode::Timeout));
    let mut may_overtake = false;
    for failure in failures {
        may_overtake |= is_refused && has_code(failure, ErrorCode::Timeout);
        if has_code(failure, ErrorCode::TryAgain) {
            *failure = AppendFailure::NoReply;
        }
    }
    may_overtake
}

/// Describes the gap if an ordered append is stored although an earlier one of `appends` is missing.
pub(in crate::cli::tool) async fn find_gap(
    peer: &mut RespClient,
    appends: &[Append],
    versions: VersionPolicy,
    streams: &StreamStates,
) -> Result<Option<String>, RespError> {
    let exists = |it: &&Append| versions.has_existing_version(it, streams);
    let mut ordered = appends.iter().filter(|it| it.is_ordered() && !versions.has_open_version(it));
    let (Some(missing), Some(later)) = (ordered.find(|it| !exists(it)), ordered.find(exists))
    else {
        return Ok(None);
    };
    // Another event may have that version, which is a conflict and no gap.
    let event_id = later.lines.first().and_then(|it| it.event.event_id).unwrap_or_default();
    match peer.request(&Command::EGet(EGet::new(event_id))).await {
        Ok(Value::Null) => return Ok(None),
        Ok(_) | Err(RespError::Refused { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(Some(format!(
        "line {} is stored but line {} is not",
        later.line_number(),
        missing.line_number()
    )))
}
