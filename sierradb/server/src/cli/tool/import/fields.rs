//! Reads the fields of a JSON event. Names match regardless of case and separators, and values are kept verbatim.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::cli::tool::dump::{
    AFTER_FIELD, END_FIELD, KEY_RULE_FIELD, NUMBER_FIELD, TRIMMED_FROM_FIELD,
};
use crate::cli::tool::import::format_hints;

/// The accepted field names: exactly those in `dump` output and pub/sub messages.
const NAMES: [&str; 24] = [
    "event_id",
    "partition_key",
    "partition_id",
    "transaction_id",
    "partition_sequence",
    "stream_version",
    "timestamp",
    "stream_id",
    "event_name",
    "metadata",
    "metadata_base64",
    "payload",
    "payload_base64",
    "tags",
    "erased",
    "subscription_id",
    "cursor",
    "ordered",
    "trimmed_before",
    TRIMMED_FROM_FIELD,
    AFTER_FIELD,
    NUMBER_FIELD,
    END_FIELD,
    KEY_RULE_FIELD,
];

/// The fields of one JSON object, without its null fields.
pub(super) struct Fields<'a>(Vec<(&'static str, &'a RawValue)>);

impl<'a> Fields<'a> {
    /// Returns the raw JSON text of a field's value.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(it, _)| *it == name).map(|(_, value)| value.get())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(name, _)| *name)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::<(&'static str, &RawValue)>::with_capacity(NAMES.len());
        while let Some((FieldName(name), value)) = map.next_entry::<_, &RawValue>()? {
            if fields.iter().any(|(it, _)| *it == name) {
                return Err(A::Error::custom(format!("duplicate field {name}")));
            }
            fields.push((name, value));
        }
        fields.retain(|(_, value)| value.get() != "null");
        Ok(Fields(fields))
    }
}

/// A known field name, matched regardless of case and word separators.
struct FieldName(&'static str);

impl<'de> Deserialize<'de> for FieldName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = FieldName;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<FieldName, E> {
        // Reject unknown fields. Ignoring a misspelled field would silently drop its data.
        canonical_name(name)
            .map(FieldName)
            .ok_or_else(|| E::custom(format_hints::explain_unknown_field(name)))
    }
}

/// Returns the canonical field name that matches `name`, ignoring case and separators.
pub(super) fn canonical_name(name: &str) -> Option<&'static str> {
    NAMES.into_iter().find(|known| *known == name).or_else(|| {
        let letters = normalize_name(name);
        NAMES.into_iter().find(|known| letters == self::normalize_name(known))
    })
}

/// The letters and digits of a name, in lower case.
pub(super) fn normalize_name(name: &str) -> String {
    let letters = name.chars().filter(|it| it.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<(&'static str, &str)>, String> {
        let fields = serde_json::from_str::<Fields<'_>>(text).map_err(|error| error.to_string())?;
        Ok(fields.0.iter().map(|(name, value)| (*name, value.get())).collect())
    }

    #[test]
    fn names_ignore_case_and_separators_and_values_stay_verbatim() {
        let text =
            r#"{"streamId":"s","Event-Name":"E","PAYLOAD":{"b":1.10, "a":[]},"metadata":null}"#;
        let expected =
            [("stream_id", "\"s\""), ("event_name", "\"E\""), ("payload", r#"{"b":1.10, "a":[]}"#)];
        assert_eq!(names(text).as_deref(), Ok(&expected[..]));
    }

    #[test]
    fn unknown_and_repeated_fields_are_refused() {
        for (field, hint) in [
            ("data", "did you mean payload?"),
            ("eventType", "did you mean event_name?"),
            ("paylod", "did you mean payload?"),
            ("tenant", "goes into payload or metadata"),
        ] {
            let refused = names(&format!(r#"{{"{field}":1}}"#)).unwrap_err();
            assert!(refused.contains(&format!("unknown field '{field}'")), "{refused}");
            assert!(refused.contains(hint), "{refused}");
        }
        assert!(
            names(r#"{"payload":1,"Payload":2}"#).unwrap_err().contains("duplicate field payload")
        );
    }
}
