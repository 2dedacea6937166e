//! Optimized encoding of events, as maps or as arrays of selected fields. Events make up most of a server's output.
//!
//! The output is identical to that of the default methods of [`Sink`]. There are three optimizations:
//!
//! - The fixed text between two values of a map is one constant.
//! - Space in the staging buffer is reserved once for all values of a map that have a bounded length.
//! - The encoder caches the text of the last partition key, which all events of a stream share.

use sierradb_protocol::reply::EventFields;
use sierradb_protocol::{EventField, FieldList, Sink};
use uuid::Uuid;

use super::{Encoder, STAGE_BYTES, UUID_LINE, format_uuid_line, to_u64};
use crate::resp::decimal;

/// The maximum length of an encoded integer: 19 digits plus CRLF.
const DIGITS_MAX_BYTES: usize = 21;

/// The maximum length of an event map up to the value of `stream_id`: the fixed text, three UUIDs and four integers.
const MAP_START_MAX_BYTES: usize = 130 + 3 * UUID_LINE.len() + 4 * DIGITS_MAX_BYTES;

#[derive(Debug, Clone, Copy)]
pub(super) struct EncodedKey {
    key: Uuid,
    line: [u8; UUID_LINE.len()],
}

impl EncodedKey {
    pub(super) const NIL: Self = Self { key: Uuid::nil(), line: UUID_LINE };

    /// Caches the encoding of `key`, unless it is already cached.
    #[inline]
    fn set(&mut self, key: Uuid) {
        if self.key != key {
            self.key = key;
            format_uuid_line(key, &mut self.line);
        }
    }
}

impl Encoder<'_> {
    pub(super) fn put_event_map(&mut self, event: &EventFields<'_>, tags: &[&[u8]]) {
        let start = match (self.is_resp3(), tags.is_empty()) {
            (true, true) => b"%11\r\n+event_id\r\n",
            (true, false) => b"%12\r\n+event_id\r\n",
            (false, true) => b"*22\r\n+event_id\r\n",
            (false, false) => b"*24\r\n+event_id\r\n",
        };
        self.last_key.set(event.partition_key);
        if self.staged_len + MAP_START_MAX_BYTES > STAGE_BYTES {
            self.flush();
        }
        let mut room = WriteCursor(self.staged.get_mut(self.staged_len..).unwrap_or_default());
        room.put(start);
        room.put_uuid(event.event_id);
        room.put(b"+partition_key\r\n");
        room.put(&self.last_key.line);
        room.put(b"+partition_id\r\n:");
        room.put_digits(u64::from(event.partition_id.get()));
        room.put(b"+transaction_id\r\n");
        room.put_uuid(event.transaction_id);
        room.put(b"+partition_sequence\r\n:");
        room.put_digits(event.partition_sequence);
        room.put(b"+stream_version\r\n:");
        room.put_digits(event.stream_version);
        room.put(b"+timestamp\r\n:");
        room.put_digits(event.timestamp_ms);
        room.put(b"+stream_id\r\n");
        self.staged_len = STAGE_BYTES - room.0.len();

        self.put_bulk(event.stream_id, b"\r\n+event_name\r\n");
        self.put_bulk(event.event_name, b"\r\n+metadata\r\n");
        self.put_bulk(event.metadata, b"\r\n+payload\r\n");
        self.put_bulk(event.payload, b"\r\n");
        if !tags.is_empty() {
            self.put_tags_entry(tags);
        }
    }

    #[inline(never)]
    fn put_tags_entry(&mut self, tags: &[&[u8]]) {
        self.put(b"+tags\r\n");
        self.array(tags.len());
        tags.iter().for_each(|tag| self.put_bulk(tag, b"\r\n"));
    }

    pub(super) fn put_event_row(
        &mut self,
        event: &EventFields<'_>,
        fields: FieldList,
        tags: &[&[u8]],
    ) {
        let fields = fields.as_slice();
        self.array(fields.len());
        for &field in fields {
            if field == EventField::PartitionKey {
                self.last_key.set(event.partition_key);
                let line = self.last_key.line;
                self.put(&line);
            } else {
                event.write_field(field, tags, self);
            }
        }
    }

    /// Writes `bytes` as a bulk string. `end` contains the terminating CRLF, followed by any constant text that comes
    /// next, such as the next map key.
    #[inline(always)]
    fn put_bulk(&mut self, bytes: &[u8], end: &[u8]) {
        self.put_number(b'$', to_u64(bytes.len()));
        self.put(bytes);
        self.put(end);
    }
}

/// A write cursor over the free part of the staging buffer. The caller must ensure that everything written fits.
struct WriteCursor<'a>(&'a mut [u8]);

impl<'a> WriteCursor<'a> {
    /// Advances the cursor by `len` bytes, and returns those bytes for the caller to fill.
    #[inline(always)]
    fn advance(&mut self, len: usize) -> &'a mut [u8] {
        let (used, rest) = std::mem::take(&mut self.0).split_at_mut(len);
        self.0 = rest;
        used
    }

    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.advance(bytes.len()).copy_from_slice(bytes);
    }

    #[inline(always)]
    fn put_uuid(&mut self, id: Uuid) {
        let line = self.advance(UUID_LINE.len()).first_chunk_mut();
        format_uuid_line(id, line.expect("the slice has the length of the line"));
    }

    /// Writes the digits of an integer, CR and LF.
    #[inline(always)]
    fn put_digits(&mut self, value: u64) {
        let place = self.0.first_chunk_mut::<{ decimal::LINE_BYTES }>();
        let len = match place.and_then(|place| decimal::write_line(value, place)) {
            Some(len) => len,
            None => write_long_integer(value, self.0),
        };
        self.advance(len);
    }
}

/// Writes an integer that is too long for [`decimal::write_line`], and returns the number of bytes.
#[cold]
fn write_long_integer(value: u64, place: &mut [u8]) -> usize {
    assert!(i64::try_from(value).is_ok(), "{value} is beyond what a reply can carry");
    let mut buffer = core::fmt::NumBuffer::new();
    let digits = value.format_into(&mut buffer).as_bytes();
    let mut room = WriteCursor(place);
    room.put(digits);
    room.put(b"\r\n");
    digits.len() + 2
}
