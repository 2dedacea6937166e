//! Recognizes input that was exported by other programs, so that `import` errors can explain the problem and how to
//! convert the file.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use sierradb_protocol::id::parse_uuid;
use sierradb_protocol::{Syntax, quote_word};

use crate::cli::tool::import::fields::{Fields, canonical_name, normalize_name};

/// Our field names, each with the names that other programs use for it. Used to suggest corrections.
const FIELD_ALIASES: [(&str, &[&str]); 13] = [
    ("payload", &["data", "body", "value", "content", "eventdata", "state"]),
    ("payload_base64", &["database64"]),
    ("event_name", &["type", "eventtype", "name", "event", "kind", "topic"]),
    (
        "stream_id",
        &[
            "stream",
            "streamname",
            "streamuuid",
            "aggregate",
            "aggregateid",
            "aggregateidentifier",
            "entityid",
            "originatorid",
            "subject",
        ],
    ),
    ("event_id", &["id", "uuid", "messageid", "eventidentifier"]),
    ("timestamp", &["time", "ts", "date", "created", "createdat", "occurredat", "recordedat"]),
    (
        "stream_version",
        &["version", "revision", "eventnumber", "streamrevision", "number", "originatorversion"],
    ),
    ("metadata", &["meta", "headers", "context"]),
    ("metadata_base64", &[]),
    ("partition_key", &["key", "partition"]),
    ("transaction_id", &[]),
    ("tags", &["tag", "labels"]),
    ("erased", &[]),
];

/// Field names that other programs use for either a stream version or a global position, so that no single rename can
/// be suggested.
const COUNTER_FIELDS: [&str; 9] = [
    "seq",
    "seqid",
    "sequence",
    "sequencenumber",
    "position",
    "globalposition",
    "globalindex",
    "notificationid",
    "offset",
];

const EXPORT_HINT: &str = "psql -At -c 'SELECT row_to_json(e) FROM events e ORDER BY ...'";

const CLOUD_EVENTS_HINT: &str = "\
this is a CloudEvent, whose attributes have other names; convert the file with jq -c '[.] | flatten[] | {stream_id: (.subject // \
.source), event_name: .type, timestamp: .time, payload: .data, payload_base64: .data_base64, metadata: del(.data, .data_base64)}'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldFix {
    Rename(&'static str),
    Counter,
    Move,
}

pub(super) fn explain_unknown_field(name: &str) -> String {
    describe_fix(name, suggest_fix(name))
}

