//! Finds and saves the snapshots of one stream. [`super::snapshot_format`] defines their format.
//!
//! A model that accepts erased events must forget them too. So it stores the key's last erasure notice in the schema, as
//! `<name> after-erasure=<id>`, and a snapshot with another suffix is outdated. The notice is read before any event, so
//! an erasure during a load outdates the snapshot of that load.

use std::time::Duration;

use bytes::Bytes;
use sierradb_protocol::limits::{POSITION_MAX, STREAM_ID_MAX_BYTES};
use sierradb_protocol::reply::{Event, EventBatch, Fields, RowBatch};
use sierradb_protocol::tenant::tenant_of;
use sierradb_protocol::{EventField, ExpectedVersion, FieldList, Value};

use super::error::Error;
use super::event::{EncodedEvent, NOTICE_PREFIX};
use super::limits::SNAPSHOT_SEARCH_MAX;
use super::scan::stream_key;
use super::session::KeyedSession;
use super::snapshot_format::{
    EVENT_NAME, LastEvent, old_snapshot_stream, read_metadata, snapshot_metadata, snapshot_stream,
    split_id,
};
use super::warnings::Warning;
use super::write::{expected_version, stream_check, write};
use crate::base::error::BoxError;
use crate::base::system;
use crate::connection::convert::words;

const AFTER_ERASURE: &str = " after-erasure=";
const SEARCH_FIELDS: FieldList = FieldList::new(EventField::StreamVersion)
    .with(EventField::EventName)
    .with(EventField::Metadata);

/// The snapshots that one load can use.
pub(super) struct Snapshots<'a> {
    scope: KeyedSession,
    /// The stream of the events.
    stream: &'a str,
    /// The stream of the snapshots.
    saved: String,
    /// The model's name for its schema.
    name: &'static str,
    /// The schema of the next snapshot.
    schema: String,
    tracks_erasures: bool,
    /// The version of the stream of snapshots.
    version: ExpectedVersion,
    newest: Option<Snapshot>,
}

pub(super) struct Snapshot {
    pub(super) last: LastEvent,
    pub(super) payload: Bytes,
    /// Whether it stays usable if its last event is erased.
    pub(super) may_end_erased: bool,
    schema: String,
}

impl<'a> Snapshots<'a> {
    /// Finds the newest snapshot with this schema. Returns `None` if the stream cannot have snapshots.
    pub(super) async fn read(
        scope: &'a KeyedSession,
        stream: &'a str,
        saved: String,
        name: &'static str,
    ) -> Result<Option<Self>, Error> {
        Self::new(scope, stream, saved, name).find_newest().await
    }

    /// Does the same for a model that accepts erased events.
    pub(super) async fn read_after_erasures(
        scope: &'a KeyedSession,
        stream: &'a str,
        saved: String,
        name: &'static str,
    ) -> Result<Option<Self>, Error> {
        let schema = match current_schema(scope, stream, name).await {
            Err(error @ Error::Denied { .. }) => {
                if scope.session.warnings.is_first(Warning::UncheckedSnapshot, name) {
                    tracing::warn!(
                        schema = name,
                        %error,
                        "loading without snapshots, because erasures cannot be checked: allow ESINFO for the stream and for sierradb.erased.*"
                    );
                }
                return Err(error);
            }
            schema => schema?,
        };
        let Some(schema) = schema else { return Ok(None) };
        Self { schema, tracks_erasures: true, ..Self::new(scope, stream, saved, name) }
            .find_newest()
            .await
    }

    fn new(scope: &'a KeyedSession, stream: &'a str, saved: String, name: &'static str) -> Self {
        let (mut scope, schema, version) = (scope.clone(), name.to_owned(), ExpectedVersion::Empty);
        scope.key.take_if(|_| tenant_of(saved.as_bytes()).is_some());
        Self { scope, stream, saved, name, schema, tracks_erasures: false, version, newest: None }
    }

    /// Returns the newest snapshot, unless an erasure has outdated it.
    pub(super) fn current(&self) -> Option<&Snapshot> {
        self.newest.as_ref().filter(|it| it.schema == self.schema)
    }

