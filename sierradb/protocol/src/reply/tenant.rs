//! The replies of `ETENANT INFO` and `ETENANT LIST`.

use crate::reply::fields::{Fields, ReplyError, read_each};
use crate::reply::group::write_number;
use crate::value::{Sink, Value};

/// What a tenant has stored. Trimmed events do not count, nor do those that the server has written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantInfo {
    /// The tenant's name.
    pub name: String,
    /// The number of its events, including the erased ones.
    pub events: u64,
    /// The number of its erased events.
    pub erased: u64,
    /// The length of their payloads and metadata.
    pub bytes: u64,
    /// Whether it refuses writes.
    pub is_closed: bool,
}

impl TenantInfo {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(5);
        sink.word("name");
        sink.bulk(self.name.as_bytes());
        write_number(sink, "events", self.events);
        write_number(sink, "erased", self.erased);
        write_number(sink, "bytes", self.bytes);
        sink.word("closed");
        sink.boolean(self.is_closed);
    }

    /// Decodes the reply of `INFO`.
    ///
    /// # Errors
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            name: fields.get("name")?.text()?.to_owned(),
            events: fields.get("events")?.number()?,
            erased: fields.get("erased")?.number()?,
            bytes: fields.get("bytes")?.number()?,
            is_closed: fields.get("closed")?.boolean()?,
        })
    }

    /// Decodes the reply of `LIST`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_all(value: &Value) -> Result<Vec<Self>, ReplyError> {
        read_each(value, Self::read)
    }
}