/// Tries to recognize why the JSON object `text` is invalid, and returns a message that is more helpful than the JSON
/// parser's error.
pub(super) fn explain_bad_object(text: &str) -> Option<String> {
    if text.contains(r#"\\""#) && serde_json::from_str::<IgnoredAny>(text).is_err() {
        return has_only_doubled_backslashes(text.as_bytes()).then(|| {
            format!("invalid JSON, probably because COPY of PostgreSQL has doubled its backslashes; export with {EXPORT_HINT}")
        });
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
    if fields.keys().any(|name| normalize_name(name) == "specversion") {
        return Some(CLOUD_EVENTS_HINT.to_owned());
    }
    if let Some((name, value)) = fields.first_key_value()
        && fields.len() == 1
        && canonical_name(name).is_none()
        && value.get().starts_with(['{', '['])
    {
        return Some(format!(
            "the events seem to be wrapped in the field '{name}'; unwrap them with jq -c {}",
            quote_word(format!(".{}", serde_json::Value::from(name.as_str())), Syntax::Shell)
        ));
    }
    let mut taken: Vec<_> = fields.keys().filter_map(|name| canonical_name(name)).collect();
    let mut unknown = Vec::new();
    for (name, value) in fields.iter().filter(|(name, _)| canonical_name(name).is_none()) {
        let remedy = match suggest_fix(name) {
            FieldFix::Rename(field)
                if taken.contains(&field) || !is_valid_for_field(field, value.get()) =>
            {
                FieldFix::Move
            }
            remedy => remedy,
        };
        if let FieldFix::Rename(field) = remedy {
            taken.push(field);
        }
        unknown.push((name.as_str(), remedy));
    }
    match unknown.as_slice() {
        [] => None,
        [(name, remedy)] => Some(describe_fix(name, *remedy)),
        _ => Some(describe_fixes(&unknown)),
    }
}

/// Explains a syntax error at a word or character that other languages allow, but JSON does not.
pub(super) fn explain_bad_token(text: &str, error: &serde_json::Error) -> Option<String> {
    let line = text.split('\n').nth(error.line().checked_sub(1)?).filter(|_| error.is_syntax())?;
    let before = line.get(..error.column().checked_sub(1)?)?;
    let before = before.trim_end_matches(|it: char| it.is_ascii_alphabetic() || "+-".contains(it));
    let rest = line.get(before.len()..)?;
    let word = rest.split([',', '}', ']', ' ', '\r']).next()?;
    let (found, remedy) = match word.trim_start_matches(['+', '-']).to_ascii_lowercase().as_str() {
        "nan" | "inf" | "infinity" => (
            word,
            "write it as null or as a string. To store the text as it is, give the whole payload as a string",
        ),
        "none" | "undefined" => (word, "write null"),
        _ if matches!(word, "True" | "False" | "TRUE" | "FALSE" | "NULL") => {
            (word, "write it in lower case")
        }
        _ => match rest.chars().next()? {
            '\'' | '‘' | '’' | '“' | '”' | '„' => {
                ("a single or curly quote", "use straight double quotes")
            }
            '\u{A0}' | '\u{202F}' => ("a no-break space", "replace it with an ordinary space"),
            _ => return None,
        },
    };
    let place = if error.line() > 1 {
        format!("on line {}", error.line())
    } else {
        format!("at byte {}", before.len() + 1)
    };
    Some(format!("{found} is not valid JSON ({place} of the object); {remedy}"))
}

pub(super) fn explain_bad_base64(text: &str) -> String {
    match text.chars().find(|it| !it.is_ascii_alphanumeric() && !"+/=\r\n".contains(*it)) {
        Some('-' | '_') => {
            "if it has the alphabet for URLs, replace - with + and _ with /".to_owned()
        }
        Some('\\') => format!(
            "it contains a backslash. From PostgreSQL, select encode(data, 'base64'), and export with {EXPORT_HINT}"
        ),
        Some(other) => format!("it contains {other:?}; text belongs in the field without _base64"),
        None => {
            "it is cut short, or is not padded with = to a multiple of four characters".to_owned()
        }
    }
}

/// Returns a hint for input that is not a JSON object, guessing the cause from its first characters, `start`.
pub(super) fn explain_non_object(start: &str) -> String {
    if ["#", "//", "/*", "```"].iter().any(|mark| start.starts_with(mark)) {
        return "JSON has no comments or Markdown fences, so delete this line".to_owned();
    }
    let cause = if start.starts_with("\"{") {
        "the JSON is quoted, as in CSV"
    } else if start.starts_with(r"\n") {
        "the line breaks are escaped, as by COPY"
    } else {
        "the input must be JSON, not CSV, SQL or a table with a header"
    };
    format!("{cause}. From PostgreSQL, export with {EXPORT_HINT}")
}

/// Fails if the payload is a `bytea` value that PostgreSQL has exported as hexadecimal text.
pub(super) fn reject_bytea(fields: &Fields<'_>, payload: &[u8]) -> Result<(), String> {
    let digits = payload.strip_prefix(br"\x").or_else(|| payload.strip_prefix(br"\\x"));
    let is_bytea = digits.is_some_and(|it| !it.is_empty() && it.iter().all(u8::is_ascii_hexdigit));
    if is_bytea && fields.get("payload").is_some() {
        return Err(
            "the payload looks like a bytea value of PostgreSQL; export encode(data, 'base64') as payload_base64. If this \
             hexadecimal text is meant, give it as payload_base64"
                .to_owned(),
        );
    }
    Ok(())
}

/// Fails if the line is valid JSON, but a PostgreSQL export has probably doubled its backslashes.
pub(super) fn reject_doubled_escapes(text: &[u8]) -> Result<(), String> {
    let is_escape = |it: &[u8]| matches!(it, [b'\\', b'\\', b'n' | b'r' | b't' | b'u']);
    if text.contains(&b'\\') && text.windows(3).any(is_escape) && has_only_doubled_backslashes(text)
    {
        return Err(format!(
            r"all backslashes are doubled, as by COPY of PostgreSQL; export with {EXPORT_HINT}. If they are meant, as in paths of Windows, replace each \\ with \u005c"
        ));
    }
    Ok(())
}

fn has_only_doubled_backslashes(text: &[u8]) -> bool {
    text.split(|byte| *byte != b'\\').all(|run| run.len().is_multiple_of(2))
}

fn suggest_fix(name: &str) -> FieldFix {
    let letters = normalize_name(name);
    if COUNTER_FIELDS.contains(&letters.as_str()) {
        return FieldFix::Counter;
    }
    let other = FIELD_ALIASES.iter().find(|(_, others)| others.contains(&letters.as_str()));
    let nearest = || {
        let distance = |field| strsim::damerau_levenshtein(&self::normalize_name(field), &letters);
        let nearest = FIELD_ALIASES.iter().map(|(field, _)| (distance(field), *field)).min()?;
        (nearest.0 * 4 <= nearest.1.len()).then_some(nearest.1)
    };
    other.map(|(field, _)| *field).or_else(nearest).map_or(FieldFix::Move, FieldFix::Rename)
}

/// Returns false if `field` requires a UUID and `json` is not one.
fn is_valid_for_field(field: &str, json: &str) -> bool {
    !matches!(field, "event_id" | "partition_key" | "transaction_id")
        || parse_uuid(json.trim_matches('"').as_bytes()).is_some()
}

fn describe_fix(name: &str, remedy: FieldFix) -> String {
    let hint = match remedy {
        FieldFix::Rename(field) => format!("did you mean {field}?"),
        FieldFix::Counter => counter_hint("it"),
        FieldFix::Move => "application data goes into payload or metadata".to_owned(),
    };
    format!("unknown field '{name}': {hint}")
}

fn describe_fixes(unknown: &[(&str, FieldFix)]) -> String {
    let (mut renamed, mut counters, mut moved) = (Vec::new(), Vec::new(), Vec::new());
    for (name, remedy) in unknown {
        match remedy {
            FieldFix::Rename(field) => renamed.push(format!("'{name}' to {field}")),
            FieldFix::Counter => counters.push(format!("'{name}'")),
            FieldFix::Move => moved.push(format!("'{name}'")),
        }
    }
    let steps = [
        (!renamed.is_empty()).then(|| format!("rename {}", renamed.join(", "))),
        (!moved.is_empty()).then(|| format!("move {} into payload or metadata", moved.join(", "))),
        (!counters.is_empty()).then(|| counter_hint(&counters.join(" or "))),
    ];
    format!("unknown fields: {}", Vec::from_iter(steps.into_iter().flatten()).join("; "))
}

fn counter_hint(names: &str) -> String {
    format!(
        "if {names} counts all events, sort the file by it and leave it out, and if it counts those of a stream, it is \
         stream_version"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_name_alias_table_has_only_normalized_aliases_and_valid_target_fields() {
        for (field, others) in FIELD_ALIASES {
            assert_eq!(canonical_name(field), Some(field));
            assert!(others.iter().all(|other| normalize_name(other) == *other), "{others:?}");
        }
    }
}
