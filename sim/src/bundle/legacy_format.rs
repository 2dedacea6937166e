//! Converts the request log lines of 0.6.0 and earlier, which had fields of their own for a few commands.

use serde_json::{Value as Json, json};

/// Adds `args` or `omitted` to a line that has neither.
///
/// An `EWRITE` gets both, because its write id, tags and conditions are unknown. A scan lacks `REV` and `FIELDS`, which
/// do not affect its outcome.
pub(super) fn upgrade_line(line: &mut Json) {
    if line.get("args").or(line.get("omitted")).is_some() {
        return;
    }
    let args = arguments(line);
    let Some(fields) = line.as_object_mut() else { return };
    let name = fields.get("cmd").cloned().unwrap_or_default();
    // A transaction without a partition had other commands besides its appends.
    let is_partial = name == "EWRITE" || (name == "EXEC" && !fields.contains_key("partition"));
    if args.is_none() || is_partial {
        fields.insert("omitted".to_owned(), "old".into());
    }
    if args.is_some() && name == "EXEC" {
        fields.insert("cmd".to_owned(), "EMAPPEND".into());
    }
    fields.insert("args".to_owned(), args.into());
}

fn arguments(line: &Json) -> Option<Vec<Json>> {
    let key = option_args("PARTITION_KEY", line, "key");
    let one = |name| Some(vec![to_argument(line.get(name)?)?]);
    let parts = match line.get("cmd")?.as_str()? {
        "EAPPEND" => vec![event_args(line, None)?, key],
        "EMAPPEND" | "EXEC" => vec![one("key")?, event_args(line, None)?],
        "EWRITE" => vec![vec!["*".into()], key, event_args(line, Some("EVENT"))?],
        "EGET" => vec![one("id")?],
        "ESCAN" => vec![one("stream")?, range_args(line)?, key],
        "EPSCAN" => vec![one("partition")?, range_args(line)?],
        "ESVER" => vec![one("stream")?, key],
        "EPSEQ" => vec![one("partition")?],
        "PING" if line.get("outcome")? == "ok" => Vec::new(),
        _ => return None,
    };
    Some(parts.concat())
}

fn event_args(line: &Json, keyword: Option<&str>) -> Option<Vec<Json>> {
    let mut words = Vec::new();
    for event in line.get("events")?.as_array()? {
        words.extend(keyword.map(Json::from));
        words.extend([to_argument(event.get("stream")?)?, to_argument(event.get("name")?)?]);
        words.extend(option_args("EVENT_ID", event, "id"));
        words.extend(option_args("EXPECTED_VERSION", event, "expected"));
        words.extend(option_args("TIMESTAMP", event, "timestamp_ms"));
        for name in ["payload", "metadata"] {
            if let Some(len) = event.get(format!("{name}_len")) {
                let hashed = json!({ "len": len, "xxh3": event.get(format!("{name}_xxh3")) });
                words.extend([name.to_uppercase().into(), hashed]);
            }
        }
    }
    Some(words)
}

fn range_args(line: &Json) -> Option<Vec<Json>> {
    let [first, last, count] = line.get("range")?.as_array()?.as_slice() else { return None };
    let last = if last.is_i64() { to_argument(last)? } else { "+".into() };
    Some(vec![to_argument(first)?, last, "COUNT".into(), to_argument(count)?])
}

fn option_args(keyword: &str, object: &Json, name: &str) -> Vec<Json> {
    let value = object.get(name).and_then(to_argument);
    value.map(|value| vec![keyword.into(), value]).unwrap_or_default()
}

fn to_argument(value: &Json) -> Option<Json> {
    match value {
        Json::String(_) => Some(value.clone()),
        Json::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}
