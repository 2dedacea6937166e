//! Computes the state of a stream page by page, from its start or from a snapshot.

use bytes::Bytes;
use sierradb_protocol::reply::{ReplyError, RowBatch};
use sierradb_protocol::{EventField, ExpectedVersion, FieldList};

use super::codec::{decode_error, without_content};
use super::error::Error;
use super::handle::Store;
use super::limits::{PAGE_EVENTS, SNAPSHOT_INTERVAL};
use super::scan::scan;
use super::session::KeyedSession;
use super::snapshot_format::{LastEvent, old_snapshot_stream, snapshot_stream};
use super::snapshots::{Snapshot, Snapshots, may_have_old_snapshots, other_scope};
use super::warnings::Warning;
use crate::base::error::BoxError;

/// The fields that a load needs.
const FIELDS: FieldList = FieldList::new(EventField::StreamVersion)
    .with(EventField::EventName)
    .with(EventField::Payload)
    .with(EventField::EventId);

/// Computes a state `S` from the data of a stream's events. A model can be a `const`.
#[derive(Debug)]
pub struct Model<S, E> {
    initial: fn() -> S,
    evolve: fn(S, E) -> S,
    erased: Option<fn(S, &str) -> S>,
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
        Self { initial, evolve, erased: None, format: None }
    }

    /// Sets the function that returns the state after an erased event, of which it gets the type. Without it, such an
    /// event fails the load with [`Error::Removed`].
    ///
    /// With snapshots, each load then sends two more requests, and ignores snapshots from before the key's last erasure.
    #[must_use]
    pub const fn erased(self, erased: fn(S, &str) -> S) -> Self {
        Self { erased: Some(erased), ..self }
    }

    /// Turns on snapshots in JSON, like [`snapshot_with`](Self::snapshot_with). A state that JSON would change is not
    /// saved. Nor is one in which two `Rc` or `Arc` share a mutable value, as far as serde shows that.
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
    /// data of erased events,** unless [`Store::erase`] has erased their stream. A state whose payload `decode` refuses
    /// is not saved.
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
        // Only a trim justifies the search in another place, which most loads would not need.
        let error = match self.load_in(store, stream, snapshot_stream).await {
            Err(error @ Error::Removed { is_trimmed, .. })
                if self.format.is_some() && (is_trimmed || self.erased.is_some()) =>
            {
                error
            }
            result => return result,
        };
        let mut store = store.clone();
        store.scope = match other_scope(&store.scope, stream) {
            Some(other) => other,
            None if may_have_old_snapshots(&store.scope, stream, &["ESCAN"]).await? => {
                store.scope.with_key(store.scope.key.clone())
            }
            None => return Err(error),
        };
        match self.load_in(&store, stream, old_snapshot_stream).await? {
            (_, None) => Err(error), // the stream has a third key
            loaded => Ok(loaded),
        }
    }

    /// `saved_in` returns the stream of the snapshots.
    async fn load_in(
        &self,
        store: &Store<E>,
        stream: &str,
        saved_in: fn(&str) -> String,
    ) -> Result<(S, Option<u64>), Error> {
        let mut replay = Replay::new(&store.scope, stream, self);
        let snapshots = match (&self.format, self.erased) {
            (Some(format), None) => {
                Snapshots::read(&store.scope, stream, saved_in(stream), format.schema).await
            }
            (Some(format), Some(_)) => {
                Snapshots::read_after_erasures(
                    &store.scope,
                    stream,
                    saved_in(stream),
                    format.schema,
                )
                .await
            }
            (None, _) => Ok(None),
        };
        let snapshots = match snapshots {
            Err(Error::Denied { message, .. }) => {
                tracing::debug!(error = message, "loading without a snapshot");
                replay.denied = Some(message);
                None
            }
            snapshots => snapshots?,
        };
        let (Some(format), Some(mut snapshots)) = (&self.format, snapshots) else {
            let state = self.replay(store, &mut replay, None).await?;
            return Ok((state, replay.version()));
        };
        let state = 'replayed: {
            let outdated = match self.replay(store, &mut replay, snapshots.current()).await {
                Err(error @ Error::Removed { .. }) => snapshots.accept_outdated().ok_or(error)?,
                state => break 'replayed state?,
            };
            replay = Replay::new(&store.scope, stream, self);
            self.replay(store, &mut replay, Some(outdated)).await?
        };
        if let Some(last) = replay.last.filter(|_| replay.applied >= SNAPSHOT_INTERVAL) {
            let payload = (format.encode)(&state).and_then(|payload| {
                let unreadable = "its payload cannot be decoded: check the model's two functions";
                (format.decode)(&payload).map_err(|_| unreadable)?;
                Ok(payload)
            });
            snapshots.save(last, payload).await;
        }
        Ok((state, replay.version()))
    }

    async fn replay(
        &self,
        store: &Store<E>,
        replay: &mut Replay<'_>,
        snapshot: Option<&Snapshot>,
    ) -> Result<S, Error> {
        let (mut state, stream) = ((self.initial)(), replay.stream);
        if let (Some(format), Some(snapshot)) = (&self.format, snapshot) {
            match (format.decode)(&snapshot.payload) {
                Ok(saved) => {
                    if replay.skip_through(snapshot).await? {
                        state = saved;
                    }
                }
                Err(error) => {
                    let error = without_content(&error);
                    tracing::warn!(stream, %error, "failed to decode a snapshot");
                }
            }
        }
        while let Some(event) = replay.next().await? {
            let event_type = String::from_utf8_lossy(&event.event_name);
            state = match (&event.payload, self.erased) {
                (Some(payload), _) => self
                    .apply(store, state, stream, &event_type, payload)
                    .map_err(|error| decode_error(stream, event.place.stream_version, &error))?,
                (None, Some(erased)) => erased(state, replay.erased_type(&event_type)),
                (None, None) => {
                    let advice = "give the model an `erased` function, ";
                    return Err(replay.erased_error(event.place.stream_version, advice));
                }
            };
        }
        Ok(state)
    }

    pub(super) fn apply(
        &self,
        store: &Store<E>,
        state: S,
        stream: &str,
        event_type: &str,
        payload: &[u8],
    ) -> Result<S, BoxError> {
        let (data, _) = store.decode_payload(stream, event_type, Some(payload))?;
        let data = data.ok_or_else(|| format!("it has the unknown type {event_type:?}"))?;
        Ok((self.evolve)(state, data))
    }
}

