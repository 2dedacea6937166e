//! Reads the fields of a reply map. A missing field reads as absent or empty.

use sierradb_protocol::Value;

pub(crate) fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(entries) = value else { return None };
    let is_it = |key: &Value| matches!(key, Value::Simple(key) if key == name);
    entries.iter().find(|(key, _)| is_it(key)).map(|(_, value)| value)
}

pub(crate) fn text(value: &Value, name: &str) -> String {
    if let Some(Value::Simple(text)) = field(value, name) { text.clone() } else { String::new() }
}

pub(crate) fn number(value: &Value, name: &str) -> Option<u64> {
    let Some(Value::Integer(number)) = field(value, name) else { return None };
    u64::try_from(*number).ok()
}

pub(crate) fn numbers(value: &Value, name: &str) -> Vec<u64> {
    let number =
        |it: &Value| if let Value::Integer(it) = it { u64::try_from(*it).ok() } else { None };
    field(value, name).map(items).unwrap_or_default().iter().filter_map(number).collect()
}

pub(crate) fn boolean(value: &Value, name: &str) -> Option<bool> {
    if let Some(Value::Boolean(it)) = field(value, name) { Some(*it) } else { None }
}

pub(crate) fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}
