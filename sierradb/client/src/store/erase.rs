//! Erases a stream and its snapshots, or a tenant, and waits until no node has their content.

use std::collections::BTreeSet;
use std::sync::Mutex;

use redis::{Cmd, ToRedisArgs};
use sierradb_protocol::limits::STREAM_ID_MAX_BYTES;
use sierradb_protocol::reply::{Erased, RowBatch};
use sierradb_protocol::tenant::tenant_of;
use sierradb_protocol::{ErrorCode, EventField, FieldList};

use super::error::Error;
use super::limits::{PAGE_EVENTS, POLL_INTERVAL};
use super::session::KeyedSession;
use super::snapshot_format::{EVENT_NAME, old_snapshot_stream, snapshot_stream};
use super::snapshots::{is_key_mismatch, may_have_old_snapshots, other_scope};
use crate::base::limits::REMOVAL_TIMEOUT;
use crate::base::sync::lock;
use crate::base::system::{self, Backoff};
use crate::connection::convert::words;
use crate::connection::router::Target;
use crate::connection::send::{ConnectionKind, SendOptions};

const FIELDS: FieldList =
    FieldList::new(EventField::StreamVersion).with(EventField::EventName).with(EventField::EventId);

/// One attempt to erase a stream and its snapshots.
struct Erasure<'a> {
    stream: &'a str,
    reason: Option<&'a str>,
    replies: Vec<Erased>,
    /// The streams of snapshots in which the application has events too.
    shared: BTreeSet<String>,
}

pub(super) async fn erase_stream(
    scope: &KeyedSession,
    name: &str,
    reason: Option<&str>,
) -> Result<(), Error> {
    let (stream, shared) = (&*scope.id_of(name)?, &Mutex::new(BTreeSet::new()));
    let attempt = || async move {
        let mut erasure = Erasure { stream, reason, replies: Vec::new(), shared: BTreeSet::new() };
        erasure.run(scope).await?;
        *lock(shared) = erasure.shared;
        Ok(erasure.replies)
    };
    repeat(scope, &format!("stream {stream:?}"), attempt).await?;
    for stream in lock(shared).iter() {
        tracing::warn!(
            stream,
            "a stream of snapshots has other events, so those and any trimmed snapshots are not erased: if they hold the erased data, erase that stream too"
        );
    }
    Ok(())
}

pub(super) async fn erase_tenant(
    scope: &KeyedSession,
    name: &str,
    reason: Option<&str>,
) -> Result<(), Error> {
    if !scope.is_plain() {
        return Err(Error::invalid("this store cannot erase a tenant: use the plain store"));
    }
    let scope = &scope.of_tenant(Some(name))?;
    let attempt = || async move {
        Ok(vec![send(scope, words!["ETENANT", "ERASE", name], scope.key_name(), reason).await?])
    };
    repeat(scope, &format!("tenant {name:?}"), attempt).await
}

async fn repeat<F: Future<Output = Result<Vec<Erased>, Error>>>(
    scope: &KeyedSession,
    subject: &str,
    attempt: impl Fn() -> F,
) -> Result<(), Error> {
    let mut attempts = Backoff::new(scope.session.timeout);
    loop {
        let replies = attempt().await?;
        if replies.iter().any(|it| it.unreadable > 0) {
            let message = format!(
                "failed to erase corrupt events of {subject}: repair the data, and repeat the call"
            );
            return Err(Error::Unavailable { message, code: Some(ErrorCode::ReadErr) });
        }
        let is_late = attempts.time_left().is_zero();
        // Each command looks for streams of the same name again, so a retry can finish that check.
        if replies.iter().all(|it| it.pending == 0 && (it.unchecked_partitions == 0 || is_late)) {
            for reply in replies {
                if reply.skipped > 0 || reply.other_streams > 0 || reply.unchecked_partitions > 0 {
                    tracing::warn!(?reply, "data of {subject} may remain; see the reply of EERASE");
                }
            }
            return Ok(());
        }
        if is_late {
            return Err(Error::unavailable(format!(
                "{subject} reads as erased, but the files of a node may still hold its content: check that all nodes are up, and repeat the call"
            )));
        }
        system::sleep(POLL_INTERVAL).await;
    }
}

impl Erasure<'_> {
    async fn run(&mut self, scope: &KeyedSession) -> Result<(), Error> {
        let (stream, plain) = (self.stream, scope.with_key(None));
        // The events go first, so that later loads cannot save another snapshot of them.
        let events = self.erase(scope, stream, ("STREAM", stream)).await?;
        let is_only = events.other_streams == 0 && events.unchecked_partitions == 0;
        self.replies.push(events);
        if tenant_of(stream.as_bytes()).is_some() {
            self.erase_snapshots(&plain, &snapshot_stream(stream)).await?;
            if !may_have_old_snapshots(scope, stream, &["EERASE", "STREAM"]).await? {
                return Ok(());
            }
        }
        let snapshots = old_snapshot_stream(stream);
        self.erase_snapshots(scope, &snapshots).await?;
        // A store without a key may have saved the snapshots under the default key of their stream.
        if is_only
            && scope.key.is_some()
            && self.replies.pop_if(|it| it.other_streams > 0).is_some()
        {
            self.erase_snapshots(&plain, &snapshots).await?;
        }
        Ok(())
    }

    async fn erase_snapshots(
        &mut self,
        scope: &KeyedSession,
        snapshots: &str,
    ) -> Result<(), Error> {
        if snapshots.len() > STREAM_ID_MAX_BYTES {
            return Ok(());
        }
        // These count the streams with that name under all keys, and those that are erased, as a whole or by id.
        let (mut count, mut erased_count) = (0, 0);
        for scope in [Some(scope.clone()), other_scope(scope, self.stream)].into_iter().flatten() {
            let attempt = async {
                let Some(pages) = ids_if_shared(&scope, snapshots).await? else {
                    let mut reply = self.erase(&scope, snapshots, ("STREAM", snapshots)).await?;
                    let others = std::mem::take(&mut reply.other_streams);
                    self.replies.push(reply);
                    erased_count += 1;
                    return Ok(others.saturating_add(1));
                };
                erased_count += 1;
                self.shared.insert(snapshots.to_owned());
                for ids in pages.into_iter().filter(|it| !it.is_empty()) {
                    let reply = self.erase(&scope, snapshots, ids).await?;
                    self.replies.push(reply);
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
        remainder.other_streams = count.saturating_sub(erased_count);
        self.replies.push(remainder);
        Ok(())
    }

    async fn erase(
        &self,
        scope: &KeyedSession,
        stream: &str,
        events: impl ToRedisArgs,
    ) -> Result<Erased, Error> {
        let words = words!["EERASE", events, scope.key_arguments()];
        send(scope, words, scope.key.as_deref().or(Some(stream)), self.reason).await
    }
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

/// Adds the reason to an erasure, and sends it to the leader of the key or stream `target`.
pub(super) async fn send(
    scope: &KeyedSession,
    mut words: Cmd,
    target: Option<&str>,
    reason: Option<&str>,
) -> Result<Erased, Error> {
    words.arg(reason.map(|it| ("REASON", it)));
    let target = target.map_or(Target::Database, Target::Name);
    let channel = ConnectionKind::Dedicated;
    let how = SendOptions { target, channel, block: REMOVAL_TIMEOUT, ..SendOptions::default() };
    Ok(Erased::read(&scope.session.send(words, how).await?)?)
}