/// The part of a load that does not depend on the application's types.
struct Replay<'a> {
    scope: &'a KeyedSession,
    stream: &'a str,
    /// The model's name for its snapshots.
    schema: Option<&'static str>,
    /// The reason why the user may not use the snapshots.
    denied: Option<String>,
    page: std::vec::IntoIter<LoadedEvent>,
    has_more: bool,
    last: Option<LastEvent>,
    applied: u64,
}

impl<'a> Replay<'a> {
    fn new<S, E>(scope: &'a KeyedSession, stream: &'a str, model: &Model<S, E>) -> Self {
        Self {
            scope,
            stream,
            schema: model.format.as_ref().map(|it| it.schema),
            denied: None,
            page: Vec::new().into_iter(),
            has_more: true,
            last: None,
            applied: 0,
        }
    }

    fn version(&self) -> Option<u64> {
        self.last.map(|it| it.stream_version)
    }

    /// Continues after the last event of a snapshot. Returns false if the snapshot does not belong to the stream.
    async fn skip_through(&mut self, snapshot: &Snapshot) -> Result<bool, Error> {
        let last = snapshot.last;
        let page = self.scan(last.stream_version, 1).await?;
        let (has_more, is_trimmed) = (page.has_more, page.trimmed > 0);
        let mut page = LoadedEvent::from_page(page)?.into_iter();
        let belongs = is_trimmed
            || page.next().is_some_and(|event| {
                event.place == last && (event.payload.is_some() || snapshot.may_end_erased)
            });
        if belongs {
            (self.page, self.has_more, self.last) = (page, has_more, Some(last));
        }
        Ok(belongs)
    }

