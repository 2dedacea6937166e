//! Helpers that extract values from RESP replies and build expected replies. A missing value is returned as null or
//! empty.

use bytes::Bytes;
use sierradb_protocol::Value;

pub(super) fn ok() -> Value {
    Value::Simple("OK".to_owned())
}

pub(super) fn bulk(bytes: impl AsRef<[u8]>) -> Value {
    Value::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
}

/// Returns the text of a string, or of an error without its code.
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::Simple(text) | Value::Error { text, .. } => text.clone(),
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

pub(crate) fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

pub(crate) fn field<'a>(map: &'a Value, key: &str) -> &'a Value {
    let Value::Map(entries) = map else { return &Value::Null };
    entries.iter().find(|(own, _)| own.text() == Ok(key)).map_or(&Value::Null, |(_, value)| value)
}

pub(crate) fn number(map: &Value, key: &str) -> Option<usize> {
    field(map, key).number().ok()
}

/// Parses the value that follows `prefix` in a reply to `INFO`, up to the next comma.
pub(super) fn info_value<T: std::str::FromStr>(info: &Value, prefix: &str) -> Option<T> {
    text(info).lines().find_map(|line| line.strip_prefix(prefix)?.split(',').next()?.parse().ok())
}