    /// Returns the outdated snapshot of a stream that cannot be replayed. Its successors are outdated too.
    pub(super) fn accept_outdated(&mut self) -> Option<&Snapshot> {
        let snapshot = self.newest.as_mut().filter(|it| it.schema != self.schema)?;
        if self.scope.session.warnings.is_first(Warning::OutdatedSnapshot, self.name) {
            tracing::warn!(
                schema = self.name,
                stream = self.stream,
                "a state may include erased events, because its stream is trimmed and its snapshot may be older than an erasure: erase the whole stream if it was affected"
            );
        }
        self.schema.clone_from(&snapshot.schema);
        snapshot.may_end_erased = true;
        Some(snapshot)
    }

    /// Tries once to save a state, and only logs a failure.
    pub(super) async fn save(&self, last: LastEvent, payload: Result<Vec<u8>, BoxError>) {
        let payload = match payload {
            Ok(payload) => payload,
            Err(error) => {
                if self.scope.session.warnings.is_first(Warning::UnsavedState, self.name) {
                    tracing::warn!(schema = self.name, stream = self.stream, %error, "failed to save a snapshot");
                }
                return;
            }
        };
        let event = EncodedEvent {
            stream: self.saved.clone(),
            event_type: EVENT_NAME.to_owned(),
            payload,
            metadata: snapshot_metadata(last, &self.schema).into(),
            tags: Vec::new(),
        };
        let (id, events) = (system::random_name(), [event]);
        let check = || stream_check(&self.saved, self.version);
        let mut result = write(&self.scope, &id, check(), &events, Some(Duration::ZERO)).await;
        if result.as_ref().is_err_and(is_key_mismatch)
            && let Some(other) = other_scope(&self.scope, self.stream)
        {
            result = write(&other, &id, check(), &events, Some(Duration::ZERO)).await;
        }
        match result {
            Ok(_) => {}
            // Another load was faster, the user may only read, or the tenant is closed.
            Err(error)
                if matches!(error, Error::Conflict { .. } | Error::Denied { .. })
                    || error.to_string().contains("is closed for writes") =>
            {
                tracing::debug!(stream = self.stream, %error, "failed to save a snapshot")
            }
            Err(error) => tracing::warn!(stream = self.stream, %error, "failed to save a snapshot"),
        }
    }

    async fn find_newest(mut self) -> Result<Option<Self>, Error> {
        let snapshots = self.saved.clone();
        if snapshots.len() > STREAM_ID_MAX_BYTES {
            return Ok(None);
        }
        let is_empty = |page: &EventBatch| page.events.is_empty() && page.trimmed == 0;
        let mut page = scan_newest(&self.scope, &snapshots).await?;
        // The server refuses a key for a stream that exists under its default key.
        if self.scope.key.is_some()
            && is_empty(&page)
            && let Some(other) = other_scope(&self.scope, self.stream)
        {
            page = scan_newest(&other, &snapshots).await?;
            if !is_empty(&page) {
                self.scope = other;
            }
        }
        let newest = page.events.pop();
        self.version = expected_version(
            newest.as_ref().map(|it| it.stream_version).or(page.trimmed.checked_sub(1)),
        );
        let has_older = page.has_more && newest.as_ref().is_some_and(|it| !it.is_erased);
        if let Some(event) = newest {
            self.newest = self.parse(event);
        }
        if self.newest.is_none()
            && has_older
            && let Some(version) = self.search(&snapshots).await?
        {
            let words = words!["ESCAN", &snapshots, version, version, self.scope.key_arguments()];
            let mut page = EventBatch::read(&self.scope.request(words, &snapshots).await?)?;
            self.newest = page.events.pop().and_then(|it| self.parse(it));
        }
        Ok(Some(self))
    }

    /// Returns the version of the model's newest snapshot, among those of other models.
    async fn search(&self, snapshots: &str) -> Result<Option<u64>, Error> {
        let fields: Vec<_> = SEARCH_FIELDS.as_slice().iter().map(|it| it.name()).collect();
        let mut words = words!["ESCAN", snapshots, "+", "-", self.scope.key_arguments()];
        words.arg(("COUNT", SNAPSHOT_SEARCH_MAX, "FIELDS", fields.len(), fields));
        for row in RowBatch::read(&self.scope.request(words, snapshots).await?, SEARCH_FIELDS)?.rows
        {
            // An erased snapshot has no metadata. Older ones may hold the data for which it was erased.
            let Some(metadata) = row.metadata.filter(|it| !it.is_empty()) else { break };
            let found = read_metadata(&row.event_name.unwrap_or_default(), &metadata);
            if found.is_some_and(|(_, schema)| self.is_own(schema)) {
                return Ok(row.stream_version);
            }
        }
        Ok(None)
    }

