//! Computes the state of a stream page by page, and reads and saves its snapshots.
//!
//! [`crate::snapshot`] defines their format, and when a snapshot belongs to a stream.

use std::time::Duration;

use bytes::Bytes;
use sierradb_protocol::ExpectedVersion;
use sierradb_protocol::limits::{POSITION_MAX, STREAM_ID_MAX_BYTES};
use sierradb_protocol::reply::{RowBatch, TaggedBatch};

use super::Store;
use super::codec::{Codec, decode_error};
use super::error::{BoxError, Error};
use super::event::EncodedEvent;
use super::limits::{PAGE_EVENTS, SNAPSHOT_INTERVAL};
use super::session::{KeyedSession, words};
use super::write::{expected_version, stream_check, write};
use crate::load::LoadedEvent;
use crate::snapshot::{
    EVENT_NAME, FIELDS, LastEvent, events_with_ids, read_snapshot, snapshot_metadata,
    snapshot_stream,
};
use crate::system;

/// Computes a state `S` from the data of a stream's events. A model can be a `const`.
#[derive(Debug)]
pub struct Model<S, E> {
    initial: fn() -> S,
    evolve: fn(S, E) -> S,
    format: Option<SnapshotFormat<S>>,
}

#[derive(Debug)]
struct SnapshotFormat<S> {
    schema: &'static str,
    encode: fn(&S) -> Result<Vec<u8>, BoxError>,
    decode: fn(&[u8]) -> Result<S, BoxError>,
}

/// The result of [`Store::load`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded<S> {
    /// The state after the last event.
    pub state: S,
    /// The version that the next append should expect: `Exact`, or `Empty` for a stream without events.
    pub version: ExpectedVersion,
}

impl<S, E> Model<S, E> {
    /// Creates a model from the state of an empty stream, and the function that returns the state after an event.
    pub const fn new(initial: fn() -> S, evolve: fn(S, E) -> S) -> Self {
        Self { initial, evolve, format: None }
    }

    /// Turns on snapshots in JSON, like [`snapshot_with`](Self::snapshot_with). A state that JSON would change is not
    /// saved.
    #[cfg(feature = "json")]
    #[must_use]
    pub const fn snapshot(self, schema: &'static str) -> Self
    where
        S: serde::Serialize + serde::de::DeserializeOwned + PartialEq,
    {
        self.snapshot_with(schema, super::json::encode_state, super::json::decode_state)
    }

    /// Turns on snapshots in any format. Change `schema` whenever the state's format or `evolve` changes.
    ///
    /// A load tries to save a snapshot after applying 100 events or more, and only logs a failure. **A snapshot keeps the
    /// data of erased events,** unless [`Store::erase`] has erased their stream.
    #[must_use]
    pub const fn snapshot_with(
        self,
        schema: &'static str,
        encode: fn(&S) -> Result<Vec<u8>, BoxError>,
        decode: fn(&[u8]) -> Result<S, BoxError>,
    ) -> Self {
        Self { format: Some(SnapshotFormat { schema, encode, decode }), ..self }
    }

    /// Returns the state and the last version.
    pub(super) async fn load(
        &self,
        store: &Store<E>,
        stream: &str,
    ) -> Result<(S, Option<u64>), Error> {
        let mut replay = Replay::new(&store.scope, stream);
        let mut state = (self.initial)();
        if let Some(format) = &self.format
            && let Some((last, payload)) = replay.newest_snapshot(format.schema).await?
        {
            match (format.decode)(&payload) {
                Ok(saved) => {
                    if replay.skip_through(last).await? {
                        state = saved;
                    }
                }
                Err(error) => tracing::warn!(stream, %error, "failed to decode a snapshot"),
            }
        }
        while let Some(event) = replay.next().await? {
            let event_type = String::from_utf8_lossy(&event.event_name);
            state = self
                .apply(&*store.codec, state, &event_type, &event.payload)
                .map_err(|error| decode_error(stream, event.stream_version, &error))?;
        }
        if let Some(format) = &self.format
            && replay.applied >= SNAPSHOT_INTERVAL
        {
            let payload = (format.encode)(&state);
            replay.save_snapshot(format.schema, payload).await;
        }
        Ok((state, replay.last.map(|it| it.stream_version)))
    }

    pub(super) fn apply(
        &self,
        codec: &dyn Codec<E>,
        state: S,
        event_type: &str,
        payload: &[u8],
    ) -> Result<S, BoxError> {
        let data = codec
            .decode(event_type, payload)?
            .ok_or_else(|| format!("it has the unknown type {event_type:?}"))?;
        Ok((self.evolve)(state, data))
    }
}

/// The part of a load that does not depend on the application's types.
struct Replay<'a> {
    scope: &'a KeyedSession,
    stream: &'a str,
    page: std::vec::IntoIter<(LastEvent, LoadedEvent)>,
    has_more: bool,
    last: Option<LastEvent>,
    applied: u64,
    /// The version of the stream of snapshots, or `None` if that stream cannot be used.
    snapshots: Option<ExpectedVersion>,
}

