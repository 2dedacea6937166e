//! Replies, independent of the RESP version. A [`Sink`] receives a reply piece by piece, and a [`Value`] holds one as a
//! tree.
//!
//! Reply writers are generic over `S: Sink + ?Sized`. The RESP encoder is a sink that encodes each call in the
//! connection's protocol version, so an event goes from the block cache to the socket without an intermediate tree or
//! copy. [`ValueBuilder`] is a sink that builds a tree, for tests, the simulator and clients.
//!
//! A writer declares the length of each aggregate, and must then write exactly that many values. A map of `n` entries
//! takes `2n` values, each key before its value. The builder asserts this.

use bytes::Bytes;
use uuid::Uuid;

use crate::error_code::ErrorCode;
use crate::field::{EventField, FieldList};
use crate::reply::EventFields;

/// A destination for replies. A writer makes one call per value, and starts each map or array before writing its
/// elements.
pub trait Sink {
    /// Hints that about `bytes` bytes follow, so that the sink can reserve space instead of reallocating.
    fn expect(&mut self, bytes: usize) {
        let _: usize = bytes;
    }

    /// Starts a map of `entries` key-value pairs. RESP2 encodes it as a flat array of `2 * entries` values.
    fn map(&mut self, entries: usize);

    /// Starts an array of `len` values.
    fn array(&mut self, len: usize);

    /// Starts an out-of-band push frame of `len` values. `subscriptions.md` describes its RESP2 form.
    fn push(&mut self, len: usize);

    /// Writes a simple string. The encoder replaces control characters, so `text` may be untrusted.
    fn simple(&mut self, text: &str);

    /// Writes arbitrary bytes as a simple string, replacing control characters and invalid UTF-8.
    fn simple_bytes(&mut self, bytes: &[u8]) {
        self.simple(&String::from_utf8_lossy(bytes));
    }

    /// Writes a simple string that is known to be printable ASCII, such as a key, an id or `OK`. Encoders do not
    /// sanitize it.
    fn word(&mut self, word: &str) {
        self.simple(word);
    }

    /// Writes `bytes` unchanged as a bulk string.
    fn bulk(&mut self, bytes: &[u8]);

    /// Writes an unsigned integer. A value above `i64::MAX` is a bug in the caller: no number in a reply can be that
    /// large.
    fn integer(&mut self, value: u64);

    /// Writes a signed integer.
    fn integer_i64(&mut self, value: i64);

    /// Writes a boolean, which RESP2 encodes as 1 or 0.
    fn boolean(&mut self, value: bool);

    /// Writes null (RESP2: the null bulk string).
    fn null(&mut self);

    /// Writes an error reply. `text` excludes the code, and is sanitized as in [`Sink::simple`].
    fn error(&mut self, code: ErrorCode, text: &str);

    /// Writes a UUID as a simple string, in lower case with hyphens.
    fn uuid(&mut self, id: Uuid) {
        self.word(id.hyphenated().encode_lower(&mut Uuid::encode_buffer()));
    }

    /// Writes an event as a map of all its fields, omitting `tags` if there are none. An encoder may override this to
    /// produce the same output faster.
    fn event_map(&mut self, event: &EventFields<'_>, tags: &[&[u8]]) {
        let is_present = |field: &&EventField| {
            field.is_always_present() || (**field == EventField::Tags && !tags.is_empty())
        };
        let fields = EventField::ALL.iter().filter(is_present);
        self.map(fields.clone().count());
        for &field in fields {
            self.word(field.name());
            event.write_field(field, tags, self);
        }
    }

    /// Writes an event as an array of the values of `fields`. An encoder may override this for speed.
    fn event_row(&mut self, event: &EventFields<'_>, fields: FieldList, tags: &[&[u8]]) {
        self.array(fields.as_slice().len());
        for &field in fields.as_slice() {
            event.write_field(field, tags, self);
        }
    }
}

/// One reply as an owned tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// Simple string.
    Simple(String),
    /// Bulk string.
    Bulk(Bytes),
    /// Number.
    Integer(i64),
    /// Boolean; a RESP2 decoder yields [`Value::Integer`] 0 or 1 in its place.
    Boolean(bool),
    /// The null value.
    Null,
    /// Key-value pairs in the order sent. A RESP2 decoder yields a flat [`Value::Array`] instead.
    Map(Vec<(Value, Value)>),
    /// Array.
    Array(Vec<Value>),
    /// Out-of-band frame; a RESP2 decoder yields an [`Value::Array`] in its place.
    Push(Vec<Value>),
    /// Error reply.
    Error {
        /// The error code.
        code: ErrorCode,
        /// The error message, without the code and the space after it.
        text: String,
    },
}

impl Value {
    /// Collects the one value that `write` puts into the sink it is given.
    ///
    /// # Panics
    ///
    /// If `write` writes no value, more than one, or an incomplete aggregate.
    pub fn collect(write: impl FnOnce(&mut ValueBuilder)) -> Self {
        let mut builder = ValueBuilder::default();
        write(&mut builder);
        let mut values = builder.finish();
        assert_eq!(values.len(), 1, "a reply is exactly one value");
        values.pop().unwrap_or(Self::Null)
    }

