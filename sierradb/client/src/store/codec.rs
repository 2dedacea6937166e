//! The interface between the application's events and stored payloads.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use super::error::Error;
use super::event_types::EventTypes;
use super::limits::WARNING_SUBJECTS_MAX;
use crate::base::error::BoxError;
use crate::base::sync::lock;

/// Converts the data of events to payloads and back. Implement it to change the format.
///
/// To rename or change a type, wrap the codec in [`Upgrades`](super::Upgrades). If `decode` did that itself, filters and
/// conditions would miss the old events. To warn of this, a store encodes the first event of each type that it reads.
pub trait Codec<E>: Send + Sync {
    /// Returns the type and the payload of an event.
    ///
    /// # Errors
    ///
    /// An error fails the write with [`Error::Invalid`], before anything is sent.
    fn encode(&self, data: &E) -> Result<(String, Vec<u8>), BoxError>;

    /// Returns the data of an event, or `None` if its type is unknown. It never gets an event of the server, such as
    /// an erasure notice.
    ///
    /// # Errors
    ///
    /// An error fails a load or a page with [`Error::Invalid`], and counts as a failure of a handler.
    fn decode(&self, event_type: &str, payload: &[u8]) -> Result<Option<E>, BoxError>;

    /// Returns the data of an erasure notice, whose payload the server has written as JSON. By default, it has none.
    ///
    /// # Errors
    ///
    /// An error has the same effect as one of [`decode`](Self::decode).
    fn decode_notice(&self, _payload: &[u8]) -> Result<Option<E>, BoxError> {
        Ok(None)
    }

    /// Returns the aliases and upgrades. A codec that wraps another one should return those of the inner codec.
    ///
    /// # Errors
    ///
    /// An error fails `connect`.
    fn event_types(&self) -> Result<EventTypes, BoxError> {
        Ok(EventTypes::default())
    }
}

/// The codec of a store, and what it has been seen to do.
pub(super) struct ObservedCodec<E> {
    pub(super) inner: Box<dyn Codec<E>>,
    /// The current name of each type that has been decoded, if that is another one.
    aliases: Mutex<BTreeMap<String, Option<String>>>,
}

impl<E> ObservedCodec<E> {
    pub(super) fn new(inner: Box<dyn Codec<E>>) -> Self {
        Self { inner, aliases: Mutex::default() }
    }

    /// Returns the current name of a type if `name` is an alias. Warns if the codec has secretly changed the type.
    pub(super) fn resolve_alias(&self, types: &EventTypes, name: &str, data: &E) -> Option<String> {
        {
            let aliases = lock(&self.aliases);
            match aliases.get(name) {
                Some(current) => return current.clone(),
                None if aliases.len() >= WARNING_SUBJECTS_MAX => return None,
                None => {}
            }
        }
        // A variant with `#[serde(other)]` stands for any number of types.
        if types.known.as_ref().is_some_and(|it| !it.contains(name)) {
            return None;
        }
        // The codec of a program that only reads may leave `encode` unimplemented.
        let encoded = catch_unwind(AssertUnwindSafe(|| self.inner.encode(data).ok()));
        let written = encoded.ok().flatten().map(|it| types.upgraded(&it.0).to_owned());
        let mut written = written.filter(|it| it != name);
        let unrelated = written.take_if(|it| !types.families().are_related(name, it));
        let is_first = lock(&self.aliases).insert(name.to_owned(), written.clone()).is_none();
        if is_first && let Some(read_as) = unrelated {
            tracing::warn!(
                event_type = name,
                read_as,
                "the codec reads one type of event as another, so filters and conditions for the new type miss these events: list the change in Upgrades"
            );
        }
        written
    }
}

pub(super) fn decode_error(stream: &str, version: u64, error: &BoxError) -> Error {
    let error = without_content(error);
    Error::invalid(format!(
        "failed to decode version {version} of stream {stream:?} ({error}): change the enum of events, or convert the event with Upgrades"
    ))
}

/// Describes an error of decoding. Most messages of serde would put a value of the payload into logs.
pub(super) fn without_content(error: &BoxError) -> String {
    #[cfg(feature = "json")]
    if let Some(error) = error.downcast_ref() {
        return super::json::without_content(error);
    }
    error.to_string()
}