impl<'a> Replay<'a> {
    fn new(scope: &'a KeyedSession, stream: &'a str) -> Self {
        Self {
            scope,
            stream,
            page: Vec::new().into_iter(),
            has_more: true,
            last: None,
            applied: 0,
            snapshots: None,
        }
    }

    async fn newest_snapshot(&mut self, schema: &str) -> Result<Option<(LastEvent, Bytes)>, Error> {
        let snapshots = snapshot_stream(self.stream);
        if snapshots.len() > STREAM_ID_MAX_BYTES {
            return Ok(None);
        }
        let words = words!["ESCAN", &snapshots, "+", "-", self.scope.key_arguments(), "COUNT", "1"];
        let mut page = match self.scope.request(words, &snapshots).await {
            Err(error @ Error::Denied { .. }) => {
                tracing::debug!(%error, "loading without a snapshot");
                return Ok(None);
            }
            reply => TaggedBatch::read(&reply?)?,
        };
        let newest = page.events.pop();
        self.snapshots = Some(expected_version(
            newest.as_ref().map(|it| it.stream_version).or(page.trimmed.checked_sub(1)),
        ));
        Ok(newest
            .and_then(|it| read_snapshot(it.event, schema))
            .filter(|(last, _)| last.stream_version < POSITION_MAX))
    }

    /// Continues after the last event of a snapshot. Returns false if the snapshot does not belong to the stream.
    async fn skip_through(&mut self, last: LastEvent) -> Result<bool, Error> {
        let page = self.scan(last.stream_version, 1).await?;
        let (has_more, is_trimmed) = (page.has_more, page.trimmed > 0);
        let mut page = events_with_ids(page)?.into_iter();
        let belongs = is_trimmed
            || page.next().is_some_and(|(found, event)| found == last && !event.is_erased);
        if belongs {
            (self.page, self.has_more, self.last) = (page, has_more, Some(last));
        }
        Ok(belongs)
    }

    async fn next(&mut self) -> Result<Option<LoadedEvent>, Error> {
        while self.page.len() == 0 && self.has_more {
            let page = self.scan(self.last.map_or(0, |it| it.stream_version + 1), 0).await?;
            (self.has_more, self.page) = (page.has_more, events_with_ids(page)?.into_iter());
        }
        let Some((last, event)) = self.page.next() else { return Ok(None) };
        if event.is_erased {
            return Err(
                self.removed_error(&format!("an erased event at version {}", last.stream_version))
            );
        }
        (self.last, self.applied) = (Some(last), self.applied + 1);
        Ok(Some(event))
    }

    async fn scan(&self, first: u64, trimmed_max: u64) -> Result<RowBatch, Error> {
        let fields: Vec<_> = FIELDS.as_slice().iter().map(|it| it.name()).collect();
        let mut words = words!["ESCAN", self.stream, first, "+", self.scope.key_arguments()];
        words.arg(("COUNT", PAGE_EVENTS, "FIELDS", fields.len(), fields));
        let page = RowBatch::read(&self.scope.request(words, self.stream).await?, FIELDS)?;
        if page.trimmed > trimmed_max {
            return Err(self.removed_error("trimmed events that no usable snapshot covers"));
        }
        Ok(page)
    }

    fn removed_error(&self, what: &str) -> Error {
        Error::Removed {
            message: format!(
                "stream {:?} has {what}: match Removed and treat the entity as deleted, or use read to get the remaining events",
                self.stream
            ),
            stream: self.stream.to_owned(),
        }
    }

    async fn save_snapshot(&self, schema: &str, payload: Result<Vec<u8>, BoxError>) {
        let (Some(last), Some(expected)) = (self.last, self.snapshots) else { return };
        let saved = async {
            let event = EncodedEvent {
                stream: snapshot_stream(self.stream),
                event_type: EVENT_NAME.to_owned(),
                payload: payload.map_err(|error| Error::invalid(error.to_string()))?,
                metadata: snapshot_metadata(last, schema).into(),
                tags: Vec::new(),
            };
            let check = stream_check(&event.stream, expected);
            write(self.scope, &system::random_name(), check, &[event], Some(Duration::ZERO)).await
        };
        match saved.await {
            Ok(_) => {}
            // Another load was faster, or the user may only read.
            Err(error @ (Error::Conflict { .. } | Error::Denied { .. })) => {
                tracing::debug!(stream = self.stream, %error, "failed to save a snapshot")
            }
            Err(error) => tracing::warn!(stream = self.stream, %error, "failed to save a snapshot"),
        }
    }
}
