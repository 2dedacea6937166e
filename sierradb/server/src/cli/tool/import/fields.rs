//! Reads the fields of a JSON event. Names match regardless of case and separators, and values are kept verbatim.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

/// What `dump` and the messages of channels write, and nothing else.
const NAMES: [&str; 17] = [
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
];

/// What others call them.
const OTHER_NAMES: [(&str, &[&str]); 9] = [
    ("payload", &["data", "body", "value", "content", "eventdata"]),
    ("event_name", &["type", "eventtype", "name", "event", "kind"]),
    ("stream_id", &["stream", "streamname", "aggregate", "aggregateid", "entityid", "subject"]),
    ("event_id", &["id", "uuid", "messageid"]),
    ("timestamp", &["time", "ts", "date", "created", "createdat", "occurredat", "recordedat"]),
    ("stream_version", &["version", "revision", "eventnumber", "streamrevision", "number"]),
    ("metadata", &["meta", "headers", "context"]),
    ("partition_key", &["key", "partition"]),
    ("tags", &["tag", "labels"]),
];

/// The fields of one object. Those that are null are absent.
pub(super) struct Fields<'a>(Vec<(&'static str, &'a RawValue)>);

impl<'a> Fields<'a> {
    /// The value, as its JSON stands in the text.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(it, _)| *it == name).map(|(_, value)| value.get())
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
        while let Some((Name(name), value)) = map.next_entry::<_, &RawValue>()? {
            if fields.iter().any(|(it, _)| *it == name) {
                return Err(A::Error::custom(format!("duplicate field {name}")));
            }
            fields.push((name, value));
        }
        fields.retain(|(_, value)| value.get() != "null");
        Ok(Fields(fields))
    }
}

/// The name of a field, without regard to case and to what joins its words.
struct Name(&'static str);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Name, E> {
        if let Some(known) = NAMES.iter().find(|known| **known == name) {
            return Ok(Name(known));
        }
        let letters = letters(name);
        let found = NAMES.iter().find(|known| letters == self::letters(known));
        found.map(|known| Name(known)).ok_or_else(|| E::custom(unknown(name, &letters)))
    }
}

fn letters(name: &str) -> String {
    let letters = name.chars().filter(|it| it.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// Nothing is left out in silence: the name may be a misspelling of one that matters.
fn unknown(name: &str, letters: &str) -> String {
    let meant = OTHER_NAMES.iter().find(|(_, others)| others.contains(&letters));
    let nearest = || {
        let distances = NAMES
            .iter()
            .map(|known| (strsim::damerau_levenshtein(&self::letters(known), letters), *known));
        distances.min().filter(|(distance, known)| distance * 3 <= known.len())
    };
    let meant = meant.map(|(known, _)| *known).or_else(|| nearest().map(|(_, known)| known));
    let hint = match meant {
        Some(known) => format!("did you mean {known}?"),
        None => "application data goes into payload or metadata".to_owned(),
    };
    format!("unknown field '{name}': {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<(&'static str, &str)>, String> {
        let fields = serde_json::from_str::<Fields<'_>>(text).map_err(|error| error.to_string())?;
        Ok(fields.0.iter().map(|(name, value)| (*name, value.get())).collect())
    }

    #[test]
    fn spelling_does_not_matter_and_values_stay_as_they_are() {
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

    #[test]
    fn every_other_name_leads_to_a_field() {
        for (known, others) in OTHER_NAMES {
            assert!(NAMES.contains(&known));
            assert!(others.iter().all(|other| letters(other) == *other), "{others:?}");
        }
    }
}
