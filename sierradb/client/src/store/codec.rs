//! The interface between the application's events and stored payloads.

use super::error::{BoxError, Error};

/// Converts the data of events to payloads and back. Implement it to change the format, or to upgrade old events.
pub trait Codec<E>: Send + Sync {
    /// Returns the type and the payload of an event.
    ///
    /// # Errors
    ///
    /// An error fails the write with [`Error::Invalid`], before anything is sent.
    fn encode(&self, data: &E) -> Result<(String, Vec<u8>), BoxError>;

    /// Returns the data of an event, or `None` if its type is unknown.
    ///
    /// # Errors
    ///
    /// An error fails a load or a page with [`Error::Invalid`], and counts as a failure of a handler.
    fn decode(&self, event_type: &str, payload: &[u8]) -> Result<Option<E>, BoxError>;
}

pub(super) fn decode_error(stream: &str, version: u64, error: &BoxError) -> Error {
    Error::invalid(format!(
        "failed to decode version {version} of stream {stream:?} ({error}): change the enum of events, or upgrade the event in a codec"
    ))
}
