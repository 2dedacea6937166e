//! Builders of events to append.

use bytes::Bytes;
use sierradb_protocol::command::{AppendEvent, EAppend};
use sierradb_protocol::{Command, EventName, ExpectedVersion, StreamId};
use uuid::Uuid;

use crate::base::error::ClientError;

/// The optional fields of an event: everything except its stream and name.
#[derive(Debug, Clone, Default)]
struct EventParts {
    event_id: Option<Uuid>,
    expected_version: ExpectedVersion,
    timestamp_ms: Option<u64>,
    payload: Bytes,
    metadata: Bytes,
}

impl EventParts {
    fn into_event(self, stream_id: &str, event_name: &str) -> Result<AppendEvent, ClientError> {
        Ok(AppendEvent {
            event_id: self.event_id,
            expected_version: self.expected_version,
            timestamp_ms: self.timestamp_ms,
            payload: self.payload,
            metadata: self.metadata,
            ..AppendEvent::new(StreamId::new(stream_id)?, EventName::new(event_name)?)
        })
    }
}

/// The optional arguments of `eappend`.
#[derive(Debug, Clone, Default)]
pub struct EAppendOptions {
    partition_key: Option<Uuid>,
    parts: EventParts,
}

/// One event of a transaction for `emappend`.
#[derive(Debug, Clone)]
pub struct EMAppendEvent {
    stream_id: String,
    event_name: String,
    parts: EventParts,
}

impl EAppendOptions {
    /// Creates the default options: a generated event id, the server's time, no version check, and an empty payload and
    /// metadata.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the partition key. By default it is derived from the stream id. All events of a stream must use the same
    /// key.
    #[must_use]
    pub fn partition_key(mut self, key: Uuid) -> Self {
        self.partition_key = Some(key);
        self
    }

    pub(super) fn into_command(
        self,
        stream_id: &str,
        event_name: &str,
    ) -> Result<Command, ClientError> {
        let event = self.parts.into_event(stream_id, event_name)?;
        Ok(Command::EAppend(EAppend { partition_key: self.partition_key, event }))
    }
}

impl EMAppendEvent {
    /// Creates an event named `event_name` for the stream `stream_id`. Both are validated when the transaction is sent.
    pub fn new(stream_id: impl Into<String>, event_name: impl Into<String>) -> Self {
        let parts = EventParts::default();
        Self { stream_id: stream_id.into(), event_name: event_name.into(), parts }
    }

    pub(super) fn into_event(self) -> Result<AppendEvent, ClientError> {
        self.parts.into_event(&self.stream_id, &self.event_name)
    }
}

macro_rules! event_options {
    ($name:ident) => {
        impl $name {
            /// Sets the event id, which makes it safe for the application to repeat the append.
            ///
            /// Without one, the client generates an id that covers only its own retries within one call.
            #[must_use]
            pub fn event_id(mut self, id: Uuid) -> Self {
                self.parts.event_id = Some(id);
                self
            }

            /// Sets the version that the stream must have. Otherwise the append fails with
            /// [`ErrorCode::WrongVer`](crate::ErrorCode::WrongVer).
            #[must_use]
            pub fn expected_version(mut self, expected: ExpectedVersion) -> Self {
                self.parts.expected_version = expected;
                self
            }

            /// Sets the timestamp in milliseconds since the Unix epoch, at most 9223372036854. The default is the
            /// server's time.
            #[must_use]
            pub fn timestamp_ms(mut self, timestamp_ms: u64) -> Self {
                self.parts.timestamp_ms = Some(timestamp_ms);
                self
            }

            /// Sets the payload, which can be any bytes.
            #[must_use]
            pub fn payload(mut self, payload: impl Into<Vec<u8>>) -> Self {
                self.parts.payload = payload.into().into();
                self
            }

            /// Sets the metadata, which can be any bytes, such as a correlation id.
            #[must_use]
            pub fn metadata(mut self, metadata: impl Into<Vec<u8>>) -> Self {
                self.parts.metadata = metadata.into().into();
                self
            }
        }
    };
}

event_options!(EAppendOptions);
event_options!(EMAppendEvent);
