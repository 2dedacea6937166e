//! Decodes the RESP3 replies of a server, for [`RespClient`](crate::RespClient).
//!
//! Each value is decoded once, as soon as its bytes have arrived, so the cost of a reply does not depend on how it is
//! split into reads. Declared lengths reserve little memory, so memory use is proportional to the bytes received.

use bytes::{Buf, BytesMut};
use sierradb_protocol::{ErrorCode, Value};

/// The deepest nesting of maps and arrays. Dropping or printing a value recurses to its depth.
const MAX_DEPTH: usize = 32;

/// The most elements for which a map or an array reserves memory before they have arrived.
const MAX_RESERVED_ITEMS: usize = 32;

/// The free space that the input buffer has for each read.
const READ_BYTES: usize = 64 << 10;

/// Input that is not a reply of a SierraDB server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReply {
    /// A value has a type or an error code that the server never sends.
    #[error("received a reply of an unknown type")]
    UnknownType,
    /// A number, a length or a line ending is invalid.
    #[error("received a malformed reply")]
    Malformed,
    /// Maps and arrays are nested too deeply.
    #[error("the reply is nested too deeply")]
    TooDeep,
    /// The reply exceeds the decoder's size limit.
    #[error("the reply is too large")]
    TooLarge,
}

/// Splits the bytes from a server into replies.
#[derive(Debug)]
pub struct ReplyDecoder {
    input: BytesMut,
    /// The number of bytes at the start of `input` that contain no line feed.
    searched: usize,
    /// The maps and arrays of the current reply that still lack elements, outermost first.
    open: Vec<Aggregate>,
    /// The bytes of the current reply that have been decoded.
    decoded_bytes: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct Aggregate {
    /// The number of elements or map entries that have yet to arrive.
    missing: usize,
    items: Items,
}

#[derive(Debug)]
enum Items {
    Array(Vec<Value>),
    Push(Vec<Value>),
    /// The complete entries, and a key whose value has yet to arrive.
    Map(Vec<(Value, Value)>, Option<Value>),
}

enum Token {
    Value(Value),
    Start(Aggregate),
}

impl ReplyDecoder {
    /// Creates a decoder for replies of at most `max_bytes` each.
    pub fn new(max_bytes: usize) -> Self {
        Self { input: BytesMut::new(), searched: 0, open: Vec::new(), decoded_bytes: 0, max_bytes }
    }

    /// Returns the buffer to which the caller appends received bytes.
    pub fn input(&mut self) -> &mut BytesMut {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        &mut self.input
    }

    /// Returns the next reply, or `None` if more input is needed.
    ///
    /// # Errors
    /// Fails if the input is not a valid reply. Further calls fail too.
    pub fn next_reply(&mut self) -> Result<Option<Value>, InvalidReply> {
        while let Some(token) = self.next_token()? {
            let mut value = match token {
                Token::Value(value) => value,
                Token::Start(empty @ Aggregate { missing: 0, .. }) => empty.into_value(),
                Token::Start(aggregate) => {
                    self.open.push(aggregate);
                    continue;
                }
            };
            loop {
                let Some(parent) = self.open.last_mut() else {
                    self.decoded_bytes = 0;
                    return Ok(Some(value));
                };
                parent.add(value);
                let Some(full) = self.open.pop_if(|it| it.missing == 0) else { break };
                value = full.into_value();
            }
        }
        Ok(None)
    }

    /// Takes the next scalar or the header of the next aggregate from the input. An error takes nothing.
    fn next_token(&mut self) -> Result<Option<Token>, InvalidReply> {
        let allowed = self.max_bytes - self.decoded_bytes;
        let fresh = self.input.iter().take(allowed).skip(self.searched);
        let Some(found) = fresh.copied().position(|byte| byte == b'\n') else {
            self.searched = self.input.len();
            return if self.searched > allowed { Err(InvalidReply::TooLarge) } else { Ok(None) };
        };
        let line_len = self.searched + found + 1;
        let Some([kind, text @ .., b'\r', b'\n']) = self.input.get(..line_len) else {
            return Err(InvalidReply::Malformed);
        };
        let token = match kind {
            b'$' => return self.take_bulk(line_len, parse_number(text)?),
            b'*' | b'>' | b'%' if self.open.len() == MAX_DEPTH => {
                return Err(InvalidReply::TooDeep);
            }
            b'*' | b'>' | b'%' => Token::Start(Aggregate::new(*kind, parse_number(text)?)),
            _ => Token::Value(parse_scalar(*kind, text)?),
        };
        self.input.advance(line_len);
        (self.searched, self.decoded_bytes) = (0, self.decoded_bytes + line_len);
        Ok(Some(token))
    }

    /// Takes a bulk string of `len` bytes, which follow a header of `line_len` bytes.
    fn take_bulk(&mut self, line_len: usize, len: usize) -> Result<Option<Token>, InvalidReply> {
        let total = (line_len + 2).checked_add(len);
        let total = total.filter(|it| *it <= self.max_bytes - self.decoded_bytes);
        let total = total.ok_or(InvalidReply::TooLarge)?;
        match self.input.get(total - 2..total) {
            Some(b"\r\n") => {}
            Some(_) => return Err(InvalidReply::Malformed),
            None => return Ok(None),
        }
        self.input.advance(line_len);
        let content = self.input.split_to(len).freeze();
        self.input.advance(2);
        (self.searched, self.decoded_bytes) = (0, self.decoded_bytes + total);
        Ok(Some(Token::Value(Value::Bulk(content))))
    }
}

impl Aggregate {
    fn new(kind: u8, len: usize) -> Self {
        let reserved = len.min(MAX_RESERVED_ITEMS);
        let items = match kind {
            b'%' => Items::Map(Vec::with_capacity(reserved), None),
            b'>' => Items::Push(Vec::with_capacity(reserved)),
            _ => Items::Array(Vec::with_capacity(reserved)),
        };
        Self { missing: len, items }
    }

