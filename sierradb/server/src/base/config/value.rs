//! Setting values and their origins, and parsers that check a value against its key's type.

use std::fmt;

use crate::base::config::hints::{lookalike_char_hint, with_hint};
use crate::base::config::keys::{Key, ValueKind};

/// A setting's value, validated against its key's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// The value of a `Text`, `Secret` or `Word` key.
    Text(String),
    /// A non-negative integer.
    Number(u64),
    /// A boolean.
    Switch(bool),
    /// A list of strings.
    List(Vec<String>),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Number(number) => write!(f, "{number}"),
            Self::Switch(on) => write!(f, "{on}"),
            Self::List(items) => f.write_str(&items.join(",")),
        }
    }
}

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A configuration file, with the file's name.
    File(String),
    /// A `[[nodes]]` entry in the configuration file, with the entry's index.
    Node(u64),
    /// An environment variable, with the variable's name.
    Environment(String),
    /// A command-line flag, with the flag's name.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("the defaults"),
            Self::File(name) => f.write_str(name),
            Self::Node(index) => write!(f, "[[nodes]] entry {index}"),
            Self::Environment(name) => f.write_str(name),
            Self::Flag(name) => f.write_str(name),
        }
    }
}

/// A value and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The effective value.
    pub value: Value,
    /// The source of the value.
    pub origin: Origin,
}

/// Parses a value from the environment, a flag or a default. The error says what was expected.
pub(crate) fn parse_text(key: &Key, text: &str) -> Result<Value, String> {
    match key.kind {
        ValueKind::Text | ValueKind::Secret => require_non_blank(text),
        ValueKind::Word(words) => {
            parse_keyword(words, text).ok_or_else(|| wrong_type_message(key, text))
        }
        ValueKind::Number { min, max } => {
            let number = text.trim().replace('_', "").parse();
            number.map_err(|_| wrong_type_message(key, text)).and_then(|n| check_range(n, min, max))
        }
        ValueKind::Switch => match text.trim().to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(Value::Switch(true)),
            "false" | "0" | "no" | "off" => Ok(Value::Switch(false)),
            _ => Err(wrong_type_message(key, text)),
        },
        ValueKind::List => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            Ok(Value::List(items.map(str::to_owned).collect()))
        }
    }
}

/// Parses a value from a configuration file. The error says what was expected.
pub(crate) fn parse_json(key: &Key, value: &serde_json::Value) -> Result<Value, String> {
    use serde_json::Value as Json;
    match (key.kind, value) {
        (ValueKind::Text | ValueKind::Secret, Json::String(text)) => require_non_blank(text),
        (ValueKind::Word(_), Json::String(text)) => parse_text(key, text),
        (ValueKind::Number { min, max }, Json::Number(number)) => match number.as_u64() {
            Some(n) => check_range(n, min, max),
            None => {
                Err("expected a whole number, 0 or more, without a decimal point or an exponent"
                    .to_owned())
            }
        },
        (ValueKind::Switch, Json::Bool(on)) => Ok(Value::Switch(*on)),
        (ValueKind::List, Json::Array(items)) => {
            let texts = items.iter().map(|item| item.as_str().map(|it| it.trim().to_owned()));
            let list: Option<Vec<String>> = texts.collect();
            list.map(Value::List).ok_or_else(|| describe_expected(key))
        }
        (ValueKind::List, Json::String(text)) => parse_text(key, text),
        (_, Json::String(_)) => Err(format!("{}, not text in quotes", describe_expected(key))),
        (_, Json::Null) => Err(format!(
            "{}, not null; remove the setting to get its default",
            describe_expected(key)
        )),
        _ => Err(describe_expected(key)),
    }
}

fn describe_expected(key: &Key) -> String {
    let kind = match key.kind {
        ValueKind::Text | ValueKind::Secret => "a string in quotes",
        ValueKind::Word(words) => &words.join(" or "),
        ValueKind::Number { .. } if key.name.contains("bytes") => {
            "a number of bytes without a unit (1 MiB is 1048576)"
        }
        ValueKind::Number { .. } if key.name.ends_with("_ms") => {
            "a number of milliseconds without a unit (1 minute is 60000)"
        }
        ValueKind::Number { .. } => "a number",
        ValueKind::Switch => "true or false",
        ValueKind::List => "a list of strings",
    };
    format!("expected {kind}")
}

fn wrong_type_message(key: &Key, text: &str) -> String {
    with_hint(describe_expected(key), lookalike_char_hint(text.trim()))
}

/// Returns `text` as a value unless it is blank. A blank string usually comes from an unset shell variable. Accepting
/// it could override the password in the configuration file and leave the server open, or silently disable logging.
fn require_non_blank(text: &str) -> Result<Value, String> {
    if text.trim().is_empty() {
        Err("the value is empty; give a value or remove the setting".to_owned())
    } else {
        Ok(Value::Text(text.to_owned()))
    }
}

fn parse_keyword(words: &[&str], text: &str) -> Option<Value> {
    let word = words.iter().find(|word| word.eq_ignore_ascii_case(text.trim()))?;
    Some(Value::Text((*word).to_owned()))
}

fn check_range(number: u64, min: u64, max: u64) -> Result<Value, String> {
    if (min..=max).contains(&number) {
        Ok(Value::Number(number))
    } else if max >= i64::MAX.unsigned_abs() {
        Err(format!("expected at least {min}"))
    } else {
        Err(format!("expected a number between {min} and {max}"))
    }
}
