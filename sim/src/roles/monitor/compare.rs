//! Converts replies to JSON, so that a check can state a whole expected reply in one expression, and compares them.

use std::fmt::Debug;

use serde_json::{Value as Json, json};
use sierradb_protocol::Value;

pub(super) use crate::roles::pick;
use crate::violation::{CheckResult, Violation, require};

const CHECKER: &str = "monitor";

pub(super) fn violation(code: &str, detail: impl Into<String>) -> Violation {
    Violation::new(CHECKER, code, detail)
}

pub(super) fn ensure(holds: bool, code: &str, detail: impl FnOnce() -> String) -> CheckResult {
    require(holds, CHECKER, code, detail)
}

pub(super) fn ensure_eq<T: PartialEq + Debug>(
    code: &str,
    what: &str,
    found: T,
    expected: T,
) -> CheckResult {
    ensure(found == expected, code, || format!("{what} is {found:?}; expected {expected:?}"))
}

/// Converts a RESP reply to JSON. An error becomes `{"error": "<CODE> <text>"}`.
pub(super) fn to_json(value: &Value) -> Json {
    match value {
        Value::Simple(text) => json!(text),
        Value::Bulk(bytes) => json!(String::from_utf8_lossy(bytes)),
        Value::Integer(number) => json!(number),
        Value::Boolean(is_true) => json!(is_true),
        Value::Null => Json::Null,
        Value::Array(items) | Value::Push(items) => items.iter().map(to_json).collect(),
        Value::Map(entries) => {
            let entry = |(key, value): &(Value, Value)| match to_json(key) {
                Json::String(name) => (name, to_json(value)),
                other => (other.to_string(), to_json(value)),
            };
            Json::Object(entries.iter().map(entry).collect())
        }
        Value::Error { code, text } => json!({ "error": format!("{code} {text}") }),
    }
}

pub(super) fn error_code(reply: &Json) -> Option<&str> {
    reply.get("error")?.as_str()?.split(' ').next()
}

/// Returns the field `name` of a JSON object, or null if it is missing.
pub(super) fn field<'a>(object: &'a Json, name: &str) -> &'a Json {
    object.get(name).unwrap_or(&Json::Null)
}

/// Returns the numeric field `name`. If it is missing, returns `u64::MAX`, so that comparison with the expected value
/// fails.
pub(super) fn number(object: &Json, name: &str) -> u64 {
    field(object, name).as_u64().unwrap_or(u64::MAX)
}

/// Returns `value` as a string, or `""` if it is not a string.
pub(super) fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a JSON array, or an empty slice for any other value.
pub(super) fn items(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Checks that every field of `expected` has the same value in `found`.
pub(super) fn ensure_fields(code: &str, found: &Json, expected: &Json) -> CheckResult {
    let mut fields = expected.as_object().into_iter().flatten();
    let has_all = fields.all(|(name, value)| field(found, name) == value);
    ensure(has_all, code, || format!("expected {expected} in {found}"))
}
