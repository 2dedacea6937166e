//! The builder for `EWRITE` requests.

use sierradb_protocol::command::EWrite;
use sierradb_protocol::{Command, Condition, ExpectedVersion, Selector, StreamId};
use uuid::Uuid;

use crate::base::error::ClientError;
use crate::low_level::append::EWriteEvent;
use crate::low_level::query::KeyArgument;

/// Events that are stored together, and only if all conditions hold. Pass it to
/// `ewrite`, which validates it.
///
/// A condition sees only the events that have the partition key of the write.
///
/// ```
/// use sierradb_client::{EWriteEvent, EWriteRequest, Selector};
///
/// let write = EWriteRequest::new()
///     .write_id("request-41")
///     .key("users")
///     .check_none(Selector::new().tag("name:alice"))
///     .event(EWriteEvent::new("user-17{users}", "Registered").tag("name:alice"));
/// ```
#[derive(Debug, Clone, Default)]
pub struct EWriteRequest {
    write_id: Option<Vec<u8>>,
    key: Option<KeyArgument>,
    checks: Vec<Check>,
    events: Vec<EWriteEvent>,
}

/// A [`Condition`] whose stream id has not been validated yet.
#[derive(Debug, Clone)]
enum Check {
    Stream(String, ExpectedVersion),
    Absent(Selector, u64),
}

impl EWriteRequest {
    /// Creates a write without events or conditions.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the write id, which makes it safe for the application to repeat the write. It has 1 to 255 bytes and must
    /// be unique within the partition key. The server derives the event ids from it, so the events must have none.
    ///
    /// Without a write id, the client generates event ids that cover only its own retries within one call. As in the
    /// protocol, `*` means that there is no write id.
    #[must_use]
    pub fn write_id(self, write_id: impl Into<Vec<u8>>) -> Self {
        Self { write_id: Some(write_id.into()), ..self }
    }

    /// Sets the write's partition key to the default key of a stream called `name`. If no key is set, all streams of
    /// the write must have the same default key.
    #[must_use]
    pub fn key(self, name: impl Into<String>) -> Self {
        Self { key: Some(KeyArgument::Name(name.into())), ..self }
    }

    /// Uses the partition key `key`.
    #[must_use]
    pub fn partition_key(self, key: Uuid) -> Self {
        Self { key: Some(KeyArgument::Uuid(key)), ..self }
    }

    /// Requires that a stream has the expected version. The write does not have to append to that stream.
    #[must_use]
    pub fn check_stream(mut self, stream_id: impl Into<String>, expected: ExpectedVersion) -> Self {
        self.checks.push(Check::Stream(stream_id.into(), expected));
        self
    }

    /// Requires that no event matches `selector`.
    #[must_use]
    pub fn check_none(self, selector: Selector) -> Self {
        self.check_none_from(selector, 0)
    }

    /// Requires that no event from `sequence` on matches `selector`. Pass the [`next`](crate::KeyEvents::next) of the
    /// read on which the write is based.
    #[must_use]
    pub fn check_none_from(mut self, selector: Selector, sequence: u64) -> Self {
        self.checks.push(Check::Absent(selector, sequence));
        self
    }

    /// Adds an event. A write needs at least one.
    #[must_use]
    pub fn event(mut self, event: EWriteEvent) -> Self {
        self.events.push(event);
        self
    }

    pub(crate) fn into_command(self) -> Result<Command, ClientError> {
        let conditions = self.checks.into_iter().map(Check::into_condition);
        let conditions = conditions.collect::<Result<Vec<_>, _>>()?;
        Condition::check_all(&conditions)?;
        let events = self.events.into_iter().map(EWriteEvent::into_event);
        let events = events.collect::<Result<_, _>>()?;
        let key = self.key.map(KeyArgument::into_key).transpose()?;
        Ok(Command::EWrite(EWrite::new(self.write_id.map(Into::into), key, conditions, events)))
    }
}

impl Check {
    fn into_condition(self) -> Result<Condition, ClientError> {
        Ok(match self {
            Self::Stream(stream_id, expected) => {
                Condition::Stream { stream_id: StreamId::new(stream_id)?, expected }
            }
            Self::Absent(selector, from) => Condition::Absent { selector, from },
        })
    }
}