    async fn next(&mut self) -> Result<Option<LoadedEvent>, Error> {
        while self.page.len() == 0 && self.has_more {
            let page = self.scan(self.last.map_or(0, |it| it.stream_version + 1), 0).await?;
            (self.has_more, self.page) = (page.has_more, LoadedEvent::from_page(page)?.into_iter());
        }
        let Some(event) = self.page.next() else { return Ok(None) };
        (self.last, self.applied) = (Some(event.place), self.applied + 1);
        Ok(Some(event))
    }

    async fn scan(&self, first: u64, trimmed_max: u64) -> Result<RowBatch, Error> {
        let page = scan(self.scope, self.stream, first, PAGE_EVENTS, FIELDS).await?;
        if page.trimmed > trimmed_max {
            // An erasure of the stream also removes the snapshot that covered the trimmed events.
            let events = LoadedEvent::from_page(page)?;
            return Err(match events.first() {
                Some(first) if events.iter().all(|it| it.payload.is_none()) => {
                    self.erased_error(first.place.stream_version, "")
                }
                _ => self.trimmed_error(),
            });
        }
        Ok(page)
    }

    /// Returns the current type of an erased event.
    fn erased_type<'b>(&'b self, stored: &'b str) -> &'b str {
        let session = &self.scope.session;
        let event_type = session.types.upgraded(stored);
        if session.types.has_alias(event_type)
            && session.warnings.is_first(Warning::ErasedAlias, event_type)
        {
            tracing::warn!(
                event_type,
                "an erased event keeps its stored type, which can be an alias: replace #[serde(alias)] with Upgrades::rename"
            );
        }
        event_type
    }

    fn erased_error(&self, version: u64, advice: &str) -> Error {
        let stream = self.stream.to_owned();
        let message = format!(
            "stream {stream:?} has an erased event at version {version}: {advice}match Removed and treat the entity as deleted, or use read to get the remaining events"
        );
        Error::Removed { message, stream, is_trimmed: false }
    }

    fn trimmed_error(&self) -> Error {
        let stream = self.stream.to_owned();
        let remedy = "load it with a model whose snapshot still exists";
        let (missing, remedy) = match (&self.denied, self.schema) {
            (Some(denied), _) => {
                (format!("the user may not use its snapshots ({denied})"), "grant that permission")
            }
            (None, Some(schema)) => (format!("no usable snapshot {schema:?} covers them"), remedy),
            (None, None) => ("the model has no snapshots".to_owned(), remedy),
        };
        let message = format!(
            "stream {stream:?} has trimmed events, and {missing}: {remedy}, or use read to get the remaining events"
        );
        Error::Removed { message, stream, is_trimmed: true }
    }
}

/// The [`FIELDS`] of one event.
struct LoadedEvent {
    place: LastEvent,
    event_name: Bytes,
    /// It is `None` if the event is erased.
    payload: Option<Bytes>,
}

impl LoadedEvent {
    fn from_page(page: RowBatch) -> Result<Vec<Self>, ReplyError> {
        let missing = |field: EventField| ReplyError::Missing { name: field.name() };
        let events = page.rows.into_iter().map(|row| {
            let stream_version =
                row.stream_version.ok_or_else(|| missing(EventField::StreamVersion))?;
            let event_id = row.event_id.ok_or_else(|| missing(EventField::EventId))?;
            Ok(Self {
                place: LastEvent { stream_version, event_id },
                event_name: row.event_name.ok_or_else(|| missing(EventField::EventName))?,
                payload: row.payload,
            })
        });
        events.collect()
    }
}
