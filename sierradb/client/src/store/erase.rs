//! Erases a stream and its snapshots, and waits until no node has their content.

use redis::Cmd;
use sierradb_protocol::limits::STREAM_ID_MAX_BYTES;
use sierradb_protocol::reply::{Erased, RowBatch};
use sierradb_protocol::{ErrorCode, EventField, FieldList};

use super::error::Error;
use super::limits::{PAGE_EVENTS, POLL_INTERVAL};
use super::session::KeyedSession;
use super::snapshot_format::{EVENT_NAME, snapshot_stream};
use super::snapshots::{is_key_mismatch, other_scope};
use crate::base::limits::REMOVAL_TIMEOUT;
use crate::base::system::{self, Backoff};
use crate::connection::convert::words;
use crate::connection::router::Target;
use crate::connection::send::{ConnectionKind, SendOptions};

const FIELDS: FieldList =
    FieldList::new(EventField::StreamVersion).with(EventField::EventName).with(EventField::EventId);

#[derive(Default)]
struct ErasedSnapshots {
    replies: Vec<Erased>,
    /// The number of streams in which the application has events too.
    shared_count: u64,
}

pub(super) async fn erase_stream(
    scope: &KeyedSession,
    stream: &str,
    reason: Option<&str>,
) -> Result<(), Error> {
    let mut attempts = Backoff::new(scope.session.timeout);
    loop {
        // The events go first, so that later loads cannot save another snapshot of them.
        let events = send(scope, words!["EERASE", "STREAM", stream], Some(stream), reason).await?;
        let ErasedSnapshots { mut replies, mut shared_count } =
            erase_snapshots(scope, stream, reason).await?;
        // A store without a key may have saved the snapshots under the default key of their stream.
        let is_only = events.other_streams == 0 && events.unchecked_partitions == 0;
        if is_only && scope.key.is_some() && replies.pop_if(|it| it.other_streams > 0).is_some() {
            let plain = KeyedSession { key: None, ..scope.clone() };
            let erased = erase_snapshots(&plain, stream, reason).await?;
            replies.extend(erased.replies);
            shared_count += erased.shared_count;
        }
        replies.insert(0, events);
        if replies.iter().any(|it| it.unreadable > 0) {
            let message = format!(
                "failed to erase corrupt events of stream {stream:?}: repair the data, and repeat the call"
            );
            return Err(Error::Unavailable { message, code: Some(ErrorCode::ReadErr) });
        }
        let is_late = attempts.time_left().is_zero();
        // Each command looks for streams of the same name again, so a retry can finish that check.
        if replies.iter().all(|it| it.pending == 0 && (it.unchecked_partitions == 0 || is_late)) {
            for reply in replies {
                if reply.skipped > 0 || reply.other_streams > 0 || reply.unchecked_partitions > 0 {
                    tracing::warn!(
                        stream,
                        ?reply,
                        "data of a stream may remain; see the reply of EERASE"
                    );
                }
            }
            if shared_count > 0 {
                tracing::warn!(
                    stream = snapshot_stream(stream),
                    "a stream of snapshots has other events, so those and any trimmed snapshots are not erased: if they hold the erased data, erase that stream too"
                );
            }
            return Ok(());
        }
        if is_late {
            return Err(Error::unavailable(format!(
                "stream {stream:?} reads as erased, but the files of a node may still hold its content: check that all nodes are up, and repeat the call"
            )));
        }
        system::sleep(POLL_INTERVAL).await;
    }
}

async fn erase_snapshots(
    scope: &KeyedSession,
    stream: &str,
    reason: Option<&str>,
) -> Result<ErasedSnapshots, Error> {
    let (snapshots, mut erased) = (snapshot_stream(stream), ErasedSnapshots::default());
    if snapshots.len() > STREAM_ID_MAX_BYTES {
        return Ok(erased);
    }
    // These count the streams with that name under all keys, and those that are erased as a whole.
    let (mut count, mut whole_count) = (0, 0);
    for scope in [Some(scope.clone()), other_scope(scope, stream)].into_iter().flatten() {
        let attempt = async {
            let Some(pages) = ids_if_shared(&scope, &snapshots).await? else {
                let words = words!["EERASE", "STREAM", &snapshots];
                let mut reply = send(&scope, words, Some(&snapshots), reason).await?;
                let others = std::mem::take(&mut reply.other_streams);
                erased.replies.push(reply);
                whole_count += 1;
                return Ok(others.saturating_add(1));
            };
            erased.shared_count += 1;
            for ids in pages.into_iter().filter(|it| !it.is_empty()) {
                let words = words!["EERASE", ids];
                erased.replies.push(send(&scope, words, Some(&snapshots), reason).await?);
            }
            Ok(1)
        };
        count = count.max(match attempt.await {
            Ok(count) => count,
            Err(Error::NotFound { message }) => count_under_other_keys(&message).unwrap_or(0),
            Err(error) if is_key_mismatch(&error) => 1,
            Err(Error::Denied { message, code }) => {
                let message = format!(
                    "erased the events, but not the snapshots ({message}): let the user append to {snapshots:?}, and repeat the call"
                );
                return Err(Error::Denied { message, code });
            }
            Err(error) => return Err(error),
        });
    }
    let mut remainder = Erased::default();
    remainder.other_streams = count.saturating_sub(whole_count + erased.shared_count);
    erased.replies.push(remainder);
    Ok(erased)
}

/// Returns the ids of the snapshots, in pages, if the application has events in their stream too. Otherwise the whole
/// stream is erased, because only that reaches trimmed snapshots.
async fn ids_if_shared(
    scope: &KeyedSession,
    stream: &str,
) -> Result<Option<Vec<Vec<String>>>, Error> {
    let fields: Vec<_> = FIELDS.as_slice().iter().map(|it| it.name()).collect();
    let (mut pages, mut is_shared, mut start) = (Vec::new(), false, 0_u64);
    loop {
        let mut words = words!["ESCAN", stream, start, "+", scope.key_arguments()];
        words.arg(("COUNT", PAGE_EVENTS, "FIELDS", fields.len(), &fields));
        let page = match scope.request(words, stream).await {
            // A user who may only erase must still get rid of the snapshots.
            Err(Error::Denied { .. }) if !is_shared => return Ok(None),
            reply => RowBatch::read(&reply?, FIELDS)?,
        };
        let mut ids = Vec::new();
        for row in page.rows {
            start = row.stream_version.unwrap_or(start).saturating_add(1);
            if row.event_name.is_some_and(|it| it == EVENT_NAME) {
                ids.extend(row.event_id.map(|it| it.to_string()));
            } else {
                is_shared = true;
            }
        }
        pages.push(ids);
        if !page.has_more {
            return Ok(is_shared.then_some(pages));
        }
    }
}

fn count_under_other_keys(not_found: &str) -> Option<u64> {
    not_found.rsplit_once("but under ")?.1.split_once(" other")?.0.parse().ok()
}

/// Adds the key and the reason to an `EERASE`, and sends it.
pub(super) async fn send(
    scope: &KeyedSession,
    mut words: Cmd,
    stream: Option<&str>,
    reason: Option<&str>,
) -> Result<Erased, Error> {
    words.arg(scope.key_arguments()).arg(reason.map(|it| ("REASON", it)));
    let target = scope.key.as_deref().or(stream).map_or(Target::Database, Target::Name);
    let channel = ConnectionKind::Dedicated;
    let how = SendOptions { target, channel, block: REMOVAL_TIMEOUT, ..SendOptions::default() };
    Ok(Erased::read(&scope.session.send(words, how).await?)?)
}
