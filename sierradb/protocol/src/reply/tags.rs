//! Encoding and decoding of event tags, and the read reply types that include tags.
//!
//! An event map has a `tags` entry only if the event has tags. If a request selects `tags` with `FIELDS`, the value is
//! always an array, which may be empty.

use std::ops::Deref;

use bytes::Bytes;

use crate::cursor::Cursor;
use crate::field::EventField;
use crate::limits::TAGS_MAX;
use crate::reply::event::{BULK_OVERHEAD, Event};
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::gaps::{is_erased, trimmed_count};
use crate::reply::pull::{read_cursor, read_positions};
use crate::value::Value;

/// The maximum RESP size of the key `tags` and its array header.
pub(super) const TAGS_OVERHEAD: usize = 12;

/// An event and its tags.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaggedEvent {
    /// The event.
    pub event: Event,
    /// The event's tags in UTF-8, sorted and without duplicates.
    pub tags: Vec<Bytes>,
    /// Whether `EERASE` has removed the event's payload, metadata and tags.
    pub is_erased: bool,
}

/// The reply to `EREAD`, with tags.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundEvents {
    /// The events, in order within each stream or partition.
    pub events: Vec<TaggedEvent>,
    /// For each stream id or partition, the version or sequence to continue from.
    pub next: Vec<(Bytes, u64)>,
    /// Whether the server stopped before it had examined all events. Always false unless the read has a filter or
    /// selects a partition key.
    pub has_more: bool,
    /// The number of trimmed events that the read skipped.
    pub trimmed: u64,
}

/// The reply to `EALL`, with tags.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundPage {
    /// The cursor to continue from.
    pub cursor: Cursor,
    /// Whether the server stopped before it had examined all events.
    pub has_more: bool,
    /// The number of trimmed events that the read skipped.
    pub trimmed: u64,
    /// The events, in order within each partition.
    pub events: Vec<TaggedEvent>,
}

/// The reply to `ESCAN` or `EPSCAN`, with tags.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaggedBatch {
    /// Whether the requested range has more events after this page.
    pub has_more: bool,
    /// The number of trimmed events that the read skipped.
    pub trimmed: u64,
    /// The events, in the order of the scan.
    pub events: Vec<TaggedEvent>,
}

impl TaggedEvent {
    /// Joins an event and its tags.
    pub fn new(event: Event, tags: Vec<Bytes>) -> Self {
        Self { event, tags, is_erased: false }
    }

    /// Reads an event map.
    ///
    /// # Errors
    ///
    /// Fails if the value is not an event map, or if a field is missing or has the wrong type.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            event: Event::from_fields(&fields)?,
            tags: read_event_tags(&fields)?,
            is_erased: is_erased(&fields)?,
        })
    }
}

impl Deref for TaggedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}

impl FoundEvents {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            events: read_events(&fields)?,
            trimmed: trimmed_count(&fields)?,
            next: read_positions(fields.get("next")?)?,
            has_more: fields.find("has_more").map_or(Ok(false), Value::boolean)?,
        })
    }
}

impl FoundPage {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let has_more = fields.get("has_more")?.boolean()?;
        let (cursor, events) = (read_cursor(&fields)?, read_events(&fields)?);
        Ok(Self { cursor, has_more, events, trimmed: trimmed_count(&fields)? })
    }
}

impl TaggedBatch {
    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let has_more = fields.get("has_more")?.boolean()?;
        Ok(Self { has_more, events: read_events(&fields)?, trimmed: trimmed_count(&fields)? })
    }
}

/// Returns an upper bound for the bytes that `tags` add to an event map.
#[inline]
pub fn tags_len<'t>(tags: impl IntoIterator<Item = &'t [u8]>) -> usize {
    match tags.into_iter().map(|tag| BULK_OVERHEAD + tag.len()).sum() {
        0 => 0,
        len => TAGS_OVERHEAD + len,
    }
}

/// Calls `write` with `tags` as a slice, without allocating. An event has at most [`TAGS_MAX`] tags.
#[inline]
pub(super) fn with_tag_slice<'t>(
    tags: impl IntoIterator<Item = &'t [u8]>,
    write: impl FnOnce(&[&[u8]]),
) {
    let mut tags = tags.into_iter();
    let Some(first) = tags.next() else { return write(&[]) };
    match tags.next() {
        None => write(&[first]),
        Some(second) => with_filled_slice(first, std::iter::once(second).chain(tags), write),
    }
}

/// Collects the tags in an array on the stack and passes them to `write`. It is separate from `with_tag_slice` so that
/// events with at most one tag avoid the cost of that array.
#[inline(never)]
fn with_filled_slice<'t>(
    first: &'t [u8],
    others: impl Iterator<Item = &'t [u8]>,
    write: impl FnOnce(&[&[u8]]),
) {
    let (mut slots, mut len) = ([first; TAGS_MAX], 1);
    for (slot, tag) in slots.iter_mut().skip(1).zip(others) {
        *slot = tag;
        len += 1;
    }
    write(slots.get(..len).unwrap_or_default());
}

pub(super) fn read_event_tags(event: &Fields<'_>) -> Result<Vec<Bytes>, ReplyError> {
    event.find(EventField::Tags.name()).map_or(Ok(Vec::new()), read_tags)
}

pub(super) fn read_tags(value: &Value) -> Result<Vec<Bytes>, ReplyError> {
    value.items()?.iter().map(Value::bytes).collect()
}

fn read_events(fields: &Fields<'_>) -> Result<Vec<TaggedEvent>, ReplyError> {
    fields.get("events")?.items()?.iter().map(TaggedEvent::read).collect()
}

#[cfg(test)]
mod tests;
