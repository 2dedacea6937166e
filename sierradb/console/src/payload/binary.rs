//! Decodes CBOR and MessagePack into a notation like JSON. Byte strings appear as `h'00ff'`, and tags as `1(…)`.

use crate::limits::{MAX_DEPTH, SHOWN_BYTES};

/// Decodes CBOR into JSON-like text. Returns `None` unless the bytes are exactly one value, within the size and depth
/// limits.
pub(super) fn decode_cbor(mut bytes: &[u8]) -> Option<String> {
    (bytes.len() <= SHOWN_BYTES).then_some(())?;
    let value = ciborium::de::from_reader_with_recursion_limit(&mut bytes, MAX_DEPTH).ok()?;
    bytes.is_empty().then(|| format_cbor(&value))
}

/// Decodes MessagePack into JSON-like text. Returns `None` unless the bytes are exactly one value, within the size and
/// depth limits.
pub(super) fn decode_message_pack(mut bytes: &[u8]) -> Option<String> {
    (bytes.len() <= SHOWN_BYTES).then_some(())?;
    // `rmpv` counts each nesting level twice toward its depth limit.
    let value = rmpv::decode::read_value_with_max_depth(&mut bytes, 2 * MAX_DEPTH).ok()?;
    bytes.is_empty().then(|| format_message_pack(&value))
}

fn format_cbor(value: &ciborium::Value) -> String {
    use ciborium::Value;
    match value {
        Value::Integer(number) => i128::from(*number).to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Bytes(bytes) => hex(bytes),
        Value::Text(text) => quoted(text),
        Value::Bool(flag) => flag.to_string(),
        Value::Tag(tag, value) => format!("{tag}({})", format_cbor(value)),
        Value::Array(items) => format_array(items, format_cbor),
        Value::Map(entries) => format_map(entries, format_cbor),
        _ => "null".to_owned(),
    }
}

fn format_message_pack(value: &rmpv::Value) -> String {
    use rmpv::Value;
    match value {
        Value::Nil => "null".to_owned(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Integer(number) => number.to_string(),
        Value::F32(number) => format!("{number:?}"),
        Value::F64(number) => format!("{number:?}"),
        Value::String(text) => text.as_str().map_or_else(|| hex(text.as_bytes()), quoted),
        Value::Binary(bytes) => hex(bytes),
        Value::Ext(kind, bytes) => format!("ext{kind}({})", hex(bytes)),
        Value::Array(items) => format_array(items, format_message_pack),
        Value::Map(entries) => format_map(entries, format_message_pack),
    }
}

fn format_array<T>(items: &[T], show: fn(&T) -> String) -> String {
    format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(","))
}

fn format_map<T>(entries: &[(T, T)], show: fn(&T) -> String) -> String {
    let entries = entries.iter().map(|(key, value)| format!("{}:{}", show(key), show(value)));
    format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

pub(super) fn hex(bytes: &[u8]) -> String {
    format!("h'{}'", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}