    fn parse(&self, event: Event) -> Option<Snapshot> {
        let (last, schema) = read_metadata(&event.event_name, &event.metadata)?;
        (self.is_own(schema) && last.stream_version < POSITION_MAX).then(|| Snapshot {
            last,
            payload: event.payload.clone(),
            may_end_erased: schema != self.name,
            schema: schema.to_owned(),
        })
    }

    fn is_own(&self, schema: &str) -> bool {
        schema.strip_prefix(self.name).is_some_and(|suffix| {
            suffix.is_empty() || (self.tracks_erasures && suffix.starts_with(AFTER_ERASURE))
        })
    }
}

async fn scan_newest(scope: &KeyedSession, snapshots: &str) -> Result<EventBatch, Error> {
    let words = words!["ESCAN", snapshots, "+", "-", scope.key_arguments(), "COUNT", "1"];
    Ok(EventBatch::read(&scope.request(words, snapshots).await?)?)
}

/// Returns the other scope in which the stream can have snapshots. A stream with its default key can be loaded with and
/// without `keyed`. Without it, the snapshots get the default key of their own stream.
pub(super) fn other_scope(scope: &KeyedSession, stream: &str) -> Option<KeyedSession> {
    let is_default =
        |name: &str| scope.session.key_rule.is_same_key(name.as_bytes(), stream.as_bytes());
    (is_default(scope.key.as_deref().unwrap_or(stream)) && !is_default(&snapshot_stream(stream)))
        .then(|| scope.with_key(scope.key.is_none().then(|| stream.into())))
}

/// Returns whether to send `command` for the snapshots that 0.8.0 kept outside a stream's tenant.
///
/// A user who is limited to the tenant would only get a denial, which the server logs. That is worth it if the stream's
/// key shows that it is older than tenants.
pub(super) async fn may_have_old_snapshots(
    scope: &KeyedSession,
    stream: &str,
    command: &[&str],
) -> Result<bool, Error> {
    let old = old_snapshot_stream(stream);
    if tenant_of(stream.as_bytes()).is_none() || old.len() > STREAM_ID_MAX_BYTES {
        return Ok(false);
    }
    if may_send(scope, command, &old).await? {
        return Ok(true);
    }
    let own = scope.session.key_rule.key_of(stream.as_bytes());
    Ok(may_send(scope, &["ESINFO"], stream).await?
        && stream_key(scope, stream).await?.is_some_and(|it| it != own))
}

async fn may_send(scope: &KeyedSession, command: &[&str], stream: &str) -> Result<bool, Error> {
    let words = words!["ACL", "DRYRUN", scope.session.username(), command, stream];
    match scope.request(words, stream).await {
        Err(Error::Denied { .. }) => Ok(true), // this address has another user
        reply => Ok(reply?.text()? == "OK"),
    }
}

/// Returns whether the partition has the stream under another key. Reads do find such a stream.
pub(super) fn is_key_mismatch(error: &Error) -> bool {
    matches!(error, Error::Invalid { message, .. } if message.contains("partition key must be the same"))
}

/// Returns the schema that includes the last erasure in the stream's key, or `None` if the stream is empty.
async fn current_schema(
    scope: &KeyedSession,
    stream: &str,
    name: &str,
) -> Result<Option<String>, Error> {
    let Some(key) = stream_key(scope, stream).await? else {
        return Ok(None);
    };
    let (tenant, _) = split_id(stream);
    let is_in_tenant =
        !tenant.is_empty() && key == scope.session.key_rule.key_of(stream.as_bytes());
    let notices = format!("{}{NOTICE_PREFIX}{key}", if is_in_tenant { tenant } else { "" });
    let words = words!["ESINFO", notices, "PARTITION_KEY", key.to_string()];
    let notices = scope.request(words, stream).await?;
    if notices == Value::Null {
        return Ok(Some(name.to_owned()));
    }
    let notices = Fields::of(&notices)?;
    let last = match notices.get("last_event_id").and_then(Value::uuid) {
        Ok(id) => id.to_string(),
        Err(_) => notices.get("stream_version")?.number::<u64>()?.to_string(),
    };
    Ok(Some(format!("{name}{AFTER_ERASURE}{last}")))
}
