//! Erases a stream and its snapshots, and waits until no node has their content.

use redis::Cmd;
use sierradb_protocol::ErrorCode;
use sierradb_protocol::limits::STREAM_ID_MAX_BYTES;
use sierradb_protocol::reply::Erased;

use super::error::Error;
use super::limits::POLL_INTERVAL;
use super::router::Target;
use super::session::{ConnectionKind, KeyedSession, SendOptions, words};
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
        let replies = [events, erase_snapshots(scope, stream, reason).await?];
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
) -> Result<Erased, Error> {
    let snapshots = snapshot_stream(stream);
    if snapshots.len() > STREAM_ID_MAX_BYTES {
        return Ok(Erased::default());
    }
    match send(scope, words!["EERASE", "STREAM", &snapshots], Some(&snapshots), reason).await {
        Err(Error::NotFound { .. }) => Ok(Erased::default()),
        Err(Error::Denied { message, code }) => {
            let message = format!(
                "erased the events, but not the snapshots ({message}): let the user append to {snapshots:?}, and repeat the call"
            );
            Err(Error::Denied { message, code })
        }
        reply => reply,
    }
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