    /// Writes the tree into `sink`.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        match self {
            Self::Simple(text) => sink.simple(text),
            Self::Bulk(bytes) => sink.bulk(bytes),
            Self::Integer(value) => sink.integer_i64(*value),
            Self::Boolean(value) => sink.boolean(*value),
            Self::Null => sink.null(),
            Self::Map(entries) => {
                sink.map(entries.len());
                for (key, value) in entries {
                    key.write_to(sink);
                    value.write_to(sink);
                }
            }
            Self::Array(items) => {
                sink.array(items.len());
                items.iter().for_each(|item| item.write_to(sink));
            }
            Self::Push(items) => {
                sink.push(items.len());
                items.iter().for_each(|item| item.write_to(sink));
            }
            Self::Error { code, text } => sink.error(*code, text),
        }
    }
}

/// A [`Sink`] that collects its input as [`Value`]s.
#[derive(Debug, Default)]
pub struct ValueBuilder {
    /// The completed top-level values.
    done: Vec<Value>,
    /// The maps, arrays and push frames that are still missing elements, outermost first.
    open: Vec<OpenContainer>,
}

#[derive(Debug, Clone, Copy)]
enum ContainerKind {
    Map,
    Array,
    Push,
}

#[derive(Debug)]
struct OpenContainer {
    kind: ContainerKind,
    /// The number of elements that the writer declared for this aggregate. It is always greater than `items.len()`,
    /// because an aggregate is closed as soon as it is full.
    len: usize,
    items: Vec<Value>,
}

impl ValueBuilder {
    /// Returns the values that were written.
    ///
    /// # Panics
    ///
    /// Panics if an aggregate has fewer values than it declared.
    pub fn finish(self) -> Vec<Value> {
        assert!(self.open.is_empty(), "an aggregate was announced longer than what was written");
        self.done
    }

    fn open_container(&mut self, kind: ContainerKind, len: usize) {
        if len == 0 {
            self.add(close_container(kind, Vec::new()));
        } else {
            self.open.push(OpenContainer { kind, len, items: Vec::new() });
        }
    }

    fn add(&mut self, value: Value) {
        let mut value = value;
        while let Some(mut open) = self.open.pop() {
            open.items.push(value);
            if open.items.len() < open.len {
                self.open.push(open);
                return;
            }
            value = close_container(open.kind, open.items);
        }
        self.done.push(value);
    }
}

fn close_container(kind: ContainerKind, items: Vec<Value>) -> Value {
    match kind {
        ContainerKind::Array => Value::Array(items),
        ContainerKind::Push => Value::Push(items),
        ContainerKind::Map => {
            let mut entries = Vec::with_capacity(items.len() / 2);
            let mut items = items.into_iter();
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                entries.push((key, value));
            }
            Value::Map(entries)
        }
    }
}

impl Sink for ValueBuilder {
    fn map(&mut self, entries: usize) {
        self.open_container(ContainerKind::Map, entries * 2);
    }

    fn array(&mut self, len: usize) {
        self.open_container(ContainerKind::Array, len);
    }

    fn push(&mut self, len: usize) {
        self.open_container(ContainerKind::Push, len);
    }

    fn simple(&mut self, text: &str) {
        self.add(Value::Simple(text.to_owned()));
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.add(Value::Bulk(Bytes::copy_from_slice(bytes)));
    }

    fn integer(&mut self, value: u64) {
        let value = i64::try_from(value).expect("numbers of replies are below 2^63");
        self.add(Value::Integer(value));
    }

    fn integer_i64(&mut self, value: i64) {
        self.add(Value::Integer(value));
    }

    fn boolean(&mut self, value: bool) {
        self.add(Value::Boolean(value));
    }

    fn null(&mut self) {
        self.add(Value::Null);
    }

    fn error(&mut self, code: ErrorCode, text: &str) {
        self.add(Value::Error { code, text: text.to_owned() });
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<String>().prop_map(Value::Simple),
            any::<Vec<u8>>().prop_map(|bytes| Value::Bulk(bytes.into())),
            any::<i64>().prop_map(Value::Integer),
            any::<bool>().prop_map(Value::Boolean),
            Just(Value::Null),
            any::<String>().prop_map(|text| Value::Error { code: ErrorCode::TryAgain, text }),
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec((inner.clone(), inner.clone()), 0..3).prop_map(Value::Map),
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
                prop::collection::vec(inner, 0..4).prop_map(Value::Push),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_value_round_trips_through_the_builder(value in any_value()) {
            prop_assert_eq!(Value::collect(|sink| value.write_to(sink)), value);
        }
    }

    #[test]
    fn consecutive_replies_are_collected_separately() {
        let mut builder = ValueBuilder::default();
        builder.map(1);
        builder.word("has_more");
        builder.boolean(false);
        builder.array(0);
        builder.uuid(Uuid::nil());
        let map = Value::Map(vec![(Value::Simple("has_more".into()), Value::Boolean(false))]);
        let id = Value::Simple("00000000-0000-0000-0000-000000000000".into());
        assert_eq!(builder.finish(), [map, Value::Array(vec![]), id]);
    }

    #[test]
    #[should_panic(expected = "announced longer")]
    fn finish_panics_on_an_unfinished_aggregate() {
        let mut builder = ValueBuilder::default();
        builder.array(2);
        builder.null();
        builder.finish();
    }
}