    fn add(&mut self, value: Value) {
        match &mut self.items {
            Items::Array(items) | Items::Push(items) => items.push(value),
            Items::Map(entries, pending) => match pending.take() {
                Some(key) => entries.push((key, value)),
                None => return *pending = Some(value),
            },
        }
        self.missing -= 1;
    }

    fn into_value(self) -> Value {
        match self.items {
            Items::Array(items) => Value::Array(items),
            Items::Push(items) => Value::Push(items),
            Items::Map(entries, _) => Value::Map(entries),
        }
    }
}

fn parse_scalar(kind: u8, text: &[u8]) -> Result<Value, InvalidReply> {
    Ok(match (kind, text) {
        (b'+', _) => Value::Simple(to_string(text)),
        (b':', _) => Value::Integer(parse_number(text)?),
        (b'#', b"t") => Value::Boolean(true),
        (b'#', b"f") => Value::Boolean(false),
        (b'_', b"") => Value::Null,
        (b'#' | b'_', _) => return Err(InvalidReply::Malformed),
        (b'-', _) => {
            let line = to_string(text);
            let (code, text) = line.split_once(' ').ok_or(InvalidReply::UnknownType)?;
            let code = ErrorCode::from_word(code).ok_or(InvalidReply::UnknownType)?;
            Value::Error { code, text: text.to_owned() }
        }
        _ => return Err(InvalidReply::UnknownType),
    })
}

/// Converts a line to text. The strict conversion comes first, because it is much faster than the lossy one.
fn to_string(text: &[u8]) -> String {
    str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text).into_owned(), str::to_owned)
}

fn parse_number<T: std::str::FromStr>(text: &[u8]) -> Result<T, InvalidReply> {
    str::from_utf8(text).ok().and_then(|it| it.parse().ok()).ok_or(InvalidReply::Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::resp::{Dialect, Encoder};

    fn any_value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            "[ -~é]{0,20}".prop_map(Value::Simple),
            prop::collection::vec(any::<u8>(), 0..40).prop_map(|it| Value::Bulk(it.into())),
            any::<i64>().prop_map(Value::Integer),
            any::<bool>().prop_map(Value::Boolean),
            Just(Value::Null),
            "[ -~]{0,20}".prop_map(|text| Value::Error { code: ErrorCode::WrongVer, text }),
        ];
        scalar.prop_recursive(4, 60, 40, |item| {
            prop_oneof![
                prop::collection::vec(item.clone(), 0..40).prop_map(Value::Array),
                prop::collection::vec(item.clone(), 0..4).prop_map(Value::Push),
                prop::collection::vec((item.clone(), item), 0..4).prop_map(Value::Map),
            ]
        })
    }

    fn decode(bytes: &[u8], max_bytes: usize) -> Result<Option<Value>, InvalidReply> {
        let mut decoder = ReplyDecoder::new(max_bytes);
        decoder.input().extend_from_slice(bytes);
        decoder.next_reply()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn encoded_replies_are_decoded_however_they_are_split(
            replies in prop::collection::vec(any_value(), 1..4),
            piece in 1..200_usize,
        ) {
            let (mut sent, mut longest) = (BytesMut::new(), 0);
            for reply in &replies {
                let before = sent.len();
                reply.write_to(&mut Encoder::new(&mut sent, Dialect::Resp3));
                longest = longest.max(sent.len() - before);
            }
            let (mut decoder, mut found) = (ReplyDecoder::new(longest), Vec::new());
            for piece in sent.chunks(piece) {
                decoder.input().extend_from_slice(piece);
                found.extend(std::iter::from_fn(|| decoder.next_reply().unwrap()));
            }
            prop_assert_eq!(found, replies);
        }
    }

    #[test]
    fn invalid_replies_are_refused() {
        let deep = "*1\r\n".repeat(MAX_DEPTH + 1);
        for (sent, error) in [
            (",1.5\r\n", InvalidReply::UnknownType),
            ("-NOSUCHCODE text\r\n", InvalidReply::UnknownType),
            ("HTTP/1.1 400 Bad Request\r\n", InvalidReply::UnknownType),
            ("+OK\n", InvalidReply::Malformed),
            ("\r\n", InvalidReply::Malformed),
            (":9223372036854775808\r\n", InvalidReply::Malformed),
            ("*-2\r\n", InvalidReply::Malformed),
            ("$1\r\nab\r\n", InvalidReply::Malformed),
            ("$18446744073709551615\r\n", InvalidReply::TooLarge),
            (&deep, InvalidReply::TooDeep),
        ] {
            assert_eq!(decode(sent.as_bytes(), usize::MAX), Err(error), "{sent:?}");
        }
    }

    #[test]
    fn the_size_limit_covers_the_whole_reply() {
        for sent in ["$5\r\nhello\r\n", "+long line\r\n", "*2\r\n:1\r\n:2\r\n"] {
            assert!(decode(sent.as_bytes(), sent.len()).unwrap().is_some(), "{sent:?}");
            assert_eq!(decode(sent.as_bytes(), sent.len() - 1), Err(InvalidReply::TooLarge));
        }
    }

    #[test]
    fn a_huge_declared_length_only_waits_for_more_input() {
        for sent in ["*9000000000000000000\r\n", "%9000000000000000000\r\n", "$9000000000000\r\n"] {
            assert_eq!(decode(sent.as_bytes(), usize::MAX), Ok(None), "{sent:?}");
        }
    }
}
