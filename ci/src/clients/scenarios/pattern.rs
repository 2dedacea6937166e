//! Compares a reply with the pattern that a step expects.

use crate::error::Failure;
use serde_json::Value;

/// Fails at the first difference. `path` names `found` in the message.
pub(super) fn check(path: &str, pattern: &Value, found: &Value) -> Result<(), Failure> {
    let matches = match (pattern, found) {
        (Value::String(any), _) if any == "$any" => !found.is_null(),
        (Value::Number(_), Value::Number(_)) => pattern.as_f64() == found.as_f64(),
        (Value::Object(bounds), Value::Number(_)) if !bounds.is_empty() => {
            bounds.iter().all(|(name, bound)| match name.as_str() {
                "at_least" => found.as_f64() >= bound.as_f64(),
                "at_most" => found.as_f64() <= bound.as_f64(),
                _ => false,
            })
        }
        (Value::Object(_), Value::String(text)) => {
            pattern["contains"].as_str().is_some_and(|it| text.contains(it))
        }
        (Value::Object(fields), Value::Object(_) | Value::Array(_)) if !fields.is_empty() => {
            return fields.iter().try_for_each(|(name, it)| {
                check(&format!("{path}/{name}"), it, &field(found, name))
            });
        }
        (Value::Array(patterns), Value::Array(items)) if patterns.len() == items.len() => {
            let mut pairs = patterns.iter().zip(items).enumerate();
            return pairs
                .try_for_each(|(index, (it, item))| check(&format!("{path}/{index}"), it, item));
        }
        _ => pattern == found,
    };
    if matches {
        return Ok(());
    }
    let (found, pattern) = (found.to_string(), pattern.to_string());
    Err(Failure::Mismatch(format!("{path} is {found:.500}, not {pattern:.500}")))
}

/// Returns a field of an object, or the length, an item or a column of a list. A missing one is null. A name such as
/// `stream=a` selects the items of a list that have this text in that field.
pub(super) fn field(value: &Value, name: &str) -> Value {
    if let (Value::Array(items), Some((name, text))) = (value, name.split_once('=')) {
        return items.iter().filter(|it| it[name] == text).cloned().collect();
    }
    match (value, name.parse::<usize>()) {
        (Value::Array(items), _) if name == "length" => items.len().into(),
        (Value::Array(items), Ok(index)) => items.get(index).cloned().unwrap_or_default(),
        (Value::Array(items), Err(_)) => items.iter().map(|it| field(it, name)).collect(),
        _ => value.get(name).cloned().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_kind_of_pattern_accepts_and_refuses() {
        for [pattern, good, bad] in [
            [json!("$any"), json!(0), json!(null)],
            [json!(1), json!(1.0), json!("1")],
            [json!({"at_least": 2}), json!(2), json!(1)],
            [json!({"at_least": 1, "at_most": 2}), json!(2), json!(3)],
            [json!({"contains": "b"}), json!("abc"), json!("ac")],
            [json!({"a=x": {"length": 1}}), json!([{"a": "x"}, {"a": "y"}]), json!([{"a": "y"}])],
            [json!({}), json!({}), json!({"a": 1})],
            [json!({"a": null}), json!({"b": 1}), json!(null)],
            [json!([1]), json!([1]), json!([1, 1])],
            [json!({"length": 1}), json!([7]), json!([])],
            [json!({"1": 7}), json!([0, 7]), json!([7])],
            [json!({"a": [1]}), json!([{"a": 1}]), json!([{"a": 2}])],
        ] {
            check("", &pattern, &good).unwrap();
            check("", &pattern, &bad).unwrap_err();
        }
    }
}
