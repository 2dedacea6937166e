//! Erases a stream and its snapshots, and waits until no node has their content.

use redis::Cmd;
use sierradb_protocol::ErrorCode;
use sierradb_protocol::limits::STREAM_ID_MAX_BYTES;
use sierradb_protocol::reply::Erased;

use super::error::Error;
use super::limits::POLL_INTERVAL;
use super::router::Target;
use super::session::{ConnectionKind, KeyedSession, SendOptions, words};
use super::snapshots::{is_key_mismatch, other_scope};
use crate::limits::REMOVAL_TIMEOUT;
use crate::snapshot::snapshot_stream;
use crate::system::{self, Backoff};

pub(super) async fn erase_stream(
    scope: &KeyedSession,
    stream: &str,
    reason: Option<&str>,
) -> Result<(), Error> {
    let mut attempts = Backoff::new(scope.session.timeout);
    loop {
        // The events go first, so that later loads cannot save another snapshot of them.
        let events = send(scope, words!["EERASE", "STREAM", stream], Some(stream), reason).await?;
        let mut replies = vec![events];
        replies.extend(erase_snapshots(scope, stream, reason).await?);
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
) -> Result<Vec<Erased>, Error> {
    let (snapshots, mut replies) = (snapshot_stream(stream), Vec::new());
    if snapshots.len() > STREAM_ID_MAX_BYTES {
        return Ok(replies);
    }
    // This counts the streams with that name, under all keys.
    let mut count = 0;
    for scope in [Some(scope.clone()), other_scope(scope, stream)].into_iter().flatten() {
        let words = words!["EERASE", "STREAM", &snapshots];
        count = count.max(match send(&scope, words, Some(&snapshots), reason).await {
            Ok(mut reply) => {
                let others = std::mem::take(&mut reply.other_streams);
                replies.push(reply);
                others.saturating_add(1)
            }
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
    remainder.other_streams = count.saturating_sub(replies.len() as u64);
    replies.push(remainder);
    Ok(replies)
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
