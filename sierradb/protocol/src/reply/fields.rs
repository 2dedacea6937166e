//! Typed accessors for the maps, numbers and strings of a reply, in both their RESP2 and RESP3 forms.

use bytes::Bytes;
use uuid::Uuid;

use crate::error_code::ErrorCode;
use crate::value::Value;

/// An error from decoding a reply as the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum ReplyError {
    /// The server refused the request.
    #[error("{code} {text}")]
    Refused { code: ErrorCode, text: String },
    #[error("expected {expected}, found {found}")]
    Unexpected { expected: &'static str, found: String },
    #[error("the field {name} is missing")]
    Missing { name: &'static str },
}

/// The entries of a map: pairs in RESP3, a flat array in RESP2.
#[derive(Debug)]
pub struct Fields<'a>(Vec<(&'a str, &'a Value)>);

impl<'a> Fields<'a> {
    /// Collects the entries of the map `value`.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error reply, is not a map, or has a key that is not a string.
    pub fn of(value: &'a Value) -> Result<Self, ReplyError> {
        let mut fields = Vec::new();
        match value {
            Value::Map(entries) => {
                fields.reserve_exact(entries.len());
                for (key, value) in entries {
                    fields.push((key.text()?, value));
                }
            }
            Value::Array(items) if items.len().is_multiple_of(2) => {
                fields.reserve_exact(items.len() / 2);
                for [key, value] in items.as_chunks().0 {
                    fields.push((key.text()?, value));
                }
            }
            other => return Err(other.unexpected("a map")),
        }
        Ok(Self(fields))
    }

    /// Returns the map's keys in the order that the server sent them.
    pub fn keys(&self) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|(key, _)| *key)
    }

    /// Returns the value of a required key.
    ///
    /// # Errors
    ///
    /// Fails if the key is missing.
    pub fn get(&self, name: &'static str) -> Result<&'a Value, ReplyError> {
        self.find(name).ok_or(ReplyError::Missing { name })
    }

    /// Returns a count that the server omits if it is 0.
    ///
    /// # Errors
    ///
    /// Fails if the entry is not a number.
    pub fn count(&self, name: &str) -> Result<u64, ReplyError> {
        self.find(name).map_or(Ok(0), Value::number)
    }

    pub(crate) fn find(&self, name: &str) -> Option<&'a Value> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }
}

impl Value {
    /// Returns the decoding error for a value that is not of the `expected` type. If the value is an error reply, the
    /// result carries that reply's code and message instead.
    pub fn unexpected(&self, expected: &'static str) -> ReplyError {
        match self {
            Self::Error { code, text } => ReplyError::Refused { code: *code, text: text.clone() },
            other => ReplyError::Unexpected { expected, found: other.kind().to_owned() },
        }
    }

    /// Returns the text of a simple or bulk string.
    ///
    /// # Errors
    ///
    /// Fails if the value is not a string or not valid UTF-8.
    pub fn text(&self) -> Result<&str, ReplyError> {
        match self {
            Self::Simple(text) => Ok(text),
            Self::Bulk(bytes) => {
                std::str::from_utf8(bytes).map_err(|_invalid| self.unexpected("UTF-8"))
            }
            other => Err(other.unexpected("a string")),
        }
    }

    /// Returns the bytes of a simple or bulk string.
    ///
    /// # Errors
    ///
    /// Fails if the value is not a string.
    pub fn bytes(&self) -> Result<Bytes, ReplyError> {
        match self {
            Self::Simple(text) => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Bulk(bytes) => Ok(bytes.clone()),
            other => Err(other.unexpected("a string")),
        }
    }

    /// Converts an integer value to `N`.
    ///
    /// # Errors
    ///
    /// Fails if the value is not an integer or does not fit in `N`.
    pub fn number<N: TryFrom<i64>>(&self) -> Result<N, ReplyError> {
        let expected = "a number in range";
        match self {
            Self::Integer(value) => N::try_from(*value).map_err(|_range| self.unexpected(expected)),
            other => Err(other.unexpected(expected)),
        }
    }

    /// Converts a RESP3 boolean, or the integer 0 or 1, to `bool`.
    ///
    /// # Errors
    ///
    /// Fails for any other value.
    pub fn boolean(&self) -> Result<bool, ReplyError> {
        match self {
            Self::Boolean(value) => Ok(*value),
            Self::Integer(0) => Ok(false),
            Self::Integer(1) => Ok(true),
            other => Err(other.unexpected("a boolean")),
        }
    }

    /// Parses a string value as a UUID.
    ///
    /// # Errors
    ///
    /// Fails if the value is not a string that holds a UUID.
    pub fn uuid(&self) -> Result<Uuid, ReplyError> {
        Uuid::try_parse(self.text()?).map_err(|_invalid| self.unexpected("a UUID"))
    }

    /// Returns the items of an array or push.
    ///
    /// # Errors
    ///
    /// Fails for any other type of value.
    pub fn items(&self) -> Result<&[Self], ReplyError> {
        match self {
            Self::Array(items) | Self::Push(items) => Ok(items),
            other => Err(other.unexpected("an array")),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Simple(_) => "a simple string",
            Self::Bulk(_) => "a bulk string",
            Self::Integer(_) => "a number",
            Self::Boolean(_) => "a boolean",
            Self::Null => "nothing",
            Self::Map(_) => "a map",
            Self::Array(_) => "an array",
            Self::Push(_) => "a push",
            Self::Error { .. } => "an error",
        }
    }
}

/// Decodes each element of an array with `read`.
///
/// # Errors
///
/// Fails if `value` is not an array, or if `read` fails.
pub fn read_each<T>(
    value: &Value,
    read: impl Fn(&Value) -> Result<T, ReplyError>,
) -> Result<Vec<T>, ReplyError> {
    value.items()?.iter().map(read).collect()
}

#[cfg(test)]
pub(crate) fn to_resp2(value: Value) -> Value {
    match value {
        Value::Map(entries) => {
            let flat =
                entries.into_iter().flat_map(|(key, value)| [to_resp2(key), to_resp2(value)]);
            Value::Array(flat.collect())
        }
        Value::Array(items) | Value::Push(items) => {
            Value::Array(items.into_iter().map(to_resp2).collect())
        }
        Value::Boolean(value) => Value::Integer(i64::from(value)),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accessors_on_an_error_reply_fail_with_its_code_and_message() {
        let refused = Value::Error { code: ErrorCode::TryAgain, text: "later".into() };
        let expected = ReplyError::Refused { code: ErrorCode::TryAgain, text: "later".into() };
        assert_eq!(Fields::of(&refused).unwrap_err(), expected);
        assert_eq!(refused.text().unwrap_err(), expected);
        assert_eq!(refused.number::<u64>().unwrap_err().to_string(), "TRYAGAIN later");
    }

    #[test]
    fn decoding_errors_name_the_expected_type_or_missing_field() {
        let error = |value: Value| value.number::<u16>().unwrap_err().to_string();
        assert_eq!(error(Value::Integer(-1)), "expected a number in range, found a number");
        assert_eq!(error(Value::Null), "expected a number in range, found nothing");
        let odd = Value::Array(vec![Value::Null]);
        assert_eq!(Fields::of(&odd).unwrap_err().to_string(), "expected a map, found an array");
        let empty = Value::Map(vec![]);
        let missing = Fields::of(&empty).unwrap().get("x").unwrap_err();
        assert_eq!(missing, ReplyError::Missing { name: "x" });
    }
}
