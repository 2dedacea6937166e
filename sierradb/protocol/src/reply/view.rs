//! `EventView`, the borrowed form of an event from which all replies, push frames and JSON are written.

use crate::field::FieldList;
use crate::reply::event::EventFields;
use crate::reply::tags::tags_len;
use crate::value::Sink;

/// A borrowed event with all of its fields. Adding a field to [`EventFields`] would break the public API, so new fields
/// are added here.
#[derive(Debug, Clone, Copy)]
pub struct EventView<'a, T> {
    /// The fields that every event has.
    pub fields: EventFields<'a>,
    /// An iterator over the event's tags. It is lazy, so the tags are decoded only if the reply includes them.
    pub tags: T,
    /// Whether `EERASE` has removed the payload, the metadata and the tags.
    pub is_erased: bool,
}

impl<'a, T: IntoIterator<Item = &'a [u8]>> EventView<'a, T> {
    /// Estimates the number of bytes that [`write`](Self::write) produces. If `row` is `Some`, the estimate is an upper
    /// bound.
    #[inline]
    pub fn encoded_len(self, row: Option<FieldList>) -> usize {
        match row {
            Some(row) => self.fields.row_len(row, self.tags),
            None => self.fields.encoded_len() + tags_len(self.tags),
        }
    }

    /// Writes the event without allocating: as an array of the fields selected by `row`, or as a map if `row` is
    /// `None`.
    #[inline(always)] // a call would copy the whole view
    pub fn write<S: Sink + ?Sized>(self, row: Option<FieldList>, sink: &mut S) {
        let Self { ref fields, tags, is_erased } = self;
        match (row, is_erased) {
            (None, false) => fields.write_tagged(tags, sink),
            (None, true) => fields.write_erased(sink),
            (Some(row), false) => fields.write_row(row, tags, sink),
            (Some(row), true) => fields.write_erased_row(row, sink),
        }
    }
}
